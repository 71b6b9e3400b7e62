//! The reasons why a file is not protected.

use std::io;

use crate::common::util::advice::Advice;
use crate::engine::follow::error::FollowError;
use crate::recovery::restore::ArchiveError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtectError {
    #[error("{0}")]
    Usage(String),
    #[error("{file} {error}")]
    Unreadable { file: String, error: FollowError },
    #[error("{file} does not exist. If it was lost, get it back with `{restore}`")]
    Missing { file: String, restore: Advice },
    #[error(
        "{file} is corrupt: {damage}. Nothing is uploaded until the file is repaired, so the \
         backups stay as they are. To go back to them, stop the application and protect, \
         and run `{restore}`. If the newest state is damaged too, add --at with an earlier time"
    )]
    Corrupt { file: String, damage: String, restore: Advice },
    #[error(
        "{file} has changed without a commit, so it is not backed up. The cause may be a bad disk, a \
         file that was copied over it, or a transaction that was interrupted in another container, \
         whose next start rolls it back. To go back to the backups, stop the application and \
         protect, and run `{restore}`, which keeps this file. If this file is the right one, run \
         protect once with --supersede"
    )]
    Uncommitted { file: String, restore: Advice },
    #[error(
        "{file} was replaced by an earlier version, which lacks writes that the backups have, so it \
         is not backed up. To get them back, stop the application and protect, and run `{restore}`, \
         which keeps this file. If this file is the right one, run protect once with --supersede"
    )]
    Earlier { file: String, restore: Advice },
    #[error(
        "{file} is now nearly empty, as if a template had replaced it, so it is not backed up. To \
         get the data back, stop the application and protect, and run `{restore}`, which keeps this \
         file. If the rows were deleted on purpose, run protect once with --supersede"
    )]
    Emptied { file: String, restore: Advice },
    #[error(
        "the target has backups with writes that {file} is not known to have ({end}). To continue \
         from those backups, stop the application and run `{restore}`. If this file is the right \
         one and nothing else backs up there, add --supersede"
    )]
    Diverged { file: String, end: String, restore: Advice },
    #[error(transparent)]
    Target(#[from] ArchiveError),
    /// The state directory is in use, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl ProtectError {
    pub(super) fn target(error: impl std::fmt::Display) -> Self {
        Self::Target(ArchiveError::Target(error.to_string()))
    }

    /// Whether the file was read, and found unfit for the backups.
    pub(super) fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Corrupt { .. }
                | Self::Uncommitted { .. }
                | Self::Earlier { .. }
                | Self::Emptied { .. }
        )
    }

    /// Whether a start that fails with this error should wait instead of giving up.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            Self::Unreadable { error, .. } => {
                !matches!(error, FollowError::NotDatabase(_) | FollowError::MountPoint)
            }
            Self::Target(error) => matches!(error, ArchiveError::Target(_)),
            _ => false,
        }
    }
}
