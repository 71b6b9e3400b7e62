//! The interface through which the archive reads and writes its files at a target.

use std::io::Read;

/// Named files at a target. A name is relative to the place of the copies, and may begin with the
/// archive's folder. Errors are messages as those of a [`super::Target`].
pub(super) trait Store: Send + Sync {
    /// The name of copies, without the timestamp prefix.
    fn name(&self) -> &str;

    /// Opens a file; `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Box<dyn Read + Send>>, String>;

    /// Creates or replaces a file atomically.
    fn put(&self, name: &str, source: &mut dyn Read) -> Result<(), String>;

    /// Removes a file. Succeeds if it is missing.
    fn remove(&self, name: &str) -> Result<(), String>;
}
