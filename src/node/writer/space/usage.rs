//! Measures what occupies the disk of the data directory.

use std::path::Path;

use super::policy::SpaceUsage;
use crate::common::disk::durable;
use crate::common::os::{self, fs};
use crate::node::writer::store::Store;

/// Name prefixes of the temporary directories in the data directory.
const TEMP_PREFIXES: [&str; 5] = ["scratch", "proof", "healing", "rebuilding", ".quorlite-"];

impl SpaceUsage {
    /// Measures disk usage, except for temporary data, which is slower to measure.
    pub(super) fn quick(store: &Store) -> Self {
        Self {
            free: store.free_bytes(),
            pending: store.machine().sizes().pending_bytes().unwrap_or(0),
            temp: 0,
            undo: store.machine().undo_log().bytes(),
        }
    }

    /// Measures disk usage for a write in the data directory `dir`. `own_temp` is the size of the
    /// write's own temporary files, which count as free because they are deleted before it needs
    /// the space.
    pub(super) fn for_write(store: &Store, dir: &Path, own_temp: u64) -> Self {
        let (quick, machine) = (Self::quick(store), store.machine());
        let own_unnamed = own_temp + machine.stored().spilled_bytes();
        let others = os::unnamed_bytes(dir).saturating_sub(own_unnamed);
        let temp = others + temporary_bytes(dir) + machine.sizes().wal_file_bytes();
        Self { free: quick.free.saturating_add(own_temp), temp, ..quick }
    }

    /// Measures long-term disk usage, in which the log, its detached bodies and the page cache's
    /// file also count as temporary.
    pub(super) fn long_term(store: &Store, dir: &Path) -> Self {
        let (usage, saver) = (Self::for_write(store, dir, 0), store.saver());
        let bodies = os::folder_bytes(saver.bodies().refs().bodies.folder());
        let spilled = store.machine().stored().spilled_bytes();
        Self { temp: usage.temp + saver.log().bytes_on_disk() + bodies + spilled, ..usage }
    }
}

/// Returns the size of the WAL plus the log, including the log's detached bodies.
pub(super) fn reclaimable_bytes(store: &Store) -> u64 {
    store.saver().bytes() + store.machine().sizes().wal_file_bytes()
}

/// Returns the size of the temporary files and directories in the data directory and in its `db`
/// subdirectory.
fn temporary_bytes(dir: &Path) -> u64 {
    let bytes = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_temporary = TEMP_PREFIXES.iter().any(|start| name.starts_with(start))
            || path.extension().is_some_and(|ending| ending == durable::TEMPORARY);
        match is_temporary.then(|| fs::metadata(path)) {
            Some(Ok(metadata)) if metadata.is_dir() => os::folder_bytes(path),
            Some(Ok(metadata)) => metadata.len(),
            None if name == "db" => temporary_bytes(path),
            Some(Err(_)) | None => 0,
        }
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| bytes(&entry.path())).sum()
}
