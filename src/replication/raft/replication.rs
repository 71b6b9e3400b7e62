//! Log replication and commitment (Raft paper, sections 5.3 and 5.4), and snapshots (Ongaro's
//! thesis, chapter 5), for both the leader and its followers.
//!
//! The leader schedules at most one append or snapshot for each peer at a time, and advances the
//! commit index as acknowledgements arrive. A follower acknowledges entries only once they are
//! durable. The code differs from textbook Raft in three ways:
//!
//! * No node's commit index passes the end of its own durable log.
//! * Two entries match only if their leadership ids match as well as their terms. These random ids
//!   distinguish two leaders of the same term (see `history`).
//! * If a peer turns out to have lost entries that it acknowledged, the leader resets its progress
//!   and sends them again.

use super::configuration::{Configuration, Configurations};
use super::core::{Core, Refusal, Role};
use super::durable::PendingInstall;
use super::history::{Leaderships, NO_ID, Point};
use super::injected_bugs::{RaftBug, planted};
use super::log_terms::LogTerms;
use super::message::{Content, Head, Payload};
use super::progress::{InflightAppend, ReplicationMode};
use super::provenance::Provenance;
use super::ready::{Append, Install};
use super::types::{EntryId, Index, NodeId};

impl Core {
    /// Appends a command to the log, to be saved and replicated.
    ///
    /// # Errors
    /// [`Refusal::NotLeader`] or [`Refusal::Transferring`]. The log is then unchanged.
    pub fn propose(&mut self) -> Result<EntryId, Refusal> {
        self.check_leads()?;
        self.repeat_lost_noop();
        Ok(self.push(self.hard_state.term, Content::Command))
    }

    /// Checks that [`Self::propose`] would succeed now.
    pub fn check_leads(&self) -> Result<(), Refusal> {
        match &self.role {
            Role::Leader { .. } if planted(RaftBug::TransferKeepsProposing) => Ok(()),
            Role::Leader { .. } if self.transfer.is_some() => Err(Refusal::Transferring),
            Role::Leader { .. } => Ok(()),
            _ => Err(Refusal::NotLeader),
        }
    }

    /// Reports that the append to `to` failed or that its outcome is unknown.
    pub fn not_delivered(&mut self, to: &NodeId) {
        if let Some(progress) = self.peers.get_mut(to) {
            progress.in_flight = None;
        }
    }

    /// Reports the end of a snapshot transfer. `sent` is its last entry, or `None` on failure.
    pub fn snapshot_ended(&mut self, to: &NodeId, sent: Option<EntryId>) {
        if let Some(progress) = self.peers.get_mut(to)
            && progress.mode == ReplicationMode::Snapshot
        {
            progress.mode = ReplicationMode::Probe;
            progress.in_flight = None;
            // If the transfer failed or is already outdated, `replicate` requests another one.
            let next = sent.map_or(progress.next, |last| last.index + 1);
            progress.next = next.max(progress.matched + 1);
        }
    }

    /// Schedules the next append or snapshot for each peer that has none in flight.
    pub(super) fn replicate(&mut self) {
        if !self.is_leader() {
            return;
        }
        let last = self.log.last().index;
        let start = self.log.start().index;
        let term = self.hard_state.term;
        for (id, progress) in &mut self.peers {
            if progress.in_flight.is_some() || progress.mode == ReplicationMode::Snapshot {
                continue;
            }
            let is_due = progress.mode == ReplicationMode::Probe || progress.next <= last;
            if !is_due || self.forks.excludes(id, self.log.history()) {
                continue;
            }
            debug_assert!(progress.matched < progress.next, "an append begins after what matches");
            let prev = progress.next - 1;
            let Some(prev_term) = self.log.term_at(prev) else {
                debug_assert!(prev < start, "a member's log is not longer than this one");
                progress.mode = ReplicationMode::Snapshot;
                self.ready.snapshots.push(id.clone());
                continue;
            };
            let to = match progress.mode {
                ReplicationMode::Probe => last.min(prev + 1),
                ReplicationMode::Replicate | ReplicationMode::Snapshot => last,
            };
            progress.in_flight = Some(InflightAppend { prev, last: to, ticks: 0 });
            self.ready.appends.push(Append {
                to: id.clone(),
                term,
                prev: EntryId { term: prev_term, index: prev },
                last: to,
                commit: self.commit,
                round: self.reads.round(),
            });
        }
    }

    /// Gives up on appends that have been unanswered for an election timeout, so that `replicate`
    /// sends them again.
    pub(super) fn resend_overdue(&mut self) {
        for progress in self.peers.values_mut() {
            if progress.in_flight.is_some_and(|sent| sent.ticks >= self.election_ticks) {
                progress.in_flight = None;
            }
        }
    }

