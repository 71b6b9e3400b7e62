//! Reads and truncates one segment file of the undo log. A segment is a sequence of blocks that
//! each end in a trailer (see `format`), so it is read backwards from its end.
//!
//! Damage is reported as an error of the kind `InvalidData` or `UnexpectedEof`.

use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use super::format::{
    self, BlockTrailer, MAGIC, PAGE_HEAD_BYTES, PageHead, PageRole, TRAILER_BYTES, UndoRecord,
    UndoSpan, damaged,
};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::write::changes::ChainChecksum;
use crate::replication::raft::Index;

pub(super) const EXTENSION: &str = "undo";

/// The size of a read. The pages of one entry may amount to gigabytes.
const READ_BYTES: usize = 64 << 10;

/// A segment file, up to the end of its last complete block.
#[derive(Clone, Debug)]
pub(super) struct UndoSegment {
    pub(super) path: Arc<Path>,
    pub(super) bytes: u64,
    pub(super) span: UndoSpan,
}

/// A segment cut off at an earlier entry: the first `kept` bytes of its file, followed by `tail`.
pub(super) struct SegmentCut {
    pub(super) kept: u64,
    pub(super) tail: Vec<u8>,
    pub(super) span: UndoSpan,
}

/// Returns a path for a new segment. No name is used twice, because a reader may still try to open
/// a file that was deleted.
pub(super) fn new_path(dir: &Path, first: Index) -> Arc<Path> {
    dir.join(format!("{first:020}-{:016x}.{EXTENSION}", os::random_u64())).into()
}

/// Opens a file for writing, and creates it if needed. Only the owner may read the file, because it
/// contains deleted data.
pub(super) fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

impl UndoSegment {
    /// Finds the last complete block of a file.
    pub(super) fn find(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let ending_at = |bytes| {
            trailer(&file, bytes).map(|(last, _)| Self {
                path: path.into(),
                bytes,
                span: last.span,
            })
        };
        let mut end = file.metadata()?.len();
        let mut segment = ending_at(end);
        while segment.is_err() && end > MAGIC.len() as u64 {
            let start = end.saturating_sub(READ_BYTES as u64);
            let bytes = read(&file, start..end)?;
            let ends = memchr::memmem::rfind_iter(&bytes, &MAGIC).map(|at| at + TRAILER_BYTES);
            segment =
                ends.map(|at| ending_at(start + at as u64)).find(Result::is_ok).unwrap_or(segment);
            end = start + MAGIC.len() as u64;
        }
        segment
    }

    pub(super) fn holds(&self, entry: Index) -> bool {
        self.span.start.id.index < entry && entry <= self.span.end.id.index
    }

    /// Rewrites the last trailer after `span.start` has moved forward. Does nothing if that would
    /// change the file's length.
    pub(super) fn save_start(&self) -> io::Result<()> {
        let file = File::options().read(true).write(true).open(&self.path)?;
        let SegmentCut { kept, tail, .. } = self.cut(&file, self.span.end.id.index)?;
        if kept + tail.len() as u64 == self.bytes { file.write_all_at(&tail, kept) } else { Ok(()) }
    }

    /// Computes the segment without the entries after `last`. Does not modify the file.
    pub(super) fn cut(&self, file: &File, last: Index) -> io::Result<SegmentCut> {
        let (mut trailer, records) = block_up_to(file, self.bytes, last)?;
        let mut entries = Vec::new();
        for UndoRecord { before, after, kind, offset, pages, body } in records {
            format::put_entry(&before, kind, pages, &[&body], &mut entries);
            (trailer.span.end, trailer.pages.end) = (after, offset + pages.bytes);
        }
        trailer.span.start = self.span.start;
        let tail = trailer.encode(&entries)?;
        Ok(SegmentCut { kept: trailer.pages.end, tail, span: trailer.span })
    }
}

