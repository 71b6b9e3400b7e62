//! Tells whether a folder belongs on a disk that is not mounted.

use std::path::Path;

use super::fs;

/// Whether `folder`, which need not exist, is below a mount point of `/etc/fstab` without its disk.
pub(crate) fn is_unmounted(folder: &Path) -> bool {
    // The kernel lists mount points without links.
    let folder = std::path::absolute(folder).unwrap_or_default();
    let real = folder.ancestors().find_map(|above| {
        Some(fs::canonicalize(above).ok()?.join(folder.strip_prefix(above).ok()?))
    });
    match (real, fs::read_to_string("/etc/fstab"), fs::read_to_string("/proc/self/mounts")) {
        (Some(real), Ok(wanted), Ok(mounted)) => is_missing(&real, &wanted, &mounted),
        _ => false,
    }
}

/// A mount point without its disk is an empty folder. Both tables have the format of fstab(5).
fn is_missing(folder: &Path, wanted: &str, mounted: &str) -> bool {
    let depth = |table: &str| {
        let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
        let points = lines.filter_map(|line| line.split_whitespace().nth(1));
        let above = points.map(|it| it.replace("\\040", " ")).filter(|it| folder.starts_with(it));
        above.map(|it| it.trim_end_matches('/').len()).max().unwrap_or(0)
    };
    depth(wanted) > depth(mounted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_without_its_disk_is_noticed() {
        let wanted = "a / ext4\n#b /srv ext4\nc /mnt/my\\040nas/ nfs\nd none swap\n";
        assert!(is_missing("/mnt/my nas".as_ref(), wanted, "a / ext4"));
        assert!(!is_missing("/mnt/my nas/db".as_ref(), wanted, "c /mnt/my\\040nas nfs"));
        assert!(!is_missing("/srv/db".as_ref(), wanted, "a / ext4"));
    }
}
