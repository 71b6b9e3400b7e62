//! Names, creates and reads the log's segment files.
//!
//! A segment is written under a temporary name with its head and hard state, synced, and then
//! renamed. So a segment that lacks either record is damaged, whatever its length.
//!
//! The name is `<sequence>-<index>.log`, both zero-padded. Segments are ordered by sequence,
//! because truncation can make indexes go back. The index is only informational: it was the next
//! entry's index when the segment was created.
//!
//! The head's body:
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 | 8 | `quorlog` and a line feed |
//! |  8 | 4 | format version: 1 |
//! | 12 | 4 | salt of this segment's header checksums (the head itself uses salt 0) |

use std::borrow::Borrow;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use super::durable;
use super::record::{self, Flaw, HEADER_BYTES, Header, Kind, Place};
use crate::raft::{EntryId, HardState};
use crate::stats::{self, Stat};

/// The current format version. Newer versions are refused.
pub(super) const VERSION: u32 = 1;

/// The magic bytes in a segment's head.
const HEAD_TEXT: [u8; 8] = *b"quorlog\n";

/// Bytes of a head's body; see the table.
const HEAD_BODY_BYTES: usize = 16;

/// Bytes of a head with its header and padding.
pub(super) const HEAD_BYTES: u64 =
    (HEADER_BYTES + HEAD_BODY_BYTES + record::padding(HEAD_BODY_BYTES)) as u64;

/// The least that a disk writes at once.
pub(super) const SECTOR_BYTES: usize = 512;

/// The least that Linux reads at once, so one bad sector makes this much unreadable.
const BLOCK_BYTES: u64 = 4096;

/// Zeros for filling and checking the space after the records. An array would be stored in the
/// program file.
pub(super) static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; 64 << 10]);

/// The file name suffix of a segment.
const ENDING: &str = ".log";

/// The outer error is a failed read. The inner one is a flaw in the bytes that were read.
pub(super) type Checked<T> = io::Result<Result<T, Flaw>>;

/// An open segment. It is append-only, so reading needs no lock.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) salt: u32,
}

/// The parameters of a new segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opening<'a> {
    pub(super) sequence: u64,
    /// The entry before the segment's first.
    pub(super) previous: EntryId,
    /// Checksum of the last record of the segment before.
    pub(super) chain: u32,
    pub(super) hard_state: &'a HardState,
}

/// A parsed segment head.
pub(super) struct Head {
    pub(super) header: Header,
    pub(super) version: u32,
    pub(super) salt: u32,
}

impl Segment {
    /// Creates a segment. Also returns its length and its last record's checksum.
    ///
    /// # Errors
    /// An error leaves no segment behind, except a failed directory sync (kind `Other`).
    pub(super) fn create(folder: &Path, opening: Opening<'_>) -> io::Result<(Self, u64, u32)> {
        let path = folder.join(file_name(opening.sequence, opening.previous.index + 1));
        let temporary = durable::temporary_path(&path);
        let salt = random_salt()?;
        let (bytes, chain) = opening_bytes(opening, salt);
        let named = write_new(&temporary, &bytes)
            .and_then(|file| fs::rename(&temporary, &path).map(|()| file));
        let file = named.map_err(|error| {
            fs::remove_file(&temporary).ok();
            durable::at(&temporary, &error)
        })?;
        // Use kind `Other` even for a full disk: the segment exists, so the caller must not go on.
        durable::sync_folder(folder).map_err(io::Error::other)?;
        let segment = Self { sequence: opening.sequence, path, file, salt };
        Ok((segment, bytes.len() as u64, chain))
    }
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    stats::add_blocks(Stat::WrittenLog, 0, bytes.len() as u64);
    Ok(file)
}

fn random_salt() -> io::Result<u32> {
    let mut bytes = [0; 4];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(u32::from_le_bytes(bytes))
}

fn opening_bytes(opening: Opening<'_>, salt: u32) -> (Vec<u8>, u32) {
    let mut body = [0; HEAD_BODY_BYTES];
    body[..8].copy_from_slice(&HEAD_TEXT);
    body[8..12].copy_from_slice(&VERSION.to_le_bytes());
    body[12..].copy_from_slice(&salt.to_le_bytes());
    let place = Place { salt: 0, synced: 0, chain: opening.chain };
    let head = Header::new(Kind::Head, opening.previous, &body, place);
    let mut bytes = Vec::new();
    record::push(&mut bytes, &head, &body);
    let (id, vote) = hard_state_parts(opening.hard_state);
    let place = Place { salt, synced: 0, chain: head.checksum };
    let second = Header::new(Kind::HardState, id, vote, place);
    record::push(&mut bytes, &second, vote);
    (bytes, second.checksum)
}

