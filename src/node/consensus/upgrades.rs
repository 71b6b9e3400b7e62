//! Ensures that a cluster never has both a cluster state and a member that cannot read it.
//!
//! The cluster state is the replicated map of users, settings and locks, which releases before
//! 0.5.0 do not understand. Its first change is refused while such a node is a member, and such a
//! node cannot join once the state exists. Both checks run under the consensus lock, so if the two
//! requests race, the later one is refused.

use super::Consensus;
use crate::node::cluster::changes::{ChangeRefused, ChangeRequest};
use crate::node::requests::ProposeError;

impl Consensus {
    /// Checks that all members understand the cluster state. Must be called before each proposal of
    /// a change to that state.
    pub(super) fn admit_state_change(&mut self) -> Result<(), ProposeError> {
        if !self.has_cluster_state()
            && let Some(id) = self.memberships.latest().not_upgraded(&self.own_member.id).first()
        {
            return Err(ProposeError::Refused(format!(
                "nothing was changed: node {id} runs a release before 0.5.0. Upgrade or remove it"
            )));
        }
        self.changes.state_proposed_in = Some(self.core.term());
        Ok(())
    }

    /// Whether `request` is a join by an older release that must wait, because an earlier leader's
    /// unapplied entry may still create the cluster state.
    pub(super) fn awaits_cluster_state(&self, request: &ChangeRequest) -> bool {
        matches!(request, ChangeRequest::Join { is_upgraded: false, .. })
            && self.shared.writer.disk().applied.term < self.core.term()
    }

    /// Refuses a join by an older release if the cluster state exists.
    pub(super) fn check_release(&self, request: &ChangeRequest) -> Result<(), ChangeRefused> {
        match request {
            ChangeRequest::Join { member, is_upgraded: false, .. } if self.has_cluster_state() => {
                Err(ChangeRefused::older_release(member))
            }
            _ => Ok(()),
        }
    }

    fn has_cluster_state(&self) -> bool {
        self.changes.state_proposed_in == Some(self.core.term())
            || self.shared.writer.cluster_state.get().has_begun()
    }
}
