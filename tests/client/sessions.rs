//! Tests that scripts and the shell run in a server session, which behaves like the single
//! connection on which `sqlite3` runs them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::client::program::{command, declare_placeholder, quorlite};
use crate::support::server::{Options, Server};
use crate::support::skipping::skip_if_missing;
use crate::support::{database, eventually};

/// Scripts, each with whether it succeeds. Each runs on the database that the earlier ones left.
const SCRIPTS: [(&str, bool); 12] = [
    (
        "CREATE TABLE p(id INTEGER PRIMARY KEY, name UNIQUE);
         CREATE TABLE c(p REFERENCES p ON DELETE CASCADE, note);
         INSERT INTO p(name) VALUES('ada'); SELECT 1;
         INSERT INTO c VALUES(last_insert_rowid(), changes());
         INSERT INTO p(name) VALUES('bo'), ('cy'); UPDATE p SET name = name;
         INSERT INTO c VALUES(last_insert_rowid(), changes() || '/' || total_changes());",
        true,
    ),
    (
        "CREATE TEMP TABLE parked AS SELECT * FROM p; DROP TABLE p; SELECT * FROM parked;
         CREATE TABLE p(id INTEGER PRIMARY KEY, name UNIQUE NOT NULL);
         INSERT INTO p SELECT * FROM parked;",
        true,
    ),
    ("INSERT INTO c VALUES(9, 'orphan'); PRAGMA foreign_keys=ON; DELETE FROM p WHERE id=1;", true),
    ("PRAGMA foreign_keys=ON; INSERT INTO p VALUES(4, 'di'); INSERT INTO c VALUES(8, 0);", false),
    (
        "PRAGMA foreign_keys=ON; BEGIN; PRAGMA defer_foreign_keys=ON;
         INSERT INTO c VALUES(7, 'early'); INSERT INTO p VALUES(7, 'late'); COMMIT;
         BEGIN; PRAGMA defer_foreign_keys=ON; INSERT INTO c VALUES(70, 'never'); COMMIT;",
        false,
    ),
    ("PRAGMA case_sensitive_like=ON; SELECT 1; INSERT INTO c VALUES(2, 'a' LIKE 'A');", true),
    (
        "SAVEPOINT a; INSERT INTO c VALUES(2, 'kept'); SAVEPOINT b; DELETE FROM c; ROLLBACK TO b;
         RELEASE a; BEGIN; DELETE FROM c; ROLLBACK; INSERT INTO c VALUES(2, 'after');",
        true,
    ),
    ("INSERT INTO c VALUES(2, 'before'); BEGIN; DELETE FROM c;", false),
    ("SAVEPOINT a; DELETE FROM c;", false),
    ("BEGIN; DELETE FROM c; INSERT INTO p(name) VALUES('bo'); COMMIT; DELETE FROM p;", false),
    ("BEGIN; DELETE FROM c; INSERT OR ROLLBACK INTO p(name) VALUES('bo'); DELETE FROM p;", false),
    ("INSERT INTO c VALUES(2, 1); INSERT INTO no VALUES(1); INSERT INTO c VALUES(2, 2);", false),
];

const THREE_LINES: &str = "BEGIN;\nDELETE FROM orders;\nROLLBACK;\n";

fn with_orders(server: Server) -> Server {
    server.execute(&["CREATE TABLE orders(a)", "INSERT INTO orders VALUES(1), (2)"]);
    server
}

fn orders(server: &Server) -> serde_json::Value {
    server.value("SELECT count(*) FROM orders")
}

#[test]
fn a_file_gives_the_same_database_as_sqlite3() {
    if skip_if_missing("sqlite3") {
        return;
    }
    for arguments in [&["script", "-"][..], &["--batch"]] {
        let server = Server::fresh();
        let [truth, copy] = ["truth.db", "copy.db"].map(|name| server.temp_dir().join(name));
        for (script, succeeds) in SCRIPTS {
            let path = server.temp_dir().join("script.sql");
            std::fs::write(&path, script).unwrap();
            let input = std::fs::File::open(path).unwrap();
            Command::new("sqlite3").arg("-bail").arg(&truth).stdin(input).output().unwrap();
            let ran = quorlite(&server, arguments).input(script).run();
            assert_eq!(ran.status, Some(i32::from(!succeeds)), "{script}: {}", ran.stderr);
            quorlite(&server, &["backup", "copy.db"]).run().expect();
            assert_eq!(database::contents(&copy), database::contents(&truth), "{script}");
        }
        assert_eq!(server.value("PRAGMA foreign_keys"), 0, "the cluster keeps its setting");
    }
}

