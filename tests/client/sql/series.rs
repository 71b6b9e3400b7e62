//! Tests that the writes of a long script, which share requests and syncs, still behave as if each
//! were sent by itself.

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::client::program::quorlite;
use crate::support::server::Server;

/// A script with one CREATE on each line.
fn tables(count: usize) -> String {
    (1..=count).map(|number| format!("CREATE TABLE t{number}(a);\n")).collect()
}

/// The records of the history that concern tables, oldest first.
fn history(server: &Server) -> Vec<Value> {
    let lines = quorlite(server, &["history", "--json", "-n", "0"]).run().expect();
    let all = lines.lines().rev().map(|line| serde_json::from_str::<Value>(line).unwrap());
    all.filter(|record| record["sql"].as_str().is_some_and(|sql| sql.contains("TABLE"))).collect()
}

fn log_syncs(server: &Server) -> usize {
    let metrics = server.try_get("/metrics").unwrap();
    let count = metrics.lines().find_map(|line| line.strip_prefix("quorlite_log_syncs_total "));
    count.unwrap().parse().unwrap()
}

#[test]
fn each_statement_has_its_own_entry_and_all_belong_to_one_command() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE older(a)"]);
    let before = log_syncs(&server);
    let run = |words: &[&str]| quorlite(&server, words).environment("QUORLITE_CALLER", "deploy");
    run(&["script", "-"]).input(tables(100)).run().expect();
    assert!(log_syncs(&server) - before < 100, "no two statements have shared a sync");
    let records = history(&server);
    let entries: Vec<_> = records.iter().map(|record| record["entry"].as_u64().unwrap()).collect();
    assert!(entries.len() == 101 && entries.is_sorted_by(|a, b| a < b), "{entries:?}");
    run(&["revert", "last", "--yes"]).run().expect();
    assert_eq!(server.value("SELECT group_concat(name) FROM sqlite_schema"), "older");
}

#[test]
fn an_error_names_its_line_and_stops_the_script() {
    let (server, script) = (Server::fresh(), tables(100).replace("t40(", "t4("));
    let ran = quorlite(&server, &["script", "-"]).input(&script).run();
    ran.fails(1, "stdin:40: table t4 already exists");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 39);
    let ran = quorlite(&server, &["script", "--keep-going", "-"]).input(&script).run();
    assert_eq!(ran.status, Some(1));
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 99);
}

#[test]
fn counters_pass_from_one_statement_to_the_next() {
    let (server, plain) = (Server::fresh(), Connection::open_in_memory().unwrap());
    let mut script = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, r DEFAULT (random()),
        seen DEFAULT (changes() || ' ' || total_changes() || ' ' || last_insert_rowid()));\n"
        .to_owned();
    for number in 0..200 {
        // A large value ends its series, and needs a detached body.
        let value = if number == 50 { "randomblob(3000000)" } else { "1" };
        script += &format!("INSERT INTO t(a) VALUES({value});\n");
        script += &format!("UPDATE t SET a = 2 WHERE id % 7 = {};\n", number % 7);
    }
    plain.execute_batch(&script).unwrap();
    quorlite(&server, &["script", "-"]).input(script).run().expect();
    let all = "SELECT count(DISTINCT r) || group_concat(' ' || id || a || ' ' || seen) FROM t";
    let wanted: String = plain.query_row(all, [], |row| row.get(0)).unwrap();
    assert_eq!(server.value(all), wanted);
}

#[test]
fn a_series_skips_the_steps_after_its_writes() {
    let server = Server::fresh();
    let steps = ["CREATE TABLE t(a)", "BEGIN", "CREATE TABLE u(a)", "COMMIT"]
        .map(|sql| json!({"stmt": {"sql": sql}}));
    let reply = server.post("/v1/batch", &json!({"series": true, "batch": {"steps": steps}}));
    assert_eq!(reply.json()["result"]["step_errors"], json!([null, null, null, null]));
    assert_eq!(server.value("SELECT group_concat(name) FROM sqlite_schema"), "t");
}
