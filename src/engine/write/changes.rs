//! Encodes and decodes a *step*: the page changes that one log entry carries. The leader encodes a
//! step after running SQL, and every node decodes it to patch its own pages.
//!
//! ```text
//! page size, page count afterwards, 8 bytes unique to this step
//! for each changed page, in order:
//!     page number minus the previous one (initially 0)
//!     number of runs, and for each: unchanged bytes to skip, length, the new bytes
//! 0
//! ```
//!
//! All numbers are LEB128. A new page is compared with zeros.
//!
//! # The chain
//!
//! The chain is a running checksum over the old and new content of every changed page, and each
//! step advances it. If one of those pages differs on a node, the node computes a checksum that
//! does not match the entry's, and commits nothing.
//!
//! Every step yields a new checksum, even if it changes no page. If a step is lost, all steps built
//! on it are therefore invalid too.

use std::io::{self, BufRead, Write};

use crate::engine::run::random;
use crate::replication::raft::EntryId;

/// Runs at most this many bytes apart are merged, because a run costs two or three extra bytes.
const GAP_MAX: usize = 3;

/// SQLite's maximum page size.
pub(in crate::engine) const PAGE_BYTES_MAX: usize = 65_536;

/// Byte ranges of the change counters and SQLite version in page 1. They differ between nodes
/// (SQLite: fileformat2.html, section 1.3).
pub(super) const COUNTERS: [std::ops::Range<usize>; 2] = [24..28, 92..100];

/// The page count in page 1. SQLite before 3.7.0 left it stale, and later versions correct it when
/// a write transaction begins.
pub(in crate::engine) const PAGE_COUNT: std::ops::Range<usize> = 28..32;

/// The checksum of all changes since a database began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) struct ChainChecksum(pub u64);

impl ChainChecksum {
    /// Returns the initial value of a chain that starts at entry `id`.
    pub(in crate::engine) fn begun_by(id: EntryId) -> Self {
        let mut chain = Self::default();
        chain.add(0, &id.index.to_le_bytes(), &id.term.to_le_bytes());
        chain
    }

    /// Mixes a page change into the checksum.
    pub(in crate::engine) fn add(&mut self, page: u32, before: &[u8], after: &[u8]) {
        self.add_sums(page, sums(crc32c::crc32c(before), after));
    }

    pub(in crate::engine) fn add_sums(&mut self, page: u32, sums: u64) {
        let bits = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ sums;
        self.0 = random::mix(bits.wrapping_add(u64::from(page)));
    }
}

/// Combines the checksums of a page before and after a change into the value that `add_sums` needs.
pub(in crate::engine) fn sums(sum_before: u32, after: &[u8]) -> u64 {
    u64::from(sum_before) << 32 | u64::from(crc32c::crc32c(after))
}

/// Zeroes the node-specific fields of page 1.
pub(in crate::engine) fn without_counters(number: u32, page: &mut [u8]) {
    if number == 1 {
        for range in COUNTERS {
            page[range].fill(0);
        }
    }
}

/// Encodes the page changes of one step.
pub(in crate::engine) struct ChangeEncoder<W> {
    into: W,
    chain: ChainChecksum,
    /// The number of the last changed page.
    last: u32,
    has_changes: bool,
    /// The checksums of the last changed page.
    pub(super) sums: u64,
    /// The changed byte ranges of the last page. Kept to reuse the allocation.
    runs: Vec<(usize, usize)>,
}

impl<W: Write> ChangeEncoder<W> {
    /// Writes the header of a step that follows `chain`.
    pub(in crate::engine) fn new(
        mut into: W,
        mut chain: ChainChecksum,
        (page_bytes, pages): (usize, u32),
        nonce: u64,
    ) -> io::Result<Self> {
        write_number(&mut into, page_bytes as u64)?;
        write_number(&mut into, u64::from(pages))?;
        into.write_all(&nonce.to_le_bytes())?;
        chain.add(0, &nonce.to_le_bytes(), &[]);
        Ok(Self { into, chain, last: 0, has_changes: false, sums: 0, runs: Vec::new() })
    }

