//! Separates statement errors from faults, which are failures local to this node.
//!
//! An error that the statement itself causes, such as a constraint violation, is its outcome and is
//! returned to the client. A fault (full disk, I/O error, out of memory) must never become an
//! outcome. Otherwise the leader would commit the rest of the request, and nodes that replay the
//! same SQL would diverge.
//!
//! `classify` decides by SQLite's result code. A VFS can return only a code, so it leaves further
//! details in thread-locals of this module.

use std::cell::{Cell, RefCell};
use std::error::Error as StdError;

use rusqlite::{Error, ffi};

use super::codes::{self, ErrorScope};
use crate::common::memory::MemoryShortage;
use crate::common::os;
use crate::common::util::error_code::ErrorCode;
use crate::replication::storage::checked_file::TemporaryDamage;

/// The message for `SQLITE_IOERR_SHMMAP`, which SQLite describes only as "disk I/O error".
const MMAP_FAILED: &str = "its WAL index cannot be mapped into memory (mmap). Some file systems refuse \
    that, such as JFFS2: put the data directory on ext4, F2FS or UBIFS. On those, raise ulimit -v";

const DISK_FULL_HINT: &str = "Free some space on that disk, or process fewer rows at a time";

/// A failure local to this node. The operation has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{kind}: {message}")]
pub struct Fault {
    /// The kind of failure.
    pub kind: FaultKind,
    /// The underlying error message.
    pub message: String,
    /// Whether only a restart can recover, by replaying the log from the last checkpoint. For
    /// example, the kernel may have dropped dirty pages after a failed sync.
    pub needs_restart: bool,
    /// Set if the memory budget has refused the work.
    pub(crate) code: Option<ErrorCode>,
}

/// The kind of a [`Fault`], which determines the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FaultKind {
    /// The disk is full: try again when there is space.
    #[display("the disk is full")]
    DiskFull,
    /// Reading or writing failed: try again, and if that fails too, stop.
    #[display("the database cannot be read or written")]
    InputOutput,
    /// No memory: try again a little later.
    #[display("no memory")]
    OutOfMemory,
    /// The file is corrupt: stop, and rejoin with an empty directory.
    #[display("the database file is damaged or unreadable")]
    Damaged,
    /// This node is shutting down.
    #[display("the node is shutting down")]
    Stopped,
    /// Another program has locked or removed the file, or made it read-only.
    #[display("the database file is not available")]
    Unavailable,
}

impl StdError for Fault {}

/// The error for a page that has failed verification and must not be used.
#[derive(Debug, thiserror::Error)]
pub(in crate::engine) enum PageCorruption {
    #[error(
        "page {page} of {file} has changed, and no transaction wrote it; no good copy was found"
    )]
    Page { page: u32, file: std::path::PathBuf },
    #[error("a page of {0} has changed, and no checksum tells which")]
    Unknown(std::path::PathBuf),
}

impl PageCorruption {
    pub(in crate::engine) fn is(error: &std::io::Error) -> bool {
        error.get_ref().is_some_and(<dyn StdError + Send + Sync>::is::<Self>)
    }
}

impl From<PageCorruption> for std::io::Error {
    fn from(damage: PageCorruption) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, damage)
    }
}

/// The reason why a page of a virtual database, such as a historical state, cannot be read. It does
/// not imply damage to the node's own files.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::engine) struct UnreadableState(pub(in crate::engine) String);

impl UnreadableState {
    /// The result code that a VFS returns for this error. SQLite itself never produces it.
    pub(in crate::engine) const CODE: i32 = ffi::SQLITE_IOERR_DATA;

    /// Returns whether `error` is an `UnreadableState` or damage to a temporary file. If so, its
    /// text is saved for [`message`], because a VFS cannot return text.
    pub(in crate::engine) fn note(error: &std::io::Error) -> bool {
        let known =
            error.get_ref().filter(|inner| inner.is::<Self>() || inner.is::<TemporaryDamage>());
        known.inspect(|inner| UNREADABLE_STATE.set(Some(inner.to_string()))).is_some()
    }
}

impl Fault {
    pub(in crate::engine) fn new(kind: FaultKind, message: String) -> Self {
        Self { kind, message, needs_restart: false, code: None }
    }

    /// Creates a fault that needs a restart, because the state on disk is unknown.
    pub(in crate::engine) fn fatal(message: String) -> Self {
        Self { needs_restart: true, ..Self::new(FaultKind::InputOutput, message) }
    }

    /// Creates a fault for a failed read of an auxiliary file.
    pub fn unreadable(error: &std::io::Error) -> Self {
        let kind =
            if PageCorruption::is(error) { FaultKind::Damaged } else { FaultKind::InputOutput };
        Self::new(kind, error.to_string())
    }

    /// Creates a fault for a failed write of an auxiliary file.
    pub fn unwritable(error: &std::io::Error) -> Self {
        if os::is_no_room(error) {
            Self::disk_full(&format!("{error}. {DISK_FULL_HINT}"))
        } else {
            Self::unreadable(error)
        }
    }

    /// Creates a fault for work aborted by shutdown.
    pub fn stopped(message: &str) -> Self {
        Self::new(FaultKind::Stopped, message.to_owned())
    }

