//! Produces a compacted backup of a snapshot with `VACUUM INTO`.
//!
//! SQLite cannot vacuum inside the read transaction of a snapshot, so it reads the snapshot's pages
//! as a virtual database. The result is unlinked before it is sent. A file left by a crash ends in
//! `.tmp`.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::copy;
use super::snapshot::Snapshot;
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::os::{SpaceNeed, SpaceSource};
use crate::common::stats::{self, Stat};
use crate::engine::state_pages::StatePages;
use crate::engine::temporary_vfs;
use crate::engine::virtual_file::VirtualDatabase;
use crate::replication::storage::checked_file::{CheckedFile, CheckedReader};

/// A vacuumed backup. Its file is deleted on drop.
#[derive(Debug)]
pub struct Vacuumed {
    file: CheckedReader,
    bytes: u64,
}

/// Vacuums `snapshot` into a file in `dir`. `name` must be unique to this call. `should_continue`
/// is polled every few milliseconds.
///
/// # Errors
/// `StorageFull` up front if the database plus `reserve` does not fit. Errors leave no files.
pub fn vacuum(
    snapshot: Snapshot,
    dir: &Path,
    name: &str,
    reserve: u64,
    space: &SpaceSource,
    should_continue: impl FnMut() -> bool + Send + 'static,
) -> io::Result<Vacuumed> {
    let needed = snapshot.bytes().saturating_add(reserve);
    let free = space
        .reclaim(dir, needed, SpaceNeed::Optional)
        .map_err(|error| durable::at(dir, &error))?;
    if free < needed {
        let advice = space.advice(dir, "take the backup without vacuum");
        let message = format!(
            "not enough free space to vacuum: {needed} bytes must be free, but only {free} \
                are. {advice}"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    let path = dir.join(format!("{name}-vacuumed.{}", durable::TEMPORARY));
    let path = TemporaryPath::with_warning(path, "a temporary file stays until the next start");
    let file = write(snapshot, &path, should_continue)?;
    stats::add(Stat::WrittenBackups, file.length());
    Ok(Vacuumed { bytes: file.length(), file: file.reader() })
}

/// Vacuums `snapshot` into a new, private file. On error, the caller removes the partial file.
pub(crate) fn write(
    snapshot: Snapshot,
    path: &Path,
    mut should_continue: impl FnMut() -> bool + Send + 'static,
) -> io::Result<CheckedFile> {
    if !should_continue() {
        return Err(copy::cancelled());
    }
    let file = temporary_vfs::create(path)?;
    let source = VirtualDatabase::read_only(Arc::new(snapshot));
    let result = copy::vacuum_into(source.path(), path, should_continue);
    source.failure().map_or(result, Err).map(|()| file)
}

impl StatePages for Snapshot {
    fn page_bytes(&self) -> u32 {
        self.page_bytes()
    }

    fn pages(&self) -> u32 {
        self.pages()
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.read_pages(number, into)
    }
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
