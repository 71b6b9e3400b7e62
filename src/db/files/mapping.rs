//! Memory for many pages, straight from the kernel.
//!
//! Pages from malloc would lie between small blocks, which makes all of them slow to allocate.

#![allow(unsafe_code, reason = "the standard library cannot map memory")]

use std::ptr::{self, NonNull};

use rustix::mm::{self, Advice, MapFlags, ProtFlags};

/// SQLite may read a few bytes beyond a page that is malformed (os_unix.c, `unixFetch`).
pub(in crate::db) const PADDING_BYTES: usize = 64;

/// The size of a huge page of memory. Those spare the processor's TLB.
const HUGE_BYTES: usize = 2 << 20;

/// Zeroed bytes that take memory once they are touched.
#[derive(Debug)]
pub(in crate::db) struct Mapping {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: it gives out only raw pointers, whose users keep out of each other's way.
unsafe impl Send for Mapping {}
// SAFETY: as for `Send`.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Huge pages begin well behind the first `sparse` bytes, so that little use takes little memory.
    pub(in crate::db) fn new(bytes: usize, sparse: usize) -> Option<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses the address.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), bytes, access, flags) };
        let mapping = Self { start: NonNull::new(start.ok()?.cast())?, bytes };
        // SAFETY: this advice changes no byte.
        unsafe {
            mapping.advise(0, Advice::LinuxNoHugepage);
            mapping.advise(sparse + HUGE_BYTES, Advice::LinuxHugepage);
        }
        Some(mapping)
    }

    /// The address of `length` bytes. It is valid as long as the mapping.
    pub(in crate::db) fn at(&self, offset: usize, length: usize) -> *mut u8 {
        assert!(offset + length <= self.bytes, "a slot lies in its mapping");
        self.start.as_ptr().wrapping_add(offset)
    }

    /// Gives the memory behind `offset` back to the kernel.
    ///
    /// # Safety
    /// Nobody may use those bytes.
    pub(in crate::db) unsafe fn release_from(&self, offset: usize) {
        // SAFETY: the caller guarantees it.
        unsafe { self.advise(offset, Advice::LinuxDontNeed) };
    }

    /// # Safety
    /// The advice must not change bytes that are in use.
    unsafe fn advise(&self, from: usize, advice: Advice) {
        let from = from.next_multiple_of(HUGE_BYTES);
        if let Some(length) = self.bytes.checked_sub(from) {
            // SAFETY: the range is in the mapping. A kernel without huge pages refuses.
            unsafe { mm::madvise(self.at(from, length).cast(), length, advice).ok() };
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and nobody holds it any more.
        unsafe { mm::munmap(self.start.as_ptr().cast(), self.bytes).ok() };
    }
}
