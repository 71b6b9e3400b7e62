//! Where this node reaches the others, which need not be where they advertise.
//!
//! A route only replaces the address that the node has advertised. So a node that moves must still
//! announce that, and meets the check for clones.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::membership::Member;
use crate::raft::NodeId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerRoutes {
    pub(crate) by_node: BTreeMap<NodeId, PeerRoute>,
    /// This machine lacks the address that this node advertises.
    pub(crate) lacks_own_address: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerRoute {
    /// The Raft address that the node advertises. `None` if its machine has lost that address.
    pub(crate) advertised: Option<String>,
    /// The Raft address that has last answered with the node's identity.
    pub(crate) working: String,
}

impl PeerRoutes {
    /// The address to call for a node that advertises `address`.
    pub(in crate::node) fn resolve<'a>(&'a self, node: &str, address: &'a str) -> &'a str {
        let route = self.by_node.get(node).filter(|it| it.advertised.as_deref() == Some(address));
        route.map_or(address, |route| &route.working)
    }

    /// Gives a member its working addresses. An HTTP address on another host stays.
    pub(in crate::node) fn apply(&self, member: &mut Member) {
        if self.by_node.is_empty() {
            return;
        }
        let working = self.resolve(&member.node_id(), &member.raft_address).to_owned();
        let parsed = [&member.raft_address, &member.http_address, &working];
        if let [Ok(raft), Ok(http), Ok(new)] = parsed.map(|it| it.parse::<SocketAddr>())
            && raft.ip() == http.ip()
        {
            member.http_address = SocketAddr::new(new.ip(), http.port()).to_string();
        }
        member.raft_address = working;
    }

    pub(in crate::node) fn addresses(&self) -> Vec<String> {
        self.by_node.values().map(|route| route.working.clone()).collect()
    }
}
