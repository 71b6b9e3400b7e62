//! What a node is asked and what it answers: plain types, each variant another next move.
//!
//! Kept apart from the threads so that the HTTP API can be read against this file alone. Nothing
//! here does anything by itself.

use std::fmt;
use std::io::Read;
use std::time::Duration;

use crate::command::Statement;
use crate::db::outcome::Outcome;
use crate::db::readers;
use crate::db::snapshot::Snapshot;
use crate::raft::{EntryId, Index};

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Whatever this node has.
    None,
    /// What a node has that believes to lead.
    Weak,
    /// Everything acknowledged before the read began.
    Linearizable,
    /// The same, through the log.
    Strong,
}

/// How stale a read at level none may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// Longest time since the leader was heard.
    pub staleness_max: Duration,
    /// Also compare with the time at which the leader appended what was applied last.
    pub strict: bool,
}

/// A request that changes nothing.
pub struct Query<'a> {
    /// Run in order.
    pub statements: &'a [Statement],
    /// All in one read transaction.
    pub transaction: bool,
    /// Column names as `table.column`.
    pub qualify_columns: bool,
    /// How fresh.
    pub level: Level,
    /// For level none only.
    pub freshness: Option<Freshness>,
    /// Longest wait for the read index or for the strong read's entry.
    pub wait_max: Duration,
    /// Longest run of one statement.
    pub statement_time_max: Option<Duration>,
    /// Bytes of one statement's values, about; 0: no limit.
    pub result_bytes_max: u64,
}

/// Gives the outcome of a request.
pub(super) type AnswerSender = oneshot::Sender<Result<Answer, ProposeError>>;

/// Waits for the outcome. Unlike crossbeam's, it does not spin first: with many clients that takes the
/// core from the writer thread.
pub(super) type AnswerReceiver = oneshot::Receiver<Result<Answer, ProposeError>>;

/// Whether a write may use what is kept back of the disk for those who make room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// It is refused when there is little room.
    Usual,
    /// It is not.
    Reserve,
}

/// What came of a request.
#[derive(Debug)]
pub struct Answer {
    /// The entry's index; 0 when the request made none.
    pub index: Index,
    /// One for each statement.
    pub outcomes: Vec<Outcome>,
}

/// Why a proposal has no outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// Not proposed: another node leads, or none. Safe to send there.
    NotLeader,
    /// Proposed, but not known to be applied: it may yet be. The text says why.
    OutcomeUnknown(String),
    /// Not proposed, for a reason of this node's own (database unusable, too much in flight).
    Refused(String),
    /// Not proposed: there is no room on the disk. Safe to repeat when there is.
    NoRoom(String),
    /// Not proposed: the node is not ready to write yet, and says why. Try again later.
    NotReady(String),
    /// Not proposed: the node is stopping.
    Stopped,
}

/// Why a read has no answer.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadError {
    /// Another node leads, or none.
    NotLeader,
    /// Older than the freshness asked for.
    Stale,
    /// The read index was not confirmed, or the strong entry not applied, in time.
    TimedOut,
    /// The client has gone: nobody waits for the answer.
    ClientGone,
    /// As many queries run as may.
    Busy(String),
    /// The database cannot be read now, and why.
    Unavailable(String),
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
            E::Expelled | E::Fault(_) => Self::Unavailable(error.to_string()),
        }
    }
}

/// In which form a backup leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// The database file, WAL flag set (what `fmt=binary` gives).
    Binary,
    /// The database file in rollback-journal mode.
    Delete,
    /// A vacuumed copy, in rollback-journal mode.
    Vacuum,
    /// SQL text, of these tables only unless empty.
    Sql {
        /// Exact names; empty means all.
        tables: Vec<String>,
    },
}

/// A backup about to be sent: pinned to one raft index.
pub struct Backup {
    /// What it stands for: the last entry applied.
    pub id: EntryId,
    /// Names this content: equal tags mean that nothing has changed since (unquoted, header-safe).
    pub tag: String,
    /// Exact bytes, when known before the first one.
    pub length: Option<u64>,
    /// The bytes; fails, rather than ends, when they cannot be had.
    pub source: Box<dyn Read + Send>,
}

/// The whole database as of one entry.
pub struct Content {
    /// Where it is read from. It keeps the WAL from starting over as long as it lives.
    pub snapshot: Snapshot,
    /// Equal tags mean equal content, whatever the form of a copy.
    pub tag: String,
}

/// What is known of a backup without making it.
pub struct BackupHead {
    /// What it would stand for.
    pub id: EntryId,
    /// As in [`Backup`].
    pub tag: String,
    /// As in [`Backup`].
    pub length: Option<u64>,
}

/// Why there is no backup.
#[derive(Debug, PartialEq, Eq)]
pub enum BackupError {
    /// As many as allowed are running.
    Busy(String),
    /// Not enough free disk for the temporary copy that `vacuum` needs.
    NoSpace(String),
    /// The database of this node is damaged: a copy of it would pass for a good one.
    Damaged(String),
    /// Anything else this node cannot do now.
    Failed(String),
}

/// Why a database was not loaded; the old one is as it was, unless said otherwise.
#[derive(Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The upload itself failed (client gone, cut short).
    Upload(String),
    /// The file is no good, and what is wrong with it.
    BadFile(String),
    /// No room for it.
    NoSpace(String),
    /// This node's disk has failed.
    Failed(String),
    /// As for a write.
    Propose(ProposeError),
}

/// What an upload may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept {
    /// A SQLite file, or SQL text, either gzipped or not (`/db/load`).
    FileOrText,
    /// A SQLite file, gzipped or not (`/boot`).
    File,
}

/// Why a member was not removed or leadership not handed over.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberError {
    /// Another node leads, or none.
    NotLeader,
    /// With the sentence that says why.
    Refused(String),
    /// It may have been done, or may yet be; with the sentence that says why that is not known.
    Unknown(String),
}

/// Why there is no digest.
#[derive(Debug, PartialEq, Eq)]
pub enum DigestError {
    /// The entry waited for was not applied in time, and up to where it is.
    TooEarly {
        /// The last entry that is.
        applied: Index,
    },
    /// The node is stopping.
    Stopped,
    /// As for a backup.
    Backup(BackupError),
}

impl fmt::Display for DigestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooEarly { applied } => write!(f, "only entry {applied} is applied"),
            Self::Stopped => f.write_str("the node is stopping"),
            Self::Backup(
                BackupError::Busy(why)
                | BackupError::NoSpace(why)
                | BackupError::Failed(why)
                | BackupError::Damaged(why),
            ) => f.write_str(why),
        }
    }
}
