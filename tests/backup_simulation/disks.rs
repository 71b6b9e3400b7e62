//! The backup disks of the backup simulation, and their faults. `Disks` imitates removable disks
//! with a symbolic link as the mount point. `FaultyBackend` wraps the real storage backend and
//! makes its operations fail.

use std::cell::RefCell;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tempfile::TempDir;

use crate::common::os;
use crate::common::util::compact_bytes::CompactBytes;
use crate::recovery::backends::{
    BackendError, BackendKind, BoxedReader, FileMetadata, FileRole, PutRequest, StorageBackend,
};

/// The disk's current fault mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DiskMode {
    #[default]
    Good,
    /// Nothing can be written.
    ReadOnly,
    /// Files can be written and listed, but not read.
    Capped,
    /// The disk is full after this many bytes of a backup.
    Full(u64),
}

/// Fault settings shared between the test and the backup target.
#[derive(Default)]
pub(super) struct DiskFaults {
    pub(super) mode: DiskMode,
    /// Operations left until the power fails. All later operations fail.
    pub(super) power: Option<u32>,
    /// Whether the node may have changed a file since the test last checked.
    pub(super) has_written: bool,
}

thread_local! {
    /// An action of the other node, run during the next upload.
    pub(super) static MEANWHILE: RefCell<Option<Box<dyn FnOnce()>>> = const { RefCell::new(None) };
}

/// A backup target that injects faults.
pub(super) struct FaultyBackend {
    pub(super) inner: Box<dyn StorageBackend>,
    pub(super) shared: Arc<Mutex<DiskFaults>>,
}

impl FaultyBackend {
    fn read_step(&self) -> Result<(), BackendError> {
        if os::lock(&self.shared).mode == DiskMode::Capped {
            return Err(BackendError::Denied("the cap on downloads is used up".to_owned()));
        }
        self.step(false)
    }

    fn step(&self, writes: bool) -> Result<(), BackendError> {
        let mut shared = os::lock(&self.shared);
        if let Some(left) = &mut shared.power {
            if *left == 0 {
                return Err(BackendError::Temporary("there is no power".to_owned()));
            }
            *left -= 1;
        }
        if writes && shared.mode == DiskMode::ReadOnly {
            return Err(BackendError::Temporary("the disk is read-only".to_owned()));
        }
        shared.has_written |= writes;
        Ok(())
    }
}

impl StorageBackend for FaultyBackend {
    fn kind(&self) -> BackendKind {
        self.inner.kind()
    }

    fn locate(&self, name: &str) -> String {
        self.inner.locate(name)
    }

    fn describe(&self) -> String {
        self.inner.describe()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    fn probe(&self) -> Result<(), BackendError> {
        self.step(true)?;
        self.inner.probe()
    }

    fn check(&self) -> Result<(), BackendError> {
        self.step(false)?;
        self.inner.check()
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        self.step(false)?;
        self.inner.stat(name)
    }

    fn discard(&self, name: &str) -> Result<(), BackendError> {
        self.step(true)?;
        self.inner.discard(name)
    }

    fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        self.step(false)?;
        self.inner.version(name)
    }

    fn digest(&self, name: &str) -> Result<Option<String>, BackendError> {
        self.step(false)?;
        self.inner.digest(name)
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        self.step(true)?;
        self.inner.set_aside(name, kept_as)
    }

    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        self.read_step()?;
        self.inner.get(name)
    }

    fn read_compact(&self, name: &str) -> Result<CompactBytes, BackendError> {
        self.read_step()?;
        self.inner.read_compact(name)
    }

    fn list(
        &self,
        prefix: &str,
    ) -> Result<Option<Vec<crate::recovery::backends::ListedFile>>, BackendError> {
        self.step(false)?;
        self.inner.list(prefix)
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        self.step(true)?;
        let PutRequest { name, content: content @ FileRole::Backup(..), source, may_replace } = put
        else {
            return self.inner.put(put);
        };
        let mode = os::lock(&self.shared).mode;
        let left = if let DiskMode::Full(bytes) = mode { bytes } else { u64::MAX };
        let may_replace = &mut || {
            if let Some(meanwhile) = MEANWHILE.take() {
                meanwhile();
            }
            may_replace()
        };
        self.inner.put(PutRequest {
            name,
            content,
            source: &mut Limited { source, left },
            may_replace,
        })
    }

    fn remove(&self, name: &str) -> Result<(), BackendError> {
        self.step(true)?;
        self.inner.remove(name)
    }
}

struct Limited<'a> {
    source: &'a mut dyn Read,
    left: u64,
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        let length = buffer.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let count = self.source.read(&mut buffer[..length])?;
        self.left -= count as u64;
        Ok(count)
    }
}

/// The mount point and the disks that are mounted on it in turn.
pub(super) struct Disks {
    home: TempDir,
    /// Holds the disks, if possible on another file system, so that a missing mount is detectable.
    disks_dir: TempDir,
    pub(super) count: usize,
    pub(super) mounted: Option<usize>,
}

impl Disks {
    pub(super) fn new(count: usize) -> Self {
        let memory = Path::new("/dev/shm");
        let disks_dir =
            if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        let home = tempfile::tempdir().expect("a folder can be made");
        let disks = Self {
            home,
            disks_dir: disks_dir.expect("a folder can be made"),
            count,
            mounted: None,
        };
        for disk in 0..count {
            fs::create_dir(disks.content_dir(disk)).expect("a folder can be made");
        }
        fs::create_dir(disks.home.path().join("below")).expect("a folder can be made");
        disks
    }

    /// Whether the backup disks are on a different device than the data.
    pub(super) fn are_on_another_device(&self) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        let device = |dir: &TempDir| fs::metadata(dir.path()).expect("it is there").dev();
        device(&self.home) != device(&self.disks_dir)
    }

    /// Returns the directory that holds a disk's content.
    pub(super) fn content_dir(&self, disk: usize) -> PathBuf {
        self.disks_dir.path().join(format!("disk-{disk}"))
    }

    /// Returns the mount point, which is the configured backup directory.
    pub(super) fn mount_point(&self) -> PathBuf {
        self.home.path().join("mnt")
    }

    /// Returns a path on the data disk.
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Mounts this disk, or unmounts for `None`.
    pub(super) fn mount(&mut self, disk: Option<usize>) {
        let to = disk.map_or_else(|| self.home.path().join("below"), |disk| self.content_dir(disk));
        fs::remove_file(self.mount_point()).ok();
        std::os::unix::fs::symlink(to, self.mount_point()).expect("a link can be made");
        self.mounted = disk;
    }

    /// Whether anything was written to the mount point while no disk was mounted.
    pub(super) fn was_written_unmounted(&self) -> bool {
        let mut below = fs::read_dir(self.home.path().join("below")).expect("it is there");
        below.next().is_some()
    }
}
