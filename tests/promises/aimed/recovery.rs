//! Tests that the commands which set up, secure or recover a node do not change its rows, users or
//! settings.

use std::fs;
use std::sync::Arc;

use rustix::process::Signal;

use crate::promises::terminal::{enter, output, shell};
use crate::server::moving;
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server};

const SET_UP: &str = "set -e; quorlite ready --wait 1m
    quorlite execute 'CREATE TABLE t(v); INSERT INTO t VALUES(1)'
    quorlite settings set fk true
    quorlite users perms '*' all
    quorlite users add bob --perms all
    quorlite settings set past-keep 48h";

const STATE: &str = "set -e; quorlite ready --sync --wait 1m >&2
    quorlite dump -o -; quorlite query 'PRAGMA foreign_keys'
    quorlite users | grep -ow bob; quorlite settings";

fn await_state(server: &Server) -> String {
    eventually("the node serves", START_MAX, || {
        Some(enter(server, STATE))
            .filter(|output| output.status == Some(0))
            .map(|output| output.stdout)
    })
}

/// Checks that a takeover, and a rejoin if `rejoins` is set, keep the state. `request` must request
/// the named operation, and return whether the node accepted it.
fn fail_over(request: impl Fn(&Server, &str) -> bool, rejoins: bool) {
    let mut voter = Options::default().flags(&["-node-id=1"]).start();
    enter(&voter, SET_UP).expect();
    let flags = ["-node-id=2", "-raft-non-voter", "-join", &voter.raft().to_string()];
    let replica = Options::default().flags(&flags).start();
    let before = await_state(&replica);
    voter.kill9();
    eventually("the takeover", START_MAX, || request(&replica, "takeover").then_some(()));
    assert_eq!(await_state(&replica), before);
    if rejoins {
        voter.spawn();
        eventually("it listens", START_MAX, || voter.try_get("/status"));
        eventually("the rejoin", START_MAX, || request(&voter, "rejoin").then_some(()));
        assert_eq!(await_state(&voter), before);
        assert_eq!(await_state(&replica), before);
    }
}

fn by_command(server: &Server, name: &str) -> bool {
    let line = format!("quorlite {name}").replace("takeover", "takeover --yes");
    enter(server, &line).status == Some(0)
}

fn by_route(server: &Server, name: &str) -> bool {
    server.post_bytes(&format!("/{name}"), b"").status() < 300
}

fn addresses(server: &Server) -> String {
    format!("-http-addr {} -raft-addr {}", server.http(), server.raft())
}

/// Runs `line` with the client configuration that `quorlited init` or `join` wrote for `server`.
fn on_host(server: &Server, line: &str) -> String {
    let settings = server.directory().join("client.conf");
    output(shell(server.temp_dir(), line).env("QUORLITE_CONFIG", settings)).expect()
}

fn keeps_the_state_of_a_host(act: impl FnOnce(&Server)) {
    let mut server = Options::default().flags(&["-node-id=1"]).ready(Arc::new(|_| true)).build();
    on_host(&server, &format!("quorlited init -node-id=1 {} node", addresses(&server)));
    server.start();
    on_host(&server, SET_UP);
    let before = on_host(&server, STATE);
    act(&server);
    assert_eq!(on_host(&server, STATE), before);
}

fn keeps_a_file(server: &Server, command: &str, name: &str) {
    let file = server.directory().join(name);
    let before = fs::read(&file).unwrap();
    enter(server, &format!("quorlited {command} '{}'", server.directory().display())).expect();
    assert_eq!(fs::read(&file).unwrap(), before);
    fs::remove_file(file).unwrap();
}

#[test]
fn client_takeover() {
    fail_over(by_command, false);
}

#[test]
fn post_takeover() {
    fail_over(by_route, false);
}

#[test]
fn client_rejoin() {
    fail_over(by_command, true);
}

#[test]
fn post_rejoin() {
    fail_over(by_route, true);
}

#[test]
fn server_start() {
    let mut server = Server::fresh();
    enter(&server, SET_UP).expect();
    let before = await_state(&server);
    server.kill9();
    server.start();
    assert_eq!(await_state(&server), before);
}

#[test]
fn server_init() {
    keeps_the_state_of_a_host(|server| drop(on_host(server, "quorlited init node")));
}

#[test]
fn server_rekey() {
    keeps_the_state_of_a_host(|server| drop(on_host(server, "quorlited rekey -keep 1 node")));
}

#[test]
fn server_join() {
    keeps_the_state_of_a_host(|founder| {
        let token = on_host(founder, "quorlited init node");
        let flags = ["-node-id=2", "-raft-non-voter"];
        let mut new = Options::default().flags(&flags).ready(Arc::new(|_| true)).build();
        on_host(&new, &format!("quorlited join {} {} node", addresses(&new), token.trim()));
        new.start();
        assert_eq!(on_host(&new, STATE), on_host(founder, STATE));
    });
}

#[test]
fn server_forget() {
    let mut server = Server::fresh();
    server.terminate(Signal::TERM);
    fs::write(server.directory().join("own.db"), "a file of the user").unwrap();
    keeps_a_file(&server, "forget", "own.db");
}

#[test]
fn server_adopt() {
    keeps_a_file(&moving::rqlite(false), "adopt", "db.sqlite");
}
