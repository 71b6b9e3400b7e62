//! The node's part in keeping strangers out: keeps the accepted keys (see `transport::keys`) in step
//! with the membership, and supplies the facts with which the Raft listener decides on a caller.
//!
//! A member has a key that the others do not know if it has lost its disk or its key file, or has
//! just been upgraded. It cannot wait for a leader to record that key, because the election may
//! need its vote. A node therefore calls the member's recorded Raft address, and accepts the key
//! that it finds there. A member that has also moved needs a login.

use std::sync::Arc;

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::calls::{self, JoinHost as _};
use super::error::CallRefusal;
use super::info::InfoQuestion;
use super::messages::MemberRequest;
use super::neighbours::{ASK_MAX, Neighbours};
use crate::common::os;
use crate::common::settings::TlsOnly;
use crate::node::cluster::membership::{Member, Membership, id_of};
use crate::replication::transport::{self, Hello, KeyRing, LocalNode, NodeKeys, Way};

impl Neighbours {
    /// This node's identity and credentials.
    pub(crate) fn own(&self) -> Arc<LocalNode> {
        Arc::clone(self.handle.network().local_node())
    }

    /// This node's keys, with those of the members as it knows them now.
    pub(crate) fn keys(&self) -> NodeKeys {
        self.update_ring();
        self.handle.cluster_settings().keys.clone()
    }

    /// Takes the keys from the membership once that is committed. The memberships from before this
    /// node's admission are skipped, because the response to its join had newer keys.
    fn update_ring(&self) {
        let (keys, own) = (&self.handle.cluster_settings().keys, self.join_state().own());
        let mut compared = os::lock(&self.ring_position);
        let new = self.shared.consensus.with_raft(|view| {
            let (membership, index) = (&view.membership, view.membership_index);
            if *compared == Some((membership.since, index)) || membership.members.is_empty() {
                return None;
            }
            let is_in_force = index <= view.commit && membership.find(&own.node_id()).is_some();
            *compared = is_in_force.then_some((membership.since, index));
            next_ring(
                keys.ring(&membership.cluster),
                membership.key_ring(index, &own.id),
                is_in_force,
            )
        });
        new.into_iter().for_each(|ring| keys.set_ring(ring));
    }

    /// Whether `address` is that of a member, and a call there finds `key`.
    pub(crate) fn finds_key(&self, key: &str, address: &str) -> bool {
        let membership = self.membership();
        if membership.with_access().all(|member| member.raft_address != address) {
            return false;
        }
        let way = Way { keys: None, ..self.handle.cluster_settings().way() };
        let answer = transport::call(address, "hello", &Value::Null, way, ASK_MAX).ok();
        let answer = answer.and_then(|answer| Hello::deserialize(answer).ok());
        // The member may have been removed during the call.
        answer.is_some_and(|found| {
            found.key == key && belongs_at(&self.membership(), &found.node, address)
        })
    }

    /// Whether a membership call is about a node id that has a place in this cluster, as opposed to
    /// a new or a removed node. A request that is only `known` never adds a node.
    pub(crate) fn is_about_member(&self, question: &Value) -> bool {
        let Ok(request) = MemberRequest::from_json(question) else { return false };
        let membership = self.membership();
        let mut members = membership.with_access();
        request.known || request.left || members.any(|member| member.id == request.member.id)
    }

    /// Whether the call `name` only asks to record a member's new key.
    pub(crate) fn is_only_about_key(&self, name: &str, question: &Value) -> bool {
        let Ok(MemberRequest { member, known, .. }) = MemberRequest::from_json(question) else {
            return false;
        };
        let is_new_key = |listed: &Member| {
            listed.key != member.key
                && listed.is_set_up_like(&Member { key: listed.key.clone(), ..member.clone() })
        };
        name == "join" && known && self.membership().find(&member.node_id()).is_some_and(is_new_key)
    }

