//! Tests that snapshots and large entries cross slow, unreliable links without starting over.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::links::Rule;
use crate::support::eventually;

/// Timeout for a transfer on a busy machine.
const ARRIVAL_MAX: Duration = Duration::from_secs(120);

/// Interval between connection resets.
const BREAK_EVERY: Duration = Duration::from_secs(1);

/// Starts one node with `rows` rows of 1 MB, and prepares a second node to join it.
fn prepare_newcomer(flags: &[&'static str], rows: usize) -> Option<(Cluster, usize)> {
    let plan = Plan { nodes: 1, flags: flags.to_vec(), ..Plan::steady() };
    let mut cluster = Cluster::start(plan)?;
    cluster.node(1).execute(&["CREATE TABLE large (b)"]);
    for _ in 0..rows {
        cluster.node(1).execute(&["INSERT INTO large VALUES(randomblob(1000000))"]);
    }
    let newcomer = cluster.add_node();
    let first = cluster.node(1).advertised;
    cluster.node_mut(newcomer).join = vec![first];
    Some((cluster, newcomer))
}

/// Resets all connections from node 1 to node `to`, then reinstates `rule`.
fn break_connections(cluster: &Cluster, to: usize, rule: Rule) {
    cluster.links().set(1, to, Rule { is_refused: true, ..Rule::default() });
    // Wait for the proxies, which check their rules ten times a second.
    std::thread::sleep(Duration::from_millis(200));
    cluster.links().set(1, to, rule);
}

fn snapshots_sent(cluster: &Cluster) -> Value {
    cluster.node(1).get_json("/debug/vars")["transport"]["snapshots_sent"].clone()
}

#[test]
fn a_new_member_votes_only_once_it_has_all_earlier_writes() {
    let Some((mut cluster, newcomer)) = prepare_newcomer(&[], 0) else { return };
    for _ in 0..16 {
        cluster.node(1).execute(&["INSERT INTO large VALUES(randomblob(250000))"]);
    }
    let last_entry = |cluster: &Cluster, number| {
        let status = cluster.node(number).get_json_slow("/status");
        status["store"]["raft"]["last_log_index"].as_u64().unwrap()
    };
    let written = last_entry(&cluster, 1);
    cluster.links().set(1, newcomer, Rule { bytes_per_second: 1_000_000, ..Rule::default() });
    cluster.spawn(newcomer);
    eventually("it votes", ARRIVAL_MAX, || {
        (cluster.node(1).get_json("/nodes?nonvoters&timeout=1ms")["n2"]["voter"] == true)
            .then_some(())
    });
    assert!(last_entry(&cluster, newcomer) >= written);
}

/// The snapshot transfer exceeds the age and WAL limits for backups. Meanwhile connections break,
/// and the log grows beyond its normal retention.
#[test]
fn a_new_member_on_a_slow_link_is_sent_one_snapshot() {
    let flags = ["-backup-age-max", "200ms", "-backup-wal-max", "50000"];
    let Some((mut cluster, newcomer)) = prepare_newcomer(&flags, 6) else { return };
    let slow = Rule { bytes_per_second: 2_000_000, ..Rule::default() };
    cluster.links().set(1, newcomer, slow);
    // Compact the log, or the new member might get its first entries from the log instead.
    cluster.node(1).request("POST", "/snapshot", b"");
    cluster.spawn(newcomer);
    let (began, mut broke_at) = (Instant::now(), Instant::now());
    let (mut progress, mut rows) = (String::new(), 6);
    while !cluster.node(newcomer).is_ready() {
        assert!(began.elapsed() < ARRIVAL_MAX, "it is not ready; it said: {progress}");
        // Write more slowly than the link can carry.
        cluster.node(1).execute(&["INSERT INTO large VALUES(randomblob(1000))"]);
        rows += 1;
        // Compact the log as far as possible.
        cluster.node(1).request("POST", "/snapshot", b"");
        if let Ok(reply) = cluster.node(newcomer).try_request("GET", "/readyz", b"")
            && reply.text().contains("of the database have come from node n1")
        {
            progress = reply.text();
        }
        if broke_at.elapsed() > BREAK_EVERY {
            break_connections(&cluster, newcomer, slow);
            broke_at = Instant::now();
        }
    }
    assert!(progress.contains("store not ready"), "it says how much has come: {progress:?}");
    assert_eq!(snapshots_sent(&cluster), json!(1));
    // The backup limits would also abort the digest computation.
    cluster.node_mut(newcomer).launch_options.flags.clear();
    cluster.kill9(newcomer);
    cluster.spawn(newcomer);
    let count = "SELECT count(*) FROM large";
    eventually("the new member has all rows", CONVERGE_MAX, || {
        let target = "/db/query?level=none&q=SELECT%20count(*)%20FROM%20large";
        (cluster.node(newcomer).get_json(target)["results"][0]["values"] == json!([[rows]]))
            .then_some(())
    });
    assert_eq!(snapshots_sent(&cluster), json!(1), "what was written meanwhile came from the log");
    cluster.node_mut(1).launch_options.flags.clear();
    cluster.kill9(1);
    cluster.spawn(1);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(newcomer).rows(count), json!([[rows]]));
}

/// Sending the entry takes longer than any one connection lasts.
#[test]
fn a_large_entry_arrives_over_a_link_that_breaks() {
    let Some((mut cluster, replica)) = prepare_newcomer(&[], 0) else { return };
    cluster.node_mut(replica).launch_options.flags.push("-raft-non-voter=true".to_owned());
    cluster.spawn(replica);
    cluster.await_all_ready(ARRIVAL_MAX);
    let slow = Rule { bytes_per_second: 1_500_000, ..Rule::default() };
    cluster.links().set(1, replica, slow);
    let text = "x".repeat(4_000_000);
    cluster.node(1).execute(&[&format!("INSERT INTO large VALUES('{text}')")]);
    let began = Instant::now();
    while cluster.node(replica).rows("SELECT length(b) FROM large") != json!([[text.len()]]) {
        assert!(began.elapsed() < ARRIVAL_MAX, "the entry has not come");
        std::thread::sleep(BREAK_EVERY);
        break_connections(&cluster, replica, slow);
    }
    cluster.converge(CONVERGE_MAX);
}

/// A replica that is missing some entries when its leader stops must not need a snapshot
/// afterwards.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_restarted_leader_keeps_the_entries_that_a_replica_needs() {
    let Some((mut cluster, replica)) = prepare_newcomer(&[], 1) else { return };
    cluster.node_mut(replica).launch_options.flags.push("-raft-non-voter=true".to_owned());
    cluster.spawn(replica);
    cluster.converge(CONVERGE_MAX);
    cluster.kill9(replica);
    // Write more than one log segment, because compaction deletes whole segments.
    let insert = format!("INSERT INTO large VALUES('{}')", "x".repeat(1_000_000));
    (0..18).for_each(|_| cluster.node(1).execute(&[&insert]));
    cluster.node_mut(1).terminate();
    cluster.spawn(1);
    cluster.await_all_ready(ARRIVAL_MAX);
    cluster.spawn(replica);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(replica).rows("SELECT count(*) FROM large"), json!([[19]]));
    assert_eq!(snapshots_sent(&cluster), json!(0));
}
