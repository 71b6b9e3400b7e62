//! Counts the changes of the database, and wakes the threads that wait for the next one.
//!
//! The writer wakes one thread at most, and that one wakes the others.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::os::lock;

#[derive(Debug, Default)]
pub(in crate::node) struct Changes {
    count: AtomicU64,
    /// Whether a thread has begun to wait since the last change.
    is_awaited: AtomicBool,
    is_ended: AtomicBool,
    /// The count at which all threads were last woken.
    told: Mutex<u64>,
    moved: Condvar,
}

impl Changes {
    pub(super) fn add(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        if self.is_awaited.swap(false, Ordering::SeqCst) {
            // The thread that set the flag holds the lock until it sleeps.
            drop(lock(&self.told));
            self.moved.notify_one();
        }
    }

    pub(in crate::node) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits up to `wait_max` for another count than `seen`. It may return earlier.
    pub(in crate::node) fn wait(&self, seen: u64, wait_max: Duration) {
        let mut told = lock(&self.told);
        self.is_awaited.store(true, Ordering::SeqCst);
        if self.count() == seen && !self.is_ended() {
            let waited = self.moved.wait_timeout(told, wait_max);
            told = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let count = self.count();
        let is_news = std::mem::replace(&mut *told, count) != count;
        drop(told);
        if is_news {
            self.moved.notify_all();
        }
    }

    /// Ends all waits, now and later.
    pub(in crate::node) fn end(&self) {
        self.is_ended.store(true, Ordering::SeqCst);
        drop(lock(&self.told));
        self.moved.notify_all();
    }

    pub(in crate::node) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::SeqCst)
    }
}
