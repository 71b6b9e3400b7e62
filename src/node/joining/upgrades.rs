//! Keeps `Membership::upgraded` true to the releases that the members run.
//!
//! A node names its release when it joins. One that is upgraded later is found by the leader, which
//! needs no permission to ask. The answer is in the log, so it counts while that member is off.

use serde_json::Value;

use super::calls::JoinHost as _;
use super::neighbours::Neighbours;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::identity::facts::ask_all;

impl Neighbours {
    /// Makes no call once all members are upgraded.
    pub(super) fn poll_upgrades(&self) {
        if !self.handle.is_leader() || self.handle.members_not_upgraded().is_empty() {
            return;
        }
        // An upgrade that is not complete may have been taken back on any member.
        let members = self.membership().members;
        let others = members.values().filter(|member| member.id != self.join_state().own().id);
        let questions = others.map(|member| (member.raft_address.as_str(), Value::Null)).collect();
        for (_, info) in ask_all(questions, &*self.handle.inner.monitor.caller) {
            self.note_release(info.member.node_id(), info.upgraded);
        }
    }

    /// Has no effect on a follower.
    pub(super) fn note_release(&self, node: String, is_upgraded: bool) {
        if self.membership().upgraded.contains(&node) != is_upgraded {
            self.change(ChangeRequest::Release { node, is_upgraded }).ok();
        }
    }
}
