//! The HTTP handler for `/raft/`: validates requests from other nodes and passes them to an
//! [`Inbox`].
//!
//! The checks are ordered so that a bad request is refused as early as possible. The secret is
//! checked before the body is read. Version, cluster, receiver and sender are checked from the
//! first bytes. Only then is the rest read, and its checksum and contents verified. A failed check
//! only increments a counter and returns an error message.
//!
//! The handler waits for the node's Raft reply, so that the reply can travel in the HTTP response.
//! It holds back an append until this node has the detached bodies (files referred to by SHA-256)
//! that the entries need.

use std::io::{ErrorKind, Read as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::call::marked;
use super::contents::{Digest, FrameContents};
use super::frame::{self, FrameEnvelope, HEAD_BYTES_MAX};
use super::interfaces::{Inbox, Known, ReplyReceiver, ReplySlot};
use super::limits::{
    BULK_REPLY_MAX, LARGE_BYTES, MESSAGE_BYTES_MAX, PIECE_BYTES, SETTINGS_BYTES_MAX,
    URGENT_REPLY_MAX,
};
use super::links::MESSAGE_PATH;
use super::local_node::{HISTORY_HEADER, LocalNode, RECOVERY_HEADER, SECRET_HEADER};
use super::quiescence::QUIESCE_HEADER;
use super::receiving::{
    BUSY, FilePiece, InboundError, IncomingTransfers, MALFORMED, NO_SPACE, SnapshotMeta,
};
use super::sending::{BODY_PATH, SNAPSHOT_PATH};
use crate::common::http::{Content, Handler, Header, Method, Reply, Request};
use crate::common::os::SpaceSource;
use crate::common::stats::{self, Stat};
use crate::common::util::hex;
use crate::replication::command::Command;
use crate::replication::raft::{
    self, EntryId, EntryKind, Head, Index, Message, NodeId, Payload, ProvenanceTag,
};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::{BODY_BYTES_MAX, Entry, Reader};

/// The maximum size of a body or snapshot request.
const TRANSFER_BYTES_MAX: u64 =
    (PIECE_BYTES + 2 * SETTINGS_BYTES_MAX + HEAD_BYTES_MAX + 128) as u64;

/// The most memory reserved for a request before its bytes arrive. Most requests fit.
const RESERVED_BYTES: u64 = PIECE_BYTES as u64 + 4096;

/// Handles the requests from other nodes whose path begins with `/raft/`.
pub struct Inbound {
    local: Arc<LocalNode>,
    log: Reader,
    inbox: Arc<dyn Inbox>,
    receiving: IncomingTransfers,
    /// Whether a large message is in memory.
    has_large: AtomicBool,
}

/// The contents of a successful response.
enum InboundReply {
    Nothing,
    Contents(FrameContents<'static>),
    Message(Message, ProvenanceTag),
}

impl Inbound {
    /// Creates the handler. Transfers are written to `incoming`, which may be the bodies directory.
    pub fn new(
        local: Arc<LocalNode>,
        log: Reader,
        inbox: Arc<dyn Inbox>,
        incoming: Bodies,
        space: SpaceSource,
    ) -> Self {
        let receiving = IncomingTransfers::new(incoming, space);
        Self { local, log, inbox, receiving, has_large: AtomicBool::new(false) }
    }

    /// Looks only at the envelope of a stranger's request, and returns the reply that tells a former
    /// member of its removal. A member that has lost its disk and founded a cluster of its own also
    /// learns here that its old cluster is calling.
    pub(crate) fn answer_stranger(&self, request: &mut Request<'_>) -> Option<Reply> {
        let mut bytes = Vec::new();
        if request.path != MESSAGE_PATH {
            return None;
        }
        read(request, HEAD_BYTES_MAX as u64, &mut bytes).ok()?;
        let (envelope, _) = frame::peek(&bytes).ok()?;
        Some(self.reply(&envelope, self.check_sender(&envelope).ok()??))
    }

    fn serve(&self, request: &mut Request<'_>) -> Result<Reply, InboundError> {
        if !matches!(request.path.as_str(), MESSAGE_PATH | BODY_PATH | SNAPSHOT_PATH) {
            stats::add(Stat::UnknownPaths, 1);
            return Err(InboundError::new(404, "there is nothing under this path"));
        }
        if request.method != Method::Post {
            return Err(InboundError::new(405, "only POST is understood here"));
        }
        if !self.local.admits(request.header(SECRET_HEADER)) {
            self.local.complain(request.peer.ip(), request.header(SECRET_HEADER));
            return Err(InboundError::new(403, "the secret between the nodes is missing or wrong"));
        }
        let Some(length) = request.body.length() else {
            return Err(InboundError::new(411, "the Content-Length header is required"));
        };
        let mut bytes = Vec::with_capacity(HEAD_BYTES_MAX);
        read(request, HEAD_BYTES_MAX as u64, &mut bytes)?;
        let (envelope, _) = frame::peek(&bytes).map_err(|error| refusal(&error))?;
        if let Some(response) = self.check_sender(&envelope)? {
            return Ok(self.reply(&envelope, response));
        }
        let is_message = request.path == MESSAGE_PATH;
        let length_max = if is_message { MESSAGE_BYTES_MAX } else { TRANSFER_BYTES_MAX };
        if length > length_max {
            return Err(InboundError::new(413, format!("more than {length_max} bytes")));
        }
        let _large = self.large_permit(length)?;
        if length > bytes.len() as u64 {
            let reserved = usize::try_from(length.min(RESERVED_BYTES)).unwrap_or(0);
            bytes.reserve_exact(reserved);
            read(request, length_max, &mut bytes)?;
        }
        let (envelope, contents) = frame::decode(&bytes).map_err(|error| refusal(&error))?;
        if contents.is_leader_message()
            && !self.local.shares_recovery(request.header(RECOVERY_HEADER))
        {
            let text = "the members were set by hand here (raft/peers.json), and the sender does \
                        not know of it: give it the same file, or run `quorlited forget DIR` on it";
            return Err(InboundError::new(409, text));
        }
        stats::add(Stat::TransportReceived, 1);
        self.receiving.expire();
        let unchanged = contents.unchanged_reply(envelope.term);
        if unchanged.is_some() {
            self.local.quiescence().watch(&request.client);
        }
        let tag = request.header(HISTORY_HEADER).and_then(ProvenanceTag::parse);
        let response =
            self.dispatch(&request.path, &envelope, tag, contents).inspect_err(|refusal| {
                if refusal.status == NO_SPACE {
                    self.inbox.transfer_refused(&refusal.text);
                }
            })?;
        if let InboundReply::Message(reply, tag) = &response
            && Some(reply) == unchanged.as_ref()
            && request.header(QUIESCE_HEADER).is_some()
            && !self.local.quiescence().wants_heartbeats()
        {
            let headers = with_tag((QUIESCE_HEADER, "1".into()), Some(*tag));
            return Ok(marked(Reply { status: 204, headers, content: Content::Empty }));
        }
        Ok(self.reply(&envelope, response))
    }

    /// Checks cluster, receiver and sender. Returns `None` for a member, and a `Removed` reply for
    /// a former member.
    fn check_sender(&self, envelope: &FrameEnvelope) -> Result<Option<InboundReply>, InboundError> {
        let cluster = self.local.cluster();
        if cluster.is_empty() {
            return Err(InboundError::new(409, "this node belongs to no cluster yet"));
        }
        if *envelope.cluster != *cluster {
            self.local.warn_other_cluster(&envelope.from, &envelope.to);
            return Err(InboundError::new(403, "this node belongs to another cluster"));
        }
        if envelope.to != *self.local.id() {
            let text = format!("this node is {}, and not {}", self.local.id(), envelope.to);
            return Err(InboundError::new(421, text));
        }
        match self.inbox.knows(&envelope.from, envelope.membership_index) {
            Known::Member => Ok(None),
            Known::Removed { index } => {
                stats::add(Stat::TransportRefused, 1);
                Ok(Some(InboundReply::Contents(FrameContents::Removed { index })))
            }
            Known::Stranger => {
                let text = format!("{} is not a member of this cluster", envelope.from);
                Err(InboundError::new(403, text))
            }
        }
    }

    /// Takes the slot for a large message if `length` needs it. Refuses if the slot is in use.
    fn large_permit(&self, length: u64) -> Result<Option<LargeMessagePermit<'_>>, InboundError> {
        if length <= LARGE_BYTES {
            return Ok(None);
        }
        if self.has_large.swap(true, Ordering::Acquire) {
            return Err(InboundError::new(
                BUSY,
                "another large message is being read, try again soon",
            ));
        }
        Ok(Some(LargeMessagePermit(&self.has_large)))
    }

    fn dispatch(
        &self,
        path: &str,
        envelope: &FrameEnvelope,
        tag: Option<ProvenanceTag>,
        contents: FrameContents<'_>,
    ) -> Result<InboundReply, InboundError> {
        match (path, contents) {
            (MESSAGE_PATH, FrameContents::Message(payload)) => {
                Ok(self.deliver(envelope, tag, payload, Vec::new()))
            }
            (MESSAGE_PATH, FrameContents::Append { prev, commit, round, entries }) => {
                self.append(envelope, tag, prev, entries, (commit, round))
            }
            (
                MESSAGE_PATH,
                FrameContents::LargeAppend { prev, commit, round, term, kind, sha256 },
            ) => {
                // The entry's size is not known yet, so it always counts as large.
                let _large = self.large_permit(u64::MAX)?;
                let Some(body) = self.read_body(&sha256)? else {
                    return Ok(InboundReply::Contents(FrameContents::BodyNeeded { sha256 }));
                };
                let id = EntryId { term, index: prev.index + 1 };
                self.append(envelope, tag, prev, vec![Entry { id, kind, body }], (commit, round))
            }
            (BODY_PATH, FrameContents::BodyPiece { sha256, bytes, offset, piece }) => {
                self.body_piece(&sha256, bytes, FilePiece { offset, bytes: piece })
            }
            (
                SNAPSHOT_PATH,
                FrameContents::SnapshotBegin { session, last, bytes, membership, settings },
            ) => {
                let membership = membership.to_owned();
                let settings = settings.to_owned();
                let (from, term) = (envelope.from.clone(), envelope.term);
                let meta = SnapshotMeta { from, term, session, last, bytes, membership, settings };
                let received = self.receiving.begin_snapshot(meta)?;
                self.inbox.snapshot_coming(&envelope.from, received, bytes);
                Ok(have(received))
            }
            (SNAPSHOT_PATH, FrameContents::SnapshotPiece { session, offset, piece }) => {
                let piece = FilePiece { offset, bytes: piece };
                let (received, bytes) =
                    self.receiving.snapshot_piece(&envelope.from, session, piece)?;
                self.inbox.snapshot_coming(&envelope.from, received, bytes);
                Ok(have(received))
            }
            (SNAPSHOT_PATH, FrameContents::SnapshotEnd { session, sha256 }) => {
                let snapshot = self.receiving.end_snapshot(&envelope.from, session, &sha256)?;
                stats::add(Stat::TransportSnapshotsReceived, 1);
                let (from, (slot, receiver)) = (envelope.from.clone(), ReplySlot::open());
                self.inbox.snapshot_received(from, envelope.term, snapshot, tag, slot);
                Ok(wait_for(&receiver, BULK_REPLY_MAX))
            }
            _ => Err(InboundError::new(MALFORMED, "this message has no meaning under this path")),
        }
    }

    fn append(
        &self,
        envelope: &FrameEnvelope,
        tag: Option<ProvenanceTag>,
        prev: EntryId,
        entries: Vec<Entry>,
        (commit, round): (Index, u64),
    ) -> Result<InboundReply, InboundError> {
        if let Some(sha256) = body_needed(&*self.inbox, &self.log, &entries) {
            return Ok(InboundReply::Contents(FrameContents::BodyNeeded { sha256 }));
        }
        let heads = heads(&*self.inbox, &entries)
            .ok_or_else(|| InboundError::new(MALFORMED, "a membership entry cannot be read"))?;
        let payload = Payload::Append { prev, entries: heads, commit, round };
        Ok(self.deliver(envelope, tag, payload, entries))
    }

    /// Reads the body of an entry that was sent in pieces; `None` if it has not arrived.
    fn read_body(&self, sha256: &Digest) -> Result<Option<Arc<[u8]>>, InboundError> {
        match self.inbox.read_body(&hex::encode(sha256)) {
            Ok(body) if body.len() <= BODY_BYTES_MAX => Ok(Some(body)),
            Ok(_) => Err(InboundError::new(MALFORMED, "the entry exceeds the maximum size")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => {
                Err(InboundError::new(500, format!("cannot read the received body: {error}")))
            }
        }
    }

    fn deliver(
        &self,
        envelope: &FrameEnvelope,
        tag: Option<ProvenanceTag>,
        payload: Payload,
        entries: Vec<Entry>,
    ) -> InboundReply {
        let wait_max = match payload {
            Payload::PreVote { .. } | Payload::Vote { .. } | Payload::Heartbeat { .. } => {
                URGENT_REPLY_MAX
            }
            Payload::Append { .. } => BULK_REPLY_MAX,
            Payload::PreVoteReply { .. }
            | Payload::VoteReply { .. }
            | Payload::HeartbeatReply { .. }
            | Payload::Appended { .. }
            | Payload::Refused { .. }
            | Payload::Snapshot { .. }
            | Payload::TimeoutNow => Duration::ZERO,
        };
        let message = Message { term: envelope.term, payload };
        let (slot, receiver) = ReplySlot::open();
        // An open channel would swallow the node's next message to the sender, such as the vote
        // request that follows `TimeoutNow`. Close the channel first if this request will not read
        // it.
        let receiver = (!wait_max.is_zero()).then_some(receiver);
        self.inbox.deliver(envelope.from.clone(), message, entries, tag, slot);
        receiver.map_or(InboundReply::Nothing, |receiver| wait_for(&receiver, wait_max))
    }

    fn body_piece(
        &self,
        sha256: &Digest,
        bytes: u64,
        piece: FilePiece<'_>,
    ) -> Result<InboundReply, InboundError> {
        let name = hex::encode(sha256);
        if self.inbox.holds_body(&name) {
            return Ok(InboundReply::Contents(FrameContents::Held));
        }
        let contents = self.receiving.body_piece(sha256, bytes, piece, |body| {
            self.inbox.body_received(body.path, &name, body.bytes)?;
            stats::add(Stat::TransportBodiesReceived, 1);
            Ok(())
        })?;
        Ok(InboundReply::Contents(contents))
    }

    fn reply(&self, to: &FrameEnvelope, response: InboundReply) -> Reply {
        let (term, contents, tag) = match response {
            InboundReply::Nothing => {
                let headers = Vec::new();
                return marked(Reply { status: 204, headers, content: Content::Empty });
            }
            InboundReply::Contents(contents) => (0, contents, None),
            InboundReply::Message(message, tag) => {
                (message.term, FrameContents::Message(message.payload), Some(tag))
            }
        };
        let envelope = FrameEnvelope {
            term,
            membership_index: 0,
            cluster: to.cluster.clone(),
            from: NodeId::clone(self.local.id()),
            to: to.from.clone(),
        };
        let content = Content::Bytes(contents.encode(&envelope, Vec::new()));
        let headers = with_tag(("Content-Type", "application/octet-stream".into()), tag);
        marked(Reply { status: 200, headers, content })
    }
}

impl Handler for Inbound {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        self.serve(request).unwrap_or_else(|InboundError { status, text }| {
            stats::add(Stat::TransportRefused, 1);
            log::debug!("{} is refused with {status}: {text}", request.peer);
            let headers = vec![("Content-Type", "text/plain; charset=utf-8".into())];
            marked(Reply { status, headers, content: Content::Bytes(text.into_bytes()) })
        })
    }
}

/// Holds the single slot for a large message until dropped.
struct LargeMessagePermit<'a>(&'a AtomicBool);

