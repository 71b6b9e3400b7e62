//! Lets the write-back cache keep pages in memory that it borrows from the clients' share of the
//! memory budget, and moves those pages to a temporary file when a client needs the memory.
//!
//! Such a client must not wait for the writer thread or for another read. The address of a borrowed
//! page is therefore never handed out. Each read copies the page under a lock, so that any thread
//! can move all pages to the file, where they keep their slot numbers. The file's disk space is
//! allocated together with the memory, so that the move also succeeds on a full disk.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::slots::read_checked;
use crate::common::disk::pacing;
use crate::common::memory::{Borrower, Loan};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::engine::files::checksum;
use crate::engine::files::mapping::Mapping;

/// Memory and disk space are allocated in chunks of this size, a multiple of every page size. Each
/// chunk costs two system calls.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// The pages stored under one loan of memory. Lock order: `slots` before `content`.
pub(super) struct BorrowedPages {
    file: File,
    page_bytes: usize,
    slots: Mutex<Slots>,
    content: RwLock<Content>,
}

#[derive(Default)]
struct Slots {
    /// The number of slots created so far, including the free ones.
    count: u32,
    /// The most recently freed slot is reused first, because it may still be in the CPU cache.
    free: Vec<u32>,
    /// Set once the memory is reclaimed or an allocation fails. No page is stored afterwards.
    is_closed: bool,
}

enum Content {
    /// The pages are in memory: the chunks, and the loan that accounts for them in the budget.
    Memory(Vec<Mapping>, Loan),
    /// The pages have moved to the file. Holds the checksum of each slot.
    File(Vec<u32>),
}

impl BorrowedPages {
    pub(super) fn new(file: File, page_bytes: usize, loan: Loan) -> Self {
        let content = RwLock::new(Content::Memory(Vec::new(), loan));
        Self { file, page_bytes, slots: Mutex::default(), content }
    }

    /// Stores a page and returns its slot, or `None` if no more memory can be borrowed.
    pub(super) fn store(&self, bytes: &[u8]) -> Option<u32> {
        let mut slots = os::lock(&self.slots);
        if slots.is_closed {
            return None;
        }
        let slot = slots.free.pop().or_else(|| self.add_slot(&mut slots))?;
        let (chunk, range) = self.locate(slot);
        let Content::Memory(chunks, _) = &mut *self.content_mut() else { return None };
        chunks[chunk].bytes_mut()[range].copy_from_slice(bytes);
        Some(slot)
    }

    fn add_slot(&self, slots: &mut Slots) -> Option<u32> {
        let start = self.offset(slots.count);
        if start.is_multiple_of(CHUNK_BYTES as u64) {
            let grow = |content: &mut Content| match content {
                Content::Memory(_, loan) => loan.grow(CHUNK_BYTES as u64),
                Content::File(_) => false,
            };
            if !grow(&mut self.content_mut()) {
                return None;
            }
            let allocated = os::allocate(&self.file, start..start + CHUNK_BYTES as u64);
            let chunk =
                if matches!(allocated, Ok(true)) { Mapping::new(CHUNK_BYTES, 0) } else { None };
            // Give up after a failure, because each further attempt would enlarge the loan.
            slots.is_closed = chunk.is_none();
            let Content::Memory(chunks, _) = &mut *self.content_mut() else { return None };
            chunks.push(chunk?);
        }
        slots.count += 1;
        Some(slots.count - 1)
    }

    pub(super) fn read(&self, slot: u32, into: &mut [u8]) -> io::Result<()> {
        let sum = match &*self.content() {
            Content::Memory(chunks, _) => {
                let (chunk, range) = self.locate(slot);
                into.copy_from_slice(&chunks[chunk].bytes()[range]);
                return Ok(());
            }
            Content::File(sums) => sums[slot as usize],
        };
        read_checked(&self.file, self.offset(slot), sum, into)
    }

    pub(super) fn free(&self, slot: u32) {
        os::lock(&self.slots).free.push(slot);
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(*self.content(), Content::Memory(..))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.offset(os::lock(&self.slots).count).next_multiple_of(CHUNK_BYTES as u64)
    }

