//! Manual recovery with `raft/peers.json`, for a cluster that has permanently lost its majority.
//!
//! The operator stops all nodes, puts the same file in each survivor's directory, and starts them.
//! `directory::plan` applies the file at startup.
//!
//! ```json
//! [{"id":"1","address":"10.0.0.1:4002","non_voter":false}]
//! ```
//!
//! # Why recovery appends no entry
//!
//! The survivors' logs differ. If each appended an entry, a short log could look as recent as a
//! long one, win the election and truncate committed entries. The forced membership is therefore
//! stored in the identity file, and overrides the log. A normal election then picks the best log,
//! and the new leader appends the membership.
//!
//! Two rules keep the old state from returning:
//!
//! * **The term jumps.** The lost nodes may have voted or led in terms that no survivor has seen.
//!   Each survivor continues from the next multiple of 2^20, which no election has reached.
//! * **Memberships record that term.** The forced membership and its successors carry it as
//!   `since`. Membership entries from older terms are ignored, both in the local log and from other
//!   survivors.
//!
//! Two more prevent a split brain if the majority was not lost after all:
//!
//! * **A live cluster is not recovered.** Each survivor first asks the others whether they have a
//!   leader; see [`find_live_leader`].
//! * **A node that missed the recovery cannot lead.** Survivors reject its messages. Members left
//!   out of the file learn that they were removed, and stop voting. If the voters are unchanged and
//!   only addresses differ, no second majority can exist, so nothing is rejected.
//!
//! Committed entries that no survivor holds are lost.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde_json::{Value, json};

use super::membership::{Member, Membership, is_address};
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::text;
use crate::node::identity::facts::ask_all;
use crate::node::joining::info::NodeInfo;
use crate::node::settings::Settings;
use crate::replication::raft::Term;

/// The file's name in the log directory.
const NAME: &str = "peers.json";

/// The file's name after the recovery.
const APPLIED_NAME: &str = "peers.info";

/// Recoveries begin at multiples of this term. A cluster needs a million elections to get that far.
/// Release 0.6.0 skipped terms at random, and needed about 2,000 starts without a leader.
const TERMS_PER_RECOVERY: Term = 1 << 20;

const BYTES_MAX: u64 = 1 << 20;

/// Why the file is refused. The operator corrects or removes it.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum PeersFileError {
    #[error(transparent)]
    Read(io::Error),
    #[error("it is too long")]
    TooLong,
    #[error("it is not JSON ({0})")]
    NotJson(#[from] serde_json::Error),
    #[error("it is not a list of nodes")]
    NoList,
    #[error("it names no node")]
    Empty,
    #[error("it names no voter")]
    NoVoter,
    /// The node at this position in the list, counted from 1, is invalid.
    #[error("node {0}: {1}")]
    PeerEntry(usize, PeerEntryError),
    #[error("it names node {0} twice")]
    SameId(String),
    #[error("it names address {0} twice")]
    SameAddress(String),
    #[error(
        "node {id} is none of the members that this node knows ({}); recover with those, and let \
         it join",
        .known.join(", ")
    )]
    UnknownNode { id: String, known: Vec<String> },
    #[error("this node, {0}, is not in it")]
    LeftOut(String),
    #[error("the members know node {0} by another data directory than this one")]
    OtherIncarnation(String),
}

#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum PeerEntryError {
    #[error("it is not an object")]
    NoObject,
    #[error("there is no field {0:?}; there are id, address and non_voter")]
    UnknownField(String),
    #[error("{0} is not a text")]
    NoText(&'static str),
    #[error("{0} is not of the form host:port")]
    Address(String),
    #[error("non_voter is neither true nor false")]
    NonVoter,
}

