//! Tunes glibc's malloc and returns unused memory to the system, so that the resident size stays
//! close to the memory that is really in use. With other C libraries, the malloc settings have no
//! effect.

use std::mem::MaybeUninit;
use std::ptr;

use super::machine::MachineMemory;

/// With less memory than this, all threads share one malloc arena.
const SINGLE_ARENA_BELOW_BYTES: u64 = 2 << 30;

/// The size up to which malloc keeps freed blocks for reuse. It covers the buffers of backups and
/// ordinary requests.
const REUSED_BYTES: i32 = 1 << 20;

/// The stack below the caller's frame that [`release_unused_stack`] leaves for the calls that it
/// makes.
const STACK_BYTES_KEPT: usize = 8 << 10;

/// The process's memory limit: the smallest of physical memory, cgroups(7) limits, `ulimit` and the
/// address space.
pub fn memory_bytes() -> u64 {
    MachineMemory::read().bytes
}

/// Limits malloc to one arena if memory is scarce or the address space is limited. Otherwise each
/// thread's arena reserves 64 MiB of address space and retains freed memory. Call this before
/// spawning threads.
pub fn share_memory_if_little() {
    let machine = MachineMemory::read();
    limit_arenas_for(machine.bytes, &machine);
}

/// Like [`share_memory_if_little`], for a process that may use `bytes`.
pub(crate) fn limit_arenas_for(bytes: u64, machine: &MachineMemory) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if bytes < SINGLE_ARENA_BELOW_BYTES || machine.address_bytes.is_some() {
        #[expect(unsafe_code, reason = "glibc's only way but for the environment (mallopt(3))")]
        // SAFETY: the call takes only two integers, and no other thread allocates yet.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
        }
    }
}

/// Limits the free memory that malloc keeps at the end of each arena, which [`return_memory`]
/// cannot release. By default that limit grows with the largest block ever freed, up to 64 MiB.
pub fn keep_little_free_memory() {
    reuse_blocks_up_to(REUSED_BYTES);
}

/// Makes malloc return blocks larger than `bytes` to the system as soon as they are freed.
pub(crate) fn reuse_blocks_up_to(bytes: i32) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (option, bytes) in [(libc::M_MMAP_THRESHOLD, bytes), (libc::M_TRIM_THRESHOLD, REUSED_BYTES)]
    {
        #[expect(unsafe_code, reason = "glibc's only way but for the environment (mallopt(3))")]
        // SAFETY: the call takes only two integers, and no other thread allocates yet.
        unsafe {
            libc::mallopt(option, bytes);
        }
    }
}

/// Releases the part of this thread's stack that only deeper calls have used. Connection threads
/// are long-lived, so the stack used for one deeply nested statement would otherwise stay resident
/// in each of them.
pub(crate) fn release_unused_stack() {
    let (mut attributes, mut bottom, mut bytes) = (MaybeUninit::uninit(), ptr::null_mut(), 0);
    let page = rustix::param::page_size();
    let in_use = (&raw const page).addr().saturating_sub(STACK_BYTES_KEPT) / page * page;
    #[expect(unsafe_code, reason = "the only way to find and to empty a stack (madvise(2))")]
    // SAFETY: the attributes are read only if they were filled. The range is this thread's stack
    // below all live frames. It stays mapped, and reads as zeros afterwards.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return;
        }
        libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut bottom, &raw mut bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        if (bottom.addr()..bottom.addr() + bytes).contains(&in_use) {
            libc::madvise(bottom, in_use - bottom.addr(), libc::MADV_DONTNEED);
        }
    }
}

/// Makes the allocator return freed memory to the system.
pub fn return_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "glibc's only way; it takes its own locks (malloc_trim(3))")]
    // SAFETY: takes no pointer and may be called at any time from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}
