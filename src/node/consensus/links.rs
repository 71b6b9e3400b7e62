//! Sends the Raft core's messages, entries and snapshots to the other nodes.
//!
//! The core knows only the index, term and kind of an entry, so the bodies of the newest entries
//! are cached here and attached to outgoing appends. A peer that waits for a response gets it on
//! the same request, through a `ReplySlot`.
//!
//! This code runs under the consensus lock. It never waits for the network, because the links (the
//! connections to the peers) have their own threads.

use std::collections::{BTreeMap, VecDeque};

use super::addresses::AddressOverrides;
use crate::common::memory;
use crate::node::cluster::membership::{Membership, id_of};
use crate::node::cluster::routes::PeerRoutes;
use crate::node::status::PeerStatus;
use crate::replication::raft::{Append, Core, Index, Message, NodeId, Payload};
use crate::replication::storage::Entry;
use crate::replication::transport::{APPEND_BYTES_MAX, Outbound, ReplySlot};

/// Bytes of the newest entries that are sent from memory. Older ones are read from the log.
const RECENT_BYTES_MAX: usize = 4 << 20;

/// Delivers what the core has to say to each peer, at that peer's current address.
///
/// Each message carries `membership_index`, the index of the sender's latest membership.
pub(super) struct PeerLinks {
    links: Box<dyn Outbound>,
    addresses: AddressOverrides,
    /// A cache of the newest entries, without gaps, that ends with the last entry of the log.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    /// Reply channels of open requests, keyed by sender and by whether the request is an append.
    slots: BTreeMap<(NodeId, bool), ReplySlot>,
}

impl PeerLinks {
    pub(super) fn new(links: Box<dyn Outbound>) -> Self {
        let (addresses, recent, recent_bytes, slots) = Default::default();
        Self { links, addresses, recent, recent_bytes, slots }
    }

    /// The connections, for traffic other than the core's messages.
    pub(super) fn links(&self) -> &dyn Outbound {
        &*self.links
    }

    /// Closes the connections, which can be slow.
    pub(super) fn stop(&mut self) {
        self.links.stop();
    }

    /// Keeps one link to each of the other members.
    pub(super) fn connect(&mut self, members: &Membership, own_id: &NodeId) {
        let others = members.members.values().filter(|member| member.node_id() != *own_id);
        let others: Vec<_> = others
            .map(|member| (member.node_id(), self.addresses.address_of(member).to_owned()))
            .collect();
        self.links.set_peers(&others);
    }

    /// Records an address that a member has announced, for the next `connect`. Returns whether it
    /// is new.
    pub(super) fn record_address(
        &mut self,
        members: &Membership,
        id: &NodeId,
        address: &str,
    ) -> bool {
        let is_new = self.addresses.record(members, id, address);
        if is_new {
            log::info!("{id} announced a new address, {address}, which is used from now on");
        }
        is_new
    }

    /// Records the routes for the next `connect`.
    pub(super) fn set_routes(&mut self, routes: PeerRoutes) {
        self.addresses.routes = routes;
    }

    /// Keeps a peer's request open for the core's response. A snapshot counts as an append, because
    /// it is acknowledged like one.
    pub(super) fn keep_open(&mut self, from: &NodeId, is_append: bool, reply: ReplySlot) {
        self.slots.insert((from.clone(), is_append), reply);
    }

    /// Ends the open append requests without a reply, so that the leader retries immediately. While
    /// the disk is full, this is not called, and the open requests slow the leader's retries down.
    pub(super) fn end_append_requests(&mut self) {
        self.slots.retain(|(_, is_append), _| !is_append);
    }

    /// Adds `entry` to the cache, replacing any entries from its index on. If the cache is too
    /// large, evicts the oldest entries up to the index `durable`.
    pub(super) fn keep_recent(&mut self, entry: &Entry, durable: Index) {
        self.forget_recent(entry.id.index - 1);
        self.recent_bytes += entry.body.len();
        self.recent.push_back(entry.clone());
        // Entries that are not durable yet cannot be read from the log, so keep them.
        while self.recent_bytes > memory::scaled(RECENT_BYTES_MAX)
            && let Some(oldest) = self.recent.pop_front_if(|oldest| oldest.id.index <= durable)
        {
            self.recent_bytes -= oldest.body.len();
        }
    }

    /// Drops the cached entries after `index`, which are being replaced.
    pub(super) fn forget_recent(&mut self, index: Index) {
        while let Some(last) = self.recent.pop_back_if(|last| last.id.index > index) {
            self.recent_bytes -= last.body.len();
        }
    }

    /// Returns as many cached entries in `from..=last` as fit in one append. Returns no entries if
    /// `from` is not cached.
    fn recent_from(&self, from: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        let skipped = self.recent.front().and_then(|first| from.checked_sub(first.id.index));
        let Some(skipped) = skipped else { return Vec::new() };
        let mut bytes = 0;
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry.body.len() + 1;
            entry.id.index <= last && (is_first || bytes <= bytes_max)
        };
        self.recent.iter().skip(skipped).take_while(fits).cloned().collect()
    }

    /// Sends a message as the response to an open request, or else over the link.
    pub(super) fn send(
        &mut self,
        to: &NodeId,
        message: Message,
        core: &Core,
        membership_index: Index,
    ) {
        let about_append =
            matches!(message.payload, Payload::Appended { .. } | Payload::Refused { .. });
        let tag = core.tag_for(to, message.term, None);
        let unsent = match self.slots.remove(&(to.clone(), about_append)) {
            Some(slot) => slot.fill(message, tag),
            None => Some(message),
        };
        if let Some(message) = unsent {
            self.links.send(to, message, membership_index, tag);
        }
    }

    /// Sends entries. If the previous append is still in flight, the core retries later.
    ///
    /// Entries that are not durable yet must come from memory, because the log on disk may still
    /// hold the older entries that they replace.
    pub(super) fn send_append(&self, mut append: Append, core: &Core, membership_index: Index) {
        let from = append.prev.index + 1;
        let recent = self.recent_from(from, append.last, memory::scaled(APPEND_BYTES_MAX));
        let trusted = recent.last().map_or(core.durable(), |entry| entry.id.index);
        append.last = append.last.min(trusted).max(append.prev.index);
        let tag = core.tag_for(&append.to, append.term, Some(append.prev));
        self.links.append(append, recent, membership_index, tag);
    }

    pub(super) fn send_snapshot(&self, to: &NodeId, core: &Core, membership_index: Index) {
        let term = core.term();
        let tag = core.tag_for(to, term, None);
        self.links.snapshot(to, term, membership_index, tag);
    }

    /// Returns each peer's link status and, on a leader, its match index.
    pub(super) fn status(&self, core: &Core) -> Vec<PeerStatus> {
        let links = self.links.status().into_iter();
        let peers = links.map(|link| PeerStatus {
            matched: core.matched(&link.id),
            id: id_of(&link.id).to_owned(),
            link,
        });
        peers.collect()
    }
}
