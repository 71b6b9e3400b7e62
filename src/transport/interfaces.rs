//! What the transport asks of the node, and what it tells it.
//!
//! Nothing here does anything: these are the places where the threads of the transport and those
//! of the node meet.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use crate::raft::{Append, Configuration, EntryId, Index, Message, NodeId, Term};
use crate::storage::Entry;

/// Told by the threads of the peers; must not block.
pub trait Events: Send + Sync {
    /// A message that came as an answer.
    fn received(&self, from: &NodeId, message: Message);

    /// An append to this peer is over, delivered or not; the next one may be given. Told after the
    /// answer, if there was one.
    fn append_ended(&self, to: &NodeId);

    /// Sending the state is over: what was sent, or that it was not. Told before the answer.
    fn snapshot_ended(&self, to: &NodeId, sent: Option<EntryId>);

    /// The peer holds this body, synced and under its name.
    fn body_held(&self, to: &NodeId, sha256: &str);

    /// The peer is back: something got through after a failure, or for the first time.
    fn reachable(&self, to: &NodeId);

    /// Something did not get through. Refused: its machine says that the process is not there.
    fn unreachable(&self, to: &NodeId, is_refused: bool);

    /// The peer says that this node is no member any more, as of this membership.
    fn removed(&self, by: &NodeId, membership_index: Index);
}

/// What a node says to others; see [`super::Links`], which says it. Nothing here waits for a peer.
pub trait Outbound: Send {
    /// Says who the peers are, and where.
    fn set_peers(&mut self, peers: &[(NodeId, String)]);

    /// Sends a small message.
    fn send(&self, to: &NodeId, message: Message, membership_index: Index);

    /// Sends entries; false: the last append to this peer is not over yet.
    fn append(&self, append: Append, recent: Vec<Entry>, membership_index: Index) -> bool;

    /// Sends the state.
    fn snapshot(&self, to: &NodeId, term: Term, membership_index: Index);

    /// Sends a body ahead of its entry; false: that cannot be.
    fn hand_body(&self, to: &NodeId, sha256: &str) -> bool;

    /// Takes back what `hand_body` asked of all peers.
    fn withdraw_body(&self, sha256: &str);

    /// Gives up what only a leader sends; it may lead again in a moment.
    fn suspend(&self);

    /// Time since a peer last answered anything; `None` if it never did.
    fn silent_for(&self, id: &NodeId) -> Option<Duration>;

    /// Asks whether a peer's process is there.
    fn probe(&self, to: &NodeId);

    /// How the peers are doing.
    fn status(&self) -> Vec<PeerStatus>;

    /// Ends all that is on its way.
    fn stop(&mut self);
}

/// Where the state comes from that is sent to a peer.
pub trait SnapshotSource: Send + Sync {
    /// Begins a copy of the state as of now.
    ///
    /// # Errors
    /// Why there is none now; it is asked again.
    fn open(&self) -> io::Result<SnapshotStream>;

    /// The same, and says which peer it is for.
    ///
    /// # Errors
    /// As [`Self::open`].
    fn open_for(&self, to: &NodeId) -> io::Result<SnapshotStream> {
        let _ = to;
        self.open()
    }
}

/// The state as of one entry.
pub struct SnapshotStream {
    /// The last entry that it covers.
    pub last: EntryId,
    /// The members then, as the body of a membership entry.
    pub membership: String,
    /// What else belongs to it; not looked at here.
    pub settings: Vec<u8>,
    /// How many bytes will come.
    pub bytes: u64,
    /// The bytes. One that fails or ends early makes no snapshot.
    pub reader: Box<dyn Read + Send>,
}

/// Where detached bodies come from.
pub trait BodySource: Send + Sync {
    /// Opens a body that is held, and says how long it is.
    ///
    /// # Errors
    /// `NotFound` when it is not held, else the system's.
    fn open(&self, sha256: &str) -> io::Result<(u64, File)>;
}

