//! Injects disk and clock faults into a running server, without root.
//!
//! The server preloads `faults.c`. A test starts a fault by creating a file in that server's fault
//! directory, which the library checks on each sync and wall clock read.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::disk::Disk;

const SOURCE: &str = include_str!("faults.c");

/// The preloaded library, compiled once for all servers of a test.
pub(crate) struct Faults {
    dir: tempfile::TempDir,
}

/// A fault to inject into one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Every sync blocks.
    Stall,
    /// A sync of the file with this inode blocks.
    Held(u64),
    /// Reads, writes and syncs block under each directory that contains a file `.hung`.
    Hang,
    /// Each sync takes this many milliseconds longer.
    Slow(u32),
    /// Each sync fails with an I/O error.
    Fail,
    /// Reading the second block of the file with this inode fails with an I/O error.
    BadBlock(u64),
    /// The wall clock is off by this many seconds.
    Clock(i32),
    /// The disk is filled before the write with this number and each later one; see
    /// [`Faults::fill`].
    Fill(u32),
    /// The file system refuses shared writable memory maps.
    Maps,
    /// Each read past the first MiB of a spilled or vacuumed file returns one flipped bit.
    FlipTemporary,
    /// Like `FlipTemporary`, but only for a rollback journal.
    FlipJournal,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Stall => "stall",
            Self::Hang => "hang",
            Self::Held(_) => "held",
            Self::Slow(_) => "slow",
            Self::Fail => "fail",
            Self::BadBlock(_) => "bad-block",
            Self::Clock(_) => "clock",
            Self::Fill(_) => "fill",
            Self::Maps => "maps",
            Self::FlipTemporary => "flip",
            Self::FlipJournal => "journal",
        }
    }

    fn text(self) -> String {
        match self {
            Self::Stall
            | Self::Hang
            | Self::Fail
            | Self::Maps
            | Self::FlipTemporary
            | Self::FlipJournal => String::new(),
            Self::Held(inode) | Self::BadBlock(inode) => inode.to_string(),
            Self::Slow(number) | Self::Fill(number) => number.to_string(),
            Self::Clock(seconds) => seconds.to_string(),
        }
    }
}

impl Faults {
    /// Compiles the library.
    pub(crate) fn prepare() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let source = dir.path().join("faults.c");
        fs::write(&source, SOURCE).expect("the source can be written");
        let status = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o"])
            .arg(dir.path().join("faults.so"))
            .arg(&source)
            .arg("-ldl")
            .status();
        assert!(status.is_ok_and(|status| status.success()), "cc compiles tests/support/faults.c");
        Self { dir }
    }

    /// Returns the environment variables that enable faults for the server `name`.
    pub(crate) fn environment(&self, name: &str) -> [(String, String); 2] {
        let dir = self.fault_dir(name);
        fs::create_dir_all(&dir).expect("a folder can be made");
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        [
            ("LD_PRELOAD".to_owned(), text(self.dir.path().join("faults.so"))),
            ("FAULTS_FOLDER".to_owned(), text(dir)),
        ]
    }

    /// Starts a fault on the server `name`.
    pub(crate) fn begin(&self, name: &str, fault: Fault) {
        let path = self.fault_dir(name).join(fault.name());
        let new = path.with_extension("new");
        fs::write(&new, fault.text()).expect("a file can be written");
        fs::rename(&new, &path).expect("a file can be renamed");
    }

    /// Starts [`Fault::Fill`] for the writes of the server `name` to `disk`.
    pub(crate) fn fill(&self, name: &str, disk: &Disk, first_write: u32) {
        disk.fill(u64::MAX);
        let link = self.fault_dir(name).join("balloon");
        std::os::unix::fs::symlink(disk.balloon(), link).expect("a link can be made");
        self.begin(name, Fault::Fill(first_write));
    }

    /// Whether [`Fault::Fill`] has filled the disk of the server `name`.
    pub(crate) fn has_filled(&self, name: &str) -> bool {
        self.fault_dir(name).join("filled").exists()
    }

    /// Whether [`Fault::Held`] has blocked a sync of the server `name`.
    pub(crate) fn is_holding(&self, name: &str) -> bool {
        self.fault_dir(name).join("holding").exists()
    }

    /// Ends all faults on the server `name`.
    pub(crate) fn end(&self, name: &str) {
        for entry in fs::read_dir(self.fault_dir(name)).into_iter().flatten().flatten() {
            fs::remove_file(entry.path()).expect("one's own file can be removed");
        }
    }

    fn fault_dir(&self, name: &str) -> PathBuf {
        Path::new(self.dir.path()).join(name)
    }
}
