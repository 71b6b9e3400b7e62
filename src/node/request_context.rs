//! What the steps of one request tell each other.
//!
//! When disk space is low, a write may trim the undo log (the node's record of old page versions
//! for time travel and reverts), and the undo log may be unable to keep the write itself. A request
//! can forbid the former, and learns of the latter. The context also records the request's
//! admission, so that its later steps do not wait for a leadership transfer that waits for them.
//!
//! Every method that may write takes a context. A request passes the one in the `Handle` that
//! `Handle::for_request` returns.

use std::sync::atomic::{AtomicBool, Ordering};

use super::requests::Answer;
use super::shared::{AdmissionSlot, SharedState};
use super::undo_trimming::UndoTrimming;

#[derive(Default)]
pub(crate) struct RequestContext {
    keeps_undo_log: AtomicBool,
    has_loss: AtomicBool,
    has_shrunk: AtomicBool,
    admission: AdmissionSlot,
}

impl RequestContext {
    pub(super) fn admission(&self) -> &AdmissionSlot {
        &self.admission
    }

    /// Forbids the request's later writes to trim the undo log.
    pub(crate) fn keep_undo_log(&self) {
        self.keeps_undo_log.store(true, Ordering::Relaxed);
    }

    pub(super) fn undo_use(&self) -> UndoTrimming {
        let keeps = self.keeps_undo_log.load(Ordering::Relaxed);
        if keeps { UndoTrimming::Keep } else { UndoTrimming::MayShorten }
    }

    /// Records that the undo log could not keep a write of the request.
    pub(crate) fn record_loss(&self) {
        self.has_loss.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_loss(&self) -> bool {
        self.has_loss.load(Ordering::Relaxed)
    }

    /// Whether a write has shrunk the database and thereby moved a large part of it into the undo
    /// log.
    pub(crate) fn has_shrunk(&self) -> bool {
        self.has_shrunk.load(Ordering::Relaxed)
    }

    /// Records what the applied write `answer` has done to the undo log.
    pub(super) fn record_write(&self, shared: &SharedState, answer: &Answer) {
        if (1..=shared.writer.last_unrecorded.load(Ordering::Acquire)).contains(&answer.index) {
            self.record_loss();
        }
        if answer.index > 0 && answer.index == shared.writer.last_shrunk.load(Ordering::Acquire) {
            self.has_shrunk.store(true, Ordering::Relaxed);
        }
    }
}
