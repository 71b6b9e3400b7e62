//! The committed database as this node stores it: the write-back cache, SQLite's WAL, the main
//! file, and the checkpoint record (`Mark`), which names the last entry that is durable in them.
//!
//! This file opens and replaces those files, and `write_back` moves pages from one to the next.
//! The state machine decides which pages are written, and passes the applied state that they
//! belong to.

mod write_back;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;

use self::write_back::WriteBack;
pub(crate) use self::write_back::WriteBackGoal;
use super::cache::UnflushedPins;
use super::files::checkpoint::{self, Checkpoint, Marked};
use super::files::mark::{self, AppliedState};
use super::files::page_sums::PageSums;
use super::files::replace::{self, ReplaceError};
use super::files::wal;
use super::files::wal_index::WalPosition;
use super::run::fault::Fault;
use super::run::instruction_limit::Interrupter;
use super::undo_log::UndoLog;
use super::write::base::BaseDatabase;
use super::write::drafting::DraftBase;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::replication::raft::EntryId;

/// The smallest cache into which a draft may put pages. A smaller limit means that the disk is
/// nearly full, and then no page may go to the cache's temporary file before its entry is admitted.
const PREPARED_FROM_BYTES: u64 = 8 << 20;

/// Keeps the committed pages in the cache and the files, and makes them durable.
pub(crate) struct StoredDatabase {
    base: BaseDatabase,
    /// The progress of flushing the cache and of checkpoints, which run in slices between entries.
    write_back: WriteBack,
    /// The database files and their checkpoint record.
    marked: Marked,
    /// Its records must reach the disk before the checkpoint record passes their entries.
    undo_log: Arc<UndoLog>,
}

/// Opens the files of the checkpoint record, which hold the state `applied`.
fn open_base(marked: &Marked, applied: &AppliedState) -> Result<BaseDatabase, Fault> {
    let base = BaseDatabase::open(marked.sums())?;
    base.cache.publish(|version| version.last_change = applied.changed.index);
    Ok(base)
}

impl StoredDatabase {
    /// Opens recovered files.
    pub(super) fn open(marked: Marked, undo_log: Arc<UndoLog>) -> Result<Self, Fault> {
        let base = open_base(&marked, &marked.mark().applied_state)?;
        marked.sums().healer().set_source(None);
        Ok(Self { base, write_back: WriteBack::default(), marked, undo_log })
    }

    pub(super) fn set_undo_log(&mut self, undo_log: Arc<UndoLog>) {
        self.undo_log = undo_log;
    }

    pub(super) fn base(&self) -> &BaseDatabase {
        &self.base
    }

    pub(super) fn marked(&self) -> &Marked {
        &self.marked
    }

