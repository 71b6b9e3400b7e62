//! Reads, verifies and truncates SQLite WAL files.
//!
//! Recovery must verify the frames that the checkpoint record (`Mark`) covers before SQLite opens
//! the database. This module must never open the database file, because closing it would drop its
//! POSIX locks. The WAL has none.
//!
//! | offset | size | header (SQLite: fileformat2.html, section 4.1), big-endian   |
//! |--------|------|--------------------------------------------------------------|
//! | 0      | 4    | magic, 0x377f0682; the last bit set: big-endian checksums    |
//! | 4      | 4    | version, 3007000                                             |
//! | 8      | 4    | page size                                                    |
//! | 12     | 4    | checkpoint sequence number                                   |
//! | 16     | 8    | two salts                                                    |
//! | 24     | 8    | checksum of the above                                        |
//!
//! A frame is a 24-byte header and a page. The header holds the page number, the page count after a
//! commit (else 0), the two salts, and the running checksum from the start of the WAL.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::checksum::{self, PageId};
use super::header::word;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File, OpenOptions};

/// Bytes before the first frame (SQLite: fileformat2.html, section 4.1).
const HEADER_BYTES: usize = 32;

/// Bytes before the page in each frame.
pub(in crate::engine) const FRAME_HEADER_BYTES: usize = 24;

/// Offset of the salts in the header.
pub(in crate::engine) const SALTS_AT: usize = 16;

/// Offset of the checksum in a frame.
const SUM_AT: usize = 16;

/// The WAL magic number. Its lowest bit selects the byte order of checksums.
const MAGIC: u32 = 0x377f_0682;

/// Read buffer size: large enough to trigger read-ahead, small enough for any node.
const READ_BYTES: usize = 256 << 10;

/// A parsed WAL header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Page size in bytes.
    pub page_bytes: u32,
    /// Values that change on each WAL restart. Frames with other salts are invalid.
    pub salts: [u32; 2],
    /// The byte order of the checksums.
    big_endian: bool,
    /// The header's checksum, from which the running checksum of the frames starts.
    sum: [u32; 2],
}

/// Where SQLite keeps the WAL of a database.
pub fn path_of(database: &Path) -> PathBuf {
    with_suffix(database, "-wal")
}

/// The path of a database's WAL index.
pub fn shared_memory_of(database: &Path) -> PathBuf {
    with_suffix(database, "-shm")
}

/// Reads the header. Returns `None` if the file is missing or the header is invalid.
pub fn header(path: &Path) -> io::Result<Option<Header>> {
    durable::optional(path, File::open(path).and_then(|file| Header::read(&file)))
        .map(Option::flatten)
}

/// Truncates the WAL after `frame_bytes` bytes of frames. No transaction may be writing.
pub(in crate::engine) fn trim(path: &Path, frame_bytes: u64) -> io::Result<()> {
    let length = HEADER_BYTES as u64 + frame_bytes;
    if !fs::metadata(path).is_ok_and(|metadata| metadata.len() > length) {
        return Ok(());
    }
    set_length(path, length)
}

pub(super) fn set_length(path: &Path, length: u64) -> io::Result<()> {
    let cut = OpenOptions::new().write(true).open(path).and_then(|file| file.set_len(length));
    cut.map_err(|error| durable::at(path, &error))
}

/// Counts the leading valid frames up to the last commit within `frames_max`.
pub fn count_good_frames(path: &Path, header: &Header, frames_max: u32) -> io::Result<u32> {
    let count = || -> io::Result<u32> {
        let mut walk = FrameReader::open_at(path, header, 0)?;
        let mut committed = 0;
        for number in 1..=frames_max {
            match walk.advance() {
                Ok(true) if walk.database_pages() != 0 => committed = number,
                Ok(true) => {}
                Ok(false) => break,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
        }
        Ok(committed)
    };
    count().map_err(|error| durable::at(path, &error))
}

/// Calls `visit` for each valid frame, starting at the zero-based frame `first`. The arguments are
/// the number of frames up to and including this one, its page, and the database's page count if it
/// is a commit frame, otherwise 0.
pub(super) fn each_good_frame(
    path: &Path,
    header: &Header,
    first: u32,
    visit: &mut dyn FnMut(u32, PageId, u32) -> io::Result<()>,
) -> io::Result<()> {
    let mut walk_all = || {
        let (mut walk, mut count) = (FrameReader::open_at(path, header, first)?, first);
        while walk.advance()? && walk.page() != 0 {
            count += 1;
            let id = PageId { page: walk.page(), sum: checksum::sum(walk.content()) };
            visit(count, id, walk.database_pages())?;
        }
        Ok(())
    };
    ignore_unreadable(walk_all()).map_err(|error| durable::at(path, &error))
}

/// Treats the end of the file or a bad block as the end of the data, and returns the default value
/// for them.
pub(super) fn ignore_unreadable<T: Default>(read: io::Result<T>) -> io::Result<T> {
    read.or_else(|error| {
        let is_end = error.kind() == io::ErrorKind::UnexpectedEof || durable::is_bad_block(&error);
        if is_end { Ok(T::default()) } else { Err(error) }
    })
}

/// Reads frames in order and verifies the running checksum.
struct FrameReader<'h> {
    reader: BufReader<File>,
    header: &'h Header,
    frame: Vec<u8>,
    sum: [u32; 2],
}

