//! Keeps a node from starting with an empty data directory while the disk for that directory is not
//! mounted.

use std::path::Path;

use super::ServerError;
use crate::common::os;

/// Fails if `dir` is missing or empty, and `/etc/fstab` puts it on an unmounted disk. A node that
/// started there would have no data and no access control, and mounting the disk later would hide
/// its writes.
pub(super) fn refuse_missing_disk(dir: &Path) -> Result<(), ServerError> {
    let is_new = os::fs::read_dir(dir).map_or(true, |mut names| names.next().is_none());
    if is_new && os::is_unmounted(dir) {
        return Err(ServerError(format!(
            "{} is on a disk of /etc/fstab that is not mounted, so the node would begin empty. Mount \
             that disk, or remove its line from /etc/fstab",
            dir.display()
        )));
    }
    Ok(())
}
