//! Produces a compacted backup of a snapshot with `VACUUM INTO`.
//!
//! SQLite cannot vacuum inside a transaction, so the snapshot is first copied to a file. That takes
//! about a second per gigabyte, after which the snapshot no longer holds the WAL. The copy is
//! vacuumed into a second file, which is unlinked before it is sent. Files left by a crash end in
//! `.tmp`.

use std::io::{self, Read, Write as _};
use std::path::Path;

use super::copy;
use super::pages::{Journal, Pages};
use super::snapshot::Snapshot;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::temporary_vfs;
use crate::replication::storage::checked_file::{CheckedFile, CheckedReader};
use crate::replication::storage::durable::{self, TemporaryPath};

const COPY_BYTES: usize = 256 << 10;

/// A vacuumed backup. Its file is deleted on drop.
#[derive(Debug)]
pub struct Vacuumed {
    file: CheckedReader,
    bytes: u64,
}

/// Copies and vacuums `snapshot` in `dir`. `name` must be unique to this call. `should_continue` is
/// polled every few milliseconds.
///
/// # Errors
/// `StorageFull` up front if both copies plus `reserve` do not fit. Errors leave no files.
pub fn vacuum(
    snapshot: Snapshot,
    dir: &Path,
    name: &str,
    reserve: u64,
    mut should_continue: impl FnMut() -> bool + Send + 'static,
) -> io::Result<Vacuumed> {
    let needed = snapshot.bytes().saturating_mul(2).saturating_add(reserve);
    let free = os::reclaim_space(dir, needed).map_err(|error| durable::at(dir, &error))?;
    if free < needed {
        let advice = os::space_advice(dir, "take the backup without vacuum");
        let message = format!(
            "not enough free space to vacuum: {needed} bytes must be free, but only {free} \
                are. {advice}"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    let [copy, vacuumed] = ["copy", "vacuumed"].map(|step| {
        let path = dir.join(format!("{name}-{step}.{}", durable::TEMPORARY));
        TemporaryPath::with_warning(path, "a temporary file stays until the next start")
    });
    let copied = write_pages(Pages::new(snapshot, Journal::Delete)?, &copy, &mut should_continue)?;
    let file = temporary_vfs::create(&vacuumed)?;
    copy::vacuum_into(&copy, &vacuumed, should_continue)?;
    drop((copy, copied));
    let bytes = file.length();
    stats::add(Stat::WrittenBackups, bytes);
    Ok(Vacuumed { file: file.reader(), bytes })
}

impl Vacuumed {
    /// Length of the whole stream.
    pub fn length(&self) -> u64 {
        self.bytes
    }
}

impl Read for Vacuumed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

fn write_pages(
    mut pages: Pages,
    path: &Path,
    should_continue: &mut impl FnMut() -> bool,
) -> io::Result<CheckedFile> {
    let mut file = temporary_vfs::create(path)?;
    let mut buffer = vec![0; COPY_BYTES];
    while let count @ 1.. = pages.read(&mut buffer)? {
        if !should_continue() {
            return Err(copy::cancelled());
        }
        let written = file.write_all(&buffer[..count]);
        written.map_err(|error| durable::at(path, &error))?;
        stats::add(Stat::WrittenBackups, count as u64);
    }
    Ok(file)
}
