//! The VFS that records the checksum of each page that SQLite writes, and verifies each page that
//! it reads.
//!
//! SQLite itself does not notice a page that the disk has changed. This VFS lies below the
//! connections that use a node's files directly: the one that applies log entries, and those of
//! snapshots. It passes the files of other databases through.
//!
//! No page may enter the database without a checksum. Therefore SQLite is shown only the WAL frames
//! that have one, and the writing connection keeps its locks until it closes, so that other programs
//! can only read.

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use rusqlite::ffi;

use super::fault::{PageCorruption, note_disk_full};
use super::vfs;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::files::checksum::PageId;
use crate::engine::files::header::HEADER_BYTES;
use crate::engine::files::page_sums::{PageLocation, PageSums};
use crate::engine::files::wal;
use crate::engine::vfs_adapter::{
    FileFeatures, InnerFile, OpenRequest, OpenResult, ResultCode, Vfs, VfsFile, VfsHandle,
};

const NAME: &CStr = c"quorlite-checked";

/// With this property, SQLite reads parts of overflow pages (SQLite: c3ref/c_iocap_atomic).
const IOCAP_SUBPAGE_READ: c_int = 0x8000;

/// The page size in the database's header (SQLite: fileformat2.html, section 1.3.2).
const PAGE_SIZE_AT: usize = 16;

/// The first locks of the WAL index: for a write and for a checkpoint (SQLite: walformat.html).
const KEPT_LOCKS: c_int = 2;

/// The registered databases. If a path occurs twice, the later registration counts.
static CHECKED_DATABASES: Mutex<Vec<(PathBuf, PageSums)>> = Mutex::new(Vec::new());

thread_local! {
    /// The page that this thread overwrites as a whole, or 0. SQLite's `xRead` is not told why it
    /// reads a page, and the files of other threads' connections must still return that page.
    static OVERWRITTEN: Cell<u32> = const { Cell::new(0) };
}

/// Connections that open a database through this VFS are checked, until this is dropped.
pub(in crate::engine) struct ChecksumRegistration(PathBuf);

struct ChecksumVfs;

/// The main file or the WAL of a registered database.
struct ChecksummedFile {
    inner: InnerFile,
    sums: PageSums,
    is_wal: bool,
    may_write: bool,
    /// Whether the file holds the `KEPT_LOCKS`, which it keeps until the WAL index is unmapped.
    has_kept_locks: bool,
}

impl ChecksumRegistration {
    pub(in crate::engine) fn new(sums: &PageSums) -> Self {
        let path = canonical(sums.database());
        os::lock(&CHECKED_DATABASES).push((path.clone(), sums.clone()));
        Self(path)
    }
}

impl Drop for ChecksumRegistration {
    fn drop(&mut self) {
        let mut databases = os::lock(&CHECKED_DATABASES);
        let _oldest =
            databases.iter().position(|(path, _)| *path == self.0).map(|at| databases.remove(at));
    }
}

/// Runs `write`, which replaces a page. SQLite reads the old one first and gets zeros, because that
/// page may be damaged, and reading it would cost a seek. If `write` fails, the caller must make
/// SQLite forget its cached pages.
pub(in crate::engine) fn overwriting<T>(page: u32, write: impl FnOnce() -> T) -> T {
    OVERWRITTEN.set(page);
    let result = write();
    OVERWRITTEN.set(0);
    result
}

/// Returns the name to open a connection with.
pub(in crate::engine) fn name() -> &'static CStr {
    vfs();
    NAME
}

/// Returns the VFS, and registers it at the first call.
pub(super) fn vfs() -> VfsHandle {
    static REGISTERED: OnceLock<VfsHandle> = OnceLock::new();
    *REGISTERED.get_or_init(|| vfs::default().register_above(NAME, &ChecksumVfs))
}

/// Resolves symbolic links, even if the file itself does not exist yet.
fn canonical(path: &Path) -> PathBuf {
    let in_directory = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    fs::canonicalize(path).ok().or_else(in_directory).unwrap_or_else(|| path.to_owned())
}

/// Returns the result code for a page that could not be read.
pub(in crate::engine) fn read_error_code(error: &std::io::Error) -> ResultCode {
    // A damaged page is not reported as an I/O error, because SQLite would end the transaction.
    if PageCorruption::is(error) { ffi::SQLITE_CORRUPT } else { ffi::SQLITE_IOERR_READ }
}

impl Vfs for ChecksumVfs {
    fn open(&self, _: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        let inner = vfs::default().open(request)?;
        let sums = request.database_path().map(canonical).and_then(|database| {
            let databases = os::lock(&CHECKED_DATABASES);
            databases.iter().rfind(|(path, _)| *path == database).map(|(_, sums)| sums.clone())
        });
        let Some(sums) = sums else { return Ok(Box::new(inner)) };
        Ok(Box::new(ChecksummedFile {
            inner,
            sums,
            is_wal: request.has(ffi::SQLITE_OPEN_WAL),
            may_write: request.has(ffi::SQLITE_OPEN_READWRITE),
            has_kept_locks: false,
        }))
    }
}