impl Drop for LargeMessagePermit<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Returns the first body that these entries refer to and this node does not have. Skips entries
/// that are already in the log or compacted, because their bodies may have been consumed.
pub(crate) fn body_needed(inbox: &dyn Inbox, log: &Reader, entries: &[Entry]) -> Option<Digest> {
    let start = log.start().index;
    // If a term was used twice, the log may have different entries under the same term and index. A
    // differing no-op, which begins each leadership, reveals that.
    let is_other_noop = |entry: &&Entry| {
        entry.kind == EntryKind::Noop
            && log.term_at(entry.id.index) == Some(entry.id.term)
            && log.entries(entry.id.index, 1).is_ok_and(|local| local.first() != Some(entry))
    };
    let shared_end = entries.iter().find(is_other_noop).map_or(Index::MAX, |noop| noop.id.index);
    let missing = |entry: &Entry| {
        // The transport does not reject commands that fail to parse.
        let sha256 = Command::body_named_by(entry.command()?).ok()??;
        let id = entry.id;
        let is_logged =
            id.index <= start || (id.index < shared_end && log.term_at(id.index) == Some(id.term));
        if is_logged || inbox.holds_body(&sha256) { None } else { hex::sha256(&sha256) }
    };
    entries.iter().find_map(missing)
}

