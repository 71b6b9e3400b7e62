//! The request and the response of the calls that can change the membership; see `calls`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{CallRefusal, JoinError};
use crate::node::cluster::membership::Member;
use crate::replication::transport::KeyRing;

/// A request that identifies the calling node.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct MemberRequest {
    pub(in crate::node) member: Member,
    /// The caller's cluster, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    /// Whether the caller believes that it is a member, and only wants to update its addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) known: bool,
    /// Whether the caller left the cluster voluntarily at its last shutdown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) left: bool,
    /// Only a leader of release 0.7.0 reads this. It takes a caller without it for 0.4.0 or older.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) upgraded: bool,
    /// The incarnation (the random name of the data directory) of the called node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) to: Option<String>,
    /// In a `recall`, the id of the called node if a takeover (manual failover) has left it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) former: Option<String>,
    /// The name of the caller's timeline, which changes with each takeover. Only a caller with a
    /// log sends it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) history: Option<String>,
}

impl MemberRequest {
    pub(in crate::node) fn new(member: Member) -> Self {
        let (cluster, known, left, upgraded, to, former, history) = Default::default();
        Self { member, cluster, known, left, upgraded, to, former, history }
    }

    pub(in crate::node) fn from_json(value: &Value) -> Result<Self, CallRefusal> {
        let is_named = |member: &Member| !member.incarnation.is_empty() && !member.id.is_empty();
        let request = Self::deserialize(value).ok().filter(|request| is_named(&request.member));
        request.ok_or(CallRefusal::NoMember)
    }
}

/// The response to `join`, `leave` and `greet`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct MemberAnswer {
    /// The Raft address to call instead. The called node has then changed nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<String>,
    /// The cluster that the caller has joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cluster: Option<String>,
    /// The version of that cluster's settings, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) settings: Option<u64>,
    /// The public keys of that cluster's members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ring: Option<KeyRing>,
    /// That cluster's shared key, while it has members of release 0.8.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    /// In response to `leave`, whether the caller was already absent from the membership.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) absent: Option<bool>,
}

impl MemberAnswer {
    pub(super) fn redirect_to(leader: &Member) -> Self {
        Self { leader: Some(leader.raft_address.clone()), ..Self::default() }
    }

    pub(super) fn from_json(value: &Value) -> Result<Self, JoinError> {
        Self::deserialize(value).map_err(|_| JoinError::InvalidResponse)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_encoding_of_a_join_matches_release_0_5_0() {
        let member = json!({"id":"1","incarnation":"i","raft":"a:2","http":"a:1","voter":true});
        let join = json!({"member":member,"upgraded":true,"cluster":"c","known":true,"left":true,
            "history":"h"});
        assert_eq!(json!(MemberRequest::from_json(&join).unwrap()), join);
        for answer in
            [json!({"cluster":"c","settings":3}), json!({"leader":"a:2"}), json!({"absent":false})]
        {
            assert_eq!(json!(MemberAnswer::from_json(&answer).unwrap()), answer);
        }
    }
}
