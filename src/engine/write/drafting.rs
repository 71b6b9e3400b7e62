//! The leader's half of page replication: runs requests in the draft (a copy-on-write overlay of
//! the database), and encodes the changed pages as log entries. `page_entries` applies those
//! entries on every node.
//!
//! The writer thread passes its queued requests to `draft_entries`, which runs as many as fit into
//! one entry. The draft is created on demand and is kept between calls, so new requests can run on
//! top of entries that are not committed yet. Any fault discards the draft.

use std::io::BufRead;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::apply::{Applied, Applier, CommittedGroup, DraftRequest, Task};
use super::calls::CallResult;
use super::changes::ChainChecksum;
use super::destination::WriteDestination;
use super::draft::{self, ChainStep, Draft, SpillCounter, SpooledFile};
use crate::common::memory::{self, MemoryJob, MemoryShortage};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::capture::{ChangeRecorder, Wanted};
use crate::engine::run::connection::{WriterSettings, writer_bytes};
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::engine::state_machine::StateMachine;
use crate::replication::command::{Pages, Stamp};
use crate::replication::raft::EntryId;

/// Maximum number of requests that share a transaction in the draft.
const GROUP_REQUESTS_MAX: usize = 16;

/// No more requests are added to an entry once its changed pages exceed this size.
const ENTRY_FULL_BYTES: usize = 1 << 20;

/// A callback that runs between the instructions of a statement, thousands of times a second. It
/// may pin snapshots, but must not apply entries or run SQL.
///
/// Pinning in the middle of a statement is safe, because a flush only moves pages from the cache
/// into the files without changing them, and the draft looks up each page again on every read.
pub(crate) type PauseHook<'p> = &'p mut dyn FnMut(&mut StateMachine);

/// A draft and its connection. The connection is dropped first.
pub(in crate::engine) struct OpenDraft {
    pub(in crate::engine) applier: Applier,
    pub(in crate::engine) draft: Arc<Mutex<Draft>>,
}

/// Which of the draft's changes go into an entry.
#[derive(Clone, Copy)]
pub(in crate::engine) enum DraftPart {
    /// The changes up to the last `keep`, which excludes the last request.
    Kept,
    All,
}

/// The results and page changes of requests run in the draft.
pub struct Drafted {
    /// One result per request run. Later requests are not run once the entry is large enough.
    pub applied: Vec<Applied>,
    /// One for each element of `applied`. `None` if all values of the request were written.
    pub(crate) effects: Vec<Option<Box<RequestEffects>>>,
    /// The checksums of the database before and after.
    pub checksums: (u64, u64),
    /// Whether anything has changed.
    pub has_changes: bool,
    /// Disk space in bytes needed to apply and checkpoint these and earlier unapplied changes.
    pub room_needed: u64,
    /// The part of `room_needed` that only the checkpoint needs.
    pub(crate) grown_bytes: u64,
    /// Bytes of events at the end of the changes, if changes are captured.
    pub event_bytes: Option<u64>,
    changes: SpooledFile,
}

impl Drafted {
    /// Returns the size of the encoded changes.
    pub fn bytes(&self) -> std::io::Result<u64> {
        self.changes.len()
    }

    /// Disk space in bytes that dropping the encoded changes frees.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.changes.disk_bytes()
    }

    /// Reads the encoded changes into memory. Use only if they are small.
    pub fn all_changes(&self) -> std::io::Result<Vec<u8>> {
        self.changes.read_all()
    }

    /// Returns a reader over the encoded changes.
    pub fn changes(&self) -> impl BufRead + '_ {
        self.changes.reader()
    }
}

/// A log entry with page changes to apply.
pub struct PagesTask<'a> {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's time and seed.
    pub stamp: Stamp,
    /// The entry's checksums and settings.
    pub pages: &'a Pages,
    /// The encoded page changes.
    pub changes: &'a mut dyn BufRead,
}

/// The result of applying an entry with page changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The entry was applied.
    Done,
    /// The entry was built on a different database state. Every node skips it.
    Void,
    /// This node's database has diverged from the leader's.
    Differs,
}

