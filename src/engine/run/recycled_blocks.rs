//! A small free list that lets the writer thread reuse the larger heap allocations (*blocks*) that
//! SQLite has just freed. The allocator wrapper in `heap` calls it.
//!
//! A statement with a trigger allocates a journal buffer of 64 KiB and often a temporary table, and
//! frees them again. Malloc has a fast path only for blocks up to 1 KiB. For larger blocks it takes
//! a lock that client threads may hold, and returns memory that is not in the processor's cache.

use std::ffi::{c_int, c_void};
use std::ops::RangeInclusive;

/// The sizes that are kept: from the end of malloc's fast path to a statement journal's buffer.
const SIZES: RangeInclusive<c_int> = 1024..=(65 << 10);

/// The maximum number of kept blocks, which is more than a statement with a temporary table needs.
const BLOCKS_MAX: usize = 12;

/// The size limit of the list: one journal buffer and a dozen pages. It is not charged to the
/// memory budget, so it must be small.
const BYTES_MAX: c_int = 128 << 10;

/// Freed blocks with their sizes, oldest first.
#[derive(Default)]
pub(super) struct RecycledBlocks {
    blocks: Vec<(c_int, *mut c_void)>,
    bytes: c_int,
}

impl RecycledBlocks {
    pub(super) fn accepts(bytes: c_int) -> bool {
        SIZES.contains(&bytes)
    }

    pub(super) fn take(&mut self, bytes: c_int) -> Option<*mut c_void> {
        let position = self.blocks.iter().rposition(|(size, _)| *size == bytes)?;
        self.bytes -= bytes;
        Some(self.blocks.remove(position).1)
    }

    /// Keeps a block, and passes the oldest ones to `free` if there are too many.
    pub(super) fn keep(&mut self, bytes: c_int, block: *mut c_void, free: impl Fn(*mut c_void)) {
        self.blocks.push((bytes, block));
        self.bytes += bytes;
        while self.blocks.len() > BLOCKS_MAX || self.bytes > BYTES_MAX {
            let (size, oldest) = self.blocks.remove(0);
            self.bytes -= size;
            free(oldest);
        }
    }

    pub(super) fn into_blocks(self) -> impl Iterator<Item = *mut c_void> {
        self.blocks.into_iter().map(|(_, block)| block)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::ptr;

    use super::*;

    #[test]
    fn each_block_is_reused_for_its_own_size_or_freed_once() {
        let (mut recycled, freed) = (RecycledBlocks::default(), RefCell::new(Vec::new()));
        let free = |block: *mut c_void| freed.borrow_mut().push(block.addr());
        for (address, bytes) in [(1, 65_544), (2, 4096), (3, 4096), (4, 65_544)] {
            recycled.keep(bytes, ptr::without_provenance_mut(address), free);
        }
        assert_eq!(*freed.borrow(), [1]);
        let taken = [4096, 4097].map(|bytes| recycled.take(bytes).map(<*mut c_void>::addr));
        assert_eq!(taken, [Some(3), None]);
        recycled.into_blocks().for_each(free);
        assert_eq!(*freed.borrow(), [1, 2, 4]);
    }
}
