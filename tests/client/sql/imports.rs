//! Tests of imports that are too large for one request, and of users without the permission to run
//! them.
//!
//! These are quick tests.

use std::fmt::Write as _;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::Server;

/// More rows than fit one request: 5 MB of CSV.
const ROWS: usize = 50_000;

/// The response to the query about the columns of a table that has the column `n`.
pub(super) const COLUMN_N: &[u8] = br#"{"results":[{"columns":["a","b","c","d","e","f","g","h"],
    "values":[["n","TEXT","",0,0,0,0,0]]}]}"#;

/// Builds a CSV file in which each row spans two lines.
fn large() -> String {
    let mut csv = "n,text\n".to_owned();
    for row in 0..ROWS {
        writeln!(csv, "{row},\"{}\nand row {row}\"", "x".repeat(80)).expect("a String takes all");
    }
    csv
}

fn count(server: &Server, table: &str) -> String {
    let sql = format!("SELECT count(*), count(DISTINCT n) FROM {table}");
    quorlite(server, &["query", "-f", "list", &sql]).run().expect()
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_file_is_imported_atomically() {
    let server = Server::fresh();
    let csv = large();
    fs::write(server.temp_dir().join("l.csv"), &csv).expect("it can be written");
    let ran = quorlite(&server, &["import", "--create", "l.csv", "l"]).run();
    assert_eq!((ran.status, ran.stderr.as_str()), (Some(0), "50000 rows imported into l\n"));
    assert_eq!(count(&server, "l"), "50000|50000\n");

    // A bad row at the very end, from a file and from standard input.
    for bad in ["50000,\"no end", "50000", "50000,\u{fffd}"] {
        let bytes = format!("{csv}{bad}\n").replace('\u{fffd}', "?").into_bytes();
        let bytes: Vec<u8> =
            bytes.iter().map(|byte| if *byte == b'?' { 0xff } else { *byte }).collect();
        fs::write(server.temp_dir().join("bad.csv"), &bytes).expect("it can be written");
        let location = format!("{}: ", 2 * ROWS + 2);
        let ran = quorlite(&server, &["import", "bad.csv", "l"]).run();
        ran.fails(7, &format!("bad.csv:{location}"));
        ran.fails(7, "nothing was imported");
        quorlite(&server, &["import", "-", "l"])
            .input(&bytes)
            .run()
            .fails(7, &format!("stdin:{location}"));
    }
    assert_eq!(count(&server, "l"), "50000|50000\n");

    // A row that violates a constraint.
    let prepare = "DELETE FROM l WHERE n <> 49990; CREATE UNIQUE INDEX i ON l(n)";
    quorlite(&server, &["execute", prepare]).run().expect();
    let ran = quorlite(&server, &["import", "l.csv", "l"]).run();
    ran.fails(1, "quorlite: l.csv:99982: UNIQUE constraint failed: l.n (nothing was imported)\n");
    let ran = quorlite(&server, &["import", "-", "l"]).input(&csv).run();
    ran.fails(1, "quorlite: stdin: row 49991: UNIQUE constraint failed: l.n");
    assert_eq!(count(&server, "l"), "1|1\n");
    let ran = quorlite(&server, &["import", "--batch", "30000", "l.csv", "l"]).run();
    ran.fails(1, "l.csv:99982: UNIQUE constraint failed: l.n (rows that are in: 30000)");
    assert_eq!(count(&server, "l"), "30001|30001\n");
}

#[test]
fn a_batch_with_an_unknown_outcome_reports_the_imported_rows() {
    let is_write = |head: &str| head.starts_with("POST /db/execute");
    let write_count = AtomicUsize::new(0);
    let fake = Fake::start(move |head| match head {
        _ if !is_write(head) => reply("200 OK", &[], COLUMN_N),
        _ if write_count.fetch_add(1, Ordering::Relaxed) == 0 => {
            reply("200 OK", &[], br#"{"results":[{"rows_affected":1},{"rows_affected":1}]}"#)
        }
        _ => Vec::new(),
    });
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let port = fake.address.port().to_string();
    let arguments = ["-p", &port, "import", "--batch", "2", "-", "t"];
    let ran = quorlite_alone(home.path(), &arguments).input("n\n1\n2\n3\n4\n5\n").run();
    ran.fails(6, "(rows that are in: 2 or 4)\n");
    let writes = fake.heads().iter().filter(|head| is_write(head)).count();
    assert_eq!(writes, 2, "nothing follows what may be in");
}

#[test]
fn a_refusal_during_the_upload_is_reported() {
    let fake = Fake::start(|head| match head.starts_with("POST /db/query") {
        true => reply("200 OK", &[], br#"{"results":[{"columns":["a"]}]}"#),
        false => reply("401 Unauthorized", &[], b""),
    });
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    fs::write(home.path().join("l.csv"), large()).expect("it can be written");
    let port = fake.address.port().to_string();
    let arguments = ["-H", "127.0.0.1", "-p", &port, "import", "--create", "l.csv", "l"];
    let ran = quorlite_alone(home.path(), &arguments).run();
    ran.fails(5, "quorlite: ");
    let is_load = |head: &String| head.starts_with("POST /db/load");
    assert_eq!(fake.heads().iter().filter(|head| is_load(head)).count(), 1);
}

#[test]
fn a_price_list_can_be_imported_again() {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE t(id INTEGER PRIMARY KEY, sku TEXT UNIQUE, price REAL NOT NULL, note)",
        "INSERT INTO t VALUES(7, 'a', 1.5, 'kept')",
    ]);
    let run = |options: &[&str], input: &str| {
        quorlite(&server, &[&["import", "-", "t"], options].concat()).input(input).run()
    };
    let rows = || server.value("SELECT group_concat(concat_ws(':', id, sku, price, note)) FROM t");
    run(&[], "sku,price\na,2\n").fails(1, "UNIQUE");
    run(&["--on-conflict=ignore"], "sku,price\na,2\nb,3\n").expect();
    assert_eq!(rows(), "7:a:1.5:kept,8:b:3.0");
    run(&["--on-conflict=update"], "sku,price\na,2\nc,4\n").expect();
    run(&["--on-conflict=update", "--follow"], "{\"price\":5,\"sku\":\"b\"}\n").expect();
    // Only conflicts are ignored, and a file without a key would be stored twice.
    run(&["--on-conflict=ignore"], "sku,price\nd,\n").fails(1, "NOT NULL");
    run(&["--on-conflict=update"], "note,price\nx,1\n").fails(2, "no unique key");
    assert_eq!(rows(), "7:a:2.0:kept,8:b:5.0,9:c:4.0");
}

#[test]
fn on_conflict_recognises_a_row_by_one_key_and_never_changes_the_primary_key() {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE t(id INTEGER PRIMARY KEY, sku TEXT UNIQUE, name TEXT NOT NULL, price REAL)",
        "CREATE TABLE u(sku TEXT PRIMARY KEY, ean TEXT UNIQUE)",
    ]);
    let run = |table: &str, policy: &str, input: &str| {
        quorlite(&server, &["import", "--on-conflict", policy, "-", table]).input(input).run()
    };
    for _ in 0..2 {
        run("t", "update", "id,sku,name,price\n,A,a,1\n,B,b,2\n").expect();
    }
    run("t", "update", "sku,price\nA,5\n").expect();
    run("t", "update", "id,sku,name\n2,C,c\n,,d\n").expect();
    run("t", "update", "sku,price\nnew,5\n").fails(1, "NOT NULL");
    run("t", "update", "id,sku,name\n9,A,a\n").fails(1, "UNIQUE");
    let rows = json!([[1, "A", "a", 5], [2, "C", "c", 2], [3, null, "d", null]]);
    assert_eq!(server.query("SELECT id, sku, name, CAST(price AS INTEGER) FROM t"), rows);
    run("u", "update", "sku,ean\nA,111\n").expect();
    for policy in ["update", "ignore"] {
        run("u", policy, "sku,ean\nB,111\n").fails(1, "UNIQUE");
        run("t", policy, "sku,name\n,x\n").fails(7, "a field of its key is NULL");
    }
    assert_eq!(server.query("SELECT * FROM u"), json!([["A", "111"]]));
}

