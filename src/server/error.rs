//! The sentence with which a server fails.

use std::fmt::Display;

/// A message that explains why the server failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServerError(pub(super) String);

pub(super) fn sentence(error: impl Display) -> ServerError {
    ServerError(error.to_string())
}
