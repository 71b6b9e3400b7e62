//! A write that asks for the row id of an earlier request runs, with a warning.

use crate::client::program::quorlite;
use crate::support::server::Options;

const PARENT: &str = "INSERT INTO t VALUES('parent')";
const CHILD: &str = "INSERT INTO t VALUES(last_insert_rowid())";
const WARNING: &str = "calls last_insert_rowid() before the first INSERT of its request";

#[test]
fn each_such_write_is_warned_of_and_the_log_is_not_flooded() {
    let server = Options::default().start();
    server.execute(&["CREATE TABLE t(a)"]);
    let together = quorlite(&server, &["execute", &format!("{PARENT}; {CHILD}")]).run();
    assert!(!together.stderr.contains(WARNING), "{together:?}");
    assert_eq!(server.value("SELECT a FROM t WHERE rowid = 2"), 1);

    let began = std::time::Instant::now();
    // The second use of a key writes nothing, and may be all that its sender sees.
    for options in
        [&[][..], &["--transaction"], &["--queue", "--wait"], &["--once=k"], &["--once=k"]]
    {
        let ran = quorlite(&server, &[&["execute"], options, &[CHILD]].concat()).run();
        assert!(ran.status == Some(0) && ran.stderr.contains(WARNING), "{ran:?}");
        assert!(!ran.stderr.contains("foreign keys"), "{ran:?}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t WHERE a = 0"), 4);
    server.await_line(WARNING);
    let lines = server.log().matches(WARNING).count() as u64;
    assert!(lines <= 1 + began.elapsed().as_secs() / 60, "{}", server.log());
}

#[test]
fn the_warning_of_foreign_keys_is_printed_beside_it() {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let ran = quorlite(&server, &["execute", &format!("PRAGMA foreign_keys=OFF; {CHILD}")]).run();
    assert!(ran.status == Some(0) && ran.stderr.contains(WARNING), "{ran:?}");
    assert!(ran.status == Some(0) && ran.stderr.contains("has turned foreign keys off"), "{ran:?}");
}
