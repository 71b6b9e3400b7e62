//! The VFS of read connections. It shows a version of the cache as a database with an empty WAL.
//!
//! Each connection has a WAL index of its own, in memory. A read transaction takes the latest
//! version with its read lock. If that is a new one, the index gets another header, as if another
//! connection had written. SQLite then locks once more and forgets the pages that it has cached.
//!
//! SQLite reads the pages that are in memory in place, as if the file were mapped.
//!
//! A snapshot's connection holds no version between two reads, because a flush moves its pages.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::{io, ptr};

use rusqlite::{Connection, OpenFlags, ffi};

use super::{CacheVersion, PinnedVersion, WriteBackCache};
use crate::engine::db::files::resident::PageArena;
use crate::engine::db::files::wal_index::{self, BLOCK_BYTES};
use crate::engine::db::run::data_version::DataVersion;
use crate::engine::db::run::{checksum_vfs, raw, vfs};

const NAME: &CStr = c"quorlite-cache";

/// The flag of a leaf in a page's first byte (SQLite: fileformat2.html, section 1.6).
const LEAF: u8 = 8;

/// A search reads too little of a larger page.
const PREFETCHED_BYTES_MAX: usize = 4096;

/// A cache, the pinned version that it belongs to, if any, and the connection's `data_version`.
type ShownCache = (WriteBackCache, Option<Arc<PinnedVersion>>, Arc<DataVersion>);

thread_local! {
    /// The cache for the connection that this thread is opening.
    static OPENING: Cell<Option<ShownCache>> = const { Cell::new(None) };
}

/// The state of a connection's database file.
struct ReaderState {
    cache: WriteBackCache,
    pinned: Option<Arc<PinnedVersion>>,
    data_version: Arc<DataVersion>,
    /// Set during a read transaction.
    version: Option<CacheVersion>,
    /// The version that the index stands for.
    number: u64,
    /// Whether SQLite is about to lock again, because the header has changed.
    is_retrying: bool,
    /// The first block of the index, of which only the start is ever touched.
    index: *mut u8,
    /// Set with the version.
    arena: Option<Arc<PageArena>>,
    /// How many pages SQLite has the address of. It gives all back before it ends a transaction.
    fetched: usize,
}

/// An open file. SQLite's struct comes first, so a pointer can be cast between the two.
#[repr(C)]
struct CacheFile {
    base: ffi::sqlite3_file,
    /// Null for the WAL.
    reader_state: *mut ReaderState,
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 3,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xFileSize: Some(size),
    xShmMap: Some(map_index),
    xShmLock: Some(lock_index),
    xShmBarrier: Some(barrier),
    xShmUnmap: Some(vfs::do_nothing),
    xFetch: Some(fetch),
    xUnfetch: Some(unfetch),
    ..vfs::UNSHARED
};

/// Opens a connection on the cache of the database at `path`.
pub(in crate::engine::db) fn open_connection(
    cache: &WriteBackCache,
    path: &Path,
    flags: OpenFlags,
) -> rusqlite::Result<Connection> {
    open_with_data_version(cache, path, flags, &Arc::default())
}

/// Like `open_connection`. Each read transaction sets `data_version` for its snapshot.
pub(in crate::engine::db) fn open_with_data_version(
    cache: &WriteBackCache,
    path: &Path,
    flags: OpenFlags,
    data_version: &Arc<DataVersion>,
) -> rusqlite::Result<Connection> {
    let connection = connect((cache.clone(), None, Arc::clone(data_version)), path, flags)?;
    // Any size makes SQLite ask for the address of a page.
    connection.execute_batch("PRAGMA main.mmap_size=1").map(|()| connection)
}

/// Opens a connection that sees only this version.
pub(in crate::engine::db) fn open_pinned(
    pinned: &Arc<PinnedVersion>,
    flags: OpenFlags,
) -> rusqlite::Result<Connection> {
    let shown = (pinned.cache.clone(), Some(Arc::clone(pinned)), Arc::default());
    connect(shown, pinned.version().stored.sums().database(), flags)
}

