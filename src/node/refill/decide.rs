//! Decides whether a starting node may overwrite its damaged files with a peer's (a *refill*), and
//! chooses that peer. The functions are pure.
//!
//! The node's files may hold the only copy of committed writes. It therefore gives them up only if
//! enough healthy voters answer, and each of them has every change that the node is known to have
//! applied.

use serde::{Deserialize, Serialize};

use crate::engine::files::lineage::{Lineage, TermRange};
use crate::engine::files::verdict::CopyVerdict;
use crate::node::cluster::membership::{Member, Membership};
use crate::replication::raft::{EntryId, Index, Term};

/// A peer's response to `offer`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Offer {
    /// The peer's Raft id.
    pub(super) node: String,
    pub(super) membership: Membership,
    /// Whether the peer knows of no damage to its database or log, and of no takeover (manual
    /// failover) that has left it out.
    pub(super) is_sound: bool,
    pub(super) is_leader: bool,
    pub(super) applied: Index,
    /// The last index in the peer's log.
    pub(super) last: Index,
    pub(super) last_term: Term,
    /// Whether the peer's database lists different voters than its log, as it may after a crash.
    pub(super) has_old_voters: bool,
    /// Identifies the writes of each term in the peer's database.
    pub(super) lineage: Lineage,
    /// The size of the peer's database.
    pub(super) bytes: u64,
}

/// What a damaged node can still read about itself from its files and flags.
#[derive(Clone, Default)]
pub(super) struct OwnFacts {
    pub(super) cluster: Option<String>,
    /// The Raft id. If it is lost, the node is identified by `incarnation` (the random name of its
    /// data directory), or else by `address`.
    pub(super) node: Option<String>,
    pub(super) incarnation: Option<String>,
    /// The node id, if the flags specify one.
    pub(super) id: Option<String>,
    /// The advertised Raft address.
    pub(super) address: String,
    /// See `Membership::since`.
    pub(super) since: Term,
    /// The log position at which the node last continued without other voters. A voter whose log
    /// ends before it was left behind, and must not be a source.
    pub(super) alone_since: EntryId,
    /// The last changes that the node is known to have applied.
    pub(super) changes: Vec<TermRange>,
    /// Whether its database is already partly overwritten, so that there is no copy left to
    /// protect.
    pub(super) is_partly_overwritten: bool,
}

/// Why no peer can be used as a source, so that the node keeps its files.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoSource {
    #[error("no other member answers that runs this release")]
    NoAnswer,
    #[error(
        "{sound} of the other voters are healthy and have all its writes, and it needs {needed}"
    )]
    TooFew { sound: usize, needed: usize },
    #[error("the other voters have not applied their logs yet")]
    Unapplied,
    /// Unlike the other cases, this does not change by waiting.
    #[error("no other voter has this node as a member")]
    Alone,
}

impl OwnFacts {
    /// Finds this node's record in `membership`.
    pub(super) fn find_in<'a>(&self, membership: &'a Membership) -> Option<&'a Member> {
        if let Some(node) = &self.node {
            return membership.find(node);
        }
        membership.members.values().find(|member| {
            let is_same_node = match &self.incarnation {
                Some(incarnation) => *incarnation == member.incarnation,
                None => member.raft_address == self.address,
            };
            is_same_node && self.id.as_ref().is_none_or(|id| *id == member.id)
        })
    }

    /// Returns the offer to accept, and this node's record in the newest membership. The healthy
    /// voters must be a majority, or all the other voters. Either way, each committed entry is on
    /// at least one of them.
    pub(super) fn choose<'a>(
        &self,
        offers: &'a [Offer],
    ) -> Result<(&'a Offer, &'a Member), NoSource> {
        let rank = |offer: &&Offer| (offer.membership.since, offer.is_leader, offer.applied);
        let known = offers.iter().filter(|Offer { membership, .. }| {
            let is_ours =
                self.cluster.as_ref().is_none_or(|cluster| *cluster == membership.cluster);
            is_ours && !membership.members.is_empty() && membership.since >= self.since
        });
        let newest = &known.max_by_key(rank).ok_or(NoSource::NoAnswer)?.membership;
        let own = self.find_in(newest).ok_or(NoSource::Alone)?;
        let others =
            newest.members.values().filter(|member| member.is_voter && member.id != own.id);
        let needed = match others.clone().count() {
            0 => return Err(NoSource::Alone),
            _ if self.is_partly_overwritten => 1,
            all => all.min(newest.voters() / 2 + 1),
        };
        let healthy = others
            .filter_map(|member| offers.iter().find(|offer| offer.node == member.node_id()))
            .filter(|offer| offer.is_sound && offer.membership.since == newest.since)
            .filter(|offer| {
                EntryId { term: offer.last_term, index: offer.last } >= self.alone_since
            })
            .filter(|offer| self.changes.iter().all(|change| offer.has_change(change)));
        match (healthy.clone().count(), healthy.max_by_key(rank)) {
            // Without a log, this node would know only the outdated voters in the peer's database.
            // A majority will apply its log in time, so wait for that.
            (count, Some(best)) if best.has_old_voters && 2 * count > newest.voters() => {
                Err(NoSource::Unapplied)
            }
            (count, Some(best)) if count >= needed => Ok((best, own)),
            (sound, _) => Err(NoSource::TooFew { sound, needed }),
        }
    }
}

