//! Holds new requests back while the leadership is being transferred, so that none of them fails.
//!
//! Each write and each open transaction holds a [`RequestPermit`], so that the leader can tell when
//! all of them have ended. Permits are counted by `Arc` reference counts, in generations. Starting
//! a new generation lets the leader wait for the older requests while it still admits new ones.
//! `node::consensus` closes and opens the gate.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::common::os::lock;

/// Marks a request as in progress until it is dropped.
pub(in crate::node) type RequestPermit = Arc<()>;

/// The permit of a request with several steps, such as an upload. While it exists, that request
/// passes through the gate even if the gate is closed.
pub(crate) struct Admission {
    permit: RequestPermit,
    _counted: Arc<()>,
}

/// Where a request records its admission, so that its later steps find it.
#[derive(Default)]
pub(in crate::node) struct AdmissionSlot(Mutex<Weak<Admission>>);

impl AdmissionSlot {
    fn get(&self) -> Option<Arc<Admission>> {
        lock(&self.0).upgrade()
    }
}

#[derive(Debug, Default)]
pub(in crate::node) struct RequestGate {
    state: Mutex<GateState>,
    opened: Condvar,
    /// Each admission holds a clone.
    admissions: Arc<()>,
    /// Each request that has passed the gate and is waiting for the writer thread holds a clone.
    writes: Arc<()>,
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
    /// Returns a permit, after waiting while the gate is closed, unless `slot` has an admission.
    pub(in crate::node) fn enter(&self, slot: &AdmissionSlot) -> RequestPermit {
        match slot.get() {
            Some(admission) => Arc::clone(&admission.permit),
            None => Arc::clone(&self.when_open().current),
        }
    }

    /// Like [`Self::enter`], but the result covers all remaining steps of the request.
    pub(in crate::node) fn admit(&self, slot: &AdmissionSlot) -> Arc<Admission> {
        slot.get().unwrap_or_else(|| {
            let permit = Arc::clone(&self.when_open().current);
            let admission = Arc::new(Admission { permit, _counted: Arc::clone(&self.admissions) });
            *lock(&slot.0) = Arc::downgrade(&admission);
            admission
        })
    }

    pub(in crate::node) fn has_admissions(&self) -> bool {
        Arc::strong_count(&self.admissions) > 1
    }

    /// Counts a write as in progress until the returned guard is dropped.
    pub(in crate::node) fn count_write(&self) -> Arc<()> {
        Arc::clone(&self.writes)
    }

    pub(in crate::node) fn has_writes(&self) -> bool {
        Arc::strong_count(&self.writes) > 1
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

    /// Closes the gate. It reopens by itself after `time`.
    pub(in crate::node) fn close(&self, time: Duration) {
        lock(&self.state).closed_until = Instant::now().checked_add(time);
    }

    pub(in crate::node) fn open(&self) {
        lock(&self.state).closed_until = None;
        self.opened.notify_all();
    }

    /// Begins a new generation of permits. Returns false and does nothing if a permit of the
    /// previous generation is still held.
    pub(in crate::node) fn advance_generation(&self) -> bool {
        let mut state = lock(&self.state);
        let are_released = state.previous.strong_count() == 0;
        if are_released {
            state.previous = Arc::downgrade(&std::mem::take(&mut state.current));
        }
        are_released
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
    fn a_generation_waits_only_for_earlier_permits() {
        let request_gate = RequestGate::default();
        let old = request_gate.enter(&AdmissionSlot::default());
        assert!(request_gate.advance_generation());
        let new = request_gate.enter(&AdmissionSlot::default());
        assert!(!request_gate.advance_generation());
        drop(old);
        assert!(request_gate.advance_generation() && !request_gate.is_empty());
        drop(new);
        assert!(request_gate.is_empty());
    }

    #[test]
    fn an_admitted_request_passes_a_closed_gate() {
        let (request_gate, slot) = (RequestGate::default(), AdmissionSlot::default());
        let admission = request_gate.admit(&slot);
        request_gate.close(Duration::from_mins(1));
        assert!(request_gate.advance_generation());
        assert!(Arc::ptr_eq(&request_gate.enter(&slot), &admission.permit));
        assert!(Arc::ptr_eq(&request_gate.admit(&slot), &admission));
        drop(admission);
        assert!(request_gate.is_empty() && !request_gate.has_admissions());
    }
}
