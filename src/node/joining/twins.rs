//! Tells a member that has moved from a copy of its data directory, such as a cloned card.
//!
//! Both show a known incarnation at a new address. But the original of a copy still answers at the
//! listed address. It keeps its place, and the copy stops, because two nodes must not vote as one.

use super::error::{Setback, TWIN_WORDS, Twin};
use crate::node::cluster::membership::{Member, Membership};
use crate::transport::CallError;

/// Fails if another node with the incarnation of `member` answers at its listed address.
pub(in crate::node) fn check(
    member: &Member,
    membership: &Membership,
    member_at: impl FnOnce(&str) -> Option<Member>,
) -> Result<(), Twin> {
    // A node that has moved may still answer at its old address, and then names the new one.
    let is_twin = |one: &Member| {
        one.incarnation == member.incarnation && one.raft_address != member.raft_address
    };
    let listed = membership.members.get(&member.id).filter(|listed| is_twin(listed));
    match listed.and_then(|listed| member_at(&listed.raft_address)).filter(is_twin) {
        Some(Member { id, raft_address: listed, .. }) => {
            Err(Twin { id, listed, other: member.raft_address.clone() })
        }
        None => Ok(()),
    }
}

/// Whether the leader has refused this node as a copy.
pub(super) fn is_refusal(why: &Setback) -> bool {
    matches!(why, Setback::Call(CallError::Refused { text, .. }) if text.starts_with(TWIN_WORDS))
}
