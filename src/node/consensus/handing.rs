//! Sends a detached body to the other members before its entry is proposed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Consensus;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::os;
use crate::raft::NodeId;

/// Minimum wait for the remaining responsive members once a majority holds a body.
const STRAGGLERS_WAIT_MIN: Duration = Duration::from_secs(1);

/// Interval for asking holders about a body again. They delete it after ten idle minutes.
const ASK_AGAIN_AFTER: Duration = Duration::from_mins(3);

/// A body that is being sent to the peers.
pub(super) struct Handing {
    since: Instant,
    /// When the holders were last asked about it.
    asked_at: Instant,
    holders: BTreeSet<NodeId>,
    /// When a majority first held it.
    majority_at: Option<Instant>,
    reply: Sender<()>,
}

impl Handing {
    /// Whether to stop waiting for slow members. They get as much extra time as the majority took,
    /// because sending them the whole database instead would take about that long.
    fn is_overdue(&self) -> bool {
        self.majority_at.is_some_and(|majority_at| {
            let took = majority_at.duration_since(self.since);
            os::since(majority_at) >= took.max(STRAGGLERS_WAIT_MIN)
        })
    }
}

impl Consensus {
    /// Starts sending a body to all peers.
    pub(super) fn hand_body(&mut self, sha256: String, reply: Sender<()>) {
        if !self.core.is_leader() {
            return;
        }
        let own = self.own.node_id();
        for id in self.core.configuration().members().filter(|id| **id != own) {
            self.peers.links.hand_body(id, &sha256);
        }
        let holders = BTreeSet::from([own]);
        let now = os::now();
        let handing = Handing { since: now, asked_at: now, holders, majority_at: None, reply };
        self.peers.handing.insert(sha256, handing);
        self.answer_if_held();
    }

    pub(super) fn ask_holders_again(&mut self) {
        for (sha256, handing) in &mut self.peers.handing {
            if os::since(handing.asked_at) >= ASK_AGAIN_AFTER {
                handing.asked_at = os::now();
                for id in &handing.holders {
                    // The links ignore this node's own id.
                    self.peers.links.hand_body(id, sha256);
                }
            }
        }
    }

    pub(super) fn keep_body(&mut self, sha256: &str) {
        self.peers.handing.remove(sha256);
        self.peers.links.withdraw_body(sha256);
    }

    pub(super) fn body_held(&mut self, by: NodeId, sha256: &str) {
        if let Some(handing) = self.peers.handing.get_mut(sha256) {
            handing.holders.insert(by);
            self.answer_if_held();
        }
    }

    /// Replies for each body that a majority holds, after a short wait for other responsive
    /// members.
    pub(super) fn answer_if_held(&mut self) {
        let configuration = self.core.configuration();
        let core = &self.core;
        let own = self.own.node_id();
        let is_there = |id: &NodeId| {
            *id == own || core.silent_ticks(id).is_some_and(|ticks| ticks < TICKS_PER_ELECTION)
        };
        let links = &self.peers.links;
        self.peers.handing.retain(|sha256, handing| {
            if !configuration.is_majority(|id| handing.holders.contains(id)) {
                return true;
            }
            handing.majority_at.get_or_insert_with(os::now);
            let mut live = configuration.members().filter(|id| is_there(id));
            let is_over = live.all(|id| handing.holders.contains(id)) || handing.is_overdue();
            if is_over {
                // A member that refuses the body would get nothing that is queued behind it. One
                // that still needs the body asks for it when the entry arrives.
                links.withdraw_body(sha256);
                // The caller may have stopped waiting.
                handing.reply.try_send(()).ok();
            }
            !is_over
        });
    }

    /// Abandons all transfers. Waiting callers see their channel close.
    pub(super) fn stop_handing(&mut self) {
        self.peers.handing.clear();
    }
}
