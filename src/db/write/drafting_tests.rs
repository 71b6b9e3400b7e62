//! Tests of the entries that the leader makes in its draft.

use std::path::Path;
use std::time::Duration;

use rusqlite::ffi;

use super::apply::Task;
use super::drafting::{Drafted, PagesTask, Written};
use crate::command::{Batch, Changes, Pages, Stamp, Statement};
use crate::db::copies::snapshot::Limits;
use crate::db::run::fault::Fault;
use crate::db::run::vfs;
use crate::db::state_machine::{Options, StateMachine};
use crate::raft::EntryId;

fn batch(transaction: bool, statements: &[&str]) -> Batch {
    let statements = statements.iter().map(|sql| Statement::plain(*sql)).collect();
    Batch { statements, transaction, ..Batch::default() }
}

/// Builds an entry from the drafted changes and applies it.
fn write(machine: &mut StateMachine, drafted: &Drafted) -> Written {
    let (from, to) = drafted.checksums;
    let (has_changes, changes) = (drafted.has_changes, Changes::Here(0..0));
    let pages = Pages { event_bytes: None, from, to, foreign_keys: false, has_changes, changes };
    let id = EntryId { term: 1, index: machine.applied().index + 1 };
    let changes = &mut drafted.changes();
    let entry = PagesTask { id, stamp: Stamp::default(), pages: &pages, changes };
    machine.write_pages(&mut [entry]).unwrap()[0]
}

fn open(folder: &Path) -> StateMachine {
    let backup_limits =
        Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
    let options = Options { directory: folder.to_owned(), readers_max: 0, backup_limits };
    let mut machine = StateMachine::open(&options).unwrap();
    let sum = machine.sum_pages().unwrap();
    let first = EntryId { term: 1, index: 1 };
    assert_eq!(machine.begin_pages(first, Stamp::default(), (0, sum)), Ok(Written::Done));
    machine
}

fn draft(machine: &mut StateMachine, batches: &[&Batch]) -> Result<Drafted, Fault> {
    let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
    let tasks: Vec<Task<'_>> = batches.iter().map(|batch| task(*batch)).collect();
    machine.draft(&tasks)
}

/// Injects a failure at each write in turn.
#[test]
fn nothing_is_left_of_requests_that_met_a_full_disk() {
    let create = batch(false, &["CREATE TABLE t(a, b)", "INSERT INTO t VALUES(1, zeroblob(9000))"]);
    let plain = batch(false, &["INSERT INTO t VALUES(2, 0)"]);
    let grouped = batch(true, &["INSERT INTO t VALUES(3, zeroblob(20000))", "UPDATE t SET b=a"]);
    for writes in 0.. {
        let folder = tempfile::tempdir().unwrap();
        let mut machine = open(folder.path());
        let drafted = draft(&mut machine, &[&create]).unwrap();
        assert_eq!(write(&mut machine, &drafted), Written::Done);
        vfs::fail_after(writes, ffi::SQLITE_FULL);
        let first = draft(&mut machine, &[&plain, &grouped, &plain]);
        vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
        let failed = first.is_err();
        assert_ne!(machine.has_draft(), failed);
        let drafted = first.or_else(|_| draft(&mut machine, &[&plain, &grouped, &plain]));
        assert_eq!(write(&mut machine, &drafted.unwrap()), Written::Done);
        let sql = "SELECT group_concat(a) || (SELECT * FROM pragma_integrity_check) FROM t";
        let found = machine.on_base(|c| c.query_row(sql, [], |row| row.get(0)));
        assert_eq!(found, Ok("1,2,3,2ok".to_owned()), "{writes} writes");
        if !failed {
            assert!(writes > 5, "some writes have failed");
            break;
        }
    }
}

/// This holds even if neither step changed a page.
#[test]
fn a_step_behind_one_that_was_lost_is_void() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = open(folder.path());
    let nothing = batch(false, &["SELECT 1"]);
    draft(&mut machine, &[&nothing]).unwrap();
    let second = draft(&mut machine, &[&nothing]).unwrap();
    assert_eq!(write(&mut machine, &second), Written::Void);
    let third = draft(&mut machine, &[&nothing]).unwrap();
    assert_eq!(write(&mut machine, &third), Written::Done);
}

#[test]
fn a_sweeping_request_gets_an_entry_of_its_own() {
    let insert = batch(false, &["INSERT INTO t VALUES(0)"]);
    let sweeping = [
        (false, "DELETE FROM t WHERE a > 0", "4 0"),
        (true, "UPDATE t SET a = 2 * a", "9 30"),
        (false, "INSERT INTO t SELECT 1 FROM generate_series(1, 100)", "109 115"),
        (false, "CREATE INDEX i ON t(a)", "9 15"),
        (false, "PRAGMA page_size=512; VACUUM", "9 15"),
    ];
    for (transaction, sql, expected) in sweeping {
        let folder = tempfile::tempdir().unwrap();
        let mut machine = open(folder.path());
        let create = batch(false, &["CREATE TABLE t AS SELECT value a FROM generate_series(1, 5)"]);
        let drafted = draft(&mut machine, &[&create]).unwrap();
        write(&mut machine, &drafted);
        let sweeping = batch(transaction, &[sql]);
        let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        let tasks = [&insert, &insert, &sweeping, &insert, &insert].map(task);
        let apply = |machine: &mut StateMachine, drafted: &Drafted| {
            assert_eq!(write(machine, drafted), Written::Done);
            let sql = "SELECT count(*) || ' ' || sum(a) FROM t";
            let found = machine.on_base(|c| c.query_row(sql, [], |row| row.get::<_, String>(0)));
            (drafted.applied.len(), found.unwrap())
        };
        let (before, own) = machine.draft_entries(&tasks, true).unwrap();
        assert_eq!(apply(&mut machine, &before.unwrap()), (2, "7 15".to_owned()), "{sql}");
        assert_eq!(apply(&mut machine, &own).0, 1, "{sql}");
        let (before, after) = machine.draft_entries(&tasks[3..], true).unwrap();
        assert!(before.is_none(), "{sql}");
        assert_eq!(apply(&mut machine, &after), (2, expected.to_owned()), "{sql}");
    }
}
