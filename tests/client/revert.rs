//! Tests of `revert` on a node without an archive: `revert last`, ranges of entries, and the
//! requests that the client sends.
//!
//! These are quick tests.

use serde_json::{Value, json};

use super::fake::{Fake, reply};
use super::program::{RunOutput, quorlite, quorlite_alone};
use super::pty::Pty;
use crate::support::server::{Options, Server};

const SETUP: [&str; 3] = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n)",
    "CREATE TABLE sales (what)",
    "INSERT INTO t VALUES (1, 10), (2, 20)",
];

fn shop() -> Server {
    let server = Server::fresh();
    server.execute(&SETUP);
    server
}

fn run(server: &Server, words: &[&str]) -> RunOutput {
    quorlite(server, words).environment("QUORLITE_CALLER", "test").run()
}

/// Sends a write through the HTTP API, as an application does. Returns its Raft index.
fn write(server: &Server, sql: &str) -> String {
    server.post("/db/execute?raft_index", &json!([sql])).json()["raft_index"].to_string()
}

/// The values of `t`, and the number of sales.
fn state(server: &Server) -> Value {
    server.value("SELECT concat(group_concat(n), '/', (SELECT count(*) FROM sales)) FROM t")
}

fn assert_refused(ran: &RunOutput, words: &str) {
    assert!(ran.status == Some(1) && ran.stderr.contains(words), "{ran:?}");
}

#[test]
fn the_last_write_is_reverted_once() {
    let server = shop();
    run(&server, &["execute", "DELETE FROM t"]).expect();
    run(&server, &["lock", "job", "--", "true"]).expect();
    let ran = run(&server, &["revert", "last"]);
    assert!(ran.stderr.contains("your last command wrote entry"), "{ran:?}");
    assert!(ran.expect().ends_with("reverting it:\ntable t: changed\n  2 rows added: 1, 2\n"));
    run(&server, &["revert", "last"]).fails(1, "already");
    assert_eq!(state(&server), "10,20/0");
}

#[test]
fn without_users_a_write_of_the_application_is_not_the_last_one() {
    let server = shop();
    write(&server, "INSERT INTO sales VALUES (1)");
    write(&server, "INSERT INTO sales VALUES (2)");
    assert_refused(&run(&server, &["revert", "last", "--yes"]), "VALUES (2)");
    run(&server, &["execute", "DELETE FROM t"]).expect();
    write(&server, "INSERT INTO sales VALUES (3)");
    let host = server.http().to_string();
    let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "revert", "last"]);
    terminal.expect("Which one");
    terminal.press("2\n");
    terminal.expect("Continue?");
    run(&server, &["execute", "INSERT INTO sales VALUES (4)"]).expect();
    terminal.press("y\n");
    terminal.assert_exits(0);
    assert_eq!(state(&server), "10,20/4");
}

#[test]
fn revert_distinguishes_the_writes_of_different_users() {
    let mut server = Options::default().login("app", "secret").build();
    let user = |name| json!({ "username": name, "password": "secret", "perms": ["all"] });
    let file = server.temp_dir().join("users.json");
    std::fs::write(&file, json!([user("app"), user("ann")]).to_string()).unwrap();
    server.change_flags(&["-auth", file.to_str().unwrap()]);
    server.start();
    server.execute(&SETUP);
    let ann = |words: [&str; 2]| run(&server, &["-u", "ann:secret", words[0], words[1]]);
    ann(["revert", "last"]).fails(1, "no recent write of yours");
    let first = write(&server, "INSERT INTO t VALUES (3, 30)");
    ann(["execute", "INSERT INTO t VALUES (4, 40)"]).expect();
    let last = write(&server, "INSERT INTO t VALUES (5, 50)");
    ann(["revert", &format!("{first}..{last}")]).fails(1, "(4, 40) (by ann)");
    ann(["revert", "last"]).expect();
    ann(["revert", "last"]).fails(1, "already");
    assert_eq!(state(&server), "10,20,30,50/0");
    assert_eq!(server.get("/db/history").json()["changes"][0]["user"], "ann");
    ann(["revert", &last]).expect();
    let listed = run(&server, &["-u", "app:secret", "revert", "last"]);
    assert_refused(&listed, "(3, 30) (by app)");
    assert!(!listed.stderr.contains("(5, 50)") && !listed.stderr.contains("ann"), "{listed:?}");
}

