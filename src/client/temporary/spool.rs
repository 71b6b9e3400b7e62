//! A byte buffer of any length, which starts in memory and spills to an unlinked temporary file.
//!
//! The client uses it for request bodies, scripts and responses that may not fit in memory. If the
//! file cannot be written, further bytes stay in memory, so work that fits in memory needs no disk.
//! A caller that has no size limit of another kind must therefore call [`Spool::check_space`].
//!
//! `tempfile::SpooledTempFile` does not suit, because its writes fail when the disk does.

use std::borrow::Borrow;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::client::failure::Failure;
use crate::client::input::inspect::temp_file_dir;
use crate::common::os;
use crate::common::os::fs::File;

/// The size at which a spool spills to disk. An ordinary request is smaller, and so causes no disk
/// wear.
const MEMORY_BYTES_MAX: usize = 2 << 20;

/// The size of a write to the file.
const BLOCK_BYTES: usize = 128 << 10;

/// The number of blocks in the files of all spools. At least as much space must stay free, because
/// a node may share the disk.
static BLOCKS: AtomicUsize = AtomicUsize::new(0);

pub(crate) struct Spool {
    file: Option<File>,
    /// The number of blocks in the file.
    blocks: usize,
    /// The bytes that follow the blocks in the file.
    tail: Vec<u8>,
    /// The length in bytes at which `tail` is written to the file.
    tail_max: usize,
    /// The error that stopped the file from growing.
    disk_error: Option<io::Error>,
}

impl Spool {
    pub(crate) fn new() -> Self {
        Self::from_bytes(Vec::new())
    }

    pub(crate) fn from_bytes(tail: Vec<u8>) -> Self {
        Self { file: None, blocks: 0, tail, tail_max: MEMORY_BYTES_MAX, disk_error: None }
    }

    /// Creates a spool that keeps only about one block in memory.
    pub(crate) fn on_disk() -> Self {
        let mut spool = Self::new();
        spool.tail_max = BLOCK_BYTES;
        spool
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.file_bytes() + self.tail.len() as u64
    }

    /// Fails if the file cannot grow, so that further bytes would stay in memory.
    pub(crate) fn check_space(&self) -> io::Result<()> {
        self.disk_error.as_ref().map_or(Ok(()), |error| {
            Err(io::Error::other(format!(
                "cannot write a temporary file in {}: {error}; set TMPDIR to a directory with more \
                 free space",
                temp_file_dir().display()
            )))
        })
    }

    fn file_bytes(&self) -> u64 {
        self.blocks as u64 * BLOCK_BYTES as u64
    }

    fn write_blocks(&mut self) -> io::Result<()> {
        let (dir, offset) = (temp_file_dir(), self.file_bytes());
        let count = self.tail.len() / BLOCK_BYTES;
        let needed = (BLOCKS.load(Ordering::Relaxed) + 2 * count) as u64 * BLOCK_BYTES as u64;
        if os::free_bytes(&dir)? < needed {
            return Err(io::Error::other("it would take more than half of the free space"));
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile_in(dir)?.into()),
        };
        file.write_all_at(&self.tail[..count * BLOCK_BYTES], offset)?;
        self.tail = self.tail[count * BLOCK_BYTES..].to_vec();
        (self.blocks, self.tail_max) = (self.blocks + count, BLOCK_BYTES);
        BLOCKS.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(BLOCK_BYTES)];
        if let Err(error) = self.tail.try_reserve(bytes.len()) {
            return self.check_space().and(Err(error.into()));
        }
        self.tail.extend_from_slice(bytes);
        if self.tail.len() >= self.tail_max && self.disk_error.is_none() {
            self.disk_error = self.write_blocks().err();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        BLOCKS.fetch_sub(self.blocks, Ordering::Relaxed);
    }
}

/// Reads a spool, which may be owned, shared or borrowed.
pub(crate) struct SpoolReader<S> {
    pub(crate) spool: S,
    pub(crate) offset: u64,
}

impl<S: Borrow<Spool>> SpoolReader<S> {
    pub(crate) fn new(spool: S) -> Self {
        Self { spool, offset: 0 }
    }
}

impl<S: Borrow<Spool>> Read for SpoolReader<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let spool: &Spool = self.spool.borrow();
        let distance = self.offset.abs_diff(spool.file_bytes());
        let distance = usize::try_from(distance).unwrap_or(usize::MAX);
        let count = match &spool.file {
            Some(file) if self.offset < spool.file_bytes() => {
                let count = distance.min(buffer.len());
                file.read_exact_at(&mut buffer[..count], self.offset).map(|()| count)?
            }
            _ => spool.tail.get(distance..).unwrap_or_default().read(buffer)?,
        };
        self.offset += count as u64;
        Ok(count)
    }
}

/// Returns the failure for an I/O error of a spool that holds SQL.
pub(crate) fn spool_failure(error: impl Into<io::Error>) -> Failure {
    Failure::local("cannot keep the input", &error.into())
}
