//! Tests the client's warnings about connection state. Each call of the client acts as a new
//! connection, so `last_insert_rowid()` and `changes()` do not see the writes of an earlier call.

use crate::client::program::quorlite;
use crate::support::server::Options;

const PARENT: &str = "INSERT INTO t VALUES('parent')";
const CHILD: &str = "INSERT INTO t VALUES(last_insert_rowid())";
const WARNING: &str = "last_insert_rowid() or changes() has returned 0";

#[test]
fn a_zero_last_insert_rowid_warns_without_flooding_the_log() {
    let server = Options::default().start();
    server.execute(&["CREATE TABLE t(a)"]);
    let together = quorlite(&server, &["execute", &format!("{PARENT}; {CHILD}")]).run();
    assert!(!together.stderr.contains(WARNING), "{together:?}");
    assert_eq!(server.value("SELECT a FROM t WHERE rowid = 2"), 1);

    let began = std::time::Instant::now();
    for options in [&[][..], &["--transaction"], &["--once=k"]] {
        let ran = quorlite(&server, &[&["execute"], options, &[CHILD]].concat()).run();
        assert!(ran.status == Some(0) && ran.stderr.contains(WARNING), "{ran:?}");
        assert!(!ran.stderr.contains("foreign keys"), "{ran:?}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t WHERE a = 0"), 3);
    // The queue merges the requests of all clients, so they share their counters.
    for sql in [PARENT, CHILD] {
        let ran = quorlite(&server, &["execute", "--queue", "--wait", sql]).run();
        assert_eq!(ran.status, Some(0), "{ran:?}");
    }
    assert_eq!(server.value("SELECT a FROM t WHERE rowid = 7"), 6);
    server.await_line("of an earlier request");
    server.await_line(WARNING);
    let lines = server.log().matches(WARNING).count() as u64;
    assert!(lines <= 1 + began.elapsed().as_secs() / 60, "{}", server.log());
}

#[test]
fn the_foreign_keys_and_rowid_warnings_are_both_printed() {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let ran = quorlite(&server, &["execute", &format!("PRAGMA foreign_keys=OFF; {CHILD}")]).run();
    assert!(ran.status == Some(0) && ran.stderr.contains(WARNING), "{ran:?}");
    assert!(ran.status == Some(0) && ran.stderr.contains("has turned foreign keys off"), "{ran:?}");
}

#[test]
fn turning_foreign_keys_on_for_the_cluster_is_reported_once() {
    let server = Options::default().start();
    for is_change in [true, false] {
        let ran = quorlite(&server, &["execute", "PRAGMA foreign_keys=ON"]).run();
        assert_eq!(ran.status, Some(0), "{ran:?}");
        assert_eq!(ran.stderr.contains("execute 'PRAGMA foreign_keys=OFF'"), is_change, "{ran:?}");
    }
}
