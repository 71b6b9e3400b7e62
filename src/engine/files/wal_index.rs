//! Reads SQLite's WAL index (the `-shm` file) directly, to learn which frames the WAL holds and how
//! many have been checkpointed. Also resets the index and builds its header (SQLite:
//! walformat.html, 2.1).
//!
//! The index uses the machine's byte order. The reads take no lock, so nothing may commit or
//! checkpoint concurrently. The exception is [`IndexState`], which is meant for the index of another
//! program.

use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::header::word;
use super::{checksum, wal};
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File};

/// The index consists of blocks of this size.
pub(in crate::engine) const BLOCK_BYTES: usize = 32 << 10;

/// A block begins with this many words, each holding the page number of a frame.
const BLOCK_WORDS: u64 = 4096;

/// The words at the start of the first block that hold the two headers and the checkpoint state.
const LEADING_WORDS: u64 = 34;

const HEADER_BYTES: usize = 48;
const VERSION: u32 = 3_007_000;
const COMMITS_AT: usize = 8;
const IS_READY_AT: usize = 12;
const FRAMES_AT: usize = 16;
const SALTS: Range<usize> = 32..40;
/// The offset of the number of frames that checkpoints have copied (SQLite's `nBackfill`).
const COPIED_AT: usize = 96;
/// The offset of the number of frames that the last checkpoint attempted to copy.
const ATTEMPTED_AT: u64 = 128;

/// A write transaction locks this byte (SQLite: walformat.html, 2.3.1).
const WRITE_LOCK_AT: i32 = 120;

/// Each process that has the index open locks this byte (os_unix.c, `UNIX_SHM_DMS`).
const OPEN_LOCK_AT: i32 = 128;

/// A checkpoint locks this byte before it writes to the database (`WAL_READ_LOCK(0)`).
pub(in crate::engine) const CHECKPOINT_BLOCKER_AT: i32 = 123;

/// The header of an index that another program has open.
#[derive(Clone, Copy)]
pub(in crate::engine) struct SharedHeader {
    /// The number of commits since the index was built (SQLite's `iChange`).
    pub(in crate::engine) commits: u32,
    /// Frames up to the last commit.
    pub(in crate::engine) frames: u32,
    pub(in crate::engine) salts: [u32; 2],
    /// The frames that checkpoints have copied, or `None` while one is running.
    pub(in crate::engine) copied: Option<u32>,
}

/// What the index of another program's database holds.
pub(in crate::engine) enum IndexState {
    /// No program has the index open, so it is missing or stale.
    Unused,
    /// The header is being written.
    Changing,
    Shared(SharedHeader),
}

impl IndexState {
    /// Reads the header without a lock. This process must not have the database open in SQLite.
    pub(in crate::engine) fn read(database: &Path) -> io::Result<Self> {
        let path = wal::shared_memory_of(database);
        let index = durable::optional(&path, File::open(&path))?;
        let Some(index) = index.filter(|index| os::is_locked(index, OPEN_LOCK_AT)) else {
            return Ok(Self::Unused);
        };
        // The first program to open the index holds the lock exclusively until it has emptied it.
        let is_stale = os::is_write_locked(&index, OPEN_LOCK_AT)?;
        let is_copying = os::is_write_locked(&index, CHECKPOINT_BLOCKER_AT)?;
        let mut bytes = [0; COPIED_AT + 4];
        checksum::read_up_to(&index, 0, &mut bytes)?;
        let (header, copy) = bytes[..COPIED_AT].split_at(HEADER_BYTES);
        let native = |at: usize| u32::from_ne_bytes(bytes.as_chunks().0[at / 4]);
        let sum = wal::checksum(cfg!(target_endian = "big"), &header[..SALTS.end], [0, 0]);
        let is_valid = header == copy
            && header[IS_READY_AT] != 0
            && sum == [native(SALTS.end), native(SALTS.end + 4)];
        if is_stale || !is_valid {
            return Ok(Self::Changing);
        }
        let salts = [word(header, SALTS.start), word(header, SALTS.start + 4)];
        let (commits, frames) = (native(COMMITS_AT), native(FRAMES_AT));
        let copied = (!is_copying).then(|| native(COPIED_AT));
        Ok(Self::Shared(SharedHeader { commits, frames, salts, copied }))
    }
}

/// Whether another program has the index of this database open. This process must not have it open.
pub(super) fn is_shared(database: &Path) -> bool {
    File::open(wal::shared_memory_of(database))
        .is_ok_and(|index| os::is_locked(&index, OPEN_LOCK_AT))
}

