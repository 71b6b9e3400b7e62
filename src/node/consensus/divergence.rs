//! Connects the core's fork detection (`raft::forks`) to the membership and to the operator.
//!
//! A fork means that members have committed different entries at the same index, usually because
//! one was restored from a disk image. To detect forks, each leader has a random leadership id, and
//! each message carries a history tag that identifies its sender's last committed entry.
//!
//! When the core finds that a leader does not have this node's committed entries, this module
//! publishes that fact, and `node::identity` decides what follows from it.

use std::time::{Duration, Instant};

use crate::common::stats::{self, Stat};
use crate::engine::files::lineage::{Lineage, TermRange};
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::CopyVerdict;
use crate::node::clocks::is_due;
use crate::node::cluster::describe;
use crate::node::cluster::membership::id_of;
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, EntryId, Message, NodeId, Provenance, ProvenanceTag};

/// Interval between log lines about dropped messages, so that a bad peer cannot fill the disk.
const LOG_DROPPED_EVERY: Duration = Duration::from_mins(1);

/// Interval between log lines about a member that lost acknowledged entries.
const LOG_LOSS_EVERY: Duration = Duration::from_mins(1);

/// Keeps messages that contradict this node's log from the core, and reports the peers whose logs
/// have diverged.
#[derive(Default)]
pub(super) struct DivergenceGuard {
    /// The last change of data that this node applied before it was restarted. The database file
    /// may not contain that change yet.
    changed_before_start: TermRange,
    /// The leader that was last published as ignored because it does not have all committed
    /// entries.
    ignored_leader: Option<NodeId>,
    /// When a dropped message was last logged.
    dropped_logged_at: Option<Instant>,
    /// When a member's loss of entries was last logged.
    loss_logged_at: Option<Instant>,
}

impl DivergenceGuard {
    /// `changed` is the last entry that changed data before this node was started.
    pub(super) fn new(changed: EntryId) -> Self {
        let changed_before_start = TermRange { term: changed.term, id: 0, last: changed.index };
        Self { changed_before_start, ..Self::default() }
    }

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
        core: &mut Core,
    ) -> bool {
        if !core.admit(from, message, provenance) {
            return false;
        }
        if !core.is_impossible(from, message) {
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
        is_due(&mut self.dropped_logged_at, LOG_DROPPED_EVERY)
    }

    /// Whether a snapshot is missing this node's last change of data, in the cases that leadership
    /// ids cannot decide.
    ///
    /// The ids may be too old to be in the snapshot's history, or missing because an older release
    /// wrote the entries. This check uses the lineage (the database's own record of the terms that
    /// wrote to it), which reaches further back.
    pub(super) fn lacks_unrecorded_change(
        &self,
        snapshot: &AppliedState,
        core: &Core,
        shared: &SharedState,
    ) -> bool {
        let (history, committed) = (snapshot.history(), core.committed_point());
        let snapshot_leadership =
            history.point_at(committed.entry.index).and_then(|point| point.leadership);
        if snapshot_leadership.is_some() && committed.leadership.is_some() {
            return false;
        }
        let disk = shared.writer.disk();
        let changed = Lineage::split(&disk.membership).0.up_to(disk.changed).term_ranges.pop();
        let snapshot_ranges = snapshot.lineage().term_ranges;
        changed.into_iter().chain([self.changed_before_start]).any(|local| {
            (1..=snapshot.applied.index).contains(&local.last)
                && (snapshot.changed.index == 0
                    || CopyVerdict::evaluate(local, &snapshot_ranges, true) == CopyVerdict::Ahead)
        })
    }

    /// Publishes the leader that the core ignores, if that has changed.
    pub(super) fn publish_fork(&mut self, core: &Core, shared: &SharedState) {
        let leader = core.fork().map(|fork| &fork.leader);
        if leader == self.ignored_leader.as_ref() {
            return;
        }
        shared.ignored_leader.set(leader.cloned());
        self.ignored_leader = leader.cloned();
    }

    /// Logs a member that lost acknowledged entries.
    pub(super) fn log_lost_entries(&mut self, core: &Core) {
        let mut members = core.configuration().members();
        let Some(id) = members.find(|id| core.is_forgetful(id)) else { return };
        if !is_due(&mut self.loss_logged_at, LOG_LOSS_EVERY) {
            return;
        }
        log::warn!(
            "node {} is missing entries that it had confirmed, and receives them again: its disk \
             has lost them, or an old copy of its data directory was put back; if this recurs, \
             replace the disk, and check that no two nodes run from copies of one directory",
            id_of(id)
        );
    }
}
