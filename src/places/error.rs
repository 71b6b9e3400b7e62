//! The errors of all places.

use std::io;

/// Why an operation at a place has failed.
///
/// Each variant holds a sentence for the log and `/status`, without a final period. It names the
/// operation, its object and the remote error, and never contains a password or key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PlaceError {
    /// The place answers, and has no such file.
    #[error("{0}")]
    Missing(String),
    /// The credentials do not allow it. The file may or may not exist.
    #[error("{0}")]
    Denied(String),
    /// The condition of a write no longer holds. Look again before the next attempt.
    #[error("{0}")]
    Changed(String),
    /// A later attempt may succeed. A bucket has already used up its quick retries.
    #[error("{0}")]
    Temporary(String),
    /// The same attempt would fail again.
    #[error("{0}")]
    Final(String),
}

/// Never `Missing`: a file that is not found may be on a disk that is not mounted.
impl From<io::Error> for PlaceError {
    fn from(error: io::Error) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// Turns a missing file into `None`.
pub(crate) fn optional<T>(result: Result<T, PlaceError>) -> Result<Option<T>, PlaceError> {
    match result {
        Err(PlaceError::Missing(_)) => Ok(None),
        result => result.map(Some),
    }
}
