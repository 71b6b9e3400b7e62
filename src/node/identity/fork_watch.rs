//! Applies the rule of `dispute` to a running node: collects what other nodes report, stops the
//! node, and remembers why.
//!
//! A node that runs from an old disk image may not know the nodes that have the newer data, and
//! they may refuse its calls. Each `info` question therefore describes its caller, and the callee
//! treats that description like an answer.

use std::sync::Mutex;

use super::dispute::Dispute;
use super::facts::{NodeFacts, PeerAnswers};
use super::files;
use super::monitor::IdentityMonitor;
use crate::common::os::lock;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::node::cluster::membership::is_address;
use crate::node::joining::info::{InfoQuestion, NodeInfo};

/// Limit on the callers that are remembered between two polls. Each repeats its call.
const CALLERS_MAX: usize = 16;

/// What a running node knows about the other side of a fork.
#[derive(Default)]
pub(super) struct ForkWatch {
    /// The Raft addresses of possibly forked nodes that have called since the last poll. A release
    /// up to 0.7.0 does not describe itself, and has to be called back.
    callers: Mutex<Vec<(String, Option<NodeInfo>)>>,
    /// The nodes on the other side, as of the last poll.
    opponents: Mutex<Vec<NodeInfo>>,
    /// The Raft addresses of the nodes on this side, which an old membership may not have.
    allies: Mutex<Vec<String>>,
}

impl ForkWatch {
    /// `witness` is the node that has stopped this node before its restart.
    pub(super) fn new(witness: Option<NodeInfo>) -> Self {
        Self { opponents: Mutex::new(Vec::from_iter(witness)), ..Self::default() }
    }

    pub(super) fn opponents(&self) -> Vec<NodeInfo> {
        lock(&self.opponents).clone()
    }

    pub(super) fn allies(&self) -> Vec<String> {
        lock(&self.allies).clone()
    }

    pub(super) fn is_active(&self) -> bool {
        !lock(&self.callers).is_empty() || !lock(&self.opponents).is_empty()
    }

    /// Remembers the caller of `info` for the next poll, if it may be on either side of a fork.
    pub(super) fn observe(&self, question: &InfoQuestion, facts: impl FnOnce() -> NodeFacts) {
        let Some(address) = question.raft.as_ref().filter(|address| is_address(address)) else {
            return;
        };
        let facts = facts();
        let is_in_no_fork =
            |caller: &NodeInfo| facts.opponents.is_empty() && !facts.has_forked_from(caller);
        if question.cluster.as_ref() != Some(&facts.membership.cluster)
            || question.caller.as_deref().is_some_and(is_in_no_fork)
            || planted(InjectedBug::CallerStaysUnknown)
        {
            return;
        }
        let mut callers = lock(&self.callers);
        callers.retain(|(known, _)| known != address);
        if callers.len() < CALLERS_MAX {
            callers.push((address.clone(), question.caller.as_deref().cloned()));
        }
    }
}

impl IdentityMonitor {
    /// Calls the nodes that this node knows of, and those that have called it since the last poll.
    pub(super) fn ask_others_and_callers(&self, facts: &NodeFacts) -> PeerAnswers {
        let callers = std::mem::take(&mut *lock(&self.forks.callers));
        let mut answers = self.ask_others(facts, callers.iter().map(|(address, _)| address));
        for (address, info) in callers {
            if answers.iter().all(|(answered, _)| *answered != address) {
                answers.extend(info.map(|info| (address, info)));
            }
        }
        answers
    }

    /// Stops or resumes this node, as `dispute` demands.
    pub(super) fn enforce(&self, dispute: Option<&Dispute<'_>>) {
        *lock(&self.forks.opponents) = dispute.map_or_default(Dispute::opponents);
        *lock(&self.forks.allies) = dispute.map_or_default(Dispute::ally_addresses);
        let stop = dispute.and_then(|dispute| dispute.witness().zip(dispute.explain()));
        let (witness, reason) = stop.unzip();
        let before = std::mem::replace(&mut *self.shared.fork_stop.edit(), reason.clone());
        // This may let the node campaign, so it must come after the stop.
        let forked = self.forks.opponents().iter().map(|info| info.member.node_id()).collect();
        self.shared.forked_nodes.set(forked);
        if before == reason {
            return;
        }
        match &reason {
            Some(reason) => log::error!("this node stops serving: {reason}"),
            None => log::info!("no fork stops this node any more"),
        }
        if !planted(InjectedBug::ForgetsDispute) {
            files::record_witness(&self.settings.directory, witness);
        }
    }
}
