//! The traits that connect the transport to the rest of the node.
//!
//! The node sends through `Outbound`, and learns the results through `Events`. It receives requests
//! through `Inbox`. `SnapshotSource` and `BodySource` supply the data of outgoing transfers. A
//! *body* here is a detached body: a file that a log entry refers to by SHA-256 instead of
//! containing it.
//!
//! Every Raft message travels with a [`ProvenanceTag`], which describes its sender's committed
//! history. A message arrives without one only if its sender's release is no longer supported.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::common::os::fs::UnwatchedFile as File;
use crate::replication::raft::{
    Append, Configuration, EntryId, Index, Message, NodeId, ProvenanceTag, Term,
};
use crate::replication::storage::Entry;

/// Callbacks from the peer threads. They must not block.
pub trait Events: Send + Sync {
    /// A Raft message arrived in a response.
    fn received(&self, from: &NodeId, message: Message, tag: Option<ProvenanceTag>);

    /// An append has ended, delivered or not, so the next may be queued. Called after `received`.
    fn append_ended(&self, to: &NodeId);

    /// A snapshot transfer has ended; `sent` is `None` on failure. Called before `received`.
    fn snapshot_ended(&self, to: &NodeId, sent: Option<EntryId>);

    /// The peer has stored this body durably.
    fn body_held(&self, to: &NodeId, sha256: &str);

    /// The peer has no disk space for this body. The transfer is retried until the body is
    /// withdrawn.
    fn body_refused(&self, to: &NodeId, sha256: &str) {
        let _ = (to, sha256);
    }

    /// A request succeeded for the first time, or after the peer was unreachable.
    fn reachable(&self, to: &NodeId);

    /// A request or probe failed. `is_refused` means that no process listens at the address.
    fn unreachable(&self, to: &NodeId, is_refused: bool);

    /// The peer reports that its membership at this index no longer includes this node.
    fn removed(&self, by: &NodeId, membership_index: Index);
}

/// Sends to peers without waiting for them. [`super::Links`] implements it.
pub trait Outbound: Send {
    /// Sets the peers and their addresses.
    fn set_peers(&mut self, peers: &[(NodeId, String)]);

    /// Sends a small message.
    fn send(&self, to: &NodeId, message: Message, membership_index: Index, tag: ProvenanceTag);

    /// Queues an append. Returns false if one is still pending or the peer is unknown.
    fn append(
        &self,
        append: Append,
        recent: Vec<Entry>,
        membership_index: Index,
        tag: ProvenanceTag,
    ) -> bool;

    /// Queues a snapshot transfer.
    fn snapshot(&self, to: &NodeId, term: Term, membership_index: Index, tag: ProvenanceTag);

    /// Queues a body ahead of its entry. Returns false if it cannot be queued.
    fn hand_body(&self, to: &NodeId, sha256: &str) -> bool;

    /// Cancels `hand_body` for this body on all peers.
    fn withdraw_body(&self, sha256: &str);

    /// Cancels the leader's pending work, but keeps open snapshots briefly in case of re-election.
    fn suspend(&self);

    /// Time since a peer's last response; `None` if it has never responded.
    fn silent_for(&self, id: &NodeId) -> Option<Duration>;

    /// Checks whether a peer's process is listening.
    fn probe(&self, to: &NodeId);

    /// The status of each peer.
    fn status(&self) -> Vec<PeerStatus>;

    /// Aborts all requests and stops sending.
    fn stop(&mut self);
}

/// Provides the snapshots to send to peers.
pub trait SnapshotSource: Send + Sync {
    /// Opens a snapshot of the current state for a peer. After an error it is called again later.
    fn open(&self, to: &NodeId) -> io::Result<SnapshotStream>;
}

/// A snapshot being read.
pub struct SnapshotStream {
    /// The last entry that it covers.
    pub last: EntryId,
    /// The membership as of `last`, encoded like the body of a membership entry.
    pub membership: String,
    /// Further state, opaque to the transport.
    pub settings: Vec<u8>,
    /// The total size in bytes.
    pub bytes: u64,
    /// The data. A read error or an early end fails the transfer.
    pub reader: Box<dyn Read + Send>,
}

/// Provides the detached bodies to send to peers.
pub trait BodySource: Send + Sync {
    /// Returns a body's length and its open file, or a `NotFound` error if it does not exist.
    fn open(&self, sha256: &str) -> io::Result<(u64, File)>;
}

