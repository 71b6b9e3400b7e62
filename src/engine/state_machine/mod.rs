//! The Raft state machine, which applies committed log entries to the database. The node's writer
//! thread owns it.
//!
//! `StateMachine` keeps the stored database, the reader pool and the undo log at the same entry.
//! This file opens them and tracks that position in the log. The leader runs SQL apart from it, in
//! a `Drafter`, which only reads the committed database.
//!
//! | file | purpose |
//! |---|---|
//! | `page_entries` | applies the entries that hold changed pages |
//! | `resize` | applies an entry that changes the page size |
//! | `replacing` | replaces the database with an uploaded file or a snapshot |
//! | `pinning` | pins snapshots of the last applied entry |
//!
//! There are two positions. The `AppliedState` describes the last applied entry, and is
//! kept in memory. The checkpoint record (`Mark`) describes the last entry that is durable in the
//! files, and later entries are applied again after a crash. An entry must never be applied while
//! that could invalidate the checkpoint record on disk.

mod page_entries;
mod pinning;
mod replacing;
mod resize;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

pub use self::page_entries::{PagesTask, Written};
pub use self::pinning::SnapshotSource;
use super::cache;
use super::export::snapshot::{Limits, OpenSnapshots};
use super::files::checkpoint::{Checkpoint, Marked};
use super::files::healing::PageSource;
use super::files::mark::AppliedState;
use super::files::recovery::{self, RecoveryError};
use super::files::wal_index;
use super::query::readers::Readers;
use super::run::connection::{self, Pragmas};
use super::run::fault::{Fault, FaultKind};
use super::run::instruction_limit::Interrupter;
use super::run::schema;
use super::sizes::DatabaseSizes;
use super::stored::{StoredDatabase, WriteBackGoal};
use super::undo_log::recorder::UndoRecorder;
use super::undo_log::{UndoLimits, UndoLog};
use super::write::base::BaseDatabase;
use super::write::drafting::DraftBase;
use crate::common::disk::durable;
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

/// Options for opening a state machine.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the database file and its checkpoint record.
    pub directory: PathBuf,
    /// Maximum number of read connections. 0 means no limit.
    pub readers_max: usize,
    /// Limits at which the oldest backup is aborted.
    pub backup_limits: Limits,
}

/// Applies committed entries to the database, exactly once and in order.
pub struct StateMachine {
    stored: StoredDatabase,
    sizes: DatabaseSizes,
    undo: UndoRecorder,
    /// The applied state, as of the last applied entry.
    state: AppliedState,
    readers: Arc<Readers>,
    /// The snapshots that running backups hold.
    snapshots: OpenSnapshots,
    interrupter: Interrupter,
}

/// Fails if SQLite finds the checkpointed database damaged. The WAL is left unchanged. Damaged
/// pages of the schema are fetched from `source`.
pub(crate) fn check_opens(marked: &Marked, source: PageSource) -> Result<(), OpenError> {
    let database = marked.database();
    wal_index::reset(&database).map_err(RecoveryError::Files)?;
    marked.sums().healer().set_source(Some(source));
    let opened = BaseDatabase::open(marked.sums()).map(drop);
    // The WAL index would hide from another program the frames that follow the checkpoint record.
    wal_index::reset(&database).map_err(RecoveryError::Files)?;
    match opened {
        Err(fault) if fault.kind == FaultKind::Damaged => Err(OpenError::Fault { database, fault }),
        // The rest of the recovery may resolve other faults, such as a full disk.
        Ok(()) | Err(_) => Ok(()),
    }
}

impl StateMachine {
    /// Recovers and opens the database, or creates an empty one.
    pub fn open(options: &Options) -> Result<Self, OpenError> {
        Self::open_examined(recovery::examine(&options.directory)?, options)
    }

