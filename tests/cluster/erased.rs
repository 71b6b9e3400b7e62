//! Tests the loss of several files at once, as when an SD card loses an erase block. The member
//! must recover from its peers without an operator.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::client::program::quorlite_alone;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::support::{corrupt, eventually};

fn cluster_with_data(plan: Plan) -> Option<Cluster> {
    let flags = vec!["-disk-free-min", "1M", "-disk-reserve", "0"];
    let mut cluster = Cluster::start(Plan { flags, ..plan })?;
    cluster.node(cluster.leader()).execute(&[
        "CREATE TABLE large AS SELECT randomblob(2000000)",
        "CREATE TABLE t AS SELECT 'first' || ' row' AS v",
    ]);
    cluster.converge(CONVERGE_MAX);
    Some(cluster)
}

/// Overwrites with `byte` every file whose path in the data directory begins with one of
/// `prefixes`.
fn erase(directory: &Path, prefixes: &[&str], byte: u8) {
    for dir in ["", "db", "raft", "past"] {
        for file in fs::read_dir(directory.join(dir)).into_iter().flatten().flatten() {
            let (path, name) = (file.path(), Path::new(dir).join(file.file_name()));
            if path.is_file()
                && prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                let length = fs::read(&path).expect("it can be read").len();
                corrupt::overwrite(&path, 0, &vec![byte; length]);
            }
        }
    }
}

fn write(cluster: &Cluster, sql: &str) {
    eventually("a write", CONVERGE_MAX, || cluster.try_write(cluster.leader(), sql).then_some(()));
}

/// The size of the last delta (the pages that differ from a peer's database) that the node fetched.
fn last_delta_bytes(cluster: &Cluster, number: usize) -> u64 {
    let log = cluster.node(number).log_text();
    let (_, rest) = log.rsplit_once("by a delta of ").expect("it has taken a delta");
    rest.split(' ').next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

#[test]
fn a_member_comes_back_whichever_files_are_erased() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    // Node 1 has no `-join` flag. In each round, the write needs the previous victim for its
    // majority.
    let rounds: [(usize, &[&str]); 4] = [
        (2, &["db/mark", "db/sums"]),
        (3, &["identity"]),
        (1, &["db/mark", "raft/", "identity"]),
        (2, &[""]),
    ];
    for ((victim, files), byte) in rounds.into_iter().zip([0xff, 0, 0, 0xff]) {
        cluster.node_mut(victim).terminate();
        erase(cluster.node(victim).directory(), files, byte);
        write(&cluster, "UPDATE t SET v = random()");
        cluster.spawn(victim);
        cluster.await_all_ready(CONVERGE_MAX);
        cluster.converge(CONVERGE_MAX);
    }
    assert!(last_delta_bytes(&cluster, 1) < 20_000);
    assert!(last_delta_bytes(&cluster, 2) > 2_000_000);
}

#[test]
fn a_member_comes_back_at_a_new_address() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    let rounds: [(usize, &[&str]); 4] =
        [(2, &[""]), (3, &["db/mark"]), (2, &["identity"]), (3, &["raft/"])];
    for (victim, files) in rounds {
        cluster.kill9(victim);
        erase(cluster.node(victim).directory(), files, 0xff);
        write(&cluster, "UPDATE t SET v = random()");
        cluster.move_node(victim);
        cluster.spawn(victim);
        cluster.await_all_ready(CONVERGE_MAX);
        let address = cluster.node(victim).advertised.to_string();
        eventually("the address is listed", CONVERGE_MAX, || {
            cluster.node(1).request("GET", "/nodes", b"").text().find(&address)
        });
        cluster.converge(CONVERGE_MAX);
    }
}

