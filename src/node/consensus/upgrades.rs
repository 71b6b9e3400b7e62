//! Keeps the cluster state and members of release 0.4.0 apart.
//!
//! Both the first change of the state and a join are checked under the consensus lock, so the
//! later one is refused.

use super::Consensus;
use crate::node::cluster::changes::{ChangeRefused, ChangeRequest};
use crate::node::requests::ProposeError;

impl Consensus {
    /// Must precede each proposal of a change of the state.
    pub(super) fn admit_state_change(&mut self) -> Result<(), ProposeError> {
        if !self.has_cluster_state()
            && let Some(id) = self.memberships.latest().not_upgraded(&self.own.id).first()
        {
            return Err(ProposeError::Refused(format!(
                "nothing was changed: node {id} runs a release before 0.5.0. Upgrade or remove it"
            )));
        }
        self.changes.state_proposed_in = Some(self.core.term());
        Ok(())
    }

    /// Whether `request` must wait, because an earlier leader's entry may yet begin the state.
    pub(super) fn awaits_cluster_state(&self, request: &ChangeRequest) -> bool {
        matches!(request, ChangeRequest::Join { is_upgraded: false, .. })
            && self.shared.writer.disk().applied.term < self.core.term()
    }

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
