//! Tests hanging disks. A leader whose disk hangs gives up the leadership, but only if the other
//! nodes can form a majority without it.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use serde_json::json;

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::support::eventually;
use crate::support::faults::Fault;

const HUNG: &str = "the disk has not answered";

/// Longer than a node takes to detect a hang, given the election timeout of `Plan::steady`.
const NOTICED_AFTER: Duration = Duration::from_secs(6);

const INSERT: &str = "INSERT INTO t VALUES(1)";

/// Starts a cluster with an empty table, and returns it with the number of its leader.
fn start(plan: Plan) -> Option<(Cluster, usize)> {
    let mut cluster = Cluster::start(Plan { has_faults: true, ..plan })?;
    cluster.node(cluster.leader()).execute(&["CREATE TABLE t (a)"]);
    cluster.converge(CONVERGE_MAX);
    let leader = cluster.leader();
    Some((cluster, leader))
}

/// Makes the node block in every read, write and sync of a file below `dir`.
fn hang(cluster: &Cluster, number: usize, dir: &Path) {
    fs::write(dir.join(".hung"), "").unwrap();
    cluster.begin_fault(number, Fault::Hang);
}

fn await_not_ready(cluster: &Cluster, number: usize) {
    eventually("the node is not ready", CONVERGE_MAX, || {
        let reply = cluster.node(number).try_request("GET", "/readyz", b"").ok()?;
        (reply.status() == 503 && reply.text().contains(HUNG)).then_some(())
    });
}

#[test]
fn a_leader_steps_down_when_its_disk_and_stderr_hang() {
    let Some((mut cluster, leader)) = start(Plan::default()) else { return };
    let stderr = fs::read_link(format!("/proc/{}/fd/2", cluster.node(leader).pid().unwrap()));
    hang(&cluster, leader, stderr.unwrap().parent().unwrap());
    hang(&cluster, leader, cluster.node(leader).directory());
    let body = json!([INSERT]).to_string();
    // The caller gets its answer while the disk still hangs.
    cluster.node(leader).request("POST", "/db/execute", body.as_bytes());
    await_not_ready(&cluster, leader);
    let other = cluster.others(leader)[0];
    eventually("the others write", CONVERGE_MAX, || cluster.try_write(other, INSERT).then_some(()));
    assert!(!cluster.node(leader).log_text().contains(HUNG), "its stderr hangs");
    cluster.end_fault(leader);
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
    cluster.node(leader).await_line("no longer Leader");
}

/// Stalls the disks of the leader and of `followers` other nodes, and asserts that the leader stays
/// in office and completes its write afterwards.
fn assert_leader_waits(nodes: usize, followers: usize) {
    let Some((cluster, leader)) = start(Plan { nodes, ..Plan::steady() }) else { return };
    let (term, stalled) =
        (cluster.term(), [&[leader], &cluster.others(leader)[..followers]].concat());
    stalled.iter().for_each(|number| cluster.begin_fault(*number, Fault::Stall));
    thread::scope(|scope| {
        let write = scope.spawn(|| cluster.try_write(leader, INSERT));
        thread::sleep(NOTICED_AFTER);
        await_not_ready(&cluster, leader);
        let read = cluster.node(leader).get("/db/query?q=SELECT+count(*)+FROM+t");
        assert_eq!(read.json()["results"][0]["values"], json!([[0]]), "{}", read.text());
        stalled.iter().for_each(|number| cluster.end_fault(*number));
        assert!(write.join().unwrap(), "the write is late, but acknowledged");
    });
    assert_eq!(cluster.term(), term);
}

#[test]
fn the_leader_of_two_waits_for_its_disk() {
    assert_leader_waits(2, 0);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_leader_of_three_waits_if_another_disk_stalls_too() {
    assert_leader_waits(3, 1);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_hanging_backup_directory_leaves_the_node_ready() {
    let Some((mut cluster, node)) = start(Plan { nodes: 1, ..Plan::steady() }) else { return };
    let [dir, file] = ["usb", "backup.json"].map(|name| cluster.temp_dir().join(name));
    let target = json!({ "version": 1, "type": "file", "interval": "1s", "sub": { "dir": dir, "name": "a.db" } });
    fs::create_dir(&dir).unwrap();
    fs::write(&file, target.to_string()).unwrap();
    cluster.kill9(node);
    cluster.node_mut(node).launch_options.flags.push(format!("-auto-backup={}", file.display()));
    cluster.spawn(node);
    cluster.await_all_ready(CONVERGE_MAX);
    hang(&cluster, node, &dir);
    cluster.node(node).execute(&[INSERT]);
    eventually("a call hangs", CONVERGE_MAX, || dir.join(".hung.met").exists().then_some(()));
    thread::sleep(NOTICED_AFTER);
    assert!(cluster.node(node).is_ready());
}
