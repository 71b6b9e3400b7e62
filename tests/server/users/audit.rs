//! Tests that the server's log records the user of each administrative request, and contains no
//! secret.

use serde_json::json;

use super::{ROOT, root, user, write};
use crate::support::server::{Options, Server, basic};

/// Sends a request, and returns its status.
fn send(server: &Server, login: (&str, &str), request: &str, body: &str) -> u16 {
    let (method, target) = request.split_once(' ').unwrap();
    let authorization = basic(login.0, login.1);
    let headers = [("Authorization", authorization.as_str())];
    server.client().request(method, target, &headers, body.as_bytes()).unwrap().status()
}

fn audit_lines(server: &Server) -> Vec<String> {
    server.log().lines().filter(|line| line.contains(": status ")).map(str::to_owned).collect()
}

#[test]
fn each_administrative_request_has_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.json");
    write(&path, &[root(), user("app", "a SECRET", &["query"]), user("*", "", &["snapshot"])]);
    let options = Options::default().flags(&["-auth", path.to_str().unwrap()]);
    let server = options.login(ROOT.0, ROOT.1).start();
    server.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES('SECRET')"]);
    server.query("SELECT * FROM t");
    for target in ["/status", "/ps", "/db/backup", "/db/history", "/users", "/takeover"] {
        assert_eq!(server.get(target).status(), 200);
    }
    assert_eq!(audit_lines(&server), [""; 0]);

    let (by_root, wrong) = (r#"by user "root""#, (ROOT.0, "wrong SECRET"));
    let new_user = json!({ "username": "ann", "password": "a SECRET", "perms": ["query"] });
    let cases = [
        (ROOT, "POST /kill?id=3fa9c41e-17", "", r#"POST /kill id="3fa9c41e-17""#, by_root),
        (
            ROOT,
            "DELETE /remove/SECRET?x=SECRET",
            r#"{"id":"9\n"}"#,
            r#"DELETE /remove id="9\n""#,
            by_root,
        ),
        (ROOT, "POST /users", &new_user.to_string(), r#"POST /users username="ann""#, by_root),
        (ROOT, "POST /users", r#"["SECRET"]"#, "POST /users", by_root),
        (
            ROOT,
            "DELETE /backups/targets",
            r#"{"label":"s3://a:SECRET@b"}"#,
            r#"DELETE /backups/targets label="...""#,
            by_root,
        ),
        (ROOT, "POST /db/load", "INSERT INTO t VALUES('SECRET');", "POST /db/load", by_root),
        // Everybody may take a snapshot, but a login is recorded all the same.
        (ROOT, "POST /snapshot", "", "POST /snapshot", by_root),
        (wrong, "POST /snapshot", "", "POST /snapshot", "by an unverified caller"),
        (wrong, "POST /clock", "", "POST /clock", "by an unverified caller"),
        (("app", "a SECRET"), "POST /clock", "", "POST /clock", r#"by user "app""#),
    ];
    for (login, request, body, what, who) in cases {
        let status = send(&server, login, request, body);
        server.await_line(&format!("{what} {who} at 127.0.0.1: status {status}\n"));
    }
    assert_eq!(audit_lines(&server).len(), cases.len(), "{}", server.log());
    assert!(!server.log().contains("SECRET"), "{}", server.log());
}

#[test]
fn a_forwarded_request_is_marked_on_both_nodes() {
    let leader = Server::fresh();
    let flags = ["-node-id=2", "-raft-non-voter", "-join", &leader.raft().to_string()];
    let replica = Options::default().flags(&flags).start();
    let reply = replica.post("/settings", &json!({ "name": "past-keep", "value": "1h" }));
    assert_eq!(reply.status(), 200, "{}", reply.text());
    let request = r#"POST /settings name="past-keep" by a caller without a login"#;
    replica.await_line(&format!("{request} at 127.0.0.1, forwarded to the leader: status 200\n"));
    leader.await_line(&format!("{request} through the member at 127.0.0.1: status 200\n"));
    assert_eq!([&leader, &replica].map(|node| audit_lines(node).len()), [1, 1]);
}

#[test]
fn a_revert_is_logged_with_the_entry_that_it_has_reverted() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)"]);
    let written = server.post("/db/execute?raft_index", &json!(["INSERT INTO t VALUES(1)"]));
    let entry = &written.json()["raft_index"];
    server.post_bytes(&format!("/db/archive/preview?index={entry}"), b"");
    server.post_bytes(&format!("/db/archive/revert?index={entry}"), b"");
    server.await_line(&format!(r#"/revert index="{entry}" reverted="entry {entry}" by "#));
    assert_eq!(audit_lines(&server).len(), 1);
}