#[test]
fn a_query_runs_under_the_pragmas_of_its_script() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a(x); CREATE TABLE b(y)"]);
    let script = "PRAGMA automatic_index=OFF; EXPLAIN QUERY PLAN SELECT * FROM a JOIN b ON x = y;";
    for arguments in [&["script", "-"][..], &["--batch"]] {
        let plan = quorlite(&server, arguments).input(script).run().expect();
        assert!(plan.contains("SCAN b") && !plan.contains("AUTOMATIC"), "{plan}");
    }
}

#[test]
fn an_export_with_children_before_their_parents_loads_under_foreign_keys() {
    let export = |parents: &str| {
        format!(
            "PRAGMA defer_foreign_keys=TRUE;
             CREATE TABLE book(id INTEGER PRIMARY KEY, sequel REFERENCES book);
             INSERT INTO book VALUES(1, 2); INSERT INTO book VALUES(2, NULL);
             CREATE TABLE loan(member REFERENCES member(name) ON DELETE CASCADE);
             INSERT INTO loan VALUES('ann'); INSERT INTO loan VALUES('bob');
             CREATE TABLE member(name); INSERT INTO member VALUES {parents};
             CREATE UNIQUE INDEX names ON member(name);"
        )
    };
    let server = Options::default().flags(&["-fk"]).start();
    let restore = |sql: &str| {
        std::fs::write(server.temp_dir().join("export.sql"), sql).unwrap();
        quorlite(&server, &["restore", "--yes", "export.sql"]).run()
    };
    let refused = restore(&export("('ann')"));
    assert!(refused.stderr.contains("loan has a row without its parent"), "{refused:?}");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
    let whole = export("('ann'), ('bob')");
    restore(&whole).expect();
    let [truth, copy] = ["truth.db", "copy.db"].map(|name| server.temp_dir().join(name));
    database::create(&truth, &format!("PRAGMA foreign_keys=OFF; {whole}"));
    quorlite(&server, &["backup", "copy.db"]).run().expect();
    assert_eq!(database::contents(&copy), database::contents(&truth));
    assert_eq!(server.value("PRAGMA foreign_keys"), 1);
}

#[test]
fn rows_look_the_same_in_and_outside_a_session() {
    let server = Server::fresh();
    let values = "(NULL), (0), (7), (-1), (1700000000123), (9223372036854775807), (2.0), (-0.0), \
        (1e21), (1.5e-7), (0.1), (9e999), (-9e999), (x'61ff'), (x''), (''), ('12'), ('a\"\\<\u{e9}' || char(10)), \
        ('2020-01-02'), ('2021-02-29'), ('2020-01-02 3:04'), ('2020-01-02T03:04:05.1200Z'), \
        ('2020-01-02 03:04:05.1234567891+02:00'), ('2020-01-02 03:04:05-00:00'), \
        ('2020-01-02 24:00'), ('2020-01-02 03:04+02:00')";
    server.execute(&[
        "CREATE TABLE t(a, b BOOLEAN, c DATETIME, d VARCHAR(9), e BLOB, f REAL)",
        &format!("WITH v(x) AS (VALUES {values}) INSERT INTO t SELECT x, x, x, x, x, x FROM v"),
    ]);
    let queries = "SELECT *, x'00' FROM t; SELECT * FROM t WHERE 0;\n";
    let compare = |arguments: &[&str], start: &str| {
        let [outside, inside] = ["PRAGMA cache_size=9;", "PRAGMA recursive_triggers=1;"]
            .map(|pragma| quorlite(&server, arguments).input([start, pragma, queries].concat()));
        let (outside, inside) = (outside.run(), inside.run());
        assert_eq!(outside.stderr, inside.stderr, "{arguments:?} {start}");
        assert_eq!(outside.expect(), inside.expect(), "{arguments:?} {start}");
    };
    for format in ["table", "csv", "tsv", "json", "jsonl", "line", "list"] {
        compare(&["script", "-", "-f", format], "");
    }
    for start in ["", ".blobarray on\n", ".mode insert\n"] {
        compare(&["--batch"], start);
    }
}

#[test]
fn the_shell_shows_its_transaction_and_rolls_it_back() {
    let server = with_orders(Server::fresh());
    let prompt = format!("{}> ", server.http());
    let shown = quorlite(&server, &[]).input(THREE_LINES).run().expect();
    let end = format!(
        "{prompt}0 row affected\n(transaction) {prompt}2 rows affected\n\
         (transaction) {prompt}0 row affected\n{prompt}bye~\n"
    );
    assert!(shown.ends_with(&end), "{shown}");
    let ran = quorlite(&server, &[]).input("BEGIN;\nDELETE FROM orders;\n").run();
    assert!(ran.status == Some(1) && ran.stderr.contains("it was rolled back"), "{ran:?}");
    assert_eq!(orders(&server), 2);

    let file = server.temp_dir().join("delete.sql");
    std::fs::write(&file, "DELETE FROM orders;").unwrap();
    let input = format!("BEGIN;\n.restore {}\nROLLBACK;\n", file.display());
    let ran = quorlite(&server, &["--batch"]).input(input).run();
    assert!(ran.stderr.contains("cannot be rolled back with"), "{}", ran.stderr);
    assert_eq!(orders(&server), 2);

    let input = "INSERT INTO orders VALUES(3);\nPRAGMA foreign_keys=ON;\nPRAGMA foreign_keys;\n";
    assert!(quorlite(&server, &[]).input(input).run().expect().contains("| 1  "));
    assert_eq!(server.value("PRAGMA foreign_keys"), 0, "the pragma ends with the shell");
}

