//! Asks addresses who answers there, and judges the answers.
//!
//! An address proves nothing: DHCP swaps them, and every box may have the same one on a bridge for
//! containers. Only the identity in an answer counts, and TLS vouches for that.

use std::collections::BTreeSet;
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::address_book::AddressPair;
use crate::node::{Member, PeerRoute};
use crate::os::network::LocalAddress;
use crate::outbound;
use crate::transport::{self, Way};

/// The field of the call `info`, and of its answer, that holds a [`BoxAddresses`].
pub(super) const FIELD: &str = "box";

/// Most addresses lead nowhere, and a search waits for them. This allows for one lost packet.
const CONNECT_MAX: Duration = Duration::from_millis(1500);

/// How long a node may take to answer while its box boots.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Addresses that are asked at a time. Each takes a thread.
const PARALLEL_MAX: usize = 16;

/// What a box says about its addresses. Release 0.4.0 says nothing.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BoxAddresses {
    pub(super) node: String,
    pub(super) all: Vec<AddressPair>,
    pub(super) lacks_advertised: bool,
    /// Changes with the caller's network or contact, which is a reason for the others to look too.
    pub(super) change: u64,
}

/// A node's answer at one address.
pub(super) struct Sighting {
    pub(super) node: String,
    pub(super) route: PeerRoute,
    pub(super) all: Vec<AddressPair>,
    /// This box's end of the connection.
    source: IpAddr,
}

pub(super) fn ask_all(addresses: &[String], question: &Value, way: Way<'_>) -> Vec<Sighting> {
    let mut found = Vec::new();
    for some in addresses.chunks(PARALLEL_MAX) {
        std::thread::scope(|scope| {
            let asked = some.iter().map(|it| scope.spawn(move || ask(it, question, way)));
            found.extend(Vec::from_iter(asked).into_iter().filter_map(|it| it.join().ok()?));
        });
    }
    found
}

fn ask(address: &str, question: &Value, way: Way<'_>) -> Option<Sighting> {
    let connect = |to| TcpStream::connect_timeout(&to, CONNECT_MAX).ok()?.local_addr().ok();
    let source = outbound::resolve(address, CONNECT_MAX).ok()?.into_iter().find_map(connect)?.ip();
    let info = transport::call(address, "info", question, way, ANSWER_MAX).ok()?;
    let member = Member::deserialize(&info["member"]).ok()?;
    let BoxAddresses { all, lacks_advertised, .. } =
        BoxAddresses::deserialize(&info[FIELD]).unwrap_or_default();
    let node = member.node_id();
    let advertised = (!lacks_advertised).then_some(member.raft_address);
    Some(Sighting {
        node,
        route: PeerRoute { advertised, working: address.to_owned() },
        all,
        source,
    })
}

/// Chooses among the answers of `node`. The `listed` one goes before a clone. Its advertised
/// address goes before the one in use, and that before any other.
pub(super) fn best<'a>(
    all: &'a [Sighting],
    node: &str,
    listed: Option<&String>,
    in_use: &PeerRoute,
) -> Option<&'a Sighting> {
    all.iter().filter(|it| it.node == node).max_by_key(|it| {
        let (advertised, working) = (it.route.advertised.as_ref(), &it.route.working);
        let is_in_use = *working == in_use.working;
        (advertised == listed, advertised == Some(working), is_in_use, it.source.is_ipv4())
    })
}

/// The number of nodes that have answered a call from this address.
pub(super) fn reached_from(all: &[Sighting], own: &LocalAddress) -> usize {
    let reached = all.iter().filter(|it| own.stands_for(it.source));
    reached.map(|it| &it.node).collect::<BTreeSet<_>>().len()
}
