//! Tests that replacing the database file, as a load does, is atomic. The previous file is kept as
//! the undo point, so that the load can be undone.

use std::fs;
use std::path::{Path, PathBuf};

use quorlite::engine::files::mark::Mark;
use quorlite::engine::files::replace::{self, ReplaceError};
use rusqlite::Connection;

use crate::database_files::support::{
    Node, assert_intact, crash_image, open_writer, query, temp_dir, unlimited_pins,
};

/// Creates a database file to load, with one row that holds `value`.
fn create_upload(dir: &Path, value: i64) -> PathBuf {
    let path = dir.join(format!("body-{value}"));
    let connection = Connection::open(&path).expect("the test is right");
    let sql = format!("CREATE TABLE t(a); INSERT INTO t VALUES({value})");
    connection.execute_batch(&sql).expect("the test is right");
    path
}

fn recover_and_select(dir: &Path) -> Vec<String> {
    let node = Node::start(dir);
    assert_intact(&node.writer);
    query(&node.writer, "SELECT a FROM t")
}

fn file_names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .expect("the test is right")
        .map(|entry| {
            entry.expect("the test is right").file_name().into_string().expect("the test is right")
        })
        .filter(|name| !name.ends_with("-shm"))
        .collect();
    names.sort();
    names
}

#[test]
fn the_new_database_is_used_and_the_old_one_is_kept_for_undo() {
    let (home, uploads) = (temp_dir(), temp_dir());
    let mut node = Node::start(home.path());
    for round in 1..=3 {
        if round > 1 {
            node.apply(&format!("UPDATE t SET a = a + {round}"));
        }
        let old = node.checkpoint();
        let file = create_upload(uploads.path(), round * 10);
        node.index += 1;
        let applied_state = node.applied_state();
        let path = replace::replace(&mut node.marked, Some(&old), &file, applied_state).unwrap();
        assert!(file.exists(), "the body is the caller's to remove");
        node.writer = open_writer(&path);
        assert_eq!(query(&node.writer, "PRAGMA journal_mode"), ["text wal"]);
        assert_eq!(query(&node.writer, "SELECT a FROM t"), [format!("Integer({})", round * 10)]);
    }
    let mark = Mark::read(home.path()).unwrap();
    assert_eq!(mark.database, "database-4.sqlite");
    assert_eq!(mark.undo.as_deref(), Some("database-3.sqlite"));
    // The first database was never written to, and the second is no longer the undo point.
    assert_eq!(
        file_names(home.path()),
        [
            "database-3.sqlite",
            "database-4.sqlite",
            "database-4.sqlite-wal",
            "mark",
            "mark.spare",
            "sums",
            "undo.seal"
        ]
    );
    let undo = Connection::open(home.path().join("database-3.sqlite")).unwrap();
    assert_eq!(query(&undo, "SELECT a FROM t"), ["Integer(23)"]);
}

#[test]
fn the_checkpoint_record_decides_which_database_survives_a_crash() {
    let (home, uploads) = (temp_dir(), temp_dir());
    let mut node = Node::start(home.path());
    node.apply("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let old = node.checkpoint();
    let file = create_upload(uploads.path(), 2);
    let before = crash_image(home.path());
    // Crash after linking the new file (complete or partial) but before writing the checkpoint
    // record.
    for bytes in [fs::read(&file).unwrap(), vec![7; 5000]] {
        let crashed = crash_image(home.path());
        fs::write(crashed.path().join("database-2.sqlite"), bytes).unwrap();
        fs::write(crashed.path().join("database-2.sqlite-wal"), [1; 99]).unwrap();
        fs::write(crashed.path().join("mark.tmp"), "{}").unwrap();
        assert_eq!(recover_and_select(crashed.path()), ["Integer(1)"]);
        assert!(!crashed.path().join("database-2.sqlite").exists(), "leftovers are swept");
    }
    node.index += 1;
    let applied_state = node.applied_state();
    replace::replace(&mut node.marked, Some(&old), &file, applied_state).unwrap();
    let crashed = crash_image(home.path());
    assert_eq!(recover_and_select(crashed.path()), ["Integer(2)"]);
    // Crash after writing the checkpoint record but before removing the old files.
    fs::copy(before.path().join("database-1.sqlite"), crashed.path().join("database-0.sqlite"))
        .unwrap();
    assert_eq!(recover_and_select(crashed.path()), ["Integer(2)"]);
    assert!(!crashed.path().join("database-0.sqlite").exists(), "leftovers are swept");
    assert!(crashed.path().join("database-1.sqlite").exists(), "the undo point is kept");
}

#[test]
fn readers_finish_on_the_old_database() {
    let (home, uploads) = (temp_dir(), temp_dir());
    let mut node = Node::start(home.path());
    node.apply("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let reader = open_writer(&node.marked.database());
    reader.execute_batch("BEGIN").unwrap();
    assert_eq!(query(&reader, "SELECT a FROM t"), ["Integer(1)"]);
    node.apply("UPDATE t SET a = 5");
    let old = node.checkpoint();
    assert!(!old.complete, "a reader is in the way");
    let file = create_upload(uploads.path(), 2);
    node.index += 1;
    let applied_state = node.applied_state();
    let path = replace::replace(&mut node.marked, Some(&old), &file, applied_state).unwrap();
    node.writer = open_writer(&path);
    node.apply("UPDATE t SET a = 3");
    assert_eq!(query(&reader, "SELECT a FROM t"), ["Integer(1)"]);
    reader.execute_batch("COMMIT").unwrap();
    assert_eq!(query(&reader, "SELECT a FROM t"), ["Integer(5)"]);
    drop(reader);
    // The undo point is complete although its last checkpoint was partial.
    drop(node.snapshot(&unlimited_pins()));
    let crashed = crash_image(home.path());
    assert_eq!(recover_and_select(crashed.path()), ["Integer(2)"]);
    let undo = Connection::open(crashed.path().join("database-1.sqlite")).unwrap();
    assert_eq!(query(&undo, "SELECT a FROM t"), ["Integer(5)"]);
}

#[test]
fn a_file_that_is_not_a_database_changes_nothing() {
    let (home, uploads) = (temp_dir(), temp_dir());
    let mut node = Node::start(home.path());
    node.apply("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let old = node.checkpoint();
    let file = uploads.path().join("body");
    fs::write(&file, [9; 8192]).unwrap();
    let applied_state = node.applied_state();
    let error =
        replace::replace(&mut node.marked, Some(&old), &file, applied_state.clone()).unwrap_err();
    assert!(matches!(error, ReplaceError::Unusable(_)), "{error}");
    assert!(file.exists(), "the body is still there");
    let missing = uploads.path().join("none");
    let error =
        replace::replace(&mut node.marked, Some(&old), &missing, applied_state).unwrap_err();
    assert!(matches!(error, ReplaceError::Files(_)), "{error}");
    node.apply("UPDATE t SET a = 4");
    node.checkpoint();
    drop(node);
    assert_eq!(recover_and_select(home.path()), ["Integer(4)"]);
}
