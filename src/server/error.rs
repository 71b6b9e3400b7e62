//! The error with which the server exits.

use std::fmt::Display;

/// A message that explains why the server failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServerError(pub(crate) String);

pub(super) fn to_error(error: impl Display) -> ServerError {
    ServerError(error.to_string())
}

/// Returns an adapter for `map_err` that prefixes an error with the startup step that failed.
pub(super) fn failed_to<E: Display>(step: impl Display) -> impl Fn(E) -> ServerError {
    move |error| ServerError(format!("failed to {step}: {error}"))
}
