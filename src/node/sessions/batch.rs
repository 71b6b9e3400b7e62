//! The progress of a session's batch of steps (statements), and the reasons for which it pauses or
//! fails.
//!
//! `Session::advance` runs steps until it needs another thread, and then returns a `BatchWait`. Its
//! caller does the waiting and resumes with the same `BatchProgress`.

use std::sync::Arc;

use super::request::SessionRequest;
use crate::common::memory::MemoryShortage;
use crate::engine::session::{SessionStep, SessionStepResult};
use crate::node::requests::{ProposeError, ReadError};

/// The steps of a batch, and the results of those that have finished.
pub(in crate::node) struct BatchProgress {
    pub(super) steps: Arc<[SessionStep]>,
    pub(in crate::node) done: Vec<SessionStepResult>,
    /// Whether each step in `done` has succeeded. The conditions of later steps refer to this.
    pub(super) succeeded: Vec<bool>,
}

/// What a batch must wait for before it can continue.
pub(in crate::node) enum BatchWait {
    /// All steps are done.
    Nothing,
    /// A Raft read index, so that reads see all acknowledged writes. The caller then sets the
    /// request's `is_fresh`.
    ReadIndex,
    /// The writer thread's answer to this request.
    Writer(Arc<SessionRequest>),
}

/// An error that fails a whole batch. The session cannot be used afterwards.
#[derive(Debug)]
pub(crate) enum SessionError {
    Read(ReadError),
    Write(ProposeError),
    Memory(MemoryShortage),
}

impl BatchProgress {
    pub(in crate::node) fn new(steps: Vec<SessionStep>) -> Self {
        Self { done: Vec::with_capacity(steps.len()), steps: steps.into(), succeeded: Vec::new() }
    }

    pub(super) fn push(&mut self, done: SessionStepResult) {
        self.succeeded.push(done.has_succeeded());
        self.done.push(done);
    }
}

/// Where a step runs.
#[expect(clippy::large_enum_variant, reason = "it is returned and matched at once, never stored")]
pub(super) enum StepRoute {
    /// The step needs no connection, and this is its result.
    Done(SessionStepResult),
    Reader,
    Writer,
}

/// Whether one of the `later` steps writes before the first one that may end the transaction.
pub(super) fn writes_before_end(later: &[SessionStep]) -> bool {
    let is_inside = |step: &&SessionStep| !step.class().is_end();
    later.iter().take_while(is_inside).any(|step| step.class().is_write())
}
