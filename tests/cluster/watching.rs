//! Tests blocking queries (`watch`), the `timeout` parameter and `ready --leader` in a cluster.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use super::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::client::program::{command, quorlite_alone};
use crate::support::client::Client;
use crate::support::eventually;

#[test]
fn a_watch_on_a_follower_outlasts_the_leader() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    let [leads, follows] = [leader, follower].map(|number| cluster.node(number).http.to_string());
    let ready = |arguments: &[&str]| {
        let arguments = [arguments, &["ready", "--leader"]].concat();
        quorlite_alone(cluster.temp_dir(), &arguments).run().status
    };
    assert_eq!(ready(&["-H", &leads]), Some(0));
    assert_eq!(ready(&["-H", &follows, "-a", &leads]), Some(4));

    cluster.node(leader).execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]);
    let mut watch = command(cluster.temp_dir());
    watch.args(["-H", &follows, "watch", "-f", "list", "--timeout", "5m", "SELECT a FROM t"]);
    watch.args(["--until", "SELECT a = 3 FROM t"]);
    let mut child = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "1");
    cluster.node(leader).execute(&["UPDATE t SET a = 2"]);
    assert_eq!(lines.next().unwrap(), "2");
    cluster.kill9(leader);
    // On a busy machine, the first successor may lose its leadership again.
    eventually("a successor takes the write", CONVERGE_MAX, || {
        cluster.try_write(cluster.other_leader(leader), "UPDATE t SET a = 3").then_some(())
    });
    assert_eq!(lines.collect::<Vec<_>>(), ["3"]);
    assert!(child.wait().unwrap().success());

    let ready =
        quorlite_alone(cluster.temp_dir(), &["-H", &leads, "-a", &follows, "ready", "--leader"]);
    ready.run().fails(3, "cannot reach");
}

#[test]
fn a_follower_learns_that_its_write_was_dropped() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let leader = cluster.leader();
    cluster.node(leader).execute(&["CREATE TABLE t (a)"]);
    let endless = br#"["INSERT INTO t SELECT count(*) FROM generate_series(1, 1 << 60)"]"#;
    let mut long = Client::connect(cluster.node(leader).http).unwrap();
    long.send("POST", "/db/execute", &[], Some(endless)).unwrap();
    let follower = cluster.node(cluster.others(leader)[0]);
    eventually("the write is dropped", Duration::from_mins(1), || {
        let reply = follower.request("POST", "/db/execute?timeout=2s", br#"["DELETE FROM t"]"#);
        (reply.status() == 503 && reply.text().contains("nothing was written")).then_some(())
    });
    cluster.kill9(leader);
}
