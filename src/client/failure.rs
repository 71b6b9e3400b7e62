//! Exit statuses and the error type of all commands.
//!
//! Scripts rely on the statuses, so a status never changes its meaning.

use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use crate::common::util::error_code::ErrorCode;

/// The exit status of the program. `STATUSES` gives the meaning of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Status {
    Done = 0,
    Refused = 1,
    Usage = 2,
    Unreachable = 3,
    NotReady = 4,
    Unauthorised = 5,
    Unknown = 6,
    BadFile = 7,
    LocalFile = 8,
    Interrupted = 9,
    Unchanged = 10,
    Locked = 11,
    LockLost = 12,
    Different = 13,
    Conflicts = 14,
}

/// The meaning of each status, for the help text and the manual.
pub(super) const STATUSES: [(Status, &str); 15] = [
    (Status::Done, "done"),
    (Status::Refused, "an SQL error, or the server refused"),
    (Status::Usage, "the command line is invalid"),
    (Status::Unreachable, "no node can be reached"),
    (
        Status::NotReady,
        "there is no leader, the node is not ready, or scrub or doctor found a fault",
    ),
    (Status::Unauthorised, "authentication failed, or a permission is missing"),
    (Status::Unknown, "the outcome is unknown: the request may have been applied"),
    (Status::BadFile, "the file is invalid, or its verification failed"),
    (Status::LocalFile, "a local file error, a full disk, or the output was closed"),
    (
        Status::Interrupted,
        "interrupted by a signal; the message reports if a write may have been applied",
    ),
    (Status::Unchanged, "nothing changed (backup --if-changed --exit-unchanged, watch --timeout)"),
    (Status::Locked, "lock did not acquire the lock, and did not run the command"),
    (Status::LockLost, "lock lost the lock, and killed the command"),
    (Status::Different, "the databases differ (diff --exit-code)"),
    (Status::Conflicts, "conflicts remain, and are in the file of --conflicts"),
];

/// Why a command ended early.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub(super) status: Status,
    /// The message for stderr. Empty if none is needed or it was already printed.
    pub(super) text: String,
    /// The cause that the server has reported, if any.
    pub(super) code: Option<ErrorCode>,
}

impl Failure {
    pub(super) fn new(status: Status, text: impl Into<String>) -> Failure {
        Failure { status, text: text.into(), code: None }
    }

    /// The server refused the request, or the SQL failed.
    pub(super) fn refused(text: impl Into<String>) -> Failure {
        Failure::new(Status::Refused, text)
    }

    /// The response does not follow the rqlite API.
    pub(super) fn not_of_this_api() -> Failure {
        Failure::refused("the answer is not from a Quorlite or rqlite server; is the port right?")
    }

    /// There is no leader, or the node cannot serve the request yet.
    pub(super) fn not_ready(text: impl Into<String>) -> Failure {
        Failure::new(Status::NotReady, text)
    }

    /// The command line is invalid.
    pub(super) fn usage(text: impl Into<String>) -> Failure {
        Failure::new(Status::Usage, text)
    }

    pub(super) fn unreachable(text: impl Into<String>) -> Failure {
        Failure::new(Status::Unreachable, text)
    }

    pub(super) fn bad_file(text: impl Into<String>) -> Failure {
        Failure::new(Status::BadFile, text)
    }

    pub(super) fn local_file(text: impl Into<String>) -> Failure {
        Failure::new(Status::LocalFile, text)
    }

    pub(super) fn unreadable(name: impl fmt::Display, error: &io::Error) -> Failure {
        Failure::local(format!("cannot read {name}"), error)
    }

    pub(super) fn unwritable(path: &Path, error: &io::Error) -> Failure {
        Failure::local(format!("cannot write {}", path.display()), error)
    }

    /// A local I/O error. `context` describes the file and the operation.
    pub(super) fn local(context: impl fmt::Display, error: &io::Error) -> Failure {
        let hint = ". Free some space there, or choose another disk (TMPDIR for temporary files)";
        let hint = if crate::common::os::is_no_room(error) { hint } else { "" };
        Failure::new(Status::LocalFile, format!("{context}: {error}{hint}"))
    }

    /// Whether the request was killed, in which case it must not be sent again.
    pub(super) fn is_killed(&self) -> bool {
        self.code == Some(ErrorCode::Killed)
    }

    /// Whether another attempt may succeed, on this node or on another.
    pub(super) fn is_retryable(&self) -> bool {
        matches!(self.status, Status::Unreachable | Status::NotReady | Status::Unknown)
    }

    /// A failure without a message.
    pub(super) fn silent(status: Status) -> Failure {
        Failure::new(status, "")
    }
}

impl From<Status> for ExitCode {
    fn from(status: Status) -> ExitCode {
        ExitCode::from(status as u8)
    }
}

impl From<io::Error> for Failure {
    /// Only writing the command's output yields a bare `io::Error`. A broken pipe is silent.
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::silent(Status::LocalFile),
            _ => Failure::new(Status::LocalFile, format!("cannot write the output: {error}")),
        }
    }
}
