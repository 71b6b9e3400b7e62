//! Allocates the disk space of each file that SQLite maps into memory, which is the WAL index.
//!
//! A store into a hole of a mapped file cannot return an error, so on a full disk the kernel kills
//! the process with `SIGBUS`. SQLite extends the index by writing one byte in every 4 KiB, which
//! leaves holes on a file system with smaller blocks. This module therefore replaces SQLite's
//! `mmap` with one that also allocates the range, and fails if it cannot.
//!
//! SQLite also truncates the index when it first opens it. Another program could then take the
//! freed space, and the database could not be opened, so the file is filled with zeros instead.
//!
//! Both are done at the level of system calls, because a VFS would have to open the file a second
//! time, and closing that descriptor would release SQLite's locks.

#![allow(unsafe_code, reason = "SQLite's system calls are C functions")]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::io;
use std::mem::{ManuallyDrop, transmute};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::{Once, OnceLock};

use rusqlite::ffi;
use rustix::io::Errno;
use rustix::mm::{Advice, madvise};

use crate::common::os::{self, fs::File};

/// SQLite is compiled with 64-bit file offsets on all platforms.
type Mmap = unsafe extern "C" fn(*mut c_void, usize, c_int, c_int, c_int, i64) -> *mut c_void;
type Ftruncate = unsafe extern "C" fn(c_int, i64) -> c_int;

/// The type under which SQLite stores any system call.
type AnyCall = unsafe extern "C" fn();

/// The length to which SQLite truncates an index, and no other file (os_unix.c,
/// `unixLockSharedMemory`).
const EMPTY_INDEX_BYTES: i64 = 3;

static MMAP: OnceLock<Mmap> = OnceLock::new();
static FTRUNCATE: OnceLock<Ftruncate> = OnceLock::new();

thread_local! {
    /// Whether this thread's last mapping has failed because the disk is full. SQLite's `xShmMap`
    /// calls our `mmap` with the arguments of that system call only.
    static LACKED_SPACE: Cell<bool> = const { Cell::new(false) };
}

/// Replaces the system calls, at the first call.
pub(in crate::engine) fn register() {
    static REGISTERED: Once = Once::new();
    // SAFETY: each pointer is converted to or from the type with which SQLite calls it.
    REGISTERED.call_once(|| unsafe {
        replace(c"mmap", transmute::<Mmap, AnyCall>(map), |original| {
            MMAP.get_or_init(|| transmute::<AnyCall, Mmap>(original));
        });
        replace(c"ftruncate", transmute::<Ftruncate, AnyCall>(truncate), |original| {
            FTRUNCATE.get_or_init(|| transmute::<AnyCall, Ftruncate>(original));
        });
    });
}

/// Whether the mapping that has just failed on this thread did so because the disk is full.
pub(super) fn lacked_space() -> bool {
    LACKED_SPACE.get()
}

/// Passes the system call `name` to `keep`, and then replaces it.
///
/// # Safety
/// `call` must have the signature of that system call.
unsafe fn replace(name: &CStr, call: AnyCall, keep: impl FnOnce(AnyCall)) {
    const HAS_CALL: &str = "SQLite's own VFS has replaceable system calls";
    // SAFETY: that VFS is always registered and never freed.
    unsafe {
        let vfs = ffi::sqlite3_vfs_find(c"unix".as_ptr());
        keep((*vfs).xGetSystemCall.expect(HAS_CALL)(vfs, name.as_ptr()).expect(HAS_CALL));
        (*vfs).xSetSystemCall.expect(HAS_CALL)(vfs, name.as_ptr(), Some(call));
    }
}

/// # Safety
/// `descriptor` must stay open while the result is used.
unsafe fn borrowed(descriptor: c_int) -> ManuallyDrop<File> {
    // SAFETY: the file is never dropped, so the descriptor is not closed.
    ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(descriptor) }.into())
}

unsafe extern "C" fn map(
    at: *mut c_void,
    bytes: usize,
    access: c_int,
    flags: c_int,
    descriptor: c_int,
    offset: i64,
) -> *mut c_void {
    let Some(mmap) = MMAP.get() else { return libc::MAP_FAILED };
    LACKED_SPACE.set(false);
    // SAFETY: the arguments are SQLite's own, and SQLite maps only files that it has open. It has
    // not seen the mapping if that is removed again.
    unsafe {
        let start = mmap(at, bytes, access, flags, descriptor, offset);
        if start == libc::MAP_FAILED || access & libc::PROT_WRITE == 0 {
            return start;
        }
        let range = offset.cast_unsigned()..offset.cast_unsigned() + bytes as u64;
        let allocated = os::allocate(&borrowed(descriptor), range);
        // Some file systems have no `fallocate`, and some refuse it on a full disk even if nothing
        // is missing. Since Linux 5.14, a simulated store into each page shows whether a real one
        // would succeed. Writing zeros instead could overwrite another program's stores.
        let has_space = matches!(allocated, Ok(true))
            || match madvise(start, bytes, Advice::LinuxPopulateWrite) {
                Err(Errno::FAULT) => false,
                Err(_) => !allocated.is_err_and(|error| os::is_no_room(&error)),
                Ok(()) => true,
            };
        if has_space {
            return start;
        }
        LACKED_SPACE.set(true);
        libc::munmap(start, bytes);
        libc::MAP_FAILED
    }
}

unsafe extern "C" fn truncate(descriptor: c_int, bytes: i64) -> c_int {
    // SAFETY: SQLite truncates only files that it has open.
    if bytes == EMPTY_INDEX_BYTES && erase(&*unsafe { borrowed(descriptor) }).is_ok() {
        return 0;
    }
    // SAFETY: the arguments are SQLite's own.
    FTRUNCATE.get().map_or(-1, |ftruncate| unsafe { ftruncate(descriptor, bytes) })
}

/// Overwrites the whole file with zeros.
fn erase(file: &File) -> io::Result<()> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut offsets = (0..file.metadata()?.len()).step_by(ZEROS.len());
    offsets.try_for_each(|offset| file.write_all_at(&ZEROS, offset))
}
