//! The settings of the archive, from the file of `-auto-backup`.

use std::fmt;
use std::time::Duration;

use crate::encrypt::Keys;
use crate::places::Address;

#[derive(Clone)]
pub(crate) struct Settings {
    /// The interval at which entries are sent.
    pub(crate) every: Duration,
    pub(crate) proves: bool,
    /// Whether the log is removed together with its copies.
    pub(crate) expires: bool,
    /// Bytes of disk space to leave free.
    pub(crate) min_free: u64,
    pub(crate) address: Address,
    pub(crate) keys: Keys,
    /// Its position among the node's archives.
    pub(crate) number: usize,
}

/// Shows no field, because some are secret.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}
