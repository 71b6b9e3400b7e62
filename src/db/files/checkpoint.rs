//! Checkpoints: copying the WAL into the main file while keeping the mark accurate.
//!
//! No transaction may write the WAL during a checkpoint. Crash safety depends on this order:
//!
//! 1. Record the WAL's frame count and salts, and the last applied entry.
//! 2. Sync the WAL.
//! 3. Write the mark as `Draining`, with a new seal. The log may now drop all before that entry.
//! 4. Copy the WAL into the main file as far as readers allow, sync it, and update `sums`.
//! 5. If everything was copied, write the mark as `Whole`.
//!
//! Step 5 is needed because the next transaction restarts the WAL. A crash could then leave any mix
//! of old and unsynced frames.
//!
//! Only the copying needs SQLite. So `write_back` can leave all the syncs to another thread.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;

use super::mark::{Mark, Stamp, Standing, State};
use super::page_sums::{self, Sums};
use super::seal::{Before, Seal};
use super::wal::{self, Frames};
use crate::db::run::fault::Fault;
use crate::db::run::raw;
use crate::raft::EntryId;
use crate::storage::durable;

/// The mark on the disk and the folder it is in. The writer owns it.
#[derive(Debug)]
pub struct Marked {
    folder: PathBuf,
    mark: Mark,
    /// The seal in the mark. If it is unknown, the next start computes it.
    seal: Option<Seal>,
    sums: Sums,
    /// Whether the folder has been synced since the WAL was created.
    has_synced_name: bool,
}

/// Reads the main file at an offset, and returns whether it could.
pub(in crate::db) type ReadMain<'r> = &'r dyn Fn(u64, &mut [u8]) -> bool;

/// A checkpoint whose frames are marked, and may be copied.
pub(in crate::db) struct Draining {
    pub(in crate::db) frames: u32,
    /// The frames to copy, if there are any.
    written: Option<Frames>,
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
    /// A sync failed: the kernel may have dropped the pages. The process must end.
    #[error("disk I/O error in the sync of a checkpoint: {0}")]
    Sync(io::Error),
    /// SQLite failed, for example on a full disk. The mark on disk is valid. Retry later.
    #[error("cannot checkpoint: {0}")]
    Database(rusqlite::Error),
    /// The WAL was copied, but the mark does not say so: no transaction may begin before a
    /// checkpoint has succeeded.
    #[error("cannot write the mark file after a checkpoint: {0}")]
    Unmarked(io::Error),
    /// WAL frames are corrupt. The process must exit. The next start rebuilds them from the log.
    #[error("the WAL is corrupt: {0}")]
    Damaged(io::Error),
    /// Writing the mark or reading a file failed. Retry later.
    #[error("cannot checkpoint: {0}")]
    Files(io::Error),
}

impl Marked {
    /// Takes over the mark that recovery found.
    pub fn new(folder: PathBuf, mark: Mark) -> Self {
        let sums = Sums::open(&folder, &mark.database);
        let seal = Mark::seal_in(&folder);
        Self { folder, mark, seal, sums, has_synced_name: false }
    }

    /// A copy for a thread that writes the next mark. It must replace this one afterwards.
    pub(in crate::db) fn duplicate(&self) -> Self {
        let (folder, mark, sums) = (self.folder.clone(), self.mark.clone(), self.sums.clone());
        Self { folder, mark, sums, ..*self }
    }

    /// The checksums of the main file's pages.
    pub(in crate::db) fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Saves the page checksums for the next start if the mark is `Whole`. Failure is harmless.
    pub(in crate::db) fn save_sums(&self) -> io::Result<()> {
        match self.mark.state {
            State::Whole(_) => self.sums.save(&self.folder),
            State::Draining { .. } => Ok(()),
        }
    }

    /// The mark as it is on the disk.
    pub fn mark(&self) -> &Mark {
        &self.mark
    }

    /// The folder of the mark and of the database.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The path of the database file.
    pub fn database(&self) -> PathBuf {
        self.mark.path(&self.folder)
    }

    /// Replaces the mark on disk. On error, the mark in memory is unchanged. If it names another
    /// database file, that file is read and must not be open yet.
    pub fn replace(&mut self, mark: Mark) -> io::Result<()> {
        let seal = if mark.database == self.mark.database {
            self.seal
        } else {
            Seal::of(&mark.path(&self.folder), |_, _| ()).ok().flatten()
        };
        self.replace_sealed(mark, seal)
    }

    fn replace_sealed(&mut self, mark: Mark, seal: Option<Seal>) -> io::Result<()> {
        mark.write_sealed(&self.folder, seal)?;
        if mark.database != self.mark.database {
            self.sums.begin(&mark.database);
            self.has_synced_name = false;
        }
        (self.mark, self.seal) = (mark, seal);
        Ok(())
    }

