//! Tests that a script which starts to run during its upload neither blocks other writes nor has an
//! effect before it is complete.

use std::io::Write as _;

use serde_json::json;

use super::{RUNAWAY, assert_killed, assert_rows, find, kill, list, node, runaway};
use crate::promises::site::WAIT_MAX;
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::Server;

const LAST: &str = "INSERT INTO t VALUES(3);";

/// Sends `first`, and enough blanks for it to start. The upload still lacks `LAST`.
fn begin_upload(server: &Server, first: &str) -> Client {
    let (mut client, start) = (server.client(), format!("{first};{}", " ".repeat(2 << 20)));
    let length = (start.len() + LAST.len()).to_string();
    client.send("POST", "/db/load", &[("Content-Length", length.as_str())], None).unwrap();
    client.raw().write_all(start.as_bytes()).unwrap();
    client
}

#[test]
fn a_stalled_script_lets_another_write_pass_and_is_applied_once() {
    let server = node();
    let mut upload = begin_upload(&server, "INSERT INTO t SELECT 1 + count(*) FROM t");
    // The statement is listed only once the writer has begun to run it.
    find(&server, "receiving", "count");
    server.execute(&["INSERT INTO t VALUES(1)"]);
    assert_rows(&server, "1");
    upload.raw().write_all(LAST.as_bytes()).unwrap();
    assert_eq!(upload.reply("POST").unwrap().status(), 200);
    assert_rows(&server, "1 2 3");
}

#[test]
fn a_long_statement_blocks_other_writes_only_once_its_upload_is_complete() {
    let server = node();
    for is_disturbed in [true, false] {
        let mut upload = begin_upload(&server, RUNAWAY);
        find(&server, "receiving", "endless");
        if is_disturbed {
            server.execute(&["INSERT INTO t VALUES(1)"]);
        }
        upload.raw().write_all(LAST.as_bytes()).unwrap();
        assert_eq!(kill(&server, &runaway(&server)), 200);
        assert_killed(upload);
        assert_rows(&server, "1");
    }
}

#[test]
fn a_truncated_script_changes_nothing() {
    let server = node();
    let version = || server.value("PRAGMA data_version");
    let before = version();
    for first in ["INSERT INTO t SELECT count(*) FROM t", "INSERT INTO missing SELECT count(*)"] {
        let upload = begin_upload(&server, first);
        find(&server, "receiving", "count");
        drop(upload);
        let is_over = || list(&server).iter().all(|work| work["kind"] != "restore").then_some(());
        eventually("the upload ends", WAIT_MAX, is_over);
    }
    assert_eq!((version(), server.value("SELECT count(*) FROM t")), (before, json!(0)));
}
