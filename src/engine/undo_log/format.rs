//! The on-disk format of an undo log segment. A segment is a sequence of blocks, and is read
//! backwards from its end. Each block holds the undo records of consecutive Raft entries.
//!
//! ```text
//! block:  the pages of its entries, the entries as one zstd frame, a trailer
//! page:   number, checksum before, checksum after, length and flags (4 bytes each), `packing`
//! entry:  the position before it, kind, nonce, length and checksum of its pages, length of its
//!         body (8 bytes each), the body of its log entry without the changes
//! ```
//!
//! Numbers are little-endian, and checksums are CRC-32C. The *chain* is the running checksum over
//! all page changes (see `engine::write::changes`).
//!
//! The trailer has the magic `QLTUNDO1`, the segment's first and last state, offsets and a
//! checksum.

use std::io;
use std::ops::Range;

use super::error::UndoPoint;
use crate::common::util::clock_steps::SETBACK_MIN_MS;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::replace::{JOURNAL_BYTES_AT, WAL_BYTES};
use crate::engine::write::changes::{PAGE_BYTES_MAX, PAGE_COUNT, without_counters};
use crate::replication::raft::{EntryId, Index};

/// The first bytes of a trailer. The last byte is the format version.
pub(super) const MAGIC: [u8; 8] = *b"QLTUNDO1";

pub(super) const TRAILER_BYTES: usize = 21 * 8;
pub(super) const PAGE_HEAD_BYTES: usize = 16;

/// The flag for `is_unwritten`, stored in the same word as a position's page size and page count.
const UNWRITTEN: u64 = 1 << 63;

/// The zstd level. Requests are repetitive, so one of the fastest levels is enough.
const LEVEL: i32 = -3;

/// The bits for the length of a packed page, which is always less than twice the page size.
pub(super) const LENGTH_BITS: u32 = 17;

pub(super) fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn put(words: &[u64], into: &mut Vec<u8>) {
    for word in words {
        into.extend_from_slice(&word.to_le_bytes());
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u64; N]> {
    let words = rest.split_off(..8 * N)?.as_chunks().0;
    Some(std::array::from_fn(|at| u64::from_le_bytes(words[at])))
}

/// Normalises the fields of page 1 that can change without an entry.
pub(super) fn normalize_header(page: &mut [u8]) {
    without_counters(1, page);
    page[PAGE_COUNT].fill(0);
    page[JOURNAL_BYTES_AT..][..WAL_BYTES.len()].copy_from_slice(&WAL_BYTES);
}

fn is_page_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && (512..=PAGE_BYTES_MAX).contains(&(bytes as usize))
}

/// Identifies a database state. It is equal on all members, and differs on any diverged timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UndoPosition {
    pub(super) id: EntryId,
    /// The running checksum over all page changes up to this state.
    pub(super) chain: u64,
    /// The leader's time at this entry, in Unix milliseconds.
    pub(super) time: i64,
    pub(super) page_bytes: u32,
    pub(super) pages: u32,
    /// Whether the database is still untouched: no entry up to this position has changed it.
    pub(super) is_unwritten: bool,
}

impl UndoPosition {
    /// Returns `None` if there is no chain yet, because the Raft log still holds SQL and not pages.
    pub(super) fn new(applied: &AppliedState, page_bytes: u32, pages: u32) -> Option<Self> {
        let (id, time) = (applied.applied, applied.clock);
        let is_unwritten = applied.changed.index == 0;
        Some(Self { id, chain: applied.chain?, time, page_bytes, pages, is_unwritten })
    }

    pub(super) const fn point(&self) -> UndoPoint {
        UndoPoint { entry: self.id.index, time: self.time }
    }

    fn put(&self, into: &mut Vec<u8>) {
        let flag = if self.is_unwritten { UNWRITTEN } else { 0 };
        let size = flag | u64::from(self.page_bytes) << 32 | u64::from(self.pages);
        put(&[self.id.index, self.id.term, self.chain, self.time.cast_unsigned(), size], into);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let [index, term, chain, time, size] = take(rest)?;
        let (is_unwritten, size) = (size & UNWRITTEN != 0, size & !UNWRITTEN);
        let page_bytes = u32::try_from(size >> 32).ok().filter(|bytes| is_page_size(*bytes))?;
        let pages = u32::try_from(size & u64::from(u32::MAX)).ok()?;
        let (id, time) = (EntryId { term, index }, time.cast_signed());
        Some(Self { id, chain, time, page_bytes, pages, is_unwritten })
    }
}