    /// Returns the message for a former member that has sent `question` without knowing of its
    /// removal.
    pub(crate) fn explain_removal(&self, question: &Value) -> Option<String> {
        let MemberRequest { member, known, .. } = MemberRequest::from_json(question).ok()?;
        let is_removed = known && self.membership().removed.contains(&member.node_id());
        is_removed.then(|| CallRefusal::Removed(member.id).to_string())
    }

    /// Answers `info` for a caller that is not known to be a member. The response has no data, and
    /// lets an outdated or removed node find out what has happened.
    ///
    /// The request is not believed, because this node would call the addresses in it and act on
    /// their answers. The exception is a claim by another cluster, which affects only a node without
    /// data of its own.
    pub(crate) fn answer_stranger(&self, question: &Value) -> Value {
        let InfoQuestion { cluster, raft, from, to, superseded, .. } =
            InfoQuestion::from_json(question);
        if cluster.as_ref().is_some_and(|name| *name != self.membership().cluster) {
            let claim = InfoQuestion { cluster, raft, superseded, from, to, ..Default::default() };
            self.handle.monitor().observe_info_call(&json!(claim));
        }
        calls::answer("info", &Value::Null, self.join_state(), self).unwrap_or_default()
    }

    /// Refuses a new member or a new address if the cluster state, which every member receives,
    /// has held a secret that must not be sent there.
    pub(super) fn check_transit(&self, question: &Value) -> Result<(), CallRefusal> {
        let address = MemberRequest::from_json(question)?.member.raft_address;
        if TlsOnly::is_in(&self.shared.writer.cluster_state.with_logged())
            && self.handle.cluster_settings().would_expose(&address)
            && !self.membership().members.values().any(|member| member.raft_address == address)
        {
            return Err(CallRefusal::Cleartext(address));
        }
        Ok(())
    }
}

/// Returns the ring that replaces `old`, if any. A node without a ring takes any membership's keys.
fn next_ring(old: Option<KeyRing>, new: KeyRing, is_in_force: bool) -> Option<KeyRing> {
    let Some(old) = old else { return Some(new) };
    // Once void, the shared key stays so.
    let new = KeyRing { is_upgrading: old.is_upgrading && new.is_upgrading, ..new };
    (is_in_force && new != old).then_some(new)
}

/// Whether the node with the Raft id `node` may act for a member that is listed at `address`. The
/// id is empty if the node has lost its identity file.
fn belongs_at(membership: &Membership, node: &str, address: &str) -> bool {
    let was_removed = membership.removed.iter().any(|removed| removed == node);
    membership.with_access().filter(|member| member.raft_address == address).any(|member| {
        node.is_empty() || node == member.node_id() || id_of(node) == member.id && !was_removed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_id_is_recognised_by_its_address() {
        let text = br#"{"cluster":"c","removed":["1/old"],
            "members":[{"id":"1","incarnation":"i","raft":"a:2","http":"a:1","voter":true}]}"#;
        let membership = Membership::decode(text).unwrap();
        let found =
            ["1/i", "1/wiped", "", "1/old", "2/i"].map(|node| belongs_at(&membership, node, "a:2"));
        assert_eq!(found, [true, true, true, false, false]);
        assert!(!belongs_at(&membership, "1/i", "b:2"));
    }

    #[test]
    fn only_a_committed_membership_changes_the_ring() {
        let ring = |index, key: &str, is_upgrading| KeyRing {
            at: (0, index),
            keys: [key.to_owned()].into(),
            is_upgrading,
            ..KeyRing::default()
        };
        let old = || Some(ring(1, "a", false));
        assert_eq!(next_ring(None, ring(1, "a", false), false), old());
        assert_eq!(next_ring(old(), ring(2, "b", false), false), None);
        assert_eq!(next_ring(old(), ring(1, "a", false), true), None);
        assert_eq!(next_ring(old(), ring(2, "b", true), true), Some(ring(2, "b", false)));
    }
}
