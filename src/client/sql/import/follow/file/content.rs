//! Random access to the text of a followed file, which may be plain or compressed with gzip or
//! zstd. All offsets refer to the uncompressed text.
//!
//! `import --follow` recognises a file by *points* (`FilePoint`). A point is a line end with a
//! checksum of the *window*, the up to `WINDOW_BYTES` bytes before it. This module verifies points
//! and searches for them.
//!
//! A compressed file can only be decoded forwards, so reading at an earlier offset restarts the
//! decoder from the beginning.

use std::io::{self, Read, Seek as _, SeekFrom};

use super::directory::{self, COMPRESSED_EXTENSIONS, DirectoryFile, RotationRole};
use super::position::{DENSE_LINES, FilePoint, WINDOW_BYTES, checksum};
use crate::client::sql::import::lines::{self, LineSplitter};
use crate::common::os::fs::UnwatchedFile;

/// The number of bytes to read at a time. The rows of one chunk fill a few requests.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

type Unpacker = fn(UnwatchedFile) -> io::Result<Box<dyn Read>>;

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
        Self { file, damage: None, unpacker: None, unpacked: None, recent: (0, Vec::new()) }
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

    /// Searches by checksum for a point that an edit has moved. Returns `None` unless exactly one
    /// line end matches. The result ends with the moved point, and begins with the points of the
    /// preceding lines, which may be needed after the next edit.
    pub(super) fn find(&mut self, point: FilePoint) -> io::Result<Option<Vec<FilePoint>>> {
        let encoding = lines::encoding_of(&self.read_at(0, CHUNK_BYTES)?, None);
        let (mut splitter, mut latest) = (LineSplitter::new(encoding), Vec::<FilePoint>::new());
        let (mut offset, mut line, mut matched) = (0, 0, None);
        loop {
            let (bytes, window) = self.around(offset, CHUNK_BYTES)?;
            for whole in splitter.split(bytes.get(window..).unwrap_or_default()) {
                line += 1;
                let checksum = checksum(&bytes[..window + whole.end]);
                latest.retain(|earlier| line - earlier.line < DENSE_LINES);
                latest.push(FilePoint { line, offset: offset + whole.end as u64, checksum });
                if checksum == point.checksum && matched.replace(latest.clone()).is_some() {
                    return Ok(None);
                }
            }
            if bytes.len() < window + CHUNK_BYTES {
                return Ok(matched);
            }
            offset += CHUNK_BYTES as u64;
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
                self.file.rewind()?;
                self.recent = (0, Vec::new());
                other.insert(unpacker(self.file.try_clone()?)?)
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