    /// Completes the recovery, and opens the database.
    pub(crate) fn open_examined(marked: Marked, options: &Options) -> Result<Self, OpenError> {
        let marked = recovery::finish(marked)?;
        let mut state = marked.mark().applied_state.clone();
        // Release 0.7.0 did not record its loads.
        state.record_if_loaded();
        let (database, undo) = (marked.database(), UndoRecorder::default());
        let stored = StoredDatabase::open(marked, Arc::clone(&undo.log))
            .map_err(|fault| OpenError::Fault { database: database.clone(), fault })?;
        let readers = Arc::new(Readers::new(&database, options.readers_max));
        readers.switch_to(&database, Some(stored.base().cache.clone()));
        readers.set_foreign_keys(state.settings.foreign_keys);
        Ok(Self {
            sizes: DatabaseSizes::new(stored.base().cache.clone(), database),
            stored,
            undo,
            state,
            readers,
            snapshots: OpenSnapshots::new(options.backup_limits),
            interrupter: Interrupter::default(),
        })
    }

    /// Opens the undo log in `dir`. Call `set_undo_limits` before applying the next entry.
    pub(crate) fn open_undo_log(&mut self, dir: PathBuf) -> Arc<UndoLog> {
        let log = self.undo.open(dir, &self.state, &self.stored.base().cache);
        self.stored.set_undo_log(Arc::clone(&log));
        log
    }

    pub(crate) fn set_undo_limits(&mut self, limits: UndoLimits) {
        self.undo.set_limits(limits);
        self.align_undo_log();
    }

    /// Skips an entry that changes no data.
    ///
    /// # Panics
    /// If the entry does not directly follow the last applied one, because a gap would lose data.
    pub fn skip(&mut self, id: EntryId, stamp: Option<Stamp>) {
        self.assert_follows(id, 1);
        self.advance(id, stamp, false);
    }

    /// Like `skip`, for a read entry, whose body the undo log may keep.
    pub(crate) fn apply_read(&mut self, id: EntryId, stamp: Stamp, body: &[u8]) {
        self.undo.set_read_entry(Some(body));
        self.skip(id, Some(stamp));
        self.undo.set_read_entry(None);
    }

    /// Advances past an entry whose pages, written with `write_steps`, may differ between nodes.
    /// That ends the checksum chain.
    pub(super) fn advance_without_chain(&mut self, id: EntryId, stamp: Stamp, foreign_keys: bool) {
        (self.state.chain, self.state.settings.foreign_keys) = (None, foreign_keys);
        self.readers.set_foreign_keys(foreign_keys);
        self.advance(id, Some(stamp), true);
    }

    /// Advances the applied state and the undo log past an entry that holds no pages.
    fn advance(&mut self, id: EntryId, stamp: Option<Stamp>, changes: bool) {
        self.state.advance(id, stamp, changes);
        self.undo.begin_entries(self.state.clock);
        self.undo.note_entry(&self.state, None);
        self.align_undo_log();
    }

    fn align_undo_log(&mut self) {
        self.undo.align(&self.state, &self.stored.base().cache);
    }

    /// Asserts that `id` is exactly `offset` entries after the last applied one.
    pub(super) fn assert_follows(&self, id: EntryId, offset: u64) {
        let applied = self.state.applied.index;
        assert!(
            id.index == applied + offset,
            "entry {} cannot be applied {offset} behind entry {applied}: entries are missing",
            id.index
        );
    }

    /// Begins to write all applied entries, in slices. No flush or checkpoint may be running.
    pub(crate) fn begin_write_back(&mut self, goal: WriteBackGoal) -> Result<(), Fault> {
        self.stored.begin_write_back(goal, &self.state, &mut self.undo)
    }

    /// Copies all changes into the main file as far as readers allow, and updates the checkpoint
    /// record. Waits up to `timeout` for readers so that the WAL can restart. The record stays
    /// valid on error.
    pub fn checkpoint(&mut self, timeout: Duration) -> Result<Checkpoint, Fault> {
        self.checkpoint_with(timeout, &mut || ())
    }

