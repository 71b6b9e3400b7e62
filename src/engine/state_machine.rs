//! The Raft state machine, which applies committed log entries to the database. The node's writer
//! thread owns it.
//!
//! `StateMachine` ties together the committed database, the draft (the copy-on-write overlay in
//! which the leader runs SQL), the reader pool and the undo log. This file opens the database,
//! replaces it with an uploaded file or a snapshot, and tracks its position in the log. Further
//! methods are in `engine::write`, `engine::write_back` and `engine::sizes`.
//!
//! There are two positions. The `AppliedState` describes the last applied entry, and is
//! kept in memory. The checkpoint record (`Mark`) describes the last entry that is durable in the
//! files, and later entries are applied again after a crash. An entry must never be applied while
//! that could invalidate the checkpoint record on disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use super::cache;
use super::capture::Wanted;
use super::check::load::LoadError;
use super::check::scrub::Slice;
use super::export::snapshot::{Limits, OpenSnapshots, Snapshot, SnapshotConnection};
use super::files::checkpoint::{Checkpoint, Marked};
use super::files::healing::PageSource;
use super::files::mark::AppliedState;
use super::files::recovery::{self, RecoveryError};
use super::files::replace::{self, ReplaceError};
use super::files::wal_index;
use super::query::readers::Readers;
use super::run::connection::{self, Pragmas};
use super::run::fault::{Fault, FaultKind};
use super::run::instruction_limit::Interrupter;
use super::run::schema;
use super::undo_log::recorder::UndoRecorder;
use super::write::base::BaseDatabase;
use super::write::changes::ChainChecksum;
use super::write::draft::SpillCounter;
use super::write::drafting::OpenDraft;
use super::write_back::WriteBack;
use crate::common::disk::durable;
use crate::common::os;
use crate::replication::command::Stamp;
use crate::replication::command::sender::WriteSender;
use crate::replication::raft::EntryId;

/// How long the checkpoint before a replacement waits for readers. If it cannot finish, the old
/// database is kept for `quorlite undo` together with its WAL. A longer wait would stall writes.
const UNDO_TIMEOUT: Duration = Duration::from_millis(50);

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

/// The size of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wal {
    /// Bytes in use. This grows until the WAL restarts.
    pub bytes: u64,
    /// Bytes not yet copied into the main file.
    pub to_copy: u64,
}

/// A database and its position in the log.
pub struct StateMachine {
    /// The committed database.
    pub(super) base: BaseDatabase,
    /// The progress of flushing the cache and of checkpoints, which run in slices between entries.
    pub(super) write_back: WriteBack,
    pub(super) undo: UndoRecorder,
    /// The draft in which SQL runs, created on demand.
    pub(super) drafting: Option<OpenDraft>,
    /// The changes that drafts record for change data capture.
    pub(super) capture_options: Option<Wanted>,
    pub(super) spills: SpillCounter,
    /// The database files and their checkpoint record.
    pub(super) marked: Marked,
    /// The applied state, as of the last applied entry.
    pub(super) state: AppliedState,
    pub(super) readers: Arc<Readers>,
    /// The snapshots that running backups hold.
    pub(super) snapshots: OpenSnapshots,
    pub(super) interrupter: Interrupter,
    /// Disk space that the node can free for a checkpoint.
    pub(super) freeable_bytes: u64,
}

impl StateMachine {
    /// Recovers and opens the database, or creates an empty one.
    pub fn open(options: &Options) -> Result<Self, OpenError> {
        Self::open_examined(recovery::examine(&options.directory)?, options)
    }

    /// Fails if SQLite finds the checkpointed database damaged. The WAL is left unchanged. Damaged
    /// pages of the schema are fetched from `source`.
    pub(crate) fn check_opens(marked: &Marked, source: PageSource) -> Result<(), OpenError> {
        let database = marked.database();
        wal_index::reset(&database).map_err(RecoveryError::Files)?;
        marked.sums().healer().set_source(Some(source));
        let opened = BaseDatabase::open(marked.sums()).map(drop);
        // The WAL index would hide from another program the frames that follow the checkpoint
        // record.
        wal_index::reset(&database).map_err(RecoveryError::Files)?;
        match opened {
            Err(fault) if fault.kind == FaultKind::Damaged => {
                Err(OpenError::Fault { database, fault })
            }
            // The rest of the recovery may resolve other faults, such as a full disk.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Completes the recovery, and opens the database.
    pub(crate) fn open_examined(marked: Marked, options: &Options) -> Result<Self, OpenError> {
        let marked = recovery::finish(marked)?;
        let mut state = marked.mark().applied_state.clone();
        // Release 0.7.0 did not record its loads.
        state.record_if_loaded();
        let database = marked.database();
        let base = BaseDatabase::open(marked.sums())
            .map_err(|fault| OpenError::Fault { database: database.clone(), fault })?;
        base.cache.publish(|version| version.last_change = state.changed.index);
        marked.sums().healer().set_source(None);
        let readers = Arc::new(Readers::new(&database, options.readers_max));
        readers.switch_to(&database, Some(base.cache.clone()));
        readers.set_foreign_keys(state.settings.foreign_keys);
        Ok(Self {
            base,
            write_back: WriteBack::default(),
            undo: UndoRecorder::default(),
            drafting: None,
            capture_options: None,
            spills: SpillCounter::default(),
            marked,
            state,
            readers,
            snapshots: OpenSnapshots::new(options.backup_limits),
            interrupter: Interrupter::default(),
            freeable_bytes: 0,
        })
    }

    /// Whether the schema is empty.
    pub fn is_empty(&mut self) -> Result<bool, Fault> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
        let reader = cache::open_connection(&self.base.cache, &self.marked.database(), flags);
        reader
            .and_then(|reader| schema::is_empty(&reader))
            .map_err(|error| Fault::from_sqlite(&error))
    }

    /// Replaces the database with `file`. The inner error means that every node rejects the file.
    ///
    /// # Errors
    /// A local fault. The old database is still in place, unless the fault needs a restart.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn replace(
        &mut self,
        id: EntryId,
        stamp: Stamp,
        file: &Path,
    ) -> Result<Result<(), String>, Fault> {
        self.replace_next(self.state_after(id, stamp), stamp, file, &WriteSender::default())
    }

