//! The checksums of a single page and of a whole database.
//!
//! The database checksum verifies the stored page checksums at each start, and distinguishes a file
//! that was merely copied from one that was changed. It is stored in the checkpoint record
//! (`Mark`), as the field `seal`, so that no crash can leave the two out of step. It is a sum with
//! one term for each page, so that a checkpoint can update it from only the pages that it writes.

use std::io::{self, BufReader, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::header::{DatabaseHeader, HEADER_BYTES};
use super::wal::FrameSummary;
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::engine::run::{meanwhile, random};

/// Bytes read at a time: few system calls, and still within the processor's cache.
const READ_BYTES: usize = 256 << 10;

/// Identifies a version of a page by its number and checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageId {
    pub(crate) page: u32,
    pub(crate) sum: u32,
}

/// The checksum of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) struct DatabaseChecksum(pub(super) u64);

/// The checksum of a page's bytes. It is never 0, which version 1 of the file `sums` uses for
/// "unknown".
pub(in crate::engine) fn sum(page: &[u8]) -> u32 {
    crc32c::crc32c(page).max(1)
}

/// Reads until `into` is full or the file ends. Returns the number of bytes read.
pub(in crate::engine) fn read_up_to(
    file: &File,
    offset: u64,
    into: &mut [u8],
) -> io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        match file.read_at(&mut into[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Reads `into`, filling anything past the end of the file with zeros, as SQLite does. A bad block
/// also reads as zeros, which then fail their checksum.
pub(super) fn read_or_zero(file: &File, offset: u64, into: &mut [u8]) -> io::Result<()> {
    let count = match read_up_to(file, offset, into) {
        Err(error) if durable::is_bad_block(&error) => 0,
        count => count?,
    };
    into[count..].fill(0);
    Ok(())
}

/// Calls `visit` with each page of a file, or never if the file is not a database. SQLite must not
/// have the file open, because closing it here would drop SQLite's POSIX locks.
pub(super) fn read_pages(
    path: &Path,
    mut visit: impl FnMut(u32, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
    let mut left = file.get_ref().metadata()?.len();
    let mut head = [0; HEADER_BYTES];
    if left < HEADER_BYTES as u64 {
        return Ok(());
    }
    file.read_exact(&mut head)?;
    file.rewind()?;
    let Ok(header) = DatabaseHeader::parse(&head) else { return Ok(()) };
    let (mut page, mut number) = (vec![0; header.page_bytes as usize], 0);
    while left > 0 {
        let count = page.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.read_exact(&mut page[..count])?;
        page[count..].fill(0);
        (left, number) = (left - count as u64, number + 1);
        visit(number, &page)?;
        // Let the writer thread save Raft entries and votes during a long read.
        meanwhile::run();
    }
    Ok(())
}

impl DatabaseChecksum {
    /// Computes the checksum of a whole file, and calls `visit` with the number and checksum of
    /// each page. Returns `None` if the file is not a database.
    pub(super) fn compute(
        path: &Path,
        mut visit: impl FnMut(u32, u32),
    ) -> io::Result<Option<Self>> {
        let mut state = None;
        read_pages(path, |number, page| {
            let (checksum, empty) =
                state.get_or_insert_with(|| (Self(0), sum(&vec![0; page.len()])));
            let sum = sum(page);
            checksum.change(number, *empty, sum);
            visit(number, sum);
            Ok(())
        })?;
        Ok(state.map(|(checksum, _)| checksum))
    }

    /// Returns the database checksum after `written` is applied to a database of `pages` pages.
    /// `sum_of` returns the previous checksum of a page.
    pub(super) fn after(
        mut self,
        (pages, page_bytes): (u32, u32),
        sum_of: impl Fn(u32) -> io::Result<u32>,
        written: &FrameSummary,
    ) -> io::Result<Self> {
        // A missing page counts as a page of zeros, so a hole in the file needs no term.
        let empty = sum(&vec![0; page_bytes as usize]);
        let kept =
            written.pages.iter().copied().filter(|(page, _)| *page <= written.database_pages);
        let cut = (written.database_pages..pages).map(|page| (page + 1, empty));
        for (page, new) in kept.chain(cut) {
            self.change(page, if page <= pages { sum_of(page)? } else { empty }, new);
        }
        Ok(self)
    }

    /// Updates the database checksum for a page whose checksum has changed from `old` to `new`.
    pub(super) fn change(&mut self, page: u32, old: u32, new: u32) {
        // Without the mixing, two pages could be swapped without changing the sum.
        let term = |sum| random::mix(u64::from(page) << 32 | u64::from(sum));
        self.0 = self.0.wrapping_sub(term(old)).wrapping_add(term(new));
    }
}
