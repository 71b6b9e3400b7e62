//! The names of the databases and directories that the client puts next to a user's files.

use std::path::Path;

use crate::common::os::fs;
use crate::engine::write::mirror::{LOCK_ENDING, ORIGIN_ENDING, with_suffix};

/// A file that is kept instead of being overwritten is named `FILE.REASON-DATE`.
pub(crate) const OF_ANOTHER_CLUSTER: &str = "of-another-cluster";
pub(crate) const WITH_LOST_WRITES: &str = "with-lost-writes";
pub(crate) const CHANGED: &str = "changed";
pub(crate) const BEFORE_RESTORE: &str = "before-restore";
pub(crate) const OF_UNKNOWN_ORIGIN: &str = "of-unknown-origin";

/// The endings of a copy and of a mirror that are still being written.
pub(crate) const COPYING: &str = "-copying";
pub(crate) const NEW_MIRROR: &str = "-mirror-new";

/// Whether this is a state directory, a temporary file, a kept file or a mirror.
pub(crate) fn is_own(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_dated = |reason: &&str| {
        let date = name.rsplit_once(&format!(".{reason}-")).and_then(|(_, rest)| rest.get(..10));
        date.is_some_and(|date| date.parse::<jiff::civil::Date>().is_ok())
    };
    name.starts_with(".quorlite-")
        || name.starts_with('.') && name.ends_with(".quorlite")
        || [COPYING, NEW_MIRROR].iter().any(|ending| name.ends_with(ending)) && !fs::is_dir(path)
        || [OF_ANOTHER_CLUSTER, WITH_LOST_WRITES, CHANGED, BEFORE_RESTORE, OF_UNKNOWN_ORIGIN]
            .iter()
            .any(is_dated)
        || fs::is_file(&with_suffix(path, LOCK_ENDING))
            && fs::is_file(&with_suffix(path, ORIGIN_ENDING))
}
