//! Observes a process's disk writes through kernel counters and file metadata.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The first read of a file sets its access time, and the reader is charged for the inode's page.
const ACCESS_TIME_BYTES: u64 = 4 * 4096;

/// A file's length, mtime and ctime (in nanoseconds).
type File = (u64, i128, i128);

/// A snapshot of a process's write counter and its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Writes {
    /// Bytes of page cache dirtied (`write_bytes` in proc(5)). Large folios count in full.
    pub(crate) dirtied: u64,
    files: BTreeMap<PathBuf, File>,
}

/// Returns the bytes passed to write(2) and similar calls, for any kind of descriptor.
pub(crate) fn bytes_written(pid: u32) -> u64 {
    number(pid, "wchar:")
}

fn number(pid: u32, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).expect("the process runs");
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.trim().parse().ok()).expect("proc(5) lists it")
}

impl Writes {
    pub(crate) fn capture(pid: u32, directory: &Path) -> Self {
        let mut files = BTreeMap::new();
        collect_files(directory, &mut files);
        Self { dirtied: number(pid, "write_bytes:"), files }
    }

    /// Whether the process has written anything since `before`.
    pub(crate) fn has_grown_since(&self, before: &Self) -> bool {
        self.files != before.files || self.dirtied > before.dirtied + ACCESS_TIME_BYTES
    }
}

fn collect_files(dir: &Path, files: &mut BTreeMap<PathBuf, File>) {
    for entry in fs::read_dir(dir).expect("it is a folder").flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let to_nanos = |seconds, nanos| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
        let changed = to_nanos(metadata.mtime(), metadata.mtime_nsec());
        let touched = to_nanos(metadata.ctime(), metadata.ctime_nsec());
        files.insert(entry.path(), (metadata.len(), changed, touched));
        if metadata.is_dir() {
            collect_files(&entry.path(), files);
        }
    }
}
