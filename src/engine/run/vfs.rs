//! The VFS of write connections, which adds a frozen clock and tracks the writes.
//!
//! SQLite gets the time for `datetime('now')` and `CURRENT_TIMESTAMP` from the VFS, also in
//! defaults and triggers. This VFS returns the timestamp of the request, and must never read a real
//! clock, so that the result is the same whenever the request is run.
//!
//! It records full-disk errors, because SQLite uses the same result code for exhausted row ids, and
//! it counts the bytes written to each kind of file. For the connection that runs client SQL, it
//! replaces the database file by the draft, the leader's copy-on-write overlay.

use std::ffi::{CStr, CString, c_int};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rusqlite::ffi;

use super::fault::note_disk_full;
use super::sliced_checkpoint::{self, FrameRead};
use super::{checksum_vfs, meanwhile};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::vfs_adapter::{
    FileControl, InnerFile, OpenRequest, OpenResult, ResultCode, Vfs, VfsFile, VfsHandle,
};
use crate::engine::write::draft;

/// The Unix epoch in Julian-day milliseconds, the unit of SQLite's clock.
const JULIAN_EPOCH_MILLISECONDS: i64 = 210_866_760_000_000;

/// A registered VFS. It is never freed, so a connection cannot outlive it, and [`WriterVfs`] only
/// borrows one.
struct VfsState {
    /// The time at which the clock is frozen.
    unix_milliseconds: AtomicI64,
    name: CString,
    /// Whether the database is a draft, which is not on the disk.
    is_for_drafts: bool,
    /// The draft that is served as the database, if any.
    files: Mutex<Option<draft::PagedFiles>>,
}

/// The registered VFSes that are not borrowed. Reusing them bounds their number by that of the
/// write connections that are open at the same time.
static UNUSED: Mutex<Vec<&'static VfsState>> = Mutex::new(Vec::new());

impl VfsState {
    fn register(is_for_drafts: bool) -> &'static Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = CString::new(format!("quorlite-{number}")).expect("digits hold no NUL");
        let (unix_milliseconds, files) = Default::default();
        let state: &Self =
            Box::leak(Box::new(Self { unix_milliseconds, name, is_for_drafts, files }));
        checksum_vfs::vfs().register_above(&state.name, state);
        state
    }
}

impl Vfs for VfsState {
    fn open(&self, below: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        let drafted = os::lock(&self.files).as_ref().and_then(|files| draft::open(files, request));
        if let Some(file) = drafted {
            return Ok(file);
        }
        let counter = if request.has(ffi::SQLITE_OPEN_MAIN_DB) {
            Stat::WrittenCheckpoint
        } else if request.has(ffi::SQLITE_OPEN_WAL) {
            Stat::WrittenWal
        } else {
            Stat::WrittenTemporary
        };
        Ok(Box::new(TrackedFile { inner: below.open(request)?, counter }))
    }

    fn delete(&self, below: VfsHandle, name: &CStr, syncs_directory: c_int) -> ResultCode {
        if self.is_for_drafts { ffi::SQLITE_OK } else { below.delete(name, syncs_directory) }
    }

    fn access(&self, below: VfsHandle, name: &CStr, kind: c_int) -> Result<bool, ResultCode> {
        if self.is_for_drafts { Ok(false) } else { below.access(name, kind) }
    }

    fn current_time(&self, _: VfsHandle) -> Result<i64, ResultCode> {
        Ok(julian_milliseconds(self.unix_milliseconds.load(Ordering::Relaxed)))
    }
}