/// Encodes a hard state as a record's ID and body. An empty body means no vote.
pub(super) fn hard_state_parts(hard_state: &HardState) -> (EntryId, &[u8]) {
    let vote = hard_state.vote.as_deref().unwrap_or_default();
    assert!(hard_state.vote.is_none() || !vote.is_empty(), "a node's name is never empty");
    (EntryId { term: hard_state.term, index: 0 }, vote.as_bytes())
}

/// The inverse of `hard_state_parts`; `None` if the vote is not UTF-8.
pub(super) fn hard_state_from(id: EntryId, body: &[u8]) -> Option<HardState> {
    let vote = std::str::from_utf8(body).ok()?;
    let vote = (!vote.is_empty()).then(|| vote.to_owned());
    Some(HardState { term: id.term, vote })
}

pub(super) fn file_name(sequence: u64, first: u64) -> String {
    format!("{sequence:010}-{first:020}{ENDING}")
}

/// The segments in a directory with their sequence numbers, in order.
pub(super) fn list(folder: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut segments = Vec::new();
    for found in fs::read_dir(folder).map_err(|error| durable::at(folder, &error))? {
        let path = found.map_err(|error| durable::at(folder, &error))?.path();
        if let Some(sequence) = sequence_of(&path) {
            segments.push((sequence, path));
        }
    }
    segments.sort();
    Ok(segments)
}

/// The index of the entry before a segment's first, as its name has it.
pub(super) fn index_before(path: &Path) -> Option<u64> {
    let (_, first) = path.file_name()?.to_str()?.strip_suffix(ENDING)?.split_once('-')?;
    first.parse::<u64>().ok()?.checked_sub(1)
}

fn sequence_of(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_suffix(ENDING)?;
    let (sequence, first) = name.split_once('-')?;
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    (is_number(sequence) && is_number(first)).then(|| sequence.parse().ok())?
}

/// A sliding read buffer over a file. Only `body` allocates more than `capacity`, and it takes the
/// length from a verified header.
pub(super) struct Window<F> {
    file: F,
    /// The offset that this reader treats as the end of the file.
    end: u64,
    bytes: Vec<u8>,
    at: u64,
    capacity: usize,
    /// Whether a block that cannot be read counts as garbage instead of as an error.
    passes_bad_blocks: bool,
    /// The end of the last such block, or 0.
    bad_end: u64,
}

impl<F: Borrow<File>> Window<F> {
    pub(super) const fn new(file: F, end: u64, capacity: usize) -> Self {
        Self { file, end, bytes: Vec::new(), at: 0, capacity, passes_bad_blocks: false, bad_end: 0 }
    }

    pub(super) fn past_bad_blocks(self) -> Self {
        Self { passes_bad_blocks: true, ..self }
    }

    /// Whether a block at or after `offset` was found unreadable.
    pub(super) const fn has_bad_block_from(&self, offset: u64) -> bool {
        self.bad_end > offset
    }

    /// Up to `wanted` bytes at `offset`, limited by the file's end and the capacity.
    pub(super) fn slice(&mut self, offset: u64, wanted: usize) -> io::Result<&[u8]> {
        let rest = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = wanted.min(rest).min(self.capacity);
        let held = self.at..=self.at + self.bytes.len() as u64;
        if !held.contains(&offset) || !held.contains(&(offset + wanted as u64)) {
            self.load(offset, rest.min(self.capacity))?;
        }
        let start = usize::try_from(offset - self.at).expect("a place in the window fits");
        Ok(&self.bytes[start..self.bytes.len().min(start + wanted)])
    }

    fn load(&mut self, offset: u64, length: usize) -> io::Result<()> {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.resize(length, 0);
        self.at = offset;
        let done = self.read(&mut bytes, offset)?;
        bytes.truncate(done);
        self.bytes = bytes;
        Ok(())
    }