impl<'h> FrameReader<'h> {
    /// Starts at the zero-based frame `number`, trusting the previous frame's checksum.
    fn open_at(path: &Path, header: &'h Header, number: u32) -> io::Result<Self> {
        let file = File::open(path)?;
        let sum = header.sum_before(&file, number)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut reader = BufReader::with_capacity(READ_BYTES, file);
        reader.seek(SeekFrom::Start(header.offset(number)))?;
        let page_bytes = usize::try_from(header.page_bytes).expect("a page has 65,536 bytes");
        Ok(Self { reader, header, frame: vec![0; FRAME_HEADER_BYTES + page_bytes], sum })
    }

    /// Reads the next frame and returns whether its checksum and salts are valid.
    fn advance(&mut self) -> io::Result<bool> {
        self.reader.read_exact(&mut self.frame)?;
        let is_valid;
        (self.sum, is_valid) = self.header.check_frame(&self.frame, self.sum);
        Ok(is_valid)
    }

    /// The current frame's 1-based page number.
    fn page(&self) -> u32 {
        word(&self.frame, 0)
    }

    /// The database's page count if this is a commit frame, otherwise 0.
    fn database_pages(&self) -> u32 {
        word(&self.frame, 4)
    }

    fn content(&self) -> &[u8] {
        &self.frame[FRAME_HEADER_BYTES..]
    }
}

/// A summary of a range of frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FrameSummary {
    /// Each page in the frames, with the checksum of its last version, sorted by page number.
    pub(super) pages: Vec<(u32, u32)>,
    /// The database's page count after the last commit in the range.
    pub(super) database_pages: u32,
}

impl FrameSummary {
    pub(super) fn sum_of(&self, page: u32) -> Option<u32> {
        let at = self.pages.binary_search_by_key(&page, |(page, _)| *page);
        at.ok().map(|at| self.pages[at].1)
    }

    /// Merges in the summary of the frames that follow.
    pub(super) fn add(&mut self, later: Self) {
        let earlier = std::mem::replace(self, later);
        let kept: Vec<_> =
            earlier.pages.into_iter().filter(|(page, _)| self.sum_of(*page).is_none()).collect();
        self.pages.extend(kept);
        self.pages.retain(|(page, _)| *page <= self.database_pages);
        self.pages.sort_unstable();
        debug_assert!(self.pages.is_sorted_by(|a, b| a.0 < b.0), "each page is listed once");
    }
}

