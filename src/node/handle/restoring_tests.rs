//! Tests that a restore replaces only an empty database.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use super::Handle;
use super::restoring::Restored;
use crate::command::{Batch, Statement};
use crate::db::snapshot::Limits;
use crate::node::directory::tests::settings;
use crate::node::requests::{Format, ProposeError};
use crate::node::settings::Settings;
use crate::node::start::Node;

const WAIT_MAX: Duration = Duration::from_secs(60);

fn start(directory: &Path, restores: bool) -> Node {
    let backup_limits =
        Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
    let node = Node::start(&Settings { restores, backup_limits, ..settings(directory) }).unwrap();
    let handle = node.handle();
    while !handle.is_leader() {
        std::thread::sleep(Duration::from_millis(5));
    }
    node
}

fn write(node: &Handle, sql: &str) -> Result<(), ProposeError> {
    let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
    node.execute(batch, format!("[\"{sql}\"]").as_bytes(), WAIT_MAX).map(drop)
}

#[test]
fn a_copy_replaces_an_empty_database_and_nothing_else() {
    let folder = tempfile::tempdir().unwrap();
    let source = start(&folder.path().join("source"), false);
    write(&source.handle(), "CREATE TABLE t(a)").unwrap();
    let mut copy = Vec::new();
    let mut backup = source.handle().backup(&Format::Binary, false).unwrap();
    backup.source.read_to_end(&mut copy).unwrap();
    drop(backup);
    let changed = source.handle().status().applied;
    // The entry is in the log, and changes nothing.
    assert_eq!(source.handle().restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::NotEmpty));
    assert!(source.handle().status().applied > changed);
    source.stop();

    let node = start(&folder.path().join("new"), true);
    let handle = node.handle();
    assert!(matches!(write(&handle, "CREATE TABLE first(a)"), Err(ProposeError::NotReady(_))));
    assert_eq!(handle.is_empty(), Ok(true));
    assert_eq!(handle.restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::Loaded));
    assert_eq!(handle.is_empty(), Ok(false));
    assert!(matches!(write(&handle, "INSERT INTO t VALUES(1)"), Err(ProposeError::NotReady(_))));
    handle.end_restoring();
    write(&handle, "DROP TABLE t").unwrap();
    write(&handle, "CREATE TABLE other(a)").unwrap();
    assert_eq!(handle.restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::NotEmpty));
    node.stop();
}