pub(super) fn read(file: &File, part: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(part.end - part.start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, part.start).map(|()| bytes)
}

/// Reads the trailer of the block that ends at `end`, and the checksum of its entries.
pub(super) fn trailer(file: &File, end: u64) -> io::Result<(BlockTrailer, u64)> {
    let (mut bytes, bad) = ([0; TRAILER_BYTES], || damaged("a block has no valid end"));
    let offset = end.checked_sub(TRAILER_BYTES as u64).ok_or_else(bad)?;
    file.read_exact_at(&mut bytes, offset)?;
    BlockTrailer::decode(&bytes, offset).ok_or_else(bad)
}

/// Searches backwards from the offset `end` for the block that contains entry `last`. Returns the
/// block's trailer and its records up to that entry.
pub(super) fn block_up_to(
    file: &File,
    mut end: u64,
    last: Index,
) -> io::Result<(BlockTrailer, Vec<UndoRecord>)> {
    let (mut block, mut sum) = trailer(file, end)?;
    while block.first > last {
        end = block.pages.start;
        (block, sum) = trailer(file, end)?;
    }
    let bad = || damaged("the entries of a block are not those that were written");
    let packed = read(file, block.pages.end..end - TRAILER_BYTES as u64)?;
    if u64::from(crc32c::crc32c(&packed)) != sum || block.span.end.id.index < last {
        return Err(bad());
    }
    let entries = zstd::decode_all(packed.as_slice()).map_err(|_| bad())?;
    let mut records = format::take_entries(&entries, &block).ok_or_else(bad)?;
    records.retain(|record| record.after.id.index <= last);
    Ok((block, records))
}

/// Reads a range of a file and computes its checksum. Reads are positional, because other threads
/// share the file.
struct SummedPart<'f> {
    file: &'f File,
    left: Range<u64>,
    sum: u32,
}

impl Read for SummedPart<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.left.end - self.left.start).unwrap_or(usize::MAX);
        let length = into.len().min(left);
        self.file.read_exact_at(&mut into[..length], self.left.start)?;
        self.left.start += length as u64;
        self.sum = crc32c::crc32c_append(self.sum, &into[..length]);
        Ok(length)
    }
}

/// Calls `visit` with the header and offset of each page of an entry. Fails afterwards if the pages
/// are damaged, or if their checksums do not reproduce the entry's chain checksum.
pub(super) fn visit_pages(
    file: &File,
    record: &UndoRecord,
    visit: &mut dyn FnMut(PageHead, u64),
) -> io::Result<()> {
    let UndoRecord { before, after, kind, pages, .. } = record;
    let bad = || damaged("the pages of an entry are not those that were written");
    let (mut offset, end) = (record.offset, record.offset + pages.bytes);
    let capacity = usize::try_from(pages.bytes).unwrap_or(usize::MAX).min(READ_BYTES);
    let mut from =
        BufReader::with_capacity(capacity, SummedPart { file, left: offset..end, sum: 0 });
    let (mut chain, mut packed) = (ChainChecksum(before.chain), Vec::new());
    chain.add(0, &pages.nonce.to_le_bytes(), &[]);
    while offset < end {
        let mut head = [0; PAGE_HEAD_BYTES];
        from.read_exact(&mut head)?;
        let head = PageHead::decode(&head).ok_or_else(bad)?;
        packed.resize(head.length, 0);
        from.read_exact(&mut packed)?;
        if matches!(head.role, PageRole::Changed | PageRole::ChainOnly) {
            chain.add_sums(head.number, head.sums);
        }
        visit(head, offset);
        offset += (PAGE_HEAD_BYTES + head.length) as u64;
    }
    let has_no_step = kind.replaces() || (pages.bytes == 0 && before.chain == after.chain);
    let is_intact = from.get_ref().sum == pages.sum && (has_no_step || chain.0 == after.chain);
    if is_intact { Ok(()) } else { Err(bad()) }
}