    /// Encodes a page if it has changed, and returns whether it has. Page numbers must ascend.
    pub(super) fn page(&mut self, number: u32, before: &[u8], after: &[u8]) -> io::Result<bool> {
        find_runs(before, after, &mut self.runs);
        if self.runs.is_empty() {
            return Ok(false);
        }
        self.write_runs(number, sums(crc32c::crc32c(before), after), after).map(|()| true)
    }

    /// Like `page`, for a caller that knows only the page's [`sums`] and the byte ranges that may
    /// have changed. The other bytes of `after` are not read.
    pub(in crate::engine) fn page_runs(
        &mut self,
        number: u32,
        sums: u64,
        runs: impl Iterator<Item = std::ops::Range<usize>>,
        after: &[u8],
    ) -> io::Result<()> {
        self.runs.clear();
        self.runs.extend(runs.map(|run| (run.start, run.end)));
        self.write_runs(number, sums, after)
    }

    fn write_runs(&mut self, number: u32, sums: u64, after: &[u8]) -> io::Result<()> {
        let runs = &self.runs;
        (self.has_changes, self.sums) = (true, sums);
        self.chain.add_sums(number, self.sums);
        write_number(&mut self.into, u64::from(number - self.last))?;
        self.last = number;
        write_number(&mut self.into, runs.len() as u64)?;
        let mut end = 0;
        for &(from, to) in runs {
            write_number(&mut self.into, (from - end) as u64)?;
            write_number(&mut self.into, (to - from) as u64)?;
            self.into.write_all(&after[from..to])?;
            end = to;
        }
        Ok(())
    }

    /// Ends the step. Returns the writer, the new chain and whether any page changed.
    pub(in crate::engine) fn finish(mut self) -> io::Result<(W, ChainChecksum, bool)> {
        write_number(&mut self.into, 0)?;
        Ok((self.into, self.chain, self.has_changes))
    }
}

/// Finds the byte ranges in which two pages differ.
fn find_runs(before: &[u8], after: &[u8], runs: &mut Vec<(usize, usize)>) {
    runs.clear();
    let (old, new) = (before.as_chunks::<64>().0, after.as_chunks::<64>().0);
    // Most of a page is unchanged, and the CPU compares a whole cache line quickly.
    for (line, (old, new)) in old.iter().zip(new).enumerate() {
        if is_same_line(old, new) {
            continue;
        }
        for (word, (old, new)) in old.as_chunks().0.iter().zip(new.as_chunks().0).enumerate() {
            let changed = u64::from_le_bytes(*old) ^ u64::from_le_bytes(*new);
            if changed == 0 {
                continue;
            }
            let from = line * 64 + word * 8 + changed.trailing_zeros() as usize / 8;
            let to = line * 64 + word * 8 + 8 - changed.leading_zeros() as usize / 8;
            match runs.last_mut() {
                Some((_, end)) if from - *end <= GAP_MAX => *end = to,
                _ => runs.push((from, to)),
            }
        }
    }
}

/// Compares two halves, because a plain `==` would compile to a `memcmp` call for each line.
fn is_same_line(old: &[u8; 64], new: &[u8; 64]) -> bool {
    old.first_chunk::<32>() == new.first_chunk() && old.last_chunk::<32>() == new.last_chunk()
}

/// Decodes the page changes of one step. Malformed input fails with `InvalidData`.
pub(in crate::engine) struct ChangeDecoder<R> {
    from: R,
    pub(in crate::engine) page_bytes: usize,
    /// Page count after the step.
    pub(in crate::engine) pages: u32,
    /// The eight bytes in the header that are unique to this step.
    pub(super) nonce: u64,
    /// The checksums of the last patched page.
    pub(super) sums: u64,
    chain: ChainChecksum,
    /// The page number that `next_page` returned last.
    last: u32,
    /// The chain and the patched page 1 for each alternative form that the leader may have had of
    /// that page. See `patch_first`.
    others: Vec<(ChainChecksum, Vec<u8>)>,
}

/// Reads the size of the database after a step from the step's header.
pub(crate) fn database_bytes_after(step: impl BufRead) -> Option<u64> {
    let header = ChangeDecoder::new(step, ChainChecksum::default()).ok()?;
    Some(header.page_bytes as u64 * u64::from(header.pages))
}

