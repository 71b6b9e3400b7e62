//! Checkpoints: copying the WAL into the main file while keeping the checkpoint record (`Mark`)
//! accurate. That record tells crash recovery which log entry the files correspond to, and which
//! WAL frames to keep.
//!
//! No transaction may write to the WAL during a checkpoint. Crash safety depends on this order:
//!
//! 1. Read the WAL's frame count and salts, and the last applied entry.
//! 2. Sync the WAL.
//! 3. Write the record as `Draining` (the database is the main file plus those frames), with a new
//!    database checksum. The log may now drop everything before that entry.
//! 4. Copy the WAL into the main file as far as readers allow, and sync it.
//! 5. If everything was copied, sync the page checksums in `sums` and write the record as `Whole`
//!    (the WAL is not needed).
//!
//! Step 5 is needed because the next transaction restarts the WAL. A crash could then leave any mix
//! of old and unsynced frames.
//!
//! Only the copying needs SQLite, so `engine::stored` can leave all the syncs to another
//! thread.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;

use super::checksum::DatabaseChecksum;
use super::healing::Healer;
use super::mark::{AppliedState, Mark, Stamp, State};
use super::page_sums::PageSums;
use super::verify::{self, VerifiedSums};
use super::wal::{self, FrameSummary};
use super::{spare_mark, undo_checksum};
use crate::common::disk::durable;
use crate::engine::run::fault::Fault;
use crate::replication::raft::EntryId;

/// The checkpoint record as stored on disk, with its directory and the page checksums. The writer
/// thread owns this value.
#[derive(Debug)]
pub struct Marked {
    dir: PathBuf,
    mark: Mark,
    /// The checksums of the database state that `mark` describes.
    verified: VerifiedSums,
    /// Whether the directory has been synced since the WAL was created.
    is_dir_synced: bool,
}

/// A checkpoint after step 3: the record covers its frames, so they may be copied.
pub(in crate::engine) struct Draining {
    pub(in crate::engine) frames: u32,
}

/// The result of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that is durable in the database files.
    pub compacted_to: EntryId,
    /// Whether the whole WAL was copied. If a reader prevented that, the next checkpoint resumes.
    pub complete: bool,
    /// Frames in the WAL when the checkpoint began.
    pub frames: u32,
    /// Frames copied into the main file so far.
    pub copied: u32,
}

/// Why a checkpoint failed.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// A sync failed, so the kernel may have dropped the pages. The process must exit.
    #[error("disk I/O error in the sync of a checkpoint: {0}")]
    Sync(io::Error),
    /// SQLite failed, for example on a full disk. The checkpoint record on disk is valid. Retry
    /// later.
    #[error("cannot checkpoint: {0}")]
    Database(rusqlite::Error),
    /// The WAL was copied, but the checkpoint record could not be updated. No transaction may begin
    /// until a checkpoint has succeeded.
    #[error("cannot write the mark file after a checkpoint: {0}")]
    Unmarked(io::Error),
    /// WAL frames are corrupt. The process must exit. The next start rebuilds them from the log.
    #[error("the WAL is corrupt: {0}")]
    Damaged(io::Error),
    /// Writing the checkpoint record or reading a file failed. Retry later.
    #[error("cannot checkpoint: {0}")]
    Files(io::Error),
}

impl Marked {
    /// Wraps the checkpoint record that recovery found, and loads the page checksums.
    pub fn new(dir: PathBuf, mark: Mark) -> Self {
        let checksum = Mark::read_with_checksum(&dir).ok().and_then(|(_, checksum)| checksum);
        Self::with_checksum(dir, mark, checksum)
    }

    /// Like `new`, for a record that may not be on disk yet.
    pub(super) fn with_checksum(
        dir: PathBuf,
        mark: Mark,
        checksum: Option<DatabaseChecksum>,
    ) -> Self {
        let verified = verify::load_sums(&dir, &mark, checksum, Healer::default());
        Self { dir, mark, verified, is_dir_synced: false }
    }

