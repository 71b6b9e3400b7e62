//! The VFS that takes the checksum of each page that SQLite writes, and checks each that it reads.
//!
//! It lies between SQLite's own VFS and the connections that use a node's files directly: the one
//! that writes pages, and those of snapshots. It passes other files through.
//!
//! No page may come in without its checksum. So SQLite sees no frame of the WAL that lacks one, and
//! the connection that writes keeps its locks until it closes. Other programs can only read.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::cell::Cell;
use std::ffi::{CStr, OsStr, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};
use std::{ptr, slice};

use rusqlite::ffi;

use super::fault::{PageCorruption, note_disk_full};
use super::vfs;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::db::files::checksum::PageId;
use crate::engine::db::files::header::HEADER_BYTES;
use crate::engine::db::files::page_sums::{PageLocation, PageSums};
use crate::engine::db::files::wal;

const NAME: &CStr = c"quorlite-checked";

/// With this property, SQLite reads parts of overflow pages (SQLite: c3ref/c_iocap_atomic).
const IOCAP_SUBPAGE_READ: c_int = 0x8000;

/// The page size in the database's header (SQLite: fileformat2.html, section 1.3.2).
const PAGE_SIZE_AT: usize = 16;

/// The first locks of the WAL index: for a write and for a checkpoint (SQLite: walformat.html).
const KEPT_LOCKS: c_int = 2;

type IoMethods = ffi::sqlite3_io_methods;

/// The databases that are checked, the latest last.
static CHECKED_DATABASES: Mutex<Vec<(PathBuf, PageSums)>> = Mutex::new(Vec::new());

/// Our methods for each of SQLite's tables of methods.
static METHODS: Mutex<Vec<(&'static IoMethods, &'static IoMethods)>> = Mutex::new(Vec::new());

thread_local! {
    /// The page that this thread overwrites as a whole, or 0.
    static OVERWRITTEN: Cell<u32> = const { Cell::new(0) };
}

/// Connections that open a database through this VFS are checked, until this is dropped.
pub(in crate::engine::db) struct ChecksumRegistration(PathBuf);

/// What follows SQLite's own state of an open file.
struct ChecksummedFile {
    default: &'static IoMethods,
    sums: PageSums,
    is_wal: bool,
    may_write: bool,
    has_kept_locks: Cell<bool>,
}

impl ChecksumRegistration {
    pub(in crate::engine::db) fn new(sums: &PageSums) -> Self {
        let path = canonical(sums.database());
        os::lock(&CHECKED_DATABASES).push((path.clone(), sums.clone()));
        Self(path)
    }
}

impl Drop for ChecksumRegistration {
    fn drop(&mut self) {
        let mut watched = os::lock(&CHECKED_DATABASES);
        let _oldest =
            watched.iter().position(|(path, _)| *path == self.0).map(|at| watched.remove(at));
    }
}

/// Runs `write`, which replaces a page. SQLite reads the old one first, which may be damaged.
pub(in crate::engine::db) fn overwriting<T>(page: u32, write: impl FnOnce() -> T) -> T {
    OVERWRITTEN.set(page);
    let result = write();
    OVERWRITTEN.set(0);
    result
}

/// Returns the name to open a connection with.
pub(in crate::engine::db) fn name() -> &'static CStr {
    static REGISTERED: OnceLock<()> = OnceLock::new();
    REGISTERED.get_or_init(|| {
        // SAFETY: the default VFS is static, and is plain data that may be copied.
        let mut ours = unsafe { *vfs::default() };
        ours.szOsFile =
            c_int::try_from(tail_at() + size_of::<ChecksummedFile>()).expect("it is small");
        (ours.pNext, ours.zName) = (ptr::null_mut(), NAME.as_ptr());
        ours.xOpen = Some(open);
        // SAFETY: the structure is never freed. Registering only links a list.
        unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0) };
    });
    NAME
}

/// Returns the VFS, which is static.
pub(super) fn vfs() -> *mut ffi::sqlite3_vfs {
    // SAFETY: the name ends with NUL.
    unsafe { ffi::sqlite3_vfs_find(name().as_ptr()) }
}

fn tail_at() -> usize {
    static AT: OnceLock<usize> = OnceLock::new();
    // SAFETY: the default VFS is static.
    let own = || unsafe { (*vfs::default()).szOsFile }.unsigned_abs() as usize;
    *AT.get_or_init(|| own().next_multiple_of(align_of::<ChecksummedFile>()))
}

/// The file itself need not exist yet.
fn canonical(path: &Path) -> PathBuf {
    let in_folder = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    fs::canonicalize(path).ok().or_else(in_folder).unwrap_or_else(|| path.to_owned())
}