#[test]
fn a_field_never_replaces_the_row_id_unnoticed() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY, item TEXT)"]);
    let run = |words: &[&str], input: &str| {
        quorlite(&server, &[&["import", "-"], words].concat()).input(input).run()
    };
    run(&["t"], "id,item,oid\n1,a,500\n").fails(1, "no column named oid");
    run(&["t"], "id,item,rowid\n1,a,500\n").fails(7, "two fields name the column");
    let (first, second) = ("{\"item\":\"a\"}\n", "{\"oid\":5,\"rowid\":6}\n");
    // SQLite refuses to add a column that would hide the row id.
    run(&["u", "--create"], &[first, second].concat()).fails(1, "rowid alias");
    run(&["u", "--create"], &[second, first].concat()).expect();
    assert_eq!(server.query("SELECT * FROM u"), json!([[5, 6, null], [null, null, "a"]]));
}

#[test]
fn a_followed_row_of_column_names_does_not_swap_the_columns() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(word TEXT, translation TEXT)"]);
    let input = "word,translation\nHaus,house\nTranslation,Word\nBaum,tree\n";
    let import = quorlite(&server, &["import", "--follow", "-", "t"]);
    import.input(input).run().fails(7, "may be a row or a new header");
    assert_eq!(server.query("SELECT * FROM t"), json!([["Haus", "house"]]));
}

