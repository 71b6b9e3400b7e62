//! Inspects the kernel's mount table without accessing the disks, for example to detect that a
//! backup directory's disk is not mounted.
//!
//! Under systemd the server has its own mount namespace. The host's mounts and unmounts propagate
//! into it, but the namespace also has bind mounts of a directory onto itself, one for each path
//! with its own permissions. Such a *self-bind* must not be mistaken for a mounted disk. It also
//! keeps the underlying disk mounted in the namespace after the host has unmounted it.
//!
//! `procfs` does not decode the escapes in a mount point, such as `\040` for a space.

use std::path::{Component, Path, PathBuf};

use super::fs;

/// File systems in which a lookup can block: an automount point waits for its disk, and the others
/// wait for a server. FUSE file systems have types such as `fuse.sshfs`.
const MAY_BLOCK: [&str; 8] = ["autofs", "nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "fuse"];

/// The most symbolic links that the kernel follows in one path (`path_resolution(7)`).
const LINKS_MAX: usize = 40;

/// One line of `mountinfo`, see proc(5).
struct Mount {
    id: String,
    parent: String,
    device: String,
    /// The directory of the file system that is visible at `point`.
    root: PathBuf,
    /// The mount point.
    point: PathBuf,
    /// Whether this is a slave mount: a copy of a mount that another namespace still has.
    has_master: bool,
    /// The file system type, without a subtype such as `.sshfs`.
    kind: String,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (fields, file_system) = line.split_once(" - ")?;
        let fields: Vec<_> = fields.split(' ').collect();
        let [id, parent, device, root, point, ref options @ ..] = fields[..] else { return None };
        Some(Self {
            id: id.to_owned(),
            parent: parent.to_owned(),
            device: device.to_owned(),
            root: unescape(root),
            point: unescape(point),
            has_master: options.iter().any(|option| option.starts_with("master:")),
            kind: file_system.split([' ', '.']).next()?.to_owned(),
        })
    }

    /// Whether this mount shows the same directory that `outer` already has at this path.
    fn is_self_bind_in(&self, outer: &Self) -> bool {
        let below = self.point.strip_prefix(&outer.point).ok();
        self.device == outer.device
            && self.point != outer.point
            && below.is_some_and(|below| outer.root.join(below) == self.root)
    }
}

/// The mounts of this process.
pub(crate) struct MountTable(Vec<Mount>);

impl MountTable {
    /// The table is empty if `/proc` cannot be read.
    pub(crate) fn read() -> Self {
        let bytes = fs::read("/proc/self/mountinfo").unwrap_or_default();
        Self::parse(&String::from_utf8_lossy(&bytes))
    }

    fn parse(text: &str) -> Self {
        Self(text.lines().filter_map(Mount::parse).collect())
    }

    /// The innermost mount point at or above the canonical `path`.
    pub(crate) fn mount_point<'a>(&'a self, path: &'a Path) -> Option<&'a Path> {
        self.enclosing(path).map(|mount| mount.point.as_path()).max()
    }

    /// Like [`Self::mount_point`], but ignores self-binds.
    pub(crate) fn disk_mount_point<'a>(&'a self, path: &'a Path) -> Option<&'a Path> {
        let disks = self.0.iter().filter(|mount| !self.is_self_bind(mount));
        disks.map(|mount| mount.point.as_path()).filter(|point| path.starts_with(point)).max()
    }

    fn is_self_bind(&self, mount: &Mount) -> bool {
        self.0.iter().any(|outer| mount.is_self_bind_in(outer))
    }

    /// The ids of the mounts at or below the canonical `dir`.
    pub(crate) fn ids_below(&self, dir: &Path) -> Vec<String> {
        let below = self.0.iter().filter(|mount| mount.point.starts_with(dir));
        below.map(|mount| mount.id.clone()).collect()
    }

