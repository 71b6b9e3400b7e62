//! The lowest of our VFSes, which lets the node notice a disk that hangs.
//!
//! `os::fs` records the start of each call on the data directory, so that another thread can see
//! when a call takes too long. SQLite makes its own system calls, so this VFS records those in the
//! same way. It wraps only the methods that may wait for the disk, and SQLite's own VFS still does
//! the work.

use std::ffi::{CStr, c_int};
use std::sync::Once;

use rusqlite::ffi;

use super::mapped_files;
use crate::common::os::fs::{self, Watch};
use crate::engine::vfs_adapter::{
    Address, FileControl, InnerFile, OpenRequest, OpenResult, ResultCode, Vfs, VfsFile, VfsHandle,
    as_path,
};

const NAME: &CStr = c"quorlite-watched";

const WATCH: Watch = Watch::DataDirectory;

struct WatchedVfs;

/// A file in the data directory.
struct WatchedFile(InnerFile);

/// Makes this SQLite's default VFS, at the first call.
pub(super) fn register() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        mapped_files::register();
        VfsHandle::current_default().register_default(NAME, &WatchedVfs);
    });
}

/// Returns how calls on the file are watched. Files outside the data directory are not.
fn watch_for(name: &CStr) -> Watch {
    Watch::for_path(as_path(name))
}

impl Vfs for WatchedVfs {
    fn open(&self, below: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        let name = request.name().unwrap_or_default();
        let watch = watch_for(name);
        fs::confirm_directory(as_path(name));
        let file = watch.call(|| below.open(request))?;
        Ok(if watch == WATCH { Box::new(WatchedFile(file)) } else { Box::new(file) })
    }

    fn delete(&self, below: VfsHandle, name: &CStr, syncs_directory: c_int) -> ResultCode {
        let watch = watch_for(name);
        fs::confirm_directory(as_path(name));
        watch.call(|| below.delete(name, syncs_directory))
    }

    fn access(&self, below: VfsHandle, name: &CStr, kind: c_int) -> Result<bool, ResultCode> {
        watch_for(name).call(|| below.access(name, kind))
    }

    fn full_pathname(&self, below: VfsHandle, name: &CStr, into: &mut [u8]) -> ResultCode {
        watch_for(name).call(|| below.full_pathname(name, into))
    }
}

impl VfsFile for WatchedFile {
    fn inner(&mut self) -> Option<&mut InnerFile> {
        Some(&mut self.0)
    }

    fn close(&mut self) -> ResultCode {
        WATCH.call(|| self.0.close())
    }

    fn read(&mut self, into: &mut [u8], offset: u64) -> ResultCode {
        WATCH.call(|| self.0.read(into, offset))
    }

    fn write(&mut self, bytes: &[u8], offset: u64) -> ResultCode {
        WATCH.call(|| self.0.write(bytes, offset))
    }

    fn truncate(&mut self, length: u64) -> ResultCode {
        WATCH.call(|| self.0.truncate(length))
    }

    fn sync(&mut self, flags: c_int) -> ResultCode {
        WATCH.sync(|| self.0.sync(flags))
    }

    fn size(&mut self) -> Result<u64, ResultCode> {
        WATCH.call(|| self.0.size())
    }

    fn control(&mut self, request: &FileControl) -> ResultCode {
        WATCH.call(|| self.0.control(request))
    }

    fn map_index(&mut self, block: c_int, bytes: c_int, extends: c_int) -> (ResultCode, Address) {
        // SQLite opens and deletes the file of the WAL index by its path, without calling the VFS.
        if block == 0 {
            fs::confirm_all_directories();
        }
        match WATCH.call(|| self.0.map_index(block, bytes, extends)) {
            (ffi::SQLITE_IOERR_SHMMAP, address) if mapped_files::lacked_space() => {
                (ffi::SQLITE_IOERR_SHMSIZE, address)
            }
            mapped => mapped,
        }
    }

    fn unmap_index(&mut self, deletes: c_int) -> ResultCode {
        if deletes != 0 {
            fs::confirm_all_directories();
        }
        WATCH.call(|| self.0.unmap_index(deletes))
    }
}
