//! The cluster membership, as stored in the Raft log and in the checkpoint record (`db/mark`).
//!
//! Users identify a node by its id. Raft identifies it by `id/incarnation` (the *Raft id*), where
//! the incarnation is a random name chosen when its data directory is created. This stops a node
//! that lost its disk from voting as its former self (Ongaro's Raft thesis, section 3.8). The body
//! of a membership entry is readable JSON:
//!
//! ```json
//! {"cluster":"5f0c...","members":[{"id":"1","incarnation":"9a3e...","raft":"localhost:4002","http":"localhost:4001","voter":true}]}
//! ```
//!
//! `"joining":true` marks a learner that becomes a voter once it has caught up. `"pages":true`
//! marks a node that supports page entries. `"since"` appears in a membership that a manual
//! recovery has forced, and in its successors; see [`Membership::since`]. `"why"` is the reason for
//! the change; see `describe`. `"key"` is a member's public key; see `transport::keys`.
//!
//! The membership also records the last *takeover*, a manual failover in which one surviving node
//! continues alone. A takeover begins a new *timeline*, a named series of database states, so that
//! its writes are never mixed with those of the former members. The JSON calls a timeline
//! `history`.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;

use crate::engine::files::fork::Fork;
use crate::replication::raft::{Configuration, Index, NodeId, Term};
pub(in crate::node) use crate::replication::transport::id_of;
use crate::replication::transport::{KeyRing, NodeKeys, PublicKey, Voucher, prune_vouchers};

/// Limit on an address's length, because every membership entry holds all addresses.
const ADDRESS_BYTES_MAX: usize = 512;

/// How many removed nodes are remembered. This covers years of host replacements, and each node
/// adds about 40 bytes to every checkpoint record.
const REMOVED_MAX: usize = 16;

/// The members of a cluster, and the cluster's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Membership {
    /// The cluster id, which keeps clusters apart. Empty when there are no members.
    pub(in crate::node) cluster: String,
    /// Keyed by node id, without the incarnation.
    #[serde(serialize_with = "write_list", deserialize_with = "read_list")]
    pub(in crate::node) members: BTreeMap<String, Member>,
    /// The term at which the last manual recovery began, or 0. Membership entries from older terms
    /// are ignored wherever they are in the log, so they cannot undo the recovery.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(in crate::node) since: Term,
    /// The index of the entry that last changed the members or their roles, by which the two sides
    /// of a fork compare their memberships. It is 0 if an older release wrote this membership.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(in crate::node) changed: Index,
    /// The last takeover, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::node) takeover: Option<Takeover>,
    /// All members. A leader of release 0.7.0 changes no users or settings unless they are listed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::node) upgraded: BTreeSet<NodeId>,
    /// All voters, unless a release before 0.7.0 may have been among them when this was written.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::node) tagging: BTreeSet<NodeId>,
    /// The nodes that were removed or replaced, oldest first. The members ignore a takeover by any
    /// of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) removed: Vec<NodeId>,
    /// The nodes that have left at their shutdown, and may return without a login; oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) away: Vec<Member>,
    /// The leaders' signatures of the newest keys, with which a lagging node can verify them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) vouchers: Vec<Voucher>,
}

/// A manual recovery that has begun a new timeline; see `identity::commands`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Takeover {
    /// The id of the node that continued alone.
    pub(in crate::node) node: String,
    /// The term at which the new timeline began.
    pub(in crate::node) since: Term,
    /// The random name of the new timeline.
    pub(in crate::node) history: String,
    /// The timelines that the new timeline continues, or that the operator discarded in its favour.
    pub(in crate::node) replaces: Vec<String>,
    /// The members that the takeover left out.
    pub(in crate::node) former: Vec<Member>,
    /// The point at which the new timeline branched off.
    #[serde(default)]
    pub(in crate::node) fork: Box<Fork>,
    /// Whether the node was on one side of a fork, in which members have committed different
    /// entries at the same index; see `raft::forks`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(in crate::node) ends_fork: bool,
}

impl Membership {
    /// Creates the membership of a single-node cluster.
    pub(in crate::node) fn alone(cluster: String, member: Member) -> Self {
        Self { cluster, members: BTreeMap::from([(member.id.clone(), member)]), ..Self::default() }
    }

    /// The name of this timeline: the cluster's id, until a takeover.
    pub(in crate::node) fn timeline(&self) -> &str {
        self.takeover.as_ref().map_or(&self.cluster, |takeover| &takeover.history)
    }

    /// A name under which each index stands for one entry. It is the timeline's name, followed by
    /// the term of a later recovery with `peers.json`, which may drop committed entries too.
    pub(in crate::node) fn index_space(&self) -> String {
        let began = self.takeover.as_ref().map_or(0, |takeover| takeover.since);
        let timeline = self.timeline();
        if self.since > began { format!("{timeline}.{}", self.since) } else { timeline.to_owned() }
    }

    /// Returns the timelines that the current timeline has replaced through takeovers.
    pub(in crate::node) fn replaced_timelines(&self) -> &[String] {
        self.takeover.as_ref().map_or(&[], |takeover| &takeover.replaces)
    }

