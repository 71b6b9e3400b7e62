//! The reasons why a file is not protected, and how they are logged.

use std::io;
use std::time::{Duration, Instant};

use crate::common::findings::{Finding, FindingKind};
use crate::common::os;
use crate::common::util::advice::Advice;
use crate::engine::follow::error::FollowError;
use crate::recovery::restore::ArchiveError;

/// A problem that lasts is logged again after this time.
const REPEAT_EVERY: Duration = Duration::from_hours(1);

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
        "{file} is corrupt: {damage}. It has no backup, and gets none until it is repaired, for \
         example with the .recover command of sqlite3"
    )]
    CorruptWithoutBackup { file: String, damage: String },
    #[error(
        "{file} has changed without a commit, so it is not backed up. The cause may be a bad disk, a \
         file that was copied over it, or a transaction that was interrupted in another container, \
         whose next start rolls it back. To go back to the backups, stop the application and \
         protect, and run `{restore}`, which keeps this file. If this file is the right one, run \
         protect once with {supersede}"
    )]
    Uncommitted { file: String, restore: Advice, supersede: Advice },
    #[error(
        "{file} was replaced by an earlier version, which lacks writes that the backups have, so it \
         is not backed up. To get them back, stop the application and protect, and run `{restore}`, \
         which keeps this file. If this file is the right one, run protect once with {supersede}"
    )]
    Earlier { file: String, restore: Advice, supersede: Advice },
    #[error(
        "{file} is now nearly empty, as if a template had replaced it, so it is not backed up. To \
         get the data back, stop the application and protect, and run `{restore}`, which keeps this \
         file. If the rows were deleted on purpose, run protect once with {supersede}"
    )]
    Emptied { file: String, restore: Advice, supersede: Advice },
    #[error(
        "the target has backups with writes that {file} is not known to have ({end}).{owner} To \
         continue from those backups, stop the application and run `{restore}`. If this file is the right \
         one and nothing else backs up there, add {supersede}"
    )]
    Diverged { file: String, end: String, owner: String, restore: Advice, supersede: Advice },
    #[error(
        "{root} is protected by another process, and its state directory is in use ({holder}). \
         Stop that process, or give it all targets"
    )]
    InUse {
        root: String,
        holder: String,
        /// Whether that process stores all files that this one would, at all of its targets.
        is_covered: bool,
    },
    /// The errors of several files, which have been logged.
    #[error("not everything is protected: see the errors above ({count})")]
    Several { count: usize, first: Box<Self> },
    /// A directory is missing or unmounted, or cannot be searched.
    #[error("{0}")]
    Place(String),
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
                | Self::CorruptWithoutBackup { .. }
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
            Self::Place(_) => true,
            _ => false,
        }
    }

    pub(super) fn finding(&self) -> Finding {
        let kind = match self {
            Self::Target(_) => FindingKind::LogNotStored,
            Self::Diverged { .. } => FindingKind::NotRestorable,
            _ => FindingKind::BackupsStopped,
        };
        Finding::new(kind, &self.to_string(), "fix the cause; then: quorlite backups sync")
    }
}

/// Logs each problem of a file or a root once, and its end.
#[derive(Default)]
pub(super) struct Reporter {
    /// A checksum of the last problem without its digits, and when it was logged.
    problem: Option<(u32, Instant)>,
    has_reported: bool,
}

impl Reporter {
    pub(super) fn report_problem(&mut self, name: &str, text: &str) {
        // A message may count the seconds of an outage.
        let essence =
            crc32c::crc32c(text.replace(|letter: char| letter.is_ascii_digit(), "").as_bytes());
        if !self.problem.is_some_and(|(known, at)| known == essence && os::since(at) < REPEAT_EVERY)
        {
            log::error!("{}", naming(name, text));
            self.problem = Some((essence, os::now()));
        }
    }

    /// Returns whether it is news.
    pub(super) fn report_success(&mut self, name: &str, text: &str) -> bool {
        let is_first = !std::mem::replace(&mut self.has_reported, true);
        let is_news = self.problem.take().is_some() || is_first;
        if is_news {
            log::info!("{name}: {text}");
        }
        is_news
    }
}

/// Puts the name of a file or a root before a message that does not begin with it.
pub(super) fn naming(name: &str, text: &str) -> String {
    if text.starts_with(name) { text.to_owned() } else { format!("{name}: {text}") }
}
