//! The addresses at which this node actually reaches its peers, which may differ from the addresses
//! that they advertise in the membership.
//!
//! `server::setup::locator` finds these routes. A route applies only while the peer still
//! advertises the address for which the route was found. A node that moves must therefore still
//! announce its new address, and pass the check against cloned data directories (see
//! `joining::clones`).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::membership::Member;
use crate::replication::raft::NodeId;

/// The known routes to peers, keyed by Raft id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerRoutes {
    pub(crate) by_node: BTreeMap<NodeId, PeerRoute>,
    /// Whether this host no longer has the address that this node advertises.
    pub(crate) lacks_own_address: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerRoute {
    /// The Raft address that the peer advertises. `None` if its host has lost that address.
    pub(crate) advertised: Option<String>,
    /// The Raft address that last responded with the peer's identity.
    pub(crate) working: String,
}

impl PeerRoutes {
    /// Returns the address to call for a `node` that advertises `address`.
    pub(in crate::node) fn resolve<'a>(&'a self, node: &str, address: &'a str) -> &'a str {
        let route =
            self.by_node.get(node).filter(|route| route.advertised.as_deref() == Some(address));
        route.map_or(address, |route| &route.working)
    }

    /// Replaces a member's advertised addresses with its working ones. The HTTP address changes
    /// only if it has the same IP address as the advertised Raft address.
    pub(in crate::node) fn apply(&self, member: &mut Member) {
        if self.by_node.is_empty() {
            return;
        }
        let working = self.resolve(&member.node_id(), &member.raft_address).to_owned();
        let parsed = [&member.raft_address, &member.http_address, &working];
        if let [Ok(raft), Ok(http), Ok(new)] = parsed.map(|address| address.parse::<SocketAddr>())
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