/// Converts entries to the form that the Raft core needs. Returns `None` if a membership entry
/// cannot be parsed.
pub(crate) fn heads(inbox: &dyn Inbox, entries: &[Entry]) -> Option<Vec<Head>> {
    let head = |entry: &Entry| {
        let content = match entry.kind {
            EntryKind::Noop => raft::Content::Noop,
            EntryKind::Command => raft::Content::Command,
            EntryKind::Membership => raft::Content::Configuration(inbox.configuration(entry)?),
        };
        Some(Head { term: entry.id.term, content })
    };
    entries.iter().map(head).collect()
}

fn wait_for(receiver: &ReplyReceiver, wait_max: Duration) -> InboundReply {
    let reply = receiver.recv_timeout(wait_max);
    reply.map_or(InboundReply::Nothing, |(message, tag)| InboundReply::Message(message, tag))
}

fn with_tag(header: Header, tag: Option<ProvenanceTag>) -> Vec<Header> {
    [header].into_iter().chain(tag.map(|tag| (HISTORY_HEADER, tag.to_string().into()))).collect()
}

fn have(offset: u64) -> InboundReply {
    InboundReply::Contents(FrameContents::Have { offset })
}

fn read(request: &mut Request<'_>, bytes_max: u64, into: &mut Vec<u8>) -> Result<(), InboundError> {
    let read = (&mut request.body).take(bytes_max).read_to_end(into);
    read.map_err(|error| {
        InboundError::new(MALFORMED, format!("the message is incomplete: {error}"))
    })?;
    Ok(())
}

fn refusal(error: &frame::BadFrame) -> InboundError {
    InboundError::new(MALFORMED, error.to_string())
}
