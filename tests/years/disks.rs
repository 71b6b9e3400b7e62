//! Simulated backup disks and their faults.

use std::cell::RefCell;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tempfile::TempDir;

use crate::backup::target::{Copy, Found, Target};
use crate::os;

/// The disk's current fault mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mood {
    #[default]
    Good,
    /// Nothing can be written.
    ReadOnly,
    /// The disk is full after this many bytes of a backup.
    Full(u64),
}

/// Fault settings shared between the test and the backup target.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) mood: Mood,
    /// Operations left until the power fails. All later operations fail.
    pub(super) power: Option<u32>,
}

thread_local! {
    /// An action of the other node, run during the next upload.
    pub(super) static MEANWHILE: RefCell<Option<Box<dyn FnOnce()>>> = const { RefCell::new(None) };
}

/// A backup target that injects faults.
pub(super) struct Moody {
    pub(super) target: Box<dyn Target>,
    pub(super) shared: Arc<Mutex<Shared>>,
}

impl Moody {
    fn step(&self, writes: bool) -> Result<(), String> {
        let mut shared = os::lock(&self.shared);
        if let Some(left) = &mut shared.power {
            if *left == 0 {
                return Err("there is no power".to_owned());
            }
            *left -= 1;
        }
        if writes && shared.mood == Mood::ReadOnly {
            return Err("the disk is read-only".to_owned());
        }
        Ok(())
    }
}

impl Target for Moody {
    fn describe(&self) -> String {
        self.target.describe()
    }

    fn name(&self) -> &str {
        self.target.name()
    }

    fn probe(&mut self) -> Result<(), String> {
        self.step(true)?;
        self.target.probe()
    }

    fn check(&mut self) -> Result<(), String> {
        self.step(false)?;
        self.target.check()
    }

    fn find(&mut self, name: &str) -> Result<Found, String> {
        self.step(false)?;
        self.target.find(name)
    }

    fn discard(&mut self, name: &str) -> Result<(), String> {
        self.step(true)?;
        self.target.discard(name)
    }

    fn mark(&mut self, name: &str) -> Result<Option<String>, String> {
        self.step(false)?;
        self.target.mark(name)
    }

    fn digest(&mut self, name: &str) -> Result<Option<String>, String> {
        self.step(false)?;
        self.target.digest(name)
    }

    fn set_aside(&mut self, name: &str, kept_as: &str) -> Result<(), String> {
        self.step(true)?;
        self.target.set_aside(name, kept_as)
    }

    fn catalogue(&mut self) -> Result<Option<Vec<u8>>, String> {
        self.step(false)?;
        self.target.catalogue()
    }

    fn save_catalogue(&mut self, catalogue: &[u8]) -> Result<(), String> {
        self.step(true)?;
        self.target.save_catalogue(catalogue)
    }

    fn save_catalogue_if(
        &mut self,
        catalogue: &[u8],
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.step(true)?;
        self.target.save_catalogue_if(catalogue, may_replace)
    }

    fn put(&mut self, copy: &Copy, source: &mut dyn Read) -> Result<(), String> {
        self.put_if(copy, source, &mut || Ok(()))
    }

    fn put_if(
        &mut self,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.step(true)?;
        let mood = os::lock(&self.shared).mood;
        let left = if let Mood::Full(bytes) = mood { bytes } else { u64::MAX };
        self.target.put_if(copy, &mut Limited { source, left }, &mut || {
            let meanwhile = MEANWHILE.take();
            if let Some(meanwhile) = meanwhile {
                meanwhile();
            }
            may_replace()
        })
    }

    fn remove(&mut self, name: &str) -> Result<(), String> {
        self.step(true)?;
        self.target.remove(name)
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
    apart: TempDir,
    pub(super) count: usize,
    pub(super) mounted: Option<usize>,
}

impl Disks {
    pub(super) fn new(count: usize) -> Self {
        let memory = Path::new("/dev/shm");
        let apart =
            if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        let home = tempfile::tempdir().expect("a folder can be made");
        let disks =
            Self { home, apart: apart.expect("a folder can be made"), count, mounted: None };
        for disk in 0..count {
            fs::create_dir(disks.folder(disk)).expect("a folder can be made");
        }
        fs::create_dir(disks.home.path().join("below")).expect("a folder can be made");
        disks
    }

    /// Whether the backup disks are on a different device than the data.
    pub(super) fn are_apart(&self) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        let device = |folder: &TempDir| fs::metadata(folder.path()).expect("it is there").dev();
        device(&self.home) != device(&self.apart)
    }

    /// Returns the folder that holds a disk's content.
    pub(super) fn folder(&self, disk: usize) -> PathBuf {
        self.apart.path().join(format!("disk-{disk}"))
    }

    /// Returns the mount point, which is the configured backup folder.
    pub(super) fn place(&self) -> PathBuf {
        self.home.path().join("mnt")
    }

    /// Returns a path on the data disk.
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Mounts this disk, or unmounts for `None`.
    pub(super) fn mount(&mut self, disk: Option<usize>) {
        let to = disk.map_or_else(|| self.home.path().join("below"), |disk| self.folder(disk));
        fs::remove_file(self.place()).ok();
        std::os::unix::fs::symlink(to, self.place()).expect("a link can be made");
        self.mounted = disk;
    }

    /// Whether anything was written to the mount point while no disk was mounted.
    pub(super) fn is_below_used(&self) -> bool {
        let mut below = fs::read_dir(self.home.path().join("below")).expect("it is there");
        below.next().is_some()
    }
}
