//! Connects `transport` to the rest of the node by implementing its traits.
//!
//! `PeerInbox` turns requests and responses from other nodes into events for the consensus thread.
//! `SnapshotProvider` and `BodyRefs` supply the data for outgoing transfers: snapshots of the
//! database, and detached bodies (files that log entries refer to by SHA-256).
//!
//! This code runs on the threads of the HTTP listener and of the outgoing peer connections.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crossbeam_channel::Sender;

use super::bodies::BodyRefs;
use super::cluster::membership::Membership;
use super::consensus::EventSender;
use super::handle::backups;
use super::messages::{ConsensusEvent, IncomingMessage, LeaderSnapshot, WriterMessage};
use super::shared::SharedState;
use crate::common::os::fs::{self, File};
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::snapshot::SnapshotConnection;
use crate::engine::files::mark::AppliedState;
use crate::engine::query::readers::Readers;
use crate::replication::raft::{
    Configuration, EntryId, Index, Message, NodeId, ProvenanceTag, Term,
};
use crate::replication::storage::Entry;
use crate::replication::transport::{
    BodySource, Events, Inbox, Known, ReceivedSnapshot, ReplySlot, SnapshotSource, SnapshotStream,
};

/// Connects the transport to the consensus thread.
pub(super) struct PeerInbox {
    pub(super) events: EventSender,
    pub(super) shared: Arc<SharedState>,
    pub(super) body_refs: Arc<BodyRefs>,
}

impl Events for PeerInbox {
    fn received(&self, from: &NodeId, message: Message, tag: Option<ProvenanceTag>) {
        let incoming =
            IncomingMessage { from: from.clone(), message, tag, entries: Vec::new(), reply: None };
        self.events.send(ConsensusEvent::Message(incoming));
    }

    fn append_ended(&self, to: &NodeId) {
        self.events.send(ConsensusEvent::AppendEnded { to: to.clone() });
    }

    fn snapshot_ended(&self, to: &NodeId, sent: Option<EntryId>) {
        self.events.send(ConsensusEvent::SnapshotEnded { to: to.clone(), sent });
    }

    fn body_held(&self, to: &NodeId, sha256: &str) {
        self.events.send(ConsensusEvent::BodyHeld { by: to.clone(), sha256: sha256.to_owned() });
    }

    fn body_refused(&self, to: &NodeId, sha256: &str) {
        self.events.send(ConsensusEvent::BodyRefused { by: to.clone(), sha256: sha256.to_owned() });
    }

    fn reachable(&self, to: &NodeId) {
        log::info!("{to} can be reached");
    }

    fn unreachable(&self, to: &NodeId, is_refused: bool) {
        self.events.send(ConsensusEvent::Unreachable { from: to.clone(), is_refused });
    }

    fn removed(&self, _by: &NodeId, membership_index: Index) {
        self.events.send(ConsensusEvent::Removed { index: membership_index });
    }
}

impl Inbox for PeerInbox {
    fn knows(&self, sender: &NodeId, membership_index: Index) -> Known {
        self.shared.consensus.with_raft(|view| {
            let is_member = view.membership.find(sender).is_some();
            // A member from before a takeover (a manual failover) is not informed that it was
            // removed. Instead it discovers the successor cluster and waits for a rejoin.
            let mut former = view.membership.takeover.iter().flat_map(|takeover| &takeover.former);
            if former.any(|member| member.node_id() == *sender) {
                return Known::Stranger;
            }
            // A sender with a newer membership may have been added by that membership, so only a
            // sender that is behind counts as removed. Body transfers carry no index.
            let changed = view.membership.changed_by(view.membership_index);
            let is_behind = (1..changed).contains(&membership_index);
            let is_committed = view.membership_index <= view.commit;
            if !is_member && is_behind && is_committed {
                Known::Removed { index: view.membership_index }
            } else {
                Known::Member
            }
        })
    }