    /// Returns a copy for a thread that writes the next record. The copy must replace `self`
    /// afterwards.
    pub(in crate::engine) fn duplicate(&self) -> Self {
        let (dir, mark, verified) = (self.dir.clone(), self.mark.clone(), self.verified.clone());
        Self { dir, mark, verified, ..*self }
    }

    pub(super) const fn verified(&self) -> &VerifiedSums {
        &self.verified
    }

    /// Whether the pages contradict the record's database checksum, with no page checksum to show
    /// which page is damaged.
    pub(crate) fn is_unverified(&self) -> bool {
        self.sums().is_unverified()
    }

    /// The checksums of the database's pages.
    pub(in crate::engine) fn sums(&self) -> &PageSums {
        &self.verified.sums
    }

    /// Saves the page checksums. If that fails, the next start computes them.
    pub(in crate::engine) fn save_sums(&self) {
        if let Err(error) = self.sums().save() {
            log::warn!("cannot save the checksums of the pages: {error}");
        }
    }

    /// Saves the database checksum, so that this file can still be verified after a load has
    /// replaced it.
    pub(super) fn save_undo_checksum(&self) -> io::Result<()> {
        let page_bytes = self.sums().page_bytes();
        undo_checksum::write(&self.dir, &self.mark.database, page_bytes, self.verified.checksum)
    }

    /// Whether the closed database `file` has the checksum of the database that the checkpoint
    /// record describes. False if the file cannot be read.
    pub(super) fn has_same_pages_as(&self, file: &Path) -> bool {
        let checksum = DatabaseChecksum::compute(file, |_, _| ());
        checksum.is_ok_and(|checksum| checksum == Some(self.verified.checksum))
    }

    /// The checkpoint record as stored on disk.
    pub fn mark(&self) -> &Mark {
        &self.mark
    }

    /// The directory of the checkpoint record and the database.
    pub fn folder(&self) -> &Path {
        &self.dir
    }

    /// The path of the database file.
    pub fn database(&self) -> PathBuf {
        self.mark.path(&self.dir)
    }

    /// Replaces the checkpoint record on disk. On error, the record in memory is unchanged. If
    /// `mark` names another database file, that file is read and must not be open yet.
    pub fn replace(&mut self, mark: Mark) -> io::Result<()> {
        if mark.database == self.mark.database {
            return self.replace_with_checksum(mark, self.verified.checksum);
        }
        // If writing the record fails, the old file's page checksums are lost, and the next start
        // recomputes them.
        let verified = verify::load_sums(&self.dir, &mark, None, self.sums().healer().clone());
        if verified.sums.is_unverified() {
            return Err(io::Error::other(format!("{} cannot be read", mark.database)));
        }
        self.replace_with_checksum(mark, verified.checksum)?;
        (self.verified, self.is_dir_synced) = (verified, false);
        Ok(())
    }

    fn replace_with_checksum(&mut self, mark: Mark, checksum: DatabaseChecksum) -> io::Result<()> {
        mark.write_with_checksum(&self.dir, Some(checksum))?;
        (self.mark, self.verified.checksum) = (mark, checksum);
        Ok(())
    }

    /// Checkpoints everything that the writer has committed. `applied_state` is the applied state
    /// after those commits.
    ///
    /// Waits up to `timeout` for older readers, so that the WAL can restart even if reads overlap.
    ///
    /// # Errors
    /// Some variants require the process to exit, and one forbids new transactions.
    pub fn checkpoint(
        &mut self,
        writer: &mut Connection,
        applied_state: &AppliedState,
        timeout: Duration,
    ) -> Result<Checkpoint, CheckpointError> {
        self.checkpoint_with(writer, applied_state, &mut || Some(timeout))
    }

    /// Like `checkpoint`, but calls `on_marked` between steps 3 and 4. The callback returns the
    /// timeout, or `None` to copy nothing.
    pub(in crate::engine) fn checkpoint_with(
        &mut self,
        writer: &mut Connection,
        applied_state: &AppliedState,
        on_marked: &mut dyn FnMut() -> Option<Duration>,
    ) -> Result<Checkpoint, CheckpointError> {
        let (frames, copied) = count(writer).map_err(CheckpointError::Database)?;
        let draining = self.begin(applied_state, (frames, copied))?;
        let timeout = if frames > copied { on_marked() } else { None };
        let copied = timeout.map_or(Ok(copied), |timeout| copy(writer, timeout));
        self.end(applied_state, &draining, copied)
    }