#[test]
fn a_member_with_files_of_another_keeps_its_own_identity() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    let dirs = [2, 3].map(|number| cluster.node(number).directory().join("db"));
    let owners = || {
        let files = dirs.iter().flat_map(|dir| fs::read_dir(dir).unwrap().flatten());
        let names = files.map(|file| file.file_name().into_string().unwrap());
        Vec::from_iter(names.filter(|name| name.starts_with("member-")))
    };
    let before = owners();
    for (victim, other) in [(2, &before[1]), (3, &before[0])] {
        cluster.kill9(victim);
        fs::write(cluster.node(victim).directory().join("db").join(other), "").unwrap();
        erase(cluster.node(victim).directory(), &["identity"], 0xff);
        cluster.spawn(victim);
        cluster.await_all_ready(CONVERGE_MAX);
        cluster.converge(CONVERGE_MAX);
    }
    assert_eq!(owners(), before);
}

#[test]
fn two_new_nodes_elect_a_leader_whichever_loses_its_log() {
    for victim in [1, 2] {
        let Some(mut cluster) = Cluster::start(Plan { nodes: 2, ..Plan::default() }) else {
            return;
        };
        let mark = cluster.node(victim).directory().join("db/mark");
        eventually("the mark names both voters before any write", CONVERGE_MAX, || {
            fs::read_to_string(&mark).ok()?.matches(r#"voter\":true"#).nth(1).map(drop)
        });
        write(&cluster, "CREATE TABLE IF NOT EXISTS t AS SELECT 'last' AS v");
        cluster.kill9(1);
        cluster.kill9(2);
        erase(cluster.node(victim).directory(), &["raft/"], 0xff);
        cluster.spawn(1);
        cluster.spawn(2);
        cluster.await_all_ready(CONVERGE_MAX);
        cluster.converge(CONVERGE_MAX);
        assert_eq!(cluster.node(victim).rows("SELECT v FROM t"), json!([["last"]]));
    }
}

#[test]
fn one_of_two_nodes_recovers_without_a_leader() {
    let Some(mut cluster) = cluster_with_data(Plan { nodes: 2, ..Plan::default() }) else { return };
    write(&cluster, "UPDATE t SET v = 'last'");
    // Compact node 1's log, so that it no longer has the entry that node 2 has reached.
    cluster.node(1).request("POST", "/snapshot?trailing_logs=1", b"");
    cluster.kill9(2);
    cluster.kill9(1);
    erase(cluster.node(1).directory(), &["db/mark"], 0);
    cluster.node_mut(1).join = vec![cluster.node(2).advertised];
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(1).rows("SELECT v FROM t"), json!([["last"]]));
}

#[test]
fn a_member_keeps_its_database_until_a_majority_is_healthy() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    cluster.node_mut(2).terminate();
    cluster.kill9(3);
    erase(cluster.node(2).directory(), &["db/mark"], 0xff);
    let file = corrupt::database_in(cluster.node(2).directory());
    let before = fs::read(&file).unwrap();
    cluster.spawn(2);
    eventually("it says why it waits", CONVERGE_MAX, || {
        cluster.node(2).log_text().contains("1 of the other voters are healthy").then_some(())
    });
    assert!(fs::read(&file).unwrap() == before, "it has changed its database");

    // A caller that merely claims to be a member gets no data.
    let call = |number: usize, name, question| {
        let (address, options) = (cluster.node(number).advertised.to_string(), Default::default());
        quorlite::replication::transport::call(&address, name, &question, options, CONVERGE_MAX)
    };
    let listed = call(1, "offer", json!(null)).unwrap()["membership"]["members"][1].clone();
    let node = ["id", "incarnation"].map(|name| listed[name].as_str().unwrap()).join("/");
    let refusal = call(1, "delta", json!({"node": node, "ticket": "other"})).unwrap_err();
    assert!(refusal.to_string().contains("a member's Raft address"), "{refusal}");

    assert!(cluster.node_mut(2).terminate().success(), "a signal ends the wait");
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
}