    /// Like `checkpoint`. Calls `on_marked` once the checkpoint record has made the log entries
    /// unnecessary, and before the main file grows.
    pub(crate) fn checkpoint_with(
        &mut self,
        timeout: Duration,
        on_marked: &mut dyn FnMut(),
    ) -> Result<Checkpoint, Fault> {
        self.on_base(|_| Ok(()))?;
        self.undo.flush();
        self.stored.checkpoint(&self.state, timeout, on_marked)
    }

    /// Flushes the applied entries, and frees the part of the WAL file that follows them.
    pub(crate) fn trim_wal(&mut self) -> Result<(), Fault> {
        self.on_base(|_| Ok(()))?;
        self.stored.trim_wal()
    }

    /// Flushes the applied entries, and runs `work` on a connection to the database files. `work`
    /// must not write.
    pub(super) fn on_base<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T>,
    ) -> Result<T, Fault> {
        self.stored.on_files(&self.state, work)
    }

    /// Whether the schema is empty.
    pub fn is_empty(&self) -> Result<bool, Fault> {
        let (path, flags) = (self.stored.marked().database(), OpenFlags::SQLITE_OPEN_READ_ONLY);
        cache::open_connection(&self.stored.base().cache, &path, flags)
            .and_then(|reader| schema::is_empty(&reader))
            .map_err(|error| Fault::from_sqlite(&error))
    }

    /// Returns the write connection's settings.
    pub fn pragmas(&mut self) -> Result<Pragmas, Fault> {
        self.on_base(|writer| connection::pragmas(writer))
    }

    /// Lends the committed database to a draft, and lets snapshots be pinned meanwhile.
    ///
    /// Pinning in the middle of a statement is safe, because a flush only moves pages from the
    /// cache into the files without changing them, and the draft looks up each page on every read.
    pub(crate) fn split(&mut self) -> (DraftBase<'_>, SnapshotSource<'_>) {
        let (base, pins, sums) = self.stored.split(&self.state, &self.interrupter);
        let (undo, open) = (&mut self.undo, &self.snapshots);
        (base, SnapshotSource::new(base.cache, pins, sums, undo, &self.state, open))
    }

    /// The committed database, for a `Drafter` to run requests on.
    pub fn draft_base(&mut self) -> DraftBase<'_> {
        self.split().0
    }

    /// The last applied entry, to pin snapshots of.
    pub fn snapshot_source(&mut self) -> SnapshotSource<'_> {
        self.split().1
    }

    /// The last entry applied.
    pub fn applied(&self) -> EntryId {
        self.state.applied
    }

    /// The database's position in the log.
    pub fn applied_state(&self) -> &AppliedState {
        &self.state
    }

    /// For what an entry changes outside the database, such as the members or the cluster state.
    /// The position and the chain checksum must be left alone.
    pub(crate) fn applied_state_mut(&mut self) -> &mut AppliedState {
        &mut self.state
    }

    pub(crate) fn stored(&self) -> &StoredDatabase {
        &self.stored
    }

    pub(crate) fn stored_mut(&mut self) -> &mut StoredDatabase {
        &mut self.stored
    }

    pub(crate) fn sizes(&self) -> &DatabaseSizes {
        &self.sizes
    }

    pub(crate) fn sizes_mut(&mut self) -> &mut DatabaseSizes {
        &mut self.sizes
    }

    pub(crate) fn undo_recorder(&self) -> &UndoRecorder {
        &self.undo
    }

    pub(crate) fn undo_recorder_mut(&mut self) -> &mut UndoRecorder {
        &mut self.undo
    }

    pub(crate) fn undo_log(&self) -> &UndoLog {
        &self.undo.log
    }

    /// The directory of the database.
    pub fn folder(&self) -> &Path {
        self.stored.marked().folder()
    }

    /// The pool of read connections.
    pub fn readers(&self) -> Arc<Readers> {
        Arc::clone(&self.readers)
    }

    /// The registry of backups.
    pub fn snapshots(&self) -> OpenSnapshots {
        self.snapshots.clone()
    }

    /// Returns a handle that permanently interrupts the connections that run SQL in drafts.
    pub fn interrupter(&self) -> Interrupter {
        self.interrupter.clone()
    }
}

