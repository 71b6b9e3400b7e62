//! The reasons why a revert stops early, with the messages that the user sees.

use serde::{Deserialize, Serialize};

use super::last_write::PARTS_MAX;
use super::sql::{RevertError, RevertTarget};
use crate::common::util::advice::{Advice, advice};
use crate::engine::undo_log::UndoError;
use crate::recovery::restore::reading::store::ArchiveError;

/// Returns the suggested command that restores a table to its state before an entry.
fn restore_table(before: u64) -> Advice {
    advice!("quorlite restore --before {} --table NAME", before)
}

/// Why nothing was reverted, or why the result of an applied revert could not be confirmed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RevertRefusal {
    #[error(
        "there is no entry {entry} that changed data, and {source_name} ends at entry {end}; \
         quorlite history lists the entries"
    )]
    NoEntry { entry: u64, source_name: &'static str, end: u64 },
    #[error("entry {0} has no such request; quorlite history --json numbers them")]
    NoRequest(u64),
    #[error("the archive ends at entry {end} so far, and entry {wanted} is needed")]
    Behind { end: u64, wanted: u64 },
    #[error("the undo log cannot be read: {0}")]
    UndoLog(String),
    #[error("a temporary file cannot be read: {0}; set TMPDIR to a directory on another disk")]
    TemporaryFile(String),
    #[error(
        "the archive begins with the state after entry {0}; quorlite history lists the later ones"
    )]
    NoEarlierState(u64),
    #[error(
        "it replaced the whole database; quorlite undo, or {}, brings back the previous one",
        advice!("quorlite restore --before {}", .0)
    )]
    IsLoad(u64),
    #[error(
        "entry {load} has replaced the whole database since; `{}` restores a single table",
        restore_table(*.entry)
    )]
    Loaded { entry: u64, load: u64 },
    #[error(
        "it is from before a takeover, and the node's log no longer shows all that was written \
         since; `{}` restores a single table",
        restore_table(*.0)
    )]
    Takeover(u64),
    #[error(
        "several requests share it:\n{0}--request NUMBER reverts one of them, and --whole-entry \
         reverts all"
    )]
    Shared(String),
    #[error(
        "they hold different requests, and some may be other people's:\n{lines}--whole-range \
         reverts all of them. To keep some, revert the ranges between them, the newest first. If \
         only the wrong ones wrote to a table, {} restores that table",
        restore_table(*.first)
    )]
    Mixed { lines: String, first: u64 },
    #[error(
        "other writes split your last command into more than {PARTS_MAX} parts, from entry {first} \
         on. {} restores a whole table, but that also discards all other writes to that table \
         since then",
        restore_table(*.first)
    )]
    TooManyParts { first: u64 },
    #[error("no recent write of yours has changed data; quorlite history lists all writes")]
    NoLastWrite,
    #[error(
        "entry {by} has already reverted {target}. `{}` undoes that revert, and quorlite history \
         lists the other writes",
        advice!("quorlite revert {}", .by)
    )]
    LastIsReverted { target: RevertTarget, by: u64 },
    #[error("a write since the preview has changed what must be done; try again")]
    Outdated,
    #[error(
        "{} reverted, but a concurrent write may have set one of its values or reused one of its \
         keys. Check the rows of the last writes in quorlite history",
        .0.with_verb()
    )]
    ConcurrentWrite(RevertTarget),
    #[error("{} reverted, but that cannot be checked: {reason}", .target.with_verb())]
    Unchecked { target: RevertTarget, reason: String },
    #[error("{0}")]
    Script(RevertError),
}

/// What the caller can do about a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RefusalKind {
    /// Specify another entry or request.
    Usage,
    /// Wait for the archive to catch up.
    Behind,
    /// Try again.
    Unavailable,
    /// Use an archive that the node does not read itself.
    OutOfReach,
    /// Check the affected rows, because the revert has been applied.
    Unchecked,
    /// Follow the advice in the message.
    #[serde(other)]
    Refused,
}

/// Either a refusal, or an error of the client or node that runs the revert.
#[derive(Debug)]
pub(crate) enum RevertFailure<E> {
    Refused(RevertRefusal),
    Host(E),
}

impl RevertRefusal {
    pub(crate) fn kind(&self) -> RefusalKind {
        match self {
            Self::NoEntry { .. } | Self::NoRequest(_) | Self::NoEarlierState(_) => {
                RefusalKind::Usage
            }
            Self::Behind { .. } => RefusalKind::Behind,
            Self::UndoLog(_) => RefusalKind::Unavailable,
            Self::ConcurrentWrite(_) | Self::Unchecked { .. } => RefusalKind::Unchecked,
            _ => RefusalKind::Refused,
        }
    }

    /// Returns the refusal for a load (a replacement of the whole database) at or after the start
    /// of `target`.
    pub(super) fn for_load(load: u64, target: RevertTarget) -> Self {
        if load == target.first {
            Self::IsLoad(load)
        } else {
            Self::Loaded { entry: target.first, load }
        }
    }
}

impl RevertTarget {
    fn with_verb(self) -> String {
        format!("{self} {}", if self.is_range() { "are" } else { "is" })
    }
}

impl<E> From<RevertRefusal> for RevertFailure<E> {
    fn from(refusal: RevertRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E> From<RevertError> for RevertFailure<E> {
    fn from(error: RevertError) -> Self {
        Self::Refused(RevertRefusal::Script(error))
    }
}

impl<E> From<UndoError> for RevertFailure<E> {
    fn from(error: UndoError) -> Self {
        Self::Refused(RevertRefusal::UndoLog(error.to_string()))
    }
}

impl<E: From<ArchiveError>> From<ArchiveError> for RevertFailure<E> {
    fn from(error: ArchiveError) -> Self {
        Self::Host(error.into())
    }
}