impl Offer {
    /// Whether the peer has a committed change. It may not if it is behind, or was restored from a
    /// disk image.
    fn has_change(&self, change: &TermRange) -> bool {
        let is_lost = (1..=self.applied).contains(&change.last)
            && CopyVerdict::evaluate(*change, &self.lineage.term_ranges, true)
                == CopyVerdict::Ahead;
        let reaches = self.last >= change.last && self.last_term >= change.term;
        reaches && !is_lost
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the offers of nodes 2 to `voters`. The node under test is node 1.
    fn offers(voters: u64) -> Vec<Offer> {
        let member = |n| {
            let (id, raft) = (format!("{n}"), format!("h:{n}"));
            json!({"id": id, "incarnation": "i", "raft": raft, "http": "h:9", "voter": true})
        };
        let all = json!({"cluster": "c", "members": Vec::from_iter((1..=voters).map(member))});
        let offer = |n| Offer {
            node: format!("{n}/i"),
            membership: Membership::decode(all.to_string().as_bytes()).unwrap(),
            is_sound: true,
            applied: 30 + n,
            last: 40,
            last_term: 3,
            lineage: Lineage::parse("0:0:0,2:a:20,3:b:30"),
            ..Offer::default()
        };
        (2..=voters).map(offer).collect()
    }

    #[test]
    fn a_refill_needs_enough_healthy_voters_with_the_same_history() {
        let own = || OwnFacts { address: "h:1".to_owned(), ..OwnFacts::default() };
        let after = |text| OwnFacts { changes: Lineage::parse(text).term_ranges, ..own() };
        let few = |sound, needed| Err(NoSource::TooFew { sound, needed });
        for (own, voters, healthy, expected) in [
            (own(), 2, 1, Ok("2/i")),
            (own(), 3, 2, Ok("3/i")),
            (own(), 3, 1, few(1, 2)),
            (own(), 5, 3, Ok("4/i")),
            (own(), 5, 2, few(2, 3)),
            (OwnFacts { is_partly_overwritten: true, ..own() }, 3, 1, Ok("2/i")),
            (after("2:a:20"), 3, 2, Ok("3/i")),
            (after("2:a:21"), 3, 2, few(0, 2)),
            (after("4:c:38"), 3, 2, few(0, 2)),
            (OwnFacts { alone_since: EntryId { term: 3, index: 40 }, ..own() }, 2, 1, Ok("2/i")),
            (OwnFacts { alone_since: EntryId { term: 3, index: 41 }, ..own() }, 2, 1, few(0, 1)),
            (after("3:b:41"), 3, 2, few(0, 2)),
            (OwnFacts { cluster: Some("d".to_owned()), ..own() }, 3, 2, Err(NoSource::NoAnswer)),
            (OwnFacts { incarnation: Some("j".to_owned()), ..own() }, 3, 2, Err(NoSource::Alone)),
            (OwnFacts { since: 9, ..own() }, 3, 2, Err(NoSource::NoAnswer)),
            (OwnFacts { node: Some("1/old".to_owned()), ..own() }, 3, 2, Err(NoSource::Alone)),
            (OwnFacts { id: Some("2".to_owned()), ..own() }, 3, 2, Err(NoSource::Alone)),
        ] {
            let mut offers = offers(voters);
            offers[healthy..].iter_mut().for_each(|offer| offer.is_sound = false);
            // A node may answer at two addresses.
            offers.push(offers[0].clone());
            assert_eq!(own.choose(&offers).map(|(offer, _)| &*offer.node), expected);
        }
    }
}
