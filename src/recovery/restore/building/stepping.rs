//! Provides the states before and after entries of a protected file, for `history` and `revert`.
//!
//! Such an entry has only pages, so its rows are found by comparing the two states. One replay gives
//! both: the earlier state keeps the pages that the entries overwrite, and shares all others with
//! the later one. That needs the disk space of one database, and the comparison reads only the
//! changed pages. A change that was stored as a full backup needs two databases.

use std::path::{Path, PathBuf};

use super::rebuild::{apply_log, clear_dir, local_error, replay_to};
use super::replaying::ReplayedBackup;
use crate::engine::virtual_file::{self, VirtualDatabase};
use crate::recovery::restore::reading::reader::Archive;
use crate::recovery::restore::reading::store::ArchiveError;

pub(crate) struct StateSteps {
    pub(crate) archive: Archive,
    dir: PathBuf,
    replay: Option<ReplayedBackup>,
}

impl StateSteps {
    /// The caller removes the empty directory `dir` afterwards.
    pub(crate) fn new(archive: Archive, dir: &Path) -> Self {
        Self { archive, dir: dir.to_owned(), replay: None }
    }

    /// Returns the states before the entry `first` and after the entry `last`, which are valid until
    /// the next call. Calls for ascending entries continue one replay.
    pub(crate) fn around(
        &mut self,
        first: u64,
        last: u64,
    ) -> Result<[VirtualDatabase; 2], ArchiveError> {
        let mut replay = self.reach(first - 1)?;
        let before = VirtualDatabase::writable(replay.pages().map_err(local_error)?, &self.dir);
        let (before, is_related) = if self.has_log(first - 1, last) {
            replay.earlier = Some(before);
            apply_log(&self.archive, &mut replay, last, &self.dir, &mut drop)?;
            (replay.earlier.take().expect("the replay keeps it"), true)
        } else {
            replay = self.reach(last)?;
            (before, false)
        };
        let after = VirtualDatabase::read_only(replay.pages().map_err(local_error)?);
        if is_related {
            virtual_file::relate_by_kept_pages(&before, &after);
        }
        self.replay = Some(replay);
        Ok([before, after])
    }

    /// Returns the state after `entry`. It is downloaded anew if that saves a part of the log.
    fn reach(&mut self, entry: u64) -> Result<ReplayedBackup, ArchiveError> {
        if let Some(mut replay) = self.replay.take()
            && let reached = replay.reached().entry
            && reached <= entry
            && self.has_log(reached, entry)
            && !self
                .archive
                .index
                .bases
                .iter()
                .any(|base| (reached + 1..entry).contains(&base.entry()))
        {
            return apply_log(&self.archive, &mut replay, entry, &self.dir, &mut drop)
                .map(|()| replay);
        }
        // A state that is still in use has its file open.
        clear_dir(&self.dir)?;
        replay_to(&self.archive, entry, &self.dir, &mut drop)
    }

    fn has_log(&self, after: u64, up_to: u64) -> bool {
        self.archive.index.break_between(after, up_to).is_none()
    }
}
