//! A temporary file that stays in memory while it is small, spills to disk when it grows, and does
//! not outlive the process.
//!
//! The write path uses it for the draft's pages and rollback journal, for encoded page changes, and
//! for change data capture events.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::common::{memory, os};
use crate::replication::storage::checked_file::CheckedFile;

/// Size above which data spills to disk. Fits typical transactions and small machines.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// Buffer size for sequential reads.
const BUFFER_BYTES: usize = 64 << 10;

/// Creates the files of a write, and can measure their disk space without using it. Clones share
/// the measurement.
#[derive(Clone, Default)]
pub(crate) struct SpillCounter(Arc<SpillCount>);

#[derive(Default)]
struct SpillCount {
    is_on: AtomicBool,
    /// The largest number of bytes by which a file has exceeded the free disk space.
    shortfall: AtomicU64,
}

impl SpillCounter {
    /// Runs `work` in a measuring mode, in which new files from [`Self::file`] only track their
    /// length instead of spilling, and then cannot be read. Returns the result of `work`, and how
    /// many more bytes of disk space those files would have needed.
    pub(crate) fn counting<T>(&self, work: impl FnOnce() -> T) -> (T, u64) {
        self.0.shortfall.store(0, Relaxed);
        self.0.is_on.store(true, Relaxed);
        let result = work();
        self.0.is_on.store(false, Relaxed);
        (result, self.0.shortfall.load(Relaxed))
    }

    /// Creates a file that spills to `dir`, or only counts if it is created during
    /// [`Self::counting`].
    pub(in crate::engine) fn file(&self, dir: &Path) -> SpooledFile {
        let counter = self.0.is_on.load(Relaxed).then(|| self.clone());
        SpooledFile { counter, ..SpooledFile::new(dir) }
    }
}

/// Random-access temporary storage.
pub(crate) struct SpooledFile {
    /// The directory for the spill file.
    dir: PathBuf,
    memory: Vec<u8>,
    memory_bytes_max: usize,
    file: Option<CheckedFile>,
    /// Set if the file only counts instead of spilling.
    counter: Option<SpillCounter>,
    /// The length of such a file once its data has outgrown the memory, and otherwise 0.
    counted: u64,
}

impl SpooledFile {
    pub(crate) fn new(dir: &Path) -> Self {
        Self::with_memory(dir, memory::scaled(MEMORY_BYTES_MAX))
    }

    /// Creates a file that spills once it exceeds `memory_bytes_max`.
    pub(in crate::engine) fn with_memory(dir: &Path, memory_bytes_max: usize) -> Self {
        let (dir, memory) = (dir.to_owned(), Vec::new());
        Self { dir, memory, memory_bytes_max, file: None, counter: None, counted: 0 }
    }

    /// Creates the storage for a draft's pages. A draft holds the pages of two entries under any
    /// memory budget, so it gets a double share of a small budget.
    pub(super) fn for_draft(dir: &Path) -> Self {
        Self::with_memory(dir, memory::scaled(2 * MEMORY_BYTES_MAX).min(MEMORY_BYTES_MAX))
    }

    pub(in crate::engine) fn len(&self) -> io::Result<u64> {
        match &self.file {
            Some(file) => Ok(file.length()),
            None => Ok(self.counted.max(self.memory.len() as u64)),
        }
    }

    pub(super) fn is_spilled(&self) -> bool {
        self.file.is_some()
    }

