//! Gives queries the time that writes get.
//!
//! All read connections share one VFS, and a process can run several nodes. So the thread that uses
//! a connection holds the clock of its pool.

use std::cell::RefCell;
use std::sync::Arc;

use crate::os;

/// Returns the time in SQL, in Unix milliseconds.
pub(super) type QueryClock = Arc<dyn Fn() -> i64 + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<QueryClock>> = const { RefCell::new(None) };
}

/// Sets the clock for this thread's queries. `None` is the machine's.
pub(super) fn set(clock: Option<&QueryClock>) {
    CURRENT.with_borrow_mut(|current| {
        if current.as_ref().map(Arc::as_ptr) != clock.map(Arc::as_ptr) {
            *current = clock.cloned();
        }
    });
}

/// The time for a query on this thread, in Unix milliseconds.
pub(in crate::db) fn now() -> i64 {
    CURRENT.with_borrow(|clock| clock.as_ref().map_or_else(os::unix_milliseconds, |clock| clock()))
}