    /// Lends what a draft reads, and apart from that what pinning a snapshot needs.
    pub(super) fn split<'s>(
        &'s mut self,
        state: &'s AppliedState,
        interrupter: &'s Interrupter,
    ) -> (DraftBase<'s>, &'s mut UnflushedPins, &'s PageSums) {
        let cached_pages_max = 2 * self.cached_pages_due();
        let BaseDatabase { cache, slots, unflushed_pins, .. } = &mut self.base;
        let slots = (self.write_back.bytes_max() >= PREPARED_FROM_BYTES).then_some(&*slots);
        let folder = self.marked.folder();
        let base = DraftBase { cache, slots, cached_pages_max, folder, state, interrupter };
        (base, unflushed_pins, self.marked.sums())
    }

    /// Flushes the cache, and runs `work` on a connection to the database files. `work` must not
    /// write.
    pub(super) fn on_files<T>(
        &mut self,
        applied: &AppliedState,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T>,
    ) -> Result<T, Fault> {
        self.finish_write_back()?;
        if self.base.cache.version().cached() > 0 {
            self.flush(applied)?;
        }
        self.base.with_connection(work).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Points the checkpoint record at a loaded `file`. `old` is the checkpoint that has just
    /// ended, if the old database is to be kept. Call `reopen` afterwards.
    pub(super) fn replace(
        &mut self,
        old: Option<&Checkpoint>,
        file: &Path,
        after: AppliedState,
    ) -> Result<PathBuf, ReplaceError> {
        replace::replace(&mut self.marked, old, file, after)
    }

    /// Like `replace`, for a `file` that is the next state of the same database.
    pub(super) fn rewrite(&mut self, file: &Path, after: AppliedState) -> Result<PathBuf, Fault> {
        replace::rewrite(&mut self.marked, file, after).map_err(|error| error.fault())
    }

    /// Opens the file that the checkpoint record now refers to. `on_open` sees it before the old
    /// file is closed.
    pub(super) fn reopen(
        &mut self,
        applied: &AppliedState,
        on_open: impl FnOnce(&BaseDatabase),
    ) -> Result<(), Fault> {
        self.write_back.forget_pending_mark();
        // The checkpoint record no longer refers to the old database, so a failure here needs a
        // restart.
        let base = open_base(&self.marked, applied)
            .map_err(|fault| Fault { needs_restart: true, ..fault })?;
        on_open(&base);
        self.base = base;
        Ok(())
    }

    fn position(&self) -> Result<WalPosition, Fault> {
        self.base.cache.version().stored.position().map_err(|error| Fault::unreadable(&error))
    }

    fn frame_bytes(&self) -> u64 {
        (self.base.page_bytes() + wal::FRAME_HEADER_BYTES) as u64
    }

    /// The last entry that is durable in the database files.
    pub(crate) fn checkpointed(&self) -> EntryId {
        self.marked.mark().applied_state.applied
    }

    /// Whether the last checkpoint has copied the whole WAL.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.marked.mark().state, mark::State::Whole(_))
    }

    /// Truncates a fully checkpointed WAL to free disk space.
    pub(crate) fn shrink_wal(&mut self) -> Result<(), Fault> {
        self.finish_write_back()?;
        self.base.reserved_bytes = 0;
        self.base.with_connection(checkpoint::shrink).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Durably truncates the WAL. Returns false if it is not fully copied, or a read still uses it.
    pub(crate) fn erase_wal(&mut self) -> Result<bool, Fault> {
        self.shrink_wal()?;
        let path = wal::path_of(&self.marked.database());
        if fs::is_present(&path) {
            let synced = durable::sync_file(&path);
            synced.map_err(|error| Fault::unwritable(&error))?;
        }
        Ok(fs::metadata(&path).map_or(0, |meta| meta.len()) == 0)
    }

    /// Frees the part of the WAL file after its last commit. A failed transaction can leave so much
    /// there that no disk space remains for the checkpoint. Flush the cache first, so that it can
    /// use the space reserved for it.
    pub(super) fn trim_wal(&mut self) -> Result<(), Fault> {
        self.base.reserved_bytes = 0;
        let used = u64::from(self.position()?.frames) * self.frame_bytes();
        let trimmed = wal::trim(&wal::path_of(&self.marked.database()), used);
        trimmed.map_err(|error| Fault::unwritable(&error))
    }

    /// Bytes of the pages in the cache's temporary file. Long-running reads can keep many pages
    /// there.
    pub(crate) fn spilled_bytes(&self) -> u64 {
        self.base.slots.disk_bytes()
    }

    /// Frees the verified pages that are kept in memory, unless a read has used them since the last
    /// call.
    pub(crate) fn release_unused_pages(&self) {
        self.marked.sums().resident().release_if_unused();
    }

    /// Whether a read has found a damaged page since the last call.
    pub(crate) fn take_alarm(&self) -> bool {
        self.marked.sums().healer().take_new_damage()
    }

    /// Saves the page checksums for the next start, if the last checkpoint could not.
    pub(crate) fn save_sums(&self) {
        if !self.is_writing_back() {
            self.marked.save_sums();
        }
    }

    #[cfg(test)]
    pub(super) fn base_mut(&mut self) -> &mut BaseDatabase {
        &mut self.base
    }
}
