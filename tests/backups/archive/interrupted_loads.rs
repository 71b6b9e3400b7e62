//! Tests a load whose leader is replaced before it has stored the backup that the archive needs, and
//! the messages of a leader that hands the archive over.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    applied_index, archive_fields, await_archived, await_backup_at, contents, restored_after,
    start_archiving,
};
use crate::backups::clusters::new_leader;
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::client::program::quorlite;
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Starts three voters, of which the first leads.
fn three_nodes(target: &TestTarget) -> [Server; 3] {
    let config = target.config(&archive_fields());
    let first = start_archiving(&config);
    let join = first.raft().to_string();
    let [second, third] = ["2", "3"].map(|id| {
        Options::default().flags(&["-node-id", id, "-join", &join, "-auto-backup", &config]).start()
    });
    eventually("all vote", WAIT_MAX, || {
        (first.get("/nodes").text().matches("\"voter\":true").count() == 3).then_some(())
    });
    await_archived(&first);
    [first, second, third]
}

/// Loads a backup and writes twice. Returns each of the three entries with its state.
fn load_and_write(leader: &Server) -> Vec<(u64, Vec<String>)> {
    assert_eq!(leader.post_bytes("/db/load", &leader.get("/db/backup").body).status(), 200);
    let mut states = vec![(applied_index(leader), contents(leader))];
    for _ in 0..2 {
        leader.execute(&["INSERT INTO t DEFAULT VALUES"]);
        states.push((applied_index(leader), contents(leader)));
    }
    states
}

/// Returns the warnings of a sync, once one has succeeded.
fn sync(node: &Server) -> String {
    eventually("the target is synced", WAIT_MAX, || {
        let output = quorlite(node, &["backups", "sync"]).run();
        (output.status == Some(0)).then_some(output.stderr)
    })
}

#[test]
fn the_next_leader_backs_up_the_state_right_after_the_load() {
    for has_crashed in [false, true] {
        let target = TestTarget::new();
        let mut nodes = three_nodes(&target);
        fs::rename(target.dir(), target.sibling("away")).unwrap();
        let states = load_and_write(&nodes[0]);
        if has_crashed {
            nodes[0].kill9();
        } else {
            assert_eq!(quorlite(&nodes[0], &["stepdown"]).run().status, Some(0));
        }
        let leader = new_leader(&nodes[1..]);
        leader.execute(&["INSERT INTO t DEFAULT VALUES"]);
        fs::rename(target.sibling("away"), target.dir()).unwrap();
        assert!(!sync(leader).contains("gap"));
        assert_eq!(status(leader)["log"]["gaps"], json!([]));
        for (entry, state) in states {
            assert_eq!(restored_after(&target, entry), Ok(state), "{entry}");
        }
    }
}

#[test]
fn the_next_leader_does_not_back_up_a_load_again() {
    let target = TestTarget::new();
    let mut nodes = three_nodes(&target);
    let (load, _) = load_and_write(&nodes[0]).remove(0);
    await_backup_at(&nodes[0], load);
    nodes[0].kill9();
    let leader = new_leader(&nodes[1..]);
    leader.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (before, entry) = (target.backups().len(), applied_index(leader));
    assert_eq!(quorlite(leader, &["backups", "now"]).run().status, Some(0));
    await_backup_at(leader, entry);
    assert_eq!(target.backups().len(), before + 1, "{:?}", target.backups());
}

#[test]
fn a_gap_after_a_crash_of_the_only_node_is_reported() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut server = start_archiving(&config);
    await_archived(&server);
    fs::rename(target.dir(), target.sibling("away")).unwrap();
    let (load, _) = load_and_write(&server).remove(0);
    server.kill9();
    fs::rename(target.sibling("away"), target.dir()).unwrap();
    server.start();
    assert!(sync(&server).contains(&format!("a gap: the states after entries {load} to ")));
    assert!(quorlite(&server, &["doctor", "--json"]).run().stdout.contains("archive-gap"));
    let verified = quorlite(&server, &["verify", "--json", "--from", &config]).run().stdout;
    assert_eq!(verified.parse::<Value>().unwrap()["targets"][0]["gaps"][0][0], load);
}

#[test]
fn a_stopping_leader_does_not_take_the_index_of_its_successor_for_a_loss() {
    let target = TestTarget::new();
    let mut nodes = three_nodes(&target);
    // Each of these leaves a majority, so that its successor opens the archive.
    for _ in 0..3 {
        let leader = new_leader(&nodes).http();
        let node = nodes.iter_mut().find(|node| node.http() == leader).unwrap();
        await_archived(node);
        assert!(node.terminate(Signal::TERM).success());
        assert!(!node.log().contains("gone or was replaced"), "{}", node.log());
        node.start();
    }
}