/// Reads a range of zero-based frames, which must exist. A frame that is corrupt, or for which
/// `accepts` returns false, yields `InvalidData`.
pub(super) fn read_frames(
    path: &Path,
    header: &Header,
    frames: Range<u32>,
    mut accepts: impl FnMut(u32, PageId, &[u8]) -> bool,
) -> io::Result<FrameSummary> {
    let read = || -> io::Result<FrameSummary> {
        let mut walk = FrameReader::open_at(path, header, frames.start)?;
        let mut pages = BTreeMap::new();
        let mut database_pages = 0;
        for number in frames {
            let is_intact = walk.advance()?;
            let id = PageId { page: walk.page(), sum: checksum::sum(walk.content()) };
            if !is_intact || !accepts(number, id, walk.content()) {
                let message = format!("frame {number} is not what was written");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            pages.insert(id.page, id.sum);
            if walk.database_pages() != 0 {
                database_pages = walk.database_pages();
            }
        }
        Ok(FrameSummary { pages: pages.into_iter().collect(), database_pages })
    };
    read().map_err(|error| match durable::at(path, &error) {
        error if durable::is_bad_block(&error) => io::Error::new(io::ErrorKind::InvalidData, error),
        error => error,
    })
}

/// Truncates the WAL to `frames` frames. It needs no sync, as recovery repeats it after a crash.
pub fn cut(path: &Path, header: &Header, frames: u32) -> io::Result<()> {
    set_length(path, header.offset(frames))
}

impl Header {
    /// Returns `None` if the file has no valid header.
    pub(in crate::engine) fn read(file: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES];
        let count = checksum::read_up_to(file, 0, &mut bytes)?;
        Ok(Self::from_bytes(&bytes).filter(|_| count == HEADER_BYTES))
    }

    /// Returns the running checksum before a zero-based frame, as the file states it. Returns
    /// `None` if the file ends before.
    pub(in crate::engine) fn sum_before(
        &self,
        file: &File,
        frame: u32,
    ) -> io::Result<Option<[u32; 2]>> {
        let Some(before) = frame.checked_sub(1) else { return Ok(Some(self.sum)) };
        let mut stored = [0; 8];
        let count = checksum::read_up_to(file, self.offset(before) + SUM_AT as u64, &mut stored)?;
        Ok((count == stored.len()).then(|| [word(&stored, 0), word(&stored, 4)]))
    }

    /// Returns the running checksum after `frame`, and whether the frame has that checksum and this
    /// header's salts.
    pub(in crate::engine) fn check_frame(
        &self,
        frame: &[u8],
        before: [u32; 2],
    ) -> ([u32; 2], bool) {
        let sum = checksum(self.big_endian, &frame[..8], before);
        let sum = checksum(self.big_endian, &frame[FRAME_HEADER_BYTES..], sum);
        (sum, self.has_salts_of(frame) && sum == [word(frame, SUM_AT), word(frame, SUM_AT + 4)])
    }

    pub(in crate::engine) fn has_salts_of(&self, frame: &[u8]) -> bool {
        [word(frame, 8), word(frame, 12)] == self.salts
    }

    fn from_bytes(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let magic = word(bytes, 0);
        let big_endian = magic & 1 == 1;
        let sum = checksum(big_endian, &bytes[..24], [0, 0]);
        let page_bytes = word(bytes, 8);
        let good = magic & !1 == MAGIC
            && page_bytes.is_power_of_two()
            && (512..=65_536).contains(&page_bytes)
            && sum == [word(bytes, 24), word(bytes, 28)];
        let salts = [word(bytes, SALTS_AT), word(bytes, SALTS_AT + 4)];
        good.then_some(Self { page_bytes, salts, big_endian, sum })
    }

    /// The salts as stored in the file.
    pub(super) fn salt_bytes(&self) -> [u8; 8] {
        (u64::from(self.salts[0]) << 32 | u64::from(self.salts[1])).to_be_bytes()
    }

    fn offset(&self, frame: u32) -> u64 {
        frame_offset(self.page_bytes, frame)
    }
}

/// The file offset of a zero-based frame.
pub(in crate::engine) fn frame_offset(page_bytes: u32, frame: u32) -> u64 {
    HEADER_BYTES as u64 + u64::from(frame) * (FRAME_HEADER_BYTES as u64 + u64::from(page_bytes))
}

/// The zero-based frame that contains the byte at `offset`.
pub(in crate::engine) fn frame_at(page_bytes: u32, offset: u64) -> Option<u32> {
    let frame_bytes = FRAME_HEADER_BYTES as u64 + u64::from(page_bytes);
    u32::try_from(offset.checked_sub(HEADER_BYTES as u64)? / frame_bytes).ok()
}

/// The running checksum over words taken in pairs (SQLite: fileformat2.html, section 4.2).
pub(super) fn checksum(big_endian: bool, bytes: &[u8], start: [u32; 2]) -> [u32; 2] {
    debug_assert!(bytes.len().is_multiple_of(8), "the checksum takes words in pairs");
    let [mut first, mut second] = start;
    for pair in bytes.as_chunks::<8>().0 {
        let (left, right) = if big_endian {
            (word(pair, 0), word(pair, 4))
        } else {
            (word(pair, 0).swap_bytes(), word(pair, 4).swap_bytes())
        };
        first = first.wrapping_add(left).wrapping_add(second);
        second = second.wrapping_add(right).wrapping_add(first);
    }
    [first, second]
}

/// Appends `ending`, such as `-wal`, to a path.
pub(crate) fn with_suffix(path: &Path, ending: &str) -> PathBuf {
    PathBuf::from([path.as_os_str(), ending.as_ref()].join("".as_ref()))
}
