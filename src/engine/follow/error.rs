//! The reasons why a file that another program writes cannot be read.

use std::io;

use crate::engine::check::load::LoadError;

/// Each message is meant to follow the name of the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    #[error("does not exist")]
    Missing,
    #[error("is empty")]
    Empty,
    #[error("is not a SQLite database, or it is corrupt or encrypted ({0})")]
    NotDatabase(LoadError),
    #[error(
        "is locked exclusively. Either a write takes a long time, or the application uses PRAGMA \
         locking_mode=EXCLUSIVE, under which the file can be read only with PRAGMA journal_mode=WAL"
    )]
    Locked,
    #[error(
        "has the journal of an unfinished transaction. If the application has crashed, start it \
         again, so that SQLite rolls that transaction back. Do not remove the journal"
    )]
    HotJournal,
    #[error(
        "has the WAL of another database, because the file was replaced while it was in use. That \
         WAL may hold commits that exist nowhere else, so do not remove it. Stop the application, \
         and put the previous file back, or restore a backup with --replace, which keeps the WAL"
    )]
    ForeignWal,
    #[error(
        "is open in a program whose WAL is not next to it, so its commits cannot be seen. In a \
         container, mount the directory instead of the file. If the -wal or -shm file was deleted, \
         let the application shut down cleanly, because killing it would lose those commits"
    )]
    HiddenWal,
    #[error(
        "has several hard links, and its journal may be next to any of them. Stop the application, \
         and replace the names that it does not use with symbolic links"
    )]
    HardLinks,
    #[error(
        "is mounted without its directory, so its journal cannot be seen, and an interrupted \
         transaction could look like a committed one. Mount the directory instead"
    )]
    MountPoint,
    /// This is normally over within microseconds.
    #[error("is being overwritten, or has a WAL that does not match its index")]
    Changing,
    #[error(
        "changes too often to be read without a lock, because its journals cannot be followed. Let \
         the application use PRAGMA journal_mode=WAL and keep a connection open, without \
         locking_mode=EXCLUSIVE. If it has a busy timeout, you can instead add --allow-lock, which \
         blocks its commits during each scan"
    )]
    TooBusy,
    /// The caller must take a whole copy instead.
    #[error("has changed too much for one log entry")]
    TooManyChanges,
    #[error("cannot be copied: {0}")]
    Io(#[from] io::Error),
}
