//! Runs each read of a historical state, dry run and revert on a disk that is 95, 80 and 50 % full.
//! The operation must succeed or explain how to free space, and must never shorten the undo log
//! (the node's record of earlier states).

use serde_json::json;

use super::crowded::{MIB, SmallDiskNode, leave_free, oldest, overwrites_before};
use crate::promises::terminal::enter;
use crate::support::server::Server;

const MEGABYTES: u32 = 20;

/// A query that needs more temporary space than the disk has.
const HUGE_SORT: &str = "SELECT sum(length(b)) FROM (SELECT x.b FROM t x, t y, t z ORDER BY random() LIMIT -1 OFFSET 1)";

/// Calls `attempt` with the entry of the mistake, with more free space each time. Returns the node
/// once an attempt has succeeded, or `None` if the test cannot mount a disk.
fn until_done(attempt: impl Fn(&Server, &str) -> Result<(), String>) -> Option<SmallDiskNode> {
    let node = SmallDiskNode::start(8, MEGABYTES)?;
    let SmallDiskNode { server, disk, mistake } = &node;
    let before = oldest(server);
    for percent_free in [5, 20, 50] {
        leave_free(server, disk, u64::from(MEGABYTES) * MIB * percent_free / 100);
        let result = attempt(server, &mistake.to_string());
        assert_eq!(overwrites_before(server, *mistake), "0", "{percent_free} % free: {result:?}");
        assert_eq!(oldest(server), before, "{percent_free} % free: {result:?}");
        let Err(error) = result else { return Some(node) };
        assert!(
            percent_free < 50 && error.contains("Free some space"),
            "{percent_free} % free: {error}"
        );
        assert_eq!(server.value("SELECT min(n) FROM t"), 1, "{error}");
    }
    None
}

fn command(line: &str) -> Option<SmallDiskNode> {
    until_done(|server, entry| {
        let output = enter(server, &line.replace("ENTRY", entry));
        if output.status == Some(0) { Ok(()) } else { Err(output.stderr) }
    })
}

fn route(method: &str, target: &str, body: &str) -> Option<SmallDiskNode> {
    until_done(|server, entry| {
        let [target, body] = [target, body].map(|text| text.replace("ENTRY", entry));
        let reply = server.request(method, &target, &[], body.as_bytes());
        if reply.status() == 200 { Ok(()) } else { Err(reply.text()) }
    })
}

fn assert_reverted(node: Option<SmallDiskNode>) {
    let Some(node) = node else { return };
    assert_eq!(node.server.value("SELECT max(n) FROM t"), 0, "the old rows are back");
}

#[test]
fn client_revert() {
    command("quorlite revert ENTRY --dry-run");
    assert_reverted(command("quorlite revert ENTRY --yes"));
}

#[test]
fn client_restore_of_a_table() {
    assert_reverted(command("quorlite restore --before ENTRY --table t --yes"));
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
    assert_reverted(route("POST", "/db/archive/revert?index=ENTRY", ""));
}

#[test]
fn post_db_archive_restore() {
    assert_reverted(route("POST", "/db/archive/restore?before=ENTRY", ""));
}

#[test]
fn post_db_inspect() {
    route("POST", "/db/inspect", "CREATE TABLE u AS SELECT zeroblob(3000000);");
}

#[test]
fn post_db_query_that_fills_the_disk() {
    let Some(node) = SmallDiskNode::start(8, MEGABYTES) else { return };
    leave_free(&node.server, &node.disk, 4 * MIB);
    let text = node.server.post("/db/query", &json!([HUGE_SORT])).text();
    assert!(text.contains("Free some space"), "{text}");
    assert_eq!(overwrites_before(&node.server, node.mistake), "0");
}

#[test]
fn get_db_query_while_another_program_has_every_byte() {
    let Some(node) = SmallDiskNode::start(8, MEGABYTES) else { return };
    leave_free(&node.server, &node.disk, MIB);
    node.server.execute(&["PRAGMA user_version = 1"]);
    node.disk.fill(0);
    let result = overwrites_before(&node.server, node.mistake);
    assert!(result == "0" || result.contains("Free some space"), "{result}");
    node.disk.release();
    assert_eq!(overwrites_before(&node.server, node.mistake), "0");
}
