//! The errors of a scrub (a check of the whole database), of a repair (replacing the database with
//! the leader's), and of the related calls between nodes.

use std::io;
use std::sync::Arc;

use crate::engine::check::scrub::Finding;
use crate::engine::run::fault::Fault;
use crate::node::joining::error::JoinError;
use crate::node::requests::{DigestError, MemberError};
use crate::replication::raft::{Index, NodeId};

/// Why two nodes are not compared.
const OTHER_RELEASE: &str = "the nodes run releases whose digests cannot be compared";

/// Why a scrub was not finished.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::node) enum ScrubError {
    #[error("the node is stopping, or a repair runs first")]
    Interrupted,
    /// The database cannot be opened at all, which the scrub reports as damage.
    #[error(transparent)]
    Damaged(Fault),
    /// Every attempt has failed. A later scrub may succeed.
    #[error(transparent)]
    Unreadable(Arc<io::Error>),
}

/// Why a repair has failed. The old database remains, except after `StillDiffers`.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum RepairError {
    #[error("the node is stopping")]
    Stopping,
    #[error("no leader is known")]
    NoLeader,
    #[error("this node leads and no other can: {0}")]
    StillLeads(MemberError),
    #[error(transparent)]
    Call(#[from] JoinError),
    #[error("the leader's database did not arrive: {0}")]
    NotArrived(Box<RepairError>),
    #[error("the leader's database stands at entry {copy}, this one at {own}: ask again")]
    Outdated { copy: Index, own: Index },
    #[error(transparent)]
    NotInstalled(Fault),
    #[error("the database was replaced, but {0}")]
    StillDiffers(Finding),
    #[error(
        "its database may have acknowledged writes that the cluster does not have, and cannot be \
         copied: {0}. If the disk is full, free some space. Otherwise stop the node, save the data \
         with `quorlited rescue DIR FILE`, run `quorlited forget DIR`, and let it join again"
    )]
    NotSaved(String),
}

/// Why this node refuses a peer's request for its database, a page, a detached body (an entry's
/// payload that is stored outside the log) or a digest.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum RepairRefusal {
    // The request is wrong.
    #[error("the request has no {0}")]
    Incomplete(&'static str),
    #[error("the digest request has no {0}")]
    IncompleteDigest(&'static str),
    #[error("{0} is not a member")]
    NotMember(NodeId),

    // The peer must ask another node.
    #[error("this node does not lead")]
    NotLeader,
    #[error("the database of the leader is damaged too: {0}")]
    Damaged(String),
    #[error("this node does not hold it")]
    NoBody,
    #[error("{OTHER_RELEASE}")]
    OtherRelease,
    #[error("the node is stopping")]
    Stopping,

    // The peer may ask again later.
    #[error("the leader has applied {own} entries so far, not {wanted}")]
    Behind { own: Index, wanted: Index },
    #[error("it is computing another digest, so scrub one node at a time")]
    Busy,
    #[error(transparent)]
    NoThread(io::Error),
    #[error(transparent)]
    Digest(Arc<DigestError>),
}

/// Why a peer is left out of a comparison.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerDigestError {
    #[error(transparent)]
    Call(#[from] JoinError),
    #[error("{OTHER_RELEASE}")]
    OtherRelease,
    #[error("it took too long")]
    TooSlow,
}
