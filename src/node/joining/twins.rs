//! Tells a member that has moved from a copy of its data directory, such as a cloned card.
//!
//! Both show a known incarnation at a new address. But the original of a copy still answers at the
//! listed address. It keeps its place, and the copy stops, because two nodes must not vote as one.

use super::calls::Door;
use super::error::Setback;
use super::survivors;
use crate::node::cluster::membership::{Member, Membership};
use crate::node::directory::{Directory, StartError, sentence};
use crate::node::settings::Settings;
use crate::transport::CallError;

/// The copy recognises the leader's refusal by these words, so they must not change.
const WORDS: &str = "two nodes run from copies of one data directory";

#[derive(Debug, thiserror::Error)]
#[error(
    "{WORDS}: node {id} answers at {listed}, so the one at {other} is refused. Stop the copy, run \
     `quorlited forget DIR` on it, and start it as a new node, with a -node-id of its own or none"
)]
pub(in crate::node) struct Twin {
    id: String,
    listed: String,
    other: String,
}

/// Fails if another node with the incarnation of `member` answers at its listed address.
fn check(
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

/// Records the address that a caller announces, unless the caller is a copy.
pub(super) fn meet(member: &Member, door: &dyn Door) -> Result<(), Twin> {
    check(member, &door.membership(), |address| door.member_at(address))?;
    door.met(member);
    Ok(())
}

/// Refuses to start a copy, before it can campaign. A copy of a cluster of one disturbs nobody.
pub(in crate::node) fn check_start(
    directory: &Directory,
    settings: &Settings,
) -> Result<(), StartError> {
    let Some((_, membership)) = directory.membership().filter(|(_, all)| all.members.len() > 1)
    else {
        return Ok(());
    };
    let member_at = |address: &str| Some(survivors::ask(address, settings)?.member);
    check(&settings.own_member(&directory.identity), membership, member_at).map_err(sentence)
}

/// Whether the leader has refused this node as a copy.
pub(super) fn is_refusal(why: &Setback) -> bool {
    matches!(why, Setback::Call(CallError::Refused { text, .. }) if text.starts_with(WORDS))
}
