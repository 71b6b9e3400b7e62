//! Malicious SQL from authorized users fails without harming the node.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::database;
use crate::support::server::{Options, Server};

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn rows_that_a_logged_request_returns_are_bounded_together() {
    let mut server = Server::fresh();
    let statements = vec!["SELECT hex(zeroblob(30000000))"; 8];
    let reply = server.post("/db/request?level=strong", &json!(statements)).json();
    let results = reply["results"].as_array().expect("results");
    let failed = |result: &&serde_json::Value| {
        result["error"] == "the rows take more than 128 MiB: ask for less at a time"
    };
    assert_eq!((results.len(), results.iter().filter(failed).count()), (8, 6));
    // The restart replays the log.
    server.kill9();
    server.start();
}

#[test]
fn no_table_gives_access_to_the_raw_pages() {
    let server = Server::fresh();
    for module in ["sqlite_dbpage", "SQLITE_DBPAGE", "\"sqlite_dbpage\""] {
        let sql = format!("CREATE VIRTUAL TABLE p USING {module}");
        let reply = server.post("/db/execute", &json!([sql]));
        assert!(reply.text().contains("not available"), "{}", reply.text());
    }
    let load = |module: &str| {
        let sql = format!("CREATE TABLE t(a); CREATE VIRTUAL TABLE p USING {module}");
        server.post_bytes("/db/load", &database::create(&server.temp_dir().join("file"), &sql))
    };
    let reply = load("sqlite_dbpage");
    assert_eq!(reply.status(), 400, "{}", reply.text());
    assert!(reply.text().contains("table p uses sqlite_dbpage"), "{}", reply.text());
    assert!(load("dbstat").is_success());
    assert_eq!(server.value("SELECT count(*) FROM p"), 2);
}

#[test]
fn a_search_for_a_long_text_in_a_longer_one_is_quick() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let begin = Instant::now();
    let search = "instr(hex(zeroblob(5000000)), hex(zeroblob(2500000)) || '1')";
    server.execute(&[&format!("INSERT INTO t SELECT {search}")]);
    assert_eq!(server.value(&format!("SELECT a + {search} FROM t")), json!(0));
    assert!(begin.elapsed() < Duration::from_secs(60), "SQLite's own takes hours");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn running_out_of_memory_fails_only_the_statement() {
    let mut server = Options::default().starter(&["prlimit", "--as=1000000000"]).start();
    server.execute(&["CREATE TABLE t(a)", "INSERT INTO t VALUES(1)"]);
    let large = ["hex(zeroblob(120000000))"; 8].join(", ");
    let sql = format!("INSERT INTO t SELECT length(printf('%s%s%s%s%s%s%s%s', {large}))");
    let reply = server.post("/db/execute", &json!([sql]));
    assert!(reply.text().contains("memory"), "{}", reply.text());
    server.execute(&["INSERT INTO t VALUES(2)"]);
    assert_eq!(server.query("SELECT a FROM t"), json!([[1], [2]]));
    server.restart();
    assert_eq!(server.query("SELECT a FROM t"), json!([[1], [2]]));
}