    /// Whether `history` names neither the current timeline nor a timeline that it has replaced.
    pub(in crate::node) fn is_foreign(&self, history: &str) -> bool {
        history != self.timeline()
            && !self.replaced_timelines().iter().any(|replaced| replaced == history)
    }

    /// The nodes that the last takeover left out, and that have not come back.
    pub(in crate::node) fn left_out(&self) -> impl Iterator<Item = &Member> {
        let former = self.takeover.iter().flat_map(|takeover| &takeover.former);
        former.filter(|member| !self.members.contains_key(&member.id))
    }

    /// The nodes that are no members now, but may return without a login until they are removed.
    pub(in crate::node) fn absent(&self) -> impl Iterator<Item = &Member> {
        self.left_out().chain(&self.away)
    }

    /// The nodes that have access to the cluster.
    pub(in crate::node) fn with_access(&self) -> impl Iterator<Item = &Member> {
        self.members.values().chain(self.absent())
    }

    /// Records that `member` has left at its shutdown.
    pub(in crate::node) fn record_away(&mut self, member: Member) {
        self.away.push(member);
        self.away.drain(..self.away.len().saturating_sub(REMOVED_MAX));
    }

    /// Signs the keys of the voters that this membership, in the entry at `index`, adds to `before`.
    /// Only a voter can become the leader that a lagging node has to recognise.
    pub(in crate::node) fn vouch_for_new_keys(
        &mut self,
        before: &Self,
        index: Index,
        keys: &NodeKeys,
    ) {
        let [known, voters] = [before, &*self].map(|membership| {
            let voters =
                membership.members.values().filter(|member| member.is_voter || member.is_joining);
            voters.filter_map(|member| member.key.clone()).collect::<BTreeSet<_>>()
        });
        let new = voters.difference(&known);
        self.vouchers
            .extend(new.filter_map(|key| keys.vouch(&self.cluster, key, (self.since, index))));
        prune_vouchers(&mut self.vouchers, voters);
    }

    /// Returns the keys that the node `own_id` accepts, if this membership is in force at `index`.
    pub(in crate::node) fn key_ring(&self, index: Index, own_id: &str) -> KeyRing {
        let mut others = self.members.values().filter(|member| member.id != own_id);
        KeyRing {
            cluster: self.cluster.clone(),
            at: (self.since, index),
            keys: self.with_access().filter_map(|member| member.key.clone()).collect(),
            vouchers: self.vouchers.clone(),
            is_upgrading: others.any(|member| member.key.is_none()),
        }
    }

    /// Parses the output of [`Membership::encode`].
    pub(in crate::node) fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }

    /// Returns the body of a membership entry.
    pub(in crate::node) fn encode(&self) -> String {
        // `json!` sorts the keys, as every release has written them.
        json!(self).to_string()
    }

    /// Returns the effective membership when an entry of `term` holds `self` and follows `before`.
    /// An entry that predates a manual recovery is ignored. An entry from a later term takes effect
    /// even if its leader did not know of the recovery, because its members commit it.
    pub(in crate::node) fn after(self, before: &Self, term: Term) -> Self {
        if term < before.since && self.since < before.since {
            return before.clone();
        }
        // A leader of an older release drops the takeover from the entries that it writes.
        let takeover = self.takeover.or_else(|| before.takeover.clone());
        Self { since: self.since.max(before.since), takeover, ..self }
    }

    /// Adds to `removed` the nodes that were members, or left out by a takeover, in `before`, and
    /// are neither now.
    pub(in crate::node) fn record_removed(&mut self, before: &Self) {
        let remaining: Vec<_> =
            self.members.values().chain(self.left_out()).map(Member::node_id).collect();
        self.removed.extend(before.members.values().chain(before.left_out()).map(Member::node_id));
        self.removed.retain(|node| !remaining.contains(node));
        self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
    }

    /// Returns [`Self::changed`] or, if that is unknown, `index`, at which this membership is known
    /// to be in force.
    pub(in crate::node) fn changed_by(&self, index: Index) -> Index {
        if self.changed == 0 { index } else { self.changed }
    }

    /// Converts the membership for the Raft core.
    pub(in crate::node) fn configuration(&self) -> Configuration {
        let ids = |are_voters| {
            let members = self.members.values().filter(move |member| member.is_voter == are_voters);
            members.map(Member::node_id)
        };
        Configuration::new(ids(true), ids(false))
    }

    /// The member with this Raft id.
    pub(in crate::node) fn find(&self, node: &str) -> Option<&Member> {
        self.members.values().find(|member| member.node_id() == node)
    }

    /// Whether the node with this Raft id is the only member.
    pub(in crate::node) fn is_only(&self, node: &str) -> bool {
        self.members.values().map(Member::node_id).eq([node])
    }

    /// Whether every voter was known to send the history tags that detect forked logs.
    pub(in crate::node) fn are_all_voters_tagging(&self) -> bool {
        self.tagging.len() >= self.voters()
    }

    /// Returns the number of voters.
    pub(in crate::node) fn voters(&self) -> usize {
        self.members.values().filter(|member| member.is_voter).count()
    }
}

