//! Deltas: the blocks in which a new file differs from an old file on another machine. Incremental
//! backups use them to avoid transferring the whole database.
//!
//! The side with the old file sends its [`checksums`]. The side with the new file answers with the
//! [`difference`]. The first side then reads the new file from [`Patched`]. Because SQLite changes
//! pages in place, a block is compared only with the block at the same offset.
//!
//! The checksums only select which blocks to send. The SHA-256 of the whole new file verifies the
//! result.
//!
//! | stream    | bytes | field, with numbers in big-endian order              |
//! |-----------|-------|------------------------------------------------------|
//! | checksums | 8     | `QLSUMS01`                                           |
//! |           | 8     | length of the old file, which decides the block size |
//! |           | 8     | for each whole block: its CRC-32C and its CRC-32     |
//! | delta     | 8     | `QLDELT01`                                           |
//! |           | 8     | length of the new file                               |
//! |           | 4     | for each step: the number of unchanged bytes,        |
//! |           | 4 + n | then the number of new bytes, and these bytes        |
//! |           | 32    | SHA-256 of the new file                              |

mod patch;
#[cfg(test)]
mod tests;

use std::io::{self, Cursor, ErrorKind, Read};

use sha2::{Digest as _, Sha256};

use crate::common::util::streams;

pub use patch::Patched;

const CHECKSUMS_MAGIC: [u8; 8] = *b"QLSUMS01";
const DELTA_MAGIC: [u8; 8] = *b"QLDELT01";

/// Size of a stream's header: the magic bytes and the length of the file.
const HEAD_BYTES: u64 = 16;
const CHECKSUM_BYTES: usize = 8;

/// SQLite's default page size. With blocks of this size, the checksums are 0.2 % of the file.
const BLOCK_BYTES_MIN: usize = 4096;

/// Bytes read at a time, and the largest block. A chunk fits into a processor's cache.
const CHUNK_BYTES: usize = 256 << 10;

/// Limits the checksums in memory to 8 MiB. A larger file uses larger blocks. Any part of the file
/// that even the largest blocks do not cover counts as changed.
const BLOCKS_MAX: usize = 1 << 20;

/// The checksums of an old file.
#[derive(Debug)]
pub struct Checksums {
    block_bytes: usize,
    /// The checksums of the blocks in order, `CHECKSUM_BYTES` each.
    sums: Vec<u8>,
}

impl Checksums {
    /// Reads a complete stream that [`checksums`] produced.
    pub fn read(mut source: impl Read) -> io::Result<Self> {
        let (block_bytes, blocks) = block_layout(read_head(&mut source, CHECKSUMS_MAGIC)?);
        let wanted = blocks * CHECKSUM_BYTES;
        crate::common::memory::charge(wanted).map_err(io::Error::other)?;
        let sums = streams::read_prefix(&mut source, wanted as u64)?;
        if sums.len() < wanted {
            return Err(truncated());
        }
        read_end(&mut source)?;
        Ok(Self { block_bytes, sums })
    }

    /// Appends the steps for `chunk`, which begins with block number `first`.
    fn push_steps(&self, first: usize, chunk: &[u8], out: &mut Vec<u8>) {
        let mut sums = self.sums.chunks(CHECKSUM_BYTES).skip(first);
        let (mut kept, mut fresh) = (0, 0..0);
        for block in chunk.chunks(self.block_bytes) {
            let end = fresh.end + block.len();
            if sums.next().is_none_or(|sum| sum != checksum(block)) {
                fresh.end = end;
                continue;
            }
            if !fresh.is_empty() {
                push_step(kept, &chunk[fresh], out);
                kept = 0;
            }
            kept += block.len();
            fresh = end..end;
        }
        push_step(kept, &chunk[fresh], out);
    }
}

/// Returns a reader that calls `next` to refill an empty buffer with each chunk. The stream ends
/// when `next` leaves the buffer empty.
pub(crate) fn chunk_reader(mut next: impl FnMut(&mut Vec<u8>) -> io::Result<()>) -> impl Read {
    let mut piece = Cursor::new(Vec::new());
    streams::FnReader(move |buffer| {
        if piece.position() == piece.get_ref().len() as u64 {
            piece.set_position(0);
            piece.get_mut().clear();
            next(piece.get_mut())?;
        }
        piece.read(buffer)
    })
}

