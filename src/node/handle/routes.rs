//! Connects the node to the server's search for peers that have changed their network address.
//!
//! The server polls `peer_contact` to learn when a search is needed, and passes the addresses at
//! which it found the peers to `set_routes`. `network_fault` diagnoses local causes of lost
//! contact.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Handle;
use crate::common::os::lock;
use crate::common::os::network::source_towards;
use crate::node::cluster::routes::PeerRoutes;
use crate::node::messages::ConsensusEvent;
use crate::replication::raft::NodeId;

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

impl Handle {
    pub(crate) fn peer_contact(&self) -> PeerContact {
        let has_silent_peer = self.inner.monitor.has_silent_peer();
        self.inner.shared.consensus.with_raft(|view| {
            let members = view.membership.members.values();
            let listed =
                members.map(|member| (member.node_id(), member.raft_address.clone())).collect();
            PeerContact { listed, leader: view.leader.clone(), has_silent_peer }
        })
    }

    /// Makes Raft and [`Self::cluster`] use these routes.
    pub(crate) fn set_routes(&self, routes: PeerRoutes) {
        let old = std::mem::replace(&mut *self.inner.monitor.join_state.routes(), routes.clone());
        if old != routes {
            drop(self.inner.events.send(ConsensusEvent::RoutesFound(routes)));
        }
    }

    /// Sets or clears advice about this node's keys, which [`Self::network_fault`] then returns.
    pub(crate) fn set_key_advice(&self, advice: Option<String>) {
        *lock(&self.inner.monitor.join_state.key_advice) = advice;
    }

    /// Returns a message if a locally detectable problem with this machine's network or keys
    /// prevents it from reaching the voters.
    pub(crate) fn network_fault(&self) -> Option<String> {
        let join_state = &self.inner.monitor.join_state;
        if let Some(advice) = &*lock(&join_state.key_advice) {
            return Some(advice.clone());
        }
        let lacks_own_address = join_state.routes().lacks_own_address;
        let cause = if lacks_own_address {
            format!("is not connected at its address {}", join_state.own().raft_address)
        } else {
            let voters = self.cluster().members.into_values().filter(|member| member.is_voter);
            let mut addresses =
                voters.filter_map(|member| member.raft_address.parse::<SocketAddr>().ok());
            format!(
                "has no route to {}",
                addresses.find(|address| source_towards(address.ip()).is_none())?
            )
        };
        Some(format!("this machine {cause}: check its cable, its Wi-Fi and the router"))
    }
}
