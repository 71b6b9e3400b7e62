//! The rule for forked histories: who stops, and whose data may be replaced. It does no I/O.
//!
//! Two nodes have *forked* if each is missing an entry that the other has committed. Raft rules
//! that out unless a disk forgets, so elections, partitions and lagging members never cause it, but
//! a data directory that is restored from an image can. Such an image also has an old membership,
//! by which it may be a majority on its own.
//!
//! A node *covers* a node on the other side if it knows that node's membership or a later one. A
//! leader that covers the other side therefore has a majority of the newest known membership.
//!
//! * A node stops while it knows of a forked node that it does not cover. It remembers that node on
//!   disk, so that switching the other side off does not hide the loss.
//! * A node saves its data and rejoins by itself only for a leader that covers its whole side.
//! * Otherwise neither side has a leader, and all nodes offer the same choice of two takeovers.
//!
//! For example, node 1 is restored to the time before node 2 joined. Node 1 stops, because it does
//! not know the membership of two. Node 2 covers node 1, but has no majority without it.
//!
//! A fork that the operator has made on purpose stops nobody here. A takeover begins a timeline of
//! its own (see `rules`), and a node that was removed, or left out of `peers.json`, has no claim.

use std::cmp::Reverse;

use super::facts::{NodeFacts, PeerAnswers};
use super::stalemate::Election;
use crate::common::util::advice::advice;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::node::cluster::membership::{Member, Membership};
use crate::node::joining::info::NodeInfo;
use crate::replication::raft::LogSummary;

/// What the rule needs to know about one node.
struct Party<'a> {
    member: &'a Member,
    log: LogSummary,
    /// `None` if the node runs a release that does not report it.
    membership: Option<&'a Membership>,
}

impl<'a> Party<'a> {
    fn new(info: &'a NodeInfo) -> Self {
        Self { member: &info.member, log: info.log_summary(), membership: info.membership.as_ref() }
    }

    /// Whether this node knows the membership of `other`, or a later one. If both have changed the
    /// members since their fork, neither covers the other.
    fn covers(&self, other: &Self) -> bool {
        let Some(own) = self.membership else { return false };
        // Only a sole voter can lead without the consent of any other node.
        let Some(theirs) = other.membership else { return own.voters() > 1 };
        if own.since != theirs.since {
            return own.since > theirs.since;
        }
        let change = other.log.history.point_at(theirs.changed);
        own.configuration() == theirs.configuration()
            || change.is_none_or(|change| !self.log.history.lacks(change))
    }

    fn has_removed(&self, node: &Member) -> bool {
        self.membership.is_some_and(|membership| membership.removed.contains(&node.node_id()))
    }
}

/// A fork between this node and at least one other.
pub(super) struct Dispute<'a> {
    facts: &'a NodeFacts,
    answers: &'a PeerAnswers,
    /// The nodes on this side, beginning with this node.
    allies: Vec<Party<'a>>,
    /// The nodes on the other side: those that have answered, and the silent witnesses.
    opponents: Vec<&'a NodeInfo>,
}

impl NodeFacts {
    /// Returns the fork that this node is part of, if it knows of one.
    pub(super) fn dispute<'a>(&'a self, answers: &'a PeerAnswers) -> Option<Dispute<'a>> {
        if self.successor.is_some() {
            return None;
        }
        let mut nodes: Vec<&NodeInfo> = self.in_same_cluster(answers).collect();
        for witness in self.opponents.iter().filter(|opponent| self.is_stopped_by(opponent)) {
            if nodes.iter().all(|node| node.member.node_id() != witness.member.node_id()) {
                nodes.push(witness);
            }
        }
        let (opponents, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|info| self.has_forked_from(info));
        let other_side = opponents.first()?.log_summary();
        let others = others.into_iter().filter(|info| self.is_comparable(info)).map(Party::new);
        let others = others.filter(|party| party.log.has_forked_from(&other_side));
        let allies = [self.party()].into_iter().chain(others).collect();
        Some(Dispute { facts: self, answers, allies, opponents })
    }

    fn party(&self) -> Party<'_> {
        Party { member: &self.own, log: self.log.clone(), membership: Some(&self.membership) }
    }

    /// Whether no takeover or other manual recovery has separated the node from this one.
    fn is_comparable(&self, info: &NodeInfo) -> bool {
        let (own, since) = (&self.membership, info.since.unwrap_or(0));
        let timeline = info.takeover.as_ref().map(|takeover| &takeover.history);
        let lists_this_node = |theirs: &Membership| theirs.find(&self.own.node_id()).is_some();
        let is_kept = match since.cmp(&own.since) {
            std::cmp::Ordering::Less => self.member_record(&info.member).is_some(),
            std::cmp::Ordering::Equal => true,
            std::cmp::Ordering::Greater => info.membership.as_ref().is_none_or(lists_this_node),
        };
        is_kept && timeline.or(info.cluster.as_ref()).is_some_and(|name| name == own.timeline())
    }

    pub(super) fn has_forked_from(&self, info: &NodeInfo) -> bool {
        let (id, log) = (info.member.node_id(), info.log_summary());
        // A restart can lower this node's commit index, which must not hide a known fork.
        let is_known = self.opponents.iter().any(|known| known.member.node_id() == id)
            && self.log.history.lacks(log.committed);
        // The Raft core also detects forks that are older than the leadership ids in the logs.
        let is_ignored = self.ignored_leader == Some(id);
        self.is_comparable(info) && (is_known || is_ignored || self.log.has_forked_from(&log))
    }

    fn is_stopped_by(&self, info: &NodeInfo) -> bool {
        let own = self.party();
        self.has_forked_from(info)
            && !own.covers(&Party::new(info))
            && !own.has_removed(&info.member)
            && !planted(InjectedBug::ServesDespiteFork)
    }
}

