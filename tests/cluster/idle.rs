//! Tests that an idle cluster writes nothing to disk, sends little and rarely wakes up.

use std::fs;
use std::time::{Duration, Instant};

use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::support::eventually;
use crate::support::writes::Writes;

/// Observation time, which spans many heartbeats.
const IDLE: Duration = Duration::from_secs(12);

/// Bytes per second that three idle nodes may send in total, including all headers.
const BYTES_MAX: f64 = 3000.0;

/// Wake-ups per second allowed for an idle follower and, below, for an idle leader with two peers.
const WAKE_UPS_MAX: f64 = 12.0;
const LEADER_WAKE_UPS_MAX: f64 = 20.0;

/// The voluntary context switches of all threads of a process.
fn wake_ups(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs").flatten();
    let count = |status: String| -> Option<f64> {
        status.split_once("\nvoluntary_ctxt_switches:")?.1.split_whitespace().next()?.parse().ok()
    };
    threads.filter_map(|thread| count(fs::read_to_string(thread.path().join("status")).ok()?)).sum()
}

/// The bytes sent by all interfaces in the network namespace of a process.
fn bytes_sent(pid: u32) -> f64 {
    let table = fs::read_to_string(format!("/proc/{pid}/net/dev")).expect("the process runs");
    let sent = |line: &str| line.split_once(':')?.1.split_whitespace().nth(8)?.parse::<f64>().ok();
    table.lines().filter_map(sent).sum()
}

/// The limits are upper bounds on counts, so a slow machine only takes longer to meet them.
#[test]
fn an_idle_cluster_sends_little_and_seldom_wakes() {
    let Some(mut cluster) =
        Cluster::start(Plan { network: NetworkKind::Namespaces, ..Plan::steady() })
    else {
        return;
    };
    cluster.node(1).execute(&["CREATE TABLE t (a)"]);
    let pids = [1, 2, 3].map(|number| cluster.node(number).pid().expect("it runs"));
    eventually("the cluster rests", Duration::from_secs(90), || {
        let (began, bytes, wakes) = (Instant::now(), pids.map(bytes_sent), pids.map(wake_ups));
        std::thread::sleep(Duration::from_secs(3));
        let rates = |count: fn(u32) -> f64, before: [f64; 3]| {
            [0, 1, 2].map(|at| (count(pids[at]) - before[at]) / began.elapsed().as_secs_f64())
        };
        let (bytes, mut wakes) = (rates(bytes_sent, bytes), rates(wake_ups, wakes));
        wakes.sort_by(f64::total_cmp);
        println!("each second: {bytes:.0?} bytes, {wakes:.1?} wake-ups");
        // A thread that exits removes its count from the sum, so a rate can be negative.
        let is_calm = wakes[0] > 0.0 && wakes[1] <= WAKE_UPS_MAX && wakes[2] <= LEADER_WAKE_UPS_MAX;
        (is_calm && bytes.iter().sum::<f64>() <= BYTES_MAX).then_some(())
    });
    let old = cluster.leader();
    cluster.kill9(old);
    let new = cluster.other_leader(old);
    cluster.node(new).execute(&["INSERT INTO t VALUES(1)"]);
}

#[test]
fn an_idle_cluster_writes_nothing() {
    let plan = Plan { network: NetworkKind::Loopback, is_on_disk: true, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(1)"]);
    cluster.converge(crate::cluster::harness::CONVERGE_MAX);
    let measure = || -> Vec<Writes> {
        let nodes = (1..=3).map(|number| cluster.node(number));
        nodes.map(|node| Writes::capture(node.pid().expect("it runs"), node.directory())).collect()
    };
    let mut before = measure();
    eventually("the cluster comes to rest", Duration::from_secs(90), || {
        std::thread::sleep(Duration::from_secs(3));
        let now = measure();
        (std::mem::replace(&mut before, now.clone()) == now).then_some(())
    });
    std::thread::sleep(IDLE);
    let is_more = |(now, then): (&Writes, &Writes)| now.has_grown_since(then);
    let idle = measure();
    assert!(!idle.iter().zip(&before).any(is_more), "it has written: {before:?}, {idle:?}");
    cluster.node(2).execute(&["INSERT INTO t VALUES(2)"]);
    eventually("a write is written by all", Duration::from_secs(60), || {
        measure().iter().zip(&before).all(is_more).then_some(())
    });
}