/// Whether another program has a write transaction. This process must not have the index open.
pub(in crate::engine) fn is_being_written(database: &Path) -> bool {
    File::open(wal::shared_memory_of(database))
        .is_ok_and(|index| os::is_locked(&index, WRITE_LOCK_AT))
}

/// Creates the index of a database that is not open, so that opening it needs no free space.
pub(super) fn create(database: &Path) -> io::Result<()> {
    let path = wal::shared_memory_of(database);
    let write = || {
        let mode = fs::metadata(database)?.mode();
        let index = File::options().write(true).create(true).mode(mode).open(&path)?;
        index.write_all_at(&vec![0; BLOCK_BYTES], 0)
    };
    write().map_err(|error| durable::at(&path, &error))
}

/// Makes the next connection rebuild the index, by zeroing its headers. The file is removed only if
/// it cannot be written, because the disk may have no space for a new one, and because another
/// program that has it open would not see the locks on a new one.
pub(in crate::engine) fn reset(database: &Path) -> io::Result<()> {
    let path = wal::shared_memory_of(database);
    match zero_headers(database, &path) {
        Err(_) if !is_shared(database) => durable::unlink(&path).map(drop),
        zeroed => zeroed,
    }
}

fn zero_headers(database: &Path, path: &Path) -> io::Result<()> {
    let at = |error| durable::at(path, &error);
    let index = File::options().write(true).open(path).map_err(at)?;
    if os::is_locked(&index, WRITE_LOCK_AT) {
        return Err(io::Error::other(format!(
            "another program is writing to {}: stop that program, and start the node again",
            database.display()
        )));
    }
    index.write_all_at(&[0; 2 * HEADER_BYTES], 0).map_err(at)
}

/// The progress of a WAL and of its checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) struct WalPosition {
    /// Frames up to the last commit.
    pub(in crate::engine) frames: u32,
    /// How many of those frames have been copied into the main file.
    pub(in crate::engine) copied: u32,
    /// The salts change whenever the WAL is restarted.
    pub(in crate::engine) salts: [u8; 8],
}

impl WalPosition {
    pub(in crate::engine) fn read(index: &File) -> io::Result<Self> {
        let mut bytes = [0; COPIED_AT + 4];
        index.read_exact_at(&mut bytes, 0)?;
        let word = |at: usize| u32::from_ne_bytes(bytes.as_chunks().0[at / 4]);
        let salts = bytes[SALTS].try_into().expect("there are eight");
        Ok(Self { frames: word(FRAMES_AT), copied: word(COPIED_AT).min(word(FRAMES_AT)), salts })
    }
}

/// Returns the number of frames that the last checkpoint attempted to copy, which are those that no
/// reader blocked.
pub(in crate::engine) fn attempted(index: &File) -> io::Result<u32> {
    let mut word = [0; 4];
    index.read_exact_at(&mut word, ATTEMPTED_AT).map(|()| u32::from_ne_bytes(word))
}

/// Returns the page number of each frame in a zero-based range.
pub(in crate::engine) fn pages(index: &File, frames: Range<u32>) -> io::Result<Vec<u32>> {
    let mut pages = Vec::with_capacity(frames.len());
    while pages.len() < frames.len() {
        let word = u64::from(frames.start) + pages.len() as u64 + LEADING_WORDS;
        let (block, position) = (word / BLOCK_WORDS, word % BLOCK_WORDS);
        let in_block = usize::try_from(BLOCK_WORDS - position).expect("a block is small");
        let mut bytes = vec![0; 4 * in_block.min(frames.len() - pages.len())];
        index.read_exact_at(&mut bytes, block * BLOCK_BYTES as u64 + 4 * position)?;
        pages.extend(bytes.as_chunks().0.iter().copied().map(u32::from_ne_bytes));
    }
    Ok(pages)
}

/// Returns both copies of the header for an empty WAL. A connection discards its cached pages when
/// it finds that the salts have changed.
pub(in crate::engine) fn empty_header(salts: u64) -> [[u8; HEADER_BYTES]; 2] {
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&VERSION.to_ne_bytes());
    header[IS_READY_AT] = 1;
    header[SALTS].copy_from_slice(&salts.to_ne_bytes());
    let sum = wal::checksum(cfg!(target_endian = "big"), &header[..SALTS.end], [0, 0]);
    header[SALTS.end..].copy_from_slice(sum.map(u32::to_ne_bytes).as_flattened());
    [header; 2]
}