#[test]
fn a_closing_balance_is_not_a_row() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(day DATE, text TEXT, amount REAL)"]);
    let input = "day,text,amount\n2024-01-01,a,1\n2024-01-02,b,2\n,Closing balance,3\n";
    quorlite(&server, &["import", "-", "t"]).input(input).run().fails(7, "looks like a total");
}

#[test]
fn on_conflict_needs_a_value_for_each_column_of_a_key() {
    let server = Server::fresh();
    for (definition, is_key) in [
        ("CREATE TABLE t(a INTEGER PRIMARY KEY, b, v)", true),
        ("CREATE TABLE t(a, b, v, PRIMARY KEY(a, b))", false),
        ("CREATE TABLE t(a, b, v, UNIQUE(b, a))", false),
        ("CREATE TABLE t(a, b DEFAULT 0, v, UNIQUE(b, a))", true),
        ("CREATE TABLE t(a, b AS (a + 1) UNIQUE, v)", true),
        ("CREATE TABLE t(a, v); CREATE UNIQUE INDEX i ON t(lower(a))", true),
        ("CREATE TABLE t(a, v); CREATE INDEX i ON t(a)", false),
    ] {
        server.execute(&["DROP TABLE IF EXISTS t", definition]);
        let import = quorlite(&server, &["import", "--on-conflict=update", "-", "t"]);
        let ran = import.input("a,v\n1,2\n1,3\n").run();
        let (status, rows) = if is_key { (0, json!([[1, 3]])) } else { (2, json!([[0, null]])) };
        assert_eq!(ran.status, Some(status), "{definition}: {}", ran.stderr);
        assert_eq!(server.query("SELECT count(*), sum(v) FROM t"), rows, "{definition}");
    }
}

#[test]
fn create_adds_a_column_for_each_key_in_every_mode() {
    let server = Server::fresh();
    let input = "{}\n{\"a\":1}\n{\"b\":\"x\",\"a\":2}\n{\"c\":3.5}\n";
    let rows = json!([[null, null, null], [1, null, null], [2, "x", null], [null, null, 3.5]]);
    for batch in ["--quiet", "--batch=2"] {
        server.execute(&["DROP TABLE IF EXISTS t"]);
        quorlite(&server, &["import", "--create", batch, "-", "t"]).input(input).run().expect();
        assert_eq!(server.query("SELECT * FROM t"), rows);
    }
    // This input is streamed, and its new key comes after the upload has begun.
    let long = format!("{{\"a\":\"{}\"}}\n", "x".repeat(1 << 20)).repeat(5) + "{\"d\":1}\n";
    quorlite(&server, &["import", "--create", "-", "u"]).input(long).run().fails(0, "6 rows");
    assert_eq!(server.query("SELECT count(a), count(d) FROM u"), json!([[5, 1]]));
    // A table that somebody has designed is not altered.
    server.execute(&["CREATE TABLE v(a INTEGER)"]);
    let ran = quorlite(&server, &["import", "--create", "-", "v"]).input(input).run();
    ran.fails(1, "stdin:3: table v has no column named b");
}

#[test]
fn the_types_apply_to_a_user_who_may_only_write() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(n INTEGER)", "CREATE TABLE g(n INTEGER, m AS (n + 1))"]);
    let users = server.temp_dir().join("users.json");
    let writer = json!({ "username": "*", "perms": ["execute", "ready", "status"] });
    fs::write(&users, json!([writer]).to_string()).unwrap();
    server.change_flags(&["-auth", users.to_str().unwrap()]);
    server.restart();
    for (mode, table) in [("--quiet", "t"), ("--follow", "t"), ("--quiet", "g"), ("--create", "t")]
    {
        let run = |input| quorlite(&server, &["import", mode, "-", table]).input(input).run();
        run("n\nfive\n").fails(7, "stdin:2: ");
        run("n\n5\n").expect();
    }
    quorlite(&server, &["import", "--create", "-", "new"]).input("n\nfive\n").run().expect();
}

#[test]
fn too_many_columns_are_refused() {
    let server = Server::fresh();
    let list = |count: u32, item: fn(u32) -> String| Vec::from_iter((0..count).map(item)).join(",");
    let header = |count| list(count, |index| format!("c{index}")) + "\n";
    let object = format!("{{{}}}", list(100_000, |index| format!("\"c{index}\":1")));
    let create = |input: String| quorlite(&server, &["import", "--create", "-", "t"]).input(input);
    create(header(2001)).run().fails(7, "at most 2000 columns");
    create(header(100_000)).run().fails(7, "more than 32768 fields");
    create(object).run().fails(7, "at most 2000 columns");
    create(header(2000) + &list(2000, |index| index.to_string())).run().expect();
}
