//! Reads and verifies the records of a Raft log segment through a sliding buffer.
//!
//! Recovery, salvage, inspection and ordinary reads all parse segments through a `SegmentWindow`.
//! It can also search for the next valid record after damage, and provides the evidence that
//! distinguishes a torn write (an unacknowledged batch interrupted by a power cut) from corruption
//! of synced data.
//!
//! Most methods need the segment's *salt*, a random seed for the header checksums that is stored in
//! its first record, the head.

use std::borrow::Borrow;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use super::record::{self, Flaw, HEADER_BYTES, Header, Kind};
use super::segment::{HEAD_BODY_BYTES, HEAD_BYTES, HEAD_TEXT, SECTOR_BYTES, SegmentHead, ZEROS};
use crate::common::disk::durable;
use crate::common::os::fs::File;

/// The smallest unit that Linux reads, so one bad sector makes this many bytes unreadable.
const BLOCK_BYTES: u64 = 4096;

/// The outer error is a failed read. The inner one is a flaw in the bytes that were read.
pub(super) type RecordResult<T> = io::Result<Result<T, Flaw>>;

/// A sliding read buffer over a file. Only `body` allocates more than `capacity`, and it takes the
/// length from a verified header.
pub(super) struct SegmentWindow<F> {
    file: F,
    /// The offset that this reader treats as the end of the file.
    end: u64,
    bytes: Vec<u8>,
    /// The file offset at which `bytes` begins.
    at: u64,
    capacity: usize,
    /// Whether an unreadable block is returned as garbage (`0xff` bytes) instead of as an error.
    tolerates_bad_blocks: bool,
    /// The end offset of the last unreadable block, or 0 if there was none.
    bad_end: u64,
}

impl<F: Borrow<File>> SegmentWindow<F> {
    pub(super) const fn new(file: F, end: u64, capacity: usize) -> Self {
        Self {
            file,
            end,
            bytes: Vec::new(),
            at: 0,
            capacity,
            tolerates_bad_blocks: false,
            bad_end: 0,
        }
    }

    pub(super) fn tolerating_bad_blocks(self) -> Self {
        Self { tolerates_bad_blocks: true, ..self }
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
        if bytes.len() < length {
            // Unlike `resize`, this neither copies the old contents nor writes each zero.
            bytes = vec![0; length];
        }
        bytes.truncate(length);
        self.at = offset;
        let done = self.read(&mut bytes, offset)?;
        bytes.truncate(done);
        self.bytes = bytes;
        Ok(())
    }

    /// Reads until `bytes` is full or the file ends, and returns the number of bytes read.
    fn read(&mut self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < bytes.len() {
            let (at, mut rest) = (offset + done as u64, &mut bytes[done..]);
            if self.tolerates_bad_blocks {
                let in_block = usize::try_from(BLOCK_BYTES - at % BLOCK_BYTES).unwrap_or(0);
                let length = in_block.min(rest.len());
                rest = &mut rest[..length];
            }
            match self.file.borrow().read_at(rest, at) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if self.tolerates_bad_blocks && durable::is_bad_block(&error) => {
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
    pub(super) fn header(&mut self, offset: u64, salt: u32) -> RecordResult<Header> {
        let rest = self.end.saturating_sub(offset);
        let header = self.bare_header(offset, salt)?;
        Ok(header.and_then(|header| {
            if header.record_bytes() > rest { Err(Flaw::Short) } else { Ok(header) }
        }))
    }

    /// The header at `offset`, even if its body extends past the end of the file.
    fn bare_header(&mut self, offset: u64, salt: u32) -> RecordResult<Header> {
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
    pub(super) fn check_body(&mut self, offset: u64, header: &Header) -> RecordResult<()> {
        let end = offset + header.record_bytes();
        let mut at = offset + HEADER_BYTES as u64;
        let mut checksum = 0;
        while at < end {
            let rest = usize::try_from(end - at).unwrap_or(usize::MAX);
            let chunk = self.slice(at, rest)?;
            if chunk.is_empty() {
                return Ok(Err(Flaw::Short));
            }
            checksum = crc32c::crc32c_append(checksum, chunk);
            at += chunk.len() as u64;
        }
        let is_intact = checksum == header.body_checksum;
        Ok(if is_intact { Ok(()) } else { Err(Flaw::Body) })
    }

    /// Reads a body into a new allocation and verifies it.
    pub(super) fn body(&mut self, offset: u64, header: &Header) -> RecordResult<Arc<[u8]>> {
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
        let is_intact =
            body.len() == header.body_bytes && record::body_checksum(&body) == header.body_checksum;
        Ok(if is_intact { Ok(body) } else { Err(Flaw::Body) })
    }

    /// Reads the head, which holds the salt for all later records.
    pub(super) fn head(&mut self) -> RecordResult<SegmentHead> {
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
        Ok(Ok(SegmentHead { header, version, salt }))
    }

    /// Returns the header at `offset` if flipping one bit makes it valid. Any two valid headers
    /// differ in many bits, so there is at most one such correction.
    pub(super) fn corrected_header(
        &mut self,
        offset: u64,
        salt: u32,
    ) -> io::Result<Option<Header>> {
        let Some(bytes) = self.header_bytes(offset)? else { return Ok(None) };
        let corrected = (0..HEADER_BYTES * 8).find_map(|bit| {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            Header::decode(&bytes, salt)
        });
        Ok(corrected.filter(|header| offset + header.record_bytes() <= self.end))
    }

    fn header_bytes(&mut self, offset: u64) -> io::Result<Option<[u8; HEADER_BYTES]>> {
        Ok(self.slice(offset, HEADER_BYTES)?.try_into().ok())
    }

    /// Recovers the salt of a segment whose head is damaged. Any bytes form a valid header under
    /// some salt, so a candidate is accepted only if it also fits every later record.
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
            let chunk = self.slice(at, self.capacity)?;
            if chunk.is_empty() {
                break;
            }
            let index =
                chunk.chunks(record::ALIGNMENT).position(|chunk| chunk.starts_with(&record::MAGIC));
            if let Some(position) = index {
                return Ok(Some(at + (position * record::ALIGNMENT) as u64));
            }
            at += chunk.len() as u64;
        }
        Ok(None)
    }

    /// Whether a sector of the bad record at `offset` is all zeros or beyond the end of the file,
    /// as a power cut would leave it.
    pub(super) fn is_missing_sector(&mut self, offset: u64, salt: u32) -> io::Result<bool> {
        let header = self.bare_header(offset, salt)?;
        let end = offset + header.map_or(HEADER_BYTES as u64, |header| header.record_bytes());
        // A record may legitimately contain zeros. If `0xff` bytes follow in place of the next
        // header, the flash was erased, and this is not a torn write.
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
            let chunk = self.slice(at, self.capacity)?;
            if chunk.is_empty() {
                break;
            }
            if chunk.chunks(ZEROS.len()).any(|chunk| *chunk != ZEROS[..chunk.len()]) {
                return Ok(false);
            }
            at += chunk.len() as u64;
        }
        Ok(true)
    }
}