    /// Fills `bytes` as far as the file goes, and returns their number.
    fn read(&mut self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < bytes.len() {
            let (at, mut rest) = (offset + done as u64, &mut bytes[done..]);
            if self.passes_bad_blocks {
                let in_block = usize::try_from(BLOCK_BYTES - at % BLOCK_BYTES).unwrap_or(0);
                let length = in_block.min(rest.len());
                rest = &mut rest[..length];
            }
            match self.file.borrow().read_at(rest, at) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if self.passes_bad_blocks && durable::is_bad_block(&error) => {
                    rest.fill(u8::MAX);
                    done += rest.len();
                    self.bad_end = self.bad_end.max(offset + done as u64);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    /// The header at `offset`, if it is valid and its body lies inside the file.
    pub(super) fn header(&mut self, offset: u64, salt: u32) -> Checked<Header> {
        let rest = self.end.saturating_sub(offset);
        let header = self.bare_header(offset, salt)?;
        Ok(header.and_then(|header| {
            if header.record_bytes() > rest { Err(Flaw::Short) } else { Ok(header) }
        }))
    }

    /// The header at `offset`, even if its body extends past the end of the file.
    fn bare_header(&mut self, offset: u64, salt: u32) -> Checked<Header> {
        let bytes = self.slice(offset, HEADER_BYTES)?;
        if bytes.iter().all(|&byte| byte == 0) {
            return Ok(Err(Flaw::Blank));
        }
        let Some(bytes) = bytes.first_chunk() else {
            return Ok(Err(Flaw::Short));
        };
        Ok(Header::decode(bytes, salt).ok_or(Flaw::Header))
    }

    /// Verifies a body and its padding, one window at a time.
    pub(super) fn check_body(&mut self, offset: u64, header: &Header) -> Checked<()> {
        let end = offset + header.record_bytes();
        let mut at = offset + HEADER_BYTES as u64;
        let mut checksum = 0;
        while at < end {
            let rest = usize::try_from(end - at).unwrap_or(usize::MAX);
            let piece = self.slice(at, rest)?;
            if piece.is_empty() {
                return Ok(Err(Flaw::Short));
            }
            checksum = crc32c::crc32c_append(checksum, piece);
            at += piece.len() as u64;
        }
        let is_whole = checksum == header.body_checksum;
        Ok(if is_whole { Ok(()) } else { Err(Flaw::Body) })
    }

    /// Reads a body into a new allocation and verifies it.
    pub(super) fn body(&mut self, offset: u64, header: &Header) -> Checked<Arc<[u8]>> {
        let at = offset + HEADER_BYTES as u64;
        let body: Arc<[u8]> = if header.body_bytes <= self.capacity {
            self.slice(at, header.body_bytes)?.into()
        } else {
            let mut body: Arc<[u8]> = std::iter::repeat_n(0, header.body_bytes).collect();
            let bytes = Arc::get_mut(&mut body).expect("nobody else has it yet");
            if self.read(bytes, at)? < header.body_bytes {
                return Ok(Err(Flaw::Short));
            }
            body
        };
        let is_whole =
            body.len() == header.body_bytes && record::body_checksum(&body) == header.body_checksum;
        Ok(if is_whole { Ok(body) } else { Err(Flaw::Body) })
    }

    /// Reads the head, which holds the salt for all later records.
    pub(super) fn head(&mut self) -> Checked<Head> {
        let header = match self.header(0, 0)? {
            Ok(header) => header,
            Err(flaw) => return Ok(Err(flaw)),
        };
        if header.kind != Kind::Head || header.body_bytes < HEAD_BODY_BYTES {
            return Ok(Err(Flaw::Order));
        }
        if let Err(flaw) = self.check_body(0, &header)? {
            return Ok(Err(flaw));
        }
        let body = self.slice(HEADER_BYTES as u64, HEAD_BODY_BYTES)?;
        if body.len() < HEAD_BODY_BYTES || body[..8] != HEAD_TEXT {
            return Ok(Err(Flaw::Order));
        }
        let (version, salt) = (record::u32_at(body, 8), record::u32_at(body, 12));
        Ok(Ok(Head { header, version, salt }))
    }

    /// The header at `offset`, if one flipped bit is all that is wrong with it. Two valid headers
    /// differ in many bits, so there is at most one.
    pub(super) fn righted_header(&mut self, offset: u64, salt: u32) -> io::Result<Option<Header>> {
        let Some(bytes) = self.header_bytes(offset)? else { return Ok(None) };
        let righted = (0..HEADER_BYTES * 8).find_map(|bit| {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            Header::decode(&bytes, salt)
        });
        Ok(righted.filter(|header| offset + header.record_bytes() <= self.end))
    }

    fn header_bytes(&mut self, offset: u64) -> io::Result<Option<[u8; HEADER_BYTES]>> {
        Ok(self.slice(offset, HEADER_BYTES)?.try_into().ok())
    }

    /// Finds the salt of a segment whose head is damaged. Any bytes are a header with some salt, so
    /// that salt must also fit every later record.
    pub(super) fn find_salt(&mut self) -> io::Result<Option<u32>> {
        let mut from = HEAD_BYTES;
        while let Some(first) = self.find_magic(from)? {
            let Some(bytes) = self.header_bytes(first)? else { break };
            let (salt, mut at) = (Header::salt_of(&bytes), first);
            while let Ok(header) = self.header(at, salt)?
                && self.check_body(at, &header)?.is_ok()
            {
                at += header.record_bytes();
            }
            if at > first && self.is_blank(at)? {
                return Ok(Some(salt));
            }
            from = at.max(first + record::ALIGNMENT as u64);
        }
        Ok(None)
    }

    /// Finds the next valid header at or after `from`, without checking its body.
    pub(super) fn find_header(
        &mut self,
        mut from: u64,
        salt: u32,
    ) -> io::Result<Option<(u64, Header)>> {
        while let Some(at) = self.find_magic(from)? {
            if let Ok(header) = self.bare_header(at, salt)? {
                return Ok(Some((at, header)));
            }
            from = at + record::ALIGNMENT as u64;
        }
        Ok(None)
    }

    fn find_magic(&mut self, mut at: u64) -> io::Result<Option<u64>> {
        while at < self.end {
            let piece = self.slice(at, self.capacity)?;
            if piece.is_empty() {
                break;
            }
            let found =
                piece.chunks(record::ALIGNMENT).position(|chunk| chunk.starts_with(&record::MAGIC));
            if let Some(position) = found {
                return Ok(Some(at + (position * record::ALIGNMENT) as u64));
            }
            at += piece.len() as u64;
        }
        Ok(None)
    }

    /// Whether a sector of the bad record at `offset` is empty or missing, as a power cut leaves it.
    pub(super) fn lacks_sector(&mut self, offset: u64, salt: u32) -> io::Result<bool> {
        let header = self.bare_header(offset, salt)?;
        let end = offset + header.map_or(HEADER_BYTES as u64, |header| header.record_bytes());
        // A record may hold zeros of its own. But only erased flash has this in place of a header.
        if self.slice(end, HEADER_BYTES)? == [u8::MAX; HEADER_BYTES] {
            return Ok(false);
        }
        let mut at = offset;
        while at < end.min(self.end) {
            let wanted = SECTOR_BYTES - usize::try_from(at % SECTOR_BYTES as u64).unwrap_or(0);
            if self.slice(at, wanted)?.iter().all(|byte| *byte == 0) {
                return Ok(true);
            }
            at += wanted as u64;
        }
        Ok(end > self.end)
    }

    /// Whether a later record proves that `offset` had been synced. If so, a bad record at `offset`
    /// is damage. Otherwise it belongs to the last batch, which a power cut may have torn.
    pub(super) fn was_synced(&mut self, offset: u64, salt: u32) -> io::Result<bool> {
        let mut from = offset + record::ALIGNMENT as u64;
        while let Some((at, header)) = self.find_header(from, salt)? {
            if header.synced > offset {
                return Ok(true);
            }
            from = at + record::ALIGNMENT as u64;
        }
        Ok(false)
    }

    /// Whether there are only zeros from `offset` to the end.
    pub(super) fn is_blank(&mut self, offset: u64) -> io::Result<bool> {
        let mut at = offset;
        while at < self.end {
            let piece = self.slice(at, self.capacity)?;
            if piece.is_empty() {
                break;
            }
            if piece.chunks(ZEROS.len()).any(|chunk| *chunk != ZEROS[..chunk.len()]) {
                return Ok(false);
            }
            at += piece.len() as u64;
        }
        Ok(true)
    }
}
