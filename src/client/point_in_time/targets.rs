//! Reads the backup targets that `--from` names, and maps their errors to exit statuses.

use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::fields::Fields;
use crate::restore::{ArchiveError, FetchError, TargetLocation};

/// The variable that stands in for `--from`.
pub(super) const ARCHIVE_VARIABLE: &str = "QUORLITE_ARCHIVE";

pub(super) fn config_file(from: Option<&Path>) -> Option<PathBuf> {
    from.map(PathBuf::from).or_else(|| std::env::var_os(ARCHIVE_VARIABLE).map(PathBuf::from))
}

/// Reads the targets in the file of `--from`, each with its other fields.
pub(in crate::client) fn targets(
    from: Option<&Path>,
    session: &Session,
) -> Result<Vec<(TargetLocation, Fields)>, Failure> {
    let file = config_file(from).ok_or_else(|| {
        Failure::usage(format!(
            "name the file of -auto-backup with --from, or in {ARCHIVE_VARIABLE}"
        ))
    })?;
    Ok(TargetLocation::read(&file, session.identities()?)?)
}

impl From<FetchError> for Failure {
    fn from(error: FetchError) -> Self {
        ArchiveError::from(error).into()
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Usage(text) | ArchiveError::Locked(text) => Self::usage(text),
            ArchiveError::Target(text) => Self::unreachable(text),
            ArchiveError::Damaged(text) => Self::bad_file(text),
            ArchiveError::Local(text) => Self::local_file(text),
        }
    }
}
