//! An anonymous memory mapping that holds many database pages, for the in-memory page caches.
//!
//! Pages from malloc would be interleaved with small allocations, which makes allocating both slow.
//! A mapping comes directly from the kernel, uses memory only where it is touched, and can use huge
//! pages. As it fills, a background thread prefaults the next huge pages.

#![allow(unsafe_code, reason = "the standard library cannot map memory")]

use std::ptr::{self, NonNull};
use std::sync::{Arc, LazyLock};

use crossbeam_channel::{Sender, bounded};
use rustix::mm::{self, Advice, MapFlags, ProtFlags};

use crate::common::os;

/// Padding after each page, because SQLite may read a few bytes past a malformed page (os_unix.c,
/// `unixFetch`).
pub(in crate::engine) const PADDING_BYTES: usize = 64;

/// The size of a huge page of memory. Huge pages reduce TLB misses.
const HUGE_BYTES: usize = 2 << 20;

/// Prefaulting starts once this much of a mapping is in use, so that a small cache uses no extra
/// memory.
const PREFAULT_FROM_BYTES: usize = 16 << 20;

/// How many huge pages ahead to prefault. Under heavy writes, one is filled in about 20 ms.
const PREFAULT_AHEAD: usize = 2;

/// The prefaulting thread only makes a system call, so it needs little stack.
const STACK_BYTES: usize = 128 << 10;

/// The queue of the thread that prefaults huge pages, by making the kernel allocate and clear them.
/// A page that the thread misses is faulted in at its first use.
static PREFAULT_QUEUE: LazyLock<Sender<(Arc<Mapping>, usize)>> = LazyLock::new(|| {
    let (queue, queued) = bounded::<(Arc<Mapping>, usize)>(PREFAULT_AHEAD);
    let work = move || {
        for (mapping, from) in queued {
            mapping.prefault(from);
        }
    };
    os::spawn_with_stack("memory", STACK_BYTES, work).ok();
    queue
});

/// Zeroed bytes that use physical memory only once they are touched.
#[derive(Debug)]
pub(in crate::engine) struct Mapping {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: a shared mapping hands out only raw pointers for writing, and their users synchronise
// access.
unsafe impl Send for Mapping {}
// SAFETY: as for `Send`.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps `bytes` bytes, or returns `None` if `mmap` fails. Huge pages begin well after the first
    /// `sparse` bytes, so that a lightly used mapping needs little memory.
    pub(in crate::engine) fn new(bytes: usize, sparse: usize) -> Option<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses the address.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), bytes, access, flags) };
        let mapping = Self { start: NonNull::new(start.ok()?.cast())?, bytes };
        // SAFETY: this advice changes no byte.
        unsafe {
            mapping.advise(0, bytes, Advice::LinuxNoHugepage);
            mapping.advise(sparse + HUGE_BYTES, bytes, Advice::LinuxHugepage);
        }
        Some(mapping)
    }

    /// Returns the address of `length` bytes at `offset`. It is valid for the lifetime of the
    /// mapping.
    pub(in crate::engine) fn at(&self, offset: usize, length: usize) -> *mut u8 {
        assert!(offset + length <= self.bytes, "a slot lies in its mapping");
        self.start.as_ptr().wrapping_add(offset)
    }

    /// All bytes of the mapping. Only for a mapping whose users do not call [`Self::at`].
    pub(in crate::engine) fn bytes(&self) -> &[u8] {
        // SAFETY: the mapping is initialised. Code that writes through a raw pointer must ensure
        // that this borrow does not exist.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }

    pub(in crate::engine) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and the borrow is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.bytes) }
    }

    /// Reports the first use of a slot, in a mapping that is filled from its start. Clearing a huge
    /// page can take the kernel milliseconds, so another thread prefaults the next ones.
    pub(in crate::engine) fn on_grown(self: &Arc<Self>, offset: usize, slot_bytes: usize) {
        if offset >= PREFAULT_FROM_BYTES && offset % HUGE_BYTES < slot_bytes {
            let ahead = (offset / HUGE_BYTES + PREFAULT_AHEAD) * HUGE_BYTES;
            PREFAULT_QUEUE.try_send((Arc::clone(self), ahead)).ok();
        }
    }

    fn prefault(&self, from: usize) {
        // SAFETY: this advice changes no byte.
        unsafe { self.advise(from, HUGE_BYTES, Advice::LinuxPopulateWrite) };
    }

    /// Returns the memory after `offset` to the kernel.
    ///
    /// # Safety
    /// Those bytes must not be in use.
    pub(in crate::engine) unsafe fn release_from(&self, offset: usize) {
        // SAFETY: the caller guarantees it.
        unsafe { self.advise(offset, self.bytes, Advice::LinuxDontNeed) };
    }

    /// # Safety
    /// The advice must not change bytes that are in use.
    unsafe fn advise(&self, from: usize, length_max: usize, advice: Advice) {
        let from = from.next_multiple_of(HUGE_BYTES);
        if let Some(length) = self.bytes.checked_sub(from).map(|left| left.min(length_max)) {
            // SAFETY: the range is inside the mapping. A kernel that does not support the advice
            // returns an error.
            unsafe { mm::madvise(self.at(from, length).cast(), length, advice).ok() };
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and no references to it remain.
        unsafe { mm::munmap(self.start.as_ptr().cast(), self.bytes).ok() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefaulting_changes_no_byte_and_stays_within_the_mapping() {
        let bytes = HUGE_BYTES + 100;
        let mapping = Mapping::new(bytes, 0).unwrap();
        let last = mapping.at(bytes - 1, 1);
        // SAFETY: only this thread uses the byte.
        unsafe { last.write(7) };
        (0..3).for_each(|page| mapping.prefault(page * HUGE_BYTES));
        // SAFETY: as above.
        assert_eq!(unsafe { last.read() }, 7);
    }
}
