//! The errors of joining, bootstrapping and leaving a cluster.
//!
//! There is one type for each consequence: a `JoinError` is retried, a `FatalJoinError` ends the
//! process, a `CallRefusal` is sent to the calling node, and a `LeaveError` does not prevent the
//! shutdown.

use std::io;
use std::time::Duration;

use crate::node::cluster::identity_file::IdentityError;
use crate::node::requests::MemberError;
use crate::replication::transport::CallError;

/// A failed attempt to join or found a cluster. The node logs the error and tries again.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum JoinError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// An error from the `JoinAs` callback, which supplies the credentials for joining.
    #[error("{0}")]
    Credentials(String),
    /// An error from the discovery service (a `List` or a `Register`).
    #[error("{0}")]
    Service(String),
    #[error("the node is stopping")]
    Stopping,
    #[error("this node has members or a log already")]
    NotEmpty,

    // Joining.
    #[error("a node cannot join itself")]
    OwnAddress,
    #[error("its response is invalid")]
    InvalidResponse,
    #[error("the leader was not found at {0} nodes")]
    TooManyHops(usize),
    #[error("failed to join via node at {address}: {reason}")]
    Via { address: String, reason: Box<JoinError> },
    #[error("a cluster is at {}, but joining it failed", .0.join(", "))]
    NotAdmitted(Vec<String>),
    #[error("no node of a cluster was found")]
    NoNode,
    #[error("the node at {0} belongs to no cluster yet")]
    NoClusterAt(String),
    #[error("the node at {0} belongs to another cluster")]
    OtherClusterAt(String),
    /// A new node cannot know which cluster's data it is meant to hold.
    #[error(
        "discovery finds more than one cluster: give each its own name, or pick one with -join"
    )]
    SeveralClusters,

    // Bootstrapping.
    #[error("{found} of {expected} nodes are here")]
    TooFew { found: usize, expected: usize },
    #[error(
        "at most half of the listed voters answer ({}), and the others may be a cluster: start \
         them, or take them off the list",
        .0.join(", ")
    )]
    NoMajority(Vec<String>),
    #[error("the nodes that answer are empty, and the one at {} may have data", .0.join(" or "))]
    MayHaveData(Vec<String>),
    #[error("two nodes are called {id}, at {one} and {other}: one needs another -node-id")]
    SameId { id: String, one: String, other: String },
    #[error("node {0} is to found the cluster")]
    OtherFounder(String),
    #[error("node {0} has yet to give up founding a cluster")]
    CompetingFounder(String),
    #[error(
        "node {0} is bound to another cluster: start the founder of that cluster, or run \
         `quorlited forget DIR` on node {0} if the founder is gone for good"
    )]
    BoundElsewhere(String),
    #[error(transparent)]
    ClusterSeen(#[from] ClusterSeen),

    // Discovery through a key in a store (`Register`).
    #[error("{0} does not exist")]
    NoKey(String),
    #[error("{0} does not exist; this node creates it in {1:?}")]
    NoKeyYet(String, Duration),
    #[error("{0} describes no node: delete it, or use another -disco-key")]
    InvalidKey(String),
    #[error(
        "{key} names node {id:?}: {reason}; delete the key only if its cluster is gone for good"
    )]
    ViaKey { key: String, id: String, reason: Box<JoinError> },
    #[error(
        "{key} belongs to another cluster, at {address}: give each cluster its own -disco-key, or \
         delete the key if that cluster is gone"
    )]
    ForeignKey { key: String, address: String },
}

/// The refusal of a node that has seen a cluster to take part in founding another.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {id} has seen a cluster at {address} and founds no second one: start the nodes of that \
     cluster, or run `quorlited forget DIR` on node {id} if that cluster is gone for good"
)]
pub(in crate::node) struct ClusterSeen {
    pub(super) id: String,
    pub(super) address: String,
}

