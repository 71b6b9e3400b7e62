//! The VFS files of a draft or a virtual database, of their journal, and of temporary data.

#![allow(unsafe_code, reason = "a file of SQLite's is a table of C functions")]

use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, ptr};

use rusqlite::ffi;

use super::{Draft, PagedFile, SpooledFile};
use crate::common::os;
use crate::engine::db::run::fault::{
    Fault, FaultKind, PageCorruption, UnreadableState, note_disk_full,
};
use crate::engine::db::run::{meanwhile, vfs};
use crate::replication::storage::checked_file::CheckedFile;

thread_local! {
    /// The first failure of such a file on this thread, since [`unless_files_fail`] began.
    static FAILURE: RefCell<Option<Fault>> = const { RefCell::new(None) };
}

/// The state that the VFS needs to open the files of a draft or of a virtual database.
pub(in crate::engine::db) struct DraftFiles<F: ?Sized = Draft> {
    pub(in crate::engine::db) draft: Arc<Mutex<F>>,
    pub(in crate::engine::db) folder: PathBuf,
}

pub(in crate::engine::db) type PagedFiles = DraftFiles<dyn PagedFile>;

impl PagedFiles {
    pub(in crate::engine::db) fn new(
        file: &Arc<Mutex<impl PagedFile + 'static>>,
        folder: &Path,
    ) -> Self {
        let draft = Arc::clone(file);
        Self { draft, folder: folder.to_owned() }
    }
}

/// The storage behind an open file.
enum FileStorage {
    Database(Arc<Mutex<dyn PagedFile>>),
    Journal(SpooledFile),
    Temporary(CheckedFile),
}

/// An open file. SQLite's struct comes first, so a pointer can be cast between the two.
#[repr(C)]
struct DraftFile {
    base: ffi::sqlite3_file,
    content: *mut FileStorage,
}

/// Bytes that SQLite must set aside for an open file.
pub(in crate::engine::db) const FILE_BYTES: usize = size_of::<DraftFile>();

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xFileSize: Some(size),
    ..vfs::UNSHARED
};

/// Opens the draft's database or journal. Returns `None` for other files, such as sort files.
///
/// # Safety
/// `file` must point to [`FILE_BYTES`] bytes allocated by SQLite.
pub(in crate::engine::db) unsafe fn open(
    files: &PagedFiles,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
) -> Option<c_int> {
    let content = if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        FileStorage::Database(Arc::clone(&files.draft))
    } else if flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 {
        FileStorage::Journal(SpooledFile::new(Path::new(&files.folder)))
    } else {
        return None;
    };
    // SAFETY: the caller guarantees that `file` is large enough.
    unsafe { attach(content, file) };
    Some(ffi::SQLITE_OK)
}

/// Hands a temporary file to SQLite, or the failure to make one.
///
/// # Safety
/// As for [`open`].
pub(in crate::engine::db) unsafe fn open_temporary(
    made: io::Result<CheckedFile>,
    file: *mut ffi::sqlite3_file,
) -> c_int {
    // SAFETY: the caller guarantees that `file` is large enough.
    unsafe {
        (*file).pMethods = ptr::null();
        code(made.map(|it| attach(FileStorage::Temporary(it), file)), ffi::SQLITE_CANTOPEN)
    }
}

/// # Safety
/// As for [`open`].
unsafe fn attach(content: FileStorage, file: *mut ffi::sqlite3_file) {
    let content = Box::into_raw(Box::new(content));
    let base = ffi::sqlite3_file { pMethods: &raw const METHODS };
    // SAFETY: the caller guarantees that `file` is large enough.
    unsafe { ptr::write(file.cast::<DraftFile>(), DraftFile { base, content }) };
}

/// Runs SQL, and fails if one of these files has failed. SQLite reports no error of a rollback. It
/// leaves the rest to the next reader of the journal, and these journals have none.
pub(crate) fn unless_files_fail<T>(work: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    FAILURE.set(None);
    match (work(), FAILURE.take()) {
        // Half a rollback can look like a damaged database.
        (Ok(_) | Err(Fault { kind: FaultKind::Damaged, .. }), Some(failure)) => Err(failure),
        (done, _) => done,
    }
}

