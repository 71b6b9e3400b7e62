//! Tracks which state is durable, and holds each message back until the state that it promises is
//! on disk (Raft paper, figure 2; Ongaro's thesis, 3.8 and 10.2.1).
//!
//! The core keeps running while its caller, the driver, writes. Each batch of work (`Ready`) that
//! has something to save gets an ascending number, and the driver reports the outcome with
//! `Core::saved` or `Core::append_failed`. A held message records the `Ready` number and the log
//! index that it waits for.
//!
//! Truncating the log discards the held messages about the dropped entries, because other entries
//! may reuse their indexes.

use super::configuration::Configurations;
use super::core::{Core, Role};
use super::injected_bugs::{RaftBug, planted};
use super::log_terms::LogTerms;
use super::message::{Message, Payload};
use super::types::{EntryId, Index, NodeId};

/// Used in place of a `Ready` number when writing the hard state failed. The next tick retries the
/// write.
pub(super) const UNWRITTEN: u64 = u64::MAX;

/// A message that waits until the state that it promises is durable.
#[derive(Clone, Debug)]
pub(super) struct HeldMessage {
    pub(super) to: NodeId,
    pub(super) message: Message,
    /// The number of the `Ready` whose hard state must be saved first.
    pub(super) hard_state: u64,
    /// The log must be saved up to this index first.
    pub(super) index: Index,
}

/// A `Ready` that the driver is saving.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsavedReady {
    pub(super) number: u64,
    /// The last log index as of this `Ready`, lowered by later truncations.
    pub(super) last: Index,
    /// The index after which this `Ready` truncates the log before appending; `Index::MAX` if it
    /// does not truncate.
    pub(super) cut: Index,
}

/// The state that a snapshot replaces. It is kept until the snapshot is durable.
#[derive(Clone, Debug)]
pub(super) struct PendingInstall {
    pub(super) log: LogTerms,
    pub(super) configurations: Configurations,
    /// The number of the `Ready` that installs the snapshot.
    pub(super) number: u64,
    /// The last entry that the snapshot covers.
    pub(super) last: Index,
}

impl Core {
    /// Reports that every `Ready` up to `number` is durable. Entries truncated since then do not
    /// count, because other entries may have taken their indexes.
    pub fn saved(&mut self, number: u64) {
        if number <= self.saved_number {
            return;
        }
        self.saved_number = number;
        while let Some(saving) = self.saving.pop_front_if(|saving| saving.number <= number) {
            self.saved = self.saved.max(saving.last);
        }
        while let Some(install) =
            self.pending_installs.pop_front_if(|install| install.number <= number)
        {
            // A snapshot covers only committed entries.
            self.saved = self.saved.max(install.last);
            self.commit = self.commit.max(install.last);
        }
        self.count_own_vote();
        self.advance_commit();
        self.follow_commit();
        self.release_held();
    }

    /// Reports that a `Ready` did not fit on the disk. Its entries after `last` are lost.
    ///
    /// The driver must discard every unsaved `Ready` taken before this call. Later ones can be
    /// recognised by their higher `failures` count. The lost entries were never reported as
    /// durable.
    ///
    /// Unless it is the only member, a leader steps down so that a node that can write takes over.
    /// Even a sole voter starts a new term if it has learners, because the learners may hold the
    /// lost entries, whose indexes will be reused.
    pub fn append_failed(&mut self, last: EntryId) {
        assert!(last.index >= self.commit, "what is committed has been written");
        self.failures += 1;
        // If a truncation was not saved, the logs in memory and on disk diverge before `last`.
        let cuts = self.saving.drain(..).map(|saving| saving.cut);
        let end = cuts.fold(last.index.min(self.cut), Index::min);
        let was_alone = self.is_only_member();
        self.undo_install();
        self.drop_after(end.max(self.commit));
        self.ready.entries.clear();
        self.released = 0;
        self.ready.install = None;
        self.held_messages.clear();
        if self.hard_state_number > self.saved_number {
            self.ready.hard_state = None;
            self.hard_state_number = UNWRITTEN;
        }
        let is_alone = was_alone && self.is_only_member();
        if self.is_leader() && !is_alone && !self.keeps_term() {
            self.step_down();
        } else if matches!(self.role, Role::Candidate { .. }) {
            self.become_follower(self.hard_state.term, None);
        }
    }

    fn is_only_member(&self) -> bool {
        let configuration = self.configuration();
        configuration.is_only_voter(&self.id) && configuration.learners().is_empty()
    }

    /// False except when a test injects the bug that a sole voter stays in its term.
    fn keeps_term(&self) -> bool {
        planted(RaftBug::ReusesEntryId) && self.configuration().is_only_voter(&self.id)
    }

    /// Restores the log from before the first unsaved snapshot. Only its committed part is known to
    /// match the leader's log.
    fn undo_install(&mut self) {
        if let Some(install) = self.pending_installs.pop_front() {
            self.pending_installs.clear();
            self.log = install.log;
            self.configurations = install.configurations;
            self.agreed = self.commit;
        }
    }

    /// Adds the hard state to the next `Ready`, so that the driver saves it.
    pub(super) fn save_hard_state(&mut self) {
        self.ready.hard_state = Some(self.hard_state.clone());
        self.hard_state_number = self.number;
        for held in self.held_messages.iter_mut().filter(|held| held.hard_state == UNWRITTEN) {
            held.hard_state = self.number;
        }
    }

    /// Sends a message once the current hard state is durable.
    pub(super) fn send(&mut self, to: &NodeId, payload: Payload) {
        self.send_once_saved(to, payload, 0);
    }

    /// Sends a message once the hard state and the log up to `index` are durable.
    pub(super) fn send_once_saved(&mut self, to: &NodeId, payload: Payload, index: Index) {
        let message = Message { term: self.hard_state.term, payload };
        self.send_message(to, message, index);
    }

    pub(super) fn send_message(&mut self, to: &NodeId, message: Message, index: Index) {
        debug_assert!(*to != self.id, "a node sends nothing to itself");
        let hard_state = self.hard_state_number;
        let is_vote = matches!(message.payload, Payload::VoteReply { .. });
        let skips_sync = (planted(RaftBug::VoteNotSynced) && is_vote)
            || (planted(RaftBug::AcknowledgesBeforeSync) && index > 0);
        if skips_sync || (hard_state <= self.saved_number && index <= self.saved) {
            self.ready.messages.push((to.clone(), message));
        } else {
            self.held_messages.push_back(HeldMessage {
                to: to.clone(),
                message,
                hard_state,
                index,
            });
        }
    }

    /// Sends the held messages whose state is now durable.
    pub(super) fn release_held(&mut self) {
        for held in std::mem::take(&mut self.held_messages) {
            if held.hard_state <= self.saved_number && held.index <= self.saved {
                self.ready.messages.push((held.to, held.message));
            } else {
                self.held_messages.push_back(held);
            }
        }
    }

    /// Drops the entries after `index` and all state that depends on them.
    pub(super) fn drop_after(&mut self, index: Index) {
        assert!(index >= self.commit, "what is committed stays");
        self.cut = self.cut.min(index);
        self.log.truncate_after(index);
        self.saved = self.saved.min(index);
        self.agreed = self.agreed.min(index);
        self.released = self.released.min(index);
        self.held_messages.retain(|held| held.index <= index);
        for saving in &mut self.saving {
            if !planted(RaftBug::StaleCallback) {
                saving.last = saving.last.min(index);
            }
        }
        self.ready.entries.retain(|(id, _)| id.index <= index);
        if self.configurations.truncate_after(index) {
            self.refresh_peers();
        }
    }
}