/// What uploaded SQL text does if the database already has tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ExistingTables {
    /// The text runs, and so adds to them.
    #[default]
    Keep,
    /// The text fails with [`HAS_TABLES`].
    Refuse,
}

/// The error for SQL text that may run only in a database without tables.
pub(crate) const HAS_TABLES: &str = "the database already has tables, and SQL text would add to \
    them instead of replacing them; nothing was changed. To replace the whole database, use \
    `quorlite restore --replace FILE`. To add to it, use `quorlite script --transaction FILE`";

impl StateMachine {
    /// Records the changed rows of all later drafts.
    pub fn capture(&mut self, wanted: Wanted) {
        (self.capture_options, self.drafting) = (Some(wanted), None);
    }

    pub(crate) fn end_capture(&mut self) {
        (self.capture_options, self.drafting) = (None, None);
    }

    /// Runs requests in the draft, on top of earlier ones. A fault discards the draft.
    pub fn draft(&mut self, tasks: &[Task<'_>]) -> Result<Drafted, Fault> {
        let requests: Vec<_> =
            tasks.iter().map(|task| DraftRequest::Batch(*task, None, &None)).collect();
        self.draft_entries(&requests, false, &mut |_| ()).map(|(mut parts, _)| parts.remove(0))
    }

    /// Like `draft`, but returns up to two entries, and the results of the session calls.
    ///
    /// With `isolates_bulk`, a request that changes the schema or many rows gets its own entry, so
    /// that it can be reverted alone. A session call gets no entry if its transaction stays open,
    /// or if it has rolled back the work of earlier calls. No further request runs after any of
    /// these.
    pub(crate) fn draft_entries(
        &mut self,
        requests: &[DraftRequest<'_>],
        isolates_bulk: bool,
        pause: PauseHook<'_>,
    ) -> Result<(Vec<Drafted>, Vec<CallResult>), Fault> {
        self.drafting.take_if(|drafting| drafting.is_legacy() || drafting.is_evicted());
        let drafted = self
            .within_budget(MemoryJob::for_writer(writer_bytes(), requests.len()), |machine| {
                machine.draft_requests(requests, isolates_bulk, pause)
            });
        // A rollback leaves its data in free pages, which must not reach the next entry.
        self.drafting.take_if(|drafting| {
            !drafting.applier.is_in_transaction() && os::lock(&drafting.draft).written_bytes() > 0
        });
        drafted
    }

    /// Whether a session's transaction is open in the draft.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.drafting.as_ref().is_some_and(|drafting| drafting.applier.is_in_transaction())
    }

    /// Whether all entries that the draft builds on have been applied.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.drafting.as_ref().is_none_or(|drafting| os::lock(&drafting.draft).is_caught_up())
    }

