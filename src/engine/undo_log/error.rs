//! The errors of time travel: why the undo log cannot provide a requested point in time.

use std::fmt;

use crate::common::util::utc;

/// Identifies the state after an entry, with the leader's time at that entry in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("entry {entry} ({})", format_time(*time))]
pub(crate) struct UndoPoint {
    pub(crate) entry: u64,
    pub(crate) time: i64,
}

pub(super) fn format_time(time: i64) -> String {
    utc::rfc3339(i128::from(time) * 1_000_000).unwrap_or_default()
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum UndoError {
    #[error("the undo log is off: see past-keep in quorlite settings")]
    Off,
    #[error("the undo log begins after {oldest}")]
    TooOld { oldest: UndoPoint },
    #[error("that entry does not exist yet: the newest is {newest}")]
    NotYet { newest: UndoPoint },
    /// The undo log has been truncated, and now begins after the damage.
    #[error("the undo log is damaged: {0}")]
    Damaged(String),
    /// A transient failure, so a retry may succeed.
    #[error("the undo log cannot be read now: {0}")]
    Unavailable(String),
    /// The requested time does not identify one state, for example because the clock was set back.
    #[error("{0}")]
    UnclearTime(String),
}

impl UndoError {
    pub(crate) fn unavailable(reason: impl fmt::Display) -> Self {
        Self::Unavailable(reason.to_string())
    }
}
