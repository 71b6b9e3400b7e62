//! `ApiError`, which classifies a failure by how it is reported to the client, and the conversions
//! from the node's errors.
//!
//! rqlite clients check the HTTP status, the top-level `error` and the `error` of each result. This
//! module never produces the last kind, because an SQL error is an ordinary outcome of a statement.

use super::reply::{NOT_DONE, status_for};
use crate::common::memory::MemoryShortage;
use crate::common::util::error_code::ErrorCode;
use crate::engine::running;
use crate::node::{BackupError, LoadError, MemberError, ProposeError, ReadError, SessionError};
use crate::recovery::restore::Point;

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
    pub(super) fn into_read_failure(self, fails: bool) -> (u16, String) {
        match self {
            Self::InResults(error) | Self::Unknown(error) => {
                (if fails { NOT_DONE } else { 200 }, error)
            }
            Self::NotDone(error) => (NOT_DONE, error),
            Self::NotDoneBecause(code, error) => (status_for(code), error),
            Self::MemoryLimit(error) => (413, error),
            Self::Text(status, error) => (status, error),
            Self::NotLeader | Self::Busy(_) | Self::NoSpace(_) | Self::TooOld(..) => {
                unreachable!("it was asked before, and reading needs no room")
            }
        }
    }

    /// Builds the error for a request that was not executed because of `code`.
    fn not_done(code: ErrorCode, message: String) -> Self {
        match code {
            ErrorCode::MemoryLimit => Self::MemoryLimit(message),
            _ => Self::NotDoneBecause(code, message),
        }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Memory(shortage) => shortage.into(),
            SessionError::Read(error) => error.into(),
            SessionError::Write(error) => error.into(),
        }
    }
}

impl From<MemoryShortage> for ApiError {
    fn from(shortage: MemoryShortage) -> Self {
        Self::not_done(shortage.code(), shortage.to_string())
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        // A kill interrupts any kind of wait with that wait's own error, so report the kill
        // instead.
        if let Some(message) = running::refusal() {
            return Self::NotDoneBecause(ErrorCode::Killed, message);
        }
        match error {
            ReadError::NotLeader => Self::NotLeader,
            ReadError::Stale => Self::InResults("stale read".to_owned()),
            ReadError::TimedOut => Self::NotDone(
                "leadership was not confirmed in time: try again, or accept older data with \
                 level=none (for a backup: noleader)"
                    .to_owned(),
            ),
            ReadError::ClientGone => Self::InResults("client has gone".to_owned()),
            ReadError::Busy(message) => Self::Busy(message),
            ReadError::Unavailable(message) => Self::NotDone(message),
            ReadError::UnavailableBecause(code, message) => Self::not_done(code, message),
            ReadError::Stopped => Self::Text(503, STOPPING.to_owned()),
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::NotLeader,
            ProposeError::OutcomeUnknown(message) => Self::Unknown(message),
            ProposeError::Refused(_) | ProposeError::Transferring => {
                Self::NotDone(error.to_string())
            }
            ProposeError::RefusedBecause(code, message) => Self::not_done(code, message),
            ProposeError::NoRoom(message) => Self::NoSpace(message),
            ProposeError::NotReady(_) | ProposeError::LogHasGrown => {
                Self::Text(503, error.to_string())
            }
            ProposeError::Stopped => Self::Text(503, STOPPING.to_owned()),
        }
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Busy(message) => Self::Busy(message),
            BackupError::NoSpace(message) => Self::Text(507, message),
            BackupError::UnknownTable(message) => Self::Text(400, message),
            BackupError::NoMemory(code, message) => Self::not_done(code, message),
            BackupError::Damaged(message) | BackupError::Failed(message) => {
                Self::Text(500, message)
            }
        }
    }
}

impl From<LoadError> for ApiError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Upload(message) | LoadError::BadFile(message) => Self::Text(400, message),
            LoadError::NoSpace(message) => Self::Text(507, message),
            LoadError::Failed(message) => Self::Text(500, message),
            LoadError::Overtaken => Self::Text(
                409,
                "a write or a restore has arrived while the undo was being prepared; nothing was \
                 changed, so look at it again"
                    .to_owned(),
            ),
            LoadError::Propose(error) => error.into(),
        }
    }
}

impl From<MemberError> for ApiError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::NotLeader => Self::NotLeader,
            _ => Self::Text(500, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_keeps_the_message_of_the_node() {
        let message = || "leadership lost: the write may yet be applied".to_owned();
        let write = ApiError::from(ProposeError::OutcomeUnknown(message()));
        assert_eq!(write, ApiError::Unknown(message()));
        let load = ApiError::from(LoadError::Propose(ProposeError::OutcomeUnknown(message())));
        assert_eq!(load, ApiError::Unknown(message()));
        let elsewhere = ApiError::from(LoadError::Propose(ProposeError::NotLeader));
        assert_eq!(elsewhere, ApiError::NotLeader);
        assert_eq!(ApiError::from(ReadError::Stale), ApiError::InResults("stale read".to_owned()));
    }

    #[test]
    fn memory_shortage_keeps_its_code_through_the_errors_of_the_node() {
        for shortage in [MemoryShortage::ExceedsLimit, MemoryShortage::Busy] {
            let (code, text) = (shortage.code(), || shortage.to_string());
            let expected = ApiError::from(shortage);
            assert_eq!(ApiError::from(ProposeError::RefusedBecause(code, text())), expected);
            assert_eq!(ApiError::from(ReadError::UnavailableBecause(code, text())), expected);
            let dump = BackupError::from(std::io::Error::other(shortage));
            assert_eq!(ApiError::from(dump), expected);
            assert_eq!(ApiError::from(ProposeError::Refused(text())), ApiError::NotDone(text()));
        }
        assert_eq!(ApiError::from(MemoryShortage::ExceedsLimit).into_read_failure(false).0, 413);
        assert_eq!(ApiError::from(MemoryShortage::Busy).into_read_failure(false).0, NOT_DONE);
    }

    #[test]
    fn refused_requests_are_reported_as_not_done() {
        let message = || "leadership is being transferred; try again".to_owned();
        assert_eq!(ApiError::from(ProposeError::Transferring), ApiError::NotDone(message()));
        assert_eq!(ApiError::from(ProposeError::Refused(message())), ApiError::NotDone(message()));
        assert_eq!(ApiError::from(ReadError::Unavailable(message())), ApiError::NotDone(message()));
        let load = LoadError::Propose(ProposeError::Refused(message()));
        assert_eq!(ApiError::from(load), ApiError::NotDone(message()));
    }
}