/// A VFS with a private clock. Once it is dropped, another connection may get that clock.
pub(in crate::engine) struct WriterVfs(&'static VfsState);

impl WriterVfs {
    /// Returns a VFS for files on the disk.
    pub(in crate::engine) fn new() -> Self {
        Self::serving(None)
    }

    /// With `files`, the VFS serves that draft as its database.
    pub(super) fn serving(files: Option<draft::PagedFiles>) -> Self {
        let is_for_drafts = files.is_some();
        let mut unused = os::lock(&UNUSED);
        let position = unused.iter().position(|state| state.is_for_drafts == is_for_drafts);
        let reused = position.map(|position| unused.swap_remove(position));
        drop(unused);
        let vfs = Self(reused.unwrap_or_else(|| VfsState::register(is_for_drafts)));
        *os::lock(&vfs.0.files) = files;
        vfs.set_time(0);
        vfs
    }

    /// Returns the name to open a connection with.
    pub(super) fn name(&self) -> &CStr {
        &self.0.name
    }

    /// Freezes the clock at the given time.
    pub(in crate::engine) fn set_time(&self, unix_milliseconds: i64) {
        self.0.unix_milliseconds.store(unix_milliseconds, Ordering::Relaxed);
    }
}

impl Drop for WriterVfs {
    fn drop(&mut self) {
        *os::lock(&self.0.files) = None;
        os::lock(&UNUSED).push(self.0);
    }
}

/// Returns the default VFS. It changes once, when `temporary_vfs` is registered, so a VFS that
/// passes temporary files on must ask again for each file.
pub(in crate::engine) fn default() -> VfsHandle {
    super::watched_vfs::register();
    VfsHandle::current_default()
}

/// Converts a Unix time to the unit of SQLite's clock.
pub(in crate::engine) const fn julian_milliseconds(unix_milliseconds: i64) -> i64 {
    JULIAN_EPOCH_MILLISECONDS.saturating_add(unix_milliseconds)
}

fn note_if_full(code: ResultCode) -> ResultCode {
    if code == ffi::SQLITE_FULL {
        note_disk_full();
    }
    code
}

/// A file of a write connection, other than the draft and its journal.
struct TrackedFile {
    inner: InnerFile,
    /// The counter of written bytes, which also identifies the kind of file.
    counter: Stat,
}

impl TrackedFile {
    /// Maps an exceeded quota or file size limit in the last call to `SQLITE_FULL`. SQLite reports
    /// these as I/O errors (os_unix.c, `unixWrite`).
    fn map_disk_full(&mut self, code: ResultCode) -> ResultCode {
        let is_full = |errno| os::is_no_room(&io::Error::from_raw_os_error(errno));
        if code & 0xff == ffi::SQLITE_IOERR && self.inner.last_errno().is_some_and(is_full) {
            return note_if_full(ffi::SQLITE_FULL);
        }
        note_if_full(code)
    }
}

impl VfsFile for TrackedFile {
    fn inner(&mut self) -> Option<&mut InnerFile> {
        Some(&mut self.inner)
    }

    fn read(&mut self, into: &mut [u8], offset: u64) -> ResultCode {
        if self.counter != Stat::WrittenWal {
            return self.inner.read(into, offset);
        }
        match sliced_checkpoint::before_read(offset, into.len()) {
            FrameRead::Skipped => ffi::SQLITE_OK,
            FrameRead::Refused => ffi::SQLITE_BUSY,
            FrameRead::Allowed => self.inner.read(into, offset),
        }
    }

    fn write(&mut self, bytes: &[u8], offset: u64) -> ResultCode {
        if sliced_checkpoint::skips_write() {
            return ffi::SQLITE_OK;
        }
        #[cfg(test)]
        if let Some(code) = failure() {
            return code;
        }
        meanwhile::run();
        stats::add(self.counter, bytes.len() as u64);
        let code = self.inner.write(bytes, offset);
        self.map_disk_full(code)
    }

    fn truncate(&mut self, length: u64) -> ResultCode {
        let code = self.inner.truncate(length);
        self.map_disk_full(code)
    }

    fn control(&mut self, request: &FileControl) -> ResultCode {
        let opcode = request.opcode();
        if self.counter == Stat::WrittenCheckpoint
            && matches!(opcode, ffi::SQLITE_FCNTL_CKPT_START | ffi::SQLITE_FCNTL_CKPT_DONE)
        {
            sliced_checkpoint::set_copying(opcode == ffi::SQLITE_FCNTL_CKPT_START);
        }
        self.inner.control(request)
    }
}

#[cfg(test)]
pub(in crate::engine) use tests::{fail_after, failure};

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
    pub(in crate::engine) fn fail_after(writes: u64, code: c_int) {
        FAILURE.set((writes, code));
    }

    /// Returns the injected error for this write, if any.
    pub(in crate::engine) fn failure() -> Option<c_int> {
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