    /// Checkpoints everything the writer has committed, which `standing` describes.
    ///
    /// Waits up to `patience` for older readers, so the WAL can restart even if reads overlap.
    ///
    /// # Errors
    /// Some variants require the process to exit, and one forbids new transactions.
    pub fn checkpoint(
        &mut self,
        writer: &mut Connection,
        standing: &Standing,
        patience: Duration,
    ) -> Result<Checkpoint, CheckpointError> {
        self.checkpoint_with(writer, standing, &mut || Some(patience))
    }

    /// Like `checkpoint`. It calls `on_marked` between steps 3 and 4, which returns the patience, or
    /// `None` to copy nothing.
    pub(in crate::db) fn checkpoint_with(
        &mut self,
        writer: &mut Connection,
        standing: &Standing,
        on_marked: &mut dyn FnMut() -> Option<Duration>,
    ) -> Result<Checkpoint, CheckpointError> {
        let (frames, copied) = count(writer).map_err(CheckpointError::Database)?;
        let read_main = |offset: u64, bytes: &mut [u8]| {
            raw::read_main_file(writer, offset.cast_signed(), bytes).is_ok()
        };
        let draining = self.begin(standing, (frames, copied), &read_main)?;
        let patience = if frames > copied { on_marked() } else { None };
        let copied = patience.map_or(Ok(copied), |patience| copy(writer, patience));
        self.end(standing, &draining, copied)
    }

    /// Steps 2 and 3, for a WAL with so many frames, of which so many are copied.
    pub(in crate::db) fn begin(
        &mut self,
        standing: &Standing,
        (frames, copied): (u32, u32),
        read_main: ReadMain<'_>,
    ) -> Result<Draining, CheckpointError> {
        if frames == copied {
            return Ok(Draining { frames, written: None });
        }
        let path = wal::path_of(&self.database());
        let header = wal::header(&path).map_err(CheckpointError::Files)?;
        let header = header.ok_or_else(|| {
            CheckpointError::Files(io::Error::other(format!(
                "{}: missing or invalid WAL",
                path.display()
            )))
        })?;
        durable::sync_file(&path).map_err(CheckpointError::Sync)?;
        if !self.has_synced_name {
            // Otherwise a power cut could keep the mark but lose the WAL that it refers to.
            durable::sync_folder_of(&path).map_err(CheckpointError::Sync)?;
            self.has_synced_name = true;
        }
        // Verify the frames before marking them, while a restart can still rebuild them.
        let written = wal::read_frames(&path, &header, copied, frames);
        let written = written.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => CheckpointError::Damaged(error),
            _ => CheckpointError::Files(error),
        })?;
        let state = State::Draining { frames, salts: header.salts };
        let seal = self.seal_after(read_main, &header, copied, &written);
        self.write_state(standing, state, seal).map_err(CheckpointError::Files)?;
        self.sums.forget(&written);
        Ok(Draining { frames, written: Some(written) })
    }

    /// Ends step 4, after which so many frames are copied and synced, and takes step 5.
    pub(in crate::db) fn end(
        &mut self,
        standing: &Standing,
        &Draining { frames, ref written }: &Draining,
        copied: rusqlite::Result<u32>,
    ) -> Result<Checkpoint, CheckpointError> {
        let is_whole = copied.as_ref().is_ok_and(|copied| *copied == frames);
        match written {
            Some(written) if is_whole => self.sums.learn(written),
            // Forget them again: a reader may have checksummed a page just before it was written.
            Some(written) => self.sums.forget(written),
            None => {}
        }
        let copied = copied.map_err(CheckpointError::Database)?;
        if is_whole {
            self.write_whole(standing).map_err(CheckpointError::Unmarked)?;
        }
        Ok(Checkpoint::at(standing, frames, copied))
    }

    /// Returns the seal for the main file together with `written`, the frames behind `copied`.
    fn seal_after(
        &self,
        read_main: ReadMain<'_>,
        header: &wal::Header,
        copied: u32,
        written: &Frames,
    ) -> Option<Seal> {
        let (seal, page_bytes) = (self.seal?, header.page_bytes);
        // The old seal covers the marked frames, which the main file may lack.
        let marked = match self.mark.state {
            State::Draining { frames, .. } if frames > copied => {
                wal::read_frames(&wal::path_of(&self.database()), header, copied, frames).ok()?
            }
            State::Draining { .. } | State::Whole(_) => {
                let pages = Stamp::of(&self.database()).ok()?.bytes.div_ceil(page_bytes.into());
                Frames { pages: Vec::new(), database_pages: pages.try_into().ok()? }
            }
        };
        let mut bytes = vec![0; page_bytes as usize];
        let mut sum_of = |page: u32| {
            let at = marked.pages.binary_search_by_key(&page, |(page, _)| *page);
            at.ok().map(|at| marked.pages[at].1).or_else(|| self.sums.of(page)).or_else(|| {
                let offset = u64::from(page - 1) * u64::from(page_bytes);
                read_main(offset, &mut bytes).then(|| page_sums::sum(&bytes))
            })
        };
        let (page_bytes, pages) = (page_bytes as usize, marked.database_pages);
        seal.after(&mut Before { page_bytes, pages, sum_of: &mut sum_of }, written)
    }

    /// Writes the `Whole` mark if a failed checkpoint had already copied everything. No transaction
    /// may begin before this succeeds, because it would restart the WAL.
    pub fn mark_if_copied(
        &mut self,
        writer: &Connection,
        standing: &Standing,
    ) -> Result<(), CheckpointError> {
        let (frames, copied) = count(writer).map_err(CheckpointError::Database)?;
        if frames > copied {
            return Ok(());
        }
        self.write_whole(standing).map_err(CheckpointError::Unmarked)
    }

    fn write_whole(&mut self, standing: &Standing) -> io::Result<()> {
        let stamp = Stamp::of(&self.database())?;
        self.write_state(standing, State::Whole(stamp), self.seal)?;
        // Best effort: this lets a scrub find rot after a kill too.
        self.sums.save_if_few(&self.folder).ok();
        Ok(())
    }

    fn write_state(
        &mut self,
        standing: &Standing,
        state: State,
        seal: Option<Seal>,
    ) -> io::Result<()> {
        let mark = Mark {
            database: self.mark.database.clone(),
            undo: self.mark.undo.clone(),
            standing: standing.clone(),
            state,
        };
        if mark == self.mark { Ok(()) } else { self.replace_sealed(mark, seal) }
    }
}

