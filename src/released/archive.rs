//! The released API for reading an archive (the Raft log at a backup target), kept for
//! compatibility.
//!
//! Each method wraps its counterpart in `restore`. The released error type has no variant for a
//! missing decryption key, so that case is reported as `Usage`.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::common::util::stop::Stop;
use crate::recovery::backup::{Board, TargetSpec};
use crate::recovery::restore::{self, Archive, ArchiveSet, Moment, Point, Step, TimelineOptions};

/// The reason why a request to an archive failed. Each variant holds the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The configuration or the requested point in time is invalid.
    #[error("{0}")]
    Usage(String),
    /// The target does not respond. The archive may be intact.
    #[error("{0}")]
    Target(String),
    /// A part of the archive is missing or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The local disk is full or has failed.
    #[error("{0}")]
    Local(String),
}

impl From<ArchiveError> for String {
    fn from(error: ArchiveError) -> Self {
        error.to_string()
    }
}

impl Archive {
    /// Opens the archive that a configuration file for `-auto-backup` or `-auto-restore` specifies.
    /// Without a `timeline`, it chooses the one that was being written at `moment`.
    pub fn open(file: &Path, timeline: Option<&str>, moment: Moment) -> Result<Self, ArchiveError> {
        let targets = TargetSpec::read(file).map_err(to_released_error)?;
        let locations: Vec<_> = targets.into_iter().map(|target| target.location).collect();
        let warn = &mut |text| log::warn!("{text}");
        let options =
            TimelineOptions { timeline: timeline.map(str::to_owned), ..TimelineOptions::default() };
        let archives = ArchiveSet::open(&locations, options, &Stop::default(), warn)
            .map_err(to_released_error)?;
        archives.pick(moment, warn).map_err(to_released_error)
    }

    /// Returns the state at `moment`, and whether the archive ends there. Fails for a time after
    /// that end, because later writes may be missing from the archive.
    pub fn locate(&self, moment: Moment) -> Result<(Point, bool), ArchiveError> {
        self.locate_confirmed(moment, |_, _| false).map_err(to_released_error)
    }

    /// Passes the archived statements to `visit`, newest first, until it returns false. Where
    /// entries are missing, `visit` receives an `Err` that describes the gap.
    pub fn history(
        &self,
        visit: &mut dyn FnMut(Result<Value, String>) -> bool,
    ) -> Result<(), ArchiveError> {
        self.history_from(None, visit)
    }

    /// Like [`Self::history`], but begins at the entry `last`.
    pub fn history_from(
        &self,
        last: Option<u64>,
        visit: &mut dyn FnMut(Result<Value, String>) -> bool,
    ) -> Result<(), ArchiveError> {
        self.visit_statements(last, &mut |change| visit(change.map(|statement| json!(statement))))
            .map_err(to_released_error)
    }

    /// Builds, checks and syncs the database as of `entry` in the empty directory `temp_dir`, and
    /// returns the path of its file. The caller removes that directory, even after an error.
    pub fn rebuild(
        &self,
        entry: u64,
        temp_dir: &Path,
        on_step: &mut dyn FnMut(Step),
    ) -> Result<PathBuf, ArchiveError> {
        self.build(entry, temp_dir, on_step).map_err(to_released_error)
    }
}

impl Board {
    /// The name of the timeline that this node writes, once it has a backup.
    pub fn timeline(&self) -> Result<String, ArchiveError> {
        self.own_timeline().map_err(to_released_error)
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub fn open_archive(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        self.archive_of(timeline, stop).map_err(to_released_error)
    }
}

fn to_released_error(error: impl Into<restore::ArchiveError>) -> ArchiveError {
    use restore::ArchiveError as Inner;
    match error.into() {
        Inner::Usage(text) | Inner::Locked(text) => ArchiveError::Usage(text),
        Inner::Target(text) => ArchiveError::Target(text),
        Inner::Damaged(text) => ArchiveError::Damaged(text),
        Inner::Local(text) => ArchiveError::Local(text),
    }
}