/// The range of states and times that the records of consecutive entries cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UndoSpan {
    /// The oldest state that the records can restore. Damage moves it forward.
    pub(super) start: UndoPosition,
    pub(super) end: UndoPosition,
    /// The first entry that was recorded.
    pub(super) first: UndoPoint,
    /// The minimum and maximum time of all states in the span. `earliest` is `i64::MIN` if the
    /// clock stepped within the span, so that every search for a time reads its records.
    pub(super) earliest: i64,
    pub(super) latest: i64,
}

impl UndoSpan {
    pub(super) fn for_entry(start: UndoPosition, end: UndoPosition) -> Self {
        let (earliest, latest) = (start.time.min(end.time), start.time.max(end.time));
        Self { start, end, first: end.point(), earliest, latest }
    }

    pub(super) fn has_clock_step(&self) -> bool {
        let below = self.start.time.saturating_sub(self.earliest);
        below.max(self.latest.saturating_sub(self.end.time)) > SETBACK_MIN_MS
    }

    /// Joins this span to `older`, the span that directly precedes it.
    pub(super) fn after(self, older: Option<Self>) -> Self {
        let Some(older) = older else { return self };
        let (earliest, latest) = (older.earliest.min(self.earliest), older.latest.max(self.latest));
        Self { end: self.end, earliest, latest, ..older }
    }
}

/// The fixed-size end of a block.
#[derive(Clone, Debug)]
pub(super) struct BlockTrailer {
    /// The span of the whole segment up to here, so that a start reads only the last trailer.
    pub(super) span: UndoSpan,
    /// The block's first entry.
    pub(super) first: Index,
    /// The file offsets of the block's pages. The entries follow the pages.
    pub(super) pages: Range<u64>,
}

impl BlockTrailer {
    /// Returns the bytes that follow the block's pages: the compressed `entries` and the trailer.
    pub(super) fn encode(&self, entries: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = zstd::bulk::compress(entries, LEVEL)?;
        let (length, sum) = (bytes.len(), crc32c::crc32c(&bytes));
        let UndoSpan { start, end, first, earliest, latest } = self.span;
        bytes.extend_from_slice(&MAGIC);
        start.put(&mut bytes);
        end.put(&mut bytes);
        put(&[first.time, earliest, latest].map(i64::cast_unsigned), &mut bytes);
        put(&[first.entry, self.first, self.pages.start, self.pages.end], &mut bytes);
        put(&[length as u64, sum.into()], &mut bytes);
        put(&[crc32c::crc32c(&bytes[length..]).into()], &mut bytes);
        Ok(bytes)
    }

    /// Decodes the trailer at `offset` of its file. Also returns the checksum of the entries.
    pub(super) fn decode(bytes: &[u8; TRAILER_BYTES], offset: u64) -> Option<(Self, u64)> {
        let rest = &mut bytes.strip_prefix(&MAGIC)?;
        let (start, end) = (UndoPosition::take(rest)?, UndoPosition::take(rest)?);
        let [time, earliest, latest] = take(rest)?.map(u64::cast_signed);
        let [entry, first, from, to, length, entries_sum, sum] = take(rest)?;
        let span = UndoSpan { start, end, first: UndoPoint { entry, time }, earliest, latest };
        let is_intact = sum == u64::from(crc32c::crc32c(&bytes[..TRAILER_BYTES - 8]))
            && from <= to
            && to.checked_add(length) == Some(offset);
        is_intact.then_some((Self { span, first, pages: from..to }, entries_sum))
    }
}

/// What an entry has done to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoKind {
    Unchanged,
    Changed,
    Load,
    /// The page size has changed.
    Resized,
}

impl UndoKind {
    /// Whether another file has replaced the database.
    pub(super) const fn replaces(self) -> bool {
        matches!(self, Self::Load | Self::Resized)
    }
}

/// Describes the pages of one entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PagesSummary {
    /// The value that the entry mixes into the chain before its pages.
    pub(super) nonce: u64,
    /// The length of the entry's page records.
    pub(super) bytes: u64,
    /// The checksum of those bytes.
    pub(super) sum: u32,
}

