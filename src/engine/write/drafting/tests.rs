//! Tests of the `Drafter`, on a database that applies its entries.

use std::path::Path;
use std::time::Duration;

use rusqlite::ffi;

use super::{Drafted, Drafter};
use crate::engine::export::snapshot::{self, Limits};
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::StatementResult;
use crate::engine::run::vfs;
use crate::engine::state_machine::{Options, PagesTask, StateMachine, Written};
use crate::engine::write::apply::Task;
use crate::replication::command::Value::Integer;
use crate::replication::command::{Batch, Changes, Pages, Stamp, Statement};
use crate::replication::raft::EntryId;

fn batch(transaction: bool, statements: &[&str]) -> Batch {
    let statements = statements.iter().map(|sql| Statement::plain(*sql)).collect();
    Batch { statements, transaction, ..Batch::default() }
}

struct Leader {
    machine: StateMachine,
    drafter: Drafter,
}

/// Builds an entry from the drafted changes and applies it.
fn write(leader: &mut Leader, drafted: &Drafted) -> Written {
    let (from, to) = drafted.checksums;
    let (has_changes, changes) = (drafted.has_changes, Changes::Here(0..0));
    let pages = Pages { event_bytes: None, from, to, foreign_keys: false, has_changes, changes };
    let id = EntryId { term: 1, index: leader.machine.applied().index + 1 };
    let changes = &mut drafted.changes();
    let entry = PagesTask { id, stamp: Stamp::default(), pages: &pages, changes };
    leader.machine.write_pages(&mut [entry], &mut leader.drafter).unwrap()[0]
}

fn open(dir: &Path) -> Leader {
    let backup_limits =
        Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
    let options = Options { directory: dir.to_owned(), readers_max: 0, backup_limits };
    let mut machine = StateMachine::open(&options).unwrap();
    let sum = machine.sum_pages().unwrap();
    let first = EntryId { term: 1, index: 1 };
    assert_eq!(machine.begin_pages(first, Stamp::default(), (0, sum)), Ok(Written::Done));
    Leader { machine, drafter: Drafter::default() }
}

fn draft(leader: &mut Leader, batches: &[&Batch]) -> Result<Drafted, Fault> {
    let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
    let tasks: Vec<Task<'_>> = batches.iter().map(|batch| task(*batch)).collect();
    leader.drafter.draft(leader.machine.draft_base(), &tasks)
}

/// Injects a failure at each write in turn.
#[test]
fn requests_that_hit_a_full_disk_leave_no_changes() {
    let create = batch(false, &["CREATE TABLE t(a, b)", "INSERT INTO t VALUES(1, zeroblob(9000))"]);
    let plain = batch(false, &["INSERT INTO t VALUES(2, 0)"]);
    let grouped = batch(true, &["INSERT INTO t VALUES(3, zeroblob(20000))", "UPDATE t SET b=a"]);
    for writes in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let mut leader = open(dir.path());
        let drafted = draft(&mut leader, &[&create]).unwrap();
        assert_eq!(write(&mut leader, &drafted), Written::Done);
        vfs::fail_after(writes, ffi::SQLITE_FULL);
        let first = draft(&mut leader, &[&plain, &grouped, &plain]);
        vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
        let failed = first.is_err();
        assert_ne!(leader.drafter.has_draft(), failed);
        let drafted = first.or_else(|_| draft(&mut leader, &[&plain, &grouped, &plain]));
        assert_eq!(write(&mut leader, &drafted.unwrap()), Written::Done);
        let sql = "SELECT group_concat(a) || (SELECT * FROM pragma_integrity_check) FROM t";
        let summary = leader.machine.on_base(|c| c.query_row(sql, [], |row| row.get(0)));
        assert_eq!(summary, Ok("1,2,3,2ok".to_owned()), "{writes} writes");
        if !failed {
            assert!(writes > 5, "some writes have failed");
            break;
        }
    }
}

/// The second step is void even if neither step changed a page.
#[test]
fn a_step_after_a_lost_step_is_void() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = open(dir.path());
    let nothing = batch(false, &["SELECT 1"]);
    draft(&mut leader, &[&nothing]).unwrap();
    let second = draft(&mut leader, &[&nothing]).unwrap();
    assert_eq!(write(&mut leader, &second), Written::Void);
    let third = draft(&mut leader, &[&nothing]).unwrap();
    assert_eq!(write(&mut leader, &third), Written::Done);
}

#[test]
fn data_version_covers_changes_that_are_not_applied_yet() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = open(dir.path());
    let drafted = draft(&mut leader, &[&batch(false, &["CREATE TABLE t(a)"])]).unwrap();
    write(&mut leader, &drafted);
    let insert = batch(false, &["INSERT INTO t VALUES(1)"]);
    let read = Batch { returns_rows: true, ..batch(false, &["SELECT * FROM pragma_data_version"]) };
    let version =
        |drafted: &Drafted, position: usize| match &drafted.applied[position].outcomes[0].result {
            StatementResult::Rows(rows) => rows.values[0].clone(),
            other => panic!("{other:?}"),
        };
    let first = draft(&mut leader, &[&read, &insert, &read, &insert, &read]).unwrap();
    let second = draft(&mut leader, &[&read]).unwrap();
    let versions = [0, 2, 4].map(|position| version(&first, position));
    assert!(
        matches!(versions, [Integer(2), Integer(earlier @ ..0), Integer(later @ ..0)] if earlier != later),
        "{versions:?}"
    );
    assert_eq!(version(&second, 0), versions[2]);
    write(&mut leader, &first);
    assert_eq!(version(&draft(&mut leader, &[&read]).unwrap(), 0), Integer(3));
}

