//! Tests writes on a full disk. The node deletes old records from its undo log only for a write
//! that then fits, and only as many as that write needs.

use serde_json::json;

use super::crowded::{
    MIB, OVERWRITE, SmallDiskNode, fill_table, leave_free, oldest, on_disk, overwrites_before,
    write,
};
use crate::promises::terminal::enter;
use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::server::{START_MAX, Server};

/// Returns a node whose undo log holds three changes of 2 MB each. A further change needs 4 MB,
/// plus 2 MB for its undo record.
fn after_three_mistakes() -> Option<SmallDiskNode> {
    let node = SmallDiskNode::start(20, 32)?;
    write(&node.server, OVERWRITE);
    write(&node.server, OVERWRITE);
    assert_eq!(overwrites_before(&node.server, node.mistake), "0", "each exceeds the allowed size");
    Some(node)
}

#[test]
fn post_db_execute_takes_only_the_oldest_change_and_only_if_that_helps() {
    let Some(SmallDiskNode { server, disk, mistake }) = &after_three_mistakes() else { return };
    leave_free(server, disk, 5 * MIB);
    for bytes in [4_800_000, 30_000_000] {
        let large = format!("INSERT INTO t(b) VALUES(randomblob({bytes}))");
        let reply = server.post("/db/execute?transaction", &json!([OVERWRITE, large]));
        assert!(reply.text().contains("full"), "{}", reply.text());
        assert_eq!(overwrites_before(server, *mistake), "0");
    }
    leave_free(server, disk, 5 * MIB);
    write(server, OVERWRITE);
    assert_eq!((oldest(server), overwrites_before(server, mistake + 1)), (*mistake, "1".into()));
}

#[test]
fn post_db_execute_whose_draft_fits_only_in_the_room_of_the_past() {
    let Some(SmallDiskNode { server, disk, mistake }) = &after_three_mistakes() else { return };
    write(server, "CREATE TABLE u AS SELECT zeroblob(4500000) b");
    leave_free(server, disk, 8 * MIB);
    write(server, "UPDATE u SET b = randomblob(4500000)");
    assert_eq!(oldest(server), *mistake);
}

#[test]
fn post_db_execute_behind_a_checkpoint_that_does_not_fit() {
    let Some(SmallDiskNode { server, disk, mistake }) = &after_three_mistakes() else { return };
    leave_free(server, disk, 20 * MIB);
    write(server, "CREATE TABLE u AS SELECT zeroblob(1500000) b");
    disk.fill(0);
    write(server, "UPDATE u SET b = randomblob(600000)");
    assert!(oldest(server) <= mistake + 1, "{}", server.log());
}

#[test]
fn post_db_load_with_keep_past_fails_instead() {
    let Some(SmallDiskNode { server, disk, mistake }) = &after_three_mistakes() else { return };
    leave_free(server, disk, 5 * MIB);
    let reply = server.post_bytes("/db/load?keep_past", OVERWRITE.as_bytes());
    assert!(reply.status() == 507 && reply.text().contains("Free some space"), "{}", reply.text());
    assert_eq!(overwrites_before(server, *mistake), "0");
    assert!(server.post_bytes("/db/load", OVERWRITE.as_bytes()).is_success());
}

#[test]
fn client_execute_says_that_a_write_fits_only_without_its_record() {
    let Some(SmallDiskNode { server, disk, .. }) = &SmallDiskNode::start(20, 32) else { return };
    leave_free(server, disk, 3 * MIB);
    let output = enter(server, &format!("quorlite -q execute '{OVERWRITE}'"));
    assert!(output.status == Some(0) && output.stderr.contains("undo log"), "{}", output.stderr);
    assert_eq!(overwrites_before(server, write(server, "DELETE FROM t WHERE id = 1")), "2");
}

#[test]
fn a_follower_with_a_smaller_disk_keeps_up_and_keeps_what_fits() {
    let (Some(disk), leader) = (Disk::mount(24), Server::fresh()) else { return };
    let join = leader.raft().to_string();
    let follower = on_disk(&disk).flags(&["-raft-non-voter", "-join", &join]).start();
    fill_table(&leader, 1);
    disk.fill(3 * MIB);
    let overwrite = |_| {
        let entry = write(&leader, OVERWRITE);
        let applied = || follower.get("/status?key=store.raft.applied_index").json().as_u64();
        eventually("it is applied", START_MAX, || applied().filter(|index| *index >= entry));
        entry
    };
    leader.post("/settings", &json!({ "name": "past-disk-percent", "value": "100" }));
    let entries: Vec<u64> = (0..40).map(overwrite).collect();
    assert!((entries[0]..entries[38]).contains(&oldest(&follower)), "{}", follower.log());
    assert_eq!(overwrites_before(&follower, entries[0]), "0");
}
