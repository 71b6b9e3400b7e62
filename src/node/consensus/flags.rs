//! Tracks which command-line flags a leader still has to put into the log.
//!
//! A flag that changes the cluster, such as a new address or `-fk`, takes effect through an entry,
//! because a replay must not depend on how the node was started. If that entry is lost or refused,
//! it is proposed again.

use oneshot::TryRecvError;

use crate::node::cluster::membership::{Member, Membership};
use crate::node::requests::AnswerReceiver;
use crate::replication::raft::Index;

/// The changes that this node's startup requires, and whether they have been proposed.
pub(super) struct StartupFlags {
    /// The membership was forced by `peers.json` or by a takeover (a manual failover), and is not
    /// in the log yet.
    has_unlogged_members: bool,
    /// Foreign keys were requested at startup, and the database may not enforce them yet.
    wants_foreign_keys: bool,
    /// The end of the log after the changes were proposed.
    proposed_at: Option<Index>,
    /// Receives the outcome of the request that turns foreign keys on.
    answer: Option<AnswerReceiver>,
}

impl StartupFlags {
    pub(super) fn new(has_unlogged_members: bool, wants_foreign_keys: bool) -> Self {
        Self { has_unlogged_members, wants_foreign_keys, proposed_at: None, answer: None }
    }

    pub(super) fn are_proposed(&self) -> bool {
        self.proposed_at.is_some()
    }

    pub(super) fn wants_foreign_keys(&self) -> bool {
        self.wants_foreign_keys
    }

    /// Returns the membership to propose and the reason, unless the log already describes `own` as
    /// it was started.
    pub(super) fn wanted_members(
        &self,
        current: &Membership,
        own: &Member,
    ) -> Option<(Membership, &'static str)> {
        let listed = current.members.get(&own.id)?;
        let updated =
            Member { is_voter: listed.is_voter, is_joining: listed.is_joining, ..own.clone() };
        if updated == *listed && !self.has_unlogged_members {
            return None;
        }
        let reason = if updated == *listed {
            "the members were set by a takeover or by peers.json"
        } else {
            "the leader was started that way"
        };
        let mut members = current.clone();
        members.members.insert(updated.id.clone(), updated);
        Some((members, reason))
    }

    pub(super) fn record_proposed(&mut self, last: Index, answer: Option<AnswerReceiver>) {
        (self.proposed_at, self.answer) = (Some(last), answer);
    }

    /// Schedules a retry if the changes depend on entries after `index`, which may be lost.
    pub(super) fn retry_if_after(&mut self, index: Index) {
        self.proposed_at.take_if(|proposed_at| *proposed_at > index);
    }

    /// Schedules a retry if the request that turns foreign keys on has failed.
    pub(super) fn poll_answer(&mut self) {
        let Some(answer) = &self.answer else { return };
        match answer.try_recv() {
            Err(TryRecvError::Empty) => {}
            Ok(Ok(_)) => self.answer = None,
            Ok(Err(_)) | Err(TryRecvError::Disconnected) => {
                (self.answer, self.proposed_at) = (None, None);
            }
        }
    }
}
