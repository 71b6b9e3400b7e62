//! Limits how many blocking queries wait, and how much of the processor they take together.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Of three connections, two may wait. The third is for the writes that they wait for. The usual
/// 320 connections of a small box then allow 213 waiters.
const WAITERS_OF_CONNECTIONS: (usize, usize) = (2, 3);

/// The limit until that of the listener is known.
const WAITERS_DEFAULT: usize = 200;

/// A waiter rests this many times as long as all would need for a query like its own. So a flood of
/// writes costs a tenth of one core at most.
const REST_PER_WORK: u32 = 10;

/// The least rest. It covers the work on a request that is not measured.
const REST_MIN: Duration = Duration::from_millis(10);

pub(in crate::api) struct Waiters {
    count: AtomicUsize,
    max: AtomicUsize,
}

/// A request's place among the waiters.
pub(in crate::api) struct Waiter<'w>(&'w Waiters);

impl Default for Waiters {
    fn default() -> Self {
        Self { count: 0.into(), max: WAITERS_DEFAULT.into() }
    }
}

impl Waiters {
    pub(in crate::api) fn share_connections(&self, connections_max: usize) {
        let (waiters, connections) = WAITERS_OF_CONNECTIONS;
        self.max.store(connections_max * waiters / connections, Ordering::Relaxed);
    }

    /// The number of waiters, and their limit.
    pub(in crate::api) fn figures(&self) -> (usize, usize) {
        (self.count.load(Ordering::Relaxed), self.max.load(Ordering::Relaxed))
    }

    pub(in crate::api) fn enter(&self) -> Option<Waiter<'_>> {
        let waiter = Waiter(self);
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        (before < self.max.load(Ordering::Relaxed)).then_some(waiter)
    }
}

impl Waiter<'_> {
    /// How long to rest after a query that took this much processor time.
    pub(super) fn rest_after(&self, work: Duration) -> Duration {
        let waiters = u32::try_from(self.0.figures().0).unwrap_or(u32::MAX);
        work.saturating_mul(waiters.saturating_mul(REST_PER_WORK)).max(REST_MIN)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_box_takes_two_hundred_waiters_and_they_share_a_tenth_of_a_core() {
        let (waiters, work) = (Waiters::default(), Duration::from_millis(1));
        waiters.share_connections(320);
        let mut all: Vec<_> = std::iter::from_fn(|| waiters.enter()).collect();
        assert_eq!(waiters.figures(), (213, 213));
        assert_eq!(all[0].rest_after(work), 10 * 213 * work);
        all.truncate(1);
        assert_eq!(all[0].rest_after(work), REST_MIN);
    }
}
