//! The VFS of write connections: the default VFS with a settable clock and write tracking.
//!
//! SQLite gets the time for `datetime('now')` and `CURRENT_TIMESTAMP` from the VFS, including in
//! defaults and triggers. This VFS returns the request's stamp and must never read a real clock.
//!
//! It also records full-disk errors, because SQLite uses the same code for exhausted row ids. Bytes
//! written are counted per kind of file.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::cell::UnsafeCell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::{io, ptr};

use rusqlite::ffi;

use super::fault::note_disk_full;
use super::sliced_checkpoint::{self, FrameRead};
use super::{checksum_vfs, meanwhile};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::db::write::draft;

/// The Unix epoch in Julian-day milliseconds, the unit of SQLite's clock.
pub(super) const JULIAN_EPOCH_MILLISECONDS: i64 = 210_866_760_000_000;

/// File methods that wrap the default ones to detect a full disk. SQLite's struct comes first, so a
/// pointer can be cast between the two types.
#[repr(C)]
struct WrappedMethods {
    wrapped: ffi::sqlite3_io_methods,
    default: &'static ffi::sqlite3_io_methods,
    /// The counter of bytes written for this kind of file.
    written: Stat,
}

/// One wrapper per kind of file and default method table (locking and non-locking).
static METHODS: Mutex<Vec<&'static WrappedMethods>> = Mutex::new(Vec::new());

/// A registered VFS. SQLite's struct comes first, so a pointer can be cast between the two.
///
/// It is never freed, so a connection cannot outlive it. [`WriterVfs`] only borrows one.
#[repr(C)]
struct VfsState {
    /// SQLite changes it when it links its list.
    base: UnsafeCell<ffi::sqlite3_vfs>,
    default: *mut ffi::sqlite3_vfs,
    julian_milliseconds: AtomicI64,
    name: CString,
    /// Whether it is made for a database that is not on the disk.
    is_for_drafts: bool,
    files: Mutex<Option<draft::PagedFiles>>,
}

// SAFETY: only SQLite uses `base`, and it changes it only under its own lock. `default` is static.
unsafe impl Sync for VfsState {}

/// Those that nobody has borrowed. No more exist than write connections were ever open at once.
static UNUSED: Mutex<Vec<&'static VfsState>> = Mutex::new(Vec::new());

impl VfsState {
    fn register(is_for_drafts: bool) -> &'static Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = CString::new(format!("quorlite-{number}")).expect("digits hold no NUL");
        let default = checksum_vfs::vfs();
        // SAFETY: it is not null, and a VFS is plain data that may be copied.
        let mut base = unsafe { *default };
        base.pNext = ptr::null_mut();
        base.zName = name.as_ptr();
        base.xOpen = Some(open);
        // With this method, SQLite never calls the older `xCurrentTime`.
        base.xCurrentTimeInt64 = Some(current_time_milliseconds);
        if is_for_drafts {
            without_named_files(&mut base, draft::FILE_BYTES);
        }
        let (base, (julian_milliseconds, files)) = (UnsafeCell::new(base), Default::default());
        let state: &Self = Box::leak(Box::new(Self {
            base,
            default,
            julian_milliseconds,
            name,
            is_for_drafts,
            files,
        }));
        // SAFETY: the structure is never moved or freed.
        let code = unsafe { ffi::sqlite3_vfs_register(ptr::from_ref(state).cast_mut().cast(), 0) };
        assert_eq!(code, ffi::SQLITE_OK, "registering only links a list");
        state
    }
}

