//! Random access to the text of a followed file, which may be plain or compressed with gzip or
//! zstd. All offsets refer to the uncompressed text.
//!
//! `import --follow` recognises a file by *points* (`FilePoint`). A point is a line end with a
//! checksum of the *window*, the up to `WINDOW_BYTES` bytes before it. This module verifies points,
//! and finds the line ends in undecoded text.
//!
//! A compressed file can only be decoded forwards, so reading at an earlier offset restarts the
//! decoder from the beginning.

use std::io::{self, Read, Seek as _, SeekFrom};
use std::rc::Rc;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use super::directory::{self, COMPRESSED_EXTENSIONS, DirectoryFile, RotationRole};
use super::position::{FilePoint, WINDOW_BYTES, checksum};
use crate::client::sql::import::reader;
use crate::client::sql::import::text::{CHUNK_BYTES, Reopen};
use crate::common::os::fs::UnwatchedFile;
use crate::common::text::{Charset, START_BYTES};

type Unpacker = fn(Box<dyn Read>) -> io::Result<Box<dyn Read>>;

/// An open file, and the state of its decoder if it is compressed.
pub(super) struct FileText {
    pub(super) file: UnwatchedFile,
    /// The decoder's error, if the text of a compressed file ends early.
    pub(super) damage: Option<io::Error>,
    /// Creates a decoder. `None` for a plain file.
    unpacker: Option<Unpacker>,
    /// The current decoder, once reading has begun.
    unpacked: Option<Box<dyn Read>>,
    /// The most recently decompressed bytes, preceded by the offset of the first byte. They are
    /// kept because consecutive reads overlap.
    recent: (u64, Vec<u8>),
    /// The first bytes of the text, once they have been read.
    start: Vec<u8>,
}

impl FileText {
    /// Opens a listed file. Fails with `NotFound` if its path now refers to a different file.
    pub(super) fn open(listed: &DirectoryFile) -> io::Result<Self> {
        let file = UnwatchedFile::open(&listed.path)?;
        if directory::inode_of(&file.metadata()?) != listed.inode {
            return Err(io::ErrorKind::NotFound.into());
        }
        let unpacker: Option<Unpacker> =
            match listed.path.extension().and_then(|extension| extension.to_str()) {
                _ if listed.role == RotationRole::Live => None,
                Some("gz") => Some(|file| Ok(Box::new(flate2::read::MultiGzDecoder::new(file)))),
                Some("zst") => Some(|file| Ok(Box::new(zstd::Decoder::new(file)?))),
                Some(other) if COMPRESSED_EXTENSIONS.contains(&other) => {
                    return Err(io::Error::new(
                        io::ErrorKind::Unsupported,
                        "only gzip and zstd are unpacked",
                    ));
                }
                Some(_) | None => None,
            };
        Ok(Self { unpacker, ..Self::plain(file) })
    }

    pub(super) fn plain(file: UnwatchedFile) -> Self {
        let (recent, start) = Default::default();
        Self { file, damage: None, unpacker: None, unpacked: None, recent, start }
    }

    /// Reads the window before `offset`, and up to `more` bytes after it. Returns the bytes and the
    /// expected size of the window. Fewer bytes are returned if the text ends early.
    pub(super) fn around(&mut self, offset: u64, more: usize) -> io::Result<(Vec<u8>, usize)> {
        let window = usize::try_from(offset).unwrap_or(usize::MAX).min(WINDOW_BYTES);
        Ok((self.read_at(offset - window as u64, window + more)?, window))
    }

    /// Whether the text before the point's offset matches the point's checksum.
    pub(super) fn holds(&mut self, point: FilePoint) -> io::Result<bool> {
        let (bytes, window) = self.around(point.offset, 0)?;
        Ok(bytes.len() == window && checksum(&bytes) == point.checksum)
    }

