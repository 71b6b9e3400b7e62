//! Tests of `quorlite watch`, against a real server and against an older one that cannot wait for
//! changes.
//!
//! These are quick tests.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use quorlite::common::os;

use crate::client::fake::{Fake, reply};
use crate::client::program::{command, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::{START_MAX, Server};

#[test]
fn each_change_is_printed_immediately_even_across_a_restart() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]);
    let mut watch = command(server.temp_dir());
    watch.args(["-H", &server.http().to_string(), "watch", "-f", "list", "--timeout", "5m"]);
    watch.args(["--until", "SELECT a = 3 FROM t; -- done", "SELECT a * ? FROM t", "10"]);
    let mut child = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "10");
    server.execute(&["UPDATE t SET a = 2"]);
    assert_eq!(lines.next().unwrap(), "20");
    server.kill9();
    server.start();
    server.execute(&["UPDATE t SET a = 3"]);
    assert_eq!(lines.collect::<Vec<_>>(), ["30"]);
    assert!(child.wait().unwrap().success());
}

#[test]
fn the_exit_status_shows_how_the_wait_ended() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)"]);
    let watch = |arguments: &[&str]| quorlite(&server, &[&["watch"], arguments].concat());
    let once = watch(&["--once", "-f", "list", "SELECT count(*) FROM t"]);
    let once = os::spawn("once", move || once.run()).unwrap();
    let waiting = || server.get("/status?key=http.watch.waiting").json();
    eventually("the client waits", START_MAX, || (waiting() == 1).then_some(()));
    server.execute(&["INSERT INTO t VALUES (0)"]);
    assert_eq!(once.join().unwrap().expect(), "1\n");
    assert_eq!(watch(&["--until", "SELECT count(*) FROM t"]).run().expect(), "");
    watch(&["--until", "SELECT a FROM t", "--timeout", "1s"]).run().fails(10, "not become true");
    watch(&["--once", "SELECT a FROM t", "--timeout", "1s"]).run().fails(10, "not changed");
    watch(&["SELECT b FROM t"]).run().fails(1, "quorlite: no such column: b");
    watch(&["DELETE FROM t"]).run().fails(1, "quorlite execute");
    watch(&["--until", "SELECT 1; SELECT 2"]).run().fails(2, "one statement");
}

#[test]
fn rqlite_is_not_polled_and_not_taken_for_the_leader() {
    let fake = Fake::start(|head| match head {
        _ if head.contains("/readyz") => reply("200 OK", &[], b"[+]node ok"),
        _ if head.contains("/status") => {
            reply("200 OK", &[], br#"{"store":{"raft":{"state":"Follower"}}}"#)
        }
        _ => reply("200 OK", &[], br#"{"results":[{"columns":["a"],"values":[[1]]}]}"#),
    });
    let (home, host) = (tempfile::tempdir().unwrap(), fake.address.to_string());
    let watch = quorlite_alone(home.path(), &["-H", &host, "watch", "SELECT 1"]).run();
    watch.fails(1, "cannot wait for a change");
    assert_eq!(fake.heads().len(), 1);
    let ready = quorlite_alone(home.path(), &["-H", &host, "ready", "--leader"]).run();
    assert_eq!((ready.status, &*ready.stdout), (Some(4), "not ready\n"), "{}", ready.stderr);
}

#[test]
fn a_command_gets_each_result_and_misses_no_change_while_it_runs() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT 2 AS a"]);
    let client = format!("{} -q -H {}", client_program(), server.http());
    let change = format!("echo \"<$(cat)>\"; {client} execute 'UPDATE t SET a = max(a - 1, 0)'");
    let until = ["--until", "SELECT a = 0 FROM t", "SELECT a FROM t WHERE a"];
    let watch = |command: &str| {
        quorlite(&server, &[&["watch", "-f", "list", "--exec", command][..], &until].concat()).run()
    };
    assert_eq!(watch(&change).expect(), "<2>\n<1>\n<>\n");
    watch("exit 3").fails(1, "--exec has failed");
    let empty = quorlite(&server, &[&["watch", "-f", "jsonl"][..], &until].concat()).run();
    assert_eq!(empty.expect(), "\n");
}

#[test]
fn a_signal_ends_the_command_and_its_processes() {
    let server = Server::fresh();
    let script = "sleep 600 & echo $! > child; wait";
    let mut watch = quorlite(&server, &["watch", "--exec", script, "SELECT 1"]).start();
    let file = server.temp_dir().join("child");
    let read = || std::fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'));
    let child = format!("/proc/{}", eventually("it runs", START_MAX, read).trim());
    watch.signal(rustix::process::Signal::TERM);
    assert_eq!(watch.status(), Some(9));
    assert!(!std::path::Path::new(&child).exists());
}

#[test]
fn watch_leaves_a_frozen_node_but_not_an_idle_one() {
    let [first, second] = [1, 2].map(|number| {
        let server = Server::fresh();
        server.execute(&[&format!("CREATE TABLE t AS SELECT {number} AS a")]);
        server
    });
    // With the HTTP timeout disabled, only the client's probe of the node can end the wait.
    let other = second.http().to_string();
    let words = ["-a", &other, "-t", "0s", "watch", "--until", "SELECT a = 2 FROM t"];
    let idle = quorlite(&first, &[&words[..], &["--timeout", "5s"]].concat()).run();
    idle.fails(10, "not become true");
    let waiting = || first.get("/status?key=http.watch.waiting").json();
    eventually("nobody waits", START_MAX, || (waiting() == 0).then_some(()));
    let mut watch = quorlite(&first, &words).start();
    eventually("the client waits", START_MAX, || (waiting() == 1).then_some(()));
    first.signal(rustix::process::Signal::STOP);
    assert!(eventually("it leaves", START_MAX, || watch.0.try_wait().unwrap()).success());
}
