//! `ApiError`, which classifies a failure by how it is reported to the client, and the conversions
//! from the node's errors.
//!
//! rqlite clients check the HTTP status, the top-level `error` and the `error` of each result. This
//! module never produces the last kind, because an SQL error is an ordinary outcome of a statement.

use super::reply::{NOT_DONE, status_of};
use crate::db::running;
use crate::memory::MemoryShortage;
use crate::node::{BackupError, LoadError, MemberError, ProposeError, ReadError, SessionError};
use crate::restore::Point;
use crate::util::error_code::ErrorCode;

/// How a failure is reported to the client.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::api) enum ApiError {
    /// This node is not the leader. Redirects if requested and possible, else returns 503.
    NotLeader,
    /// Status 200 with a top-level `error` and no results; 500 on endpoints without results.
    InResults(String),
    /// Like `InResults`, plus a header saying that the outcome is unknown.
    Unknown(String),
    /// Nothing was done. The status is 503, because some clients check only the status. Endpoints
    /// with results put the message in the top-level `error`.
    NotDone(String),
    /// Like `NotDone`, plus a header with the code.
    NotDoneBecause(ErrorCode, String),
    /// The work can never fit into memory. The status is 413, so that clients do not retry.
    MemoryLimit(String),
    /// Like `NotDone`, but with status 507 for lack of disk space.
    NoSpace(String),
    /// A status with a plain-text message.
    Text(u16, String),
    /// Status 503 with a plain-text message and `Retry-After`.
    Busy(String),
    /// Status 409, for a point in time before the oldest available state, which is the `Point`.
    TooOld(Point, String),
}

const STOPPING: &str = "node is stopping";

impl ApiError {
    /// Returns the status and the message for an error that occurs after a read has begun. `fails`
    /// is the query parameter `fail`, which requests an error status instead of 200.
    pub(super) fn of_running_read(self, fails: bool) -> (u16, String) {
        match self {
            Self::InResults(error) | Self::Unknown(error) => {
                (if fails { NOT_DONE } else { 200 }, error)
            }
            Self::NotDone(error) => (NOT_DONE, error),
            Self::NotDoneBecause(code, error) => (status_of(code), error),
            Self::MemoryLimit(error) => (413, error),
            Self::Text(status, error) => (status, error),
            Self::NotLeader | Self::Busy(_) | Self::NoSpace(_) | Self::TooOld(..) => {
                unreachable!("it was asked before, and reading needs no room")
            }
        }
    }

    /// Builds the error for a request that was not executed, with its error code if it has one.
    fn not_done(code: Option<ErrorCode>, why: String) -> Self {
        match code {
            Some(ErrorCode::MemoryLimit) => Self::MemoryLimit(why),
            Some(code) => Self::NotDoneBecause(code, why),
            None => Self::NotDone(why),
        }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Memory(short) => short.into(),
            SessionError::Read(error) => error.into(),
            SessionError::Write(error) => error.into(),
        }
    }
}

impl From<MemoryShortage> for ApiError {
    fn from(short: MemoryShortage) -> Self {
        Self::not_done(Some(short.code()), short.to_string())
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        // A kill interrupts any kind of wait with that wait's own error, so report the kill
        // instead.
        let error = running::refusal().map_or(error, ReadError::Unavailable);
        let code = error.code();
        match error {
            ReadError::NotLeader => Self::NotLeader,
            ReadError::Stale => Self::InResults("stale read".to_owned()),
            ReadError::TimedOut => Self::NotDone(
                "leadership was not confirmed in time: try again, or read at a weaker level"
                    .to_owned(),
            ),
            ReadError::ClientGone => Self::InResults("client has gone".to_owned()),
            ReadError::Busy(why) => Self::Busy(why),
            ReadError::Unavailable(why) => Self::not_done(code, why),
            ReadError::Stopped => Self::Text(503, STOPPING.to_owned()),
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let code = error.code();
        match error {
            ProposeError::NotLeader => Self::NotLeader,
            ProposeError::OutcomeUnknown(why) => Self::Unknown(why),
            ProposeError::Refused(why) => Self::not_done(code, why),
            ProposeError::NoRoom(why) => Self::NoSpace(why),
            ProposeError::NotReady(why) => Self::Text(503, why),
            ProposeError::Stopped => Self::Text(503, STOPPING.to_owned()),
        }
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let code = error.code();
        match error {
            BackupError::Busy(why) => Self::Busy(why),
            BackupError::NoSpace(why) => Self::Text(507, why),
            BackupError::Failed(why)
                if matches!(code, Some(ErrorCode::MemoryLimit | ErrorCode::MemoryBusy)) =>
            {
                Self::not_done(code, why)
            }
            BackupError::Damaged(why) | BackupError::Failed(why) => Self::Text(500, why),
        }
    }
}

impl From<LoadError> for ApiError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Upload(why) | LoadError::BadFile(why) => Self::Text(400, why),
            LoadError::NoSpace(why) => Self::Text(507, why),
            LoadError::Failed(why) => Self::Text(500, why),
            LoadError::Propose(error) => error.into(),
        }
    }
}

impl From<MemberError> for ApiError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::NotLeader => Self::NotLeader,
            MemberError::Refused(why) | MemberError::Unknown(why) => Self::Text(500, why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_maybe_is_told_in_the_nodes_own_words() {
        let why = || "leadership lost: the write may yet be applied".to_owned();
        let write = ApiError::from(ProposeError::OutcomeUnknown(why()));
        assert_eq!(write, ApiError::Unknown(why()));
        let load = ApiError::from(LoadError::Propose(ProposeError::OutcomeUnknown(why())));
        assert_eq!(load, ApiError::Unknown(why()));
        let elsewhere = ApiError::from(LoadError::Propose(ProposeError::NotLeader));
        assert_eq!(elsewhere, ApiError::NotLeader);
        assert_eq!(ApiError::from(ReadError::Stale), ApiError::InResults("stale read".to_owned()));
    }

    #[test]
    fn a_shortage_of_memory_keeps_its_code_in_the_released_errors() {
        for short in [MemoryShortage::ExceedsLimit, MemoryShortage::Busy] {
            let expected = ApiError::from(short);
            assert_eq!(ApiError::from(ProposeError::Refused(short.to_string())), expected);
            assert_eq!(ApiError::from(ReadError::Unavailable(short.to_string())), expected);
            assert_eq!(ApiError::from(BackupError::Failed(short.to_string())), expected);
        }
        assert_eq!(ApiError::from(MemoryShortage::ExceedsLimit).of_running_read(false).0, 413);
        assert_eq!(ApiError::from(MemoryShortage::Busy).of_running_read(false).0, NOT_DONE);
    }

    #[test]
    fn what_was_certainly_not_done_has_a_status_that_says_so() {
        let why = || "leadership is being handed over; try again".to_owned();
        assert_eq!(ApiError::from(ProposeError::Refused(why())), ApiError::NotDone(why()));
        assert_eq!(ApiError::from(ReadError::Unavailable(why())), ApiError::NotDone(why()));
        let load = LoadError::Propose(ProposeError::Refused(why()));
        assert_eq!(ApiError::from(load), ApiError::NotDone(why()));
    }
}
