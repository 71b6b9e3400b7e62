//! The errors of the archiver, the task that uploads the Raft log to a backup target.

use std::io;

use crate::common::encrypt::WasEncrypted;
use crate::recovery::backends::BackendError;
use crate::recovery::restore::reading::store::ArchiveError;
use crate::recovery::source::NotLeading;

/// The reason why the log cannot be archived now. `core::uploads` decides when to retry.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveWriteError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(
        "the target has {free} bytes free, less than min_free. Free some space at {target}, lower \
         \"keep\", or give the target another directory"
    )]
    Full { target: String, free: u64 },
    /// The index at the target is not the one that this writer saved. A new writer must continue
    /// from the target's index.
    #[error("the index of the archive is gone or was replaced")]
    Orphaned,
    /// An index was stored, but reading it back gave other bytes. Holds the name of its timeline.
    #[error(
        "the target does not return what was stored there, so nothing more is sent. If \"command\" \
         encrypts or compresses, \"fetch\" must reverse that. Or use \"encrypt\" instead"
    )]
    Garbled(String),
    #[error(transparent)]
    WasEncrypted(#[from] WasEncrypted),
    #[error("the archive has changed while it was read")]
    ChangedDuringRead,
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    #[error("leadership has changed")]
    NewTerm,
    /// The node cannot read its own log.
    #[error("{0}")]
    Node(String),
    #[error(transparent)]
    Local(#[from] io::Error),
    #[error("cannot start a thread: {0}")]
    NoThread(io::Error),
}
