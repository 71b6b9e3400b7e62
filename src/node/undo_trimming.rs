//! Decides which work may shorten the undo log when the disk is too full for it.

use crate::common::os::SpaceNeed;

/// Whether work that needs disk space may trim the undo log to get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoTrimming {
    /// The undo log is kept, and the work fails instead.
    Keep,
    /// The undo log may be trimmed, because the work is a client's write or writes depend on it.
    MayShorten,
    /// The work is a scheduled backup, which may also trim the undo log but must not abort other
    /// work.
    ForBackup,
}

impl From<SpaceNeed> for UndoTrimming {
    fn from(need: SpaceNeed) -> Self {
        match need {
            SpaceNeed::Optional => Self::Keep,
            SpaceNeed::Write => Self::MayShorten,
            SpaceNeed::Backup => Self::ForBackup,
        }
    }
}
