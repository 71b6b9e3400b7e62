//! Replicates detached bodies from the leader, and tracks which members have stored them.
//!
//! A detached body is a payload that is too large for the log, such as the file of a restore or the
//! pages of a large write. It is stored as a separate file, and its log entry refers to it by
//! SHA-256.
//!
//! The body is sent to the other members before its entry is proposed. The log is unchanged until a
//! majority has stored the body, so a failed transfer is a definite failure and never an unknown
//! outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::progress::has_heard;
use crate::common::os;
use crate::node::cluster::membership::id_of;
use crate::node::requests::ProposeError;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::replication::raft::{Core, NodeId};
use crate::replication::transport::Outbound;

/// Minimum wait for the remaining responsive members once a majority holds a body.
const STRAGGLERS_WAIT_MIN: Duration = Duration::from_secs(1);

/// Interval at which a body is offered again to the members that have it, because they delete a
/// body that has been unused for ten minutes.
const REFRESH_EVERY: Duration = Duration::from_mins(3);

/// Sends detached bodies to the peers, and tells each caller when a majority has stored its body.
pub(super) struct BodyTransfers {
    own_id: NodeId,
    /// The running transfers, keyed by SHA-256.
    transfers: BTreeMap<String, BodyTransfer>,
}

/// The progress of sending one body.
struct BodyTransfer {
    /// When the transfer began.
    since: Instant,
    /// When the body was last offered to the holders, which keeps them from deleting it.
    offered_at: Instant,
    /// The members that have stored the body, including this node.
    holders: BTreeSet<NodeId>,
    /// The voters that refused the body for lack of disk space, and have not stored it since.
    refusers: BTreeSet<NodeId>,
    /// When a majority had first stored the body.
    majority_at: Option<Instant>,
    reply: Sender<Result<(), ProposeError>>,
}

impl BodyTransfers {
    pub(super) fn new(own_id: NodeId) -> Self {
        Self { own_id, transfers: BTreeMap::new() }
    }

    /// Ends all transfers, because the leadership is lost. The callers see their channels close.
    pub(super) fn abandon(&mut self) {
        self.transfers.clear();
    }

    /// Starts sending a body to all peers. `reply` receives the result, or is dropped if this node
    /// is not the leader.
    pub(super) fn start(
        &mut self,
        sha256: String,
        reply: Sender<Result<(), ProposeError>>,
        core: &Core,
        links: &dyn Outbound,
    ) {
        if !core.is_leader() {
            return;
        }
        for id in core.configuration().members().filter(|id| **id != self.own_id) {
            links.hand_body(id, &sha256);
        }
        let holders = BTreeSet::from([self.own_id.clone()]);
        let now = os::now();
        let transfer = BodyTransfer {
            since: now,
            offered_at: now,
            holders,
            refusers: BTreeSet::new(),
            majority_at: None,
            reply,
        };
        self.transfers.insert(sha256, transfer);
        self.finish(core, links);
    }

    /// Periodically offers each body again to its holders, so that they keep it.
    pub(super) fn refresh(&mut self, links: &dyn Outbound) {
        for (sha256, transfer) in &mut self.transfers {
            if os::since(transfer.offered_at) >= REFRESH_EVERY {
                transfer.offered_at = os::now();
                for id in &transfer.holders {
                    // The links ignore this node's own id.
                    links.hand_body(id, sha256);
                }
            }
        }
    }

    pub(super) fn withdraw(&mut self, sha256: &str, links: &dyn Outbound) {
        self.transfers.remove(sha256);
        links.withdraw_body(sha256);
    }

    pub(super) fn on_held(&mut self, by: NodeId, sha256: &str, core: &Core, links: &dyn Outbound) {
        if let Some(transfer) = self.transfers.get_mut(sha256) {
            transfer.refusers.remove(&by);
            transfer.holders.insert(by);
            self.finish(core, links);
        }
    }

    /// Handles a member that has no disk space for a body. Fails the transfer if the voters that
    /// respond and have space no longer form a majority.
    pub(super) fn on_refused(
        &mut self,
        by: NodeId,
        sha256: &str,
        core: &Core,
        links: &dyn Outbound,
    ) {
        let configuration = core.configuration();
        let Some(transfer) = self.transfers.get_mut(sha256) else { return };
        if !configuration.is_voter(&by) {
            return;
        }
        transfer.refusers.insert(by);
        let may_hold = |id: &NodeId| {
            transfer.holders.contains(id)
                || (!transfer.refusers.contains(id) && has_heard(core, id, TICKS_PER_ELECTION))
        };
        if configuration.is_majority(may_hold) {
            return;
        }
        let describe = |id: &NodeId| {
            let is_full = transfer.refusers.contains(id);
            let problem =
                if is_full { "does not have enough disk space" } else { "does not respond" };
            format!("node {} {problem}", id_of(id))
        };
        let unable = configuration.voters().iter().filter(|id| !may_hold(id));
        let error = ProposeError::NoRoom(format!(
            "nothing was written: a majority of the voters must store this change, but {}. Free \
             some space, or make a smaller change",
            unable.map(describe).collect::<Vec<_>>().join(" and ")
        ));
        // The caller may have stopped waiting.
        transfer.reply.try_send(Err(error)).ok();
        self.withdraw(sha256, links);
    }

    /// Completes each transfer whose body a majority has stored, after a short wait for the other
    /// responsive members.
    pub(super) fn finish(&mut self, core: &Core, links: &dyn Outbound) {
        let configuration = core.configuration();
        let is_live = |id: &NodeId| *id == self.own_id || has_heard(core, id, TICKS_PER_ELECTION);
        self.transfers.retain(|sha256, transfer| {
            if !configuration.is_majority(|id| transfer.holders.contains(id)) {
                return true;
            }
            // Slow members get as much extra time as the majority took, because sending them the
            // whole database instead would take about that long.
            let majority_at = *transfer.majority_at.get_or_insert_with(os::now);
            let extra = majority_at.duration_since(transfer.since).max(STRAGGLERS_WAIT_MIN);
            let is_overdue = os::since(majority_at) >= extra;
            let mut live = configuration.members().filter(|id| is_live(id));
            let is_over = live.all(|id| transfer.holders.contains(id)) || is_overdue;
            if is_over {
                // Stop sending, because a member that refuses the body would otherwise receive
                // nothing that is queued behind it. A member that still needs the body requests it
                // when the entry arrives.
                links.withdraw_body(sha256);
                // The caller may have stopped waiting.
                transfer.reply.try_send(Ok(())).ok();
            }
            !is_over
        });
    }
}
