//! Keeps the undo log, which records the old form of changed pages for time travel, at the last
//! applied entry. The state machine calls these methods on the writer thread.
//!
//! When another file replaces the database (a load, or a change of the page size), the record holds
//! the pages in which the two files differ. The undo log therefore continues across any number of
//! restores, and restoring a recent point in time adds little to it.

use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{UndoKind, UndoPosition};
use super::recorder::UndoRecorder;
use super::segment_list::UndoLog;
use crate::common::os::fs::File;
use crate::engine::cache::{ReadPurpose, WriteBackCache};
use crate::engine::files::header::{DatabaseHeader, HEADER_BYTES};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::meanwhile;
use crate::engine::write::base::PENDING_BYTE;
use crate::replication::command::sender::WriteSender;
use crate::replication::command::{Command, Stamp, Work, clock_step};

/// The size of the read buffer for a new database file.
const READ_BYTES: usize = 256 << 10;

fn position(state: &AppliedState, database: &WriteBackCache) -> Option<UndoPosition> {
    let version = database.version();
    UndoPosition::new(state, u32::try_from(version.page_bytes()).ok()?, version.pages)
}

impl UndoRecorder {
    /// Opens the undo log in `dir`, and keeps the records that lead to `state`.
    pub(in crate::engine) fn open(
        &mut self,
        dir: PathBuf,
        state: &AppliedState,
        database: &WriteBackCache,
    ) -> Arc<UndoLog> {
        self.head = position(state, database);
        self.log = UndoLog::open(dir, self.head);
        Arc::clone(&self.log)
    }

    /// Aligns the undo log with the applied state. Call this after every attempt to change that
    /// state, whether or not it succeeded.
    pub(in crate::engine) fn align(&mut self, state: &AppliedState, database: &WriteBackCache) {
        if self.limits.is_on() {
            self.end_entries();
            self.continue_at(position(state, database));
        }
    }

    /// Writes out the buffered records. Call this before writing a checkpoint record (`Mark`) for
    /// the last recorded entry, because no replay will write those records again.
    pub(in crate::engine) fn flush(&mut self) {
        self.end_block();
        self.log.write_out();
    }

    /// Sets the body of the read entry that is being applied, if any. The undo log keeps that body
    /// only if it records a clock step.
    pub(in crate::engine) fn set_read_entry(&mut self, body: Option<&[u8]>) {
        self.clock_step =
            body.filter(|body| clock_step::in_entry(body).is_some()).map(<[u8]>::to_vec);
    }

    /// Records the load of `file` by the next entry. Call this before `file` replaces `database`.
    pub(in crate::engine) fn record_load(
        &mut self,
        database: &WriteBackCache,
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
        self.record_file(database, file, after, UndoKind::Load, &[&body]);
    }

    /// Records a change of the page size before it happens.
    pub(in crate::engine) fn record_resize(
        &mut self,
        database: &WriteBackCache,
        file: &Path,
        after: &AppliedState,
        body: &[&[u8]],
    ) {
        self.record_file(database, file, after, UndoKind::Resized, body);
    }

    fn record_file(
        &mut self,
        database: &WriteBackCache,
        file: &Path,
        after: &AppliedState,
        kind: UndoKind,
        body: &[&[u8]],
    ) {
        if !self.is_on() {
            return;
        }
        self.begin_entries(after.clock);
        // Limit the record, because a restore must not wait for a second copy of the old database,
        // which the `undo` command keeps anyway.
        let bytes_max = if kind == UndoKind::Load { self.limits.bytes_max } else { u64::MAX };
        match self.record_differences(database, file, bytes_max) {
            Ok(page_bytes) => self.note(after, kind, page_bytes, Some(body)),
            // If the file is then rejected as well, the undo log stays intact.
            Err(error) => log::warn!("the undo log ends when the database is replaced: {error}"),
        }
        self.end_entries();
        self.flush();
    }

    /// Records the pages in which the database differs from the file at `path`, and returns the
    /// file's page size. Fails if the record would exceed `bytes_max`.
    fn record_differences(
        &mut self,
        database: &WriteBackCache,
        path: &Path,
        bytes_max: u64,
    ) -> io::Result<u32> {
        let (file, mut head) = (File::open(path)?, [0; HEADER_BYTES]);
        file.read_exact_at(&mut head, 0)?;
        let DatabaseHeader { page_bytes, pages, .. } =
            DatabaseHeader::parse(&head).map_err(io::Error::other)?;
        let in_file = u32::try_from(file.metadata()?.len() / u64::from(page_bytes));
        let pages = pages.map_or(in_file, Ok).map_err(io::Error::other)?;
        let (version, mut file) = (database.version(), BufReader::with_capacity(READ_BYTES, file));
        let (mut old, mut new) = (vec![0; version.page_bytes()], vec![0; page_bytes as usize]);
        // Pages up to `shared` are compared with the file. With a different page size, none can be.
        let shared = if old.len() == new.len() { pages } else { 0 };
        let lost_bytes = u64::from(version.pages.saturating_sub(shared)) * old.len() as u64;
        for number in 1..=version.pages {
            if self.step_bytes().max(lost_bytes) > bytes_max {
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
            if !self.is_on() {
                break;
            } else if number <= shared {
                self.replace(number, &mut old, &mut new);
            } else {
                self.record_lost_page(number, &mut old);
            }
            meanwhile::run();
        }
        self.end_step(0, pages);
        Ok(page_bytes)
    }
}
