//! Brings back a member that has lost its disk and, without flags, founded a cluster of its own.
//!
//! 1. The node refuses the messages of its former peers. If they name its id and it was never
//!    written to, it serves no client from then on (`Handle::astray`).
//! 2. The leader sees the refusal, and sends the call `recall`.
//! 3. The node records the leader's address and restarts. `loner` moves its files aside.
//! 4. It joins as any new disk does: under a new incarnation and as a learner. So it never votes
//!    on the strength of promises that it has lost.
//!
//! The call needs the secret, the certificate and the permission of a voter's `join`. Whoever may
//! make it could also join this node and lead it, so it gives a stranger nothing new.

use serde_json::json;

use super::{Complaints, Joining};

impl Joining<'_> {
    /// On the leader, recalls the voters at whose addresses an unused node of their id answers.
    pub(super) fn recall_members(&self, complaints: &mut Complaints) {
        let displaced = self.door.take_displaced();
        if displaced.is_empty() || self.door.leader().as_ref() != Some(&self.doorstep.own().id) {
            return;
        }
        for member in self.door.membership().members.values() {
            // A node without flags would come back as a voter.
            if !displaced.contains(&member.node_id()) || !(member.is_voter || member.is_joining) {
                continue;
            }
            let (id, address) = (&member.id, &member.raft_address);
            let found = self.door.info_at(address);
            let Some(found) = found.filter(|info| info.unused && info.member.id == *id) else {
                continue;
            };
            let mut question = self.doorstep.introduction();
            question["to"] = json!(found.member.incarnation);
            match self.caller.call(address, "recall", &question) {
                Ok(_) => log::info!("node {id} at {address} has lost its data, and is to rejoin"),
                Err(why) => complaints.log(format!(
                    "node {id} at {address} has lost its data, and cannot be recalled: {why}; \
                     restart it with -join"
                )),
            }
        }
    }
}
