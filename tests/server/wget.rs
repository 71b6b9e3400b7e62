//! Tests the query parameters for shell scripts that use a plain HTTP client such as wget:
//! `format`, `fail` and `watch`.

use rustix::process::Signal;
use serde_json::json;

use crate::client::program::quorlite;
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server, basic};

const ALL: &str = "/db/query?q=SELECT+*+FROM+t";

/// Returns a query that yields `count` rows and then fails.
fn failing_after(count: u32) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n) \
         SELECT i, iif(i < {count}, zeroblob(99), json('bad')) FROM n"
    )
}

fn tag_of(server: &Server) -> String {
    server.get(&format!("{ALL}&watch")).header("ETag").to_owned()
}

fn wait(server: &Server, headers: &[(&str, &str)]) -> Client {
    let mut client = server.client();
    client.send("GET", &format!("{ALL}&watch=10m&format=lines"), headers, Some(b"")).unwrap();
    client
}

fn await_waiters(server: &Server, count: usize) {
    let waiting = || server.get("/status?key=http.watch.waiting").json();
    eventually("the waiters are counted", START_MAX, || (waiting() == count).then_some(()));
}

#[test]
fn csv_and_tsv_have_the_text_of_the_client_and_blobs_in_base64() {
    let server = Server::fresh();
    let sql = r#"SELECT 1 AS "a;b", NULL AS n, '' AS e, 'x,"y"' || char(10, 9) || '\' AS t,
        x'00ff' AS b, x'' AS z, 1.5 AS r, 9e999 AS i"#;
    let ask =
        |format: &str, sql: &str| server.post(&format!("/db/query?format={format}"), &json!([sql]));
    let csv = ask("csv", sql);
    assert_eq!(csv.header("Content-Type"), "text/csv; charset=utf-8");
    let row = "1,,\"\",\"x,\"\"y\"\"\n\t\\\",AP8=,\"\",1.5,Infinity\n";
    assert_eq!(csv.text(), format!("\"a;b\",n,e,t,b,z,r,i\n{row}"));
    let blob = ask("csv", "SELECT zeroblob(299999) AS b").text();
    assert!(blob == format!("b\n{}AAA=\n", "AAAA".repeat(99999)), "a blob of several chunks");
    let texts = sql.split_once(",\n").unwrap().0;
    let large = "SELECT replace(hex(zeroblob(99999)), '00', '\"\u{e9}\t'), 1.5";
    for (format, sql) in [("csv", texts), ("tsv", texts), ("csv", large), ("tsv", large)] {
        let printed = quorlite(&server, &["query", "-f", format, sql]).run().expect();
        assert!(ask(format, sql).text() == printed, "{format} of {sql}");
    }
    assert_eq!(ask("lines", r"VALUES ('a\b', NULL), (2, 3)").text(), "a\\b\t\n2\t3\n");
    assert_eq!(ask("xml", sql).status(), 400);
    assert_eq!(server.get("/readyz?format=xml").status(), 200, "as in rqlite");
}

#[test]
fn an_error_never_looks_like_a_whole_result() {
    let server = Server::fresh();
    for option in ["format=csv", "format=lines", "fail"] {
        let target = format!("/db/query?{option}");
        let early = server.post(&target, &json!(["SELECT 1", failing_after(3)]));
        assert!(early.status() == 400 && early.text().contains("malformed JSON"), "{option}");
        let body = json!([failing_after(9999)]).to_string();
        let late = server.client().request("POST", &target, &[], body.as_bytes());
        assert!(late.is_err(), "{option}: the response breaks off");
    }
    let late = server.post("/db/query?watch", &json!([failing_after(9999)]));
    assert_eq!((late.status(), late.head.header("ETag")), (400, None));
    let large = server.post("/db/query?watch", &json!(["SELECT zeroblob(13000000)"]));
    assert_eq!(large.status(), 413);
}

