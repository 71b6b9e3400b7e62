//! Tests that both the client and `sqlite3` can read the client's output back without changing a
//! value.
//!
//! `random_copies` covers the plain round trips through `import` in each format.

use std::fs;
use std::process::Command;

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

/// A table with edge cases of every value type, in columns whose types the API preserves.
const EDGE_CASES: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, i INTEGER, r REAL, x TEXT, b BLOB); \
    INSERT INTO t VALUES(1, 9223372036854775807, 1, 'it''s \"q\", x|y', x'00ff27'); \
    INSERT INTO t VALUES(2, -9223372036854775808, -0.0, 'two' || char(10) || 'lines' || char(13, 10), x''); \
    INSERT INTO t VALUES(3, NULL, 9e999, 'a' || char(0) || 'b<0>', NULL); \
    INSERT INTO t VALUES(4, 0, -9e999, '', zeroblob(3)); \
    INSERT INTO t VALUES(5, 1, 1e30, NULL, x'c3'); \
    INSERT INTO t VALUES(6, 2, 0.1, char(9) || '\u{4e16}\u{754c}\\', 'text'); \
    INSERT INTO t VALUES(7, 3, 123456789012345678, 'x''00''', x'00'); \
    INSERT INTO t VALUES(8, 4, 5e-324, 'NULL', x'5b315d')";

/// The start of a query that shows the exact content and type of each value.
const SELECT_EXACT: &str =
    "SELECT id, i, quote(r), hex(x), typeof(x), quote(b), typeof(i), typeof(r) FROM ";

fn exact_rows(server: &Server, table: &str) -> String {
    quorlite(server, &["query", "-f", "list", &format!("{SELECT_EXACT}{table} ORDER BY id")])
        .run()
        .expect()
}

#[test]
fn inserts_run_in_sqlite3_and_in_a_script() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = Server::fresh();
    quorlite(&server, &["execute", EDGE_CASES]).run().expect();
    let expected = exact_rows(&server, "t");
    let inserts = ["query", "-f", "insert", "--table", "u", "SELECT * FROM t"];
    let text = quorlite(&server, &inserts).run().expect();
    let create = "CREATE TABLE u(id INTEGER PRIMARY KEY, i INTEGER, r REAL, x TEXT, b BLOB);\n";
    let script = format!("{create}{text}");
    quorlite(&server, &["script", "-"]).input(&script).run().expect();
    assert_eq!(exact_rows(&server, "u"), expected);

    // Compare inside `sqlite3`, because SQLite versions format numbers differently.
    let same = "SELECT count(*) FROM t JOIN u USING(id) WHERE t.i IS u.i AND t.r IS u.r AND t.x IS u.x \
                AND t.b IS u.b AND typeof(t.b) = typeof(u.b) AND typeof(t.r) = typeof(u.r);";
    fs::write(server.temp_dir().join("u.sql"), format!("{EDGE_CASES};\n{script}{same}\n"))
        .expect("the script can be written");
    let mut sqlite = Command::new("sqlite3");
    sqlite.args(["-bail", ":memory:", ".read u.sql"]).current_dir(server.temp_dir());
    let ran = sqlite.output().expect("sqlite3 starts");
    assert_eq!(String::from_utf8_lossy(&ran.stderr), "");
    assert_eq!(String::from_utf8_lossy(&ran.stdout), "8\n");
}

/// Inserts values that plain JSON cannot represent exactly, each into columns of every type.
const HARD_VALUES: &str = "INSERT INTO t SELECT column1, column1, column1, column1, column1, column1 \
    FROM (VALUES (2.0), (1), (CAST(x'4af67267' AS TEXT)), (char(65533)), (x'00ff'), (x''), (''), \
    (9e999), (-9e999), ('Infinity'), ('AP8='), ('2020-05-01'), (1e20), (0.1), (NULL), \
    ('a' || char(0, 13, 10)), ('{\"$blob\":\"AP8=\"}'), (9223372036854775807))";

const KINDS: &str = "(a, r REAL, x TEXT, b BLOB, d DATE, f BOOLEAN)";

fn sqlite(server: &Server, commands: &[&str]) -> String {
    let mut sqlite = Command::new("sqlite3");
    let ran = sqlite.arg("-bail").args(commands).current_dir(server.temp_dir()).output();
    let ran = ran.expect("sqlite3 starts");
    assert_eq!(String::from_utf8_lossy(&ran.stderr), "");
    String::from_utf8(ran.stdout).expect("it prints UTF-8")
}

/// Uses `sqlite3` to count the rows in which the tables `t` and `u` of a file have equal types and
/// bytes.
fn equal_rows(server: &Server, file: &str) -> String {
    let same = |name| format!("t.{name} IS u.{name} AND typeof(t.{name}) = typeof(u.{name})");
    let same = ["a", "r", "x", "b", "d", "f"].map(same).join(" AND ");
    sqlite(
        server,
        &[file, &format!("SELECT count(*) FROM t, u WHERE t.rowid = u.rowid AND {same}")],
    )
}