    /// Runs `work` and charges its memory to `job`. If memory ran short although the work was
    /// within its own limit, the draft is discarded, because any statement may have failed through
    /// no fault of its own.
    pub(in crate::engine) fn within_budget<T>(
        &mut self,
        mut job: MemoryJob,
        work: impl FnOnce(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        match (job.run(|| work(self)), job.shortage()) {
            (done, None) | (done @ Ok(_), Some(MemoryShortage::ExceedsLimit)) => done,
            (_, Some(short)) => {
                self.drafting = None;
                Err(Fault::short_of(short))
            }
        }
    }

    fn draft_requests(
        &mut self,
        requests: &[DraftRequest<'_>],
        isolates_bulk: bool,
        pause: PauseHook<'_>,
    ) -> Result<(Vec<Drafted>, Vec<CallResult>), Fault> {
        self.begin_requests()?;
        // Earlier calls of an open transaction ran as separate jobs, so charge their pages to this
        // one.
        let owed = os::lock(&self.drafting()?.draft).written_memory();
        memory::charge(owed).map_err(Fault::short_of)?;
        let (mut kept, mut called) = (CommittedGroup::default(), Vec::new());
        let began = self.drafting()?.applier.writer.meter.periods();
        let mut runs_alone = vec![false; requests.len()];
        while kept.applied.len() < requests.len() {
            let next =
                kept.applied.len()..requests.len().min(kept.applied.len() + GROUP_REQUESTS_MAX);
            let mut committed = self.in_draft(pause, |applier| {
                applier.apply_next(&requests[next.clone()], &mut runs_alone[next])
            })?;
            called.append(&mut committed.called);
            if committed.applied.is_empty() || (isolates_bulk && committed.is_bulk) {
                let parts = [(kept, DraftPart::Kept), (committed, DraftPart::All)];
                let parts = parts.into_iter().filter(|(run, _)| !run.applied.is_empty());
                let parts = parts.map(|(run, part)| self.drafted(run, part));
                return Ok((parts.collect::<Result<_, _>>()?, called));
            }
            kept.applied.extend(committed.applied);
            kept.effects.extend(committed.effects);
            let is_full = self.drafting()?.keep() > memory::scaled(ENTRY_FULL_BYTES) as u64;
            // The requests queued behind a long one may have timed out meanwhile.
            if is_full || self.drafting()?.applier.writer.meter.is_long_since(began) {
                break;
            }
        }
        Ok((vec![self.drafted(kept, DraftPart::All)?], called))
    }

    pub(super) fn begin_requests(&mut self) -> Result<(), Fault> {
        let slots = self.slots_for_draft().map_or_default(Arc::downgrade);
        os::lock(&self.drafting()?.draft).begin_requests(slots);
        Ok(())
    }

    /// Runs `work` in the draft. A fault discards the draft, because the partial changes of the
    /// failed request cannot be separated from the rest.
    pub(super) fn in_draft<T>(
        &mut self,
        pause: PauseHook<'_>,
        work: impl FnOnce(&mut Applier) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        self.show_locks_to_draft().inspect_err(|_| self.drop_draft())?;
        let mut drafting = self.drafting.take().expect("it was just made");
        let mut pause = || memory::uncharged(|| pause(self));
        let work = || draft::unless_files_fail(|| work(&mut drafting.applier));
        let done = meanwhile::with_pauses(&mut pause, work)?;
        self.drafting = Some(drafting);
        Ok(done)
    }

    /// Runs a SQL script of any size atomically in the draft.
    pub fn draft_script(&mut self, stamp: Stamp, path: &Path) -> Result<Drafted, Fault> {
        self.draft_script_with(stamp, path, ExistingTables::Keep, &mut |_| ())
    }

    pub(crate) fn draft_script_with(
        &mut self,
        stamp: Stamp,
        path: &Path,
        existing: ExistingTables,
        pause: PauseHook<'_>,
    ) -> Result<Drafted, Fault> {
        let job = MemoryJob::for_writer(writer_bytes() + memory::shares().borrowed_by_load(), 1);
        self.within_budget(job, |machine| {
            machine.drafting.take_if(|drafting| drafting.is_legacy() || drafting.is_evicted());
            machine.begin_requests()?;
            let mut file = File::open(path).map_err(|error| Fault::unreadable(&error))?;
            let outcome = machine.in_draft(pause, |applier| {
                applier
                    .script_refusal(existing)?
                    .map_or_else(|| applier.apply_script(stamp, &mut file), Ok)
            })?;
            let applier = &machine.drafting()?.applier;
            let foreign_keys = applier.foreign_keys;
            let applied = vec![Applied { outcomes: vec![outcome], foreign_keys }];
            // The history shows a script as one text, without outcomes.
            let mut effects = RequestEffects::default();
            if let Some(tables) = applier.indirect_tables.borrow_mut().take() {
                effects.note_indirect_writes(tables);
            }
            let effects = vec![effects.finish()];
            let committed = CommittedGroup { applied, effects, ..CommittedGroup::default() };
            machine.drafted(committed, DraftPart::All)
        })
    }

    /// Encodes `part` of the draft's changes, followed by their change data capture events, as one
    /// entry. Discards the draft after a change of the page size.
    pub(super) fn drafted(
        &mut self,
        committed: CommittedGroup,
        part: DraftPart,
    ) -> Result<Drafted, Fault> {
        let (mut changes, step, has_changes) = self.take_changes(part)?;
        let (applied_bytes, grown_bytes) = os::lock(&self.drafting()?.draft).space_needed();
        let recorder = self.drafting()?.applier.destination.recorder();
        let take = |recorder: &ChangeRecorder| match part {
            DraftPart::Kept => recorder.take_kept(&mut changes),
            DraftPart::All => recorder.take(&mut changes),
        };
        let taken = recorder.map(take).transpose().inspect_err(|_| self.drop_draft());
        let event_bytes = taken.map_err(|error| Fault::unwritable(&error))?;
        self.drafting.take_if(|drafting| os::lock(&drafting.draft).is_resized());
        Ok(Drafted {
            applied: committed.applied,
            effects: committed.effects,
            checksums: (step.from.0, step.to.0),
            has_changes,
            room_needed: applied_bytes + grown_bytes,
            grown_bytes,
            event_bytes,
            changes,
        })
    }

    /// Frees the draft's disk space. No request can run on top of its changes until they are
    /// applied.
    pub(crate) fn evict_draft(&mut self) {
        if let Some(drafting) = &self.drafting
            && !drafting.applier.is_in_transaction()
        {
            os::lock(&drafting.draft).evict();
        }
    }

    /// Whether requests can run on top of changes that are not applied yet.
    pub(crate) fn can_draft_ahead(&self) -> bool {
        self.drafting.as_ref().is_some_and(|drafting| !drafting.is_evicted())
    }

    /// Whether there is a draft, which may be ahead of the database.
    pub fn has_draft(&self) -> bool {
        self.drafting.is_some()
    }

    /// Disk space in bytes that dropping the draft would free.
    pub fn draft_bytes(&self) -> u64 {
        let draft = self.drafting.as_ref().map(|drafting| &drafting.draft);
        draft.map_or(0, |draft| os::lock(draft).disk_bytes())
    }

    /// Measures the journal, the changes and the events of drafts. Their pages always spill.
    pub(crate) fn spill_counter(&self) -> SpillCounter {
        self.spills.clone()
    }

    /// Discards the draft, when its changes are lost or it is no longer needed.
    pub fn drop_draft(&mut self) {
        self.drafting = None;
    }

    /// Returns the draft, creating one from the current database if needed.
    pub(in crate::engine) fn drafting(&mut self) -> Result<&mut OpenDraft, Fault> {
        self.drafting_at(|files, wanted| {
            let recorder =
                wanted.map(|wanted| ChangeRecorder::new(wanted, &files.folder, &files.spills));
            WriteDestination::Draft(files, recorder)
        })
    }

    /// Like `drafting`, but `destination` decides what a new draft's applier writes to.
    pub(in crate::engine) fn drafting_at(
        &mut self,
        destination: fn(draft::DraftFiles, Option<Wanted>) -> WriteDestination,
    ) -> Result<&mut OpenDraft, Fault> {
        let drafting = if let Some(drafting) = self.drafting.take() {
            drafting
        } else {
            let dir = self.marked.folder().to_owned();
            let chain = ChainChecksum(self.state.chain.unwrap_or_default());
            let draft = Arc::new(Mutex::new(Draft::new(self.base.cache.clone(), &dir, chain)));
            let files = draft::DraftFiles {
                draft: Arc::clone(&draft),
                folder: dir,
                spills: self.spills.clone(),
            };
            let settings = WriterSettings { foreign_keys: self.state.settings.foreign_keys };
            let destination = destination(files, self.capture_options.clone());
            let applier = Applier::at(destination, settings, self.interrupter.clone())?;
            OpenDraft { applier, draft }
        };
        Ok(self.drafting.insert(drafting))
    }

    /// Ends a batch and encodes its changes. Also returns its chain checksums and whether any page
    /// changed. An error discards the draft.
    pub(in crate::engine) fn take_changes(
        &mut self,
        part: DraftPart,
    ) -> Result<(SpooledFile, ChainStep, bool), Fault> {
        let mut changes = self.spills.file(self.marked.folder());
        let prepared = self.prepare_pages();
        let taken = match part {
            DraftPart::Kept => os::lock(&self.drafting()?.draft).take_kept(&mut changes, prepared),
            DraftPart::All => os::lock(&self.drafting()?.draft).take(&mut changes, prepared),
        };
        let taken = taken.inspect_err(|_| self.drop_draft());
        let (step, has_changes) = taken.map_err(|error| Fault::unwritable(&error))?;
        Ok((changes, step, has_changes))
    }
}

impl OpenDraft {
    /// Adds the latest requests to the kept part of the entry. Returns the size of the entry's
    /// pages so far.
    pub(in crate::engine) fn keep(&self) -> u64 {
        if let Some(recorder) = self.applier.destination.recorder() {
            recorder.keep();
        }
        let mut draft = os::lock(&self.draft);
        draft.keep();
        draft.written_bytes()
    }

    pub(super) fn is_evicted(&self) -> bool {
        os::lock(&self.draft).is_evicted()
    }

    pub(in crate::engine) fn is_legacy(&self) -> bool {
        self.applier.writer.authorizer.is_legacy()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use rusqlite::ffi;

    use super::{Drafted, PagesTask, Written};
    use crate::engine::export::snapshot::{self, Limits};
    use crate::engine::run::fault::Fault;
    use crate::engine::run::outcome::StatementResult;
    use crate::engine::run::vfs;
    use crate::engine::state_machine::{Options, StateMachine};
    use crate::engine::write::apply::Task;
    use crate::replication::command::Value::Integer;
    use crate::replication::command::{Batch, Changes, Pages, Stamp, Statement};
    use crate::replication::raft::EntryId;

    fn batch(transaction: bool, statements: &[&str]) -> Batch {
        let statements = statements.iter().map(|sql| Statement::plain(*sql)).collect();
        Batch { statements, transaction, ..Batch::default() }
    }

    /// Builds an entry from the drafted changes and applies it.
    fn write(machine: &mut StateMachine, drafted: &Drafted) -> Written {
        let (from, to) = drafted.checksums;
        let (has_changes, changes) = (drafted.has_changes, Changes::Here(0..0));
        let pages =
            Pages { event_bytes: None, from, to, foreign_keys: false, has_changes, changes };
        let id = EntryId { term: 1, index: machine.applied().index + 1 };
        let changes = &mut drafted.changes();
        let entry = PagesTask { id, stamp: Stamp::default(), pages: &pages, changes };
        machine.write_pages(&mut [entry]).unwrap()[0]
    }

    fn open(dir: &Path) -> StateMachine {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let options = Options { directory: dir.to_owned(), readers_max: 0, backup_limits };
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
    fn requests_that_hit_a_full_disk_leave_no_changes() {
        let create =
            batch(false, &["CREATE TABLE t(a, b)", "INSERT INTO t VALUES(1, zeroblob(9000))"]);
        let plain = batch(false, &["INSERT INTO t VALUES(2, 0)"]);
        let grouped =
            batch(true, &["INSERT INTO t VALUES(3, zeroblob(20000))", "UPDATE t SET b=a"]);
        for writes in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let mut machine = open(dir.path());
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
            let summary = machine.on_base(|c| c.query_row(sql, [], |row| row.get(0)));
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
        let mut machine = open(dir.path());
        let nothing = batch(false, &["SELECT 1"]);
        draft(&mut machine, &[&nothing]).unwrap();
        let second = draft(&mut machine, &[&nothing]).unwrap();
        assert_eq!(write(&mut machine, &second), Written::Void);
        let third = draft(&mut machine, &[&nothing]).unwrap();
        assert_eq!(write(&mut machine, &third), Written::Done);
    }

    #[test]
    fn data_version_covers_changes_that_are_not_applied_yet() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
        let drafted = draft(&mut machine, &[&batch(false, &["CREATE TABLE t(a)"])]).unwrap();
        write(&mut machine, &drafted);
        let insert = batch(false, &["INSERT INTO t VALUES(1)"]);
        let read =
            Batch { returns_rows: true, ..batch(false, &["SELECT * FROM pragma_data_version"]) };
        let version = |drafted: &Drafted, position: usize| match &drafted.applied[position].outcomes
            [0]
        .result
        {
            StatementResult::Rows(rows) => rows.values[0].clone(),
            other => panic!("{other:?}"),
        };
        let first = draft(&mut machine, &[&read, &insert, &read, &insert, &read]).unwrap();
        let second = draft(&mut machine, &[&read]).unwrap();
        let versions = [0, 2, 4].map(|position| version(&first, position));
        assert!(
            matches!(versions, [Integer(2), Integer(earlier @ ..0), Integer(later @ ..0)] if earlier != later),
            "{versions:?}"
        );
        assert_eq!(version(&second, 0), versions[2]);
        write(&mut machine, &first);
        assert_eq!(version(&draft(&mut machine, &[&read]).unwrap(), 0), Integer(3));
    }

    #[test]
    fn an_entry_ends_after_a_long_request() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
        let long = batch(false, &["SELECT sum(value) FROM generate_series(1, 3000000)"]);
        let short = batch(false, &["SELECT 1"]);
        let mut count = |batches: &[&Batch]| draft(&mut machine, batches).unwrap().applied.len();
        assert_eq!(count(&[&long, &short, &short]), 1);
        assert_eq!(count(&[&short, &long, &short]), 2);
        assert_eq!(count(&[&short, &short, &short]), 3);
    }

    #[test]
    fn a_snapshot_pinned_during_a_statement_affects_neither() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = open(dir.path());
        machine.allow_cache(64 << 20);
        let fill = "INSERT INTO t SELECT value FROM generate_series(1, 20000)";
        for sql in ["CREATE TABLE t(a)", fill, "UPDATE t SET a = 0 WHERE a = 20000"] {
            let drafted = draft(&mut machine, &[&batch(false, &[sql])]).unwrap();
            write(&mut machine, &drafted);
        }
        assert!(machine.cached_bytes() > 0);
        let ahead = draft(&mut machine, &[&batch(false, &[fill])]).unwrap();
        let (mut pauses, mut snapshot) = (0, None);
        let mut pause = |machine: &mut StateMachine| {
            pauses += 1;
            if pauses == 50 {
                let connection = snapshot::connect(&machine.readers().path()).unwrap();
                snapshot = Some(machine.take_snapshot(connection).unwrap());
            }
        };
        let batch = &batch(false, &["UPDATE t SET a = 2 * a"]);
        let task = Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        let requests = [super::DraftRequest::Batch(task, None, &None)];
        let (parts, _) = machine.draft_entries(&requests, false, &mut pause).unwrap();
        for drafted in [&ahead, &parts[0]] {
            assert_eq!(write(&mut machine, drafted), Written::Done);
        }
        let sum =
            |c: &rusqlite::Connection| c.query_row("SELECT sum(a) FROM t", [], |row| row.get(0));
        assert_eq!(snapshot.unwrap().read(|c| Ok(sum(c))).unwrap(), Ok(199_990_000));
        assert_eq!(machine.on_base(|c| sum(c)), Ok(800_000_000));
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
            let mut machine = open(dir.path());
            let create =
                batch(false, &["CREATE TABLE t AS SELECT value a FROM generate_series(1, 5)"]);
            let drafted = draft(&mut machine, &[&create]).unwrap();
            write(&mut machine, &drafted);
            let bulk = batch(transaction, &[sql]);
            let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
            let tasks = [&insert, &insert, &bulk, &insert, &insert]
                .map(task)
                .map(|task| super::DraftRequest::Batch(task, None, &None));
            let apply = |machine: &mut StateMachine, drafted: &Drafted| {
                assert_eq!(write(machine, drafted), Written::Done);
                let sql = "SELECT count(*) || ' ' || sum(a) FROM t";
                let summary =
                    machine.on_base(|c| c.query_row(sql, [], |row| row.get::<_, String>(0)));
                (drafted.applied.len(), summary.unwrap())
            };
            let [before, isolated] =
                &machine.draft_entries(&tasks, true, &mut |_| ()).unwrap().0[..]
            else {
                panic!("{sql}")
            };
            assert_eq!(apply(&mut machine, before), (2, "7 15".to_owned()), "{sql}");
            assert_eq!(apply(&mut machine, isolated).0, 1, "{sql}");
            let [after] = &machine.draft_entries(&tasks[3..], true, &mut |_| ()).unwrap().0[..]
            else {
                panic!("{sql}")
            };
            assert_eq!(apply(&mut machine, after), (2, expected.to_owned()), "{sql}");
        }
    }
}
