//! Connects the node to the server's search for peers that have changed their network address.
//!
//! The server polls `peer_contact` to learn when a search is needed, and passes the addresses at
//! which it found the peers to `set_routes`. `fault` diagnoses local causes of lost contact.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crossbeam_channel::Sender;

use super::raft::RaftStatus;
use crate::common::os::lock;
use crate::common::os::network::source_towards;
use crate::node::cluster::routes::PeerRoutes;
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::{ConsensusEvent, NodeChannels};
use crate::node::shared::SharedState;
use crate::replication::raft::NodeId;
use crate::replication::transport::LocalNode;

/// The state of this node's contact with its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerContact {
    /// The Raft addresses of all members, as the log lists them.
    pub(crate) listed: BTreeMap<NodeId, String>,
    /// The leader's node id, if known.
    pub(crate) leader: Option<String>,
    /// On the leader, a member is not responding. On another node, the leader is not responding.
    pub(crate) has_silent_peer: bool,
}

/// Knows at which addresses this node reaches its peers, and why it cannot.
pub(crate) struct Network {
    shared: Arc<SharedState>,
    /// The queue of the consensus thread.
    events: Sender<ConsensusEvent>,
    monitor: Arc<IdentityMonitor>,
    transport: Arc<LocalNode>,
    raft: Arc<RaftStatus>,
}

impl Network {
    pub(super) fn new(
        channels: &NodeChannels,
        monitor: &Arc<IdentityMonitor>,
        transport: &Arc<LocalNode>,
        raft: &Arc<RaftStatus>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            events: channels.events.clone(),
            monitor: Arc::clone(monitor),
            transport: Arc::clone(transport),
            raft: Arc::clone(raft),
        }
    }

    /// This node as the transport presents it to its peers.
    pub(in crate::node) fn local_node(&self) -> &Arc<LocalNode> {
        &self.transport
    }

    pub(crate) fn peer_contact(&self) -> PeerContact {
        let has_silent_peer = self.monitor.has_silent_peer();
        self.shared.consensus.with_raft(|view| {
            let members = view.membership.members.values();
            let listed =
                members.map(|member| (member.node_id(), member.raft_address.clone())).collect();
            PeerContact { listed, leader: view.leader.clone(), has_silent_peer }
        })
    }

    /// Makes Raft and [`RaftStatus::cluster`] use these routes.
    pub(crate) fn set_routes(&self, routes: PeerRoutes) {
        let old = std::mem::replace(&mut *self.monitor.join_state.routes(), routes.clone());
        if old != routes {
            drop(self.events.send(ConsensusEvent::RoutesFound(routes)));
        }
    }

    /// Sets or clears advice about this node's keys, which [`Self::fault`] then returns.
    pub(crate) fn set_key_advice(&self, advice: Option<String>) {
        *lock(&self.monitor.join_state.key_advice) = advice;
    }

    /// Returns a message if a locally detectable problem with this machine's network or keys
    /// prevents it from reaching the voters.
    pub(crate) fn fault(&self) -> Option<String> {
        let join_state = &self.monitor.join_state;
        if let Some(advice) = &*lock(&join_state.key_advice) {
            return Some(advice.clone());
        }
        let lacks_own_address = join_state.routes().lacks_own_address;
        let cause = if lacks_own_address {
            format!("is not connected at its address {}", join_state.own().raft_address)
        } else {
            let voters = self.raft.cluster().members.into_values().filter(|member| member.is_voter);
            let mut addresses =
                voters.filter_map(|member| member.raft_address.parse::<SocketAddr>().ok());
            format!(
                "has no route to {}",
                addresses.find(|address| source_towards(address.ip()).is_none())?
            )
        };
        Some(format!("this machine {cause}: check its cable, its Wi-Fi and the router"))
    }

    /// Returns the Raft address of a member to which secrets must not be sent, if there is one.
    pub(crate) fn cleartext_address(&self) -> Option<String> {
        let mut addresses =
            self.raft.cluster().members.into_values().map(|member| member.raft_address);
        addresses.find(|address| self.monitor.settings.cluster.would_expose(address))
    }
}