#[test]
fn the_history_records_the_user_of_each_kind_of_write() {
    let mut server = Options::default().login("ann", "secret").build();
    let users = json!([{ "username": "ann", "password": "secret", "perms": ["all"] }]);
    let file = server.temp_dir().join("users.json");
    std::fs::write(&file, users.to_string()).unwrap();
    server.change_flags(&["-auth", file.to_str().unwrap()]);
    server.start();
    server.execute(&SETUP);
    let ann = |words: &[&str]| run(&server, &[&["-u", "ann:secret"], words].concat()).expect();
    ann(&["backup", "a.db"]);
    let entry = write(&server, "DELETE FROM t");
    server.post("/db/execute?queue&wait", &json!(["INSERT INTO sales VALUES (1)"]));
    ann(&["revert", &entry]);
    ann(&["restore", "a.db", "--yes"]);
    ann(&["undo", "--yes"]);
    ann(&["restore", "--before", &entry, "--yes"]);
    ann(&["restore", "a.db", "--delta", "--yes"]);
    let lines = ann(&["history", "--json", "-n", "7"]);
    let described = lines.lines().map(|line| {
        let write: Value = serde_json::from_str(line).unwrap();
        format!("{} {}", write["origin"], write["user"]).replace('"', "")
    });
    let expected = ["file", "file", "file", "file", "script", "queue", "request"];
    assert_eq!(Vec::from_iter(described), expected.map(|origin| format!("{origin} ann")));
}

#[test]
fn revert_last_finds_writes_of_the_shell_and_of_scripts() {
    let server = shop();
    run(&server, &["execute", "INSERT INTO sales VALUES (1)"]).expect();
    let (file, sql) = (server.temp_dir().join("wrong.sql"), "BEGIN;\nDELETE FROM t;\nCOMMIT;\n");
    std::fs::write(&file, sql).unwrap();
    for mistake in [
        quorlite(&server, &[]).input("DELETE FROM t;\n"),
        quorlite(&server, &[]).input(sql),
        quorlite(&server, &["script", file.to_str().unwrap()]),
    ] {
        mistake.environment("QUORLITE_CALLER", "test").run().expect();
        write(&server, "VACUUM");
        assert!(!run(&server, &["revert", "last"]).expect().contains(";;"));
        assert_eq!(state(&server), "10,20/1");
    }
}

#[test]
fn revert_last_does_not_look_beyond_a_restore() {
    let server = shop();
    run(&server, &["execute", "UPDATE t SET n = 0 WHERE id = 2"]).expect();
    let entry = write(&server, "DELETE FROM t WHERE n < 20");
    run(&server, &["restore", "--before", &entry, "--yes"]).expect();
    run(&server, &["revert", "last"]).fails(1, "quorlite undo");
    write(&server, "INSERT INTO sales VALUES (1)");
    assert_refused(&run(&server, &["revert", "last"]), "replaced the whole database");
    assert_eq!(state(&server), "10,0/1");
}

#[test]
fn a_revert_and_its_repeat_take_one_line_each() {
    let server = shop();
    let entry = write(&server, "DELETE FROM t WHERE id = 2");
    write(&server, "INSERT INTO t (n) VALUES (30)");
    run(&server, &["revert", &entry, "--new-ids"]).expect();
    let line = format!("/* revert of entry {entry} with new ids */\n");
    assert!(run(&server, &["history"]).expect().contains(&line));
    let again = run(&server, &["revert", &entry, "--new-ids"]);
    assert_refused(&again, "has already reverted it");
    assert!(again.stdout.is_empty() && again.stderr.lines().count() == 1, "{again:?}");
}

#[test]
fn a_range_is_atomic_and_includes_other_writes_only_on_request() {
    let server = shop();
    let add = |amount: u32| write(&server, &format!("UPDATE t SET n = n + {amount}"));
    let (first, sale) = (add(100), write(&server, "INSERT INTO sales VALUES (1)"));
    let [second, inner, last] = [200, 300, 400].map(add);
    write(&server, "UPDATE t SET n = n - 1 WHERE id = 1");
    let revert = |from: &str, to: &str| run(&server, &["revert", &format!("{from}..{to}")]);
    revert(&first, &last).fails(1, &format!("entry {sale}: INSERT INTO sales"));
    revert(&last, &first).fails(2, "the older entry first");
    revert(&first, "9999").fails(2, "there is no entry 9999");
    assert!(revert(&second, &last).expect().contains("3 like this"));
    assert_eq!(state(&server), "109,120/1");
    let changes = server.get("/db/history").json()["changes"].take();
    assert_eq!(changes[1]["sql"], "UPDATE t SET n = n - 1 WHERE id = 1");
    assert_refused(&revert(&second, &last), "has already reverted it");
    assert_refused(&revert(&inner, &inner), "has already reverted it");
    run(&server, &["revert", &format!("{first}..{sale}"), "--whole-range"]).expect();
    assert_eq!(state(&server), "9,20/0");
}

#[test]
fn only_what_was_shown_is_applied() {
    let server = shop();
    let (entry, host) = (write(&server, "UPDATE t SET n = 0"), server.http().to_string());
    let words = ["-H", &host, "revert", &entry, "--keep-later"];
    let mut terminal = Pty::start(server.temp_dir(), &words);
    terminal.expect("Continue?");
    write(&server, "UPDATE t SET n = 5 WHERE id = 2");
    terminal.press("y\n");
    terminal.expect("since the preview");
    terminal.assert_exits(1);
    assert_eq!(state(&server), "0,5/0");
    run(&server, &words[2..]).expect();
    assert_eq!(state(&server), "10,5/0");
}

