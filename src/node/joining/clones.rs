//! Distinguishes a member that has moved from a *clone*, a node that runs on a copy of a member's
//! data directory.
//!
//! Both present a known incarnation (the random name of a data directory) at a new address. Two
//! nodes must not vote under one identity, so one of them has to stop:
//!
//! | at the listed address | the log at the new address | the member is at |
//! |---|---|---|
//! | anything | misses entries that the member has confirmed | the listed address, even if down |
//! | the same incarnation | is not newer than the other log | the listed address |
//! | the same incarnation | is newer (Raft paper, 5.4.1) | the new address |
//! | no node, or another node | anything else | the new address |
//!
//! Only the leader knows which entries a member has confirmed, and only since its election. If a
//! later leader admits a clone, the clone gets all committed entries from it, like any lagging
//! member.

use super::calls::JoinHost;
use super::error::{CloneConflict, JoinError, STATUS_CLONE};
use super::info::{LastEntry, NodeInfo};
use crate::node::cluster::membership::{Member, Membership};
use crate::replication::transport::CallError;

/// Fails if the calling `member` is a clone that must not replace the listed member.
pub(super) fn check_caller(member: &Member, host: &dyn JoinHost) -> Result<(), CloneConflict> {
    let membership = host.membership();
    let Some(listed) = listed_elsewhere(member, &membership) else { return Ok(()) };
    // Read the confirmed index before asking for the end of the log, because a real member may
    // confirm more entries at any time.
    let confirmed = host.confirmed(&member.id);
    let last = || {
        let info = host.info_at(&member.raft_address)?;
        // A member that knows that it has lost entries is exempt, because it fetches them before it
        // votes.
        if info.member == *member && !info.in_doubt { info.last } else { None }
    };
    if confirmed > 0 && last().is_some_and(|(_, index)| index < confirmed) {
        let (listed, other) = (listed.raft_address.clone(), member.raft_address.clone());
        return Err(CloneConflict::Stale { id: member.id.clone(), listed, other });
    }
    check(member, &membership, last, |address| host.info_at(address))
}

/// Fails if another node with the incarnation of `member` answers at its listed address, unless
/// the log of `member`, which ends at `last`, is known to be newer.
pub(in crate::node) fn check(
    member: &Member,
    membership: &Membership,
    last: impl FnOnce() -> Option<LastEntry>,
    info_at: impl FnOnce(&str) -> Option<NodeInfo>,
) -> Result<(), CloneConflict> {
    let holder =
        listed_elsewhere(member, membership).and_then(|listed| info_at(&listed.raft_address));
    // A node that has moved may still answer at its old address, but then reports the new address.
    let Some(holder) = holder.filter(|holder| is_clone(&holder.member, member)) else {
        return Ok(());
    };
    if holder.last.is_some() && last() > holder.last {
        return Ok(());
    }
    let Member { id, raft_address: listed, .. } = holder.member;
    Err(CloneConflict::Running { id, listed, other: member.raft_address.clone() })
}

/// Whether `error` means that the leader has refused this node as a clone.
pub(in crate::node) fn is_refusal(error: &JoinError) -> bool {
    matches!(error, JoinError::Call(CallError::Refused { status: STATUS_CLONE, .. }))
}

fn listed_elsewhere<'a>(member: &Member, membership: &'a Membership) -> Option<&'a Member> {
    membership.members.get(&member.id).filter(|listed| is_clone(listed, member))
}

fn is_clone(first: &Member, second: &Member) -> bool {
    first.incarnation == second.incarnation && first.raft_address != second.raft_address
}