/// A sender's membership status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// The sender's requests are accepted.
    Member,
    /// The sender is a former member, and the response reports its removal.
    Removed {
        /// The log index of this node's membership.
        index: Index,
    },
    /// The sender is unknown and is refused.
    Stranger,
}

/// Callbacks from the listener's threads. Except for `knows`, they run only after the request's
/// secret, cluster, receiver, sender and checksum have been checked.
pub trait Inbox: Send + Sync {
    /// Classifies `sender`, whose own membership is the entry at `membership_index`.
    fn knows(&self, sender: &NodeId, membership_index: Index) -> Known;

    /// The configuration that a membership entry puts in force; `None` if it is invalid.
    fn configuration(&self, entry: &Entry) -> Option<Configuration>;

    /// Delivers a message, with its entries if it is an append. Send the reply to `reply`. If that
    /// fails, the request has timed out, and the reply must be sent as a separate message. Drop
    /// `reply` to end the request without a reply.
    fn deliver(
        &self,
        from: NodeId,
        message: Message,
        entries: Vec<Entry>,
        tag: Option<ProvenanceTag>,
        reply: ReplySlot,
    );

    /// Whether this node has the body, or no longer needs it.
    fn holds_body(&self, sha256: &str) -> bool;

    /// Reads the stored body of an entry that was sent in pieces.
    ///
    /// # Errors `NotFound` if the body is missing or corrupt.
    fn read_body(&self, sha256: &str) -> io::Result<Arc<[u8]>>;

    /// Accepts a received body, which is synced, verified and named by its SHA-256. An error goes
    /// to the sender, which retries.
    fn body_received(&self, path: PathBuf, sha256: &str, bytes: u64) -> io::Result<()>;

    /// Reports the progress of an incoming snapshot: `received` out of `bytes`.
    fn snapshot_coming(&self, from: &NodeId, received: u64, bytes: u64) {
        let _ = (from, received, bytes);
    }

    /// Reports that a body or a snapshot was refused because the disk has no space for it.
    fn transfer_refused(&self, reason: &str) {
        let _ = reason;
    }

    /// Delivers a complete snapshot. `reply` works as in [`Inbox::deliver`].
    fn snapshot_received(
        &self,
        from: NodeId,
        term: Term,
        snapshot: ReceivedSnapshot,
        tag: Option<ProvenanceTag>,
        reply: ReplySlot,
    );
}

/// The slot for the response to an open request.
pub struct ReplySlot(Sender<(Message, ProvenanceTag)>);

/// Receives what is put into a [`ReplySlot`].
pub(crate) type ReplyReceiver = Receiver<(Message, ProvenanceTag)>;

impl ReplySlot {
    pub(crate) fn open() -> (Self, ReplyReceiver) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    /// Sends the response. Returns the message to the caller if the request is no longer waiting.
    pub fn fill(&self, message: Message, tag: ProvenanceTag) -> Option<Message> {
        self.0.try_send((message, tag)).err().map(|unsent| unsent.into_inner().0)
    }
}

/// A received snapshot, synced and verified. The consumer must move or remove its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedSnapshot {
    /// The last entry that it covers.
    pub last: EntryId,
    /// See [`SnapshotStream::membership`].
    pub membership: String,
    /// See [`SnapshotStream::settings`].
    pub settings: Vec<u8>,
    /// The path of its file.
    pub path: PathBuf,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The file's SHA-256, in lower-case hexadecimal.
    pub sha256: String,
}

/// A peer's connection status and counters.
#[derive(Clone, Debug, Default)]
pub struct PeerStatus {
    /// The node's ID.
    pub id: NodeId,
    /// The node's Raft address.
    pub address: String,
    /// Whether the last request reached the node; `None` before the first request.
    pub is_reachable: Option<bool>,
    /// Time since the node's last response.
    pub last_contact: Option<Duration>,
    /// The most recent error.
    pub last_error: Option<String>,
    /// Bytes of messages, bodies and snapshots sent.
    pub bytes_sent: u64,
    /// Messages sent on the urgent connection.
    pub messages: u64,
    /// Appends sent.
    pub appends: u64,
    /// Requests that failed or were refused.
    pub failures: u64,
    /// Messages dropped because the peer was too slow.
    pub dropped: u64,
    /// Bytes sent and total bytes of the snapshot in progress.
    pub snapshot: Option<(u64, u64)>,
    /// Body bytes that the peer has accepted, not counting resent ones.
    pub body_bytes: u64,
    /// Bodies queued for the peer.
    pub bodies_waiting: usize,
}