    /// Performs steps 2 and 3 for a WAL of `frames` frames, of which `copied` are already in the
    /// main file.
    pub(in crate::engine) fn begin(
        &mut self,
        applied_state: &AppliedState,
        (frames, copied): (u32, u32),
    ) -> Result<Draining, CheckpointError> {
        if frames == copied {
            return Ok(Draining { frames });
        }
        let path = wal::path_of(&self.database());
        let header = wal::header(&path).map_err(CheckpointError::Files)?;
        let invalid = || io::Error::other(format!("{}: missing or invalid WAL", path.display()));
        let header = header.ok_or_else(invalid).map_err(CheckpointError::Files)?;
        durable::sync_file(&path).map_err(CheckpointError::Sync)?;
        if !self.is_dir_synced {
            // Otherwise a power cut could keep the checkpoint record but lose the WAL that it
            // refers to.
            durable::sync_folder_of(&path).map_err(CheckpointError::Sync)?;
            self.is_dir_synced = true;
        }
        // Verify the frames before the record covers them, while a restart can still rebuild them
        // from the log.
        let sums = self.sums();
        // Compare with the checksums taken at write time too, because SQLite may have recomputed
        // its own from the data on disk.
        let is_as_written = |frame, id, _: &[u8]| {
            sums.in_wal(header.salt_bytes(), frame).is_none_or(|expected| expected == id)
        };
        let written = wal::read_frames(&path, &header, copied..frames, is_as_written);
        let written = written.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => CheckpointError::Damaged(error),
            _ => CheckpointError::Files(error),
        })?;
        let state = State::Draining { frames, salts: header.salts };
        let checksum = self.checksum_after(&written);
        checksum
            .and_then(|checksum| self.write_state(applied_state, state, checksum))
            .map_err(CheckpointError::Files)?;
        self.verified.marked.add(written);
        Ok(Draining { frames })
    }

    /// Finishes a checkpoint. `copied` is the number of frames that step 4 has copied and synced.
    /// If that is all of them, this performs step 5.
    pub(in crate::engine) fn end(
        &mut self,
        applied_state: &AppliedState,
        &Draining { frames }: &Draining,
        copied: rusqlite::Result<u32>,
    ) -> Result<Checkpoint, CheckpointError> {
        let copied = copied.map_err(CheckpointError::Database)?;
        if copied == frames {
            self.write_whole(applied_state).map_err(CheckpointError::Unmarked)?;
        }
        let complete = frames == copied;
        Ok(Checkpoint { compacted_to: applied_state.applied, complete, frames, copied })
    }

    /// The database checksum after applying `written` to the state in the checkpoint record.
    fn checksum_after(&self, written: &FrameSummary) -> io::Result<DatabaseChecksum> {
        let VerifiedSums { sums, checksum, marked } = &self.verified;
        debug_assert_eq!(sums.database(), self.database(), "the checksums are of the marked file");
        let sum_of = |page| marked.sum_of(page).map_or_else(|| sums.known().main.get(page), Ok);
        checksum.after((marked.database_pages, sums.page_bytes()), sum_of, written)
    }

    /// Records in `mark.spare` that the WAL's last commit left the database at `applied_state`.
    /// `pages` lists the pages in the WAL, sorted, each with its checksum.
    pub(in crate::engine) fn record_commit(
        &self,
        applied_state: &AppliedState,
        (pages, database_pages): (Vec<(u32, u32)>, u32),
    ) {
        if let Ok(checksum) = self.checksum_after(&FrameSummary { pages, database_pages }) {
            let mut mark = Mark { applied_state: applied_state.clone(), ..self.mark.clone() };
            mark.applied_state.shorten_cluster_state(&self.mark.applied_state);
            mark.applied_state.shorten_history(&self.mark.applied_state);
            spare_mark::append(&self.dir, &mark.to_text(Some(checksum)));
        }
    }

    /// Writes the `Whole` record if a failed checkpoint had already copied everything. No
    /// transaction may begin before this succeeds, because it would restart the WAL.
    pub fn mark_if_copied(
        &mut self,
        writer: &Connection,
        applied_state: &AppliedState,
    ) -> Result<(), CheckpointError> {
        let (frames, copied) = count(writer).map_err(CheckpointError::Database)?;
        if frames > copied {
            return Ok(());
        }
        self.write_whole(applied_state).map_err(CheckpointError::Unmarked)
    }

    /// Performs step 5, once the main file holds all frames.
    fn write_whole(&mut self, applied_state: &AppliedState) -> io::Result<()> {
        if let State::Draining { .. } = self.mark.state {
            self.verified.sums.record_checkpointed(&self.verified.marked)?;
            self.verified.marked.pages = Vec::new();
            self.save_sums();
        }
        let stamp = Stamp::of(&self.database())?;
        self.write_state(applied_state, State::Whole(stamp), self.verified.checksum)
    }

    /// Writes the checkpoint record with these values, unless `applied_state` and `state` are
    /// unchanged.
    fn write_state(
        &mut self,
        applied_state: &AppliedState,
        state: State,
        checksum: DatabaseChecksum,
    ) -> io::Result<()> {
        let mark = Mark { applied_state: applied_state.clone(), state, ..self.mark.clone() };
        if mark == self.mark { Ok(()) } else { self.replace_with_checksum(mark, checksum) }
    }
}

