//! Remembers Raft addresses that members have announced but that are not in the log yet.
//!
//! A member's address is part of the membership, so changing it requires a leader. If a majority of
//! the nodes moved at the same time, they could never elect a leader to record their new addresses.
//! A node therefore uses an announced address immediately. Nothing is persisted, because members
//! repeat their announcements.

use std::collections::BTreeMap;

use crate::node::cluster::membership::{Member, Membership};
use crate::node::cluster::routes::PeerRoutes;
use crate::replication::raft::NodeId;

/// The addresses to use in place of those in the membership.
#[derive(Debug, Default)]
pub(super) struct AddressOverrides {
    announced: BTreeMap<NodeId, AddressOverride>,
    /// The addresses at which this node has itself located peers; see `cluster::routes`. A route
    /// takes precedence over the address for which it was found.
    pub(super) routes: PeerRoutes,
}

/// An announced address, `to`. It is valid only while the membership still lists `from`.
#[derive(Debug, PartialEq, Eq)]
struct AddressOverride {
    from: String,
    to: String,
}

impl AddressOverrides {
    /// Records the address that a member has announced. Returns whether this changes its address.
    pub(super) fn record(&mut self, members: &Membership, id: &NodeId, address: &str) -> bool {
        self.announced.retain(|id, entry| {
            members.find(id).is_some_and(|member| member.raft_address == entry.from)
        });
        let Some(member) = members.find(id) else { return false };
        if self.advertised_by(member) == address {
            return false;
        }
        let (from, to) = (member.raft_address.clone(), address.to_owned());
        self.announced.insert(id.clone(), AddressOverride { from, to });
        true
    }

    /// Returns the address at which to contact `member`.
    pub(super) fn address_of<'a>(&'a self, member: &'a Member) -> &'a str {
        self.routes.resolve(&member.node_id(), self.advertised_by(member))
    }

    /// Returns the address that `member` advertises: the one that it has announced, or else the one
    /// in the membership.
    fn advertised_by<'a>(&'a self, member: &'a Member) -> &'a str {
        let entry =
            self.announced.get(&member.node_id()).filter(|entry| entry.from == member.raft_address);
        entry.map_or(&member.raft_address, |entry| &entry.to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_address_is_used_until_the_membership_changes_it() {
        let member = |address: &str| Member {
            id: "b".to_owned(),
            incarnation: "i".to_owned(),
            raft_address: address.to_owned(),
            http_address: "b:1".to_owned(),
            is_voter: true,
            is_joining: false,
            writes_pages: true,
            key: None,
        };
        let members = |address| Membership::alone("c".to_owned(), member(address));
        let mut addresses = AddressOverrides::default();
        assert_eq!(addresses.address_of(&member("old:2")), "old:2");
        assert!(!addresses.record(&members("old:2"), &"x/i".to_owned(), "new:2"), "a stranger");
        let id = member("old:2").node_id();
        assert!(!addresses.record(&members("old:2"), &id, "old:2"), "it is there");
        assert!(addresses.record(&members("old:2"), &id, "new:2"));
        assert!(!addresses.record(&members("old:2"), &id, "new:2"), "again");
        assert_eq!(addresses.address_of(&member("old:2")), "new:2");
        assert_eq!(addresses.address_of(&member("newer:2")), "newer:2", "an entry is newer");
        assert!(addresses.record(&members("old:2"), &id, "old:2"), "it has gone back");
        assert_eq!(addresses.address_of(&member("old:2")), "old:2");
    }
}
