//! Tests how nodes find their cluster: after leaving it, through DNS, through multicast DNS, and
//! through etcd or Consul.
//!
//! These are quick tests.

mod networks;
mod stores;

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::{Options, Server};
use crate::support::skipping::skip;

const WAIT_MAX: Duration = Duration::from_secs(90);

/// A third-party server process, such as dnsmasq or etcd, that is killed on drop.
struct ExternalServer(Child);

impl ExternalServer {
    fn start(line: &str) -> Self {
        Self(command(line).spawn().expect("it is installed"))
    }
}

impl Drop for ExternalServer {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("one's own child can be ended");
    }
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("it names a program"));
    command.args(words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Whether `program` is installed. If it is not, reports that the test is skipped.
fn is_installed(program: &str) -> bool {
    let run = command(program).arg("--help").status();
    run.inspect_err(|_| skip(&format!("{program} is not installed"))).is_ok()
}

fn spawned(options: Options) -> Server {
    let mut server = options.build();
    server.spawn();
    server
}

fn status(http: SocketAddr) -> Option<Value> {
    let reply = Client::connect(http).ok()?.request("GET", "/status", &[], b"").ok()?;
    serde_json::from_slice(&reply.body).ok()
}

/// Waits until all nodes have a leader and list each other at their current addresses, with this
/// number of voters.
fn await_cluster(nodes: &[SocketAddr], voters: usize) {
    eventually("the nodes are one cluster", WAIT_MAX, || {
        let stores = nodes.iter().map(|http| Some(status(*http)?["store"].take()));
        let stores: Vec<Value> = stores.collect::<Option<_>>()?;
        let members = stores[0]["nodes"].as_array()?;
        let agrees = |store: &Value| {
            let is_self =
                |node: &Value| node["id"] == store["node_id"] && node["addr"] == store["addr"];
            store["leader"]["addr"] != ""
                && store["nodes"] == stores[0]["nodes"]
                && members.iter().any(is_self)
        };
        let voting = members.iter().filter(|node| node["suffrage"] == "voter").count();
        (voting == voters && members.len() == nodes.len() && stores.iter().all(agrees))
            .then_some(())
    });
}

fn await_all(servers: &[Server], voters: usize) {
    await_cluster(&servers.iter().map(Server::http).collect::<Vec<_>>(), voters);
}

#[test]
fn nodes_that_left_in_turn_come_back() {
    let mut nodes = [(); 3].map(|()| Options::default().build());
    let join = nodes.each_ref().map(|node| node.raft().to_string()).join(",");
    for node in &mut nodes {
        let leaves = "-raft-cluster-remove-shutdown";
        node.change_flags(&[
            "-bootstrap-expect=3",
            "-join",
            &join,
            leaves,
            "-raft-remove-shutdown",
        ]);
        node.spawn();
    }
    await_all(&nodes, 3);
    for node in &mut nodes {
        node.await_ready();
        assert!(node.terminate(Signal::TERM).success());
    }
    nodes.iter_mut().for_each(Server::spawn);
    nodes[0].await_line("is back in the cluster");
    await_all(&nodes, 3);
}

/// Returns a stopped node that has run once without flags, as it does after a package is installed.
fn unused_single_node() -> Server {
    let mut node = spawned(Options::default());
    node.await_ready();
    assert!(node.terminate(Signal::TERM).success(), "{}", node.log());
    node
}

#[test]
fn unused_single_node_clusters_merge_into_one() {
    let mut nodes = [(); 3].map(|()| unused_single_node());
    let join = format!("{},{}", nodes[0].raft(), nodes[1].raft());
    for node in &mut nodes[..2] {
        node.change_flags(&["-bootstrap-expect=2", "-join", &join]);
        node.spawn();
    }
    await_all(&nodes[..2], 2);
    nodes[2].change_flags(&["-join", &join]);
    nodes[2].spawn();
    await_all(&nodes, 3);
    for node in &nodes {
        node.await_line("no client has written to");
        node.await_line("is now a voter: it has caught up");
    }
}

#[test]
fn a_node_given_a_url_to_join_serves_http_and_keeps_trying() {
    let mut node = spawned(Options::default().flags(&["-join", "http://nonsense"]));
    node.await_line("this node keeps trying");
    node.await_line("give a Raft address");
    assert_eq!(node.get("/readyz").status(), 503);
    assert!(node.terminate(Signal::TERM).success());
}
