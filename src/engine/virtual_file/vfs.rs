//! The VFS that opens virtual databases, such as a historical state, which exist in no file.
//!
//! A virtual database is found by its name in `registry`. Other names go to the default VFS,
//! because a connection may attach a real file or vacuum into one.

use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::sync::Once;

use rusqlite::ffi;

use super::registry::{PREFIX, VirtualState};
use crate::engine::run::vfs;
use crate::engine::vfs_adapter::{OpenRequest, OpenResult, ResultCode, Vfs, VfsHandle};
use crate::engine::write::draft;

const NAME: &CStr = c"quorlite-virtual";

struct VirtualVfs;

/// Returns the name to open a connection with.
pub(super) fn name() -> Cow<'static, str> {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        vfs::default().register_above(NAME, &VirtualVfs);
    });
    NAME.to_string_lossy()
}

/// Returns the name if it belongs to a virtual database or to its journal.
fn virtual_name(name: &CStr) -> Option<&str> {
    name.to_str().ok().filter(|name| name.starts_with(PREFIX))
}

impl Vfs for VirtualVfs {
    fn open(&self, _: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        let Some(name) = request.name().and_then(virtual_name) else {
            return Ok(Box::new(vfs::default().open(request)?));
        };
        let file = VirtualState::find(name).and_then(|state| draft::open(&state.files(), request));
        file.ok_or(ffi::SQLITE_CANTOPEN)
    }

    fn delete(&self, _: VfsHandle, name: &CStr, syncs_directory: c_int) -> ResultCode {
        if virtual_name(name).is_some() {
            return ffi::SQLITE_OK;
        }
        vfs::default().delete(name, syncs_directory)
    }

    /// The real files are new or immutable, so SQLite does not need to find a journal for them.
    fn access(&self, _: VfsHandle, _: &CStr, _: c_int) -> Result<bool, ResultCode> {
        Ok(false)
    }
}