    /// Creates a fault for a full disk.
    pub fn disk_full(message: &str) -> Self {
        Self::new(FaultKind::DiskFull, message.to_owned())
    }

    /// Creates a fault for work that the memory budget has refused.
    pub(in crate::engine) fn short_of(short: MemoryShortage) -> Self {
        Self { code: Some(short.code()), ..Self::new(FaultKind::OutOfMemory, short.to_string()) }
    }

    /// Creates a fault for a corrupt database.
    pub fn damaged(message: &str) -> Self {
        Self::new(FaultKind::Damaged, message.to_owned())
    }

    /// Creates a fault for a missing or damaged detached body, the file that holds a large log
    /// entry's data.
    pub fn missing_file(name: &str) -> Self {
        let message = format!(
            "the detached body {name} is missing or damaged; the other nodes are asked for it. If \
             none has it, use POST /repair on a cluster node; on a single node, \
             restore a backup into a new data directory"
        );
        Self::new(FaultKind::Unavailable, message)
    }

    /// Converts an error from outside user SQL: opening, BEGIN, COMMIT or a setting.
    pub(in crate::engine) fn from_sqlite(error: &Error) -> Self {
        classify(error).map_or_else(|fault| fault, |text| Self::new(FaultKind::Unavailable, text))
    }
}

/// Returns the message of an error that the statement itself has caused, or else the local fault.
/// The decision is made by result code, in [`codes`].
///
/// `SQLITE_INTERRUPT` is a fault here. A caller with its own limit checks that limit first.
pub(in crate::engine) fn classify(error: &Error) -> Result<String, Fault> {
    let message = message(error);
    let Some(code) = error.sqlite_extended_error_code() else {
        // Errors from rusqlite itself concern the statement, such as a bad function argument.
        return Ok(message);
    };
    let kind = match codes::scope(code) {
        ErrorScope::Statement => return Ok(message),
        // The disk is not full, so the row ids or the page limit are exhausted.
        ErrorScope::Local(FaultKind::DiskFull)
            if code == ffi::SQLITE_FULL && !DISK_FULL.replace(false) =>
        {
            return Ok(message);
        }
        ErrorScope::Local(kind) => kind,
    };
    let message = match code {
        ffi::SQLITE_IOERR_SHMMAP => MMAP_FAILED.to_owned(),
        ffi::SQLITE_FULL => format!("{message}. {DISK_FULL_HINT}"),
        _ => message,
    };
    let needs_restart = matches!(code, ffi::SQLITE_IOERR_FSYNC | ffi::SQLITE_IOERR_DIR_FSYNC);
    Err(Fault { needs_restart, ..Fault::new(kind, message) })
}

/// Returns SQLite's error message without rusqlite's additions.
pub(crate) fn message(error: &Error) -> String {
    if error.sqlite_extended_error_code() == Some(UnreadableState::CODE)
        && let Some(text) = UNREADABLE_STATE.with_borrow(Clone::clone)
    {
        return text;
    }
    match error {
        Error::SqliteFailure(_, Some(message)) | Error::SqlInputError { msg: message, .. } => {
            message.clone()
        }
        Error::SqliteFailure(error, None) => ffi::code_to_str(error.extended_code.get()).to_owned(),
        other => other.to_string(),
    }
}

// SQLite's file methods, such as `xRead` and `xWrite`, can return only a result code, and the
// methods of a temporary file do not know their connection. They leave the details here.
thread_local! {
    /// Whether a write on this thread met a full disk since the last error was classified.
    static DISK_FULL: Cell<bool> = const { Cell::new(false) };

    /// The last [`UnreadableState`] on this thread.
    static UNREADABLE_STATE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records that the disk is full. SQLite's result code alone is ambiguous, because it also reports
/// a table without free row ids.
pub(in crate::engine) fn note_disk_full() {
    DISK_FULL.set(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(code: i32) -> Option<Fault> {
        classify(&Error::SqliteFailure(ffi::Error::new(code), None)).err()
    }

    fn kind(code: i32) -> Option<FaultKind> {
        fault(code).map(|fault| fault.kind)
    }

    #[test]
    fn a_failed_sync_needs_a_restart() {
        assert!(fault(ffi::SQLITE_IOERR_FSYNC).unwrap().needs_restart);
        assert!(!fault(ffi::SQLITE_IOERR_WRITE).unwrap().needs_restart);
    }

    #[test]
    fn only_node_independent_errors_are_outcomes() {
        for code in [1, 4, 6, 12, 16, 17, 18, 19, 20, 21, 23, 24, 25, 518, 787, 1555, 2067] {
            assert_eq!(kind(code), None, "code {code}");
        }
        for code in [2, 3, 5, 7, 8, 9, 10, 11, 14, 15, 22, 26, 266, 522, 261, 779, 200] {
            assert!(kind(code).is_some(), "code {code}");
        }
        assert_eq!(kind(ffi::SQLITE_CORRUPT_VTAB), None);
        assert_eq!(kind(ffi::SQLITE_IOERR_SHORT_READ), Some(FaultKind::InputOutput));
        assert_eq!(kind(ffi::SQLITE_FULL), None, "no disk was full");
    }
}
