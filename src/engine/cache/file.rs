//! The VFS of read connections, which shows them the pages in the write-back cache.
//!
//! Committed pages stay in the cache for a while before they reach the database files, so a reader
//! cannot use those files directly. This VFS presents one version of the cache, together with the
//! files below it, as a database in WAL mode whose WAL is empty.
//!
//! Each connection has a private WAL index in memory. A read transaction takes the latest version
//! of the cache when it takes its read lock. If that version is new, the index gets a different
//! header, as if another connection had written. SQLite then locks again and discards the pages
//! that it has cached.
//!
//! SQLite reads the pages that are in memory in place, as if the file were memory-mapped.
//!
//! The connection of a snapshot holds no version between two reads, because a flush of the cache
//! moves the snapshot's pages.

#![allow(unsafe_code, reason = "SQLite gets the addresses of pages and of the WAL index")]

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::path::Path;
use std::sync::{Arc, Once};
use std::{io, ptr};

use rusqlite::{Connection, OpenFlags, ffi};

use super::{CacheVersion, PinnedVersion, WriteBackCache};
use crate::engine::files::resident::PageArena;
use crate::engine::files::wal_index::{self, BLOCK_BYTES};
use crate::engine::query::clock;
use crate::engine::run::data_version::DataVersion;
use crate::engine::run::{checksum_vfs, vfs};
use crate::engine::vfs_adapter::{
    Address, FileFeatures, OpenRequest, OpenResult, ResultCode, Vfs, VfsFile, VfsHandle,
};

const NAME: &CStr = c"quorlite-cache";

/// The flag of a leaf in a page's first byte (SQLite: fileformat2.html, section 1.6).
const LEAF: u8 = 8;

/// Larger pages are not prefetched, because a search reads only a small part of them.
const PREFETCHED_BYTES_MAX: usize = 4096;

/// A cache, the pinned version that it belongs to, if any, and the connection's `data_version`.
type CacheView = (WriteBackCache, Option<Arc<PinnedVersion>>, Arc<DataVersion>);

thread_local! {
    /// The cache for the connection that this thread is opening. All these connections share one
    /// VFS, and SQLite's `xOpen` gets only a file name and flags.
    static OPENING: Cell<Option<CacheView>> = const { Cell::new(None) };
}

/// The state of a connection's database file.
struct ReaderState {
    cache: WriteBackCache,
    /// Set if the connection belongs to a snapshot, and therefore always sees the same contents.
    pinned: Option<Arc<PinnedVersion>>,
    data_version: Arc<DataVersion>,
    /// Set during a read transaction.
    version: Option<CacheVersion>,
    /// The number of the cache version that the index's header describes.
    number: u64,
    /// Whether SQLite is about to lock again, because the header has changed.
    is_retrying: bool,
    /// The first block of the index, of which only the start is ever touched.
    index: *mut u8,
    /// The memory of frequently read pages. It is set together with `version`.
    arena: Option<Arc<PageArena>>,
    /// How many pages SQLite has the address of. It returns all of them before it ends a transaction.
    fetched: usize,
}

/// The WAL that SQLite expects next to the database.
struct EmptyWal;

impl VfsFile for EmptyWal {}

struct CacheVfs;

/// Opens a connection on the cache of the database at `path`.
pub(in crate::engine) fn open_connection(
    cache: &WriteBackCache,
    path: &Path,
    flags: OpenFlags,
) -> rusqlite::Result<Connection> {
    open_with_data_version(cache, path, flags, &Arc::default())
}

/// Like `open_connection`. Each read transaction sets `data_version` for its snapshot.
pub(in crate::engine) fn open_with_data_version(
    cache: &WriteBackCache,
    path: &Path,
    flags: OpenFlags,
    data_version: &Arc<DataVersion>,
) -> rusqlite::Result<Connection> {
    let connection = connect((cache.clone(), None, Arc::clone(data_version)), path, flags)?;
    // Any size above zero makes SQLite call `fetch`.
    connection.execute_batch("PRAGMA main.mmap_size=1").map(|()| connection)
}

