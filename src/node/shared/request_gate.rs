//! Holds new requests back for the moment in which the leadership moves, so that none fails.
//!
//! Each write and each open transaction has a [`RequestPermit`]. So the leader can tell when all
//! have ended.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::os::lock;

/// Shows that a request is under way, until it is dropped.
pub(in crate::node) type RequestPermit = Arc<()>;

#[derive(Debug, Default)]
pub(in crate::node) struct RequestGate {
    state: Mutex<GateState>,
    opened: Condvar,
}

#[derive(Debug, Default)]
struct GateState {
    closed_until: Option<Instant>,
    /// New permits are clones of this one.
    current: RequestPermit,
    /// The permits of the previous generation.
    previous: Weak<()>,
}

impl RequestGate {
    /// Waits while it is closed.
    pub(in crate::node) fn enter(&self) -> RequestPermit {
        Arc::clone(&self.when_open().current)
    }

    fn when_open(&self) -> MutexGuard<'_, GateState> {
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
    pub(in crate::node) fn advance_generation(&self) -> bool {
        let mut state = lock(&self.state);
        let are_back = state.previous.strong_count() == 0;
        if are_back {
            state.previous = Arc::downgrade(&std::mem::take(&mut state.current));
        }
        are_back
    }

    /// Whether no permit is held.
    pub(in crate::node) fn is_empty(&self) -> bool {
        let state = lock(&self.state);
        state.previous.strong_count() == 0 && Arc::strong_count(&state.current) == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_waits_only_for_the_passes_before_it() {
        let request_gate = RequestGate::default();
        let old = request_gate.enter();
        assert!(request_gate.advance_generation());
        let new = request_gate.enter();
        assert!(!request_gate.advance_generation());
        drop(old);
        assert!(request_gate.advance_generation() && !request_gate.is_empty());
        drop(new);
        assert!(request_gate.is_empty());
    }
}
