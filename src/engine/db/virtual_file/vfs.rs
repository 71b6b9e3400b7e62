//! The VFS that opens virtual databases with the files of a draft.
//!
//! It passes other names through, because a connection may attach a real file or vacuum into one.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::borrow::Cow;
use std::ffi::{CStr, c_char, c_int};
use std::ptr;
use std::sync::Once;

use rusqlite::ffi;

use super::registry::{PREFIX, VirtualState};
use crate::engine::db::clock_reads;
use crate::engine::db::run::vfs;
use crate::engine::db::write::draft;

const NAME: &CStr = c"quorlite-virtual";

/// Returns the name to open a connection with.
pub(super) fn name() -> Cow<'static, str> {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: the default VFS is static, and is plain data that may be copied.
        let mut ours = unsafe { *vfs::default() };
        // The real files are new or immutable, so SQLite need not find a journal of theirs.
        vfs::without_named_files(&mut ours, draft::FILE_BYTES);
        (ours.pNext, ours.zName) = (ptr::null_mut(), NAME.as_ptr());
        ours.xOpen = Some(open);
        ours.xDelete = Some(remove);
        ours.xCurrentTimeInt64 = Some(clock_reads::current_time);
        // SAFETY: the structure is never freed. Registering only links a list.
        unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0) };
    });
    NAME.to_string_lossy()
}

/// Returns the name if it is that of a virtual database or of its journal.
///
/// # Safety
/// `name` must be null, or end with NUL and outlive the result.
unsafe fn virtual_name<'n>(name: *const c_char) -> Option<&'n str> {
    // SAFETY: the caller guarantees the text.
    let name = (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) })?;
    name.to_str().ok().filter(|name| name.starts_with(PREFIX))
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: these are SQLite's own arguments, with a file of the size that the VFS asks for. The
    // default VFS gets its own pointer.
    unsafe {
        let Some(own) = virtual_name(name) else {
            let default = vfs::default();
            let default_open = (*default).xOpen.expect("a VFS opens files");
            return default_open(default, name, file, flags, out_flags);
        };
        (*file).pMethods = ptr::null();
        if let Some(out) = out_flags.as_mut() {
            *out = flags;
        }
        let opened = VirtualState::find(own).and_then(|it| draft::open(&it.files(), file, flags));
        opened.unwrap_or(ffi::SQLITE_CANTOPEN)
    }
}

unsafe extern "C" fn remove(_: *mut ffi::sqlite3_vfs, name: *const c_char, syncs: c_int) -> c_int {
    // SAFETY: as above.
    unsafe {
        if virtual_name(name).is_some() {
            return ffi::SQLITE_OK;
        }
        let default = vfs::default();
        (*default).xDelete.expect("a VFS removes files")(default, name, syncs)
    }
}