/// Streams the checksums of `old`, which has `length` bytes.
pub fn checksums(mut old: impl Read, length: u64) -> impl Read {
    let (block_bytes, mut left) = block_layout(length);
    let mut chunk = vec![0; CHUNK_BYTES];
    let next = move |out: &mut Vec<u8>| {
        let blocks = left.min(CHUNK_BYTES / block_bytes);
        let chunk = &mut chunk[..blocks * block_bytes];
        fill(&mut old, chunk)?;
        left -= blocks;
        out.extend(chunk.chunks(block_bytes).flat_map(checksum));
        Ok(())
    };
    head(CHECKSUMS_MAGIC, length).chain(chunk_reader(next))
}

/// Returns the length of the [`checksums`] of a file of `length` bytes.
pub fn checksums_bytes(length: u64) -> u64 {
    let (_, blocks) = block_layout(length);
    HEAD_BYTES + (blocks * CHECKSUM_BYTES) as u64
}

/// Streams the delta that turns the old file into `new`, which has `length` bytes.
///
/// A step is emitted at the end of every chunk, even if nothing changed, so that the receiver can
/// work concurrently and the connection is never idle.
pub fn difference(old: Checksums, mut new: impl Read, length: u64) -> impl Read {
    let (mut left, mut block) = (length, 0);
    let mut hash = Sha256::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    let next = move |out: &mut Vec<u8>| {
        if left == 0 {
            return Ok(());
        }
        let chunk = at_most(&mut chunk, left);
        fill(&mut new, chunk)?;
        hash.update(&*chunk);
        old.push_steps(block, chunk, out);
        block += CHUNK_BYTES / old.block_bytes;
        left -= chunk.len() as u64;
        if left == 0 {
            out.extend_from_slice(&hash.finalize_reset());
        }
        Ok(())
    };
    head(DELTA_MAGIC, length).chain(chunk_reader(next))
}

/// Returns the size and the number of the blocks that have a checksum.
fn block_layout(length: u64) -> (usize, usize) {
    let capped = |number: u64, max: usize| usize::try_from(number).unwrap_or(max).min(max);
    let needed = capped(length.div_ceil(BLOCKS_MAX as u64), CHUNK_BYTES);
    let block_bytes = needed.next_power_of_two().max(BLOCK_BYTES_MIN);
    (block_bytes, capped(length / block_bytes as u64, BLOCKS_MAX))
}

/// Combines two CRCs, which processors compute much faster than a SHA-256. A single CRC would miss
/// every change to a value that ends with its own CRC.
fn checksum(block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut second = flate2::Crc::new();
    second.update(block);
    (u64::from(crc32c::crc32c(block)) << 32 | u64::from(second.sum())).to_be_bytes()
}

/// Appends one step of a delta: `kept` unchanged bytes, followed by the new bytes `fresh`.
fn push_step(kept: usize, fresh: &[u8], out: &mut Vec<u8>) {
    for count in [kept, fresh.len()] {
        out.extend(u32::try_from(count).expect("a step lies within a chunk").to_be_bytes());
    }
    out.extend_from_slice(fresh);
}

fn head(magic: [u8; 8], length: u64) -> Cursor<Vec<u8>> {
    Cursor::new([magic, length.to_be_bytes()].concat())
}

/// Returns the length of the file that the stream describes.
fn read_head(source: &mut impl Read, magic: [u8; 8]) -> io::Result<u64> {
    if read_field(source)? != magic {
        return Err(damaged(&format!("it does not begin with {}", magic.escape_ascii())));
    }
    read_field(source).map(u64::from_be_bytes)
}

fn read_field<const N: usize>(source: &mut impl Read) -> io::Result<[u8; N]> {
    let mut field = [0; N];
    fill(source, &mut field).map(|()| field)
}

fn read_end(source: &mut impl Read) -> io::Result<()> {
    match source.take(1).read_to_end(&mut Vec::new())? {
        0 => Ok(()),
        _ => Err(damaged("more bytes follow its end")),
    }
}

fn fill(source: &mut impl Read, buffer: &mut [u8]) -> io::Result<()> {
    source.read_exact(buffer).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => truncated(),
        _ => error,
    })
}

fn at_most(buffer: &mut [u8], bytes: u64) -> &mut [u8] {
    let count = usize::try_from(bytes).unwrap_or(usize::MAX).min(buffer.len());
    &mut buffer[..count]
}

fn truncated() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "it is cut short")
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}