/// Converts an I/O result into a SQLite result code.
fn code(result: io::Result<()>, other: c_int) -> c_int {
    if let Err(error) = &result {
        FAILURE.set(FAILURE.take().or_else(|| Some(Fault::unwritable(error))));
    }
    match result {
        Ok(()) => ffi::SQLITE_OK,
        Err(error) if UnreadableState::note(&error) => UnreadableState::CODE,
        Err(error) => {
            log::error!("a draft or a temporary file of the database: {error}");
            if !os::is_no_room(&error) {
                return other;
            }
            note_disk_full();
            ffi::SQLITE_FULL
        }
    }
}

/// Returns the storage behind a file.
///
/// # Safety
/// `file` must come from `open`, still be open, and be used by one thread at a time.
unsafe fn content<'a>(file: *mut ffi::sqlite3_file) -> &'a mut FileStorage {
    // SAFETY: the caller guarantees an open file and exclusive access.
    unsafe { &mut *(*file.cast::<DraftFile>()).content }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once, and uses it no more.
    drop(unsafe { Box::from_raw((*file.cast::<DraftFile>()).content) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    at: ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes a writable buffer of `length` bytes.
    let (into, at) = (unsafe { vfs::zeroed(into, length) }, at.cast_unsigned());
    // SAFETY: as for `content`.
    let read = match unsafe { content(file) } {
        FileStorage::Database(draft) => lock(draft).read_at(into, at),
        FileStorage::Journal(scratch) => scratch.read_at(into, at),
        FileStorage::Temporary(checked) => checked.read_at(into, at),
    };
    match read {
        Ok(count) if count < into.len() => ffi::SQLITE_IOERR_SHORT_READ,
        Err(error) if PageCorruption::is(&error) => ffi::SQLITE_CORRUPT,
        read => code(read.map(drop), ffi::SQLITE_IOERR_READ),
    }
}

unsafe extern "C" fn write(
    file: *mut ffi::sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    at: ffi::sqlite3_int64,
) -> c_int {
    // The journal gets a number before and after each page, and the callback reads the clock.
    if length.unsigned_abs() as usize > size_of::<u32>() {
        meanwhile::run();
    }
    #[cfg(test)]
    if let Some(code) = vfs::failure() {
        return code;
    }
    let (length, at) = (usize::try_from(length).unwrap_or(0), at.cast_unsigned());
    // SAFETY: SQLite passes a readable buffer of `length` bytes.
    let bytes = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), length) };
    // SAFETY: as for `content`.
    let written = match unsafe { content(file) } {
        FileStorage::Database(draft) => lock(draft).write_at(bytes, at),
        FileStorage::Journal(scratch) => scratch.write_at(bytes, at),
        FileStorage::Temporary(checked) => checked.write_at(bytes, at),
    };
    code(written, ffi::SQLITE_IOERR_WRITE)
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, length: ffi::sqlite3_int64) -> c_int {
    // SAFETY: as for `content`.
    let cut = match unsafe { content(file) } {
        FileStorage::Database(draft) => {
            lock(draft).truncate(length.cast_unsigned());
            Ok(())
        }
        FileStorage::Journal(scratch) => scratch.truncate(length.cast_unsigned()),
        FileStorage::Temporary(checked) => checked.set_length(length.cast_unsigned()),
    };
    code(cut, ffi::SQLITE_IOERR_TRUNCATE)
}

unsafe extern "C" fn size(file: *mut ffi::sqlite3_file, size: *mut ffi::sqlite3_int64) -> c_int {
    // SAFETY: as for `content`.
    let length = match unsafe { content(file) } {
        FileStorage::Database(draft) => Ok(lock(draft).length()),
        FileStorage::Journal(scratch) => scratch.len(),
        FileStorage::Temporary(checked) => Ok(checked.length()),
    };
    // SAFETY: SQLite passes a valid output pointer.
    let told = length.map(|length| unsafe { *size = length.cast_signed() });
    code(told, ffi::SQLITE_IOERR_FSTAT)
}

/// Like [`os::lock`], whose released signature takes no trait object.
fn lock<T: ?Sized>(file: &Mutex<T>) -> MutexGuard<'_, T> {
    file.lock().unwrap_or_else(PoisonError::into_inner)
}