/// The HTTP status of a refused call that has no more specific status.
pub(super) const STATUS_REFUSED: u16 = 409;

/// The HTTP status with which a caller is refused as a clone.
pub(super) const STATUS_CLONE: u16 = 423;

const CLONE_MESSAGE_PREFIX: &str = "two nodes run from copies of one data directory";

/// Why a node counts as a clone, which runs from a copy of a member's data directory; see `clones`.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum CloneConflict {
    #[error(
        "{CLONE_MESSAGE_PREFIX}: node {id} answers at {listed}, so the one at {other} is refused. Stop the \
         copy, run `quorlited forget DIR` on it, and start it as a new node, with a -node-id of \
         its own or none"
    )]
    Running { id: String, listed: String, other: String },
    #[error(
        "{CLONE_MESSAGE_PREFIX}: the one at {other} lacks entries that node {id} has confirmed from \
         {listed}, so it is an old copy and is refused. Run `quorlited forget DIR` on it, and \
         start it with -join; it needs a -node-id of its own unless the original is gone for good"
    )]
    Stale { id: String, listed: String, other: String },
}

/// An error after which the node gives up, and the process exits.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum FatalJoinError {
    #[error("clustering failure: failed to join cluster: failed to join cluster")]
    AttemptsExhausted,
    #[error("clustering failure: bootstrap: no cluster within {waited:?}: {reason}")]
    BootstrapTimeout { waited: Duration, reason: JoinError },
    #[error(transparent)]
    CloneConflict(JoinError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Why another node's call is refused.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum CallRefusal {
    #[error(
        "the cluster has stored a secret that arrived over TLS, such as a bucket's key, and would \
         send it to {0} unencrypted. Restart all nodes with -node-cert and -node-key, or with \
         -allow-cleartext"
    )]
    Cleartext(String),
    #[error("this version does not support the call {0}")]
    UnknownCall(String),
    #[error("the request has no valid member field")]
    NoMember,
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("leader not found")]
    NoLeader,
    #[error(
        "node {0} was removed from the cluster; to join again, run `quorlited forget DIR` on it, \
         which moves its data aside, and start it with -join. That is also right if it has \
         once started without its disk. Only if the leader runs from an old image and has fewer \
         writes, stop the leader and run `quorlite takeover` on node {0}"
    )]
    Removed(String),
    #[error(
        "it belongs to another cluster. If it has lost its disk, the data of the calling node may \
         be the last copy: `quorlite takeover` continues with it"
    )]
    OtherCluster,
    #[error("the claim has no cluster id")]
    NamelessClaim,
    #[error("node {0} has another data directory by now")]
    OtherIncarnation(String),
    #[error("it is in use, has discovery, or was not called as a member of that cluster")]
    NotRecallable,
    /// Why a member that has lost its disk refuses, in the words of `IdentityMonitor`.
    #[error("{0}")]
    WipedMember(String),
    #[error("node {0} has members already")]
    HasMembers(String),
    #[error(transparent)]
    ClusterSeen(#[from] ClusterSeen),
    #[error(transparent)]
    CloneConflict(CloneConflict),
    #[error(transparent)]
    Change(MemberError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl CallRefusal {
    /// The HTTP status, which is the error code for the caller.
    pub(super) fn status(&self) -> u16 {
        if matches!(self, Self::CloneConflict(_)) { STATUS_CLONE } else { STATUS_REFUSED }
    }
}

/// A failure to leave the cluster at shutdown. The node stops anyway, and may still be a member.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum LeaveError {
    #[error("leader not found")]
    NoLeader,
    #[error("the leader is not a member")]
    UnlistedLeader,
    #[error("another node has become the leader")]
    OtherLeader,
    #[error("it was removed before")]
    RemovedBefore,
    #[error(transparent)]
    Change(MemberError),
    #[error(transparent)]
    Call(#[from] JoinError),
    #[error(transparent)]
    File(#[from] io::Error),
}
