//! The request, response and error types that the HTTP API exchanges with a node through `Handle`.
//!
//! They are kept apart from the code of the threads, so that this file alone describes the
//! interface.

use std::io::{self, Read};
use std::time::Duration;

use crate::common::memory::MemoryShortage;
use crate::common::os;
use crate::common::util::error_code::ErrorCode;
use crate::engine::export::dump::UnknownTable;
use crate::engine::query::readers;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::Outcome;
use crate::replication::command::Statement;
use crate::replication::raft::{EntryId, Index};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Reads the local database, which may be stale.
    None,
    /// Reads from a node that believes it is the leader.
    Weak,
    /// Sees every write acknowledged before the read began.
    Linearizable,
    /// Like `Linearizable`, but goes through the log.
    Strong,
}

/// How stale a read at level none may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// Maximum time since the last contact with the leader.
    pub staleness_max: Duration,
    /// Also checks when the leader appended the last applied entry.
    pub strict: bool,
}

/// A read-only request.
pub struct Query<'a> {
    /// The statements, run in order.
    pub statements: &'a [Statement],
    /// Runs all statements in one read transaction.
    pub transaction: bool,
    /// Column names as `table.column`.
    pub qualify_columns: bool,
    /// Whether each statement chooses the types of its values.
    pub is_untyped: bool,
    /// The consistency level.
    pub level: Level,
    /// The staleness limit, for level none only.
    pub freshness: Option<Freshness>,
    /// Longest wait for the read index or for the strong read's entry.
    pub wait_max: Duration,
    /// Timeout for each statement.
    pub statement_time_max: Option<Duration>,
    /// Approximate size limit of one statement's result; 0 means no limit.
    pub result_bytes_max: u64,
}

pub(super) type AnswerSender = oneshot::Sender<Result<Answer, ProposeError>>;

/// Receives a request's outcome. Unlike a crossbeam channel it does not spin before blocking,
/// because many spinning clients would take CPU time from the writer thread.
pub(super) type AnswerReceiver = oneshot::Receiver<Result<Answer, ProposeError>>;

/// Whether a write may use the disk space reserved for writes that free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// The write is refused when disk space is low.
    Usual,
    /// The write is admitted even when disk space is low.
    Reserve,
}

/// The result of a request.
#[derive(Debug)]
pub struct Answer {
    /// The index of the request's log entry; 0 if the request produced no entry.
    pub index: Index,
    /// One outcome for each statement.
    pub outcomes: Vec<Outcome>,
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not proposed: this node is not the leader. Safe to forward.
    #[error("the leader has changed")]
    NotLeader,
    /// Proposed, and may or may not be applied. The text gives the reason.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// Not proposed, for a local reason (database unusable, too many bytes in flight).
    #[error("{0}")]
    Refused(String),
    /// Like `Refused`, for a cause that callers distinguish, such as a kill or a lack of memory.
    #[error("{1}")]
    RefusedBecause(ErrorCode, String),
    /// Not proposed during a leadership transfer. Safe to retry after it.
    #[error("leadership is being transferred; try again")]
    Transferring,
    /// Not proposed: the entry that it must directly follow is no longer the last one.
    #[error("the log has grown meanwhile")]
    LogHasGrown,
    /// Not proposed: disk space is low. Safe to retry.
    #[error("{0}")]
    NoRoom(String),
    /// Not proposed: the node is not ready for writes yet. Safe to retry.
    #[error("{0}")]
    NotReady(String),
    /// Not proposed: the node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

impl ProposeError {
    pub(crate) fn killed(message: String) -> Self {
        Self::RefusedBecause(ErrorCode::Killed, message)
    }

    /// Returns the refusal of a write that `fault` has prevented.
    pub(super) fn from_fault(fault: &Fault, message: String) -> Self {
        match (fault.kind, fault.code) {
            (FaultKind::DiskFull, _) => Self::NoRoom(message),
            (_, Some(code)) => Self::RefusedBecause(code, message),
            (_, None) => Self::Refused(message),
        }
    }
}

/// Why a read failed.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadError {
    /// This node is not the leader.
    NotLeader,
    /// The data is older than the requested freshness allows.
    Stale,
    /// Timed out waiting for the read index or for the strong read's entry.
    TimedOut,
    /// The client disconnected.
    ClientGone,
    /// The limit on concurrent queries is reached.
    Busy(String),
    /// The database cannot be read now.
    Unavailable(String),
    /// Like `Unavailable`, for a cause that callers distinguish.
    UnavailableBecause(ErrorCode, String),
    /// The node is stopping.
    Stopped,
}

