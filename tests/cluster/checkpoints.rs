//! Tests two things that must work even though checkpoints are rare: a node restarts with its
//! latest committed data, and its files shrink after a VACUUM.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::client::program::quorlite_alone;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::node::Node;
use crate::support::eventually;

/// The position of the committed entry's term and index in each sector of `raft/watermark` (the
/// file that records how far the log is synced and committed).
const COMMITTED: std::ops::Range<usize> = 68..84;

const SECTOR_BYTES: usize = 512;

fn raft_status(node: &Node) -> Value {
    node.get_json_slow("/status")["store"]["raft"].take()
}

/// Starts only this node, queries it and kills it. Returns the rows of its first response, and the
/// number of unapplied entries that it then reports in `X-QUORLITE-UNAPPLIED`.
fn read_alone(cluster: &mut Cluster, number: usize) -> (Value, String) {
    let target = "/db/query?level=none&q=SELECT%20v%20FROM%20t";
    cluster.spawn(number);
    let node = cluster.node(number);
    let first = eventually("an answer", CONVERGE_MAX, || node.try_request("GET", target, b"").ok());
    assert!(first.is_success(), "{}", first.text());
    let unapplied = node.get(target).header("X-QUORLITE-UNAPPLIED").to_owned();
    cluster.kill9(number);
    (first.json()["results"][0]["values"].take(), unapplied)
}

#[test]
fn after_a_power_cut_a_lone_node_serves_what_was_committed_and_no_more() {
    let plan = Plan { has_power_cuts: true, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(1)"]);
    cluster.converge(CONVERGE_MAX);
    for node in &cluster.nodes {
        eventually("a checkpoint", CONVERGE_MAX, || {
            node.request("POST", "/snapshot", b"");
            let raft = raft_status(node);
            (raft["last_snapshot_index"] == raft["last_log_index"]).then_some(())
        });
    }
    cluster.node(1).execute(&["INSERT INTO t VALUES(2)"]);
    // This entry changes no data.
    cluster.node(1).get("/db/query?level=strong&q=SELECT%201");
    cluster.converge(CONVERGE_MAX);
    let watermark = |node: &Node| node.directory().join("raft/watermark");
    for (number, node) in (1..).zip(&cluster.nodes) {
        eventually("the committed entry is on the disk", CONVERGE_MAX, || {
            let last = raft_status(node)["last_log_index"].as_u64()?.to_le_bytes();
            let bytes = fs::read(watermark(node)).unwrap();
            let has_last =
                bytes.chunks(SECTOR_BYTES).any(|sector| sector[COMMITTED].ends_with(&last));
            (has_last && cluster.is_synced(number, &watermark(node))).then_some(())
        });
    }
    let leader = cluster.leader();
    let others = cluster.others(leader);
    for other in &others {
        cluster.kill9(*other);
    }
    assert!(!cluster.try_write(leader, "INSERT INTO t VALUES('uncommitted')"));
    cluster.kill9(leader);
    let rows = json!([[1], [2]]);
    for _ in 0..2 {
        assert_eq!(read_alone(&mut cluster, leader).0, rows);
    }
    assert_eq!(read_alone(&mut cluster, others[0]), (rows.clone(), String::new()));
    // Simulate an older release, which recorded only the last entry that changed data.
    let path = watermark(cluster.node(others[1]));
    let mut bytes = fs::read(&path).unwrap();
    bytes.chunks_mut(SECTOR_BYTES).for_each(|sector| sector[COMMITTED.start..].fill(0));
    fs::write(&path, bytes).unwrap();
    assert_eq!(read_alone(&mut cluster, others[1]).0, rows);
    fs::remove_file(&path).unwrap();
    assert_eq!(read_alone(&mut cluster, others[1]).0, json!([[1]]), "no checkpoint was made");
    // The others replace the uncommitted entry, and the old leader follows them.
    others.iter().for_each(|other| cluster.spawn(*other));
    cluster.other_leader(leader);
    cluster.spawn(leader);
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(leader).rows("SELECT v FROM t"), rows);
}

fn bytes_in(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

#[test]
fn vacuum_shrinks_files_of_busy_nodes_and_its_advice_trims_the_undo_log() {
    for nodes in [1, 3] {
        let plan = Plan { nodes, flags: vec!["-raft-snap-int", "1h"], ..Plan::steady() };
        let Some(mut cluster) = Cluster::start(plan) else { return };
        cluster.node(1).execute(&["CREATE TABLE t AS SELECT randomblob(5000000) AS v"]);
        cluster.converge(CONVERGE_MAX);
        // Only node 1 makes a checkpoint, so on the others the rows never reach the main file.
        cluster.node(1).request("POST", "/snapshot", b"");
        let contacted = cluster.others(cluster.leader()).pop().unwrap_or(1);
        let host = cluster.node(contacted).http.to_string();
        let run = |words: &[&str]| {
            let output = quorlite_alone(cluster.temp_dir(), words).run();
            assert_eq!(output.status, Some(0), "{words:?}: {}", output.stderr);
            output.stderr
        };
        let execute = |sql| run(&["-H", &host, "execute", sql]);
        assert!(!execute("DELETE FROM t").contains("undo log"));
        let stderr = execute("VACUUM");
        assert!(stderr.contains("still holds its old pages, and uses 5."), "{stderr}");
        let are_small = |dirs: &[&str]| {
            let bytes = |node: &Node, name: &str| bytes_in(&node.directory().join(name));
            let is_small = |node| dirs.iter().all(|name| bytes(node, name) < 1_000_000);
            cluster.nodes.iter().all(is_small).then_some(())
        };
        eventually("the files are small", CONVERGE_MAX, || {
            std::thread::sleep(std::time::Duration::from_millis(200));
            assert!(!execute("INSERT INTO t VALUES(1)").contains("undo log"));
            are_small(&["db", "raft", "bodies"])
        });
        let (_, advice) = stderr.split_once("that space with: quorlite ").unwrap();
        run(&advice.lines().next().unwrap().split(' ').collect::<Vec<_>>());
        eventually("the past is small", CONVERGE_MAX, || are_small(&["past"]));
    }
}