#[test]
fn inserts_and_json_lines_round_trip_every_value() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = Server::fresh();
    sqlite(
        &server,
        &["a.db", &format!("CREATE TABLE t{KINDS}; CREATE TABLE u{KINDS}; {HARD_VALUES}")],
    );
    quorlite(&server, &["restore", "a.db"]).run().expect();
    for source in [&[][..], &["--in", "a.db"], &["--level", "strong"]] {
        let query = |format: &[&str]| {
            let ran =
                quorlite(&server, &[&["query", "SELECT * FROM t"], format, source].concat()).run();
            assert_eq!(ran.stderr, "", "{source:?}");
            ran.expect()
        };
        fs::write(server.temp_dir().join("u.sql"), query(&["-f", "insert", "--table", "u"]))
            .unwrap();
        sqlite(&server, &["a.db", "DELETE FROM u", ".read u.sql"]);
        assert_eq!(equal_rows(&server, "a.db"), "18\n", "{source:?}");

        server.execute(&["DELETE FROM u"]);
        let lines = query(&["-f", "jsonl"]);
        quorlite(&server, &["import", "--misfits", "keep", "-", "u"]).input(lines).run().expect();
        quorlite(&server, &["backup", "-o", "b.db"]).run().expect();
        assert_eq!(equal_rows(&server, "b.db"), "18\n", "{source:?}");
    }
}

#[test]
fn sqlite3_reads_every_real_of_an_insert_exactly() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = Server::fresh();
    let fill = "CREATE TABLE t(a); CREATE TABLE u(a); \
                INSERT INTO t SELECT 1e3 / value + value / 7.0 FROM generate_series(1, 20000)";
    sqlite(&server, &["a.db", fill]);
    let query = ["query", "--in", "a.db", "-f", "insert", "--table", "u", "SELECT a FROM t"];
    fs::write(server.temp_dir().join("u.sql"), quorlite(&server, &query).run().expect()).unwrap();
    let same = "SELECT count(*) FROM t, u WHERE t.rowid = u.rowid AND t.a = u.a";
    assert_eq!(sqlite(&server, &["a.db", "BEGIN", ".read u.sql", same]), "20000\n");
}

#[test]
fn rqlite_changes_no_value_silently() {
    let query = |value: &str| {
        let body =
            format!(r#"{{"results":[{{"columns":["a"],"types":["real"],"values":[[{value}]]}}]}}"#);
        let fake = Fake::start(move |_| reply("200 OK", &[], body.as_bytes()));
        let (home, port) = (tempfile::tempdir().unwrap(), fake.address.port().to_string());
        let words = [
            "-q",
            "-H",
            "127.0.0.1",
            "-p",
            &port,
            "query",
            "-f",
            "insert",
            "--table",
            "t",
            "SELECT a",
        ];
        quorlite_alone(home.path(), &words).run()
    };
    let ran = query("2");
    assert!(ran.stderr.contains("does not confirm exact values"), "{}", ran.stderr);
    assert_eq!(ran.expect(), "INSERT INTO \"t\" VALUES(2);\n");
    query("\"J\u{fffd}rg\"").fails(1, "with --in from a backup");
}

#[test]
fn a_session_keeps_text_that_is_not_utf8() {
    let server = Server::fresh();
    let rows = "INSERT INTO t VALUES('a', char(65533)), (CAST(x'4af6' AS TEXT), 2)";
    server.execute(&["CREATE TABLE t(a, b)", rows]);
    let written = |first: &str, second: &str| {
        quorlite(&server, &["sqlite3", "a.db", first, ".output out", second]).run().expect();
        fs::read(server.temp_dir().join("out")).unwrap()
    };
    for first in ["BEGIN", "BEGIN IMMEDIATE", "CREATE TEMP TABLE u(a)"] {
        for sql in ["SELECT * FROM t", "UPDATE t SET a = a RETURNING *"] {
            assert_eq!(written(first, sql), b"a|\xef\xbf\xbd\nJ\xf6|2\n", "{first}; {sql}");
        }
        assert_eq!(written(first, ".dump"), written("SELECT 1", ".dump"), "{first}");
    }
}

#[test]
fn sqlite3_fails_if_it_cannot_print_the_stored_text() {
    for (value, command, words) in [
        ("\"J\u{fffd}\"", "SELECT a", "has U+FFFD"),
        ("\"J\u{fffd}\"", ".dump", "has U+FFFD"),
        (r#"{"$text":"SvY="}"#, ".dump", "the schema has text that is not UTF-8"),
    ] {
        let body =
            format!(r#"{{"results":[{{"columns":["a"],"types":["text"],"values":[[{value}]]}}]}}"#);
        let fake = Fake::start(move |_| reply("200 OK", &[], body.as_bytes()));
        let (home, port) = (tempfile::tempdir().unwrap(), fake.address.port().to_string());
        let line = ["-H", "127.0.0.1", "-p", &port, "sqlite3", "a.db", command];
        quorlite_alone(home.path(), &line).run().fails(1, words);
    }
}

#[test]
fn a_transaction_of_script_imports_all_rows_or_none() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a UNIQUE)", "CREATE TABLE u(a UNIQUE ON CONFLICT ROLLBACK)"]);
    fs::write(server.temp_dir().join("rows"), "1\n1\n2\n").unwrap();
    for (table, input) in [("t", ".import rows t\n"), ("u", ".import rows u\n")] {
        let script = quorlite(&server, &["script", "--transaction", "-"]);
        script.input(input).run().fails(1, "rows:2: UNIQUE");
        assert_eq!(server.value(&format!("SELECT count(*) FROM {table}")), 0);
    }
}

#[test]
fn an_import_refuses_a_null_of_tsv_without_the_option_and_a_word_for_a_date() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE u(id INTEGER, seen DATETIME)"]);
    let import = |text: &str| quorlite(&server, &["import", "-", "u"]).input(text).run();
    import("id\tseen\n1\t\\N\n").fails(7, "say --tsv");
    import("id,seen\n1,2020-05-01 10:11\n2,soon\n").fails(7, "\"soon\" is not one");
}

