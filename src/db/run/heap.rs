//! Process-wide settings of SQLite: its heap draws from the memory budget.

#![allow(unsafe_code, reason = "rusqlite has no wrapper for these calls")]

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr::null_mut;
use std::sync::OnceLock;

use rusqlite::ffi;

use crate::memory;

/// What SQLite and malloc add to each allocation.
const OVERHEAD_BYTES: usize = 24;

/// SQLite's own allocator.
struct DefaultAllocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    resize: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static DEFAULT_ALLOCATOR: OnceLock<DefaultAllocator> = OnceLock::new();

/// Charges SQLite's allocations to the job of the thread that makes them. Returns `None` if SQLite
/// is in use already. No other thread may use it meanwhile.
pub(crate) fn draw_from_budget() -> Option<()> {
    let mut methods = MaybeUninit::<ffi::sqlite3_mem_methods>::uninit();
    // SAFETY: this option fills the struct whenever it returns SQLITE_OK.
    let methods = unsafe {
        let code = ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, methods.as_mut_ptr());
        (code == ffi::SQLITE_OK).then(|| methods.assume_init())?
    };
    let plain = DefaultAllocator {
        allocate: methods.xMalloc?,
        free: methods.xFree?,
        resize: methods.xRealloc?,
        size: methods.xSize?,
    };
    DEFAULT_ALLOCATOR.set(plain).ok()?;
    let (xmalloc, xfree, xrealloc) = (Some(allocate as _), Some(free as _), Some(resize as _));
    let ours =
        ffi::sqlite3_mem_methods { xMalloc: xmalloc, xFree: xfree, xRealloc: xrealloc, ..methods };
    // SAFETY: SQLite copies the struct. Our functions only wrap those that it had.
    let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const ours) };
    // Each temporary table of a statement would begin with memory for 20 pages.
    // SAFETY: the option takes a buffer, which may be null, and two numbers.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_PAGECACHE, null_mut::<c_void>(), 0, 0) };
    (code == ffi::SQLITE_OK).then_some(())
}

/// Limits every page cache to `pages`. That of a temporary table has no pragma, and two of the
/// usual size would take all that a small node has for one statement. Call it like
/// [`draw_from_budget`].
pub(crate) fn limit_caches(pages: c_int) -> Option<()> {
    type SetSize = unsafe extern "C" fn(*mut ffi::sqlite3_pcache, c_int);
    static LIMIT: OnceLock<(SetSize, c_int)> = OnceLock::new();
    unsafe extern "C" fn set_size(cache: *mut ffi::sqlite3_pcache, wanted: c_int) {
        if let Some((plain, pages)) = LIMIT.get() {
            // SAFETY: SQLite calls this as it would call its own function.
            unsafe { plain(cache, wanted.min(*pages)) }
        }
    }
    let mut methods = MaybeUninit::<ffi::sqlite3_pcache_methods2>::uninit();
    // SAFETY: this option fills the struct whenever it returns SQLITE_OK.
    let mut methods = unsafe {
        let code = ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETPCACHE2, methods.as_mut_ptr());
        (code == ffi::SQLITE_OK).then(|| methods.assume_init())?
    };
    LIMIT.set((methods.xCachesize.replace(set_size)?, pages)).ok()?;
    // SAFETY: SQLite copies the struct. Our function only wraps the one that it had.
    let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_PCACHE2, &raw const methods) };
    (code == ffi::SQLITE_OK).then_some(())
}

fn plain() -> &'static DefaultAllocator {
    DEFAULT_ALLOCATOR.get().expect("it is set before SQLite gets these functions")
}

const fn cost(bytes: c_int) -> usize {
    bytes.unsigned_abs() as usize + OVERHEAD_BYTES
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // SAFETY: SQLite calls this as it would call its own function. So it is in the two below.
    memory::charge(cost(bytes)).map_or(null_mut(), |()| unsafe { (plain().allocate)(bytes) })
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: see `allocate`. The block's size is read before it is freed.
    let bytes = unsafe {
        let bytes = (plain().size)(block);
        (plain().free)(block);
        bytes
    };
    memory::refund(cost(bytes));
}

unsafe extern "C" fn resize(block: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: see `allocate`.
    let (before, after) = (cost(unsafe { (plain().size)(block) }), cost(bytes));
    if memory::charge(after.saturating_sub(before)).is_err() {
        return null_mut();
    }
    memory::refund(before.saturating_sub(after));
    // SAFETY: see `allocate`.
    unsafe { (plain().resize)(block, bytes) }
}