#[test]
fn an_entry_ends_after_a_long_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = open(dir.path());
    let long = batch(false, &["SELECT sum(value) FROM generate_series(1, 3000000)"]);
    let short = batch(false, &["SELECT 1"]);
    let mut count = |batches: &[&Batch]| draft(&mut leader, batches).unwrap().applied.len();
    assert_eq!(count(&[&long, &short, &short]), 1);
    assert_eq!(count(&[&short, &long, &short]), 2);
    assert_eq!(count(&[&short, &short, &short]), 3);
}

#[test]
fn a_snapshot_pinned_during_a_statement_affects_neither() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = open(dir.path());
    leader.machine.stored_mut().allow_cache(64 << 20);
    let fill = "INSERT INTO t SELECT value FROM generate_series(1, 20000)";
    for sql in ["CREATE TABLE t(a)", fill, "UPDATE t SET a = 0 WHERE a = 20000"] {
        let drafted = draft(&mut leader, &[&batch(false, &[sql])]).unwrap();
        write(&mut leader, &drafted);
    }
    assert!(leader.machine.sizes().cached_bytes() > 0);
    let ahead = draft(&mut leader, &[&batch(false, &[fill])]).unwrap();
    let (mut pauses, mut snapshot) = (0, None);
    let path = leader.machine.readers().path();
    let (base, mut source) = leader.machine.split();
    let mut pause = || {
        pauses += 1;
        if pauses == 50 {
            let connection = snapshot::connect(&path).unwrap();
            snapshot = Some(source.take_snapshot(connection).unwrap());
        }
    };
    let batch = &batch(false, &["UPDATE t SET a = 2 * a"]);
    let task = Task { id: EntryId::default(), stamp: Stamp::default(), batch };
    let requests = [super::DraftRequest::Batch(task, None, &None)];
    let (parts, _) = leader.drafter.draft_entries(base, &requests, false, &mut pause).unwrap();
    for drafted in [&ahead, &parts[0]] {
        assert_eq!(write(&mut leader, drafted), Written::Done);
    }
    let sum = |c: &rusqlite::Connection| c.query_row("SELECT sum(a) FROM t", [], |row| row.get(0));
    assert_eq!(snapshot.unwrap().read(|c| Ok(sum(c))).unwrap(), Ok(199_990_000));
    assert_eq!(leader.machine.on_base(|c| sum(c)), Ok(800_000_000));
}

#[test]
fn a_bulk_request_gets_an_entry_of_its_own() {
    let insert = batch(false, &["INSERT INTO t VALUES(0)"]);
    let bulk = [
        (false, "DELETE FROM t WHERE a > 0", "4 0"),
        (true, "UPDATE t SET a = 2 * a", "9 30"),
        (false, "INSERT INTO t SELECT 1 FROM generate_series(1, 100)", "109 115"),
        (false, "CREATE INDEX i ON t(a)", "9 15"),
        (false, "PRAGMA page_size=512; VACUUM", "9 15"),
    ];
    for (transaction, sql, expected) in bulk {
        let dir = tempfile::tempdir().unwrap();
        let mut leader = open(dir.path());
        let create = batch(false, &["CREATE TABLE t AS SELECT value a FROM generate_series(1, 5)"]);
        let drafted = draft(&mut leader, &[&create]).unwrap();
        write(&mut leader, &drafted);
        let bulk = batch(transaction, &[sql]);
        let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        let tasks = [&insert, &insert, &bulk, &insert, &insert]
            .map(task)
            .map(|task| super::DraftRequest::Batch(task, None, &None));
        let apply = |leader: &mut Leader, drafted: &Drafted| {
            assert_eq!(write(leader, drafted), Written::Done);
            let sql = "SELECT count(*) || ' ' || sum(a) FROM t";
            let summary =
                leader.machine.on_base(|c| c.query_row(sql, [], |row| row.get::<_, String>(0)));
            (drafted.applied.len(), summary.unwrap())
        };
        let [before, isolated] = &leader
            .drafter
            .draft_entries(leader.machine.draft_base(), &tasks, true, &mut || ())
            .unwrap()
            .0[..]
        else {
            panic!("{sql}")
        };
        assert_eq!(apply(&mut leader, before), (2, "7 15".to_owned()), "{sql}");
        assert_eq!(apply(&mut leader, isolated).0, 1, "{sql}");
        let [after] = &leader
            .drafter
            .draft_entries(leader.machine.draft_base(), &tasks[3..], true, &mut || ())
            .unwrap()
            .0[..]
        else {
            panic!("{sql}")
        };
        assert_eq!(apply(&mut leader, after), (2, expected.to_owned()), "{sql}");
    }
}