/// A VFS with a clock of its own. Once it is dropped, that clock may become another connection's.
pub(in crate::engine::db) struct WriterVfs(&'static VfsState);

impl WriterVfs {
    /// A VFS for files on the disk.
    pub(in crate::engine::db) fn new() -> Self {
        Self::serving(None)
    }

    /// With `files`, the VFS serves that draft.
    pub(super) fn serving(files: Option<draft::PagedFiles>) -> Self {
        let is_for_drafts = files.is_some();
        let mut unused = os::lock(&UNUSED);
        let found = unused.iter().position(|state| state.is_for_drafts == is_for_drafts);
        let found = found.map(|at| unused.swap_remove(at));
        drop(unused);
        let vfs = Self(found.unwrap_or_else(|| VfsState::register(is_for_drafts)));
        *os::lock(&vfs.0.files) = files;
        vfs.set_time(0);
        vfs
    }

    /// The name to open a connection with.
    pub(super) fn name(&self) -> &CStr {
        &self.0.name
    }

    /// Freezes the clock at the given time.
    pub(in crate::engine::db) fn set_time(&self, unix_milliseconds: i64) {
        let time = JULIAN_EPOCH_MILLISECONDS.saturating_add(unix_milliseconds);
        self.0.julian_milliseconds.store(time, Ordering::Relaxed);
    }
}

impl Drop for WriterVfs {
    fn drop(&mut self) {
        *os::lock(&self.0.files) = None;
        os::lock(&UNUSED).push(self.0);
    }
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes the structure that was registered, and a file of the size asked for.
    let drafted = unsafe {
        let files = os::lock(&(*vfs.cast::<VfsState>()).files);
        files.as_ref().and_then(|files| draft::open(files, file, flags))
    };
    if let Some(code) = drafted {
        return code;
    }
    // SAFETY: as above. The default VFS reads its own fields, so it is passed its own pointer.
    unsafe {
        let default = (*vfs.cast::<VfsState>()).default;
        let default_open = (*default).xOpen.expect("a VFS opens files");
        let code = default_open(default, name, file, flags, out_flags);
        if !(*file).pMethods.is_null() {
            let methods = wrapped(&*(*file).pMethods, written_to(flags));
            (*file).pMethods = ptr::from_ref(methods).cast();
        }
        code
    }
}

/// Returns the default VFS, which is static.
pub(in crate::engine::db) fn default() -> *mut ffi::sqlite3_vfs {
    super::watched_vfs::register();
    // SAFETY: NULL asks for the default VFS.
    let default = unsafe { ffi::sqlite3_vfs_find(ptr::null()) };
    assert!(!default.is_null(), "the bundled SQLite has a default VFS");
    default
}

/// Prepares a VFS whose database is not on the disk. Its open files take `file_bytes`.
pub(in crate::engine::db) fn without_named_files(vfs: &mut ffi::sqlite3_vfs, file_bytes: usize) {
    vfs.szOsFile = vfs.szOsFile.max(c_int::try_from(file_bytes).expect("it is small"));
    vfs.xAccess = Some(is_there);
    vfs.xDelete = Some(remove);
}

/// The methods of a file that one connection has to itself, and that needs no sync.
pub(in crate::engine::db) const UNSHARED: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: None,
    xRead: None,
    xWrite: None,
    xTruncate: None,
    xSync: Some(do_nothing),
    xFileSize: None,
    xLock: Some(do_nothing),
    xUnlock: Some(do_nothing),
    xCheckReservedLock: Some(is_reserved),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

pub(in crate::engine::db) unsafe extern "C" fn do_nothing(
    _: *mut ffi::sqlite3_file,
    _: c_int,
) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn is_reserved(_: *mut ffi::sqlite3_file, is_reserved: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a valid output pointer.
    unsafe { *is_reserved = 0 };
    ffi::SQLITE_OK
}

/// Answers only `PRAGMA mmap_size`.
unsafe extern "C" fn control(_: *mut ffi::sqlite3_file, what: c_int, value: *mut c_void) -> c_int {
    if what != ffi::SQLITE_FCNTL_MMAP_SIZE {
        return ffi::SQLITE_NOTFOUND;
    }
    // SAFETY: with this opcode, SQLite passes a pointer to a 64-bit number.
    unsafe { *value.cast::<i64>() = 0 };
    ffi::SQLITE_OK
}

/// SQLite pads its journal to this.
unsafe extern "C" fn sector_size(_: *mut ffi::sqlite3_file) -> c_int {
    512
}

unsafe extern "C" fn characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE | ffi::SQLITE_IOCAP_SAFE_APPEND
}

