//! Detached bodies on their way to the other members, before their entry is proposed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Consensus;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::os;
use crate::raft::NodeId;

/// How long members that are there, but do not hold a body yet, are waited for at least.
const STRAGGLERS_WAIT_MIN: Duration = Duration::from_secs(1);

/// Time after which members that hold a body are asked for it again while others are handed it: what
/// nobody asks for they keep for ten minutes.
const ASK_AGAIN_AFTER: Duration = Duration::from_mins(3);

/// A body on its way to the others.
pub(super) struct Handing {
    since: Instant,
    /// When those who hold it were last asked for it.
    asked_at: Instant,
    holders: BTreeSet<NodeId>,
    /// When a majority held it.
    settled: Option<Instant>,
    reply: Sender<()>,
}

impl Handing {
    /// Whether to wait no more for those who do not hold it yet: they would be sent the whole
    /// database, which takes as long again.
    fn is_overdue(&self) -> bool {
        self.settled.is_some_and(|settled| {
            let took = settled.duration_since(self.since);
            os::since(settled) >= took.max(STRAGGLERS_WAIT_MIN)
        })
    }
}

impl Consensus {
    /// Hands a body to everybody, so that its entry can follow.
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
        let handing = Handing { since: now, asked_at: now, holders, settled: None, reply };
        self.peers.handing.insert(sha256, handing);
        self.answer_if_held();
    }

    pub(super) fn ask_holders_again(&mut self) {
        for (sha256, handing) in &mut self.peers.handing {
            if os::since(handing.asked_at) >= ASK_AGAIN_AFTER {
                handing.asked_at = os::now();
                for id in &handing.holders {
                    // This node itself is no peer, and is not asked.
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

    /// A majority makes a load safe; the others are waited for a little, if they are there.
    pub(super) fn answer_if_held(&mut self) {
        let configuration = self.core.configuration();
        let core = &self.core;
        let own = self.own.node_id();
        let is_there = |id: &NodeId| {
            *id == own || core.silent_ticks(id).is_some_and(|ticks| ticks < TICKS_PER_ELECTION)
        };
        self.peers.handing.retain(|_, handing| {
            if !configuration.is_majority(|id| handing.holders.contains(id)) {
                return true;
            }
            handing.settled.get_or_insert_with(os::now);
            let mut live = configuration.members().filter(|id| is_there(id));
            let is_over = live.all(|id| handing.holders.contains(id)) || handing.is_overdue();
            if is_over {
                // Whoever loads may have gone.
                handing.reply.try_send(()).ok();
            }
            !is_over
        });
    }

    /// Those who wait for a body to be handed over see their channel close.
    pub(super) fn stop_handing(&mut self) {
        self.peers.handing.clear();
    }
}