/// Returns the page size of a step without consuming any input.
pub(in crate::engine) fn peek_page_bytes(from: &mut dyn BufRead) -> Option<usize> {
    usize::try_from(read_number(&mut from.fill_buf().ok()?).ok()?).ok()
}

impl<R: BufRead> ChangeDecoder<R> {
    /// Reads the header of a step that follows `chain`.
    pub(in crate::engine) fn new(mut from: R, mut chain: ChainChecksum) -> io::Result<Self> {
        let page_bytes = usize::try_from(read_number(&mut from)?).unwrap_or(usize::MAX);
        if !page_bytes.is_power_of_two() || !(512..=PAGE_BYTES_MAX).contains(&page_bytes) {
            return Err(invalid_data("a page has an impossible size"));
        }
        let pages = u32::try_from(read_number(&mut from)?).unwrap_or(0);
        if pages == 0 {
            return Err(invalid_data("the database has an impossible number of pages"));
        }
        let mut nonce = [0; 8];
        from.read_exact(&mut nonce)?;
        chain.add(0, &nonce, &[]);
        let nonce = u64::from_le_bytes(nonce);
        Ok(Self { from, page_bytes, pages, nonce, sums: 0, chain, last: 0, others: Vec::new() })
    }

    /// Returns the number of the next changed page.
    pub(in crate::engine) fn next_page(&mut self) -> io::Result<Option<u32>> {
        let distance = read_number(&mut self.from)?;
        if distance == 0 {
            return Ok(None);
        }
        let next = u64::from(self.last).saturating_add(distance);
        self.last = u32::try_from(next).unwrap_or(u32::MAX);
        if self.last > self.pages {
            return Err(invalid_data("a page is past the end of the database"));
        }
        Ok(Some(self.last))
    }

    /// Applies the changes for the page that `next_page` returned.
    pub(in crate::engine) fn patch(&mut self, page: &mut [u8]) -> io::Result<()> {
        self.patch_each(page, &mut [])
    }

    /// Skips the changes for the page that `next_page` returned. The chain is wrong afterwards.
    pub(in crate::engine) fn skip(&mut self) -> io::Result<()> {
        let buffered = self.from.fill_buf()?;
        let mut rest = buffered;
        // Reading from a slice is much faster, and the buffer usually holds the whole page.
        if skip_runs(&mut rest).is_ok() {
            let count = buffered.len() - rest.len();
            self.from.consume(count);
            return Ok(());
        }
        skip_runs(&mut self.from)
    }

    /// Skips the changes of a page whose checksums are known, and keeps the chain correct.
    pub(super) fn skip_known(&mut self, sums: u64) -> io::Result<()> {
        self.chain.add_sums(self.last, sums);
        self.skip()
    }

    /// Like `patch`, for page 1. Release 0.2.0 could compute its changes from a header whose page
    /// count was still stale, so a copy of the page is also patched for each count in `stale`.
    pub(super) fn patch_first(&mut self, page: &mut [u8], stale: &[[u8; 4]]) -> io::Result<()> {
        let with_count =
            |count: &[u8; 4]| [&page[..PAGE_COUNT.start], count, &page[PAGE_COUNT.end..]].concat();
        let before: Vec<Vec<u8>> = stale.iter().map(with_count).collect();
        let (mut after, chain) = (before.clone(), self.chain);
        self.patch_each(page, &mut after)?;
        for (before, after) in before.iter().zip(after) {
            let mut chain = chain;
            chain.add(1, before, &after);
            self.others.push((chain, after));
        }
        Ok(())
    }

    fn patch_each(&mut self, page: &mut [u8], others: &mut [Vec<u8>]) -> io::Result<()> {
        let before = crc32c::crc32c(page);
        let mut end = 0_usize;
        for _ in 0..read_number(&mut self.from)? {
            let from = usize::try_from(read_number(&mut self.from)?).unwrap_or(usize::MAX);
            let from = end.saturating_add(from);
            let length = usize::try_from(read_number(&mut self.from)?).unwrap_or(usize::MAX);
            end = from.saturating_add(length);
            let run = page
                .get_mut(from..end)
                .ok_or_else(|| invalid_data("a change lies outside its page"))?;
            self.from.read_exact(run)?;
            for other in &mut *others {
                other[from..end].copy_from_slice(run);
            }
        }
        self.sums = sums(before, page);
        self.chain.add_sums(self.last, self.sums);
        for (chain, _) in &mut self.others {
            chain.add_sums(self.last, self.sums);
        }
        Ok(())
    }