/// Why the database cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Recovery of the files failed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// SQLite cannot open the database.
    #[error("{database}: {fault}{}", remedy(.database, .fault))]
    Fault {
        /// The database file.
        database: PathBuf,
        /// The cause.
        fault: Fault,
    },
}

impl OpenError {
    /// Whether the database is damaged. An unreadable checkpoint record does not count, because a
    /// later release may have written it.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Recovery(RecoveryError::Files(error)) => durable::is_bad_block(error),
            Self::Recovery(error) => matches!(error, RecoveryError::Changed { .. }),
            Self::Fault { fault, .. } => fault.kind == FaultKind::Damaged,
        }
    }

    /// The description of the error, without the suggested remedy.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Recovery(RecoveryError::Changed { database, how }) => {
                format!("{}: {how}", database.display())
            }
            Self::Recovery(error) => error.to_string(),
            Self::Fault { database, fault } => format!("{}: {fault}", database.display()),
        }
    }
}

fn remedy(database: &Path, fault: &Fault) -> String {
    if fault.kind != FaultKind::Damaged {
        return String::new();
    }
    format!("; {}", recovery::remedy(&database.with_file_name("")))
}

#[cfg(test)]
mod tests {
    use rusqlite::ffi;

    use super::*;
    use crate::engine::legacy::SqlReplayer;
    use crate::engine::run::vfs;
    use crate::engine::write::apply::Task;
    use crate::replication::command::{Batch, Parameters, Statement};

    fn options(dir: &Path) -> Options {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        Options { directory: dir.to_owned(), readers_max: 0, backup_limits }
    }

    fn batch(sql: &str) -> Batch {
        let parameters = Parameters::Positional(Vec::new());
        let statements = vec![Statement { sql: sql.to_owned(), parameters }];
        Batch {
            statements,
            transaction: false,
            returns_rows: false,
            qualify_columns: false,
            instructions_max: 0,
        }
    }

    fn apply_all(machine: &mut StateMachine, batches: &[Batch]) -> Result<(), Fault> {
        let next = usize::try_from(machine.applied().index).unwrap();
        let tasks: Vec<Task<'_>> = (1..)
            .zip(batches)
            .skip(next)
            .map(|(index, batch)| {
                let id = EntryId { term: 1, index };
                Task { id, stamp: Stamp::default(), batch }
            })
            .collect();
        if tasks.is_empty() {
            Ok(())
        } else {
            SqlReplayer::default().apply(machine, &tasks).map(drop)
        }
    }

    /// A checkpoint may run on a full disk to free space. Its checkpoint record must match the
    /// files exactly.
    #[test]
    fn a_checkpoint_after_a_fault_never_applies_entries_twice() {
        let batches = [
            batch("CREATE TABLE t(a)"),
            batch("INSERT INTO t VALUES(1)"),
            // This runs alone, so earlier entries are committed when the last one fails.
            batch("PRAGMA user_version=7"),
            batch("INSERT INTO t VALUES(zeroblob(100000))"),
        ];
        for writes in 0..40 {
            let dir = tempfile::tempdir().unwrap();
            let mut machine = StateMachine::open(&options(dir.path())).unwrap();
            apply_all(&mut machine, &batches[..1]).unwrap();
            vfs::fail_after(writes, ffi::SQLITE_FULL);
            let faulty = apply_all(&mut machine, &batches).is_err();
            vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
            machine.checkpoint(Duration::ZERO).unwrap();
            drop(machine);

            let mut machine = StateMachine::open(&options(dir.path())).unwrap();
            while usize::try_from(machine.applied().index).unwrap() < batches.len() {
                apply_all(&mut machine, &batches).unwrap();
            }
            let sql = "SELECT count(*) FROM t";
            let rows: i64 =
                machine.on_base(|writer| writer.query_row(sql, [], |row| row.get(0))).unwrap();
            assert_eq!(rows, 2, "{writes} writes, faulty {faulty}");
        }
    }
}
