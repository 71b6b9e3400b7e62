//! Checks that a cluster is really down before a manual recovery.
//!
//! If the old majority still runs, recovering with `peers.json` would cause a split brain. So a
//! node that finds the file asks the others first, and changes nothing if they have a leader.

use serde_json::json;

use super::info::Info;
use crate::node::belonging::record::ask_all;
use crate::node::cluster::membership::Membership;
use crate::node::settings::Settings;

/// Describes a responding node whose leader is unaware of the recovery `forced`, if there is one.
/// `known` is the membership before the recovery.
pub(in crate::node) fn living(
    known: &Membership,
    forced: &Membership,
    settings: &Settings,
) -> Option<String> {
    let members = known.members.values().chain(forced.members.values());
    let others = members.filter(|one| one.raft_address != settings.raft_address);
    let questions = others.map(|one| (one.raft_address.as_str(), json!({}))).collect();
    let found = ask_all(questions, &settings.cluster);
    found.into_iter().find_map(|(address, info)| {
        let leader = leader_beside(info, forced)?;
        Some(format!("the node at {address} follows a leader, at {leader}"))
    })
}

/// Returns the leader from an `info` response of the same cluster that predates the recovery.
fn leader_beside(info: Info, forced: &Membership) -> Option<String> {
    let is_beside = info.cluster.as_ref() == Some(&forced.cluster)
        && info.since.is_some_and(|since| since < forced.since);
    info.leader.filter(|_| is_beside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_of_the_old_members_stands_against_a_recovery() {
        let forced =
            Membership { cluster: "c".to_owned(), since: 1 << 20, ..Membership::default() };
        let member =
            json!({ "id": "2", "incarnation": "i", "raft": "b:2", "http": "b:1", "voter": true });
        let info = |cluster: &str, leader: Option<&str>, since: Option<u64>| {
            let mut info =
                json!({ "member": member, "cluster": cluster, "members": 3, "version": "1" });
            info["leader"] = json!(leader);
            info["since"] = json!(since);
            leader_beside(Info::from_json(&info).unwrap(), &forced)
        };
        assert_eq!(info("c", Some("a:2"), Some(0)).as_deref(), Some("a:2"));
        assert_eq!(info("c", None, Some(0)), None, "it has lost its leader");
        assert_eq!(info("c", Some("a:2"), Some(1 << 20)), None, "it was recovered too");
        assert_eq!(info("c", Some("a:2"), None), None, "an older version");
        assert_eq!(info("d", Some("a:2"), Some(0)), None, "another cluster");
    }
}