    pub(super) fn handle_append(
        &mut self,
        from: &NodeId,
        prev: EntryId,
        entries: Vec<Head>,
        (commit, round): (Index, u64),
        provenance: &Provenance,
    ) {
        let end = prev.index + entries.len() as u64;
        let start = self.log.start().index;
        self.record_commit(commit, prev);
        if prev.index > start && !self.log.holds_point(provenance.prev_point(prev)) {
            // If the term matches but the leadership id does not, no entry of that term can match,
            // so the hint skips the whole term.
            let term = prev.term.saturating_sub(self.log.holds(prev).into());
            let hint = self.log.last_common(prev.index - 1, term);
            self.send(from, Payload::Refused { prev: prev.index, hint, round });
            return;
        }
        if planted(RaftBug::TruncatesAlways) && prev.index.max(start) >= self.commit {
            self.drop_after(prev.index.max(start).min(self.log.last().index));
        }
        for (point, head) in provenance.points(prev, &entries).into_iter().zip(entries) {
            // Compacted entries were committed, and `admit` has compared them with the history.
            if point.entry.index > start {
                self.accept_entry(point, head.content);
            }
        }
        if end >= self.committed_point().entry.index {
            self.end_fork();
        }
        self.record_matching_append(commit);
        let matched = end.max(start);
        self.agreed = self.agreed.max(matched);
        self.leader_commit = self.leader_commit.max(commit.min(matched));
        self.follow_commit();
        self.send_once_saved(from, Payload::Appended { matched, round }, matched);
    }

    /// Adds an entry from the leader. Only a conflict truncates the log, because a delayed append
    /// may end before entries that have been acknowledged since.
    fn accept_entry(&mut self, point: Point, content: Content) {
        if self.log.holds_point(point) {
            return;
        }
        let id = point.entry;
        if id.index <= self.log.last().index {
            self.drop_after(id.index - 1);
        }
        self.push_from(id.term, point.leadership.unwrap_or(NO_ID), content);
    }

    /// Advances to the leader's commit index, as far as the local log matches and is durable.
    pub(super) fn follow_commit(&mut self) {
        let durable = if planted(RaftBug::CommitsUnsynced) { Index::MAX } else { self.saved };
        self.commit = self.commit.max(self.followable_commit().min(durable));
    }

    /// The leader's commit index, limited to the part of the log that is known to match the
    /// leader's.
    fn followable_commit(&self) -> Index {
        self.leader_commit.min(self.agreed)
    }

    pub(super) fn handle_heartbeat(&mut self, from: &NodeId, commit: Index, round: u64) {
        if planted(RaftBug::HeartbeatBeyondMatched) {
            self.agreed = self.agreed.max(commit.min(self.log.last().index));
        }
        self.record_commit(commit, EntryId::default());
        // The entries after `agreed` may conflict with the leader's.
        self.leader_commit = self.leader_commit.max(commit.min(self.agreed));
        self.follow_commit();
        let matched = self.agreed.min(self.saved);
        let last = self.log.last().index;
        self.send(from, Payload::HeartbeatReply { round, matched, last });
    }

    pub(super) fn handle_heartbeat_reply(
        &mut self,
        from: &NodeId,
        round: u64,
        matched: Index,
        last: Index,
    ) {
        let timeout = 2 * self.heartbeat_ticks;
        let Some(progress) = self.peers.get_mut(from) else { return };
        progress.record_reply(round);
        if matched > progress.matched {
            progress.matched_round = self.reads.round();
        }
        progress.reported(matched, last, timeout);
        if progress.mode == ReplicationMode::Snapshot && self.log.term_at(last).is_some() {
            // The peer may have obtained a database by other means. If the snapshot fails, the next
            // probe starts at the end of the peer's log.
            progress.next = progress.next.max(last + 1);
        }
        self.handle_missing_entry(from, last.saturating_add(1), last, round);
        self.advance_commit();
        self.confirm_reads();
        self.transfer_if_caught_up();
    }

    pub(super) fn handle_appended(&mut self, from: &NodeId, matched: Index, round: u64) {
        let last = self.log.last().index;
        let Some(progress) = self.peers.get_mut(from) else { return };
        assert!(matched <= last, "{from} holds entry {matched} of this term, which ends at {last}");
        progress.record_reply(round);
        if matched > progress.matched {
            progress.matched_round = self.reads.round();
        }
        progress.appended(matched);
        self.advance_commit();
        self.confirm_reads();
        self.transfer_if_caught_up();
    }

    pub(super) fn handle_refused(&mut self, from: &NodeId, prev: Index, hint: EntryId, round: u64) {
        let Some(progress) = self.peers.get_mut(from) else { return };
        progress.record_reply(round);
        let common = self.log.last_common(hint.index, hint.term).index;
        // A hint before the log's start is used unchanged, so that the peer gets a snapshot.
        let common = if hint.index < self.log.start().index { hint.index } else { common };
        progress.refused(prev, common);
        self.handle_missing_entry(from, prev, common, round);
        self.confirm_reads();
    }

