//! Makes queries read the same clock as writes.
//!
//! SQLite asks for the time through the VFS method `xCurrentTimeInt64`, which is not told the
//! connection. All read connections share one VFS, and a process can run several nodes, so the
//! clock cannot be stored in the VFS. Instead, a thread that uses a connection stores the clock of
//! that connection's pool in a thread-local.

use std::cell::RefCell;
use std::sync::Arc;

use crate::common::os;

/// Returns the time that SQL sees, in Unix milliseconds.
pub(super) type QueryClock = Arc<dyn Fn() -> i64 + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<QueryClock>> = const { RefCell::new(None) };
}

/// Sets the clock for this thread's queries. `None` selects the system clock.
pub(super) fn set(clock: Option<&QueryClock>) {
    CURRENT.with_borrow_mut(|current| {
        if current.as_ref().map(Arc::as_ptr) != clock.map(Arc::as_ptr) {
            *current = clock.cloned();
        }
    });
}

/// The time for a query on this thread, in Unix milliseconds.
pub(in crate::engine) fn now() -> i64 {
    CURRENT.with_borrow(|clock| clock.as_ref().map_or_else(os::unix_milliseconds, |clock| clock()))
}
