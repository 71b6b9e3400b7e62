//! The state machine's side of the undo log, which records the old form of changed pages for time
//! travel. These methods run on the writer thread, and keep the undo log at the last applied entry.
//!
//! When another file replaces the database (a load, or a change of the page size), the record holds
//! the pages in which the two files differ. The undo log therefore continues across any number of
//! restores, and restoring a recent point in time adds little to it.

use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{UndoKind, UndoPosition};
use super::retention::UndoLimits;
use super::segment_list::UndoLog;
use crate::common::os::fs::File;
use crate::engine::cache::ReadPurpose;
use crate::engine::files::header::{DatabaseHeader, HEADER_BYTES};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::meanwhile;
use crate::engine::state_machine::StateMachine;
use crate::engine::write::base::PENDING_BYTE;
use crate::replication::command::sender::WriteSender;
use crate::replication::command::{Command, Stamp, Work, clock_step};
use crate::replication::raft::EntryId;

/// The size of the read buffer for a new database file.
const READ_BYTES: usize = 256 << 10;

impl StateMachine {
    /// Opens the undo log in `dir`. Call `set_undo_limits` before applying the next entry.
    pub(crate) fn open_undo_log(&mut self, dir: PathBuf) -> Arc<UndoLog> {
        self.undo.head = self.undo_position();
        self.undo.log = UndoLog::open(dir, self.undo.head);
        Arc::clone(&self.undo.log)
    }

    pub(crate) fn undo_log(&self) -> &UndoLog {
        &self.undo.log
    }

    pub(crate) fn set_undo_limits(&mut self, limits: UndoLimits) {
        self.undo.set_limits(limits);
        self.align_undo_log();
    }

    pub(crate) fn expire_undo_log(&mut self) {
        self.undo.expire();
    }

    /// Deletes the whole undo log to free its disk space. The next entry is not recorded, because
    /// it may need that space.
    pub(crate) fn discard_undo_log(&mut self) {
        self.undo.stop();
    }

    fn undo_position(&self) -> Option<UndoPosition> {
        let page_bytes = u32::try_from(self.base.page_bytes()).ok()?;
        UndoPosition::new(&self.state, page_bytes, self.base.cache.version().pages)
    }

    /// Aligns the undo log with the applied state. Call this after every attempt to change that
    /// state, whether or not it succeeded.
    pub(in crate::engine) fn align_undo_log(&mut self) {
        if self.undo.limits.is_on() {
            self.undo.end_entries();
            self.undo.continue_at(self.undo_position());
        }
    }

    /// Writes out the buffered records. Call this before writing a checkpoint record (`Mark`) for
    /// the last recorded entry, because no replay will write those records again.
    pub(in crate::engine) fn flush_undo_log(&mut self) {
        self.undo.end_block();
        self.undo.log.write_out();
    }

    /// Applies a read entry, which changes no data. The undo log keeps the entry's body only if the
    /// body records a clock step.
    pub(crate) fn apply_read(&mut self, id: EntryId, stamp: Stamp, body: &[u8]) {
        self.undo.clock_step = clock_step::in_entry(body).map(|_| body.to_vec());
        self.skip(id, Some(stamp));
        self.undo.clock_step = None;
    }

    /// Records the load of `file`. Call this before `file` replaces the database.
    pub(in crate::engine) fn record_load(
        &mut self,
        file: &Path,
        after: &AppliedState,
        sender: &WriteSender,
    ) {
        let (unix_milliseconds, seed) = (after.clock, after.changed_seed);
        let stamp = Stamp { unix_milliseconds, seed, database_blocks_max: 0 };
        // The body only describes the load in the history, so the file's digest is a placeholder.
        let work = Work::Load { sha256: "0".repeat(64), only_if_empty: false };
        let mut body = Command { stamp, work }.encode(b"");
        Command::set_load_sender(&mut body, sender);
        self.record_file(file, after, UndoKind::Load, &[&body]);
    }

    /// Records a change of the page size before it happens.
    pub(in crate::engine) fn record_resize(
        &mut self,
        file: &Path,
        after: &AppliedState,
        body: &[&[u8]],
    ) {
        self.record_file(file, after, UndoKind::Resized, body);
    }

    fn record_file(&mut self, file: &Path, after: &AppliedState, kind: UndoKind, body: &[&[u8]]) {
        if !self.undo.is_on() || after.applied.index != self.state.applied.index + 1 {
            return;
        }
        self.undo.begin_entries(after.clock);
        // Limit the record, because a restore must not wait for a second copy of the old database,
        // which the `undo` command keeps anyway.
        let bytes_max = if kind == UndoKind::Load { self.undo.limits.bytes_max } else { u64::MAX };
        match self.record_differences(file, bytes_max) {
            Ok(page_bytes) => self.undo.note(after, kind, page_bytes, Some(body)),
            // If the file is then rejected as well, the undo log stays intact.
            Err(error) => log::warn!("the undo log ends when the database is replaced: {error}"),
        }
        self.undo.end_entries();
        self.flush_undo_log();
    }

    /// Records the pages in which the database differs from the file at `path`, and returns the
    /// file's page size. Fails if the record would exceed `bytes_max`.
    fn record_differences(&mut self, path: &Path, bytes_max: u64) -> io::Result<u32> {
        let (file, mut head) = (File::open(path)?, [0; HEADER_BYTES]);
        file.read_exact_at(&mut head, 0)?;
        let DatabaseHeader { page_bytes, pages, .. } =
            DatabaseHeader::parse(&head).map_err(io::Error::other)?;
        let in_file = u32::try_from(file.metadata()?.len() / u64::from(page_bytes));
        let pages = pages.map_or(in_file, Ok).map_err(io::Error::other)?;
        let (version, mut file) =
            (self.base.cache.version(), BufReader::with_capacity(READ_BYTES, file));
        let (mut old, mut new) = (vec![0; version.page_bytes()], vec![0; page_bytes as usize]);
        // Pages up to `shared` are compared with the file. With a different page size, none can be.
        let shared = if old.len() == new.len() { pages } else { 0 };
        let lost_bytes = u64::from(version.pages.saturating_sub(shared)) * old.len() as u64;
        for number in 1..=version.pages {
            if self.undo.step_bytes().max(lost_bytes) > bytes_max {
                return Err(io::Error::other(format!("more than {bytes_max} bytes differ")));
            }
            if number <= shared {
                file.read_exact(&mut new)?;
            }
            if number as usize == PENDING_BYTE / old.len() + 1 {
                old.fill(0);
                new.fill(0);
            } else {
                version.read_for(ReadPurpose::Change, number, &mut old)?;
            }
            if !self.undo.is_on() {
                break;
            } else if number <= shared {
                self.undo.replace(number, &mut old, &mut new);
            } else {
                self.undo.record_lost_page(number, &mut old);
            }
            meanwhile::run();
        }
        self.undo.end_step(0, pages);
        Ok(page_bytes)
    }
}