    /// Writes the file back to the device. Errors are ignored, because the checksums detect any
    /// lost data on the next read.
    pub(super) fn write_out(&self) {
        if !self.is_in_memory() {
            drop(pacing::write_in_chunks(&self.file));
        }
    }

    /// Returns the index of the chunk that holds `slot`, and the slot's byte range in that chunk.
    fn locate(&self, slot: u32) -> (usize, Range<usize>) {
        let per_chunk = CHUNK_BYTES / self.page_bytes;
        let start = slot as usize % per_chunk * self.page_bytes;
        (slot as usize / per_chunk, start..start + self.page_bytes)
    }

    fn offset(&self, slot: u32) -> u64 {
        u64::from(slot) * self.page_bytes as u64
    }

    fn content(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn content_mut(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes all chunks to the file, and returns the checksums of their slots.
    fn write_chunks(&self, chunks: &[Mapping]) -> io::Result<Vec<u32>> {
        let mut sums = Vec::with_capacity(chunks.len() * (CHUNK_BYTES / self.page_bytes));
        for (chunk, offset) in chunks.iter().zip((0..).step_by(CHUNK_BYTES)) {
            self.file.write_all_at(chunk.bytes(), offset)?;
            stats::add(Stat::WrittenTemporary, CHUNK_BYTES as u64);
            sums.extend(chunk.bytes().chunks(self.page_bytes).map(checksum::sum));
        }
        Ok(sums)
    }
}

impl Borrower for BorrowedPages {
    /// Moves all pages to the file and releases the borrowed memory.
    fn give_back(&self) -> io::Result<()> {
        os::lock(&self.slots).is_closed = true;
        // The pages can no longer change, so a shared lock suffices. Reads and the writer thread
        // continue while the file is written.
        let sums = match &*self.content() {
            Content::Memory(chunks, _) => self.write_chunks(chunks)?,
            Content::File(_) => return Ok(()),
        };
        let memory = std::mem::replace(&mut *self.content_mut(), Content::File(sums));
        // Unmapping takes a while, so it happens after the lock is released.
        drop(memory);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::common::memory::SpareMemory;

    const PAGE_BYTES: usize = 4096;

    fn page(number: u32) -> Vec<u8> {
        number.to_le_bytes().repeat(PAGE_BYTES / 4)
    }

    /// Borrows seven chunks, and returns each stored page's number with its slot.
    fn filled(spare: &Arc<SpareMemory>, file: File) -> (Arc<BorrowedPages>, Vec<(u32, u32)>) {
        let pages = spare.lend(0, |loan| Some(BorrowedPages::new(file, PAGE_BYTES, loan))).unwrap();
        let store = |number| Some((number, pages.store(&page(number))?));
        let mut stored: Vec<_> = (1..).map_while(store).collect();
        assert_eq!(stored.len() * PAGE_BYTES, 7 * CHUNK_BYTES);
        stored.drain(100..200).for_each(|(_, slot)| pages.free(slot));
        stored.extend((1000..1050).map(|number| store(number).unwrap()));
        (pages, stored)
    }

    fn assert_intact(pages: &BorrowedPages, stored: &[(u32, u32)]) {
        let mut bytes = vec![0; PAGE_BYTES];
        for (number, slot) in stored {
            pages.read(*slot, &mut bytes).unwrap();
            assert!(bytes == page(*number), "page {number}");
        }
    }

    fn temporary_file(dir: &tempfile::TempDir) -> File {
        crate::common::disk::durable::unnamed(&dir.path().join("cache")).unwrap()
    }

    #[test]
    fn pages_stay_readable_while_a_client_reclaims_the_memory() {
        let (dir, spare) = (tempfile::tempdir().unwrap(), SpareMemory::new(8 * CHUNK_BYTES as u64));
        let (pages, stored) = filled(&spare, temporary_file(&dir));
        std::thread::scope(|scope| {
            scope.spawn(|| (0..20).for_each(|_| assert_intact(&pages, &stored)));
            spare.claim(2 * CHUNK_BYTES as u64).unwrap();
        });
        assert_eq!((spare.lent_bytes(), pages.store(&page(1))), (0, None));
        assert_intact(&pages, &stored);
        pages.file.write_all_at(b"damage", pages.offset(stored[5].1)).unwrap();
        assert!(pages.read(stored[5].1, &mut page(0)).is_err());
    }
}
