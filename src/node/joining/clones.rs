//! Tells a member that has moved from a clone: a node that runs on a copy of its data directory.
//!
//! Both show a known incarnation at a new address. Two nodes must not vote as one, so one stops:
//!
//! | at the listed address | the log at the new address | who is the member |
//! |---|---|---|
//! | anything | lacks entries that the member has confirmed | the listed one, even if it is off |
//! | the same incarnation | is not newer than that one's | the listed one |
//! | the same incarnation | is newer (Raft paper, 5.4.1) | the new one |
//! | nobody, or another node | anything else | the new one |
//!
//! Only the leader knows what a member has confirmed, and only since its election. A clone that a
//! later leader admits gets all committed entries from it, like any member that lags.

use super::calls::JoinHost;
use super::error::{CLONE_WORDS, CloneConflict, JoinError, STATUS_CLONE, STATUS_REFUSED};
use super::info::{LastEntry, NodeInfo};
use crate::node::cluster::membership::{Member, Membership};
use crate::transport::CallError;

/// Fails if the calling `member` is a clone that must not take the place of the listed one.
pub(super) fn check_caller(member: &Member, host: &dyn JoinHost) -> Result<(), CloneConflict> {
    let membership = host.membership();
    let Some(listed) = listed_elsewhere(member, &membership) else { return Ok(()) };
    // A true member may confirm more at any time, so its log is asked for afterwards.
    let confirmed = host.confirmed(&member.id);
    let last = || {
        let info = host.info_at(&member.raft_address)?;
        // A member that knows of its loss fetches the entries before it votes.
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
    let holder = listed_elsewhere(member, membership).and_then(|one| info_at(&one.raft_address));
    // A node that has moved may still answer at its old address, and then names the new one.
    let Some(holder) = holder.filter(|holder| is_clone(&holder.member, member)) else {
        return Ok(());
    };
    if holder.last.is_some() && last() > holder.last {
        return Ok(());
    }
    let Member { id, raft_address: listed, .. } = holder.member;
    Err(CloneConflict::Running { id, listed, other: member.raft_address.clone() })
}

/// Whether the leader has refused this node as a clone.
pub(in crate::node) fn is_refusal(why: &JoinError) -> bool {
    let JoinError::Call(CallError::Refused { status, text }) = why else { return false };
    match *status {
        STATUS_CLONE => true,
        // Releases up to 0.4.0 send this status for a clone too.
        STATUS_REFUSED => text.starts_with(CLONE_WORDS),
        _ => false,
    }
}

fn listed_elsewhere<'a>(member: &Member, membership: &'a Membership) -> Option<&'a Member> {
    membership.members.get(&member.id).filter(|listed| is_clone(listed, member))
}

fn is_clone(one: &Member, other: &Member) -> bool {
    one.incarnation == other.incarnation && one.raft_address != other.raft_address
}
