//! Tests scheduled backups in a cluster of three nodes: only the leader takes them, and the next
//! leader continues where it stopped.

use std::fs;

use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, counter, server, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Starts three nodes that share this backup configuration.
pub(super) fn cluster(config: &str) -> [Server; 3] {
    let first = server(config);
    let join = first.raft().to_string();
    let more = ["2", "3"].map(|id| {
        let flags = ["-node-id", id, "-join", &join, "-auto-backup", config];
        Options::default().flags(&flags).start()
    });
    let [second, third] = more;
    [first, second, third]
}

fn is_leader(server: &Server) -> bool {
    server.get("/status?key=store.raft.state").text() == "\"Leader\""
}

#[test]
fn only_the_leader_takes_backups_and_the_next_leader_continues() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true, "keep": 3 }));
    let mut nodes = cluster(&config);
    nodes[0].execute(&["INSERT INTO t(v) VALUES(1)"]);
    await_backup(&nodes[0]);
    for follower in &nodes[1..] {
        assert_eq!(counter(follower, "num_uploads_ok"), 0);
        let reply = follower.get("/readyz?backup_max_age=1h");
        assert_eq!(reply.status(), 200, "{}", reply.text());
    }
    let before = target.backups();
    nodes[0].kill9();
    let leader = new_leader(&nodes[1..]);
    eventually("it looks and finds nothing new", WAIT_MAX, || {
        (counter(leader, "num_uploads_skipped_id") >= 3).then_some(())
    });
    assert_eq!((target.backups(), counter(leader, "num_uploads_ok")), (before, 0));
    let sequence = status(leader)["sequence"].as_u64();
    leader.execute(&["INSERT INTO t(v) VALUES(2)"]);
    let report = await_backup(leader);
    assert!(report["sequence"].as_u64() > sequence, "{report}");
}

/// Waits for a new leader that has committed its first entry and so accepts writes.
pub(super) fn new_leader(nodes: &[Server]) -> &Server {
    let leads = |node: &&Server| is_leader(node) && node.is_ready();
    eventually("another leads", WAIT_MAX, || nodes.iter().find(leads))
}

#[test]
fn every_node_has_the_catalogue_of_a_command_target() {
    let target = TestTarget::new();
    fs::create_dir(target.dir()).expect("it can be made");
    let dir = target.dir().display().to_string();
    let sub = json!({
        "command": format!("cat > {dir}/$QUORLITE_BACKUP_NAME"),
        "remove": format!("rm {dir}/$QUORLITE_BACKUP_NAME"),
    });
    let more = json!({ "timestamp": true, "keep": 2 });
    let mut nodes = cluster(&target.exec_config(&sub, &more));
    nodes[0].execute(&["INSERT INTO t(v) VALUES(1)"]);
    await_backup(&nodes[0]);
    let known = |node: &Server| -> Value {
        let text = fs::read(node.directory().join("auto-backups.json")).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    };
    eventually("all know the same", WAIT_MAX, || {
        let first = known(&nodes[0]);
        nodes[1..].iter().all(|node| known(node) == first).then_some(())
    });
    nodes[0].kill9();
    let leader = new_leader(&nodes[1..]);
    for turn in 0..3 {
        leader.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
        await_backup(leader);
    }
    eventually("the first leader's copies are removed too", WAIT_MAX, || {
        (target.backups().len() == 2).then_some(())
    });
}