impl Member {
    /// Returns the id that the Raft core uses.
    pub(crate) fn node_id(&self) -> NodeId {
        format!("{}/{}", self.id, self.incarnation)
    }

    /// Whether both members have the same addresses and key, and agree in their support for page entries.
    pub(in crate::node) fn is_set_up_like(&self, other: &Self) -> bool {
        self.raft_address == other.raft_address
            && self.http_address == other.http_address
            && self.writes_pages == other.writes_pages
            && self.key == other.key
    }
}

/// Whether `text` is a usable host:port, without scheme or path.
pub(in crate::node) fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_forbidden =
        |character: char| character == '/' || character.is_whitespace() || character.is_control();
    let has_valid_host =
        text.len() <= ADDRESS_BYTES_MAX && !host.is_empty() && !host.contains(is_forbidden);
    has_valid_host && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// A member of the cluster, as `/nodes` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node id.
    pub id: String,
    /// The random name given to its data directory at creation; see `membership`. Early
    /// single-node releases wrote none.
    #[serde(default, deserialize_with = "read_incarnation")]
    pub incarnation: String,
    /// Advertised Raft address, host:port as given.
    #[serde(rename = "raft")]
    pub raft_address: String,
    /// Advertised HTTP address, host:port as given.
    #[serde(rename = "http")]
    pub http_address: String,
    /// Whether it counts towards a quorum.
    #[serde(rename = "voter")]
    pub is_voter: bool,
    /// Whether it becomes a voter once it has caught up.
    #[serde(rename = "joining", default, skip_serializing_if = "is_default")]
    pub is_joining: bool,
    /// Set by every release after 0.1.0. Without it, a leader of 0.7.0 logs SQL instead of pages.
    #[serde(rename = "pages", default, skip_serializing_if = "is_default")]
    pub writes_pages: bool,
    /// Its public key. Releases up to 0.8.0 have none, and their leaders drop those of others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PublicKey>,
}

type Members = BTreeMap<String, Member>;

fn write_list<S: Serializer>(members: &Members, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(members.values())
}

fn read_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Members, D::Error> {
    let list = Vec::<Member>::deserialize(deserializer)?;
    let count = list.len();
    let members: Members = list.into_iter().map(|member| (member.id.clone(), member)).collect();
    if members.len() == count { Ok(members) } else { Err(D::Error::custom("an id comes twice")) }
}

/// Deserialises an incarnation. Rejects a slash, which would make [`id_of`] split a Raft id at the
/// wrong position.
pub(super) fn read_incarnation<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    if name.contains('/') { Err(D::Error::custom("an incarnation has a slash")) } else { Ok(name) }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_membership_survives_encoding_and_decoding() {
        let voter = Member {
            id: "node/\"1\"".to_owned(),
            incarnation: "c0ffee".to_owned(),
            raft_address: "localhost:4002".to_owned(),
            http_address: "localhost:4001".to_owned(),
            is_voter: true,
            is_joining: false,
            writes_pages: true,
            key: None,
        };
        let learner =
            Member { id: "2".to_owned(), is_voter: false, is_joining: true, ..voter.clone() };
        let mut membership = Membership::alone("c".to_owned(), voter.clone());
        membership.members.insert(learner.id.clone(), learner.clone());
        for since in [0, 7] {
            membership.since = since;
            assert_eq!(
                Membership::decode(membership.encode().as_bytes()).as_ref(),
                Some(&membership)
            );
        }
        assert_eq!(membership.configuration().voters().iter().next(), Some(&voter.node_id()));
        assert_eq!((id_of(&voter.node_id()), membership.voters()), (voter.id.as_str(), 1));
        for text in [
            "garbage",
            "{\"cluster\":\"x\"}",
            &"{\"cluster\":\"x\",\"members\":[M,M]}".replace('M', &json!(voter).to_string()),
        ] {
            assert_eq!(Membership::decode(text.as_bytes()), None, "{text}");
        }
        let old =
            br#"{"cluster":"c","members":[{"id":"1","raft":"a:2","http":"a:1","voter":true}]}"#;
        assert_eq!(Membership::decode(old).unwrap().members["1"].node_id(), "1/");
    }

    #[test]
    fn the_encoding_matches_earlier_releases() {
        let member = r#"{"http":"a:1","id":"1","incarnation":"i","raft":"a:2","voter":true}"#;
        let flagged = r#"{"http":"b:1","id":"2","incarnation":"j","joining":true,"pages":true,"raft":"b:2","voter":false}"#;
        for text in [
            r#"{"cluster":"","members":[]}"#.to_owned(),
            format!(r#"{{"cluster":"c","members":[{member},{flagged}],"since":7}}"#),
        ] {
            let later = text.replace(r#""id""#, r#""unknown":[1],"id""#);
            assert_eq!(Membership::decode(text.as_bytes()).unwrap().encode(), text);
            assert_eq!(Membership::decode(later.as_bytes()).unwrap().encode(), text);
        }
        assert!(serde_json::from_str::<Member>(&member.replace(r#""i""#, r#""i/j""#)).is_err());
    }
}