/// The undo record of one Raft entry.
#[derive(Clone, Debug)]
pub(super) struct UndoRecord {
    pub(super) before: UndoPosition,
    pub(super) after: UndoPosition,
    pub(super) kind: UndoKind,
    /// The file offset of the entry's pages.
    pub(super) offset: u64,
    pub(super) pages: PagesSummary,
    /// The Raft entry's body without its page changes. Empty if the entry has no requests.
    pub(super) body: Vec<u8>,
}

pub(super) fn put_entry(
    before: &UndoPosition,
    kind: UndoKind,
    pages: PagesSummary,
    body: &[&[u8]],
    into: &mut Vec<u8>,
) {
    before.put(into);
    let length = body.iter().map(|part| part.len() as u64).sum();
    put(&[kind as u64, pages.nonce, pages.bytes, pages.sum.into(), length], into);
    for part in body {
        into.extend_from_slice(part);
    }
}

/// Decodes the entries of a block. Returns `None` unless they are consecutive and account for all
/// of the block's pages.
pub(super) fn take_entries(mut rest: &[u8], trailer: &BlockTrailer) -> Option<Vec<UndoRecord>> {
    use UndoKind::{Changed, Load, Resized, Unchanged};
    let (mut records, mut offset) = (Vec::new(), trailer.pages.start);
    while !rest.is_empty() {
        let before = UndoPosition::take(&mut rest)?;
        let [kind, nonce, bytes, sum, length] = take(&mut rest)?;
        let kind = [Unchanged, Changed, Load, Resized]
            .into_iter()
            .find(|candidate| *candidate as u64 == kind)?;
        let body = rest.split_off(..usize::try_from(length).ok()?)?.to_vec();
        let after = UndoPosition::take(&mut &*rest).unwrap_or(trailer.span.end);
        if before.id.index.checked_add(1)? != after.id.index {
            return None;
        }
        let pages = PagesSummary { nonce, bytes, sum: u32::try_from(sum).ok()? };
        records.push(UndoRecord { before, after, kind, offset, pages, body });
        offset = offset.checked_add(bytes)?;
    }
    (offset == trailer.pages.end && records.first()?.after.id.index == trailer.first)
        .then_some(records)
}

/// The purpose of a page record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageRole {
    /// The record restores the old form, and its checksums are part of the chain.
    Changed,
    /// The record only supplies checksums for the chain, because the page is new or is page 1.
    ChainOnly,
    /// The record restores the old form, but is not part of the chain: page 1, or a page of a load.
    Replaced,
    /// The database shrank and lost the page. The old form is packed against this many zeros.
    Lost(u32),
}

/// The header of a page record.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageHead {
    pub(super) number: u32,
    /// The page's checksum before the entry in the high half, and after it in the low half.
    pub(super) sums: u64,
    pub(super) role: PageRole,
    /// The length of the packed page that follows the header.
    pub(super) length: usize,
}

impl PageHead {
    pub(super) fn encode(self) -> [u8; PAGE_HEAD_BYTES] {
        let role = match self.role {
            PageRole::Changed => 0,
            PageRole::ChainOnly => 1,
            PageRole::Replaced => 2,
            PageRole::Lost(page_bytes) => page_bytes.ilog2(),
        };
        let last = u128::from(role << LENGTH_BITS) | self.length as u128;
        let sums = u128::from(self.sums.rotate_left(32));
        (last << 96 | sums << 32 | u128::from(self.number)).to_le_bytes()
    }

    pub(super) fn decode(bytes: &[u8; PAGE_HEAD_BYTES]) -> Option<Self> {
        let [number, before, after, last] =
            std::array::from_fn(|at| u32::from_le_bytes(bytes.as_chunks().0[at]));
        let role = match last >> LENGTH_BITS {
            0 => PageRole::Changed,
            1 => PageRole::ChainOnly,
            2 => PageRole::Replaced,
            bits => PageRole::Lost(1_u32.checked_shl(bits).filter(|bytes| is_page_size(*bytes))?),
        };
        let sums = u64::from(before) << 32 | u64::from(after);
        Some(Self { number, sums, role, length: (last % (1 << LENGTH_BITS)) as usize })
    }
}