/// Opens a connection that sees only this version.
pub(in crate::engine) fn open_pinned(
    pinned: &Arc<PinnedVersion>,
    flags: OpenFlags,
) -> rusqlite::Result<Connection> {
    let view = (pinned.cache.clone(), Some(Arc::clone(pinned)), Arc::default());
    connect(view, pinned.version().stored.sums().database(), flags)
}

fn connect(view: CacheView, path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        vfs::default().register_above(NAME, &CacheVfs);
    });
    OPENING.set(Some(view));
    let opened = Connection::open_with_flags_and_vfs(path, flags, NAME);
    OPENING.set(None);
    opened
}

impl ReaderState {
    /// Uses the latest version outside a transaction, because SQLite reads the database's header
    /// before it takes a lock.
    fn with_version<T>(&self, work: impl FnOnce(&CacheVersion) -> T) -> T {
        match &self.version {
            Some(version) => work(version),
            None => work(&self.cache.version()),
        }
    }

    fn read_pages(&self, into: &mut [u8], mut at: u64) -> io::Result<()> {
        self.with_version(|version| {
            let mut into = into;
            let page_bytes = version.page_bytes();
            while !into.is_empty() {
                let number = u32::try_from(at / page_bytes as u64 + 1).map_err(io::Error::other)?;
                let from = usize::try_from(at % page_bytes as u64).map_err(io::Error::other)?;
                let count = into.len().min(page_bytes - from);
                match &self.pinned {
                    None => version.read(number, from, &mut into[..count])?,
                    Some(pinned) if count == page_bytes => {
                        pinned.read(number, &mut into[..count])?;
                    }
                    Some(pinned) => {
                        let mut page = vec![0; page_bytes];
                        pinned.read(number, &mut page)?;
                        into[..count].copy_from_slice(&page[from..from + count]);
                    }
                }
                (into, at) = (&mut into[count..], at + count as u64);
            }
            Ok(())
        })
    }

    /// Begins a read transaction on the latest version of the cache. Does nothing for a snapshot,
    /// or when SQLite locks again after a change of the header.
    fn begin(&mut self) {
        if std::mem::take(&mut self.is_retrying) || self.pinned.is_some() {
            return;
        }
        self.end();
        let version = self.version.insert(self.cache.version());
        let number = version.number;
        self.data_version.set(version.last_change.cast_signed());
        self.arena = version.stored.sums().resident().arena();
        if number != self.number {
            (self.number, self.is_retrying) = (number, true);
            self.write_header();
        }
    }

    /// Ends a read transaction by releasing its version and the arena.
    fn end(&mut self) {
        let held = (self.version.take(), self.arena.take());
        if self.fetched > 0 {
            // This would be a bug in SQLite. A leak is better than a read of freed memory.
            std::mem::forget(held);
        }
    }

    fn write_header(&mut self) {
        let header = wal_index::empty_header(self.number);
        // SAFETY: the block is allocated and much larger, and SQLite does not read it meanwhile.
        unsafe { ptr::write_unaligned(self.index.cast(), header) };
    }
}

impl Vfs for CacheVfs {
    fn open(&self, _: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        if request.has(ffi::SQLITE_OPEN_WAL) {
            return Ok(Box::new(EmptyWal));
        }
        let Some((cache, pinned, data_version)) = OPENING.take() else {
            return Ok(Box::new(vfs::default().open(request)?));
        };
        Ok(Box::new(ReaderState {
            cache,
            pinned,
            data_version,
            version: None,
            number: 0,
            is_retrying: false,
            index: ptr::null_mut(),
            arena: None,
            fetched: 0,
        }))
    }

    fn delete(&self, _: VfsHandle, _: &CStr, _: c_int) -> ResultCode {
        ffi::SQLITE_OK
    }