/// Returns the number of WAL frames and how many are already copied. Changes nothing.
pub fn count(connection: &Connection) -> rusqlite::Result<(u32, u32)> {
    run(connection, "PRAGMA main.wal_checkpoint(NOOP)")
}

/// Copies WAL frames without a sync, and returns how many the main file holds.
pub(in crate::engine) fn copy_unsynced(writer: &Connection) -> rusqlite::Result<u32> {
    run(writer, "PRAGMA main.wal_checkpoint(PASSIVE)").map(|(_, copied)| copied)
}

/// Copies WAL frames with syncing on, and returns how many the main file holds.
fn copy(writer: &mut Connection, timeout: Duration) -> rusqlite::Result<u32> {
    writer.pragma_update(None, "synchronous", "NORMAL")?;
    let result = if timeout.is_zero() {
        run(writer, "PRAGMA main.wal_checkpoint(PASSIVE)")
    } else {
        writer.busy_timeout(timeout)?;
        let result = run(writer, "PRAGMA main.wal_checkpoint(RESTART)");
        writer.busy_timeout(Duration::ZERO)?;
        result
    };
    writer.pragma_update(None, "synchronous", "OFF")?;
    result.map(|(_, copied)| copied)
}

/// Truncates the WAL if it is fully copied and has no readers. The checkpoint record is `Whole` by
/// then, so recovery does not need the WAL.
pub(in crate::engine) fn shrink(writer: &mut Connection) -> rusqlite::Result<()> {
    let (frames, copied) = count(writer)?;
    if frames == copied {
        run(writer, "PRAGMA main.wal_checkpoint(TRUNCATE)").map(drop)
    } else {
        Ok(())
    }
}

/// Runs a `wal_checkpoint` pragma. Returns the number of WAL frames and how many are copied.
fn run(connection: &Connection, pragma: &str) -> rusqlite::Result<(u32, u32)> {
    let (frames, copied): (i64, i64) =
        connection.query_row(pragma, [], |row| Ok((row.get(1)?, row.get(2)?)))?;
    // SQLite returns -1 if there is no WAL.
    Ok((u32::try_from(frames).unwrap_or(0), u32::try_from(copied).unwrap_or(0)))
}

impl CheckpointError {
    /// Converts the error into a fault for the writer.
    pub(in crate::engine) fn fault(&self) -> Fault {
        match self {
            Self::Sync(_) | Self::Damaged(_) => Fault::fatal(self.to_string()),
            Self::Database(cause) => Fault::from_sqlite(cause),
            Self::Unmarked(cause) | Self::Files(cause) => {
                Fault { message: self.to_string(), ..Fault::unwritable(cause) }
            }
        }
    }
}
