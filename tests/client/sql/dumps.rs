//! Tests that the INSERTs of a dump, which are batched for speed, give the same results as if each
//! ran by itself in plain SQLite.

use std::fs;

use rusqlite::Connection;

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::Random;
use crate::support::server::{Options, Server};

fn pick(random: &mut Random, from: &[&'static str]) -> &'static str {
    from[usize::try_from(random.below(from.len() as u64)).unwrap()]
}

/// Builds a dump whose rows begin on line 2. Each row's id is its line number.
fn dump(rows: usize) -> String {
    let row = |id| format!("INSERT INTO t VALUES({id},'a;{}');\n", "b".repeat(50));
    let rows: String = (2..rows + 2).map(row).collect();
    format!("BEGIN; CREATE TABLE t(id INTEGER PRIMARY KEY, a);\n{rows}COMMIT;\n")
}

#[test]
fn rows_counters_and_errors_are_those_of_plain_sqlite() {
    let (server, plain) = (Server::fresh(), Connection::open_in_memory().unwrap());
    let mut text = "BEGIN; CREATE TABLE t(id INTEGER PRIMARY KEY, a NOT NULL, \
        seen DEFAULT (changes() || ' ' || total_changes() || ' ' || last_insert_rowid()));\n"
        .to_owned();
    plain.execute_batch(&text).unwrap();
    let (mut random, mut errors, mut verb) = (Random(68), String::new(), "INSERT");
    for line in 2..6000 {
        if random.below(150) == 0 {
            verb = pick(&mut random, &["INSERT", "INSERT OR IGNORE", "REPLACE", "INSERT OR FAIL"]);
        }
        let values = match random.below(200) {
            0 => pick(&mut random, &["2,1", "'x',1", "NULL,NULL", "NULL,1+1", "NULL,1),(NULL,2"])
                .to_owned(),
            1..50 => format!(r"NULL,replace('a;''\n{line}','\n',char(10))"),
            50..100 => format!(r"NULL,unistr('\\{line}\u000a')"),
            _ => format!("NULL,-{line}.{}e-{}", random.next(), random.below(300)),
        };
        let sql = format!("{verb} INTO t(id,a) VALUES({values});\n");
        if let Err(error) = plain.execute_batch(&sql) {
            errors += &format!("quorlite: stdin:{line}: {error}\n");
        }
        text += &sql;
    }
    let ran = quorlite(&server, &["sqlite3", "a.db"]).input(text + "COMMIT;").run();
    assert_eq!((ran.status, ran.stderr), (Some(1), errors));
    let all = "SELECT group_concat(id || ' ' || quote(a) || ' ' || seen) FROM t";
    let wanted: String = plain.query_row(all, [], |row| row.get(0)).unwrap();
    assert!(server.value(all) == wanted, "the rows differ");
}

#[test]
fn a_bad_dump_reports_its_line_and_changes_nothing() {
    let (server, good) = (Server::fresh(), dump(4000));
    server.execute(&["CREATE TABLE live AS SELECT 1 a"]);
    let run = |command: &str, text: &str| {
        fs::write(server.temp_dir().join("d"), text).unwrap();
        quorlite(&server, &[command, "d"]).run()
    };
    let repeated = good.replace("(3456,", "(7,");
    run("script", &repeated).fails(1, "d:3456: UNIQUE constraint failed: t.id (nothing of");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema, live"), 1);
    server.execute(&["DROP TABLE live"]);
    run("restore", &repeated).fails(7, "failed: t.id (statement 3457, line 3456)");
    run("restore", &good.replace("COMMIT;", "")).fails(7, "cut short");
    let deletes = good.replace("INSERT INTO t VALUES(3456,", "DELETE FROM live WHERE a IN (1,");
    run("restore", &deletes).fails(7, "no such table: live");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
    // This statement needs a row that the client's first check of the dump skips.
    let copy = "CREATE TABLE u(a NOT NULL); INSERT INTO u VALUES((SELECT a FROM t WHERE id=9));";
    run("restore", &(good.clone() + copy)).expect();
    assert_eq!(server.value("SELECT count(*) FROM t, u"), 4000);
    run("restore", &good).fails(1, "the database already has tables");
}

#[test]
fn restore_leaves_the_rows_to_the_server() {
    let fake = Fake::start(|_| reply("401 Unauthorized", &[], b""));
    let (home, host) = (tempfile::tempdir().unwrap(), fake.address.to_string());
    fs::write(home.path().join("d"), dump(4000).replace("(9,", "(2,")).unwrap();
    quorlite_alone(home.path(), &["-H", &host, "restore", "d"]).run();
    assert!(fake.heads().iter().any(|head| head.contains("/db/load")));
}

#[test]
fn a_shared_step_accepts_only_inserts_and_counts_each() {
    let server = Options::default().flags(&["-http-max-statements", "3"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let post = |text: &str| {
        server.post("/v1/batch", &serde_json::json!({"batch": {"steps": [{"inserts": text}]}}))
    };
    let row = "INSERT INTO t VALUES(';');";
    assert_eq!(post(&row.repeat(4)).status(), 413);
    assert_eq!(post(&row.repeat(3)).json()["result"]["step_results"][0]["affected_row_count"], 3);
    let error = &post(&format!("{row} DELETE FROM t; {row}")).json()["result"]["step_errors"][0];
    assert!(error["code"] == "SQL_NOT_INSERT" && error["inserts_done"] == 1, "{error}");
    assert_eq!(server.value("SELECT count(*) FROM t"), 4);
}

#[test]
fn a_repeated_step_accepts_only_writes_and_counts_each_run() {
    let server = Options::default().flags(&["-http-max-statements", "3"]).start();
    server.execute(&["CREATE TABLE t(a UNIQUE)"]);
    let post = |sql: &str, count: u64, values: &[&str]| {
        let value = |text| serde_json::json!({"type": "text", "value": text});
        let args: Vec<_> = values.iter().map(value).collect();
        let step = serde_json::json!({"many": {"sql": sql, "count": count, "args": args}});
        server.post("/v1/batch", &serde_json::json!({"batch": {"steps": [step]}}))
    };
    let insert = "INSERT INTO t VALUES(?)";
    for (count, status) in [(0, 400), (2, 400), (4, 413), (u64::MAX, 413)] {
        assert_eq!(post(insert, count, if count == 2 { &["a"] } else { &[] }).status(), status);
    }
    let error = |sql, values| post(sql, 3, values).json()["result"]["step_errors"][0].clone();
    assert_eq!(error("COMMIT", &[])["code"], "SQL_NOT_WRITE");
    assert_eq!(error(insert, &[])["code"], "ARGS_INVALID");
    let partial = error(insert, &["a", "b", "a"]);
    assert!(partial["inserts_done"] == 2 && partial["last_insert_rowid"] == "2", "{partial}");
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
}