    /// Returns the alternative form of page 1 that makes the chain equal `expected`, if there is
    /// one.
    pub(super) fn other_first(self, expected: ChainChecksum) -> Option<Vec<u8>> {
        self.others.into_iter().find(|(chain, _)| *chain == expected).map(|(_, page)| page)
    }

    /// The chain after the pages so far.
    pub(in crate::engine) fn chain(&self) -> ChainChecksum {
        self.chain
    }
}

/// Skips the changes of one page.
fn skip_runs(from: &mut impl BufRead) -> io::Result<()> {
    for _ in 0..read_number(from)? {
        read_number(from)?;
        let mut left = usize::try_from(read_number(from)?).unwrap_or(usize::MAX);
        while left > 0 {
            let count = from.fill_buf()?.len().min(left);
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            from.consume(count);
            left -= count;
        }
    }
    Ok(())
}

fn invalid_data(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn write_number(into: &mut impl Write, mut number: u64) -> io::Result<()> {
    while number >= 0x80 {
        into.write_all(&[(number & 0x7f) as u8 | 0x80])?;
        number >>= 7;
    }
    into.write_all(&[(number & 0x7f) as u8])
}

fn read_number(from: &mut impl BufRead) -> io::Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(invalid_data("a number has too many digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(changes: &[(usize, u8)]) -> Vec<u8> {
        let mut page = vec![7; 512];
        for (at, byte) in changes {
            page[*at] = *byte;
        }
        page
    }

    #[test]
    fn changes_round_trip_and_the_chain_detects_damage() {
        let pairs = [
            (1, page(&[]), page(&[(0, 1), (4, 1), (9, 1), (511, 1)])),
            (2, page(&[]), page(&[])),
            (900, vec![0; 512], page(&[(3, 0)])),
        ];
        let chain = ChainChecksum(5);
        let mut encoder = ChangeEncoder::new(Vec::new(), chain, (512, 1000), 3).unwrap();
        let changed: Vec<bool> =
            pairs.iter().map(|(n, old, new)| encoder.page(*n, old, new).unwrap()).collect();
        assert_eq!(changed, [true, false, true]);
        let (bytes, after, has_changes) = encoder.finish().unwrap();
        assert_eq!(bytes[..4], [0x80, 4, 0xe8, 7]);
        assert_eq!(bytes[12..16], [1, 3, 0, 5], "near runs are one");
        assert!(has_changes);
        for damaged in [false, true] {
            let mut decoder = ChangeDecoder::new(bytes.as_slice(), chain).unwrap();
            assert_eq!((decoder.page_bytes, decoder.pages), (512, 1000));
            for (number, old, new) in pairs.iter().filter(|(_, old, new)| old != new) {
                assert_eq!(decoder.next_page().unwrap(), Some(*number));
                let mut patched = old.clone();
                patched[300] ^= u8::from(damaged);
                decoder.patch(&mut patched).unwrap();
                assert_eq!(patched != *new, damaged && *number == 1);
            }
            assert_eq!(decoder.next_page().unwrap(), None);
            assert_eq!(decoder.chain() != after, damaged);
        }
    }

    #[test]
    fn truncated_input_is_refused_and_corrupt_input_does_not_panic() {
        let mut encoder = ChangeEncoder::new(Vec::new(), ChainChecksum(0), (512, 3), 0).unwrap();
        encoder.page(2, &page(&[]), &page(&[(8, 1), (300, 2)])).unwrap();
        let (bytes, ..) = encoder.finish().unwrap();
        let read = |bytes: &[u8]| -> io::Result<()> {
            let mut decoder = ChangeDecoder::new(bytes, ChainChecksum(0))?;
            while decoder.next_page()?.is_some() {
                decoder.patch(&mut page(&[]))?;
            }
            Ok(())
        };
        read(&bytes).unwrap();
        for length in 0..bytes.len() {
            assert!(read(&bytes[..length]).is_err(), "cut to {length}");
        }
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                // Any result is fine, except a panic.
                drop(read(&flipped));
            }
        }
    }
}
