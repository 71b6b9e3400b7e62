//! Decides which permission a call between nodes needs, if users are configured.
//!
//! Every call that can change the membership needs the permission that [`Reach`] selects. One
//! permission covers joining, changing addresses (also a `join`), founding and leaving. A node that
//! claims a voter's id or address would replace that voter, so it needs the permission for voters.
//! The leader's check is the decisive one, because other nodes only return the leader's address.

use serde_json::Value;

use super::messages::MemberRequest;
use crate::node::cluster::membership::Membership;

/// The kind of member that a call affects, which determines the permission it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The call does not affect membership.
    Nobody,
    /// Members that do not vote.
    Replicas,
    /// Members that vote.
    Voters,
    /// A non-voter is leaving.
    LeavingReplica,
    /// A voter is leaving.
    LeavingVoter,
}

/// Whether a call can lead to a membership change.
pub(super) fn needs_permission(name: &str) -> bool {
    matches!(name, "join" | "notify" | "claim" | "recall" | "leave")
}

/// Returns the kind of member that the call `name` affects.
pub(in crate::node) fn reach(name: &str, question: &Value, membership: &Membership) -> Reach {
    if !needs_permission(name) {
        return Reach::Nobody;
    }
    // Founders are voters, and an unidentified caller could be one.
    let concerns_voter = matches!(name, "claim" | "recall")
        || MemberRequest::from_json(question).map_or(true, |MemberRequest { member, .. }| {
            let members = membership.members.values();
            let replaced = members
                .filter(|known| known.id == member.id || known.raft_address == member.raft_address);
            [&member]
                .into_iter()
                .chain(replaced)
                .any(|affected| affected.is_voter || affected.is_joining)
        });
    if name == "leave" {
        return if concerns_voter { Reach::LeavingVoter } else { Reach::LeavingReplica };
    }
    if concerns_voter { Reach::Voters } else { Reach::Replicas }
}
