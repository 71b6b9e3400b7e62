//! The request and the response of the calls that can change the membership; see `calls`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{CallRefusal, JoinError};
use crate::node::cluster::membership::Member;

/// Identifies the calling node, and says what it wants.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct MemberRequest {
    pub(in crate::node) member: Member,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) known: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) left: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) upgraded: bool,
    /// The incarnation of the called node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) to: Option<String>,
    /// The id of a node that a takeover has left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) former: Option<String>,
    /// The timeline in the log of a caller that has one.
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
    /// Whether a caller that leaves was no member anyway.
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
    fn a_join_is_written_as_release_0_5_0_does() {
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
