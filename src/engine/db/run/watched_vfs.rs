//! The lowest of our VFSes. It runs SQLite's calls on the data directory through [`crate::common::os::fs`].
//!
//! It replaces only the methods that may wait for the disk. SQLite's own VFS still does the work.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Once, OnceLock};

use rusqlite::ffi;

use crate::common::os::fs::{self, Watch};

const NAME: &CStr = c"quorlite-watched";

const WATCH: Watch = Watch::DataDirectory;

const HAS_METHOD: &str = "SQLite's own VFS has this method";

type IoMethods = ffi::sqlite3_io_methods;
type File = *mut ffi::sqlite3_file;
type Vfs = *mut ffi::sqlite3_vfs;

/// SQLite's own VFS.
static BELOW: AtomicPtr<ffi::sqlite3_vfs> = AtomicPtr::new(ptr::null_mut());

/// SQLite's methods and ours: for files with locks, and for those without (os_unix.c,
/// `fillInUnixFile`). The two tables differ only in locking, closing and shared memory.
static METHODS: [OnceLock<(&IoMethods, IoMethods)>; 2] = [const { OnceLock::new() }; 2];

/// Makes this SQLite's default VFS, at the first call.
pub(super) fn register() {
    static REGISTERED: Once = Once::new();
    // SAFETY: the bundled SQLite has a default VFS. It is static, and is plain data that may be
    // copied. The copy is never freed.
    REGISTERED.call_once(|| unsafe {
        let below = ffi::sqlite3_vfs_find(ptr::null());
        BELOW.store(below, Ordering::SeqCst);
        let mut ours = *below.as_ref().expect("SQLite has started");
        (ours.pNext, ours.zName) = (ptr::null_mut(), NAME.as_ptr());
        ours.xOpen = Some(open);
        ours.xDelete = Some(remove);
        ours.xAccess = Some(access);
        ours.xFullPathname = Some(resolve);
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 1);
    });
}

/// Returns SQLite's own VFS, and where the file is.
///
/// # Safety
/// `name` must be null or end with NUL.
unsafe fn locate(name: *const c_char) -> (Vfs, Watch) {
    // SAFETY: the caller guarantees it.
    (BELOW.load(Ordering::SeqCst), Watch::for_path(unsafe { path_of(name) }))
}

/// # Safety
/// `name` must be null or end with NUL, and must outlive the result.
unsafe fn path_of<'a>(name: *const c_char) -> &'a Path {
    // SAFETY: the caller guarantees it.
    let name = if name.is_null() { c"" } else { unsafe { CStr::from_ptr(name) } };
    Path::new(OsStr::from_bytes(name.to_bytes()))
}

unsafe extern "C" fn open(
    _: Vfs,
    name: ffi::sqlite3_filename,
    file: File,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: here and in all functions below, these are SQLite's own arguments. A file that has
    // opened has static methods.
    unsafe {
        let (vfs, watch) = locate(name);
        fs::confirm_directory(path_of(name));
        let code =
            watch.call(|| (*vfs).xOpen.expect(HAS_METHOD)(vfs, name, file, flags, out_flags));
        if code == ffi::SQLITE_OK && watch == WATCH {
            let own = &*(*file).pMethods;
            (*file).pMethods = wrap::<0>(own).or_else(|| wrap::<1>(own)).unwrap_or(own);
        }
        code
    }
}

unsafe extern "C" fn remove(_: Vfs, name: *const c_char, syncs: c_int) -> c_int {
    // SAFETY: see `open`.
    unsafe {
        let (vfs, watch) = locate(name);
        fs::confirm_directory(path_of(name));
        watch.call(|| (*vfs).xDelete.expect(HAS_METHOD)(vfs, name, syncs))
    }
}

unsafe extern "C" fn access(_: Vfs, name: *const c_char, flags: c_int, out: *mut c_int) -> c_int {
    // SAFETY: see `open`.
    unsafe {
        let (vfs, watch) = locate(name);
        watch.call(|| (*vfs).xAccess.expect(HAS_METHOD)(vfs, name, flags, out))
    }
}

unsafe extern "C" fn resolve(_: Vfs, name: *const c_char, room: c_int, out: *mut c_char) -> c_int {
    // SAFETY: see `open`.
    unsafe {
        let (vfs, watch) = locate(name);
        watch.call(|| (*vfs).xFullPathname.expect(HAS_METHOD)(vfs, name, room, out))
    }
}

/// Our methods over `own`, unless table `N` is taken by others. The number is part of each method,
/// because the VFSes above replace the file's pointer to the table.
fn wrap<const N: usize>(own: &'static IoMethods) -> Option<&'static IoMethods> {
    let (wrapped, ours) = METHODS[N].get_or_init(|| {
        let ours = IoMethods {
            xClose: Some(close::<N>),
            xRead: Some(read::<N>),
            xWrite: Some(write::<N>),
            xTruncate: Some(truncate::<N>),
            xSync: Some(sync::<N>),
            xFileSize: Some(size::<N>),
            xFileControl: Some(control::<N>),
            xShmMap: if own.xShmMap.is_some() { Some(map::<N>) } else { None },
            xShmUnmap: Some(unmap::<N>),
            ..*own
        };
        (own, ours)
    });
    ptr::eq(*wrapped, own).then_some(ours)
}

fn below(table: usize) -> &'static IoMethods {
    METHODS[table].get().expect("it is set before a file gets these methods").0
}

unsafe extern "C" fn close<const N: usize>(file: File) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xClose.expect(HAS_METHOD)(file) })
}

unsafe extern "C" fn read<const N: usize>(
    file: File,
    into: *mut c_void,
    length: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xRead.expect(HAS_METHOD)(file, into, length, at) })
}

unsafe extern "C" fn write<const N: usize>(
    file: File,
    from: *const c_void,
    length: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xWrite.expect(HAS_METHOD)(file, from, length, at) })
}

unsafe extern "C" fn truncate<const N: usize>(file: File, bytes: i64) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xTruncate.expect(HAS_METHOD)(file, bytes) })
}

unsafe extern "C" fn sync<const N: usize>(file: File, flags: c_int) -> c_int {
    // SAFETY: see `open`.
    WATCH.sync(|| unsafe { below(N).xSync.expect(HAS_METHOD)(file, flags) })
}

unsafe extern "C" fn size<const N: usize>(file: File, out: *mut i64) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xFileSize.expect(HAS_METHOD)(file, out) })
}

unsafe extern "C" fn control<const N: usize>(file: File, what: c_int, value: *mut c_void) -> c_int {
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xFileControl.expect(HAS_METHOD)(file, what, value) })
}

unsafe extern "C" fn map<const N: usize>(
    file: File,
    region: c_int,
    bytes: c_int,
    extends: c_int,
    out: *mut *mut c_void,
) -> c_int {
    // SQLite opens and removes the file of the shared memory by path, past `open` and `remove`.
    if region == 0 {
        fs::confirm_all_directories();
    }
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xShmMap.expect(HAS_METHOD)(file, region, bytes, extends, out) })
}

unsafe extern "C" fn unmap<const N: usize>(file: File, removes: c_int) -> c_int {
    if removes != 0 {
        fs::confirm_all_directories();
    }
    // SAFETY: see `open`.
    WATCH.call(|| unsafe { below(N).xShmUnmap.expect(HAS_METHOD)(file, removes) })
}