    /// Returns the point after the last byte. Its line number is not computed, and is 0.
    pub(super) fn end(&mut self) -> io::Result<FilePoint> {
        let mut offset = if self.unpacker.is_some() { 0 } else { self.file.metadata()?.len() };
        loop {
            let (bytes, window) = self.around(offset, CHUNK_BYTES)?;
            offset += bytes.len().saturating_sub(window) as u64;
            if bytes.len() < window + CHUNK_BYTES {
                return Ok(FilePoint { line: 0, offset, checksum: checksum(&bytes) });
            }
        }
    }

    pub(super) fn encoding(&mut self, given: Charset) -> io::Result<&'static Encoding> {
        if self.start.len() < START_BYTES {
            self.start = self.read_at(0, START_BYTES)?;
        }
        Ok(given.resolve(&self.start).0)
    }

    pub(super) fn reopener(&self) -> io::Result<Reopen> {
        let (plain, unpacker) = (reader::reopener(self.file.try_clone()?, 0), self.unpacker);
        Ok(Rc::new(move || unpacker.unwrap_or(Ok)(plain()?)))
    }

    /// Calls `each` with the point after each line and with its bytes. It may get only the end of a
    /// line that is longer than `WINDOW_BYTES`.
    pub(super) fn scan(
        &mut self,
        given: Charset,
        mut each: impl FnMut(FilePoint, &[u8]),
    ) -> io::Result<()> {
        let (encoding, mut offset, mut line) = (self.encoding(given)?, 0, 0);
        loop {
            let (bytes, window) = self.around(offset, CHUNK_BYTES)?;
            let (start, is_last) = (offset - window as u64, bytes.len() < window + CHUNK_BYTES);
            let bounds = line_bounds(&bytes, window.min(bytes.len()), encoding);
            offset += CHUNK_BYTES as u64;
            for pair in bounds.windows(2) {
                (line, offset) = (line + 1, start + pair[1] as u64);
                let checksum = checksum(&bytes[..pair[1]]);
                each(FilePoint { line, offset, checksum }, &bytes[pair[0]..pair[1]]);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn read_at(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let Some(unpacker) = self.unpacker else {
            let mut bytes = Vec::with_capacity(length);
            self.file.seek(SeekFrom::Start(offset))?;
            (&self.file).take(length as u64).read_to_end(&mut bytes)?;
            return Ok(bytes);
        };
        let unpacked = match &mut self.unpacked {
            Some(unpacked) if offset >= self.recent.0 => unpacked,
            other => {
                self.recent = (0, Vec::new());
                other.insert(unpacker(reader::reopener(self.file.try_clone()?, 0)()?)?)
            }
        };
        let (start, bytes) = &mut self.recent;
        loop {
            let passed = usize::try_from(offset - *start).unwrap_or(usize::MAX).min(bytes.len());
            bytes.drain(..passed);
            *start += passed as u64;
            let had = bytes.len();
            if had < length
                && let Err(error) = unpacked.take(CHUNK_BYTES as u64).read_to_end(bytes)
            {
                self.damage = Some(error);
                *unpacked = Box::new(io::empty());
            }
            if bytes.len() == had {
                return Ok(bytes[..had.min(length)].to_vec());
            }
        }
    }
}

/// Returns the offset of the first line at or after `start`, followed by the end of each complete
/// line. It splits undecoded bytes as `Lines` splits text.
pub(super) fn line_bounds(bytes: &[u8], start: usize, encoding: &'static Encoding) -> Vec<usize> {
    let (line_feed, carriage_return): (&[u8], &[u8]) = match encoding {
        _ if encoding == UTF_16LE => (b"\n\0", b"\r\0"),
        _ if encoding == UTF_16BE => (b"\0\n", b"\0\r"),
        _ => (b"\n", b"\r"),
    };
    let (mut bounds, width) = (vec![start], line_feed.len());
    for (index, unit) in bytes[start..].chunks_exact(width).enumerate() {
        let at = start + index * width;
        if unit == line_feed && bytes[..at].ends_with(carriage_return) {
            bounds.pop();
        }
        if unit == line_feed || unit == carriage_return {
            bounds.push(at + width);
        }
    }
    bounds
}
