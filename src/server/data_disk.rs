//! Keeps a node from beginning anew while its disk is away.

use std::path::Path;

use super::ServerError;
use crate::os;

/// A node that began there would be empty and open, and the disk would later hide its writes.
pub(super) fn refuse_missing_disk(folder: &Path) -> Result<(), ServerError> {
    let is_new = os::fs::read_dir(folder).map_or(true, |mut names| names.next().is_none());
    if is_new && os::is_unmounted(folder) {
        return Err(ServerError(format!(
            "{} is on a disk of /etc/fstab that is not mounted, so the node would begin empty. Mount \
             that disk, or remove its line from /etc/fstab",
            folder.display()
        )));
    }
    Ok(())
}