    /// Like `replace`, but accepts the applied state `after` the entry, which must be the next one.
    pub(crate) fn replace_next(
        &mut self,
        after: AppliedState,
        stamp: Stamp,
        file: &Path,
        sender: &WriteSender,
    ) -> Result<Result<(), String>, Fault> {
        let id = after.applied;
        self.assert_follows(id, 1);
        let replaced = self.replace_as(after, file, sender)?;
        if replaced.is_err() {
            self.advance(id, Some(stamp), false);
        }
        Ok(replaced.map_err(|error| error.to_string()))
    }

    /// Like `replace`, for an entry that may lie any number of entries ahead. A rejected file
    /// leaves the position in the log unchanged.
    pub(crate) fn replace_as(
        &mut self,
        mut after: AppliedState,
        file: &Path,
        sender: &WriteSender,
    ) -> Result<Result<(), LoadError>, Fault> {
        // All nodes now have identical files, so a new checksum chain can start.
        after.chain = Some(ChainChecksum::begun_by(after.applied).0);
        after.record_if_loaded();
        let old = self.checkpoint(UNDO_TIMEOUT)?;
        self.record_load(file, &after, sender);
        let replaced = replace::replace(&mut self.marked, Some(&old), file, after.clone());
        if replaced.is_err() && self.undo.is_on() {
            self.align_undo_log();
        }
        match replaced {
            Ok(path) => self.switch_to(&path, after).map(Ok),
            Err(ReplaceError::Unusable(error)) => Ok(Err(error)),
            Err(error) => Err(error.fault()),
        }
    }

    /// The applied state after an entry that changes data.
    pub(crate) fn state_after(&self, id: EntryId, stamp: Stamp) -> AppliedState {
        self.state.clone().after_change(id, stamp)
    }

    /// Installs a snapshot of another node's database and deletes the outdated local one.
    ///
    /// # Errors
    /// Unless the fault needs a restart, the old database is in place and the caller may retry.
    pub fn install(&mut self, file: &Path, state: AppliedState) -> Result<(), Fault> {
        self.cut_write_back()?;
        // Save the undo log, which stays valid if the snapshot is a repair at the same entry.
        self.flush_undo_log();
        let replaced = replace::replace(&mut self.marked, None, file, state.clone());
        let path = replaced.map_err(|error| {
            let fault = error.fault();
            Fault { needs_restart: fault.needs_restart || !replace::abandon(&self.marked), ..fault }
        })?;
        self.switch_to(&path, state)
    }

    /// Switches to the file that the checkpoint record now refers to.
    pub(super) fn switch_to(&mut self, path: &Path, state: AppliedState) -> Result<(), Fault> {
        (self.state, self.drafting, self.write_back.pending_mark) = (state, None, None);
        // The checkpoint record no longer refers to the old database, so a failure here needs a
        // restart.
        let base = BaseDatabase::open(self.marked.sums())
            .map_err(|fault| Fault { needs_restart: true, ..fault })?;
        base.cache.publish(|version| version.last_change = self.state.changed.index);
        self.readers.switch_to(path, Some(base.cache.clone()));
        self.base = base;
        self.align_undo_log();
        self.readers.set_foreign_keys(self.state.settings.foreign_keys);
        Ok(())
    }