    fn configuration(&self, entry: &Entry) -> Option<Configuration> {
        let members = Membership::decode(&entry.body)?;
        let members =
            self.shared.consensus.with_raft(|view| members.after(&view.membership, entry.id.term));
        Some(members.configuration())
    }

    fn deliver(
        &self,
        from: NodeId,
        message: Message,
        entries: Vec<Entry>,
        tag: Option<ProvenanceTag>,
        reply: ReplySlot,
    ) {
        self.events.send(ConsensusEvent::Message(IncomingMessage {
            from,
            message,
            tag,
            entries,
            reply: Some(reply),
        }));
    }

    fn holds_body(&self, sha256: &str) -> bool {
        self.body_refs.hold_for_peer(sha256)
    }

    fn read_body(&self, sha256: &str) -> io::Result<Arc<[u8]>> {
        // Keep the body for as long as the leader may retry.
        if !self.body_refs.hold_for_peer(sha256) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let path = self.body_refs.path_to_use(sha256)?.ok_or(io::ErrorKind::NotFound)?;
        fs::read(path).map(Arc::from)
    }

    fn body_received(&self, path: PathBuf, sha256: &str, _bytes: u64) -> io::Result<()> {
        self.body_refs.receive(sha256, &path)
    }

    fn snapshot_coming(&self, from: &NodeId, received: u64, bytes: u64) {
        self.shared.snapshot_transfers.set_incoming(from, received, bytes);
    }

    fn transfer_refused(&self, reason: &str) {
        self.shared.snapshot_transfers.set_refusal(reason);
    }

    fn snapshot_received(
        &self,
        from: NodeId,
        term: Term,
        snapshot: ReceivedSnapshot,
        tag: Option<ProvenanceTag>,
        reply: ReplySlot,
    ) {
        match AppliedState::decode(&snapshot.settings) {
            Some(applied_state) if applied_state.applied == snapshot.last => {
                let received = LeaderSnapshot { file: snapshot.path, applied_state };
                self.events.send(ConsensusEvent::LeaderSnapshot {
                    from,
                    term,
                    snapshot: received,
                    tag,
                    reply,
                });
            }
            _ => {
                log::error!("{from} has sent a database of another version: it is not used");
                fs::remove_file(&snapshot.path).ok();
            }
        }
    }
}

impl BodySource for BodyRefs {
    fn open(&self, sha256: &str) -> io::Result<(u64, fs::UnwatchedFile)> {
        let path = self.path_of(sha256).ok_or(io::ErrorKind::NotFound)?;
        let file = File::open(path)?;
        Ok((file.metadata()?.len(), file.into_unwatched()?))
    }
}

/// Provides snapshots of the local database to the transport.
pub(super) struct SnapshotProvider {
    pub(super) writer_queue: Sender<WriterMessage>,
    pub(super) readers: Arc<Readers>,
    pub(super) shared: Arc<SharedState>,
}

impl SnapshotSource for SnapshotProvider {
    fn open(&self, to: &NodeId) -> io::Result<SnapshotStream> {
        // Register before pinning, so that no checkpoint drops the entries that follow the
        // snapshot.
        self.shared.snapshot_transfers.begin(to, self.shared.writer.applied());
        if let Some(damage) = self.shared.damage() {
            let text = format!("the database of this node is damaged: {damage}");
            return Err(io::Error::other(text));
        }
        // A snapshot for a member is cancelled only if the disk is nearly full.
        let message = |connection: SnapshotConnection, reply| WriterMessage::Snapshot {
            connection: connection.for_member(),
            reply,
        };
        let pinned = backups::take_snapshot_by(&self.readers, &self.writer_queue, message);
        let snapshot = pinned.map_err(io::Error::other)?;
        let (bytes, applied_state) = (snapshot.bytes(), snapshot.applied_state());
        Ok(SnapshotStream {
            last: applied_state.applied,
            membership: applied_state.membership.clone(),
            settings: applied_state.encode(),
            bytes,
            reader: Box::new(Pages::new(snapshot, Journal::Wal)?),
        })
    }
}
