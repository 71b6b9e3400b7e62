//! Codes for errors that fail a whole request, from which a caller chooses an HTTP status or
//! decides whether to retry. This module also defines several of Quorlite's own HTTP headers.
//!
//! Inside a program, an error carries its code as a value. A server sends it in the header
//! [`HEADER`].
//!
//! Some errors arrive with only a message: those from rqlite, and those that occur after the status
//! line has been sent or in the write queue. The code that reads such a response calls
//! [`ErrorCode::from_wire_message`], which searches for the phrases below, and nothing else may. A
//! phrase must never change, because programs of the previous release send it and search for it.
//!
//! The error of an SQL statement may contain user-supplied text, and must never be classified here.
//! Use `util::sql_cause` instead.

/// The response header that holds the code of an error.
pub(crate) const HEADER: &str = "X-QUORLITE-ERROR";

/// The response header that warns about a side effect that the sender may not have intended.
pub(crate) const WARNING_HEADER: &str = "X-QUORLITE-WARNING";

/// The error for a load of an empty file.
pub(crate) const NOTHING_LOADED: &str = "nothing was loaded: the file has no data or statements";

/// The response header for a write that could not be recorded in the undo log. Its value is a
/// sentence.
pub(crate) const UNDO_LOST_HEADER: &str = "X-QUORLITE-PAST-LOST";

/// The response header for a write that has made the database much smaller. Its value is the size
/// in bytes of the undo log, which keeps the old pages.
pub(crate) const UNDO_BYTES_HEADER: &str = "X-QUORLITE-PAST-BYTES";

/// The request header that selects the foreign key setting of a new session: `on`, `off` or
/// `cluster`. It also declares that the session lasts as long as the client's connection.
pub(crate) const FOREIGN_KEYS_HEADER: &str = "X-QUORLITE-FOREIGN-KEYS";

/// The request header with the tag by which a client can kill its request.
pub(crate) const TAG_HEADER: &str = "X-QUORLITE-TAG";
/// The request header that marks a batch from a follower's queue, whose writes have already been
/// acknowledged.
pub(crate) const QUEUED_HEADER: &str = "X-QUORLITE-QUEUED";
/// The error code of a session's statement that was killed outside a transaction.
pub(crate) const KILLED_STEP: &str = "KILLED";

pub(crate) const MEMORY_LIMIT: &str = "this needs more memory than the node has for one request";
pub(crate) const MEMORY_BUSY: &str =
    "other requests kept the node's memory for too long: try again, or raise -memory-max";
pub(crate) const KILLED: &str = "was killed on request";
pub(crate) const KILLED_BY_TRANSFER: &str = "was killed for outlasting a leadership transfer";
pub(crate) const KILLED_BY_SHUTDOWN: &str = "was killed for delaying the node's shutdown";

/// rqlite's error if a node knows of no leader.
pub(crate) const NO_LEADER: &str = "leader not found";

/// The prefixes of rqlite's errors that mean that the node is temporarily unavailable.
const NOT_READY: [&str; 6] = [
    NO_LEADER,
    "leadership was not confirmed",
    "not leader",
    "stale read",
    "store not open",
    "store not ready",
];

/// The prefixes of rqlite's errors after which the write may still be applied.
const UNKNOWN: [&str; 3] = ["leadership lost", "timed out enqueuing", "context deadline exceeded"];

/// Each code with its value in [`HEADER`] and its phrases, in the order of `ErrorCode`. The first
/// match wins. Current servers send the header for a lost session, so those phrases are needed only
/// for older servers.
const CODES: [(ErrorCode, &str, &[&str]); 7] = [
    (ErrorCode::MemoryLimit, "memory-limit", &[MEMORY_LIMIT]),
    (ErrorCode::MemoryBusy, "memory-busy", &[MEMORY_BUSY]),
    (ErrorCode::TemporaryTablesLost, "temporary-tables-lost", &["temporary tables are lost"]),
    (ErrorCode::SessionLost, "session-lost", &["does not have the session", "this baton"]),
    (ErrorCode::Killed, "killed", &[KILLED, KILLED_BY_TRANSFER, KILLED_BY_SHUTDOWN]),
    (ErrorCode::ScriptFailed, "script-failed", &[]),
    (ErrorCode::HasTables, "has-tables", &[]),
];

/// The cause of an error whose type or HTTP status is not specific enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// The work can never fit into the memory budget, so a retry is useless.
    MemoryLimit,
    /// Other requests hold the memory, so a retry may succeed.
    MemoryBusy,
    /// Like `SessionLost`, for a session that had temporary tables.
    TemporaryTablesLost,
    /// The server does not accept the baton (the session's token), so the client must begin a new
    /// session.
    SessionLost,
    /// A user or the node has killed the request, so it must not be retried.
    Killed,
    /// A statement of uploaded SQL text has failed. The body has its error as the only result.
    ScriptFailed,
    /// SQL text was to be restored into a database that has tables.
    HasTables,
}

impl ErrorCode {
    /// The value for [`HEADER`].
    pub(crate) fn name(self) -> &'static str {
        CODES[self as usize].1
    }

    /// Parses a value of [`HEADER`].
    pub(crate) fn parse(value: &str) -> Option<Self> {
        CODES.iter().find(|(_, name, _)| *name == value).map(|(code, ..)| *code)
    }

    /// Finds the code of an error that another program has sent without one.
    pub(crate) fn from_wire_message(message: &str) -> Option<Self> {
        for (code, _, phrases) in CODES {
            if phrases.iter().any(|phrase| message.contains(phrase)) {
                return Some(code);
            }
        }
        None
    }
}

/// Whether a request with this error may succeed later.
pub(crate) fn means_not_ready(message: &str) -> bool {
    NOT_READY.iter().any(|beginning| message.starts_with(beginning))
}

/// Whether a write with this error may still be applied.
pub(crate) fn leaves_outcome_unknown(message: &str) -> bool {
    UNKNOWN.iter().any(|beginning| message.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_is_found_by_its_name_and_by_its_phrases() {
        for (code, name, phrases) in CODES {
            assert_eq!(code.name(), name);
            assert_eq!(ErrorCode::parse(name), Some(code));
            for phrase in phrases {
                assert_eq!(ErrorCode::from_wire_message(&format!("error: {phrase}.")), Some(code));
            }
        }
        assert_eq!(ErrorCode::parse("of-a-later-release"), None);
        assert_eq!(ErrorCode::from_wire_message("no such table: t"), None);
    }

    #[test]
    fn lost_temporary_tables_differ_from_a_lost_session() {
        let old = "the temporary tables are lost, because this leader does not have the session";
        assert_eq!(ErrorCode::from_wire_message(old), Some(ErrorCode::TemporaryTablesLost));
    }
}
