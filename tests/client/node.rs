//! Tests of the client commands that inspect and administer nodes.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::client::fake::{Fake, reply};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::client::pty::Pty;
use crate::support::programs::server_program;
use crate::support::server::{Options, Server, free_port};

/// A node that never becomes ready, because the cluster it waits for does not exist.
struct UnreadyNode {
    process: Child,
    port: u16,
    home: tempfile::TempDir,
}

impl UnreadyNode {
    fn start() -> UnreadyNode {
        let home = tempfile::tempdir().expect("a folder can be made");
        let (port, raft) = (free_port(), free_port());
        let mut command = Command::new(server_program());
        command.args(["-http-addr", &format!("127.0.0.1:{port}")]);
        command.args(["-raft-addr", &format!("127.0.0.1:{raft}")]);
        command.args(["-bootstrap-expect", "3", "-join", "127.0.0.1:1"]).arg(home.path().join("n"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect("the server starts");
        UnreadyNode { process, port, home }
    }

    fn quorlite(&self, arguments: &[&str]) -> RunOutput {
        let port = self.port.to_string();
        let all = [&["-H", "127.0.0.1", "-p", &port], arguments].concat();
        quorlite_alone(self.home.path(), &all).run()
    }
}

impl Drop for UnreadyNode {
    fn drop(&mut self) {
        self.process.kill().expect("it runs");
        self.process.wait().expect("it can be waited for");
    }
}

#[test]
fn status_prints_everything_or_single_values() {
    let server = Server::fresh();
    let all = quorlite(&server, &["status"]).run().expect();
    let status: Value = serde_json::from_str(&all).unwrap();
    assert_eq!(status["store"]["raft"]["state"], "Leader");
    assert!(all.starts_with("{\n  \"build\": {\n"), "{all}");

    let keys = ["status", "store.raft.state", "store.raft.voter", "store.nodes.0.suffrage"];
    assert_eq!(quorlite(&server, &keys).run().expect(), "Leader\ntrue\nvoter\n");
    let inner = quorlite(&server, &["status", "build"]).run().expect();
    assert_eq!(serde_json::from_str::<Value>(&inner).unwrap(), status["build"]);
    let lines = quorlite(&server, &["status", "-f", "text", "build", "store.raft.state"]).run();
    let version = &status["build"]["quorlite_version"];
    let version = version.as_str().unwrap();
    let expected =
        format!("build.quorlite_version: {version}\nbuild.version: 10\nstore.raft.state: Leader\n");
    assert_eq!(lines.expect(), expected);
    quorlite(&server, &["status", "store.raft.nope"]).run().fails(1, "has no store.raft.nope");
}

#[test]
fn nodes_and_leader_print_the_members() {
    let server = Server::fresh();
    let (api, raft) = (server.http(), server.raft());
    let expected = format!(
        "id               api                     raft             role    state      version  behind\n\
         {raft}  http://{api}  {raft}  leader  reachable  {:<7}  0\n",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(quorlite(&server, &["nodes"]).run().expect(), expected);
    assert_eq!(quorlite(&server, &["leader"]).run().expect(), format!("{raft} http://{api}\n"));
    let json = quorlite(&server, &["nodes", "--format", "json"]).run().expect();
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json[0]["leader"], true);
}

#[test]
fn nodes_remove_and_stepdown_work_in_a_cluster() {
    let first = Server::fresh();
    let join = first.raft().to_string();
    let second = Options::default().flags(&["-node-id", "two", "-join", &join]).start();
    let mut third =
        Options::default().flags(&["-node-id", "three", "-raft-non-voter", "-join", &join]).start();

    let voters = quorlite(&second, &["nodes"]).run().expect();
    assert_eq!(voters.lines().count(), 3, "{voters}");
    let all = quorlite(&second, &["nodes", "--all"]).run().expect();
    assert!(all.contains("non-voter"), "{all}");
    assert!(!quorlite(&second, &["nodes"]).run().stderr.contains("replicas"));
    third.kill9();
    let listed = quorlite(&second, &["nodes", "-t", "5s"]).run();
    assert!(listed.stderr.contains("read replicas that do not answer: three;"), "{listed:?}");
    assert_eq!(listed.expect().lines().count(), 3);
    let all = quorlite(&second, &["nodes", "--all", "-t", "5s"]).run().expect();
    assert!(all.lines().any(|line| line.starts_with("three") && line.contains("unreachable")));

    quorlite(&first, &["remove", "thre"]).run().fails(1, "the cluster has no node thre");
    assert_eq!(quorlite(&second, &["remove", "three"]).run().expect(), "");
    let all = quorlite(&first, &["nodes", "--all"]).run().expect();
    assert!(!all.contains("three"), "{all}");

    quorlite(&first, &["stepdown", "nobody"]).run().fails(1, "stepdown: node not found");
    assert_eq!(quorlite(&first, &["stepdown", "two", "--wait"]).run().expect(), "");
    let leader = quorlite(&first, &["leader"]).run().expect();
    assert_eq!(leader, format!("two http://{}\n", second.http()));
    assert_eq!(quorlite(&first, &["stepdown", "--wait"]).run().expect(), "");
    let leader = quorlite(&first, &["leader"]).run().expect();
    assert_eq!(leader, format!("{join} http://{}\n", first.http()));
}

#[test]
fn a_single_node_cannot_step_down_but_can_compact_its_log() {
    let server = Server::fresh();
    quorlite(&server, &["stepdown"]).run().fails(1, "stepdown: cannot find peer");
    server.execute(&["CREATE TABLE t(a)"]);
    let cut = quorlite(&server, &["snapshot", "--trailing-logs", "5"]).run();
    assert_eq!((cut.status, cut.stdout.as_str(), cut.stderr.as_str()), (Some(0), "", ""));
    let again = quorlite(&server, &["snapshot"]).run();
    assert_eq!((again.status, again.stdout.as_str()), (Some(0), ""));
    assert_eq!(again.stderr, "the log has nothing to truncate\n");
    let quiet = quorlite(&server, &["snapshot", "-q"]).run();
    assert_eq!((quiet.status, quiet.stderr.as_str()), (Some(0), ""));
    quorlite(&server, &["snapshot", "--trailing-logs", "x"])
        .run()
        .fails(2, "not a number of entries");
}

#[test]
fn readiness_is_reported_by_output_and_exit_status() {
    let server = Server::fresh();
    assert_eq!(quorlite(&server, &["ready"]).run().expect(), "ready\n");
    assert_eq!(quorlite(&server, &["ready", "--sync"]).run().expect(), "ready\n");
    quorlite(&server, &["ready", "--sync", "--noleader"]).run().fails(2, "cannot be used with");
    quorlite(&server, &["ready", "--wait", "-1s"]).run().fails(2, "");

    let unready = UnreadyNode::start();
    // `--wait` covers the time until the node listens.
    assert_eq!(unready.quorlite(&["ready", "--noleader", "--wait", "30s"]).expect(), "ready\n");
    let ran = unready.quorlite(&["ready"]);
    assert_eq!((ran.status, ran.stdout.as_str()), (Some(4), "not ready\n"));
    assert_eq!(ran.stderr, "quorlite: leader does not exist\n");
    let began = Instant::now();
    let ran = unready.quorlite(&["ready", "--wait", "500ms"]);
    assert_eq!((ran.status, ran.stdout.as_str()), (Some(4), "not ready\n"));
    assert!(began.elapsed() >= Duration::from_millis(300), "it waits");
    unready.quorlite(&["leader"]).fails(4, "leader not found");
    unready.quorlite(&["stepdown"]).fails(4, "leader not found");
}

#[test]
fn a_bare_200_response_does_not_count_as_success() {
    let home = tempfile::tempdir().unwrap();
    let portal = Fake::start(|_| reply("200 OK", &[], b"<html>login</html>"));
    let port = portal.address.port().to_string();
    for command in [&["ready"][..], &["stepdown", "--wait"]] {
        let all = [&["-p", &port], command].concat();
        quorlite_alone(home.path(), &all).run().fails(1, "is the port right?");
    }
    assert!(!portal.heads().iter().any(|head| head.starts_with("POST")), "it gets no order");

    let lazy = Fake::start(|_| reply("200 OK", &[], br#"{"id":"old","api_addr":"x"}"#));
    let port = lazy.address.port().to_string();
    let run = |id: &[&str]| {
        let all = [&["-p", &port, "-t", "2s", "stepdown", "--wait"], id].concat();
        quorlite_alone(home.path(), &all).run()
    };
    run(&[]).fails(4, "no other node leads yet");
    run(&["new"]).fails(4, "no other node leads yet");
}

#[test]
fn a_third_node_that_wins_the_election_is_asked_to_step_down_too() {
    let home = tempfile::tempdir().unwrap();
    let requests = std::sync::atomic::AtomicUsize::new(0);
    let cluster = Fake::start(move |_| {
        // The client asks for the leader before and after each request to step down.
        let stepdowns = requests.fetch_add(1, std::sync::atomic::Ordering::SeqCst) / 2;
        let leader = ["old", "third", "new"][stepdowns];
        reply("200 OK", &[], format!(r#"{{"id":"{leader}"}}"#).as_bytes())
    });
    let port = cluster.address.port().to_string();
    quorlite_alone(home.path(), &["-p", &port, "stepdown", "new", "--wait"]).run().expect();
    assert_eq!(cluster.heads().iter().filter(|head| head.starts_with("POST")).count(), 2);
}

#[test]
fn waiting_ends_on_timeout_or_on_a_permanent_error() {
    let home = tempfile::tempdir().unwrap();
    let dead = free_port().to_string();
    let run =
        |port: &str| quorlite_alone(home.path(), &["-p", port, "ready", "--wait", "400ms"]).run();
    run(&dead).fails(3, "refused");
    let refusing = Fake::start(|_| reply("401 Unauthorized", &[], b""));
    run(&refusing.address.port().to_string()).fails(5, "401 Unauthorized");
    assert_eq!(refusing.heads().len(), 1);
    let silent = Fake::start(|_| {
        std::thread::sleep(Duration::from_secs(60));
        Vec::new()
    });
    let began = Instant::now();
    run(&silent.address.port().to_string()).fails(3, "quorlite: no answer from 127.0.0.1:");
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

/// This is a quick test.
#[test]
fn only_a_terminal_gets_the_short_status() {
    let server = Server::fresh();
    let host = server.http().to_string();
    let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "status"]);
    terminal.expect("leader, ready");
    terminal.expect("quorlite status --json");
    terminal.assert_exits(0);
    assert!(terminal.text().lines().count() <= 22, "{}", terminal.text());
    let mut terminal = Pty::start(server.temp_dir(), &["-H", &host, "status", "--json"]);
    terminal.expect("\"compile_options\"");
    terminal.assert_exits(0);
    assert!(quorlite(&server, &["status"]).run().expect().starts_with("{\n  \"build\""));
}
