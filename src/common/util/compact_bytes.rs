//! A byte buffer that compresses itself as it grows, for JSON documents that may be larger than the
//! memory budget. Unlike a stream it can be read several times, and reading it cannot fail.

use std::io::{self, Read, Write};
use std::sync::Arc;

use super::streams;

/// The unit of compression. A smaller buffer is not compressed at all.
const CHUNK_BYTES: usize = 128 << 10;

const ZSTD_LEVEL: i32 = 1;

/// Clones share the compressed chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactBytes {
    chunks: Vec<Arc<[u8]>>,
    /// The bytes after the last chunk, uncompressed.
    tail: Vec<u8>,
    length: u64,
}

impl CompactBytes {
    /// Reads `source` to its end, or up to `bytes_max`.
    pub(crate) fn read(source: impl Read, bytes_max: u64) -> io::Result<Self> {
        let mut bytes = Self::default();
        io::copy(&mut source.take(bytes_max), &mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        for piece in bytes.chunks(CHUNK_BYTES) {
            self.tail.extend_from_slice(piece);
            if self.tail.len() >= CHUNK_BYTES {
                self.compress_tail();
            }
        }
    }

    /// Compresses the remaining bytes too, for a buffer that is complete and is kept for long.
    pub(crate) fn compress_tail(&mut self) {
        let packed = zstd::bulk::compress(&std::mem::take(&mut self.tail), ZSTD_LEVEL);
        self.chunks.push(packed.expect("the level is valid").into());
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The content, in pieces of a bounded size.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Vec<u8>> + Send + use<> {
        let unpack = |chunk: Arc<[u8]>| {
            zstd::bulk::decompress(&chunk, 2 * CHUNK_BYTES).expect("we have compressed it")
        };
        self.chunks.clone().into_iter().map(unpack).chain([self.tail.clone()])
    }

    /// Reads the content from the offset `start`.
    pub(crate) fn reader(&self, start: u64) -> impl Read + Send + use<> {
        let (mut pieces, mut piece) = (self.pieces(), io::Cursor::new(Vec::new()));
        piece.set_position(start);
        streams::FnReader(move |buffer: &mut [u8]| {
            while let Some(beyond) = piece.position().checked_sub(piece.get_ref().len() as u64) {
                let Some(next) = pieces.next() else { return Ok(0) };
                piece = io::Cursor::new(next);
                piece.set_position(beyond);
            }
            piece.read(buffer)
        })
    }

    /// Copies up to `count` bytes from the offset `start`.
    pub(crate) fn part(&self, start: u64, count: u64) -> Vec<u8> {
        streams::read_prefix(self.reader(start), count).expect("reading memory cannot fail")
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.part(0, self.length)
    }

    /// The CRC-32C of the bytes from the offset `start` up to `end`.
    pub(crate) fn crc32c(&self, start: u64, end: u64) -> u32 {
        let mut sum = crc32c::Crc32cReader::new(self.reader(start).take(end.saturating_sub(start)));
        io::copy(&mut sum, &mut io::sink()).expect("reading memory cannot fail");
        sum.crc32c()
    }
}

impl From<&[u8]> for CompactBytes {
    fn from(bytes: &[u8]) -> Self {
        let mut compact = Self::default();
        compact.push(bytes);
        compact
    }
}

impl Write for CompactBytes {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_reads_back_across_chunks() {
        let plain = b"seven b".repeat(CHUNK_BYTES / 2);
        let bytes = CompactBytes::read(&plain[..], u64::MAX).unwrap();
        assert!(bytes.to_vec() == plain && bytes.chunks.len() > 1);
        for start in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 3 * CHUNK_BYTES, plain.len()] {
            assert!(bytes.part(start as u64, u64::MAX) == plain[start..], "{start}");
            assert_eq!(bytes.crc32c(start as u64, bytes.length()), crc32c::crc32c(&plain[start..]));
        }
    }
}