#[test]
fn fail_changes_only_the_status() {
    let server = Server::fresh();
    for (target, body) in [
        ("/db/execute?", r#"["DELETE FROM missing"]"#),
        ("/db/execute?", r#"["PRAGMA journal_mode=off"]"#),
        ("/db/request?", r#"["SELECT * FROM missing"]"#),
        ("/db/query?", r#"["SELECT * FROM missing"]"#),
    ] {
        let plain = server.post_bytes(target, body.as_bytes());
        let failed = server.post_bytes(&format!("{target}fail"), body.as_bytes());
        assert_eq!((plain.status(), failed.status()), (200, 400), "{target} {body}");
        assert_eq!(plain.text(), failed.text());
    }
    for target in ["/db/load", "/db/load?fail"] {
        assert_eq!(server.post_bytes(target, b"DELETE FROM missing;").status(), 400, "{target}");
    }
    let queued = server.post("/db/execute?queue&wait&fail", &json!(["DELETE FROM missing"]));
    assert_eq!(queued.status(), 400);
    assert_eq!(server.post("/db/execute?fail", &json!(["CREATE TABLE t (a)"])).status(), 200);
}

#[test]
fn two_hundred_waiters_wake_only_when_their_result_changes() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)", "CREATE TABLE other (a)"]);
    assert_eq!(server.get(ALL).head.header("ETag"), None);
    let empty = tag_of(&server);
    let known = [("If-None-Match", empty.as_str())];
    assert_eq!(server.request("GET", &format!("{ALL}&watch=1ms"), &known, b"").status(), 304);
    let waiters: Vec<_> = (0..200).map(|_| wait(&server, &known)).collect();
    await_waiters(&server, 200);
    server.execute(&["INSERT INTO other VALUES (1)"]);
    server.execute(&["INSERT INTO t VALUES (7)"]);
    for mut waiter in waiters {
        let reply = waiter.reply("GET").unwrap();
        assert_eq!((reply.status(), &*reply.text()), (200, "7\n"));
        assert_ne!(reply.header("ETag"), empty);
    }
    server.execute(&["DELETE FROM t"]);
    assert_eq!(tag_of(&server), empty, "the tag names the result");
    let mut last = wait(&server, &known);
    await_waiters(&server, 1);
    assert!(server.terminate(Signal::TERM).success());
    assert_eq!(last.reply("GET").unwrap().text(), "node is stopping\n");
}

#[test]
fn waiters_leave_connections_free_and_end_with_their_clients() {
    let server = Options::default().flags(&["-http-max-conns", "12"]).start();
    server.execute(&["CREATE TABLE t (a)"]);
    let tag = tag_of(&server);
    let known = [("If-None-Match", tag.as_str())];
    let waiters: Vec<_> = (0..8).map(|_| wait(&server, &known)).collect();
    await_waiters(&server, 8);
    let refused = wait(&server, &known).reply("GET").unwrap();
    assert!(refused.status() == 503 && refused.text().contains("too many queries wait"));
    drop(waiters);
    await_waiters(&server, 0);
}

#[test]
fn a_waiter_gets_no_rows_after_its_permission_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.json");
    let allow = |permission: &str| {
        let users = json!([{"username": "root", "password": "r", "perms": ["all"]},
            {"username": "ann", "password": "a", "perms": [permission]}]);
        std::fs::write(&path, users.to_string()).unwrap();
    };
    allow("query");
    let flags = ["-auth", path.to_str().unwrap()];
    let server = Options::default().flags(&flags).login("root", "r").start();
    server.execute(&["CREATE TABLE t (a)"]);
    let (tag, ann) = (tag_of(&server), basic("ann", "a"));
    let mut waiter = wait(&server, &[("If-None-Match", &tag), ("Authorization", &ann)]);
    await_waiters(&server, 1);
    allow("status");
    server.signal(Signal::HUP);
    let status = || server.request("GET", "/status", &[("Authorization", &ann)], b"").status();
    eventually("the file is read again", START_MAX, || (status() == 200).then_some(()));
    server.execute(&["INSERT INTO t VALUES (7)"]);
    assert_eq!(waiter.reply("GET").unwrap().status(), 401);
}
