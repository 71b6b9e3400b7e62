//! Performs one request to a peer: encodes the frame, posts it, and decodes the response. Both
//! sending threads of a peer (urgent and bulk) use it.
//!
//! The response's cluster, sender and receiver are checked. Each outcome is recorded in the peer's
//! status, and changes in reachability are logged and reported to the node. The caller decides
//! whether to retry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::client::{PeerHttpClient, PostError, PostOptions};
use super::contents::FrameContents;
use super::frame::{self, FrameEnvelope};
use super::interfaces::{BodySource, Events, SnapshotSource};
use super::limits::{APPEND_BYTES_MAX, BULK_MAX, END_MAX, RESPONSE_BYTES_MAX, URGENT_MAX};
use super::local_node::LocalNode;
use super::peer::{Lane, Peer};
use crate::common::memory;
use crate::common::stats::{self, Stat};
use crate::common::util::hex;
use crate::replication::raft::{Index, Message, ProvenanceTag, Term};
use crate::replication::storage::Reader;

/// Maximum number of characters kept from an error response. All of Quorlite's own messages fit.
const REFUSAL_CHARS_MAX: usize = 400;

/// The state shared by all peer threads.
pub(super) struct OutboundState {
    pub(super) local: Arc<LocalNode>,
    pub(super) log: Reader,
    pub(super) source: Arc<dyn SnapshotSource>,
    pub(super) bodies: Arc<dyn BodySource>,
    pub(super) events: Arc<dyn Events>,
    /// Incremented whenever the leader's pending work is withdrawn, so that the sending threads can
    /// recognise work that was queued earlier.
    pub(super) epoch: AtomicU64,
}

impl OutboundState {
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }
}

/// A peer's decoded response.
#[derive(Debug)]
pub(super) enum PeerReply {
    /// An empty response. A Raft reply may follow as a separate request.
    Nothing,
    Message(Message, Option<ProvenanceTag>),
    /// The peer has received this many bytes of the transfer.
    Have(u64),
    /// The peer has stored the whole detached body (a file that an entry refers to by SHA-256).
    Held,
    /// The peer needs the body with this SHA-256 before it can accept the append.
    BodyNeeded(String),
}

/// Why a request failed. The failure has already been recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerRequestError {
    /// No response arrived. The peer may have received the request.
    Lost,
    /// The peer refused with this HTTP status; 200 means that its response was unusable.
    Refused(u16),
}

/// One of a peer's two connections, owned by its thread.
pub(super) struct PeerConnection {
    pub(super) shared: Arc<OutboundState>,
    pub(super) peer: Arc<Peer>,
    lane: Lane,
    client: PeerHttpClient,
    /// The buffer of the last frame, kept for reuse.
    buffer: Vec<u8>,
}

impl PeerConnection {
    pub(super) fn new(shared: Arc<OutboundState>, peer: Arc<Peer>, lane: Lane) -> Self {
        let client = PeerHttpClient::new(peer.address(), shared.local.tls());
        peer.register(lane, client.abort_handle());
        Self { shared, peer, lane, client, buffer: Vec::new() }
    }

    pub(super) fn envelope(&self, term: Term, membership_index: Index) -> FrameEnvelope {
        FrameEnvelope {
            term,
            membership_index,
            cluster: self.shared.local.cluster().to_string(),
            from: self.shared.local.id().clone(),
            to: self.peer.id.clone(),
        }
    }

    /// Sends one frame and waits for the response.
    pub(super) fn exchange(
        &mut self,
        path: &str,
        envelope: &FrameEnvelope,
        contents: &FrameContents<'_>,
        tag: Option<ProvenanceTag>,
    ) -> Result<PeerReply, PeerRequestError> {
        self.follow_address();
        let unchanged = contents.unchanged_reply(envelope.term);
        let frame = contents.encode(envelope, std::mem::take(&mut self.buffer));
        let options = PostOptions {
            secret: self.shared.local.secret(),
            keys: Some(self.shared.local.keys()),
            recovery: Some(self.shared.local.recovery()),
            tag,
            authorization: None,
            offers_quiesce: unchanged.is_some(),
            silence_max: match (self.lane, contents) {
                (Lane::Urgent, _) => URGENT_MAX,
                (Lane::Bulk, FrameContents::SnapshotEnd { .. }) => END_MAX,
                (Lane::Bulk, _) => BULK_MAX,
            },
            response_max: RESPONSE_BYTES_MAX,
        };
        self.peer.set_request_start(self.lane, Some(Instant::now()));
        let result = self.client.post(path, &frame, &options);
        self.peer.set_request_start(self.lane, None);
        let sent = frame.len() as u64;
        self.peer.count(|counters| counters.bytes_sent += sent);
        stats::add(Stat::TransportBytesSent, sent);
        // Do not keep a buffer that a large entry has grown. Under a small memory budget this also
        // applies to the pieces of a transfer, which would otherwise stay in memory after its end.
        if frame.capacity() <= 2 * memory::scaled(APPEND_BYTES_MAX) {
            self.buffer = frame;
        }
        let response = result.map_err(|failure| self.lost(&failure))?;
        if unchanged.is_some() && !response.agrees_to_quiesce {
            self.shared.local.quiescence().record_objection();
        }
        let reply = match response.status {
            204 => {
                self.succeeded();
                match unchanged {
                    Some(message) if response.agrees_to_quiesce => {
                        Ok(PeerReply::Message(message, response.tag))
                    }
                    _ => Ok(PeerReply::Nothing),
                }
            }
            200 => self.read(&response.body, response.tag),
            status if response.is_from_raft => {
                Err(self.refused(status, &String::from_utf8_lossy(&response.body)))
            }
            status => Err(self.refused(status, "the server is not a Raft listener")),
        };
        if reply.is_err() {
            // A new connection may reach another node if a proxy or a DNS record has changed.
            self.reconnect();
        }
        reply
    }