impl<'a> Dispute<'a> {
    pub(super) fn opponents(&self) -> Vec<NodeInfo> {
        self.opponents.iter().copied().cloned().collect()
    }

    pub(super) fn ally_addresses(&self) -> Vec<String> {
        self.allies.iter().map(|ally| ally.member.raft_address.clone()).collect()
    }

    /// Returns a node because of which this node must not vote, lead or serve.
    pub(super) fn witness(&self) -> Option<&'a NodeInfo> {
        self.opponents.iter().copied().find(|info| self.facts.is_stopped_by(info))
    }

    /// Returns the leader of the other side, unless that leader has to stop.
    pub(super) fn other_leader(&self) -> Option<&'a NodeInfo> {
        self.facts.in_same_cluster(self.answers).find(|info| {
            let leader = Party::new(info);
            let outranks =
                |ally: &Party<'_>| leader.covers(ally) || leader.has_removed(ally.member);
            info.leads()
                && self.facts.has_forked_from(info)
                && (leader.membership.is_none()
                    || self.allies.iter().all(outranks)
                    || planted(InjectedBug::YieldsToOlderMembership))
        })
    }

    /// Whether this node gives up its data for that of `leader` without being asked. A node that
    /// the leader does not list was removed, and must not come back by itself.
    pub(super) fn yields_to(&self, leader: &NodeInfo) -> bool {
        let leader = Party::new(leader);
        let own_id = self.facts.own.node_id();
        leader.membership.is_some_and(|membership| membership.find(&own_id).is_some())
            && (self.allies.iter().all(|ally| leader.covers(ally))
                || planted(InjectedBug::YieldsToOlderMembership))
    }

    /// Whether only the operator can end the fork, because neither side will get a leader.
    pub(super) fn needs_choice(&self) -> bool {
        let (facts, own) = (self.facts, &self.allies[0]);
        let mut voting = self.answers.clone();
        voting.retain(|(_, info)| !facts.has_forked_from(info) || Party::new(info).covers(own));
        self.other_leader().is_none()
            && (self.witness().is_some() || !Election::new(facts, &voting, false).has_winner())
    }

    /// Returns the node on which a takeover keeps the most data, for this side and for the other.
    /// All nodes must name the same two. A takeover by a removed node would be void.
    fn candidates(&self) -> [&'a Member; 2] {
        let opponents: Vec<Party<'a>> = self.opponents.iter().copied().map(Party::new).collect();
        let rank = |party: &&Party<'a>| {
            let mut all = self.allies.iter().chain(&opponents);
            let is_removed = all.any(|other| other.has_removed(party.member));
            (is_removed, Reverse(party.log.history.last()), party.member.node_id())
        };
        [&self.allies, &opponents]
            .map(|side| side.iter().min_by_key(rank).expect("no side is empty").member)
    }

    /// Returns the node of this side that should take over instead of this one, if there is one.
    pub(super) fn better_ally(&self) -> Option<&'a Member> {
        let [best, _] = self.candidates();
        let last = self.facts.log.history.last();
        let is_ahead = |ally: &Party<'_>| ally.member == best && ally.log.history.last() > last;
        self.allies.iter().any(is_ahead).then_some(best)
    }

    /// Explains why this node does not serve, and what to do. Returns `None` if an election will
    /// settle the matter.
    pub(super) fn explain(&self) -> Option<String> {
        let cause = "the timelines have forked, probably because a data directory was restored \
                     from a disk image";
        if let Some(leader) = self.other_leader() {
            let rejoin = advice!("quorlite rejoin -H {}", self.facts.own.http_address);
            let step = if self.yields_to(leader) {
                "This node saves its data in a file and rejoins by itself".to_owned()
            } else {
                format!("To save the data of this node in a file and join it, run `{rejoin}`")
            };
            let id = &leader.member.id;
            return Some(format!("{cause}, and node {id} leads the other side. {step}"));
        }
        let mut candidates = self.candidates();
        candidates.sort_by_key(|member| member.node_id());
        let [first, second] = candidates.map(|member| {
            let takeover = advice!("quorlite takeover -H {}", member.http_address);
            format!("`{takeover}` keeps the data of node {}", member.id)
        });
        self.needs_choice().then(|| {
            format!(
                "{cause}, and no side has a majority of the newest membership. Start any stopped \
                 voters. If that does not help, run one of two commands: {first}, and {second}. \
                 The other nodes then save their data in a file and rejoin"
            )
        })
    }
}