/// Clears the buffer of a read and returns it.
///
/// # Safety
/// `into` must be writable for `length` bytes, and nothing else may use it meanwhile.
pub(in crate::engine::db) unsafe fn zeroed<'b>(into: *mut c_void, length: c_int) -> &'b mut [u8] {
    let length = usize::try_from(length).unwrap_or(0);
    // SAFETY: the caller guarantees the buffer, and all of it is initialised here.
    unsafe {
        ptr::write_bytes(into.cast::<u8>(), 0, length);
        std::slice::from_raw_parts_mut(into.cast::<u8>(), length)
    }
}

unsafe extern "C" fn is_there(
    _: *mut ffi::sqlite3_vfs,
    _: *const c_char,
    _: c_int,
    is_there: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid output pointer.
    unsafe { *is_there = 0 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn remove(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// Picks the write counter for a file opened with `flags` (SQLite: c3ref/open).
fn written_to(flags: c_int) -> Stat {
    match flags {
        _ if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 => Stat::WrittenCheckpoint,
        _ if flags & ffi::SQLITE_OPEN_WAL != 0 => Stat::WrittenWal,
        _ => Stat::WrittenTemporary,
    }
}

fn wrapped(default: &'static ffi::sqlite3_io_methods, written: Stat) -> &'static WrappedMethods {
    let mut known = os::lock(&METHODS);
    let is_it = |one: &&&WrappedMethods| ptr::eq(one.default, default) && one.written == written;
    if let Some(methods) = known.iter().find(is_it) {
        return methods;
    }
    let (write, truncate) = (Some(write as _), Some(truncate as _));
    let mut wrapped = ffi::sqlite3_io_methods { xWrite: write, xTruncate: truncate, ..*default };
    match written {
        Stat::WrittenWal => wrapped.xRead = Some(read_wal),
        Stat::WrittenCheckpoint => wrapped.xFileControl = Some(control_main),
        _ => {}
    }
    let methods: &'static WrappedMethods =
        Box::leak(Box::new(WrappedMethods { wrapped, default, written }));
    known.push(methods);
    methods
}

fn note_if_full(code: c_int) -> c_int {
    if code == ffi::SQLITE_FULL {
        note_disk_full();
    }
    code
}

/// Maps an exceeded quota or file size limit to `SQLITE_FULL`. SQLite reports these as I/O errors
/// (os_unix.c, `unixWrite`).
///
/// # Safety
/// `code` must be the result of a method of `default` just called on `file`.
unsafe fn map_disk_full(
    file: *mut ffi::sqlite3_file,
    default: &ffi::sqlite3_io_methods,
    code: c_int,
) -> c_int {
    if code & 0xff != ffi::SQLITE_IOERR {
        return note_if_full(code);
    }
    let mut errno: c_int = 0;
    let control = default.xFileControl.expect("a file tells its last error");
    // SAFETY: the file is open, and this call writes one number.
    let told = unsafe { control(file, ffi::SQLITE_FCNTL_LAST_ERRNO, (&raw mut errno).cast()) };
    let is_no_room = os::is_no_room(&io::Error::from_raw_os_error(errno));
    if told == ffi::SQLITE_OK && is_no_room { note_if_full(ffi::SQLITE_FULL) } else { code }
}

unsafe extern "C" fn write(
    file: *mut ffi::sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: ffi::sqlite3_int64,
) -> c_int {
    if sliced_checkpoint::skips_write() {
        return ffi::SQLITE_OK;
    }
    #[cfg(test)]
    if let Some(code) = failure() {
        return code;
    }
    meanwhile::run();
    // SAFETY: only files that `open` gave these methods come here, with SQLite's own arguments.
    unsafe {
        let WrappedMethods { default, written, .. } = &*(*file).pMethods.cast::<WrappedMethods>();
        stats::add(*written, u64::try_from(length).unwrap_or(0));
        let code = default.xWrite.expect("a file can be written")(file, bytes, length, offset);
        map_disk_full(file, default, code)
    }
}

unsafe extern "C" fn read_wal(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    offset: ffi::sqlite3_int64,
) -> c_int {
    match sliced_checkpoint::before_read(offset.cast_unsigned(), length.unsigned_abs() as usize) {
        FrameRead::Skipped => ffi::SQLITE_OK,
        FrameRead::Refused => ffi::SQLITE_BUSY,
        // SAFETY: as above.
        FrameRead::Allowed => unsafe {
            let default = (*(*file).pMethods.cast::<WrappedMethods>()).default;
            default.xRead.expect("a file can be read")(file, into, length, offset)
        },
    }
}

unsafe extern "C" fn control_main(
    file: *mut ffi::sqlite3_file,
    opcode: c_int,
    argument: *mut c_void,
) -> c_int {
    if matches!(opcode, ffi::SQLITE_FCNTL_CKPT_START | ffi::SQLITE_FCNTL_CKPT_DONE) {
        sliced_checkpoint::set_copying(opcode == ffi::SQLITE_FCNTL_CKPT_START);
    }
    // SAFETY: as above.
    unsafe {
        let default = (*(*file).pMethods.cast::<WrappedMethods>()).default;
        default.xFileControl.expect("a file can be controlled")(file, opcode, argument)
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: ffi::sqlite3_int64) -> c_int {
    // SAFETY: as above.
    unsafe {
        let default = (*(*file).pMethods.cast::<WrappedMethods>()).default;
        map_disk_full(file, default, default.xTruncate.expect("a file can be cut")(file, size))
    }
}

unsafe extern "C" fn current_time_milliseconds(
    vfs: *mut ffi::sqlite3_vfs,
    time: *mut ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes the registered structure and a valid output pointer.
    unsafe { *time = (*vfs.cast::<VfsState>()).julian_milliseconds.load(Ordering::Relaxed) };
    ffi::SQLITE_OK
}

#[cfg(test)]
pub(in crate::engine::db) use tests::{fail_after, failure};

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rusqlite::{Connection, OpenFlags};

    use super::*;

    thread_local! {
        /// The number of writes left to succeed, and the result code for later ones.
        static FAILURE: Cell<(u64, c_int)> = const { Cell::new((u64::MAX, ffi::SQLITE_OK)) };
    }

    /// Makes writes on this thread fail with `code` after `writes` successes.
    pub(in crate::engine::db) fn fail_after(writes: u64, code: c_int) {
        FAILURE.set((writes, code));
    }

    /// Returns the injected error for this write, if any.
    pub(in crate::engine::db) fn failure() -> Option<c_int> {
        match FAILURE.get() {
            (0, code) => Some(note_if_full(code)),
            (left, code) => {
                FAILURE.set((left - 1, code));
                None
            }
        }
    }

    #[test]
    fn a_connection_may_outlive_its_vfs() {
        let (vfs, flags) = (WriterVfs::new(), OpenFlags::SQLITE_OPEN_READ_WRITE);
        let connection = Connection::open_in_memory_with_flags_and_vfs(flags, vfs.name()).unwrap();
        drop(vfs);
        assert_eq!(connection.query_row("SELECT length(date())", [], |row| row.get(0)), Ok(10));
    }

    #[test]
    fn two_connections_have_two_times() {
        let clocks = [WriterVfs::new(), WriterVfs::new()];
        let times: Vec<String> = clocks
            .iter()
            .zip([0, 1_000_000_000_123])
            .map(|(clock, time)| {
                let flags = OpenFlags::SQLITE_OPEN_READ_WRITE;
                let name = clock.name();
                let connection =
                    Connection::open_in_memory_with_flags_and_vfs(flags, name).unwrap();
                clock.set_time(time);
                let sql = "SELECT strftime('%Y-%m-%d %H:%M:%f') || current_date";
                connection.query_row(sql, [], |row| row.get(0)).unwrap()
            })
            .collect();
        assert_eq!(
            times,
            ["1970-01-01 00:00:00.0001970-01-01", "2001-09-09 01:46:40.1232001-09-09"]
        );
    }
}
