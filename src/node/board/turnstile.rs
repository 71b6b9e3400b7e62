//! Holds new requests back for the moment in which the leadership moves, so that none fails.
//!
//! Each write and each open transaction has a [`Pass`]. So the leader can tell when all have ended.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::os::lock;

/// Shows that a request is under way, until it is dropped.
pub(in crate::node) type Pass = Arc<()>;

#[derive(Debug, Default)]
pub(in crate::node) struct Turnstile {
    state: Mutex<Passage>,
    opened: Condvar,
}

#[derive(Debug, Default)]
struct Passage {
    closed_until: Option<Instant>,
    /// New permits are clones of this one.
    current: Pass,
    /// The permits of the previous generation.
    marked: Weak<()>,
}

impl Turnstile {
    /// Waits while it is closed.
    pub(in crate::node) fn enter(&self) -> Pass {
        Arc::clone(&self.when_open().current)
    }

    fn when_open(&self) -> MutexGuard<'_, Passage> {
        let mut state = lock(&self.state);
        while let Some(left) =
            state.closed_until.and_then(|until| until.checked_duration_since(Instant::now()))
        {
            state = self.opened.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        state
    }

    /// Closes it for `time` at most.
    pub(in crate::node) fn close(&self, time: Duration) {
        lock(&self.state).closed_until = Instant::now().checked_add(time);
    }

    pub(in crate::node) fn open(&self) {
        lock(&self.state).closed_until = None;
        self.opened.notify_all();
    }

    /// Begins a new generation of permits. Returns false instead if the previous one is still in
    /// use.
    pub(in crate::node) fn mark(&self) -> bool {
        let mut state = lock(&self.state);
        let are_back = state.marked.strong_count() == 0;
        if are_back {
            state.marked = Arc::downgrade(&std::mem::take(&mut state.current));
        }
        are_back
    }

    /// Whether no permit is held.
    pub(in crate::node) fn is_empty(&self) -> bool {
        let state = lock(&self.state);
        state.marked.strong_count() == 0 && Arc::strong_count(&state.current) == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_waits_only_for_the_passes_before_it() {
        let turnstile = Turnstile::default();
        let old = turnstile.enter();
        assert!(turnstile.mark());
        let new = turnstile.enter();
        assert!(!turnstile.mark());
        drop(old);
        assert!(turnstile.mark() && !turnstile.is_empty());
        drop(new);
        assert!(turnstile.is_empty());
    }
}