#[test]
fn a_transaction_above_the_request_limit_is_still_atomic() {
    let server = with_orders(Options::default().flags(&["-http-max-statements", "10"]).start());
    let inserts = "INSERT INTO orders VALUES(3);\n".repeat(50);
    let run = |end: &str, flags: &[&str]| {
        let script = format!("BEGIN;\n{inserts}{end}\nCOMMIT;\nINSERT INTO orders VALUES(4);");
        quorlite(&server, &[&["script", "-"], flags].concat()).input(script).run()
    };
    run("nonsense;", &[]).fails(1, "stdin:52: near \"nonsense\"");
    assert_eq!(orders(&server), 2);
    run(&format!("nonsense;{inserts}"), &["--keep-going"]).fails(1, "nothing of the transaction");
    assert_eq!(orders(&server), 2);
    run("", &[]).expect();
    assert_eq!(orders(&server), 53);
}

/// Sends `first` to the client. Once the client has printed 17, changes the leader and sends
/// `rest`. Returns the exit status and the remaining output, including standard error.
fn across_a_change_of_leader(arguments: &[&str], first: &str, rest: &str) -> (Option<i32>, String) {
    let old = with_orders(Server::fresh());
    let new = Options::default().flags(&["-join", &old.raft().to_string()]).start();
    let mut client = command(old.temp_dir());
    client.args(["-H", &old.http().to_string(), "--http-timeout", "10m"]).args(arguments);
    declare_placeholder(&mut client, arguments.iter().copied());
    client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = client.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(first.as_bytes()).unwrap();
    let mut printed = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(printed.any(|line| line.contains("| 17 |")), "the transaction begins");
    eventually("the other node leads", Duration::from_secs(60), || {
        if new.get("/status").json()["store"]["raft"]["state"] == "Leader" {
            return Some(());
        }
        quorlite(&old, &["stepdown"]).run();
        None
    });
    input.write_all(rest.as_bytes()).unwrap();
    drop(input);
    let printed: String = printed.collect();
    let ended = child.wait_with_output().unwrap();
    assert_eq!(orders(&new), 2, "nothing was deleted");
    (ended.status.code(), printed + &String::from_utf8_lossy(&ended.stderr))
}

fn assert_lost(arguments: &[&str], filler: &str, status: i32) {
    let first = format!("BEGIN;\nDELETE FROM orders WHERE a = 1;\nSELECT 17;\n{filler}");
    let rest = "DELETE FROM orders;\nCOMMIT;\nDELETE FROM orders;\n";
    let (ended, output) = across_a_change_of_leader(arguments, &first, rest);
    let is_reported = output.contains("transaction is lost") || output.contains("was rolled back");
    assert!(ended == Some(status) && is_reported, "{output}");
}

#[test]
fn a_change_of_leader_leaves_nothing_of_a_transaction() {
    assert_lost(&["--batch"], "", 1);
    assert_lost(&[], "", 1);
    assert_lost(&["--keep-going"], "", 1);
    assert_lost(&["sqlite3", "app.db"], ".print | 17 |\n", 1);
    let first = "CREATE TEMP TABLE orders(a);\nSELECT 17;\n";
    let rest = "DELETE FROM orders;\nBEGIN;\nCOMMIT;\nDELETE FROM orders;\n";
    let (status, output) = across_a_change_of_leader(&["--keep-going"], first, rest);
    assert!(status == Some(1) && output.contains("temporary tables are lost"), "{output}");
}

#[test]
#[ignore = "long: `script` sends a part of a transaction only when it has 64 MiB of it"]
fn a_change_of_leader_leaves_nothing_of_a_script_transaction() {
    let filler = format!("SELECT 1 WHERE 0 /*{}*/;\n", " ".repeat(13 << 20)).repeat(5);
    assert_lost(&["script", "-"], &filler, 1);
}

#[test]
fn the_benchmark_runs_over_hrana() {
    let server = Server::fresh();
    let arguments =
        ["bench", "--workload", "hrana", "--clients", "2", "--seconds", "0.1", "--json"];
    let ran = quorlite(&server, &arguments).run();
    assert_eq!(ran.status, Some(0), "{}", ran.stderr);
    assert_eq!(ran.stdout.matches("\"hrana-").count(), 4, "{}", ran.stderr);
    assert!(!ran.stdout.contains("message"), "{}", ran.stdout);
}