impl From<readers::ReadError> for ReadError {
    fn from(error: readers::ReadError) -> Self {
        use readers::ReadError as E;
        match error {
            E::Gone => Self::ClientGone,
            E::Stopped => Self::Stopped,
            E::Busy => Self::Busy(error.to_string()),
            E::Fault(Fault { code: Some(code), .. }) => {
                Self::UnavailableBecause(code, error.to_string())
            }
            E::Expelled | E::Fault(_) => Self::Unavailable(error.to_string()),
        }
    }
}

/// The format of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// The database file with the WAL flag set, as returned for `fmt=binary`.
    Binary,
    /// The database file in rollback-journal mode.
    Delete,
    /// A vacuumed copy, in rollback-journal mode.
    Vacuum,
    /// An SQL dump.
    Sql {
        /// Exact names of the tables to dump; empty means all.
        tables: Vec<String>,
    },
}

/// A backup that is ready to be sent. It holds the database as of one Raft index.
pub struct Backup {
    /// The last entry that the backup includes.
    pub id: EntryId,
    /// Identifies the content: equal tags mean no change. Unquoted and safe in an HTTP header.
    pub tag: String,
    /// Exact size in bytes, if known in advance.
    pub length: Option<u64>,
    /// The backup data. A failure shows as a read error, never as an early end of file.
    pub source: Box<dyn Read + Send>,
}

/// Backup metadata that is available without making the backup.
pub struct BackupHead {
    /// The last entry that the backup would include.
    pub id: EntryId,
    /// As in [`Backup`].
    pub tag: String,
    /// As in [`Backup`].
    pub length: Option<u64>,
}

/// Why a backup failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The limit on concurrent backups is reached.
    #[error("{0}")]
    Busy(String),
    /// Not enough free disk for the temporary copy that `vacuum` needs.
    #[error("{0}")]
    NoSpace(String),
    /// The local database is damaged, and a backup of it could be mistaken for a good one.
    #[error("{0}")]
    Damaged(String),
    /// A dump was asked for a table that does not exist.
    #[error("{0}")]
    UnknownTable(String),
    /// The memory budget has refused a dump.
    #[error("{1}")]
    NoMemory(ErrorCode, String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        let (text, inner) = (error.to_string(), error.get_ref());
        match inner.and_then(|inner| inner.downcast_ref::<MemoryShortage>()) {
            Some(shortage) => Self::NoMemory(shortage.code(), text),
            None if inner
                .is_some_and(<dyn std::error::Error + Send + Sync>::is::<UnknownTable>) =>
            {
                Self::UnknownTable(text)
            }
            None if os::is_no_room(&error) => Self::NoSpace(text),
            None => Self::Failed(text),
        }
    }
}

/// Why a load failed. The old database is unchanged unless the error says otherwise.
#[derive(Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The upload itself failed, because the client disconnected or the data was truncated.
    Upload(String),
    /// The file is invalid.
    BadFile(String),
    /// There is not enough disk space.
    NoSpace(String),
    /// This node's disk has failed.
    Failed(String),
    /// The load is an undo, and a write or another restore has come in between.
    Overtaken,
    /// Proposing the load's entry failed.
    Propose(ProposeError),
}

/// The formats accepted for an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept {
    /// A SQLite file, or SQL text, either gzipped or not (`/db/load`).
    FileOrText,
    /// A SQLite file, gzipped or not (`/boot`).
    File,
}

/// Why a membership change or leadership transfer failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// The request was refused for the given reason.
    #[error("{0}")]
    Refused(String),
    /// The successor did not begin its election within an election timeout.
    #[error("leadership was not taken over in time; this node remains the leader")]
    TransferTimedOut,
    /// The change may or may not take effect. The text gives the reason.
    #[error("{0}")]
    Unknown(String),
}

/// Why computing the digest (a checksum of the database's content) failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DigestError {
    /// The requested entry was not applied in time.
    #[error("only entry {applied} is applied")]
    TooEarly {
        /// The last applied index.
        applied: Index,
    },
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// Pinning or dumping the snapshot failed.
    #[error(transparent)]
    Backup(BackupError),
}
