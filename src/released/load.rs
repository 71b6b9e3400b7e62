//! A released alias for the check of a database file, kept for compatibility.

use std::path::Path;

use crate::engine::db::load::{LoadError, check};

/// The same as [`check`].
pub fn check_stranger(
    path: &Path,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    check(path, should_continue)
}
