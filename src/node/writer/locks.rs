//! Turns a request for a named lock into a change of the cluster state (the replicated map of
//! users, settings and locks).
//!
//! Release 0.4.0 stored the locks in a database table, and the first lock request moves them. A
//! lock request runs only while no entry is in flight, so that the move misses no write to that
//! table, and every later request sees the move.

use super::Writer;
use crate::engine::locks::LockRequest;
use crate::engine::running;
use crate::node::proposals::{ExecutedRequest, PreparedEntry, WriteJob, WriterRequest};
use crate::replication::command::Work;

impl Writer {
    /// Handles `request` if it is a lock request, and returns `None`. Returns the request unchanged
    /// if it must run as ordinary SQL, which includes a lock request for the old table.
    pub(super) fn run_if_locks(&mut self, request: WriterRequest) -> Option<WriterRequest> {
        let batch = match &request.job {
            WriteJob::Batch(batch) if request.options.is_lock_request => batch,
            _ => return Some(request),
        };
        let state = self.shared.writer.cluster_state.get();
        let stamp = self.shared.next_stamp(&mut self.seed);
        self.shared.running.note_writing(crate::common::os::now());
        running::write_for(request.work.clone());
        let result = LockRequest::new(batch, stamp).run(
            &state,
            &mut self.drafter,
            self.machine.draft_base(),
        );
        running::write_for(None);
        match result {
            Ok(None) => return Some(request),
            _ if !request.begin_commit() => request.refuse_killed(&self.shared),
            // Propose an entry even if nothing changed, because only its commit shows that the
            // request saw the current locks.
            Ok(Some((outcomes, after))) => {
                let work = Work::State(state.change_to(&after));
                let ran = vec![ExecutedRequest { request, outcomes }];
                self.has_proposed_state = true;
                self.propose(PreparedEntry::new(work, ran), None);
            }
            Err(fault) => self.refuse_first(vec![request], &fault),
        }
        None
    }
}
