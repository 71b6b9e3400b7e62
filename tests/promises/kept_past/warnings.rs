//! Tests that every way of writing warns the user if the undo log could not record the write, which
//! therefore cannot be reverted from it. The warning must also pass through a follower.

use std::fs;

use super::crowded::{OVERWRITE, fill_table};
use crate::promises::terminal::enter;
use crate::support::server::{Options, Server};

/// Returns a leader that cannot write its undo log, and a follower.
fn cluster() -> (Server, Server) {
    let leader = Server::fresh();
    fill_table(&leader, 2);
    let join = leader.raft().to_string();
    let follower = Options::default().flags(&["-raft-non-voter", "-join", &join]).start();
    leader.post_bytes("/snapshot", b"");
    let dir = leader.directory().join("past");
    fs::remove_dir_all(&dir).unwrap();
    fs::write(&dir, "no folder").unwrap();
    leader.execute(&[OVERWRITE]);
    leader.post_bytes("/snapshot", b"");
    (leader, follower)
}

fn warns(lines: &[&str]) {
    let nodes = cluster();
    for node in [&nodes.0, &nodes.1] {
        for line in lines {
            let output = enter(node, &line.replace("SQL", OVERWRITE));
            let is_warned = output.stderr.contains("the leader's undo log now begins after it");
            assert!(output.status == Some(0) && is_warned, "{line}: {}", output.stderr);
        }
    }
}

fn has_header(target: &str, body: &str) {
    let (_leader, follower) = cluster();
    let reply = follower.post_bytes(target, body.replace("SQL", OVERWRITE).as_bytes());
    let is_warned = reply.header("X-QUORLITE-PAST-LOST").contains("undo log");
    assert!(
        reply.status() == 200 && is_warned && !reply.text().contains("past"),
        "{}",
        reply.text()
    );
}

#[test]
fn client_execute() {
    warns(&["echo 'SQL;' | quorlite execute", "quorlite execute --queue --wait 'SQL'"]);
}

#[test]
fn client_shell() {
    warns(&[
        "echo 'SQL;' | quorlite --batch",
        "printf 'BEGIN;\\nSQL;\\nCOMMIT;\\n' | quorlite --batch",
    ]);
}

#[test]
fn client_script() {
    warns(&["echo 'SQL;' >a.sql; quorlite script a.sql"]);
}

#[test]
fn client_sqlite3() {
    warns(&["echo 'SQL;' | quorlite sqlite3 app.db"]);
}

#[test]
fn client_import() {
    warns(&["printf 'n\\n1\\n' >t.csv; quorlite import t.csv t"]);
}

#[test]
fn client_restore_of_sql() {
    warns(&[
        "quorlite execute 'DROP TABLE t' 2>/dev/null; echo 'CREATE TABLE t(a);' | quorlite restore -",
    ]);
}

#[test]
fn post_db_request() {
    has_header("/db/request", r#"["SQL"]"#);
}

#[test]
fn post_v2_pipeline() {
    has_header("/v2/pipeline", r#"{"requests": [{"type": "execute", "stmt": {"sql": "SQL"}}]}"#);
}
