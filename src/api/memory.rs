//! The memory budget for the bodies of all requests in progress.
//!
//! A body exists in several copies: raw bytes, statements, log entry and SQLite's input. A failed
//! allocation or an exceeded cgroup limit kills the process. So a body that exceeds the budget is
//! rejected while it is still arriving.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The budget. Clones are cheap and share one counter.
#[derive(Clone, Debug)]
pub(super) struct Memory {
    held: Arc<AtomicU64>,
    bytes_max: u64,
}

/// One request's reservation, released on drop.
#[derive(Debug)]
pub(super) struct Held {
    memory: Memory,
    bytes: u64,
}

impl Memory {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { held: Arc::default(), bytes_max }
    }

    /// Creates an empty reservation.
    pub(super) fn hold(&self) -> Held {
        Held { memory: self.clone(), bytes: 0 }
    }

    pub(super) const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    #[cfg(test)]
    fn bytes(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }
}

impl Held {
    /// Grows the reservation to `bytes`. Returns false and changes nothing if over budget.
    #[must_use]
    pub(super) fn grow_to(&mut self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let max = self.memory.bytes_max;
        let added = self.memory.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
            held.checked_add(more).filter(|sum| *sum <= max)
        });
        if added.is_ok() {
            self.bytes += more;
        }
        added.is_ok()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.memory.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_is_given_back_and_never_more_than_there_is() {
        let memory = Memory::new(100);
        let (mut one, mut other) = (memory.hold(), memory.hold());
        assert!(one.grow_to(60) && !other.grow_to(41) && other.grow_to(40));
        assert!(!one.grow_to(61) && one.grow_to(10) && !one.grow_to(u64::MAX));
        assert_eq!(memory.bytes(), 100);
        drop(one);
        assert!(other.grow_to(100));
        drop(other);
        assert_eq!(memory.bytes(), 0);
    }
}