impl VfsFile for ChecksummedFile {
    fn inner(&mut self) -> Option<&mut InnerFile> {
        Some(&mut self.inner)
    }

    fn features(&mut self) -> FileFeatures {
        // A memory-mapped page would not be verified.
        FileFeatures { has_fetch: false, ..self.inner.features() }
    }

    fn read(&mut self, into: &mut [u8], offset: u64) -> ResultCode {
        let (location, overwritten) = (self.location(offset, into.len()), OVERWRITTEN.get());
        let is_overwritten = |id: Option<PageId>| id.is_some_and(|id| id.page == overwritten);
        if overwritten > 1
            && location.is_some_and(|location| self.sums.at(location).is_ok_and(is_overwritten))
        {
            into.fill(0);
            return ffi::SQLITE_OK;
        }
        let code = self.inner.read(into, offset);
        match code {
            // A short read has filled the rest with zeros.
            ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ => {}
            // A bad sector is treated like a page with a wrong checksum.
            ffi::SQLITE_IOERR_CORRUPTFS => into.fill(0),
            _ => return code,
        }
        let Some(location) = location else {
            // SQLite takes the page size from a read of the header alone, which has no checksum.
            // With a wrong size, no later read would be aligned to a page, and none would be verified.
            if !self.is_wal
                && offset == 0
                && code != ffi::SQLITE_IOERR_SHORT_READ
                && into.len() == HEADER_BYTES
            {
                // The header stores the size in two bytes, and 65,536 as 1.
                let [_, high, middle, _] = self.sums.page_bytes().to_be_bytes();
                into[PAGE_SIZE_AT..PAGE_SIZE_AT + 2].copy_from_slice(&[middle, high]);
                return ffi::SQLITE_OK;
            }
            return code;
        };
        let result = self.sums.check(location, into);
        result.map_or_else(|error| read_error_code(&error), |()| ffi::SQLITE_OK)
    }

    fn write(&mut self, bytes: &[u8], offset: u64) -> ResultCode {
        match self.record_write(offset, bytes) {
            Ok(()) => self.inner.write(bytes, offset),
            Err(error) if os::is_no_room(&error) => {
                note_disk_full();
                ffi::SQLITE_FULL
            }
            Err(_) => ffi::SQLITE_IOERR_WRITE,
        }
    }

    fn truncate(&mut self, length: u64) -> ResultCode {
        if self.is_wal && length == 0 {
            self.sums.record_wal_restart([0; 8]);
        }
        self.inner.truncate(length)
    }

    fn size(&mut self) -> Result<u64, ResultCode> {
        let size = self.inner.size()?;
        Ok(if self.is_wal { size.min(self.sums.wal_bytes()) } else { size })
    }

    fn lock_index(&mut self, first: c_int, count: c_int, flags: c_int) -> ResultCode {
        if !self.may_write {
            return self.inner.lock_index(first, count, flags);
        }
        if !self.has_kept_locks {
            let exclusive = ffi::SQLITE_SHM_LOCK | ffi::SQLITE_SHM_EXCLUSIVE;
            match self.inner.lock_index(0, KEPT_LOCKS, exclusive) {
                ffi::SQLITE_OK => self.has_kept_locks = true,
                code => return code,
            }
        }
        let (start, end) = (first.max(KEPT_LOCKS), first + count);
        if start < end { self.inner.lock_index(start, end - start, flags) } else { ffi::SQLITE_OK }
    }

    fn unmap_index(&mut self, deletes: c_int) -> ResultCode {
        if std::mem::take(&mut self.has_kept_locks) {
            let unlock = ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE;
            self.inner.lock_index(0, KEPT_LOCKS, unlock);
        }
        self.inner.unmap_index(deletes)
    }

    fn device_characteristics(&mut self) -> c_int {
        self.inner.device_characteristics() & !IOCAP_SUBPAGE_READ
    }
}

impl ChecksummedFile {
    /// Returns the location of the page in this range of the file, if the range is exactly one page.
    fn location(&self, at: u64, length: usize) -> Option<PageLocation> {
        let page_bytes = self.sums.page_bytes();
        let location = if self.is_wal {
            PageLocation::Frame(wal::frame_at(page_bytes, at)?)
        } else {
            PageLocation::Main(u32::try_from(at / u64::from(page_bytes) + 1).ok()?)
        };
        (length == page_bytes as usize && self.sums.offset(location) == at).then_some(location)
    }

    /// Updates the checksums for a write. SQLite writes the WAL's header, each frame's header and
    /// each page with a separate call.
    fn record_write(&self, at: u64, bytes: &[u8]) -> std::io::Result<()> {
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