/// # Safety
/// `file` must have the size that this VFS asks for. SQLite aligns it to 8 bytes.
unsafe fn tail(file: *mut ffi::sqlite3_file) -> *mut ChecksummedFile {
    // SAFETY: the caller guarantees the space.
    unsafe { file.byte_add(tail_at()).cast() }
}

fn methods_over(default: &'static IoMethods) -> &'static IoMethods {
    let mut known = os::lock(&METHODS);
    if let Some((_, ours)) = known.iter().find(|(other, _)| ptr::eq(*other, default)) {
        return ours;
    }
    let ours = Box::leak(Box::new(IoMethods {
        // Later versions may map the file into memory.
        iVersion: default.iVersion.min(2),
        xClose: Some(close),
        xRead: Some(read),
        xWrite: Some(write),
        xTruncate: Some(truncate),
        xFileSize: Some(size),
        xShmLock: Some(lock_index),
        xShmUnmap: Some(close_index),
        xDeviceCharacteristics: Some(characteristics),
        ..*default
    }));
    known.push((default, ours));
    ours
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let is_wal = flags & ffi::SQLITE_OPEN_WAL != 0;
    // SAFETY: these are SQLite's own arguments, and the default VFS gets its own pointer. A file
    // that has opened has static methods, and a database or its WAL has a name with both names.
    unsafe {
        let default = vfs::default();
        let code =
            (*default).xOpen.expect("a VFS opens files")(default, name, file, flags, out_flags);
        let has_pages = is_wal || flags & ffi::SQLITE_OPEN_MAIN_DB != 0;
        if code != ffi::SQLITE_OK || !has_pages || name.is_null() {
            return code;
        }
        let database = CStr::from_ptr(ffi::sqlite3_filename_database(name)).to_bytes();
        let database = canonical(Path::new(OsStr::from_bytes(database)));
        if let Some((_, sums)) =
            os::lock(&CHECKED_DATABASES).iter().rfind(|(path, _)| *path == database)
        {
            let default = &*(*file).pMethods;
            tail(file).write(ChecksummedFile {
                default,
                sums: sums.clone(),
                is_wal,
                may_write: flags & ffi::SQLITE_OPEN_READWRITE != 0,
                has_kept_locks: Cell::new(false),
            });
            (*file).pMethods = methods_over(default);
        }
        code
    }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: only files with a tail have these methods, and SQLite closes a file once.
    unsafe {
        let tail = tail(file).read();
        tail.default.xClose.expect("a file can be closed")(file)
    }
}

unsafe extern "C" fn read(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    at: ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes an open file and a writable buffer of `length` bytes.
    let (tail, code, bytes) = unsafe {
        let tail = &*tail(file);
        let code = tail.default.xRead.expect("a file can be read")(file, into, length, at);
        let bytes = match code {
            // A short read has filled the rest with zeros.
            ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ => {
                slice::from_raw_parts_mut(into.cast::<u8>(), length.unsigned_abs() as usize)
            }
            // This is a bad sector.
            ffi::SQLITE_IOERR_CORRUPTFS => vfs::zeroed(into, length),
            _ => return code,
        };
        (tail, code, bytes)
    };
    let Some(location) = tail.location(at.cast_unsigned(), bytes.len()) else {
        // SQLite takes the page size from a read of the header alone. A wrong one would make all
        // later reads miss the pages.
        if !tail.is_wal
            && at == 0
            && code != ffi::SQLITE_IOERR_SHORT_READ
            && bytes.len() == HEADER_BYTES
        {
            let [_, high, middle, _] = tail.sums.page_bytes().to_be_bytes();
            bytes[PAGE_SIZE_AT..PAGE_SIZE_AT + 2].copy_from_slice(&[middle, high]);
            return ffi::SQLITE_OK;
        }
        return code;
    };
    let overwritten = OVERWRITTEN.get();
    let is_overwritten = |id: Option<PageId>| id.is_some_and(|id| id.page == overwritten);
    if overwritten > 1 && tail.sums.at(location).is_ok_and(is_overwritten) {
        return ffi::SQLITE_OK;
    }
    tail.sums.check(location, bytes).map_or_else(|error| code_of(&error), |()| ffi::SQLITE_OK)
}

/// The result code for a page that could not be read.
pub(in crate::engine::db) fn code_of(error: &std::io::Error) -> c_int {
    // SQLite would end the transaction after an I/O error, and so after each damaged page.
    if PageCorruption::is(error) { ffi::SQLITE_CORRUPT } else { ffi::SQLITE_IOERR_READ }
}

unsafe extern "C" fn write(
    file: *mut ffi::sqlite3_file,
    from: *const c_void,
    length: c_int,
    at: ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes an open file and `length` readable bytes.
    let (tail, bytes) = unsafe {
        (&*tail(file), slice::from_raw_parts(from.cast::<u8>(), length.unsigned_abs() as usize))
    };
    match tail.note_write(at.cast_unsigned(), bytes) {
        // SAFETY: these are SQLite's own arguments.
        Ok(()) => unsafe {
            tail.default.xWrite.expect("a file can be written")(file, from, length, at)
        },
        Err(error) if os::is_no_room(&error) => {
            note_disk_full();
            ffi::SQLITE_FULL
        }
        Err(_) => ffi::SQLITE_IOERR_WRITE,
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: ffi::sqlite3_int64) -> c_int {
    // SAFETY: SQLite passes an open file.
    unsafe {
        let tail = &*tail(file);
        if tail.is_wal && size == 0 {
            tail.sums.record_wal_restart([0; 8]);
        }
        tail.default.xTruncate.expect("a file can be cut")(file, size)
    }
}

unsafe extern "C" fn size(file: *mut ffi::sqlite3_file, size: *mut ffi::sqlite3_int64) -> c_int {
    // SAFETY: SQLite passes an open file and a valid output pointer, which a success has filled.
    unsafe {
        let tail = &*tail(file);
        let code = tail.default.xFileSize.expect("a file has a size")(file, size);
        if code == ffi::SQLITE_OK && tail.is_wal {
            *size = (*size).min(tail.sums.wal_bytes().cast_signed());
        }
        code
    }
}

unsafe extern "C" fn lock_index(
    file: *mut ffi::sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: SQLite passes an open file whose index it has opened. All ranges are valid.
    unsafe {
        let tail = &*tail(file);
        let lock = tail.default.xShmLock.expect("an index has locks");
        if !tail.may_write {
            return lock(file, first, count, flags);
        }
        if !tail.has_kept_locks.get() {
            match lock(file, 0, KEPT_LOCKS, ffi::SQLITE_SHM_LOCK | ffi::SQLITE_SHM_EXCLUSIVE) {
                ffi::SQLITE_OK => tail.has_kept_locks.set(true),
                code => return code,
            }
        }
        let (start, end) = (first.max(KEPT_LOCKS), first + count);
        if start < end { lock(file, start, end - start, flags) } else { ffi::SQLITE_OK }
    }
}

unsafe extern "C" fn close_index(file: *mut ffi::sqlite3_file, removes: c_int) -> c_int {
    // SAFETY: SQLite passes an open file. Its index is open for as long as it has the locks.
    unsafe {
        let tail = &*tail(file);
        if tail.has_kept_locks.take() {
            let unlock = ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE;
            tail.default.xShmLock.expect("an index has locks")(file, 0, KEPT_LOCKS, unlock);
        }
        tail.default.xShmUnmap.expect("an index can be closed")(file, removes)
    }
}

unsafe extern "C" fn characteristics(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite passes an open file.
    unsafe {
        let of = (*tail(file)).default.xDeviceCharacteristics.expect("a file has properties");
        of(file) & !IOCAP_SUBPAGE_READ
    }
}

impl ChecksummedFile {
    /// The page that these bytes of the file are, if they are exactly one.
    fn location(&self, at: u64, length: usize) -> Option<PageLocation> {
        let page_bytes = self.sums.page_bytes();
        let location = if self.is_wal {
            PageLocation::Frame(wal::frame_at(page_bytes, at)?)
        } else {
            PageLocation::Main(u32::try_from(at / u64::from(page_bytes) + 1).ok()?)
        };
        (length == page_bytes as usize && self.sums.offset(location) == at).then_some(location)
    }

    /// SQLite writes the WAL's header, each frame's header and each page in one call of its own.
    fn note_write(&self, at: u64, bytes: &[u8]) -> std::io::Result<()> {
        let Self { sums, is_wal, .. } = self;
        let frame = wal::frame_at(sums.page_bytes(), at);
        let begins = |frame: &u32| wal::frame_offset(sums.page_bytes(), *frame) == at;
        match self.location(at, bytes.len()) {
            Some(PageLocation::Main(page)) => return sums.record_page(page, bytes),
            Some(PageLocation::Frame(frame)) => sums.record_frame_page(frame, bytes),
            None if !is_wal => {}
            None if at == 0 => {
                let salts = bytes.get(wal::SALTS_AT..).and_then(<[u8]>::first_chunk);
                sums.record_wal_restart(salts.copied().unwrap_or_default());
            }
            None => {
                if let (Some(frame), Some(page)) = (frame.filter(begins), bytes.first_chunk()) {
                    sums.record_frame(frame, u32::from_be_bytes(*page));
                }
            }
        }
        Ok(())
    }
}
