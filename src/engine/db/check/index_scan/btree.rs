//! Reads the entries of an index b-tree in key order, directly from the database file, for the
//! index scans (SQLite: fileformat2.html, section 1.6).
//!
//! The pages may be corrupt, because `quick_check` is still running concurrently. A walk therefore
//! limits its depth, the number of pages that it reads and the size of an entry.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::Unverified;
use super::record::varint;
use crate::common::os::fs::File;
use crate::engine::db::check::untrusted::CheckCancellation;
use crate::engine::db::files::header::{DatabaseHeader, HEADER_BYTES, TextEncoding};

/// Header offset of the number of reserved bytes per page.
pub(crate) const RESERVED_AT: usize = 20;

/// The page type (first byte) of an interior index page.
const INTERIOR: u8 = 2;

/// The page type (first byte) of an index leaf.
const LEAF: u8 = 10;

/// Maximum b-tree depth. SQLite's cursors fail at 20 levels, and real trees have far fewer.
pub(crate) const DEPTH_MAX: usize = 18;

/// At most this many bytes of an entry are read, to bound memory use. Few keys are longer.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// Pages between cancellation checks: a few milliseconds of work.
const CANCEL_CHECK_PAGES: u64 = 128;

/// Called with the leading bytes of each entry, and whether they are the complete entry.
type EntryVisitor<'a> = &'a mut dyn FnMut(&[u8], bool) -> Result<(), Unverified>;

/// A database file, opened for reading b-tree pages without SQLite.
pub(super) struct BtreeFile {
    file: File,
    pages: u64,
    page_bytes: usize,
    /// Page size minus the reserved bytes.
    usable: usize,
    pub(super) encoding: TextEncoding,
}

impl BtreeFile {
    pub(super) fn open(path: &Path) -> Result<Self, Unverified> {
        let file = File::open(path).or(Err(Unverified))?;
        let mut head = [0; HEADER_BYTES];
        file.read_exact_at(&mut head, 0).or(Err(Unverified))?;
        let header = DatabaseHeader::parse(&head).or(Err(Unverified))?;
        let pages = file.metadata().or(Err(Unverified))?.len() / u64::from(header.page_bytes);
        let page_bytes = header.page_bytes as usize;
        let usable = page_bytes - usize::from(head[RESERVED_AT]);
        Ok(Self { file, pages, page_bytes, usable, encoding: header.encoding })
    }

    pub(super) fn walk(
        &self,
        root: u32,
        cancel: &CheckCancellation,
        visit: EntryVisitor<'_>,
    ) -> Result<(), Unverified> {
        BtreeWalk { trees: self, cancel, visit, pages_read: 0 }.descend(root, 0)
    }
}

struct BtreeWalk<'a, 'v> {
    trees: &'a BtreeFile,
    cancel: &'a CheckCancellation,
    visit: EntryVisitor<'v>,
    pages_read: u64,
}

impl BtreeWalk<'_, '_> {
    fn descend(&mut self, number: u32, depth: usize) -> Result<(), Unverified> {
        let page = self.read(number)?;
        let (is_leaf, pointers_at) = match page[0] {
            LEAF => (true, 8),
            INTERIOR if depth < DEPTH_MAX => (false, 12),
            _ => return Err(Unverified),
        };
        let cells = usize::from(u16::from_be_bytes([page[3], page[4]]));
        // Only a root leaf may have no cells. SQLite fails on any other empty page, but
        // `quick_check` does not report it.
        if cells == 0 && !(is_leaf && depth == 0) {
            return Err(Unverified);
        }
        let pointers = page.get(pointers_at..pointers_at + 2 * cells).ok_or(Unverified)?;
        for pointer in pointers.as_chunks().0 {
            let mut cell =
                page.get(usize::from(u16::from_be_bytes(*pointer))..).ok_or(Unverified)?;
            if !is_leaf {
                self.descend(take_page_number(&mut cell)?, depth + 1)?;
            }
            self.visit_cell(cell)?;
        }
        if is_leaf { Ok(()) } else { self.descend(take_page_number(&mut &page[8..])?, depth + 1) }
    }

    fn visit_cell(&mut self, mut cell: &[u8]) -> Result<(), Unverified> {
        let (bytes, usable) = (varint(&mut cell)?, self.trees.usable);
        let local = local_bytes(bytes, index_local_max(usable), usable);
        if bytes == local {
            return (self.visit)(cell.get(..bytes).ok_or(Unverified)?, true);
        }
        let (start, mut rest) = cell.split_at_checked(local).ok_or(Unverified)?;
        let (mut entry, mut next) = (start.to_vec(), take_page_number(&mut rest)?);
        let wanted = bytes.min(ENTRY_BYTES_MAX);
        while entry.len() < wanted {
            let page = self.read(next)?;
            let mut rest = &page[..];
            next = take_page_number(&mut rest)?;
            entry.extend_from_slice(&rest[..rest.len().min(wanted - entry.len())]);
        }
        (self.visit)(&entry, wanted == bytes)
    }

    /// Returns the usable bytes of a page, which are at least 480.
    fn read(&mut self, number: u32) -> Result<Vec<u8>, Unverified> {
        self.pages_read += 1;
        let is_stopped =
            self.pages_read.is_multiple_of(CANCEL_CHECK_PAGES) && !self.cancel.should_continue();
        // Page 1 belongs to the schema.
        if number < 2 || self.pages_read > self.trees.pages || is_stopped {
            return Err(Unverified);
        }
        let mut page = vec![0; self.trees.usable];
        let at = u64::from(number - 1) * self.trees.page_bytes as u64;
        self.trees.file.read_exact_at(&mut page, at).or(Err(Unverified))?;
        Ok(page)
    }
}

/// The size of the longest record that fits on an index page without overflow pages.
pub(crate) fn index_local_max(usable: usize) -> usize {
    (usable - 12) * 64 / 255 - 23
}

/// Returns how many of a record's `bytes` are stored in its cell. The rest is in overflow pages.
pub(crate) fn local_bytes(bytes: usize, local_max: usize, usable: usize) -> usize {
    if bytes <= local_max {
        return bytes;
    }
    let local_min = (usable - 12) * 32 / 255 - 23;
    let local = local_min + (bytes - local_min) % (usable - 4);
    if local <= local_max { local } else { local_min }
}

/// Consumes a page number from the front of `bytes`.
fn take_page_number(bytes: &mut &[u8]) -> Result<u32, Unverified> {
    let (number, rest) = bytes.split_first_chunk().ok_or(Unverified)?;
    *bytes = rest;
    Ok(u32::from_be_bytes(*number))
}
