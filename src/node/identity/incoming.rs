//! Pure functions that decide how a node reacts to the `info` and `recall` calls of other nodes.
//!
//! A member that has lost its disk may bootstrap a cluster of its own by mistake. Its old cluster
//! then *claims* it: an `info` call addresses it as a member. With `recall`, the old leader asks it
//! to reset and rejoin. An `info` call can also announce a *takeover*, a manual failover to the
//! caller.
//!
//! `recall` requires the same permission as a voter's `join`. A caller with that permission could
//! also join this node's cluster and lead it, so the call grants nothing new.

use super::facts::LocalData;
use crate::node::cluster::membership::{Member, Membership, is_address};
use crate::node::joining::info::InfoQuestion;
use crate::node::joining::messages::MemberRequest;
use crate::node::settings::ClusterSettings;

/// What an `info` call reveals to the called node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PeerNotice<'a> {
    /// The node at this Raft address announces that it has taken over. It may have moved or been
    /// removed, so the membership may not have the address. The next poll of `monitor` verifies the
    /// announcement at that address.
    Takeover { address: &'a str },
    /// Node `from` of another cluster expects its member `to` at this node's address.
    Claim { from: &'a str, to: &'a str },
}

pub(super) fn read_notice<'a>(
    question: &'a InfoQuestion,
    membership: &Membership,
    local_data: LocalData,
) -> Option<PeerNotice<'a>> {
    let cluster = question.cluster.as_deref()?;
    let address = question.raft.as_deref()?;
    if cluster == membership.cluster {
        let timeline = question.history.as_deref()?;
        if membership.is_foreign(timeline) && is_address(address) {
            return Some(PeerNotice::Takeover { address });
        }
        return None;
    }
    if membership.members.is_empty() {
        return None;
    }
    // A caller that a takeover has left out has old data, and a backup that was restored here may
    // be newer.
    if question.superseded && local_data != LocalData::Empty {
        return None;
    }
    Some(PeerNotice::Claim { from: question.from.as_deref()?, to: question.to.as_deref()? })
}

/// Whether this node gives up its cluster for that of the calling leader. `is_claimed` is true if
/// another cluster has addressed this node as its member.
pub(super) fn accepts_recall(
    request: &MemberRequest,
    own: &Member,
    flags: &ClusterSettings,
    local_data: LocalData,
    is_claimed: bool,
) -> bool {
    let is_for_this_node = request.to.as_ref() == Some(&own.incarnation);
    if !is_for_this_node || !is_address(&request.member.raft_address) {
        return false;
    }
    // With discovery, the service decides which cluster a new node joins.
    if flags.discovery.is_some() {
        return false;
    }
    if local_data == LocalData::Written {
        return false;
    }
    let was_left_out = request.former.as_ref() == Some(&own.id);
    is_claimed || was_left_out
}

/// Returns the error for the clients of a node that `caller` claims, or `None` if the node keeps
/// serving.
pub(super) fn claimed_node_error(caller: &str, local_data: LocalData) -> Option<String> {
    let (state, remedy) = match local_data {
        LocalData::Written => return None,
        LocalData::Empty => ("is empty", "restart it with -join"),
        LocalData::NewFounder => (
            "has founded a second cluster, whose writes are kept in its data directory",
            "stop it, save them with `quorlited rescue DIR FILE`, run `quorlited forget DIR`, and \
             restart it with -join",
        ),
        LocalData::RestoredBackup => (
            "has only a restored backup, which is the newer data only if a takeover has left \
             the caller out before",
            "run `quorlited forget DIR` here, and restart it with -join in place of \
             -auto-restore",
        ),
    };
    Some(format!(
        "this node {state}, and node {caller:?} of another cluster calls it as its member. A \
         voter rejoins by itself when that cluster has a leader; if none can be elected, run \
         `quorlite takeover` there. Otherwise {remedy} and the Raft address of that node. To \
         keep it apart, stop that cluster or remove this node from it, and restart this node"
    ))
}
