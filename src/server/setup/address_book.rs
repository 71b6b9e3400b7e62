//! Stores the addresses that have worked in the file `setup/addresses`, and chooses the address
//! that this host advertises. The `locator` thread keeps the file up to date.
//!
//! A host may boot long before its router, and so be without its usual address for a while. An
//! address that has worked is therefore replaced only by another that works, never by a guess. If
//! the file is missing, the node searches for the other members from the beginning.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::common::config::Config;
use crate::common::os::network::{self, LocalAddress};
use crate::node::PeerRoute;

/// The most addresses of each IP version that a host offers. A host of containers may have
/// hundreds, and each lengthens the join token. The interfaces of containers sort last.
const ADDRESSES_MAX: usize = 8;

/// A Raft address and its HTTP address.
pub(super) type AddressPair = (String, String);

/// The addresses that have worked, from which this host chooses those that it advertises.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::server) struct AddressBook {
    /// The local address from which this host last reached another member.
    pub(super) own: Option<IpAddr>,
    /// The other members, by Raft id.
    pub(super) peers: BTreeMap<String, KnownPeer>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownPeer {
    /// The address that the peer advertises, and the one at which it has responded.
    pub(super) route: PeerRoute,
    /// All addresses that the peer had when it last responded.
    pub(super) all: Vec<AddressPair>,
}

impl AddressBook {
    /// The configuration with the addresses that the node would advertise if it started now.
    pub(in crate::server) fn advertising(&self, given: &Config) -> Config {
        if given.raft_advertised.is_wildcard() {
            given.advertising(&self.own_address(given).to_string())
        } else {
            given.advertising(&given.raft_advertised.host)
        }
    }

    /// Chooses the IP address to advertise, preferring the one that has worked before.
    pub(super) fn own_address(&self, given: &Config) -> IpAddr {
        let (local, worked) = (LocalAddress::all(), self.own);
        let members = given.cluster.join.iter().filter_map(|to| to.host.parse().ok());
        let members: Vec<_> =
            members.filter(|to| local.iter().all(|address| address.ip != *to)).collect();
        let guess = || network::routed_address(&local, &members);
        match worked {
            Some(worked) if let Some(kept) = same_or_renewed(&local, worked) => kept,
            Some(worked) if given.cluster.join.is_empty() => guess().unwrap_or(worked),
            Some(worked) => {
                members.iter().find_map(|member| same_or_renewed(&local, *member)).unwrap_or(worked)
            }
            None => guess()
                .or(local.first().map(|address| address.ip))
                .unwrap_or(Ipv4Addr::LOCALHOST.into()),
        }
    }

    /// The HTTP addresses to put in a join token: those that the running node has `reported`, or
    /// else the last known ones. `members` is the stored list of members.
    pub(super) fn token_addresses(
        &self,
        given: &Config,
        reported: Option<Vec<AddressPair>>,
        members: &str,
    ) -> Vec<String> {
        let mut all = Vec::new();
        if reported.is_none() {
            all.push(self.advertising(given).http_advertised.to_string());
            all.extend(members.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned())));
        }
        for (_, http) in reported.unwrap_or_else(|| self.all_addresses(given)) {
            if !all.contains(&http) {
                all.push(http);
            }
        }
        all
    }

    /// All addresses of this host and of the other members.
    pub(super) fn all_addresses(&self, given: &Config) -> Vec<AddressPair> {
        let peers = self.peers.values().flat_map(|peer| peer.all.iter().cloned());
        own_pairs(given).into_iter().chain(peers).collect()
    }
}

/// Returns `worked` if the host still has that address, or else another of its addresses in the
/// same subnet, such as a new DHCP lease.
pub(super) fn same_or_renewed(local: &[LocalAddress], worked: IpAddr) -> Option<IpAddr> {
    let same = local.iter().find(|address| address.ip == worked);
    Some(same.or_else(|| local.iter().find(|address| address.shares_subnet(worked)))?.ip)
}

/// The addresses that this host offers to its peers. The list is empty if a flag specifies the
/// advertised address.
pub(super) fn offered(given: &Config) -> Vec<LocalAddress> {
    if !given.raft_advertised.is_wildcard() {
        return Vec::new();
    }
    let all = LocalAddress::all();
    let first =
        |is_v6| all.iter().filter(move |address| address.ip.is_ipv6() == is_v6).take(ADDRESSES_MAX);
    first(false).chain(first(true)).copied().collect()
}

pub(super) fn own_pairs(given: &Config) -> Vec<AddressPair> {
    offered(given).iter().map(|address| pair_at(given, address.ip)).collect()
}

pub(super) fn pair_at(given: &Config, ip: IpAddr) -> AddressPair {
    let at = given.advertising(&ip.to_string());
    (at.raft_advertised.to_string(), at.http_advertised.to_string())
}
