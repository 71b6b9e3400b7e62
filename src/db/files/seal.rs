//! The seal: one checksum of the whole database that a mark describes.
//!
//! It tells a copied file from a changed one, since both have a new modification time. It is part
//! of the mark, so no crash can separate the two. It is a sum with one term for each page. So a
//! checkpoint updates it from the pages that it writes, whatever the size of the database.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::path::Path;

use super::header::{HEADER_BYTES, Header};
use super::page_sums;
use super::wal::Frames;
use crate::db::run::meanwhile;

/// Bytes read at a time: few system calls, and still within the processor's cache.
const READ_BYTES: usize = 256 << 10;

/// The checksum of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal(pub(super) u64);

/// The database before a checkpoint.
pub(super) struct Before<'b> {
    pub(super) page_bytes: usize,
    pub(super) pages: u32,
    /// Returns the checksum of a page, or `None` if it cannot be read.
    pub(super) sum_of: &'b mut dyn FnMut(u32) -> Option<u32>,
}

impl Seal {
    /// Reads a whole file, and shows the checksum of each page to `see`. Returns `None` if it is no
    /// database. SQLite must not have the file open, because closing it here would drop the locks.
    pub(super) fn of(path: &Path, mut see: impl FnMut(u32, u32)) -> io::Result<Option<Self>> {
        let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
        let mut left = file.get_ref().metadata()?.len();
        let mut head = [0; HEADER_BYTES];
        if left < HEADER_BYTES as u64 {
            return Ok(None);
        }
        file.read_exact(&mut head)?;
        file.rewind()?;
        let Ok(header) = Header::parse(&head) else { return Ok(None) };
        let mut page = vec![0; header.page_bytes as usize];
        let (mut seal, mut number, empty) = (Self(0), 0, page_sums::sum(&page));
        while left > 0 {
            let count = page.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            file.read_exact(&mut page[..count])?;
            page[count..].fill(0);
            (left, number) = (left - count as u64, number + 1);
            let sum = page_sums::sum(&page);
            seal.change(number, empty, sum);
            see(number, sum);
            meanwhile::run();
        }
        Ok(Some(seal))
    }

    /// Returns the seal after `written` is applied. Returns `None` if an old page cannot be read.
    pub(super) fn after(mut self, before: &mut Before<'_>, written: &Frames) -> Option<Self> {
        // A missing page counts as one of zeros, so a hole in the file needs no term.
        let empty = page_sums::sum(&vec![0; before.page_bytes]);
        let kept =
            written.pages.iter().copied().filter(|(page, _)| *page <= written.database_pages);
        let cut = (written.database_pages..before.pages).map(|page| (page + 1, empty));
        for (page, new) in kept.chain(cut) {
            let old = if page <= before.pages { (before.sum_of)(page)? } else { empty };
            self.change(page, old, new);
        }
        Some(self)
    }

    fn change(&mut self, page: u32, old: u32, new: u32) {
        self.0 = self.0.wrapping_sub(term(page, old)).wrapping_add(term(page, new));
    }
}

/// The SplitMix64 finalizer. Without it, two pages could change places unnoticed.
fn term(page: u32, sum: u32) -> u64 {
    let mut bits = u64::from(page) << 32 | u64::from(sum);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
