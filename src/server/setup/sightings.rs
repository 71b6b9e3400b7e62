//! Probes addresses for the `locator` thread, to find out which node responds at each, and chooses
//! the best address for each node. One response is a *sighting*.
//!
//! An address does not identify a node: DHCP reassigns addresses, and every host may have the same
//! address on a container bridge. Only the node id in a response counts, and TLS authenticates the
//! response.

use std::collections::BTreeSet;
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::address_book::AddressPair;
use crate::common::os::network::LocalAddress;
use crate::common::outbound;
use crate::node::{Member, PeerRoute};
use crate::replication::transport::{self, Way};

/// The JSON field that holds a [`HostAddresses`], in both the request and the response of
/// `/node/info`.
pub(super) const FIELD: &str = "box";

/// The connect timeout. It is short because most addresses are unreachable and a search waits for
/// all of them, but it allows for one lost packet.
const CONNECT_MAX: Duration = Duration::from_millis(1500);

/// How long a node may take to respond while its host boots.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The number of addresses that are probed at a time. Each needs a thread.
const PARALLEL_MAX: usize = 16;

/// What a host reports about its addresses.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostAddresses {
    pub(super) node: String,
    pub(super) all: Vec<AddressPair>,
    /// Whether the host no longer has the address that its node advertises.
    pub(super) lacks_advertised: bool,
    /// A random number that changes when the caller's addresses or its contact with peers change,
    /// which prompts the receiver to search too.
    pub(super) change: u64,
}

/// A node's response at one address.
pub(super) struct Sighting {
    pub(super) node: String,
    pub(super) route: PeerRoute,
    pub(super) all: Vec<AddressPair>,
    /// This host's address on the connection.
    source: IpAddr,
}

pub(super) fn probe_all(addresses: &[String], question: &Value, way: Way<'_>) -> Vec<Sighting> {
    let mut sightings = Vec::new();
    for batch in addresses.chunks(PARALLEL_MAX) {
        std::thread::scope(|scope| {
            let threads =
                batch.iter().map(|address| scope.spawn(move || probe(address, question, way)));
            sightings.extend(
                Vec::from_iter(threads).into_iter().filter_map(|thread| thread.join().ok()?),
            );
        });
    }
    sightings
}

fn probe(address: &str, question: &Value, way: Way<'_>) -> Option<Sighting> {
    let connect = |to| TcpStream::connect_timeout(&to, CONNECT_MAX).ok()?.local_addr().ok();
    let source = outbound::resolve(address, CONNECT_MAX).ok()?.into_iter().find_map(connect)?.ip();
    let info = transport::call(address, "info", question, way, ANSWER_MAX).ok()?;
    let member = Member::deserialize(&info["member"]).ok()?;
    let HostAddresses { all, lacks_advertised, .. } =
        HostAddresses::deserialize(&info[FIELD]).unwrap_or_default();
    let node = member.node_id();
    let advertised = (!lacks_advertised).then_some(member.raft_address);
    Some(Sighting {
        node,
        route: PeerRoute { advertised, working: address.to_owned() },
        all,
        source,
    })
}

/// Chooses the best sighting of `node`. A node that advertises the `listed` address, which is the
/// one in the Raft membership, is preferred to a clone with the same id. Among its addresses, the
/// advertised one is best, then the one in use, then one reached by IPv4.
pub(super) fn best<'a>(
    all: &'a [Sighting],
    node: &str,
    listed: Option<&String>,
    in_use: &PeerRoute,
) -> Option<&'a Sighting> {
    all.iter().filter(|seen| seen.node == node).max_by_key(|seen| {
        let (advertised, working) = (seen.route.advertised.as_ref(), &seen.route.working);
        let is_in_use = *working == in_use.working;
        (advertised == listed, advertised == Some(working), is_in_use, seen.source.is_ipv4())
    })
}

/// The number of nodes that were reached from this local address.
pub(super) fn reached_from(all: &[Sighting], local: &LocalAddress) -> usize {
    let reached = all.iter().filter(|seen| local.matches_source(seen.source));
    reached.map(|seen| &seen.node).collect::<BTreeSet<_>>().len()
}