    /// The mounts at `dir` and its ancestors, except those hidden by another mount at the same
    /// point.
    fn enclosing<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = &'a Mount> {
        let is_covered = |mount: &Mount| {
            let covers = |top: &Mount| top.parent == mount.id && top.id != mount.id;
            self.0.iter().any(|top| covers(top) && top.point == mount.point)
        };
        self.0.iter().filter(move |mount| dir.starts_with(&mount.point) && !is_covered(mount))
    }

    /// Returns the mount point of systemd's `PrivateTmp` if `dir` is inside it.
    pub(crate) fn private_tmp<'a>(&'a self, dir: &'a Path) -> Option<&'a Path> {
        let mount = self.enclosing(dir).max_by_key(|mount| &mount.point)?;
        mount.root.to_string_lossy().contains("/systemd-private-").then_some(&mount.point)
    }

    /// Returns the mount point of a self-bind that keeps `dir` on a disk that the host has
    /// unmounted.
    ///
    /// The host's unmount leaves our copy of the mount without a master. A mount that was never
    /// shared has no master either, so this check also requires a self-bind on the disk and an
    /// enclosing mount that has a master.
    pub(crate) fn pinning_bind(&self, dir: &Path) -> Option<&Path> {
        let follows_host = |disk: &Mount| {
            self.0.iter().any(|outer| outer.has_master && disk.point.starts_with(&outer.point))
        };
        let orphans = self.0.iter().filter(|disk| dir.starts_with(&disk.point));
        orphans.filter(|disk| !disk.has_master && follows_host(disk)).find_map(|disk| {
            let pins = |bind: &&Mount| bind.parent == disk.id && bind.is_self_bind_in(disk);
            self.0.iter().find(pins).map(|bind| bind.point.as_path())
        })
    }

    /// Whether `fstab` lists a mount point at or above `dir` that is deeper than all mounted disks.
    fn is_disk_missing(&self, dir: &Path, fstab: &str) -> bool {
        fstab.lines().filter(|line| !line.trim_start().starts_with('#')).any(|line| {
            let mut fields = line.split_whitespace();
            let point = unescape(fields.nth(1).unwrap_or_default());
            // With these options, the entry itself may describe a self-bind.
            let options = fields.nth(1).unwrap_or_default();
            let may_bind = options.contains("bind") || options.contains("subvol");
            let serves = |mount: &Mount| {
                mount.point.starts_with(&point) && (may_bind || !self.is_self_bind(mount))
            };
            point.parent().is_some() && dir.starts_with(&point) && !self.enclosing(dir).any(serves)
        })
    }

    /// If `path` leads into a file system that may block, returns it with the symbolic links
    /// before that file system resolved. Otherwise, the caller can resolve all of it.
    pub(crate) fn resolve_up_to_blocking(&self, path: &Path) -> Option<PathBuf> {
        let (mut resolved, mut rest, mut links) =
            (PathBuf::new(), std::path::absolute(path).ok()?, 0);
        while links <= LINKS_MAX {
            let mut components = rest.components();
            match components.next()? {
                Component::ParentDir => drop(resolved.pop()),
                next => resolved.push(next),
            }
            rest = components.as_path().to_owned();
            let blocks =
                |mount: &Mount| mount.point == resolved && MAY_BLOCK.contains(&&*mount.kind);
            if resolved.parent().is_some() && self.enclosing(&resolved).any(blocks) {
                return Some(resolved.join(rest).components().collect());
            }
            if let Ok(target) = fs::read_link(&resolved) {
                resolved.pop();
                (rest, links) = (target.join(rest), links + 1);
            }
        }
        None
    }
}

/// Decodes the octal escapes that `mountinfo` and `fstab` use for white space and backslashes.
fn unescape(field: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(field.to_owned(), |text, (code, plain)| text.replace(code, plain)).into()
}