#[test]
fn a_refusal_and_a_lost_answer_are_no_success() {
    let home = tempfile::tempdir().unwrap();
    let refusal = reply("400 Bad Request", &[("X-RQLITE-VERSION", "v9")], b"name the entry");
    for (answer, status, reverted, words) in [
        (refusal, 1, json!(false), "name the entry"),
        (Vec::new(), 6, Value::Null, "quorlite revert 7 --dry-run"),
        (reply("200 OK", &[], b"{}"), 6, Value::Null, "the outcome is unknown, so check"),
    ] {
        let fake = Fake::start(move |_| answer.clone());
        let host = fake.address.to_string();
        let ran = quorlite_alone(home.path(), &["-H", &host, "revert", "7", "--json"]).run();
        assert!(ran.status == Some(status) && ran.stderr.contains(words), "{ran:?}");
        assert_eq!(serde_json::from_str::<Value>(&ran.stdout).unwrap()["reverted"], reverted);
        assert!(matches!(&fake.heads()[..], [only] if !only.contains("index=")));
    }
}

#[test]
fn the_history_finds_names_and_values_that_have_quotes() {
    let server = shop();
    let listed = |option, text| run(&server, &["history", "--json", option, text]).expect();
    let names = [(r#"a"b"#, r#""a""b""#), ("it's", "'it''s'"), ("c`d", "`c``d`"), ("e'f", "[e'f]")];
    for (name, quoted) in names {
        write(&server, &format!("CREATE TABLE {quoted}(v)"));
        assert_eq!(listed("--table", name).lines().count(), 1, "{name}");
    }
    write(&server, "INSERT INTO sales VALUES('O''Brien')");
    server.post("/db/execute", &json!([["INSERT INTO sales VALUES(?)", r#"a "good" one"#]]));
    for text in ["o'brien", r#"a "good""#] {
        assert_eq!(listed("--grep", text).lines().count(), 1, "{text}");
    }
}

#[test]
fn the_history_refuses_a_table_that_neither_exists_nor_was_written() {
    let (source, server) = (Server::fresh(), Server::fresh());
    source.execute(&["CREATE TABLE idle(a)"]);
    assert_eq!(server.post_bytes("/db/load", &source.get("/db/backup").body).status(), 200);
    server.execute(&["CREATE TABLE dropped(a)", "DROP TABLE dropped"]);
    for table in ["IDLE", "dropped"] {
        run(&server, &["history", "--table", table]).expect();
        run(&server, &["history", "--table", table, "--grep", "absent"]).expect();
    }
    let output = run(&server, &["history", "--table", "idel"]);
    assert!(output.status == Some(1) && output.stderr.contains("no table \"idel\""), "{output:?}");
}

#[test]
fn the_history_finds_writes_by_triggers_cascades_and_views() {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&SETUP);
    let listed = |table: &str| -> Vec<String> {
        let lines = run(&server, &["history", "--json", "--table", table]).expect();
        let sql = |line: &str| line.parse::<Value>().unwrap()["sql"].as_str().unwrap().to_owned();
        lines.lines().map(sql).filter(|sql| !sql.contains(table)).collect()
    };
    let update = "UPDATE t SET n = ? WHERE id = 1";
    // The statement is cached before the trigger exists.
    server.post("/db/execute", &json!([[update, 200]]));
    server.execute(&[
        "CREATE TABLE lines(id PRIMARY KEY REFERENCES t ON DELETE CASCADE) WITHOUT ROWID",
        "INSERT INTO lines VALUES(1), (2)",
        "CREATE TRIGGER a AFTER UPDATE ON t WHEN new.n > 100 BEGIN INSERT INTO sales VALUES(1); END",
        "CREATE VIEW v AS SELECT 1 AS what",
        "CREATE TRIGGER b INSTEAD OF DELETE ON v BEGIN DELETE FROM sales; END",
    ]);
    for value in [1, 300, 2, 400] {
        server.post("/db/execute", &json!(["INSERT INTO t(n) VALUES(0)", [update, value]]));
    }
    write(&server, "DELETE FROM v");
    assert_eq!(listed("sales"), ["DELETE FROM v", update, update]);
    write(&server, "DELETE FROM t WHERE id = 3");
    write(&server, "DELETE FROM t WHERE id = 2");
    let script = "PRAGMA foreign_keys=ON; DELETE FROM t;";
    assert!(server.post_bytes("/db/load", script.as_bytes()).is_success());
    assert_eq!(listed("lines"), [script, "DELETE FROM t WHERE id = 2"]);
}