    /// Skips an entry that changes no data.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn skip(&mut self, id: EntryId, stamp: Option<Stamp>) {
        self.assert_follows(id, 1);
        self.advance(id, stamp, false);
    }

    /// Sets the membership as of the next entry.
    pub fn set_membership(&mut self, membership: &str) {
        self.state.set_membership(membership);
    }

    /// Records the id of the leadership that starts with the next entry.
    pub(crate) fn begin_leadership(
        &mut self,
        noop: EntryId,
        leadership: crate::replication::raft::LeadershipId,
    ) {
        self.state.begin_leadership(noop, leadership);
    }

    pub(crate) fn change_cluster_state(&mut self, change: crate::common::settings::StateChange) {
        self.state.change_cluster_state(change);
    }

    /// Records that the log has reached the database's position, so it needs no reset.
    pub fn note_log_begun(&mut self) {
        self.state.begins_log = false;
    }

    /// Copies all changes into the main file as far as readers allow, and updates the checkpoint
    /// record. Waits up to `timeout` for readers so that the WAL can restart. The record stays
    /// valid on error.
    pub fn checkpoint(&mut self, timeout: Duration) -> Result<Checkpoint, Fault> {
        self.checkpoint_with(timeout, &mut || ())
    }

    /// Opens a snapshot at the last applied entry, without waiting for a flush or a checkpoint.
    pub fn take_snapshot(&mut self, connection: SnapshotConnection) -> Result<Snapshot, Fault> {
        // Historical states are built from a snapshot and the undo log, so write out the pending
        // undo records.
        self.undo.end_block();
        Ok(self.pin_version(connection))
    }

    /// Like `pin`, but for one slice of a corruption scan.
    pub fn take_slice(&mut self, connection: SnapshotConnection) -> Result<Slice, Fault> {
        Ok(Slice::new(self.pin_version(connection), self.marked.sums().clone()))
    }

    fn pin_version(&mut self, connection: SnapshotConnection) -> Snapshot {
        let version = self.base.unflushed_pins.pin(self.base.cache.version());
        connection.pin_version(version, self.state.clone(), &self.snapshots)
    }

    /// Whether a read has found a damaged page since the last call.
    pub fn take_alarm(&self) -> bool {
        self.marked.sums().healer().take_new_damage()
    }

    /// Saves the page checksums for the next start, if the last checkpoint could not.
    pub fn save_sums(&self) {
        if !self.is_writing_back() {
            self.marked.save_sums();
        }
    }

    /// The last entry applied.
    pub fn applied(&self) -> EntryId {
        self.state.applied
    }

    /// The database's position in the log.
    pub fn applied_state(&self) -> &AppliedState {
        &self.state
    }

    /// Returns the write connection's settings.
    pub fn pragmas(&mut self) -> Result<Pragmas, Fault> {
        self.on_base(|writer| connection::pragmas(writer))
    }

    /// The directory of the database.
    pub fn folder(&self) -> &Path {
        self.marked.folder()
    }

    /// The pool of read connections.
    pub fn readers(&self) -> Arc<Readers> {
        Arc::clone(&self.readers)
    }

    /// The registry of backups.
    pub fn snapshots(&self) -> OpenSnapshots {
        self.snapshots.clone()
    }

    /// Aborts the oldest backup if it exceeds a limit.
    pub fn end_costly_backups(&self, wal_bytes: u64) {
        // If free space is unknown, assume there is enough.
        self.limit_backups(wal_bytes, os::free_bytes(self.marked.folder()).unwrap_or(u64::MAX));
    }

    pub(crate) fn limit_backups(&self, wal_bytes: u64, free_bytes: u64) {
        if let Some(breach) = self.snapshots.enforce(wal_bytes, free_bytes) {
            log::warn!("the oldest copy that is being sent was cancelled: {breach}");
        }
    }

    /// Returns a handle that permanently interrupts the write connection.
    pub fn interrupter(&self) -> Interrupter {
        self.interrupter.clone()
    }

    /// Flushes the cache, and runs `work` on a connection to the database files. `work` must not
    /// write.
    pub(super) fn on_base<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T>,
    ) -> Result<T, Fault> {
        self.finish_write_back()?;
        if self.cached_bytes() > 0 {
            self.flush()?;
        }
        self.base.with_connection(work).map_err(|error| Fault::from_sqlite(&error))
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

    /// Advances the applied state and the undo log past an entry that holds no pages.
    pub(super) fn advance(&mut self, id: EntryId, stamp: Option<Stamp>, changes: bool) {
        self.state.advance(id, stamp, changes);
        self.undo.begin_entries(self.state.clock);
        self.undo.note_entry(&self.state, None);
        self.align_undo_log();
    }
}

impl AppliedState {
    /// Advances to the entry `id`. `changes` is whether that entry changes data.
    pub(crate) fn advance(&mut self, id: EntryId, stamp: Option<Stamp>, changes: bool) {
        self.applied = id;
        if changes {
            self.record_change(id, stamp.map_or(0, |stamp| stamp.seed));
        }
        if let Some(stamp) = stamp {
            // Follow the leader's clock, which may be set back.
            self.clock = stamp.unix_milliseconds;
        }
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
        if tasks.is_empty() { Ok(()) } else { machine.apply(&tasks).map(drop) }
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
