//! Wraps SQLite's allocator and page cache, so that SQLite stays within the node's memory budget.
//!
//! Each allocation is charged to the job (the request or background task) of the calling thread,
//! and fails if the budget refuses it.
//!
//! `sqlite3_config` is not thread-safe, and works only before SQLite's first use, so the wrappers
//! are installed before `main`. They only forward each call until a node sets its budget.

#![allow(unsafe_code, reason = "rusqlite has no wrapper for these calls")]

use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use rusqlite::ffi;

use super::recycled_blocks::RecycledBlocks;
use crate::common::memory;

/// The bytes that SQLite and malloc add to each allocation.
const OVERHEAD_BYTES: usize = 24;

/// SQLite's own allocator.
struct DefaultAllocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    resize: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static DEFAULT_ALLOCATOR: OnceLock<DefaultAllocator> = OnceLock::new();

/// Whether allocations are charged to the memory budget.
static IS_BUDGETED: AtomicBool = AtomicBool::new(false);

/// The maximum number of pages in one page cache.
static CACHE_PAGES_MAX: AtomicI32 = AtomicI32::new(c_int::MAX);

thread_local! {
    /// Set during [`recycling_blocks`]. SQLite's `xMalloc` and `xFree` get no context argument.
    static RECYCLED: RefCell<Option<RecycledBlocks>> = const { RefCell::new(None) };
}

// SAFETY: the loader calls each function of this section once, before any thread can reach SQLite.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: unsafe extern "C" fn() = configure;

/// # Safety
/// No other thread may use SQLite meanwhile.
unsafe extern "C" fn configure() {
    // SAFETY: the caller guarantees what both functions require. `draw_from_budget` reports a
    // failure.
    unsafe {
        wrap_caches().and_then(|()| wrap_allocator());
    }
}

/// Charges SQLite's allocations from now on to the job of the thread that makes them. Returns
/// `None` if the wrappers could not be installed, because another library used SQLite before
/// `main`.
pub(crate) fn draw_from_budget() -> Option<()> {
    IS_BUDGETED.store(true, Ordering::Relaxed);
    DEFAULT_ALLOCATOR.get().map(drop)
}

/// Runs `work`, during which SQLite reuses the blocks that it frees on this thread.
pub(crate) fn recycling_blocks(work: impl FnOnce()) {
    RECYCLED.set(Some(RecycledBlocks::default()));
    work();
    for block in RECYCLED.take().into_iter().flat_map(RecycledBlocks::into_blocks) {
        // SAFETY: SQLite has released the block, and it has not been freed yet.
        unsafe { (plain().free)(block) };
    }
}

/// Runs `work` if this thread recycles blocks of this size.
fn with_recycled<T>(bytes: c_int, work: impl FnOnce(&mut RecycledBlocks) -> T) -> Option<T> {
    if !RecycledBlocks::accepts(bytes) {
        return None;
    }
    RECYCLED.try_with(|recycled| recycled.borrow_mut().as_mut().map(work)).ok().flatten()
}

/// Limits every later page cache to `pages`. No pragma limits the cache of a temporary table, and
/// two caches of the default size would use all the memory that a small node has for one statement.
pub(crate) fn limit_caches(pages: c_int) {
    CACHE_PAGES_MAX.store(pages, Ordering::Relaxed);
}

/// # Safety
/// As for [`configure`].
unsafe fn wrap_allocator() -> Option<()> {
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
    let wrapper =
        ffi::sqlite3_mem_methods { xMalloc: xmalloc, xFree: xfree, xRealloc: xrealloc, ..methods };
    // SAFETY: SQLite copies the struct. The new functions only wrap the previous ones.
    let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const wrapper) };
    // Disable preallocation, or each temporary table would start with memory for 20 pages.
    // SAFETY: the option takes a buffer, which may be null, and two numbers.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_PAGECACHE, null_mut::<c_void>(), 0, 0) };
    (code == ffi::SQLITE_OK).then_some(())
}

/// # Safety
/// As for [`configure`].
unsafe fn wrap_caches() -> Option<()> {
    type SetSize = unsafe extern "C" fn(*mut ffi::sqlite3_pcache, c_int);
    static PLAIN: OnceLock<SetSize> = OnceLock::new();
    unsafe extern "C" fn set_size(cache: *mut ffi::sqlite3_pcache, wanted: c_int) {
        if let Some(plain) = PLAIN.get() {
            // SAFETY: SQLite calls this as it would call its own function.
            unsafe { plain(cache, wanted.min(CACHE_PAGES_MAX.load(Ordering::Relaxed))) }
        }
    }
    let mut methods = MaybeUninit::<ffi::sqlite3_pcache_methods2>::uninit();
    // SAFETY: this option fills the struct whenever it returns SQLITE_OK.
    let mut methods = unsafe {
        let code = ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETPCACHE2, methods.as_mut_ptr());
        (code == ffi::SQLITE_OK).then(|| methods.assume_init())?
    };
    PLAIN.set(methods.xCachesize.replace(set_size)?).ok()?;
    // SAFETY: SQLite copies the struct. The new function only wraps the previous one.
    let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_PCACHE2, &raw const methods) };
    (code == ffi::SQLITE_OK).then_some(())
}

fn plain() -> &'static DefaultAllocator {
    DEFAULT_ALLOCATOR.get().expect("it is set before SQLite gets these functions")
}

const fn cost(bytes: c_int) -> usize {
    bytes.unsigned_abs() as usize + OVERHEAD_BYTES
}

fn charge(bytes: usize) -> bool {
    !IS_BUDGETED.load(Ordering::Relaxed) || memory::charge(bytes).is_ok()
}

fn refund(bytes: usize) {
    if IS_BUDGETED.load(Ordering::Relaxed) {
        memory::refund(bytes);
    }
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    if !charge(cost(bytes)) {
        return null_mut();
    }
    let recycled = with_recycled(bytes, |recycled| recycled.take(bytes)).flatten();
    // SAFETY: SQLite calls this as it would call its own function. The same holds for `free` and
    // `resize`.
    recycled.unwrap_or_else(|| unsafe { (plain().allocate)(bytes) })
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: see `allocate`.
    let bytes = unsafe { (plain().size)(block) };
    // SAFETY: SQLite has released each of these blocks, and each is freed once.
    let free = |block| unsafe { (plain().free)(block) };
    if with_recycled(bytes, |recycled| recycled.keep(bytes, block, free)).is_none() {
        free(block);
    }
    refund(cost(bytes));
}

unsafe extern "C" fn resize(block: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: see `allocate`.
    let (before, after) = (cost(unsafe { (plain().size)(block) }), cost(bytes));
    if !charge(after.saturating_sub(before)) {
        return null_mut();
    }
    refund(before.saturating_sub(after));
    // SAFETY: see `allocate`.
    unsafe { (plain().resize)(block, bytes) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_allocator_is_wrapped_before_any_test_runs() {
        assert!(super::DEFAULT_ALLOCATOR.get().is_some());
    }
}