/// Whether `dir`, which need not exist, is below a mount point in `/etc/fstab` whose disk is not
/// mounted.
pub(crate) fn is_unmounted(dir: &Path) -> bool {
    // The kernel lists mount points with symbolic links resolved.
    let dir = std::path::absolute(dir).unwrap_or_default();
    let real = dir
        .ancestors()
        .find_map(|above| Some(fs::canonicalize(above).ok()?.join(dir.strip_prefix(above).ok()?)));
    let mounts = MountTable::read();
    match (real, fs::read_to_string("/etc/fstab")) {
        (Some(real), Ok(fstab)) if !mounts.0.is_empty() => mounts.is_disk_missing(&real, &fstab),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a service's mount table with these mounts below the root, whose id is 1.
    fn table(lines: &[&str]) -> MountTable {
        MountTable::parse(&format!("1 0 8:1 / / rw master:1 - ext4 a rw\n{}", lines.join("\n")))
    }

    #[test]
    fn a_mount_point_without_its_disk_is_noticed() {
        let fstab = "a / ext4\n#b /srv ext4\nc /mnt/my\\040nas/ nfs\nd none swap\n";
        let nas = table(&["2 1 0:9 / /mnt/my\\040nas rw - nfs c rw"]);
        assert!(table(&[]).is_disk_missing("/mnt/my nas".as_ref(), fstab));
        assert!(!nas.is_disk_missing("/mnt/my nas/db".as_ref(), fstab));
        assert!(!table(&[]).is_disk_missing("/srv/db".as_ref(), fstab));
    }

    #[test]
    fn a_self_bind_of_the_bare_mount_point_is_no_disk() {
        let (dir, fstab) = (Path::new("/mnt/usb/db"), "b /mnt/usb ext4 nofail");
        let bare = table(&["2 1 8:1 /mnt/usb /mnt/usb rw master:1 - ext4 a rw"]);
        assert!(bare.is_disk_missing(dir, fstab));
        assert_eq!(bare.disk_mount_point(dir), Some(Path::new("/")));
        assert!(!bare.is_disk_missing(dir, "/mnt/usb /mnt/usb none bind"));
        assert!(!bare.is_disk_missing(dir, "a /mnt/usb btrfs subvol=mnt/usb"));
        // The kernel puts a disk that is mounted later underneath the self-bind.
        let disk = "3 1 8:17 / /mnt/usb rw master:2 - ext4 b rw";
        let hidden = table(&[disk, "2 3 8:1 /mnt/usb /mnt/usb rw master:1 - ext4 a rw"]);
        assert!(hidden.is_disk_missing(dir, fstab));
        let mounted = table(&[disk, "4 3 8:17 /db /mnt/usb/db rw master:2 - ext4 b rw"]);
        assert!(!mounted.is_disk_missing(dir, fstab));
    }

    #[test]
    fn a_disk_is_pinned_only_after_the_host_has_unmounted_it() {
        let (dir, bind) = (Path::new("/mnt/usb/db"), "3 2 8:17 /db /mnt/usb/db rw - ext4 b rw");
        let orphan = "2 1 8:17 / /mnt/usb rw shared:7 - ext4 b rw";
        assert_eq!(table(&[orphan, bind]).pinning_bind(dir), Some(dir));
        assert_eq!(table(&[orphan, bind]).pinning_bind("/mnt/nas/db".as_ref()), None);
        assert_eq!(table(&[orphan]).pinning_bind(dir), None);
        let mounted = "2 1 8:17 / /mnt/usb rw shared:7 master:2 - ext4 b rw";
        assert_eq!(table(&[mounted, bind]).pinning_bind(dir), None);
        let on_host = MountTable::parse(&format!("1 0 8:1 / / rw - ext4 a rw\n{orphan}\n{bind}"));
        assert_eq!(on_host.pinning_bind(dir), None);
    }

    #[test]
    fn only_the_innermost_mount_makes_a_directory_private() {
        let mounts = table(&[
            "2 1 8:1 /tmp/systemd-private-1f-quorlite.service-a/tmp /tmp rw - ext4 a rw",
            "3 2 8:17 / /tmp/usb rw - ext4 b rw",
        ]);
        let points =
            ["/tmp/db", "/tmp/usb/db", "/tmp2"].map(|path| mounts.private_tmp(Path::new(path)));
        assert_eq!(points, [Some(Path::new("/tmp")), None, None]);
    }

    #[test]
    fn links_are_not_followed_inside_a_file_system_that_may_block() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = temp_dir.path().canonicalize().unwrap();
        fs::create_dir(root.join("usb")).unwrap();
        for (target, link) in [("usb", "link"), ("/", "usb/inner"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        let point = root.join("usb");
        let automount = format!("2 1 0:9 / {} rw - autofs systemd-1 rw", point.display());
        let resolve = |lines: &[&str], path| table(lines).resolve_up_to_blocking(&root.join(path));
        assert_eq!(resolve(&[&automount], "usb/../x"), Some(point.join("../x")));
        assert_eq!(resolve(&[&automount], "link/inner/db"), Some(point.join("inner/db")));
        assert_eq!(resolve(&[&automount], "loop/db"), None);
        let disk = format!("3 2 8:17 / {} rw - ext4 b rw", point.display());
        assert_eq!(resolve(&[&automount, &disk], "link/db"), None);
    }
}
