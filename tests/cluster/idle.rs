//! No node of an idle cluster writes to disk, although heartbeats continue.

use std::time::Duration;

use crate::cluster::{Between, Cluster, Plan};
use crate::support::eventually;
use crate::writes::Writes;

/// Observation time, which spans many heartbeats.
const IDLE: Duration = Duration::from_secs(12);

#[test]
fn an_idle_cluster_writes_nothing() {
    let plan = Plan { between: Between::Nothing, is_on_disk: true, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(1)"]);
    cluster.converge(crate::cluster::CONVERGE_MAX);
    let look = || -> Vec<Writes> {
        let nodes = (1..=3).map(|number| cluster.node(number));
        nodes.map(|node| Writes::of(node.pid().expect("it runs"), node.directory())).collect()
    };
    let mut before = look();
    eventually("the cluster comes to rest", Duration::from_secs(90), || {
        std::thread::sleep(Duration::from_secs(3));
        let now = look();
        (std::mem::replace(&mut before, now.clone()) == now).then_some(())
    });
    std::thread::sleep(IDLE);
    assert_eq!(look(), before, "an idle cluster has written");
    cluster.node(2).execute(&["INSERT INTO t VALUES(2)"]);
    let is_more = |(now, then): (&Writes, &Writes)| now != then;
    eventually("a write is written by all", Duration::from_secs(60), || {
        look().iter().zip(&before).all(is_more).then_some(())
    });
}