    fn access(&self, _: VfsHandle, _: &CStr, _: c_int) -> Result<bool, ResultCode> {
        Ok(false)
    }

    fn current_time(&self, _: VfsHandle) -> Result<i64, ResultCode> {
        Ok(vfs::julian_milliseconds(clock::now()))
    }
}

impl VfsFile for ReaderState {
    fn features(&mut self) -> FileFeatures {
        FileFeatures { has_index: true, has_fetch: true }
    }

    fn read(&mut self, into: &mut [u8], offset: u64) -> ResultCode {
        let result = self.read_pages(into, offset);
        result.map_or_else(|error| checksum_vfs::read_error_code(&error), |()| ffi::SQLITE_OK)
    }

    fn size(&mut self) -> Result<u64, ResultCode> {
        Ok(self.with_version(|version| u64::from(version.pages) * version.page_bytes() as u64))
    }

    fn fetch(&mut self, offset: u64, bytes: c_int) -> (ResultCode, Address) {
        let bytes = bytes.unsigned_abs();
        let version =
            self.version.as_ref().filter(|version| version.page_bytes() == bytes as usize);
        let page = version.and_then(|version| {
            let number = u32::try_from(offset.checked_div(bytes.into())? + 1).ok()?;
            version.fetch(number, self.arena.as_deref())
        });
        let Some(page) = page else { return (ffi::SQLITE_OK, Address::NONE) };
        self.fetched += 1;
        // SAFETY: the version or the arena keeps the page, and SQLite never writes to a mapped page.
        unsafe {
            prefetch(std::slice::from_raw_parts(page, bytes as usize));
            (ffi::SQLITE_OK, Address::new(page.cast_mut().cast()))
        }
    }

    fn unfetch(&mut self, _: u64, address: Address) -> ResultCode {
        if !address.as_ptr().is_null() {
            self.fetched -= 1;
            if let Some(arena) = &self.arena {
                // SAFETY: SQLite returns each address from `fetch` exactly once.
                unsafe { arena.unpin(address.as_ptr().cast()) };
            }
        }
        ffi::SQLITE_OK
    }

    fn map_index(&mut self, block: c_int, _: c_int, _: c_int) -> (ResultCode, Address) {
        if block != 0 {
            return (ffi::SQLITE_IOERR_SHMMAP, Address::NONE);
        }
        if self.index.is_null() {
            // SAFETY: `drop` frees the block. SQLite needs zeros behind the header.
            self.index = unsafe { libc::calloc(1, BLOCK_BYTES) }.cast();
            if self.index.is_null() {
                return (ffi::SQLITE_NOMEM, Address::NONE);
            }
            self.write_header();
        }
        // SAFETY: the block exists until the file is closed.
        (ffi::SQLITE_OK, unsafe { Address::new(self.index.cast()) })
    }

    /// With an empty WAL, a read transaction holds one shared lock. SQLite has mapped the index
    /// before it takes that lock.
    fn lock_index(&mut self, _: c_int, _: c_int, flags: c_int) -> ResultCode {
        if flags & ffi::SQLITE_SHM_SHARED == 0 {
            return ffi::SQLITE_READONLY;
        }
        if flags & ffi::SQLITE_SHM_LOCK != 0 {
            self.begin();
        } else if !self.is_retrying {
            self.end();
        }
        ffi::SQLITE_OK
    }
}

impl Drop for ReaderState {
    fn drop(&mut self) {
        // SAFETY: the pointer is null or from `calloc`, and SQLite has closed the file.
        unsafe { libc::free(self.index.cast()) };
    }
}

/// Loads a whole leaf page into the processor's cache. A binary search in the page would otherwise
/// wait for memory at each cell.
fn prefetch(page: &[u8]) {
    if page.len() > PREFETCHED_BYTES_MAX || page[0] & LEAF == 0 {
        return;
    }
    for _line in page.as_chunks::<64>().0 {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: it is only a hint, and every such processor has it.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(_line.as_ptr().cast());
        }
    }
}
