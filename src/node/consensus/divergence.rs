//! Connects the core's fork detection (`raft::forks`) to the membership and to the operator.
//!
//! A fork means that members have committed different entries at the same index, usually because
//! one was restored from a disk image. To detect forks, each leader has a random leadership id, and
//! each message carries a history tag that identifies its sender's last committed entry.
//!
//! When the core finds that a leader does not have this node's committed entries, this module
//! publishes that fact, and `node::identity` decides what follows from it.

use std::time::Duration;

use super::Consensus;
use crate::common::stats::{self, Stat};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::CopyVerdict;
use crate::node::clocks::is_due;
use crate::node::cluster::describe;
use crate::node::cluster::membership::id_of;
use crate::replication::raft::{Message, NodeId, Provenance, ProvenanceTag};

/// Interval between log lines about dropped messages, so that a bad peer cannot fill the disk.
const LOG_DROPPED_EVERY: Duration = Duration::from_mins(1);

impl Consensus {
    /// Returns the tag of a peer's message, or `None` if the message must be dropped.
    ///
    /// This is the only place that refuses a peer for its release. Releases before 0.7.0 send no
    /// tags, and every Raft request and response passes here. Such a peer therefore neither leads
    /// this node nor counts towards its majority.
    pub(super) fn require_tag(
        &mut self,
        from: &NodeId,
        tag: Option<ProvenanceTag>,
    ) -> Option<ProvenanceTag> {
        if tag.is_none() {
            stats::add(Stat::TransportRefused, 1);
            if self.is_log_line_due() {
                log::error!("{}", describe::unsupported_release(id_of(from)));
            }
        }
        tag
    }

    /// Whether a message may be passed to the core.
    pub(super) fn admits(
        &mut self,
        from: &NodeId,
        message: &Message,
        provenance: &Provenance,
    ) -> bool {
        if message.term > self.core.term() {
            // Finish the pending work first. Bodies that wait for a `Ready` are looked up by term
            // and index, and a new leader's entries may have the same term and index.
            self.carry_out_all();
        }
        if !self.core.admit(from, message, provenance) {
            return false;
        }
        if !self.core.is_impossible(from, message) {
            return true;
        }
        stats::add(Stat::TransportRefused, 1);
        if self.is_log_line_due() {
            log::error!(
                "{from} sent a message that contradicts this cluster's state and is not believed: \
                 it is an impostor (set -cluster-secret), or its data directory was restored by \
                 hand"
            );
        }
        false
    }

    /// Whether a dropped message may be logged now. If so, restarts the interval.
    fn is_log_line_due(&mut self) -> bool {
        is_due(&mut self.peers.dropped_logged_at, LOG_DROPPED_EVERY)
    }

    /// Whether a snapshot is missing this node's last change of data, in the cases that leadership
    /// ids cannot decide.
    ///
    /// The ids may be too old to be in the snapshot's history, or missing because an older release
    /// wrote the entries. This check uses the lineage (the database's own record of the terms that
    /// wrote to it), which reaches further back.
    pub(super) fn lacks_unrecorded_change(&self, snapshot: &AppliedState) -> bool {
        let (history, committed) = (snapshot.history(), self.core.committed_point());
        let snapshot_leadership =
            history.point_at(committed.entry.index).and_then(|point| point.leadership);
        if snapshot_leadership.is_some() && committed.leadership.is_some() {
            return false;
        }
        let disk = self.shared.writer.disk();
        let changed = Lineage::split(&disk.membership).0.up_to(disk.changed).term_ranges.pop();
        let snapshot_ranges = snapshot.lineage().term_ranges;
        changed.into_iter().chain([self.changed_before_start]).any(|local| {
            (1..=snapshot.applied.index).contains(&local.last)
                && (snapshot.changed.index == 0
                    || CopyVerdict::evaluate(local, &snapshot_ranges, true) == CopyVerdict::Ahead)
        })
    }

    /// Publishes the leader that the core ignores, if that has changed.
    pub(super) fn publish_fork(&mut self) {
        let leader = self.core.fork().map(|fork| &fork.leader);
        if leader == self.state.ignored_leader.as_ref() {
            return;
        }
        self.shared.ignored_leader.set(leader.cloned());
        self.state.ignored_leader = leader.cloned();
    }
}