impl Checkpoint {
    fn at(standing: &Standing, frames: u32, copied: u32) -> Self {
        Self { compacted_to: standing.applied, complete: frames == copied, frames, copied }
    }
}

/// Returns the number of WAL frames and how many are already copied. Changes nothing.
pub fn count(connection: &Connection) -> rusqlite::Result<(u32, u32)> {
    run(connection, "PRAGMA main.wal_checkpoint(NOOP)")
}

/// Copies WAL frames without a sync, and returns how many the main file holds.
pub(in crate::db) fn copy_unsynced(writer: &Connection) -> rusqlite::Result<u32> {
    run(writer, "PRAGMA main.wal_checkpoint(PASSIVE)").map(|(_, copied)| copied)
}

/// Copies WAL frames with syncing on, and returns how many the main file holds.
fn copy(writer: &mut Connection, patience: Duration) -> rusqlite::Result<u32> {
    writer.pragma_update(None, "synchronous", "NORMAL")?;
    let result = if patience.is_zero() {
        run(writer, "PRAGMA main.wal_checkpoint(PASSIVE)")
    } else {
        writer.busy_timeout(patience)?;
        let result = run(writer, "PRAGMA main.wal_checkpoint(RESTART)");
        writer.busy_timeout(Duration::ZERO)?;
        result
    };
    writer.pragma_update(None, "synchronous", "OFF")?;
    result.map(|(_, copied)| copied)
}

/// Truncates the WAL if it is fully copied and has no readers. The mark is `Whole` by then, so
/// recovery does not need the WAL.
pub(in crate::db) fn shrink(writer: &mut Connection) -> rusqlite::Result<()> {
    let (frames, copied) = count(writer)?;
    if frames == copied {
        run(writer, "PRAGMA main.wal_checkpoint(TRUNCATE)").map(drop)
    } else {
        Ok(())
    }
}

fn run(connection: &Connection, pragma: &str) -> rusqlite::Result<(u32, u32)> {
    let (frames, copied): (i64, i64) =
        connection.query_row(pragma, [], |row| Ok((row.get(1)?, row.get(2)?)))?;
    // SQLite returns -1 if there is no WAL.
    Ok((u32::try_from(frames).unwrap_or(0), u32::try_from(copied).unwrap_or(0)))
}

impl CheckpointError {
    /// Converts the error into a fault for the writer.
    pub(in crate::db) fn fault(&self) -> Fault {
        match self {
            Self::Sync(_) | Self::Damaged(_) => Fault::final_trouble(self.to_string()),
            Self::Database(cause) => Fault::of(cause),
            Self::Unmarked(cause) | Self::Files(cause) => {
                Fault { message: self.to_string(), ..Fault::unwritable(cause) }
            }
        }
    }
}
