//! Lets the server say where the other nodes answer, and tells it when to look for them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Handle;
use crate::node::cluster::routes::PeerRoutes;
use crate::node::messages::ConsensusEvent;
use crate::os::lock;
use crate::os::network::source_towards;
use crate::raft::NodeId;

/// The contact of this node with its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerContact {
    /// The Raft addresses of all members, as the log lists them.
    pub(crate) listed: BTreeMap<NodeId, String>,
    pub(crate) leader: Option<String>,
    /// The leader misses a member, or another node misses the leader.
    pub(crate) has_silent_peer: bool,
}

impl Handle {
    pub(crate) fn peer_contact(&self) -> PeerContact {
        let has_silent_peer = self.inner.monitor.has_silent_peer();
        self.inner.shared.consensus.with_raft(|view| {
            let members = view.membership.members.values();
            let listed = members.map(|it| (it.node_id(), it.raft_address.clone())).collect();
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

    /// Makes [`Self::network_fault`] give this advice.
    pub(crate) fn set_key_advice(&self, advice: Option<String>) {
        *lock(&self.inner.monitor.join_state.key_advice) = advice;
    }

    /// Says why this machine's network or keys keep it from the voters, if that can be seen here.
    pub(crate) fn network_fault(&self) -> Option<String> {
        let join_state = &self.inner.monitor.join_state;
        if let Some(advice) = &*lock(&join_state.key_advice) {
            return Some(advice.clone());
        }
        let lacks_own_address = join_state.routes().lacks_own_address;
        let cause = if lacks_own_address {
            format!("is not connected at its address {}", join_state.own().raft_address)
        } else {
            let voters = self.cluster().members.into_values().filter(|it| it.is_voter);
            let mut addresses = voters.filter_map(|it| it.raft_address.parse::<SocketAddr>().ok());
            format!("has no route to {}", addresses.find(|it| source_towards(it.ip()).is_none())?)
        };
        Some(format!("this machine {cause}: check its cable, its Wi-Fi and the router"))
    }
}