#[test]
fn after_a_takeover_a_node_copies_no_data_from_its_former_peer() {
    let Some(mut cluster) = cluster_with_data(Plan { nodes: 2, ..Plan::default() }) else { return };
    cluster.kill9(1);
    let address = cluster.node(2).http.to_string();
    eventually("the node takes over", CONVERGE_MAX, || {
        let output =
            quorlite_alone(cluster.temp_dir(), &["-H", &address, "takeover", "--yes"]).run();
        (output.status == Some(0)).then_some(())
    });
    write(&cluster, "UPDATE t SET v = 'only here'");
    cluster.node_mut(2).terminate();
    erase(cluster.node(2).directory(), &["db/mark", "raft/", "identity"], 0xff);
    let file = corrupt::database_in(cluster.node(2).directory());
    let before = fs::read(&file).unwrap();
    cluster.spawn(1);
    eventually("the other node runs", CONVERGE_MAX, || cluster.role(1));
    cluster.spawn(2);
    eventually("it says why it waits", CONVERGE_MAX, || {
        cluster.node(2).log_text().contains("0 of the other voters are healthy").then_some(())
    });
    assert!(fs::read(&file).unwrap() == before, "it has changed its database");
}

#[test]
fn the_founder_comes_back_after_a_crash_of_all_nodes() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    for number in [3, 2, 1] {
        cluster.kill9(number);
    }
    erase(cluster.node(1).directory(), &["db/mark", "raft/"], 0xff);
    for number in [3, 2, 1] {
        cluster.spawn(number);
    }
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(1).rows("SELECT v FROM t"), json!([["first row"]]));
}

#[test]
fn a_member_that_has_lost_its_log_does_not_vote() {
    let Some(mut cluster) = cluster_with_data(Plan::default()) else { return };
    cluster.kill9(3);
    write(&cluster, "UPDATE t SET v = 'last'");
    cluster.kill9(2);
    cluster.kill9(1);
    erase(cluster.node(2).directory(), &["raft/"], 0xff);
    cluster.spawn(3);
    cluster.spawn(2);
    eventually("it is in doubt", CONVERGE_MAX, || {
        cluster.node(2).log_text().contains("may have lost entries or a vote").then_some(())
    });
    cluster.spawn(1);
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(3).rows("SELECT v FROM t"), json!([["last"]]));
}

#[test]
fn a_member_without_space_for_a_snapshot_fetches_a_delta() {
    let Some(mut cluster) = cluster_with_data(Plan { megabytes: 32, ..Plan::default() }) else {
        return;
    };
    cluster.node_mut(3).terminate();
    let directory = cluster.node(3).directory().to_owned();
    assert_eq!(corrupt::flip_text(&corrupt::database_in(&directory), "first row"), 1);
    erase(&directory, &["raft/", "db/sums"], 0xff);
    let disk = rustix::fs::statvfs(&directory).unwrap();
    let spare = usize::try_from(disk.f_bavail * disk.f_frsize).unwrap() - (6 << 20);
    fs::write(directory.with_file_name("balloon"), vec![1; spare]).unwrap();
    for _ in 0..3 {
        write(&cluster, "UPDATE t SET v = random()");
    }
    cluster.node(cluster.leader()).request("POST", "/snapshot?trailing_logs=1", b"");
    cluster.spawn(3);
    cluster.await_all_ready(2 * CONVERGE_MAX);
    write(&cluster, "UPDATE t SET v = random()");
    cluster.converge(CONVERGE_MAX);
    assert!(last_delta_bytes(&cluster, 3) < 20_000);
}

#[test]
fn a_single_node_needs_its_log_only_after_a_crash() {
    let Some(mut cluster) = cluster_with_data(Plan { nodes: 1, ..Plan::default() }) else { return };
    for (rows, byte) in [(1, 0), (2, 0xff)] {
        cluster.node_mut(1).terminate();
        erase(cluster.node(1).directory(), &["raft/", "identity", "db/sums", "past/"], byte);
        cluster.spawn(1);
        cluster.await_all_ready(CONVERGE_MAX);
        assert_eq!(cluster.node(1).rows("SELECT count(*) FROM t"), json!([[rows]]));
        cluster.node(1).execute(&["INSERT INTO t VALUES(1)"]);
    }
    cluster.kill9(1);
    erase(cluster.node(1).directory(), &["raft/"], 0);
    cluster.spawn(1);
    assert!(!cluster.node_mut(1).await_exit(CONVERGE_MAX).success());
    cluster.node(1).await_line("Acknowledged writes may be lost");
}
