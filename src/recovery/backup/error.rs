//! The errors of an automatic backup.

use std::io;
use std::path::PathBuf;

use crate::common::encrypt::WasEncrypted;
use crate::engine::check::load::LoadError;
use crate::recovery::backends::BackendError;
use crate::recovery::source::{CopyError, NotLeading};

/// The reason why a backup failed. `Timetable` decides when to retry. In the variants, `target`
/// describes the destination for the user.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    #[error(transparent)]
    WasEncrypted(#[from] WasEncrypted),
    /// The node cannot read its database.
    #[error("{0}")]
    Node(String),
    #[error(transparent)]
    Local(#[from] io::Error),
    #[error("the backup did not pass its check: {0}")]
    Corrupt(LoadError),
    #[error(
        "not enough free space for the backup in {}: {needed} bytes must be free (including \
         min_free), but only {free} are. Free some space there, or {}{advice}",
        folder.display(),
        crate::common::os::MOVE_DATA
    )]
    NoLocalSpace { folder: PathBuf, needed: u64, free: u64, advice: String },
    #[error(
        "not enough free space at the target: {needed} bytes must be free (including min_free), \
         but only {free} are. Free some space at {target}, lower \"keep\", or give the target \
         another directory"
    )]
    NoSpaceAtTarget { target: String, needed: u64, free: u64 },
    #[error("the catalogue at {target} was written by a newer version of this program")]
    NewerCatalogue { target: String },
    #[error("the catalogue at {target} is damaged ({reason}), and cannot be set aside: {error}")]
    DamagedCatalogue { target: String, reason: String, error: BackendError },
    #[error("the catalogue at {target} has vanished")]
    VanishedCatalogue { target: String },
    #[error(
        "this database is empty, and there is a backup of another database at {target}: load it \
         with quorlite restore or in the console's Backup view, or start with -auto-restore and a \
         new data directory, or move it away"
    )]
    EmptyDatabase { target: String },
    #[error(
        "{target} holds a backup that is not known to belong to this cluster, so it is not \
         replaced: {error}. Move it away, or set \"timestamp\": true"
    )]
    ForeignBackup { target: String, error: BackendError },
    #[error(
        "another node has taken over and has stored {copy} at {target}, so this node stores no \
         backup there yet. To continue with this cluster, run: quorlite backups now"
    )]
    Replaced { target: String, copy: String },
}

impl From<CopyError> for BackupError {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::File(message) => Self::Node(message),
            CopyError::Temporary(error) => error.into(),
        }
    }
}
