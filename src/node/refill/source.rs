//! The sending side of a *refill*, in which a starting member replaces its database with a peer's.
//!
//! `offer` reports this node's state, so that the member can choose a source. The first `delta`
//! call opens a snapshot. Each later call sends the checksums of the member's next window of the
//! file, and gets the blocks that differ.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::decide::Offer;
use crate::common::os::{self, lock};
use crate::engine::export::delta::{self, Checksums};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::Stamp;
use crate::node::cluster::membership::Membership;
use crate::node::handle::Handle;
use crate::node::messages::NodeChannels;
use crate::node::peer_requests::SnapshotProvider;
use crate::replication::raft::NodeId;
use crate::replication::transport::{SnapshotSource as _, SnapshotStream};

/// The size of the window that one call compares. It is a multiple of every page size, and fits in
/// a response in Base64.
pub(super) const WINDOW_BYTES: u64 = 512 << 10;

/// How long a snapshot stays open without a call from the member. It allows for an SD card that
/// stalls.
pub(super) const SILENCE_MAX: Duration = Duration::from_mins(1);

/// The request of the call `delta`. The first request has no window, and opens the snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DeltaQuestion {
    /// The caller's Raft id.
    pub(super) node: NodeId,
    /// A random token. The source sends it back to the member's address, to verify the caller.
    pub(super) ticket: String,
    /// The caller's Raft address.
    pub(super) raft: String,
    /// Where the window begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) offset: Option<u64>,
    /// The checksums of the caller's bytes in the window, in Base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) sums: String,
}

/// The response to the first request: the snapshot's size, and its encoded applied state.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DeltaHead {
    pub(super) bytes: u64,
    #[serde(rename = "standing")]
    pub(super) applied_state: String,
}

/// The response to each later request.
#[derive(Serialize, Deserialize)]
pub(super) struct DeltaWindow {
    /// In Base64.
    pub(super) delta: String,
}

/// The snapshots that members are reading, at most one for each member.
#[derive(Default)]
pub(in crate::node) struct DeltaSource(Mutex<BTreeMap<NodeId, DeltaSession>>);

struct DeltaSession {
    ticket: String,
    stream: SnapshotStream,
    /// The byte offset at which the next window must begin.
    offset: u64,
    last_call_at: Instant,
}

impl DeltaSource {
    pub(in crate::node) fn answer_offer(handle: &Handle) -> io::Result<Value> {
        let (shared, readers) = (&handle.channels().shared, handle.readers());
        let (raft, disk) = (shared.consensus.raft(), shared.writer.disk());
        let is_intact = shared.damage().is_none() && readers.unhealed().is_empty();
        let applied = Membership::decode(disk.membership.as_bytes()).unwrap_or_default();
        let has_old_voters =
            applied.configuration().voters() != raft.membership.configuration().voters();
        Ok(json!(Offer {
            node: handle.monitor().join_state.own().node_id(),
            is_sound: is_intact && !raft.distrusts_log && handle.health().stop_reason().is_none(),
            is_leader: shared.consensus.is_leading(),
            applied: disk.applied.index,
            last: raft.last.index,
            last_term: raft.last.term,
            has_old_voters,
            lineage: Lineage::split(&disk.membership).0.up_to(disk.changed),
            bytes: Stamp::of(&readers.path())?.bytes,
            membership: raft.membership,
        }))
    }

    pub(in crate::node) fn answer_delta(
        &self,
        handle: &Handle,
        question: &Value,
    ) -> io::Result<Value> {
        let DeltaQuestion { node, ticket, raft, offset, sums } =
            DeltaQuestion::deserialize(question).unwrap_or_default();
        let Some(offset) = offset else {
            return self.begin(handle, node, &ticket, &raft);
        };
        let is_next = |id: &NodeId, session: &mut DeltaSession| {
            *id == node && session.ticket == ticket && session.offset == offset
        };
        let entry = lock(&self.0).extract_if(.., is_next).next();
        let (_, mut session) = entry.ok_or_else(|| io::Error::other("the transfer has ended"))?;
        // Keep the entries after the snapshot. The member needs them, but answers no heartbeats
        // during the refill.
        handle.channels().shared.snapshot_transfers.begin(&node, session.stream.last.index);
        let sums = Checksums::read(&*STANDARD.decode(sums).map_err(io::Error::other)?)?;
        let (bytes, mut delta) = (WINDOW_BYTES.min(session.stream.bytes - offset), Vec::new());
        delta::difference(sums, &mut session.stream.reader, bytes).read_to_end(&mut delta)?;
        (session.offset, session.last_call_at) = (offset + bytes, os::now());
        if session.offset < session.stream.bytes {
            lock(&self.0).entry(node).or_insert(session);
        }
        Ok(json!(DeltaWindow { delta: STANDARD.encode(delta) }))
    }

    /// Handles the first `delta` request: verifies that `caller` is the Raft address of the member
    /// `node`, and opens a snapshot for it.
    fn begin(
        &self,
        handle: &Handle,
        node: NodeId,
        ticket: &str,
        caller: &str,
    ) -> io::Result<Value> {
        let (NodeChannels { writer_queue, shared, .. }, monitor) =
            (handle.channels(), handle.monitor());
        let member = shared.consensus.with_raft(|view| view.membership.find(&node).cloned());
        // As with a Raft snapshot, only a node at a member's address may get the data, so call that
        // address back with the ticket. Announcing a new address requires the permission to join.
        let has_moved =
            monitor.join_state.notified_addresses().iter().any(|address| address == caller);
        let is_member = member.is_some_and(|member| {
            let address = if has_moved { caller } else { &member.raft_address };
            let answer = monitor.caller.call(address, "ticket", &json!(ticket));
            answer.is_ok_and(|answer| answer == true)
        });
        if !is_member {
            return Err(io::Error::other("the caller does not answer at a member's Raft address"));
        }
        let (orders, readers) = (writer_queue.clone(), Arc::clone(handle.readers()));
        let provider = SnapshotProvider { writer_queue: orders, readers, shared: shared.clone() };
        let stream = provider.open(&node)?;
        let applied_state = String::from_utf8_lossy(&stream.settings).into_owned();
        let answer = json!(DeltaHead { bytes: stream.bytes, applied_state });
        let (ticket, last_call_at) = (ticket.to_owned(), os::now());
        lock(&self.0).insert(node, DeltaSession { ticket, stream, offset: 0, last_call_at });
        Ok(answer)
    }

    /// Closes the snapshots of members that have stopped calling, because an open snapshot prevents
    /// the WAL from being reset.
    pub(in crate::node) fn expire(&self) {
        lock(&self.0).retain(|_, session| os::since(session.last_call_at) < SILENCE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_a_request_matches_release_0_5_0() {
        let first = json!({"node": "1/i", "ticket": "t", "raft": "a:2"});
        let next = json!({"node": "1/i", "ticket": "t", "raft": "a:2", "offset": 0, "sums": "AA"});
        for question in [first, next] {
            assert_eq!(json!(DeltaQuestion::deserialize(&question).unwrap()), question);
        }
    }
}