/// Reads `peers.json`, if it exists.
pub(in crate::node) fn read(log_dir: &Path) -> Result<Option<Vec<u8>>, PeersFileError> {
    let path = log_dir.join(NAME);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.len() > BYTES_MAX => Err(PeersFileError::TooLong),
        Ok(_) => {
            let read = text::read(&path).map(|text| Some(text.into_bytes()));
            read.map_err(|error| PeersFileError::Read(durable::at(&path, &error)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(PeersFileError::Read(durable::at(&path, &error))),
    }
}

/// Renames the file so that the next start does not repeat the recovery.
pub(in crate::node) fn mark_applied(log_dir: &Path) -> io::Result<()> {
    durable::rename(&log_dir.join(NAME), &log_dir.join(APPLIED_NAME))
}

/// The term at which a recovery begins on a node that has reached `term`.
pub(in crate::node) const fn next_since(term: Term) -> Term {
    (term / TERMS_PER_RECOVERY + 1) * TERMS_PER_RECOVERY
}

/// Builds the forced membership from the file's `text` and the current membership `known`. `own` is
/// this node. The result takes effect from the next multiple of 2^20 above `term`.
pub(in crate::node) fn forced_membership(
    text: &[u8],
    known: &Membership,
    own: &Member,
    term: Term,
) -> Result<Membership, PeersFileError> {
    let peers = parse(text)?;
    let mut forced = Membership {
        cluster: known.cluster.clone(),
        since: next_since(term),
        takeover: known.takeover.clone(),
        upgraded: known.upgraded.clone(),
        ..Membership::default()
    };
    for peer in peers {
        let Some(member) = known.members.get(&peer.id) else {
            let known = known.members.keys().cloned().collect();
            return Err(PeersFileError::UnknownNode { id: peer.id, known });
        };
        let member = Member {
            raft_address: peer.address,
            is_voter: peer.is_voter,
            is_joining: false,
            ..member.clone()
        };
        forced.members.insert(peer.id, member);
    }
    let Some(own_entry) = forced.members.get_mut(&own.id) else {
        return Err(PeersFileError::LeftOut(own.id.clone()));
    };
    if own_entry.incarnation != own.incarnation {
        return Err(PeersFileError::OtherIncarnation(own.id.clone()));
    }
    own_entry.http_address.clone_from(&own.http_address);
    if forced.voters() == 0 {
        return Err(PeersFileError::NoVoter);
    }
    Ok(forced)
}

struct PeerEntry {
    id: String,
    address: String,
    is_voter: bool,
}

fn parse(text: &[u8]) -> Result<Vec<PeerEntry>, PeersFileError> {
    let value: Value = serde_json::from_slice(text)?;
    let list = value.as_array().ok_or(PeersFileError::NoList)?;
    if list.is_empty() {
        return Err(PeersFileError::Empty);
    }
    let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    let mut peers = Vec::new();
    for (position, value) in list.iter().enumerate() {
        let peer =
            parse_peer(value).map_err(|error| PeersFileError::PeerEntry(position + 1, error))?;
        if !ids.insert(peer.id.clone()) {
            return Err(PeersFileError::SameId(peer.id));
        }
        if !addresses.insert(peer.address.clone()) {
            return Err(PeersFileError::SameAddress(peer.address));
        }
        peers.push(peer);
    }
    Ok(peers)
}

fn parse_peer(value: &Value) -> Result<PeerEntry, PeerEntryError> {
    let fields = value.as_object().ok_or(PeerEntryError::NoObject)?;
    if let Some(name) =
        fields.keys().find(|name| !["id", "address", "non_voter"].contains(&name.as_str()))
    {
        return Err(PeerEntryError::UnknownField(name.clone()));
    }
    let text = |name| {
        let text = fields.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
        text.map(str::to_owned).ok_or(PeerEntryError::NoText(name))
    };
    let address = text("address")?;
    if !is_address(&address) {
        return Err(PeerEntryError::Address(address));
    }
    let is_voter = match fields.get("non_voter") {
        None => true,
        Some(value) => !value.as_bool().ok_or(PeerEntryError::NonVoter)?,
    };
    Ok(PeerEntry { id: text("id")?, address, is_voter })
}

/// Formats the error for a rejected file.
pub(in crate::node) fn refusal(reason: &dyn std::fmt::Display) -> String {
    format!("{NAME} cannot be used to recover, and nothing was changed: {reason}")
}

/// Asks the other members whether they follow a leader that is unaware of the recovery `forced`,
/// and returns a message about the first member that does. `known` is the membership before the
/// recovery.
pub(in crate::node) fn find_live_leader(
    known: &Membership,
    forced: &Membership,
    settings: &Settings,
) -> Option<String> {
    let members = known.members.values().chain(forced.members.values());
    let others = members.filter(|member| member.raft_address != settings.raft_address);
    let questions = others.map(|member| (member.raft_address.as_str(), json!({}))).collect();
    let answers = ask_all(questions, &settings.cluster);
    answers.into_iter().find_map(|(address, info)| {
        let leader = unrecovered_leader(info, forced)?;
        Some(format!("the node at {address} follows a leader, at {leader}"))
    })
}

/// Returns the leader that a peer reports in `info`, if the peer is in the same cluster and its
/// membership predates the recovery.
fn unrecovered_leader(info: NodeInfo, forced: &Membership) -> Option<String> {
    let is_unrecovered = info.cluster.as_ref() == Some(&forced.cluster)
        && info.since.is_some_and(|since| since < forced.since);
    if is_unrecovered { info.leader } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str) -> Member {
        Member {
            id: id.to_owned(),
            incarnation: format!("i{id}"),
            raft_address: format!("{id}:2"),
            http_address: format!("{id}:1"),
            is_voter: true,
            is_joining: false,
            writes_pages: true,
            key: None,
        }
    }

    fn known() -> Membership {
        let members = ["1", "2", "3"].map(|id| (id.to_owned(), member(id))).into();
        Membership { cluster: "c".to_owned(), members, ..Membership::default() }
    }

    #[test]
    fn the_forced_membership_begins_at_a_term_that_no_election_has_reached() {
        let text = br#"[{"id":"1","address":"new:2"},{"id":"3","address":"3:2","non_voter":true}]"#;
        let forced = forced_membership(text, &known(), &member("1"), 7).unwrap();
        assert_eq!((forced.since, forced.voters(), forced.members.len()), (1 << 20, 1, 2));
        assert_eq!(forced.members["1"].raft_address, "new:2");
        assert_eq!(forced.members["3"].node_id(), "3/i3", "as before");
        // A survivor with another term, and a second recovery.
        assert_eq!(
            forced_membership(text, &known(), &member("1"), 9000).unwrap().since,
            forced.since
        );
        assert_eq!(
            forced_membership(text, &forced, &member("1"), forced.since + 3).unwrap().since,
            2 << 20
        );
    }

    #[test]
    fn an_invalid_file_is_refused_with_the_reason() {
        for (text, expected) in [
            ("", "it is not JSON"),
            ("{}", "it is not a list"),
            ("[]", "it names no node"),
            (r#"[{"id":"1","address":"1:2","voter":true}]"#, "there is no field \"voter\""),
            (r#"[{"id":1,"address":"1:2"}]"#, "node 1: id is not a text"),
            (r#"[{"id":"1","address":"http://1:2"}]"#, "http://1:2 is not of the form"),
            (r#"[{"id":"1","address":"1:2","non_voter":"no"}]"#, "non_voter is neither"),
            (r#"[{"id":"1","address":"1:2"},{"id":"1","address":"2:2"}]"#, "node 1 twice"),
            (r#"[{"id":"1","address":"1:2"},{"id":"2","address":"1:2"}]"#, "address 1:2 twice"),
            (r#"[{"id":"1","address":"1:2"},{"id":"4","address":"4:2"}]"#, "node 4 is none of"),
            (r#"[{"id":"2","address":"2:2"}]"#, "this node, 1, is not in it"),
            (r#"[{"id":"1","address":"1:2","non_voter":true}]"#, "it names no voter"),
        ] {
            let refused = refusal(
                &forced_membership(text.as_bytes(), &known(), &member("1"), 1).unwrap_err(),
            );
            assert!(
                refused.contains(expected) && refused.contains("nothing was changed"),
                "{refused}"
            );
        }
        let stranger = Member { incarnation: "x".to_owned(), ..member("1") };
        let text = br#"[{"id":"1","address":"1:2"}]"#;
        assert!(
            forced_membership(text, &known(), &stranger, 1)
                .unwrap_err()
                .to_string()
                .contains("another data")
        );
    }

    #[test]
    fn only_a_leader_of_the_old_members_blocks_a_recovery() {
        let forced =
            Membership { cluster: "c".to_owned(), since: 1 << 20, ..Membership::default() };
        let member =
            json!({ "id": "2", "incarnation": "i", "raft": "b:2", "http": "b:1", "voter": true });
        let info = |cluster: &str, leader: Option<&str>, since: Option<u64>| {
            let mut info =
                json!({ "member": member, "cluster": cluster, "members": 3, "version": "1" });
            info["leader"] = json!(leader);
            info["since"] = json!(since);
            unrecovered_leader(NodeInfo::from_json(&info).unwrap(), &forced)
        };
        assert_eq!(info("c", Some("a:2"), Some(0)).as_deref(), Some("a:2"));
        assert_eq!(info("c", None, Some(0)), None, "it has lost its leader");
        assert_eq!(info("c", Some("a:2"), Some(1 << 20)), None, "it was recovered too");
        assert_eq!(info("c", Some("a:2"), None), None, "an older version");
        assert_eq!(info("d", Some("a:2"), Some(0)), None, "another cluster");
    }
}