    pub(in crate::engine) fn disk_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, CheckedFile::disk_bytes)
    }

    /// Reads until `into` is full or the data ends. Returns the number of bytes read.
    pub(in crate::engine) fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        if at < self.counted {
            return Err(io::Error::other("its data was only counted"));
        }
        let Some(file) = &self.file else {
            let from = usize::try_from(at).unwrap_or(usize::MAX).min(self.memory.len());
            let count = into.len().min(self.memory.len() - from);
            into[..count].copy_from_slice(&self.memory[from..from + count]);
            return Ok(count);
        };
        file.read_at(into, at)
    }

    /// Returns the bytes without a copy, if they are in memory.
    pub(super) fn borrow_at(&self, length: usize, at: u64) -> Option<&[u8]> {
        self.memory.get(usize::try_from(at).ok()?..)?.get(..length)
    }

    pub(in crate::engine) fn read_all(&self) -> io::Result<Vec<u8>> {
        let length = usize::try_from(self.len()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        let count = self.read_at(&mut bytes, 0)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Writes `bytes` at offset `at`. Gaps read as zeros.
    pub(in crate::engine) fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        let end = usize::try_from(at).unwrap_or(usize::MAX).saturating_add(bytes.len());
        if self.file.is_none() && end <= self.memory_bytes_max {
            let from = end - bytes.len();
            if self.memory.len() < from {
                self.memory.resize(from, 0);
            }
            let (overwritten, appended) = bytes.split_at(bytes.len().min(self.memory.len() - from));
            self.memory[from..from + overwritten.len()].copy_from_slice(overwritten);
            self.memory.extend_from_slice(appended);
            return Ok(());
        }
        let Some(counter) = &self.counter else { return self.file()?.write_at(bytes, at) };
        self.counted = self.counted.max(end as u64);
        let shortfall = self.counted.saturating_sub(os::free_bytes(&self.dir)?);
        counter.0.shortfall.fetch_max(shortfall, Relaxed);
        Ok(())
    }

    /// Truncates to `length` bytes. Truncating to zero switches back to memory.
    pub(in crate::engine) fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.counted = self.counted.min(length);
        if length == 0 {
            self.file = None;
        }
        match &self.file {
            Some(file) if file.length() > length => file.set_length(length),
            Some(_) => Ok(()),
            None => {
                self.memory.truncate(usize::try_from(length).unwrap_or(usize::MAX));
                Ok(())
            }
        }
    }

    /// Returns a reader positioned at the start.
    pub(crate) fn reader(&self) -> io::BufReader<SpooledReader<'_>> {
        io::BufReader::with_capacity(BUFFER_BYTES, SpooledReader { source: self, at: 0 })
    }

    /// Returns the spill file. The first call creates it and moves the data from memory into it.
    fn file(&mut self) -> io::Result<&CheckedFile> {
        if self.file.is_none() {
            let file = CheckedFile::unnamed(&self.dir)?;
            file.write_at(&self.memory, 0)?;
            self.memory = Vec::new();
            self.file = Some(file);
        }
        Ok(self.file.as_ref().expect("it was just made"))
    }
}

/// Appends to the data.
impl Write for SpooledFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(bytes, self.len()?)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A sequential reader of a `SpooledFile`.
pub(crate) struct SpooledReader<'s> {
    source: &'s SpooledFile,
    at: u64,
}

impl Read for SpooledReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read_at(into, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_the_same_in_memory_and_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = SpooledFile::new(dir.path());
        let far = MEMORY_BYTES_MAX as u64;
        for (at, is_file) in [(3, false), (far, true)] {
            spool.write_at(b"abc", at).unwrap();
            assert_eq!((spool.file.is_some(), spool.len().unwrap()), (is_file, at + 3));
            let mut read = [9; 6];
            assert_eq!(spool.read_at(&mut read, at - 1).unwrap(), 4);
            assert_eq!(read, *b"\0abc\x09\x09");
            assert_eq!(spool.read_at(&mut read, 3).unwrap(), if is_file { 6 } else { 3 });
            assert_eq!(read[..3], *b"abc");
        }
        spool.truncate(4).unwrap();
        assert_eq!((spool.file.is_some(), spool.len().unwrap()), (true, 4));
        spool.truncate(0).unwrap();
        assert_eq!((spool.file.is_some(), spool.len().unwrap()), (false, 0));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left");
    }
}