    /// Handles a reply to `round` which shows that a peer does not have the entry `missing`. If the
    /// peer had acknowledged that entry before the round began, its disk has lost the entry, and
    /// replication restarts from `common`.
    fn handle_missing_entry(&mut self, from: &NodeId, missing: Index, common: Index, round: u64) {
        let Some(progress) = self.peers.get_mut(from) else { return };
        let is_lost = (1..=progress.matched).contains(&missing) && round > progress.matched_round;
        // Wait while a promised commit (`released`) depends on the lost entries, because the next
        // append must carry a commit index that covers it.
        let is_counted_on = self.commit < self.released.min(progress.matched);
        if is_lost && !is_counted_on && !planted(RaftBug::IgnoresLostEntries) {
            progress.start_over(common.min(missing - 1), self.election_ticks);
        }
    }

    pub(super) fn handle_snapshot(
        &mut self,
        from: &NodeId,
        history: Leaderships,
        configuration: Configuration,
    ) {
        let (round, last) = (0, history.last());
        let known = self.commit.max(self.log.start().index);
        let is_held = history.point_at(last.index).is_some_and(|end| self.log.holds_point(end));
        if is_held || last.index <= known {
            // The snapshot is not needed. The log already reaches it (thesis, 5.1), or a later
            // snapshot is being saved.
            self.agreed = self.agreed.max(last.index);
            self.leader_commit = self.leader_commit.max(last.index);
            self.follow_commit();
        } else {
            self.install(history, configuration);
        }
        self.send_once_saved(from, Payload::Appended { matched: last.index, round }, last.index);
    }

    /// Replaces the whole log and the configuration with the leader's snapshot.
    fn install(&mut self, history: Leaderships, configuration: Configuration) {
        let last = history.last();
        debug_assert!(!self.is_leader(), "a leader never replaces its log");
        debug_assert!(last.index > self.commit, "a snapshot takes no committed entry away");
        let configurations = Configurations::new(last.index, configuration.clone());
        let log = std::mem::replace(&mut self.log, LogTerms::after(history));
        let configurations = std::mem::replace(&mut self.configurations, configurations);
        if planted(RaftBug::StateWithoutConfiguration) {
            self.configurations = configurations.clone();
        }
        match self.pending_installs.back_mut() {
            // The driver has not taken the previous snapshot yet, so this one replaces it.
            Some(before) if before.number == self.number => before.last = last.index,
            _ => {
                let (number, last) = (self.number, last.index);
                self.pending_installs.push_back(PendingInstall {
                    log,
                    configurations,
                    number,
                    last,
                });
            }
        }
        self.saved = self.commit;
        for saving in &mut self.saving {
            saving.last = saving.last.min(self.commit);
        }
        self.held_messages.retain(|held| held.index == 0);
        self.agreed = last.index;
        self.leader_commit = self.leader_commit.max(last.index);
        self.ready.entries.clear();
        self.ready.install = Some(Install { last, configuration });
    }

    /// Commits the last entry that a majority holds, if it is of this term (Raft paper, section
    /// 5.4.2). The entry must also be durable on this node, which could not apply it otherwise.
    pub(super) fn advance_commit(&mut self) {
        let skips_sync = planted(RaftBug::CountsItselfUnsynced);
        let local = if skips_sync { self.log.last().index } else { self.saved };
        let held = self.held_by_majority(local).min(local);
        let is_current = self.log.term_at(held) == Some(self.hard_state.term);
        let counted = if is_current || planted(RaftBug::CommitsOldTerms) { held } else { 0 };
        // An earlier `commit_once_durable` stays valid even if the membership has changed.
        let promised = if self.saved >= self.released { self.released } else { 0 };
        let commit = counted.max(promised);
        if commit <= self.commit {
            return;
        }
        self.commit = commit;
        if self.is_established() {
            self.end_fork();
        }
        self.register_early_reads();
        self.confirm_reads();
        self.leave_if_removed();
    }

    /// The commit index once this node's whole log is durable.
    pub(super) fn commit_once_durable(&self) -> Index {
        let held = if self.is_leader() {
            let held = self.held_by_majority(self.log.last().index).min(self.log.last().index);
            if self.log.term_at(held) == Some(self.hard_state.term) { held } else { 0 }
        } else {
            self.followable_commit()
        };
        held.max(self.commit)
    }

    /// Returns the last index that a majority holds, assuming that this node holds the entries up
    /// to `local`. Returns 0 on a follower.
    fn held_by_majority(&self, local: Index) -> Index {
        if !self.is_leader() {
            return 0;
        }
        self.configuration().reached_by_majority(|id| {
            if *id == self.id { local } else { self.peers.get(id).map_or(0, |peer| peer.matched) }
        })
    }
}