/// What is known of one who sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// It may say what it wants.
    Member,
    /// It was one, and is told so.
    Removed {
        /// The membership that this node goes by.
        index: Index,
    },
    /// Nobody knows it.
    Stranger,
}

/// Told by the listener's threads. Each call is one request of a peer that has been checked: the
/// secret, the cluster, to whom it goes, from whom it comes, and that it arrived as it was sent.
pub trait Inbox: Send + Sync {
    /// Whether `sender`, whose own membership is that of entry `membership_index`, may be heard.
    fn knows(&self, sender: &NodeId, membership_index: Index) -> Known;

    /// The members that a membership entry's body names; `None` when it names none.
    fn configuration(&self, membership: &[u8]) -> Option<Configuration>;

    /// The members that a membership entry puts in force; `None` when it names none.
    fn configuration_by(&self, entry: &Entry) -> Option<Configuration> {
        self.configuration(&entry.body)
    }

    /// A message, with the bodies of an append's entries. The answer goes into `reply` if it comes
    /// soon; when that fails, since nobody waits any more, it has to be sent as a message. Who has
    /// no answer drops `reply`, and so ends the request.
    fn deliver(&self, from: NodeId, message: Message, entries: Vec<Entry>, reply: Sender<Message>);

    /// Whether a body is held, or not needed any more.
    fn holds_body(&self, sha256: &str) -> bool;

    /// Reads a body that is held, of an entry that came in pieces.
    ///
    /// # Errors
    /// `NotFound` when it is not held, or not what it was; `Unsupported` when entries are only taken
    /// as a whole.
    fn read_body(&self, sha256: &str) -> io::Result<Arc<[u8]>> {
        let _ = sha256;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// A body has come: a file of its own, synced, hashed, and named by its SHA-256.
    ///
    /// # Errors
    /// Why it cannot be kept. The sender is told, and tries again.
    fn body_received(&self, path: PathBuf, sha256: &str, bytes: u64) -> io::Result<()>;

    /// So many bytes of a state have come, of so many.
    fn snapshot_coming(&self, from: &NodeId, received: u64, bytes: u64) {
        let _ = (from, received, bytes);
    }

    /// A state has come; as in [`Inbox::deliver`], the answer goes into `reply`.
    fn snapshot_received(
        &self,
        from: NodeId,
        term: Term,
        snapshot: ReceivedSnapshot,
        reply: Sender<Message>,
    );
}

/// A state that has come: a file of its own, synced and hashed. Who takes it moves or removes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedSnapshot {
    /// The last entry that it covers.
    pub last: EntryId,
    /// See [`SnapshotStream::membership`].
    pub membership: String,
    /// See [`SnapshotStream::settings`].
    pub settings: Vec<u8>,
    /// Where it is.
    pub path: PathBuf,
    /// Its length.
    pub bytes: u64,
    /// Its SHA-256, in lower-case hexadecimal.
    pub sha256: String,
}

/// How one peer is doing, for whoever shows it.
#[derive(Clone, Debug, Default)]
pub struct PeerStatus {
    /// Which one.
    pub id: NodeId,
    /// Where it is called.
    pub address: String,
    /// Whether the last attempt got through; `None` before the first.
    pub is_reachable: Option<bool>,
    /// Time since it last answered.
    pub last_contact: Option<Duration>,
    /// Why the last failure failed.
    pub last_error: Option<String>,
    /// Bytes of messages, bodies and snapshots sent.
    pub bytes_sent: u64,
    /// Messages sent on the now connection.
    pub messages: u64,
    /// Appends sent.
    pub appends: u64,
    /// What did not get through, or was refused.
    pub failures: u64,
    /// Messages dropped because the peer was too slow.
    pub dropped: u64,
    /// Bytes sent of the snapshot that is being sent, and all of them.
    pub snapshot: Option<(u64, u64)>,
    /// Bytes of bodies that it has taken; none counts twice because it is sent again.
    pub body_bytes: u64,
    /// Bodies waiting to be handed to it.
    pub bodies_waiting: usize,
}
