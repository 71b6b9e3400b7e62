//! Runs each read of a historical state, dry run and revert on a disk that is 95, 80 and 50 % full.
//! The operation must succeed or explain how to free space, and must never shorten the undo log
//! (the node's record of earlier states).

use serde_json::json;

use super::crowded::{CrowdedNode, MIB, leave, oldest, overwrites_before};
use crate::promises::terminal::enter;
use crate::support::server::Server;

const MEGABYTES: u32 = 20;

/// A query that needs more temporary space than the disk has.
const HUGE_SORT: &str = "SELECT sum(length(b)) FROM (SELECT x.b FROM t x, t y, t z ORDER BY random() LIMIT -1 OFFSET 1)";

/// Calls `attempt` with the entry of the mistake, with more free space each time. Returns the node
/// once an attempt has succeeded, or `None` if the test cannot mount a disk.
fn until_done(attempt: impl Fn(&Server, &str) -> Result<(), String>) -> Option<CrowdedNode> {
    let node = CrowdedNode::start(8, MEGABYTES)?;
    let CrowdedNode { server, disk, mistake } = &node;
    let before = oldest(server);
    for percent_free in [5, 20, 50] {
        leave(server, disk, u64::from(MEGABYTES) * MIB * percent_free / 100);
        let result = attempt(server, &mistake.to_string());
        assert_eq!(overwrites_before(server, *mistake), "0", "{percent_free} % free: {result:?}");
        assert_eq!(oldest(server), before, "{percent_free} % free: {result:?}");
        let Err(why) = result else { return Some(node) };
        assert!(percent_free < 50 && why.contains("Make room"), "{percent_free} % free: {why}");
        assert_eq!(server.value("SELECT min(n) FROM t"), 1, "{why}");
    }
    None
}

fn command(line: &str) -> Option<CrowdedNode> {
    until_done(|server, entry| {
        let ran = enter(server, &line.replace("ENTRY", entry));
        if ran.status == Some(0) { Ok(()) } else { Err(ran.stderr) }
    })
}

fn route(method: &str, target: &str, body: &str) -> Option<CrowdedNode> {
    until_done(|server, entry| {
        let [target, body] = [target, body].map(|it| it.replace("ENTRY", entry));
        let reply = server.request(method, &target, &[], body.as_bytes());
        if reply.status() == 200 { Ok(()) } else { Err(reply.text()) }
    })
}

fn assert_taken_back(node: Option<CrowdedNode>) {
    let Some(node) = node else { return };
    assert_eq!(node.server.value("SELECT max(n) FROM t"), 0, "the old rows are back");
}

#[test]
fn client_revert() {
    command("quorlite revert ENTRY --dry-run");
    assert_taken_back(command("quorlite revert ENTRY --yes"));
}

#[test]
fn client_restore_of_a_table() {
    assert_taken_back(command("quorlite restore --before ENTRY --table t --yes"));
}

#[test]
fn client_diff() {
    command("quorlite diff before:ENTRY live | grep changed");
}

#[test]
fn client_backup() {
    command("quorlite backup --vacuum copy.db");
}

#[test]
fn client_query() {
    command("quorlite query --before ENTRY 'SELECT sum(length(b)) FROM t'");
}

#[test]
fn get_db_backup() {
    route("GET", "/db/backup?vacuum&before=ENTRY", "");
}

#[test]
fn post_db_archive_preview() {
    route("POST", "/db/archive/preview?index=ENTRY", "");
}

#[test]
fn post_db_archive_revert() {
    assert_taken_back(route("POST", "/db/archive/revert?index=ENTRY", ""));
}

#[test]
fn post_db_archive_restore() {
    assert_taken_back(route("POST", "/db/archive/restore?before=ENTRY", ""));
}

#[test]
fn post_db_inspect() {
    route("POST", "/db/inspect", "CREATE TABLE u AS SELECT zeroblob(3000000);");
}

#[test]
fn post_db_query_that_fills_the_disk() {
    let Some(node) = CrowdedNode::start(8, MEGABYTES) else { return };
    leave(&node.server, &node.disk, 4 * MIB);
    let text = node.server.post("/db/query", &json!([HUGE_SORT])).text();
    assert!(text.contains("Make room"), "{text}");
    assert_eq!(overwrites_before(&node.server, node.mistake), "0");
}

#[test]
fn get_db_query_while_another_program_has_every_byte() {
    let Some(node) = CrowdedNode::start(8, MEGABYTES) else { return };
    leave(&node.server, &node.disk, MIB);
    node.server.execute(&["PRAGMA user_version = 1"]);
    node.disk.fill(0);
    let found = overwrites_before(&node.server, node.mistake);
    assert!(found == "0" || found.contains("Make room"), "{found}");
    node.disk.release();
    assert_eq!(overwrites_before(&node.server, node.mistake), "0");
}
