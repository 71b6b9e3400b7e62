//! The released second name of the check of a database file.

use std::path::Path;

use crate::db::load::{LoadError, check};

/// The same as [`check`].
pub fn check_stranger(
    path: &Path,
    goes_on: impl FnMut() -> bool + Send + 'static,
) -> Result<Vec<String>, LoadError> {
    check(path, goes_on)
}
