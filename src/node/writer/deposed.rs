//! Cancels the writer thread's requests when this node loses the leadership.
//!
//! The writer applies no entries while it runs a statement. A former leader that continued a long
//! statement would fall behind while it still looked healthy, and could even be elected again.
//!
//! A cancelled request has written nothing, so it fails with `NotLeader` and is forwarded to the
//! next leader. The exception is a statement that has blocked the writer throughout an operator's
//! `stepdown`. Such a statement is killed, because it would block the next leader too.

use std::time::Duration;

use super::Writer;
use crate::common::os;
use crate::engine::run::fault::Fault;
use crate::engine::running::{self, RunningWork};
use crate::engine::write::drafting::Drafted;
use crate::node::proposals::WriterRequest;
use crate::node::requests::ProposeError;
use crate::node::shared::SharedState;

/// How long a statement keeps running while no new leader is known. A cancelled request cannot be
/// forwarded before then, and there is nothing to apply. This is enough for an election with the
/// default timeout.
const SUCCESSOR_WAIT_MAX: Duration = Duration::from_secs(3);

/// The reason why running requests produced no entries.
pub(super) enum DraftError {
    /// The leadership ended while the requests ran.
    Deposed,
    Fault(Fault),
}

impl Writer {
    /// Runs a prefix of `requests` in the draft (the leader's copy-on-write overlay of the
    /// database). Returns the changes for each resulting entry, and how many requests have run.
    pub(super) fn draft(
        &mut self,
        requests: &[WriterRequest],
    ) -> Result<(Vec<Drafted>, usize), DraftError> {
        let drafted = self.run_in_draft(requests);
        let mut was_interrupted = false;
        for work in requests.iter().filter_map(|request| request.work.as_ref()) {
            was_interrupted |= work.take_interruption();
        }
        // Even a successful result cannot be used, because a virtual table may have ignored the
        // interruption.
        if was_interrupted {
            self.drafter.discard();
            return Err(DraftError::Deposed);
        }
        drafted.map_err(DraftError::Fault)
    }

    /// Rolls back the open transaction and refuses all waiting requests, unless this node leads.
    pub(super) fn release_requests_unless_leading(&mut self) {
        if self.shared.consensus.is_leading() {
            return;
        }
        self.drafter.discard();
        self.shared.set_matches_majority(false);
        self.watch_transaction();
        let mut requests = std::mem::take(&mut self.saver().requests);
        requests.append(&mut self.saver().continuing);
        self.refuse_as_deposed(requests);
    }

    /// Refuses the requests whose tickets (ids with which clients can query an outcome) are from an
    /// earlier term, because another leader may already have reported them as not committed.
    pub(super) fn refuse_expired_tickets(&self, requests: &mut Vec<WriterRequest>) {
        let current_term = || self.shared.consensus.with_raft(|view| view.term);
        self.refuse_as_deposed(requests.extract_if(.., |request| {
            request.ticket_term().is_some_and(|term| term != current_term())
        }));
    }

    pub(super) fn refuse_as_deposed(&self, requests: impl IntoIterator<Item = WriterRequest>) {
        for request in requests {
            request.refuse(&self.shared, ProposeError::NotLeader);
        }
    }
}

/// Returns a closure to call periodically during a statement. It cancels the statement once the
/// current leadership has ended.
pub(super) fn watch_leadership(shared: &SharedState) -> impl FnMut() {
    let current_term = || shared.consensus.with_raft(|view| view.term);
    let (term, mut deposed_at) = (current_term(), None);
    move || {
        if shared.consensus.is_leading() && current_term() == term {
            return;
        }
        let waited = os::since(*deposed_at.get_or_insert_with(os::now));
        if shared.consensus.has_leader() || waited >= SUCCESSOR_WAIT_MAX {
            cancel_current_work(shared);
        }
    }
}

fn cancel_current_work(shared: &SharedState) {
    running::with_current(|work: &RunningWork| {
        if shared.blocker_at_stepdown.get() == Some(work.id) {
            log::warn!("killing the write {}, because it has outlasted a stepdown", work.id);
            shared.running.kill(work);
        } else {
            work.interrupt();
        }
    });
}
