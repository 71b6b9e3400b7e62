//! The default VFS of the server. It gives SQLite's temporary files checksums.
//!
//! Those are sorts, temporary tables, statement journals and the copy of a VACUUM. All our other
//! VFSes pass them on to this one. It also serves the temporary databases of [`create`].

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::ffi::{CStr, OsStr, c_int};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Mutex, Once};
use std::{env, io, ptr};

use rusqlite::ffi;

use super::run::vfs;
use super::write::draft;
use crate::common::os;
use crate::replication::storage::checked_file::CheckedFile;

const NAME: &CStr = c"quorlite-temporary";

/// The VFS that opens all other files.
static BELOW: AtomicPtr<ffi::sqlite3_vfs> = AtomicPtr::new(ptr::null_mut());

static FOLDER: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Makes `folder` the place for temporary files, unless the environment names one. SQLite's default,
/// `/var/tmp`, is often small, in memory or read-only.
pub(crate) fn keep_files_in(folder: &Path) {
    *os::lock(&FOLDER) = Some(folder.to_owned());
    register();
}

/// Creates a file that SQLite writes and reads with checksums, as long as the result exists. It has
/// no locks and no WAL.
pub(crate) fn create(path: &Path) -> io::Result<CheckedFile> {
    register();
    CheckedFile::create(path)
}

fn register() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        let below = vfs::default();
        BELOW.store(below, Ordering::SeqCst);
        // SAFETY: the default VFS is static, and is plain data that may be copied.
        let mut ours = unsafe { *below };
        let has_room = ours.szOsFile.unsigned_abs() as usize >= draft::FILE_BYTES;
        assert!(has_room, "other VFSes may have copied the size of a file");
        (ours.pNext, ours.zName) = (ptr::null_mut(), NAME.as_ptr());
        ours.xOpen = Some(open);
        // SAFETY: the structure is never freed. Registering only links a list.
        unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 1) };
    });
}

/// Like SQLite, this skips folders that cannot be used, but not one that is full.
pub(super) fn unnamed() -> io::Result<CheckedFile> {
    let named = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os);
    let named = named.filter(|name| !name.is_empty()).map(PathBuf::from);
    let own = os::lock(&FOLDER).clone();
    for folder in named.chain(own).chain([PathBuf::from("/var/tmp")]) {
        match CheckedFile::unnamed(&folder) {
            Err(error) if !os::is_no_room(&error) => {}
            made => return made,
        }
    }
    CheckedFile::unnamed(Path::new("/tmp"))
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: these are SQLite's own arguments, and `register` has checked the size of the file.
    // The VFS below gets its own pointer.
    unsafe {
        let checked = if name.is_null() {
            Some(unnamed())
        } else {
            CheckedFile::find(Path::new(OsStr::from_bytes(CStr::from_ptr(name).to_bytes()))).map(Ok)
        };
        let Some(checked) = checked else {
            let below = BELOW.load(Ordering::SeqCst);
            return (*below).xOpen.expect("a VFS opens files")(below, name, file, flags, out_flags);
        };
        if let Some(out) = out_flags.as_mut() {
            *out = flags;
        }
        draft::open_temporary(checked, file)
    }
}