    /// Checks whether the peer's process is listening, and reports a failure.
    pub(super) fn probe(&mut self) {
        self.follow_address();
        if let Err(failure) = self.client.probe() {
            self.record_lost(&failure);
        }
    }

    /// Reconnects if the peer's address has changed.
    fn follow_address(&mut self) {
        let address = self.peer.address();
        // Compare pointers rather than text, because every change aborts the client, even if the
        // address has since changed back.
        if !Arc::ptr_eq(&address, &self.client.address) {
            self.client.address = address;
            self.reconnect();
        }
    }

    fn reconnect(&mut self) {
        self.client =
            PeerHttpClient::new(Arc::clone(&self.client.address), self.shared.local.tls());
        if !self.peer.register(self.lane, self.client.abort_handle()) {
            self.client.abort_handle().shutdown();
        }
    }

    fn read(&self, body: &[u8], tag: Option<ProvenanceTag>) -> Result<PeerReply, PeerRequestError> {
        let (envelope, contents) =
            frame::decode(body).map_err(|error| self.refused(200, &error.to_string()))?;
        let local = &self.shared.local;
        if envelope.cluster != *local.cluster()
            || envelope.from != self.peer.id
            || envelope.to != *local.id()
        {
            return Err(self.refused(200, "the response has the wrong cluster, sender or receiver"));
        }
        self.succeeded();
        match contents {
            FrameContents::Message(payload) => {
                Ok(PeerReply::Message(Message { term: envelope.term, payload }, tag))
            }
            FrameContents::Have { offset } => Ok(PeerReply::Have(offset)),
            FrameContents::Held => Ok(PeerReply::Held),
            FrameContents::BodyNeeded { sha256 } => Ok(PeerReply::BodyNeeded(hex::encode(&sha256))),
            FrameContents::Removed { index } => {
                if !self.peer.is_stopping() {
                    self.shared.events.removed(&self.peer.id, index);
                }
                Err(self.refused(200, "this node was removed from the cluster"))
            }
            FrameContents::Append { .. }
            | FrameContents::BodyPiece { .. }
            | FrameContents::SnapshotBegin { .. }
            | FrameContents::SnapshotPiece { .. }
            | FrameContents::SnapshotEnd { .. }
            | FrameContents::LargeAppend { .. } => {
                Err(self.refused(200, "the response has an unexpected kind"))
            }
        }
    }

    fn succeeded(&self) {
        if self.peer.succeeded() && !self.peer.is_stopping() {
            log::info!("{} is reachable at {}", self.peer.id, self.client.address);
            self.shared.events.reachable(&self.peer.id);
        }
    }

    /// Records a refusal in the peer's status, logs it if it is new, and returns the error.
    fn refused(&self, status: u16, text: &str) -> PeerRequestError {
        let text: String = text.chars().take(REFUSAL_CHARS_MAX).collect();
        let is_new = self.peer.failed(format!("refused ({status}): {text}"), false);
        if is_new {
            log::warn!("{} at {} refuses with {status}: {text}", self.peer.id, self.client.address);
        }
        stats::add(Stat::TransportFailures, 1);
        PeerRequestError::Refused(status)
    }

    /// Records a request that got no response, probing first whether the peer's process has died.
    /// Reconnects if the request was aborted.
    fn lost(&mut self, failure: &PostError) -> PeerRequestError {
        // A broken connection may mean that the process died. A refused probe confirms that.
        let is_unclear = matches!(failure, PostError::Broken(_)) && !self.peer.is_stopping();
        let is_dead = is_unclear && self.client.probe() == Err(PostError::Refused);
        self.record_lost(if is_dead { &PostError::Refused } else { failure });
        if self.peer.is_aborted(self.lane) {
            self.reconnect();
        }
        PeerRequestError::Lost
    }

    fn record_lost(&self, failure: &PostError) {
        if self.peer.is_stopping() {
            return;
        }
        if self.peer.failed(failure.to_string(), true) {
            log::warn!("{} is not reachable at {}: {failure}", self.peer.id, self.client.address);
        }
        stats::add(Stat::TransportFailures, 1);
        self.shared.events.unreachable(&self.peer.id, *failure == PostError::Refused);
    }
}
