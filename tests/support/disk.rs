//! A small private file system that a test can fill. Needs root.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::skipping::skip;

/// A mounted file system, unmounted on drop.
pub(crate) struct Disk {
    dir: tempfile::TempDir,
}

impl Disk {
    /// Mounts a tmpfs. Prints the reason and returns `None` if that fails.
    pub(crate) fn mount(megabytes: u32) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"])
            .arg(dir.path())
            .output();
        let is_mounted = status.as_ref().is_ok_and(|output| output.status.success());
        if !is_mounted {
            skip(&format!("a tmpfs cannot be mounted here (needs root): {status:?}"));
            return None;
        }
        Some(Self { dir })
    }

    /// Mounts a file system of the ext family with blocks of 1 KiB, as `mkfs` makes on a small
    /// partition. Prints the reason and returns `None` if that fails.
    pub(crate) fn mount_with_small_blocks(kind: &str, megabytes: u32) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        // The image lies below the mount point, and is removed together with it.
        let script = format!(
            "truncate -s {megabytes}M \"$0/image\" && mkfs.{kind} -q -m0 -b 1024 \"$0/image\" && \
             mount -o loop \"$0/image\" \"$0\""
        );
        let status = Command::new("sh").args(["-c", &script]).arg(dir.path()).output();
        if !status.as_ref().is_ok_and(|output| output.status.success()) {
            skip(&format!("a loop device cannot be mounted here (needs root): {status:?}"));
            return None;
        }
        Some(Self { dir })
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the free space in bytes.
    pub(crate) fn free(&self) -> u64 {
        let status = rustix::fs::statvfs(self.path()).expect("it is mounted");
        status.f_bavail * status.f_frsize
    }

    /// Returns the path of the filler file with which `fill` uses up space.
    pub(super) fn balloon(&self) -> PathBuf {
        self.path().join("balloon")
    }

    /// Fills the disk until at most `leave` bytes are free. Does nothing if fewer are free already.
    pub(crate) fn fill(&self, leave: u64) {
        let bytes = self.free().saturating_sub(leave);
        let length = usize::try_from(bytes).expect("a small disk");
        let balloon = OpenOptions::new().append(true).create(true).open(self.balloon());
        let written = balloon.and_then(|mut balloon| balloon.write_all(&vec![1; length]));
        // A concurrent writer may fill the disk first.
        let is_full = written.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        assert!(is_full || written.is_ok(), "a balloon: {written:?}");
    }

    /// Frees the space that `fill` took.
    pub(crate) fn release(&self) {
        // Truncate before removing, because a process that another test is starting may hold the
        // file open, which would keep its space allocated.
        std::fs::write(self.balloon(), "").expect("it can be emptied");
        std::fs::remove_file(self.balloon()).expect("the disk was filled");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because the server of a failed test may still have files open.
        Command::new("umount").arg("-l").arg(self.path()).status().ok();
    }
}