#[test]
fn a_file_with_tabs_that_may_be_an_export_is_converted_only_with_an_option() {
    let server = Server::fresh();
    let file = server.temp_dir().join("rows.tsv");
    for (declared, field, converted, exported) in [
        ("REAL", "2,50", "2.5", "'2,50'"),
        ("BOOLEAN", "t", "1", "'t'"),
        ("DATE", "23.11.2024", "'2024-11-23'", "'23.11.2024'"),
        ("TEXT", r"a\tb\\", r"'a\tb\\'", "'a\tb\\'"),
    ] {
        server
            .execute(&["DROP TABLE IF EXISTS t", &format!("CREATE TABLE t(id INT, v {declared})")]);
        let import = |end: &str, options: &[&str]| {
            server.execute(&["DELETE FROM t"]);
            fs::write(&file, format!("id\tv{end}1\t{field}{end}")).unwrap();
            quorlite(&server, &[&["import", file.to_str().unwrap(), "t"], options].concat()).run()
        };
        import("\n", &[]).fails(7, "--tsv");
        for (end, options, stored) in [
            ("\n", &["--tsv", "--misfits", "keep"][..], exported),
            ("\n", &["--separator", "tab"], converted),
            ("\r\n", &[], converted),
        ] {
            assert_eq!(import(end, options).status, Some(0), "{field} {options:?}");
            assert_eq!(server.value("SELECT quote(v) FROM t"), stored, "{options:?}");
        }
    }
}

#[test]
fn exported_text_is_not_taken_for_a_number_or_for_padding() {
    let server = Server::fresh();
    let columns = "(price REAL, \"a;b\" TEXT)";
    server.execute(&[&format!("CREATE TABLE t{columns}"), &format!("CREATE TABLE u{columns}")]);
    let import = |csv: &str| {
        fs::write(server.temp_dir().join("t.csv"), csv).unwrap();
        quorlite(&server, &["import", "t.csv", "u"]).run()
    };
    for (row, refusal) in [
        ("'2,50', char(13, 10)", Some("may be a number, or text")),
        ("'1 234', 'a'", Some("marked as text")),
        ("1.5, ' a'", None),
    ] {
        server.execute(&["DELETE FROM t", &format!("INSERT INTO t VALUES({row})")]);
        let csv = quorlite(&server, &["query", "-f", "csv", "SELECT * FROM t"]).run().expect();
        assert_eq!(server.get("/db/query?format=csv&q=SELECT+*+FROM+t").text(), csv);
        let ran = import(&csv);
        ran.fails(if refusal.is_some() { 7 } else { 0 }, refusal.unwrap_or("1 row"));
    }
    import("price\r\n\"2,50\"").expect();
    let rows = serde_json::json!([[1.5, " a"], [2.5, null]]);
    assert_eq!(server.query("SELECT * FROM u"), rows);
}

#[test]
fn a_single_column_with_a_null_marker_round_trips() {
    let server = Server::fresh();
    quorlite(&server, &["execute", EDGE_CASES]).run().expect();
    let select = ["query", "-f", "csv", "--null", "NULL", "SELECT x FROM t"];
    let csv = quorlite(&server, &select).run().expect();
    let import = ["import", "--null", "NULL", "--create", "-", "v"];
    quorlite(&server, &import).input(&csv).run().expect();
    let same =
        "SELECT (SELECT group_concat(quote(x)) FROM t) = (SELECT group_concat(quote(x)) FROM v)";
    assert_eq!(quorlite(&server, &["query", "-f", "list", same]).run().expect(), "1\n");
}
