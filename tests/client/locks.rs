//! Tests of `quorlite lock` against one node. `cluster/recipes.rs` tests hosts that compete for a
//! lock.
//!
//! The *fence* is a lock's fencing token, a number that increases with each acquisition.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::client::program::{Call, Running, quorlite};
use crate::support::eventually;
use crate::support::hrana::Stream;
use crate::support::server::{START_MAX, Server};

fn lock(server: &Server, options: &[&str], script: &str) -> Call {
    quorlite(server, &[&["lock", "x"], options, &["--", "sh", "-c", script]].concat())
}

/// Starts a lock holder whose shell has a child that ignores SIGTERM. Returns the holder and the
/// child's `/proc` directory.
fn hold(server: &Server, lease: &str) -> (Running, String) {
    let file = server.temp_dir().join("child");
    fs::remove_file(&file).ok();
    let script = "(trap '' TERM; exec sleep 600) & echo $! > child; wait";
    let holder = lock(server, &["--lease", lease], script).start();
    let read = || fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'));
    (holder, format!("/proc/{}", eventually("it runs", START_MAX, read).trim()))
}

#[test]
fn the_command_returns_its_status_and_gets_a_rising_fence() {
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
fn a_run_without_at_least_preserves_kept_until() {
    let server = Server::fresh();
    let end_after = |options: &[&str]| {
        lock(&server, options, "true").run().expect();
        server.value("SELECT kept_until FROM quorlite_locks")
    };
    let end = end_after(&["--at-least", "10ms"]);
    assert_ne!(end, 0);
    assert_eq!(end_after(&[]), end);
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
fn the_command_of_a_dead_holder_ends_before_the_next_begins() {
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

/// The table of locks as the 0.4.0 client creates it, stored in the database itself.
const STORED: &str = "CREATE TABLE quorlite_locks(name TEXT PRIMARY KEY, holder TEXT, token TEXT \
    NOT NULL, fence INTEGER NOT NULL, lease INTEGER NOT NULL, renewed INTEGER NOT NULL, \
    kept_until INTEGER NOT NULL) WITHOUT ROWID";

const FENCE: &str = "SELECT fence FROM quorlite_locks WHERE name = 'x'";

fn next_fence(server: &Server) -> i64 {
    lock(server, &[], "echo $QUORLITE_FENCE").run().expect().trim().parse().unwrap()
}

fn listed(server: &Server) -> Value {
    serde_json::from_str(&quorlite(server, &["locks", "--json"]).run().expect()).unwrap()
}

#[test]
fn a_lock_is_not_in_backups_and_survives_restore_and_restart() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    assert_eq!(listed(&server), json!([]));
    let backup = server.get("/db/backup");
    let (mut holder, child) = hold(&server, "1h");
    let later = server.get("/db/backup");
    assert!(later.body == backup.body && later.header("ETag") == backup.header("ETag"));
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    assert_eq!(server.get("/db/query?watch=1s&q=SELECT+1").header("X-QUORLITE-REPLACED"), "");
    server.kill9();
    server.start();
    lock(&server, &["--no-wait"], "echo both").run().fails(11, "is held by process");
    let held = &listed(&server)[0];
    assert_eq!((&held["state"], &held["fence"]), (&json!("held"), &server.value(FENCE)));
    assert!(Path::new(&child).exists());
    holder.signal(Signal::KILL);
    holder.status();
    // The child ignores SIGTERM, and with such a long lease SIGKILL would come after the test.
    let id = child.strip_prefix("/proc/").and_then(|id| Pid::from_raw(id.parse().ok()?));
    kill_process(id.unwrap(), Signal::KILL).unwrap();
}

#[test]
fn stored_locks_migrate_once_and_an_old_backup_cannot_reset_them() {
    let server = Server::fresh();
    let rows = "INSERT INTO quorlite_locks VALUES('x', NULL, 'a', 9e15, 9, 9, 0), \
                ('y', 'box 7 r', 'b', 5, 86400000, unixepoch() * 1000, 0)";
    server.execute(&[STORED, rows, "CREATE TABLE t(a)", &format!("CREATE VIEW v AS {FENCE}")]);
    let old = server.get("/db/backup");
    let tables = || server.value("SELECT group_concat(name) FROM main.sqlite_schema");
    let fence = next_fence(&server);
    assert_eq!((fence, tables()), (9_000_000_000_000_001, json!("t,v")));
    assert_eq!(listed(&server)[0]["process"], 7);

    assert!(server.post_bytes("/db/load", &old.body).is_success());
    assert_eq!(server.value(FENCE), fence);
    quorlite(&server, &["query", "SELECT * FROM v"]).run().fails(1, "outdated");
    server.execute(&[&format!("INSERT INTO t {FENCE}")]);
    assert_eq!((server.value("SELECT a FROM t"), tables()), (json!(fence), json!("t,v")));
    assert_eq!(server.value("SELECT * FROM v"), fence);
    // The fence is far ahead of the clock, and still increases after its row is deleted.
    server.execute(&["DELETE FROM quorlite_locks"]);
    assert_eq!(next_fence(&server), fence + 1);
}

/// A user's index on the table forces the locks to stay in the database, as a member that runs
/// 0.4.0 does.
#[test]
fn a_restore_of_stored_locks_ends_a_long_lease_before_a_short_one_begins() {
    let server = Server::fresh();
    server.execute(&[STORED, "CREATE INDEX own ON quorlite_locks(holder)"]);
    let backup = server.get("/db/backup");
    // The longest lease exceeds the uptime of most test hosts, and must still end immediately.
    let (mut holder, child) = hold(&server, "24h");
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    lock(&server, &["--lease", "6s"], &format!("test ! -e {child}")).run().expect();
    assert_eq!(holder.status(), Some(12));
}

#[test]
fn a_table_of_the_user_with_that_name_stays() {
    let server = Server::fresh();
    next_fence(&server);
    quorlite(&server, &["execute", "DROP TABLE quorlite_locks"]).run().fails(1, "quorlite lock`");
    let dump = b"CREATE TABLE quorlite_locks(name, holder, token, lease, renewed, kept_until);";
    assert!(server.post_bytes("/db/load", dump).is_success());
    server.execute(&["INSERT INTO quorlite_locks(name) VALUES(7)"]);
    lock(&server, &[], "echo run").run().fails(1, "rename it");
    assert_eq!(server.value("SELECT name FROM quorlite_locks"), 7);
}

#[test]
fn a_transaction_that_has_read_an_old_fence_cannot_write() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    next_fence(&server);
    let [mut fenced, mut other] = [(); 2].map(|()| Stream::to(server.http()));
    let seen = fenced.all(&["BEGIN", FENCE]);
    other.all(&["BEGIN", "SELECT * FROM t"]);
    next_fence(&server);
    assert_eq!(fenced.all(&[FENCE]), seen);
    assert_eq!(fenced.fail("INSERT INTO t VALUES(1)"), "SQLITE_BUSY");
    other.all(&["INSERT INTO t VALUES(2)", "COMMIT"]);
    fenced.all(&["ROLLBACK", "BEGIN", FENCE]);
    server.execute(&["UPDATE quorlite_locks SET token = 'renewed'"]);
    fenced.all(&["INSERT INTO t VALUES(3)", "COMMIT"]);
}

#[test]
fn released_and_abandoned_locks_are_evicted() {
    let server = Server::fresh();
    let add = |holder: &str, renewed: &str| {
        let sql = format!(
            "INSERT INTO quorlite_locks SELECT hex(randomblob(60)), {holder}, 't', \
             (SELECT ifnull(max(fence), 0) + 1 FROM quorlite_locks), 9, {renewed}, 0 \
             FROM generate_series(1, 400)"
        );
        quorlite(&server, &["execute", &sql]).run()
    };
    let count = || server.value("SELECT count(*) FROM quorlite_locks");
    add("NULL", "0").expect();
    assert_eq!(count(), 64);
    add("'dead'", "0").expect();
    assert_eq!(count(), 464);
    add("'alive'", "unixepoch() * 1000").expect();
    assert_eq!(count(), 400);
    assert!(add("'alive'", "unixepoch() * 1000").stderr.contains("too many locks"));
    assert_eq!(count(), 400);
}

#[test]
fn a_waiter_reports_the_holder_once() {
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
    // Some file systems do not record creation times.
    assert_eq!(replaced(&server), server.directory().metadata().unwrap().created().is_ok());
}

/// Starts a server whose table `t` has a trigger that rejects numbers below the current fence.
fn with_fencing_trigger() -> Server {
    let server = Server::fresh();
    next_fence(&server);
    let trigger = format!(
        "CREATE TRIGGER fenced BEFORE INSERT ON t WHEN new.a < ({FENCE}) \
         BEGIN SELECT raise(ABORT, 'stale'); END"
    );
    server.execute(&["CREATE TABLE t(a)", &trigger]);
    server
}

#[test]
fn the_name_of_the_locks_table_is_reserved() {
    let server = with_fencing_trigger();
    let run = |sql| quorlite(&server, &["execute", sql]).run();
    run("CREATE TABLE u(fence); CREATE TABLE IF NOT EXISTS `quorlite_locks`(name, fence)").expect();
    for sql in [
        "CREATE TABLE main.Quorlite_Locks(name, fence)",
        "CREATE TEMP VIEW quorlite_locks AS SELECT 1; SELECT 2",
        "ALTER TABLE u RENAME TO 'quorlite_locks'",
    ] {
        run(sql).fails(1, "another name");
    }
    run("INSERT INTO t VALUES(5)").fails(1, "stale");
}

#[test]
fn an_outdated_table_passes_no_fence_check_and_blocks_no_lock() {
    let server = with_fencing_trigger();
    let load = |end: &str| {
        let row = "INSERT INTO quorlite_locks VALUES('x', NULL, 'a', 5, 9, 9, 0)";
        server.post_bytes("/db/load", format!("{STORED}; {row}; {end};").as_bytes()).text()
    };
    let (stale, run) =
        ("INSERT INTO t VALUES(5)", |sql| quorlite(&server, &["execute", sql]).run());
    assert!(load(stale).contains("outdated"));
    assert!(!load("CREATE INDEX own ON quorlite_locks(holder)").contains("error"));
    lock(&server, &["--at-least", "1h"], "true").run().expect();
    assert_eq!(listed(&server)[0]["state"], "kept");
    for sql in [stale, "ALTER TABLE quorlite_locks RENAME TO mine"] {
        run(sql).fails(1, "DROP TABLE IF EXISTS quorlite_locks");
    }
    eventually("doctor tells", START_MAX, || {
        server.get("/doctor").text().contains("DROP TABLE quorlite_locks").then_some(())
    });
    run("DROP TABLE IF EXISTS quorlite_locks").expect();
    run(stale).fails(1, "stale");
}

#[test]
fn a_fencing_trigger_works_in_a_cluster_that_has_had_no_lock() {
    let backup = with_fencing_trigger().get("/db/backup");
    let server = Server::fresh();
    assert!(server.post_bytes("/db/load", &backup.body).is_success());
    server.execute(&[
        "INSERT INTO t VALUES(5)",
        "ALTER TABLE t RENAME TO u",
        "DROP TABLE IF EXISTS quorlite_locks",
    ]);
    assert_eq!(server.value("SELECT count(*) FROM quorlite_locks"), 0);
    // The first lock after a restore waits for its lease.
    lock(&server, &["--lease", "6s"], "true").run().expect();
    quorlite(&server, &["execute", "INSERT INTO u VALUES(5)"]).run().fails(1, "stale");
}
