//! Brings back a member that has lost its disk and, without flags, founded a cluster of its own.
//!
//! 1. The node refuses the messages of its former peers. If they name its id and it was never
//!    written to, it serves no client from then on (`Handle::astray`).
//! 2. The leader sees the refusal, and sends the call `recall`.
//! 3. The node records the leader's address and restarts. `loner` moves its files aside.
//! 4. It joins as any new disk does: under a new incarnation and as a learner. So it never votes
//!    on the strength of promises that it has lost.
//!
//! A survivor of a takeover sends no messages to the nodes that it left out, so it asks them.
//!
//! The call needs the secret, the certificate and the permission of a voter's `join`. Whoever may
//! make it could also join this node and lead it, so it gives a stranger nothing new.

use serde_json::json;

use super::{Complaints, Joining};

impl Joining<'_> {
    /// On the leader, recalls the voters at whose addresses an unused node of their id answers.
    pub(super) fn recall_members(&self, complaints: &mut Complaints, asks_former: bool) {
        let displaced = self.door.take_displaced();
        if (displaced.is_empty() && !asks_former)
            || self.door.leader().as_ref() != Some(&self.doorstep.own().id)
        {
            return;
        }
        let membership = self.door.membership();
        let listed = membership.members.values().filter(|one| displaced.contains(&one.node_id()));
        let missed = listed.chain(membership.left_out().filter(|_| asks_former));
        // A node without flags would come back as a voter.
        for member in missed.filter(|one| one.is_voter || one.is_joining) {
            let (id, address) = (&member.id, &member.raft_address);
            let found = self.door.info_at(address);
            let Some(found) = found.filter(|info| info.unused && info.member.id == *id) else {
                continue;
            };
            let mut question = self.doorstep.introduction();
            question["to"] = json!(found.member.incarnation);
            if !membership.members.contains_key(id) {
                question["former"] = json!(id);
            }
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
