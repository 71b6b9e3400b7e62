//! Keeps `Membership::upgraded`, the list of members that support the cluster state (replicated
//! users, settings and locks), in line with the releases that the members run.
//!
//! A node reports its support when it joins. The leader detects a later upgrade by polling with
//! `info`, which needs no permission. The result is stored in the log, so it still counts while
//! that member is down.

use serde_json::Value;

use super::calls::JoinHost as _;
use super::neighbours::Neighbours;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::identity::facts::ask_all;

impl Neighbours {
    /// On the leader, asks the members whether they are upgraded. Makes no calls once all of them
    /// are.
    pub(super) fn poll_upgrades(&self) {
        if !self.handle.is_leader() || self.handle.members_not_upgraded().is_empty() {
            return;
        }
        // Ask all members, because any of them may have been downgraded again while the upgrade is
        // incomplete.
        let members = self.membership().members;
        let others = members.values().filter(|member| member.id != self.join_state().own().id);
        let questions = others.map(|member| (member.raft_address.as_str(), Value::Null)).collect();
        for (_, info) in ask_all(questions, &*self.handle.inner.monitor.caller) {
            self.record_upgrade(info.member.node_id(), info.upgraded);
        }
    }

    /// Records in the membership whether `node` is upgraded. Has no effect on a follower.
    pub(super) fn record_upgrade(&self, node: String, is_upgraded: bool) {
        if self.membership().upgraded.contains(&node) != is_upgraded {
            self.change(ChangeRequest::SetUpgraded { node, is_upgraded }).ok();
        }
    }
}
