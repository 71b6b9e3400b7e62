//! Proposes and applies changes of the cluster state, which is the replicated map of users,
//! settings and locks.
//!
//! These changes must be ordered with the writes, because SQL can read the locks. A request
//! therefore runs only after all earlier changes of the state are applied, and its entry is refused
//! if another leader may have changed the state since.

use super::Writer;
use crate::common::settings::StateChange;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::node::proposals::{ExecutedRequest, PreparedEntry, WriteJob, WriterRequest};
use crate::replication::command::Work;

impl Writer {
    /// Whether the log is certain to contain no unapplied change of the cluster state.
    pub(super) fn has_applied_cluster_state(&self) -> bool {
        let term = self.shared.consensus.with_raft(|view| view.term);
        self.machine.applied().term == term && (!self.has_proposed_state || self.is_idle())
    }

    /// Applies the change in the last applied entry.
    ///
    /// A changed setting is written to the checkpoint record (`Mark`) before any client sees it.
    /// Otherwise a power cut could lose the record of its commit, and the archived log, which omits
    /// settings, cannot restore it.
    pub(super) fn apply_state_change(&mut self, change: StateChange) {
        let changes_settings = change.changes_settings();
        self.machine.applied_state_mut().change_cluster_state(change);
        if changes_settings {
            self.apply_settings(true);
        }
        if changes_settings && !planted(InjectedBug::SettingsOnlyInLog) {
            self.checkpoints.settings_changed_at = self.machine.applied().index;
            // `begin_checkpoint` collects the result of the interrupted flush or checkpoint.
            self.machine.stored_mut().cut_write_back().ok();
            // `u64::MAX` keeps all entries in the log.
            self.begin_checkpoint(u64::MAX);
            let applied = self.machine.applied();
            self.machine.stored_mut().await_mark(applied);
            self.collect_written_back();
        }
    }

    /// Handles `request` if it changes the cluster state, and returns `None`. Returns any other
    /// request unchanged.
    pub(super) fn propose_if_state(&mut self, request: WriterRequest) -> Option<WriterRequest> {
        let state = self.shared.writer.cluster_state.get();
        self.has_proposed_state = matches!(request.job, WriteJob::State(_));
        let depends_on_state = self.has_proposed_state || state.has_begun();
        self.required_term = depends_on_state.then(|| self.machine.applied().term);
        let WriteJob::State(change) = &request.job else { return Some(request) };
        if let Some(change) = change.rebase_onto(&state) {
            let ran = vec![ExecutedRequest { request, outcomes: Vec::new() }];
            self.propose(PreparedEntry::new(Work::State(change), ran), None);
        } else {
            request.answer_without_entry();
        }
        None
    }
}
