//! The reserve: a file that occupies disk space, so that it can be deleted when the disk is full.
//!
//! A checkpoint must write before it can free space: database pages, the checkpoint record and a
//! new log segment. The reserve provides the space for these writes. Its contents do not matter,
//! and a crash may leave it in any state. The node decides when to create and release it.

use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::common::disk::durable;
use crate::common::os::fs::{self, File, OpenOptions};
use crate::common::stats::{self, Stat};

/// The file's name in the data directory.
const NAME: &str = "reserve";

/// The write size on file systems without `fallocate`.
const CHUNK_BYTES: usize = 64 << 10;

/// The unit of `st_blocks` (stat(2)).
const BLOCK_BYTES: u64 = 512;

/// The reserve of one data directory.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
    bytes: u64,
    is_held: bool,
}

impl Reserve {
    /// Opens a reserve of this size; 0 disables it. Removes an existing file that has another size
    /// or that a crash left partly allocated.
    pub fn open(dir: &Path, bytes: u64) -> io::Result<Self> {
        let path = dir.join(NAME);
        let is_held = durable::optional(&path, fs::metadata(&path))?.is_some_and(|meta| {
            let taken = meta.blocks().saturating_mul(BLOCK_BYTES);
            bytes > 0 && meta.len() == bytes && taken >= bytes
        });
        let mut reserve = Self { path, bytes, is_held };
        if !is_held {
            reserve.give_up()?;
        }
        Ok(reserve)
    }

    /// The configured size; 0 if the reserve is disabled.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the space is currently allocated.
    pub const fn is_held(&self) -> bool {
        self.is_held
    }

    /// Allocates the space if needed. On an error such as `StorageFull`, none stays allocated.
    pub fn make(&mut self) -> io::Result<()> {
        if self.is_held || self.bytes == 0 {
            return Ok(());
        }
        if let Err(error) = allocate(&self.path, self.bytes) {
            fs::remove_file(&self.path).ok();
            return Err(durable::at(&self.path, &error));
        }
        self.is_held = true;
        Ok(())
    }

    /// Frees the space. No sync is needed, because `open` validates the file if it reappears after
    /// a crash.
    pub fn give_up(&mut self) -> io::Result<()> {
        durable::unlink(&self.path)?;
        self.is_held = false;
        Ok(())
    }
}

/// Creates a fully allocated file.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    match file.call(|file| fallocate(file, FallocateFlags::empty(), 0, bytes)) {
        Ok(()) => Ok(()),
        // File systems without `fallocate` return various errors.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => fill(&mut file, bytes),
        Err(error) => Err(error.into()),
    }
}

/// Writes incompressible bytes.
fn fill(file: &mut File, bytes: u64) -> io::Result<()> {
    let mut chunk = [0; CHUNK_BYTES];
    let mut state: u64 = 1;
    let mut left = bytes;
    while left > 0 {
        for byte in &mut chunk {
            // A xorshift generator.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            *byte = state.to_le_bytes()[0];
        }
        let length = usize::try_from(left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        file.write_all(&chunk[..length])?;
        left -= length as u64;
        stats::add(Stat::WrittenOther, length as u64);
    }
    // Some file systems delay allocation until a sync.
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(dir: &Path) -> u64 {
        fs::metadata(dir.join(NAME)).map_or(0, |meta| meta.blocks() * BLOCK_BYTES)
    }

    #[test]
    fn space_is_allocated_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let mut reserve = Reserve::open(dir.path(), 1 << 20).unwrap();
        assert!(!reserve.is_held());
        reserve.make().unwrap();
        assert!(reserve.is_held() && blocks(dir.path()) >= 1 << 20);
        assert!(Reserve::open(dir.path(), 1 << 20).unwrap().is_held(), "found again");
        reserve.give_up().unwrap();
        reserve.give_up().unwrap();
        assert!(!reserve.is_held() && blocks(dir.path()) == 0);
    }

    #[test]
    fn a_sparse_or_wrongly_sized_file_is_not_a_reserve() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join(NAME)).unwrap().set_len(1 << 20).unwrap();
        assert!(!Reserve::open(dir.path(), 1 << 20).unwrap().is_held(), "a hole");
        Reserve::open(dir.path(), 1 << 20).unwrap().make().unwrap();
        assert!(!Reserve::open(dir.path(), 0).unwrap().is_held(), "none is wanted");
        assert!(!dir.path().join(NAME).exists());
        let mut none = Reserve::open(dir.path(), 0).unwrap();
        none.make().unwrap();
        assert!(!none.is_held());
    }

    #[test]
    fn the_fallback_without_fallocate_allocates_the_space() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = File::create(dir.path().join(NAME)).unwrap();
        fill(&mut file, 100_000).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 100_000);
        assert!(blocks(dir.path()) >= 100_000);
    }
}
