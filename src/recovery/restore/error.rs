//! The errors of choosing and fetching a backup or an archived state, and their conversion to
//! `ArchiveError`.

use std::io;
use std::path::Path;

use super::building::download::{UnusableBackup, UnusableCause};
use super::format::catalogue::CatalogueError;
use super::reading::store::{ArchiveError, DIRECTORY_HINT};
use crate::common::encrypt::KeyError;
use crate::common::os::SpaceSource;
use crate::recovery::backends::BackendError;

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Several timelines have diverged, and only the user can choose. The text lists them.
    #[error("{0}")]
    Diverged(String),
    /// Some targets were read, but not all. `targets` has a line for each of the others.
    #[error(
        "{targets}\nAn unread target may have later writes, so nothing was changed. Make it \
         available, or use only the other targets:\n    {command}"
    )]
    Unread { targets: String, command: String },
    /// The end of the log was requested, but a full backup has later writes.
    #[error("{0}")]
    BackupIsLater(String),
    #[error("no timeline with a backup has the name {0}")]
    NoTimeline(String),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(
        "{place}: the catalogue of the backups is not understood ({reason}), so it is not known \
         which is the newest: name one in sub, as TIME_{name} or {name}"
    )]
    Catalogue { place: String, reason: CatalogueError, name: String },
    #[error(
        "there is no backup at {0}. If it is a disk, mount it. If the catalogue is lost, name a \
         backup in sub, or ask for the latest state of an archive. {DIRECTORY_HINT}"
    )]
    NoBackup(String),
    #[error(
        "fetch prints nothing for {0}. If there is an archive, add \"at\": \"latest\" to the \
         file. For a backup with a timestamp, give its whole name as \"name\" in sub"
    )]
    NothingFetched(String),
    #[error("the backup at {place}: {unusable}")]
    Unusable { place: String, unusable: UnusableBackup },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The local directory is locked, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl FetchError {
    /// Whether the local disk is the cause.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Local(_) | Self::Archive(ArchiveError::Local(_)))
            || matches!(self, Self::Unusable { unusable, .. } if unusable.cause == UnusableCause::LocalDisk)
    }

    /// Whether the user must supply a key, or choose a timeline or the targets. The backups may
    /// well be intact then.
    pub(crate) fn needs_user(&self) -> bool {
        match self {
            Self::Unusable { unusable, .. } => {
                matches!(unusable.cause, UnusableCause::Key | UnusableCause::Foreign)
            }
            Self::Key(_) | Self::Diverged(_) | Self::NoTimeline(_) | Self::Unread { .. } => true,
            Self::Archive(error) => error.is_locked(),
            _ => false,
        }
    }
}

impl ArchiveError {
    /// Adds advice to a local error: that the work happens in `dir`, and the `remedy` for choosing
    /// another directory.
    pub(crate) fn with_dir_advice(self, dir: &Path, remedy: &str) -> Self {
        self.with_space_advice(&SpaceSource::default(), dir, remedy)
    }

    /// Like [`Self::with_dir_advice`], on a running node, which may add advice of its own.
    pub(crate) fn with_space_advice(self, space: &SpaceSource, dir: &Path, remedy: &str) -> Self {
        let Self::Local(reason) = self else { return self };
        Self::Local(format!("{reason}. {}", space.advice(dir, remedy)))
    }
}

impl From<FetchError> for ArchiveError {
    fn from(error: FetchError) -> Self {
        let text = error.to_string();
        match error {
            FetchError::Archive(error) => error,
            FetchError::Unusable { place, unusable } => unusable.at(&place),
            FetchError::Diverged(_)
            | FetchError::BackupIsLater(_)
            | FetchError::NoTimeline(_)
            | FetchError::Key(_) => Self::Usage(text),
            FetchError::Backend(_) | FetchError::Unread { .. } => Self::Target(text),
            FetchError::Local(_) => Self::Local(text),
            _ => Self::Damaged(text),
        }
    }
}