fn connect(shown: ShownCache, path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    static REGISTERED: OnceLock<()> = OnceLock::new();
    REGISTERED.get_or_init(|| {
        // SAFETY: the default VFS is static, and is plain data that may be copied.
        let mut ours = unsafe { *vfs::default() };
        vfs::without_named_files(&mut ours, size_of::<CacheFile>());
        (ours.pNext, ours.zName) = (ptr::null_mut(), NAME.as_ptr());
        ours.xOpen = Some(open);
        ours.xCurrentTimeInt64 = Some(raw::time_of_query);
        // SAFETY: the structure is never freed. Registering only links a list.
        unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0) };
    });
    OPENING.set(Some(shown));
    let opened = Connection::open_with_flags_and_vfs(path, flags, NAME);
    OPENING.set(None);
    opened
}

impl ReaderState {
    /// SQLite reads the database's header before it takes a lock.
    fn with_version<T>(&self, work: impl FnOnce(&CacheVersion) -> T) -> T {
        match &self.version {
            Some(version) => work(version),
            None => work(&self.cache.version()),
        }
    }

    fn read(&self, into: &mut [u8], mut at: u64) -> io::Result<()> {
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

    fn end(&mut self) {
        let held = (self.version.take(), self.arena.take());
        if self.fetched > 0 {
            // It would be a defect of SQLite's. A leak is better than a read of freed memory.
            std::mem::forget(held);
        }
    }

    fn write_header(&mut self) {
        let header = wal_index::empty_header(self.number);
        // SAFETY: the block is allocated and much larger, and SQLite does not read it meanwhile.
        unsafe { ptr::write_unaligned(self.index.cast(), header) };
    }
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let reader_state = if flags & ffi::SQLITE_OPEN_WAL != 0 {
        ptr::null_mut()
    } else if let Some((cache, pinned, data_version)) = OPENING.take() {
        let index = ptr::null_mut();
        Box::into_raw(Box::new(ReaderState {
            cache,
            pinned,
            data_version,
            version: None,
            number: 0,
            is_retrying: false,
            index,
            arena: None,
            fetched: 0,
        }))
    } else {
        // SAFETY: these are SQLite's own arguments, and the default VFS gets its own pointer.
        return unsafe {
            let default = vfs::default();
            (*default).xOpen.expect("a VFS opens files")(default, name, file, flags, out_flags)
        };
    };
    let base = ffi::sqlite3_file { pMethods: &raw const METHODS };
    // SAFETY: SQLite has allocated the size that the VFS asks for. The flags are valid or null.
    unsafe {
        ptr::write(file.cast::<CacheFile>(), CacheFile { base, reader_state });
        if let Some(out) = out_flags.as_mut() {
            *out = flags;
        }
    }
    ffi::SQLITE_OK
}

/// Returns the state of a database file, or `None` for the WAL.
///
/// # Safety
/// `file` must come from `open`, still be open, and be used by one thread at a time.
unsafe fn reader_state<'a>(file: *mut ffi::sqlite3_file) -> Option<&'a mut ReaderState> {
    // SAFETY: the caller guarantees an open file and exclusive access.
    unsafe { (*file.cast::<CacheFile>()).reader_state.as_mut() }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once, and uses neither it nor its index afterwards.
    unsafe {
        if let Some(shown) = reader_state(file) {
            libc::free(Box::from_raw(shown).index.cast());
        }
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    at: ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes an open file and a writable buffer of `length` bytes.
    let (shown, into) = unsafe { (reader_state(file), vfs::zeroed(into, length)) };
    match shown.map(|shown| shown.read(into, at.cast_unsigned())) {
        Some(Ok(())) => ffi::SQLITE_OK,
        Some(Err(error)) => checksum_vfs::code_of(&error),
        None => ffi::SQLITE_IOERR_SHORT_READ,
    }
}

/// A null address makes SQLite read the page.
unsafe extern "C" fn fetch(
    file: *mut ffi::sqlite3_file,
    at: ffi::sqlite3_int64,
    length: c_int,
    address: *mut *mut c_void,
) -> c_int {
    // SAFETY: SQLite passes an open file.
    let found = unsafe { reader_state(file) }.and_then(|shown| {
        let number = u32::try_from(at.checked_div(length.into())? + 1).ok()?;
        let fits = |version: &&CacheVersion| version.page_bytes() == length.unsigned_abs() as usize;
        let version = shown.version.as_ref().filter(fits)?;
        version.fetch(number, shown.arena.as_deref()).inspect(|page| {
            shown.fetched += 1;
            // SAFETY: the version or the arena keeps the page.
            prefetch(unsafe { std::slice::from_raw_parts(*page, version.page_bytes()) });
        })
    });
    // SAFETY: the output pointer is valid. SQLite never writes to a mapped page.
    unsafe { *address = found.unwrap_or_default().cast_mut().cast() };
    ffi::SQLITE_OK
}

/// Loads all of a leaf into the processor's cache at once. A search would wait for cell after cell.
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

unsafe extern "C" fn unfetch(
    file: *mut ffi::sqlite3_file,
    _: ffi::sqlite3_int64,
    address: *mut c_void,
) -> c_int {
    // SAFETY: SQLite passes an open file.
    if let Some(shown) = unsafe { reader_state(file) }
        && !address.is_null()
    {
        shown.fetched -= 1;
        if let Some(arena) = &shown.arena {
            // SAFETY: SQLite gives back an address from `fetch`, once.
            unsafe { arena.unpin(address.cast()) };
        }
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn write(
    _: *mut ffi::sqlite3_file,
    _: *const c_void,
    _: c_int,
    _: ffi::sqlite3_int64,
) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn truncate(_: *mut ffi::sqlite3_file, _: ffi::sqlite3_int64) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn size(file: *mut ffi::sqlite3_file, size: *mut ffi::sqlite3_int64) -> c_int {
    let bytes = |version: &CacheVersion| u64::from(version.pages) * version.page_bytes() as u64;
    // SAFETY: SQLite passes an open file and a valid output pointer.
    unsafe {
        *size = reader_state(file).map_or(0, |shown| shown.with_version(bytes)).cast_signed();
    };
    ffi::SQLITE_OK
}

unsafe extern "C" fn map_index(
    file: *mut ffi::sqlite3_file,
    block: c_int,
    _: c_int,
    _: c_int,
    address: *mut *mut c_void,
) -> c_int {
    // SAFETY: SQLite passes an open file.
    let Some(shown) = (unsafe { reader_state(file) }) else { return ffi::SQLITE_IOERR_SHMMAP };
    if block != 0 {
        return ffi::SQLITE_IOERR_SHMMAP;
    }
    if shown.index.is_null() {
        // SAFETY: `close` frees the block. SQLite needs zeros behind the header.
        shown.index = unsafe { libc::calloc(1, BLOCK_BYTES) }.cast();
        if shown.index.is_null() {
            return ffi::SQLITE_NOMEM;
        }
        shown.write_header();
    }
    // SAFETY: SQLite passes a valid output pointer.
    unsafe { *address = shown.index.cast() };
    ffi::SQLITE_OK
}

/// With an empty WAL, a read transaction holds one shared lock. SQLite has mapped the index by
/// then.
unsafe extern "C" fn lock_index(
    file: *mut ffi::sqlite3_file,
    _: c_int,
    _: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: SQLite passes an open file.
    let Some(shown) = (unsafe { reader_state(file) }) else { return ffi::SQLITE_READONLY };
    if flags & ffi::SQLITE_SHM_SHARED == 0 {
        return ffi::SQLITE_READONLY;
    }
    if flags & ffi::SQLITE_SHM_LOCK != 0 {
        shown.begin();
    } else if !shown.is_retrying {
        shown.end();
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn barrier(_: *mut ffi::sqlite3_file) {}
