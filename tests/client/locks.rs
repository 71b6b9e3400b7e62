//! `lock` against one node. `cluster/recipes.rs` has competing boxes.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::client::program::{Call, Running, quorlite};
use crate::support::eventually;
use crate::support::server::{START_MAX, Server};

fn lock(server: &Server, options: &[&str], script: &str) -> Call {
    quorlite(server, &[&["lock", "x"], options, &["--", "sh", "-c", script]].concat())
}

/// Starts a holder whose shell has a child that ignores SIGTERM. Returns that child's folder.
fn hold(server: &Server, lease: &str) -> (Running, String) {
    let file = server.scratch().join("child");
    fs::remove_file(&file).ok();
    let script = "(trap '' TERM; exec sleep 600) & echo $! > child; wait";
    let holder = lock(server, &["--lease", lease], script).start();
    let read = || fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'));
    (holder, format!("/proc/{}", eventually("it runs", START_MAX, read).trim()))
}

#[test]
fn the_command_gives_its_status_and_gets_a_rising_number() {
    let server = Server::fresh();
    let fence = || lock(&server, &[], "echo $QUORLITE_FENCE").run().expect().trim().parse::<u64>();
    assert!(fence().unwrap() < fence().unwrap());
    assert_eq!(lock(&server, &[], "cat; exit 42").input("in").run().status, Some(42));
    assert_eq!(lock(&server, &[], "kill -9 $$").run().status, Some(137));
    quorlite(&server, &["lock", "x", "--", "/no/such"]).run().fails(127, "cannot run /no/such");
    for name in ["", "a\tb", &"n".repeat(256)] {
        quorlite(&server, &["lock", name, "--", "true"]).run().fails(2, "1 to 255 bytes");
    }
    lock(&server, &["--at-least", "1h"], "true").run().expect();
    for options in [&["--at-least", "1h"][..], &["--no-wait"], &["--timeout", "100ms"]] {
        lock(&server, options, "echo twice").run().fails(11, "kept after a run");
    }
}

#[test]
fn a_signal_is_passed_on_and_frees_the_lock() {
    let server = Server::fresh();
    let (mut holder, child) = hold(&server, "20s");
    lock(&server, &["--no-wait"], "echo both").run().fails(11, "is held by process");
    holder.signal(Signal::TERM);
    assert_eq!(holder.status(), Some(143));
    assert!(!Path::new(&child).exists());
    lock(&server, &["--no-wait"], "true").run().expect();
}

#[test]
fn the_command_of_a_client_that_is_killed_or_stopped_ends_before_the_next_begins() {
    let server = Server::fresh();
    for signal in [Signal::KILL, Signal::STOP] {
        let (holder, child) = hold(&server, "6s");
        holder.signal(signal);
        lock(&server, &[], &format!("test ! -e {child}")).run().expect();
    }
}

#[test]
fn a_holder_that_cannot_renew_ends_its_command() {
    let mut server = Server::fresh();
    let (mut holder, child) = hold(&server, "6s");
    server.kill9();
    assert_eq!(holder.status(), Some(12));
    assert!(!Path::new(&child).exists());
    server.start();
    let give_up_or_get = || lock(&server, &["--no-wait"], "true").run().status;
    eventually("a hasty run gets the dead lock", START_MAX, || {
        (give_up_or_get() == Some(0)).then_some(())
    });
}

#[test]
fn a_restore_lets_no_second_command_begin() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let backup = server.get("/db/backup");
    let (mut holder, child) = hold(&server, "6s");
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    lock(&server, &["--lease", "6s"], &format!("test ! -e {child}")).run().expect();
    assert_eq!(holder.status(), Some(12));
}

#[test]
fn a_restore_ends_a_long_lease_before_a_short_one_begins() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let backup = server.get("/db/backup");
    let (mut holder, child) = hold(&server, "1h");
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    lock(&server, &["--lease", "6s"], &format!("test ! -e {child}")).run().expect();
    assert_eq!(holder.status(), Some(12));
}

#[test]
fn a_waiter_says_once_for_whom_it_waits() {
    let server = Server::fresh();
    let _holder = hold(&server, "6s");
    let ran = lock(&server, &["--timeout", "3s"], "echo both").run();
    ran.fails(11, "is held by process");
    assert_eq!(ran.stderr.matches("; waiting\n").count(), 1, "{}", ran.stderr);
}

#[test]
fn a_restart_does_not_forget_a_restore() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let replaced = |server: &Server| {
        let reply = server.get("/db/query?watch=1s&q=SELECT+1");
        reply.header("X-QUORLITE-REPLACED").parse::<u64>().is_ok()
    };
    assert!(!replaced(&server));
    assert!(server.post_bytes("/db/load", &server.get("/db/backup").body).is_success());
    server.kill9();
    server.start();
    // Some file systems do not keep the time at which a file was made.
    assert_eq!(replaced(&server), server.directory().metadata().unwrap().created().is_ok());
}
