//! The settings of the archive, from the file of `-auto-backup`.

use std::fmt;
use std::time::Duration;

use crate::fields::Fields;

#[derive(Clone)]
pub(crate) struct Settings {
    /// The interval at which entries are sent.
    pub(crate) every: Duration,
    pub(crate) proves: bool,
    /// Whether the log is removed together with its copies.
    pub(crate) expires: bool,
    /// Bytes of disk space to leave free.
    pub(crate) min_free: u64,
    /// The target's type and settings. The archive's thread has connections of its own.
    pub(crate) kind: String,
    pub(crate) sub: Fields,
}

/// Shows no field, because `sub` may hold keys.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}
