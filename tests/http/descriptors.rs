//! Tests that the HTTP listener survives running out of file descriptors and threads.
//!
//! Resource limits apply to a whole process, so the listener runs in a child process with lowered
//! limits. The child is this test binary, running the same test with the environment variable
//! `CHILD` set. It serves until its stdin closes.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use quorlite::common::http::{Count, Limits};
use rustix::net::{RecvFlags, recv};
use rustix::process::{Resource, Rlimit, getuid, setrlimit};

use super::support::{Node, Peer, SOON, eventually, patient, take_turn};

const CHILD: &str = "QUORLITE_TEST_CHILD";

/// Tries an even and an odd limit, with idle clients and with slow requests.
#[test]
fn accepting_survives_running_out_of_descriptors() {
    if let Ok(limit) = std::env::var(CHILD) {
        return serve_as_child(patient(), Resource::Nofile, limit.parse().expect("a number"));
    }
    let _turn = take_turn();
    for limit in [32, 33] {
        let mut node = ChildServer::start("accepting_survives_running_out_of_descriptors", limit);
        let mut idle: Vec<Peer> = (0..60).map(|_| Peer::connect(node.address)).collect();
        node.assert_healthy("60 idle connections");
        idle.clear();
        node.assert_healthy("they are gone");

        let mut working: Vec<Peer> = Vec::new();
        // The listener may evict a connection whose request it has not read yet. An eviction does
        // not count as a refusal.
        let start = Instant::now();
        while working.len() < 20 || !working.iter().any(|peer| peek(peer) == Some(1)) {
            assert!(start.elapsed() < SOON * 4, "nobody is refused");
            working.retain(|peer| peek(peer) != Some(0));
            working.push(node.hold());
        }
        node.send_command("release");
        let answers: Vec<_> = working.iter_mut().map(Peer::read_to_end).collect();
        let with = |status: &str| {
            answers.iter().filter(|answer| answer.bytes.starts_with(status.as_bytes())).count()
        };
        let (served, refused) = (with("HTTP/1.1 200"), with("HTTP/1.1 503"));
        assert!(served >= 10 && refused >= 1, "{served} answered, {refused} refused");
        drop(working);
        node.assert_healthy("all are answered");
    }
}

/// Root has no thread limit, so the child runs as the user `nobody`.
#[test]
fn accepting_survives_running_out_of_threads() {
    if std::env::var(CHILD).is_ok() {
        return serve_as_child(patient(), Resource::Nproc, 1);
    }
    let _turn = take_turn();
    let mut node = ChildServer::start("accepting_survives_running_out_of_threads", 1);
    // The only thread may still be on its way back to the pool.
    let mut first = node.hold();
    let start = Instant::now();
    while peek(&first).is_some() {
        assert!(start.elapsed() < SOON, "the thread does not come back");
        first = node.hold();
    }
    let mut more: Vec<Peer> = (0..30).map(|_| Peer::connect(node.address)).collect();
    for peer in &mut more {
        assert_eq!(peer.read_to_end().only().status, 503);
    }
    node.send_command("release");
    assert_eq!(first.read_reply().body, b"held");
    drop(first);
    node.assert_healthy("its thread is free again");
}

/// Runs in the child: starts a node with one thread, lowers the limit and serves.
fn serve_as_child(limits: Limits, resource: Resource, limit: u64) {
    let node = Node::start(limits);
    node.assert_healthy();
    node.await_at_most(Count::Open, 0);
    setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) }).expect("lower");
    writeln!(std::io::stdout(), "\nlistening {}", node.address).expect("the parent reads it");
    for command in std::io::stdin().lines().map_while(Result::ok) {
        if command == "release" {
            node.routes.release();
        }
        writeln!(std::io::stdout(), "requests {}", node.count(Count::Requests))
            .expect("the parent reads it");
    }
    node.routes.release();
}

/// Returns `Some(1)` if a reply has arrived, `Some(0)` if the connection has ended without a reply,
/// and `None` if it is still waiting.
fn peek(peer: &Peer) -> Option<usize> {
    match recv(&peer.0, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((count, _)) => Some(count),
        Err(error) => (error != rustix::io::Errno::AGAIN).then_some(0),
    }
}

/// The parent's handle to the child.
struct ChildServer {
    child: Child,
    address: SocketAddr,
}

impl ChildServer {
    fn start(test: &str, limit: u32) -> Self {
        // The child may run as a user who cannot enter the directory of this binary.
        let mut command = Command::new("/proc/self/exe");
        command.args([&format!("descriptors::{test}"), "--exact", "--nocapture"]);
        command.env(CHILD, limit.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        if getuid().is_root() && limit == 1 {
            command.uid(65_534).gid(65_534);
        }
        let mut child = command.spawn().expect("this binary can be run");
        let output = child.stdout.as_mut().expect("it is piped");
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        let address = lines
            .filter_map(|line| line.strip_prefix("listening ").map(str::to_owned))
            .next()
            .expect("the child says where it listens");
        Self { child, address: address.parse().expect("an address") }
    }

    /// Sends the child a command, and returns the number of requests that the child has begun.
    fn send_command(&mut self, command: &str) -> u64 {
        writeln!(self.child.stdin.as_mut().expect("it is piped"), "{command}").expect("it reads");
        let output = self.child.stdout.as_mut().expect("it is piped");
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        lines.find_map(|line| line.strip_prefix("requests ")?.parse().ok()).expect("it answers")
    }

    /// Sends a request for `/hold`, and waits until the child starts or refuses the request.
    fn hold(&mut self) -> Peer {
        let before = self.send_command("count");
        let mut peer = Peer::connect(self.address);
        peer.send(b"GET /hold HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        eventually("the request arrives", || {
            self.send_command("count") > before || peek(&peer).is_some()
        });
        peer
    }

    fn assert_healthy(&self, when: &str) {
        let start = Instant::now();
        loop {
            // Retry, because a thread or descriptor may not have been released yet.
            let mut peer = Peer::connect(self.address);
            peer.send(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
            if peer.read_to_end().bytes.starts_with(b"HTTP/1.1 200") {
                break;
            }
            assert!(start.elapsed() < SOON, "not answered: {when}");
        }
        assert!(start.elapsed() < SOON, "{:?}: {when}", start.elapsed());
    }
}

impl Drop for ChildServer {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        self.child.wait().expect("it ends when its input does");
    }
}
