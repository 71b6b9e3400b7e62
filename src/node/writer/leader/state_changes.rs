//! Proposes changes of the cluster state, which is the replicated map of users, settings and locks.
//!
//! These changes must be ordered with the writes, because SQL can read the locks. A request
//! therefore runs only after all earlier changes of the state are applied, and its entry is refused
//! if another leader may have changed the state since.
//!
//! Release 0.4.0 stored the locks in a database table, and the first lock request moves them. A
//! lock request runs only while no entry is in flight, so that the move misses no write to that
//! table, and every later request sees the move.

use super::Leader;
use crate::common::os;
use crate::engine::locks::LockRequest;
use crate::engine::running;
use crate::node::proposals::ExecutedRequest;
use crate::node::write_request::{WriteKind, WriteRequest};
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::Store;
use crate::replication::command::Work;

impl Leader {
    /// Handles the first request of a batch if it changes the cluster state, and returns `None`.
    /// Returns a request that must run in the draft, which includes one for the old table of locks.
    pub(super) fn run_without_draft(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        request: WriteRequest,
    ) -> Option<WriteRequest> {
        let term = store.machine().applied().term;
        self.proposer.begin_requests(term, matches!(request.kind, WriteKind::State(_)));
        let state = || self.shared.writer.cluster_state.get();
        let (change, outcomes) = match &request.kind {
            WriteKind::State(change) => {
                let Some(change) = change.rebase_onto(&state()) else {
                    request.answer_without_entry();
                    return None;
                };
                (change, Vec::new())
            }
            WriteKind::Locks(statements, _) => {
                let (state, stamp) = (state(), self.proposer.next_stamp());
                self.shared.running.note_writing(os::now());
                running::write_for(request.work.clone());
                let result = store.change(|machine, drafter| {
                    LockRequest::new(&statements.batch, stamp).run(
                        &state,
                        drafter,
                        machine.draft_base(),
                    )
                });
                running::write_for(None);
                match result {
                    Ok(None) => return Some(request),
                    _ if !request.begin_commit() => {
                        request.refuse_killed(&self.shared);
                        return None;
                    }
                    // Propose an entry even if nothing changed, because only its commit shows that
                    // the request saw the current locks.
                    Ok(Some((outcomes, after))) => (state.change_to(&after), outcomes),
                    Err(fault) => {
                        self.refuse_first(store, space, vec![request], &fault);
                        return None;
                    }
                }
            }
            _ => return Some(request),
        };
        self.proposer
            .propose_work(Work::State(change), vec![ExecutedRequest { request, outcomes }]);
        None
    }
}
