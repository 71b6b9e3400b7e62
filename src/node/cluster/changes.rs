//! Pure functions with which the leader decides on membership changes.
//!
//! A request yields the next membership to propose, or a refusal. Each step changes at most one
//! voter (Ongaro's Raft thesis, section 4.1). The caller proposes the step, waits for the commit,
//! and repeats the request until nothing is left to do. Requests are therefore idempotent, even
//! across a crash.
//!
//! A member is identified by its node id and its incarnation, a random name for its data directory.
//! A read replica is a learner that is never promoted automatically.
//!
//! | request | condition | result |
//! |---|---|---|
//! | join | unknown node | added as a learner, marked `joining` if it wants to vote |
//! | join | known node, same addresses | no change |
//! | join | known node, other addresses | addresses updated, role kept |
//! | join | known id, other data directory | the old member is replaced by a learner |
//! | join | another member has its Raft address | that member is removed first |
//! | join | the same, but the id is known or the node returns | both stay: DHCP may swap addresses |
//! | join | the same, with discovery, or a replica at a voter's address | both stay |
//! | remove, leave | unknown id | no change |
//! | remove, leave | known id | removed, unless it is the last voter |
//! | remove | a node that has left, or that a takeover has left out | its key is revoked |
//! | any, not forced | the new voters would have no responsive majority | refused |
//! | promote | joining learner | becomes a voter |
//! | assign | known id | becomes a voter if it responds, or a replica unless it is the last voter |
//!
//! A responsive member is never replaced by a node that claims its id or address. The operator must
//! resolve that conflict.

use std::time::Duration;

use super::membership::{Member, Membership, is_address};
use crate::replication::transport::NAME_BYTES_MAX;

/// A requested membership change. Each `id` is a node id without the incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) enum ChangeRequest {
    /// Adds a node or updates its addresses.
    Join {
        /// The joining node. Its `is_voter` is true if it wants to vote.
        member: Member,
        /// The cluster that the node already belongs to, if any.
        cluster: Option<String>,
        /// Whether a new node may replace an unresponsive member that has the same Raft address.
        may_replace: bool,
    },
    /// Removes a member. If forced, it does so even if the cluster loses its quorum.
    Remove { id: String, is_forced: bool },
    /// Removes a member at its own request. It keeps its key, with which it can return.
    Leave { id: String },
    /// Turns a learner that has caught up into a voter.
    Promote { id: String },
    /// Makes a member a voter or a read replica, at an operator's request.
    Assign { id: String, is_voter: bool },
}

/// The next step for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is returned once for each change of members")]
pub(in crate::node) enum NextChange {
    /// The request is already satisfied.
    Nothing,
    /// Propose this membership, and repeat the request once it is committed.
    Propose(Membership),
}

/// The error message for a refused change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(in crate::node) struct ChangeRefused(pub(in crate::node) String);

/// How long members may be unreachable before they are reaped (removed automatically). `None`
/// disables reaping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct ReapAfter {
    pub(in crate::node) voters: Option<Duration>,
    pub(in crate::node) replicas: Option<Duration>,
}

/// Returns the next step for `request`. `is_responsive` reports whether that incarnation of a
/// member has responded within an election timeout. It must return true for the leader itself.
pub(in crate::node) fn next_change(
    membership: &Membership,
    request: &ChangeRequest,
    is_responsive: impl Fn(&Member) -> bool,
) -> Result<NextChange, ChangeRefused> {
    let mut change = match request {
        ChangeRequest::Join { member, cluster, may_replace } => {
            if let Some(other) = cluster.as_ref().filter(|name| **name != membership.cluster) {
                return Err(ChangeRefused(format!(
                    "node {} belongs to cluster {other}, and this is cluster {}: to leave that \
                     cluster, stop the node and run quorlited forget DIR, which moves its data aside",
                    member.id, membership.cluster
                )));
            }
            join(membership, member, *may_replace && cluster.is_none(), &is_responsive)?
        }
        ChangeRequest::Remove { id, .. } => remove(membership, id)?,
        ChangeRequest::Leave { id } => leave(membership, id)?,
        ChangeRequest::Promote { id } => promote(membership, id),
        ChangeRequest::Assign { id, is_voter } => {
            assign(membership, id, *is_voter, &is_responsive)?
        }
    };
    if let NextChange::Propose(after) = &mut change {
        after.record_removed(membership);
    }
    if let NextChange::Propose(after) = &change
        && !matches!(request, ChangeRequest::Remove { is_forced: true, .. })
        && membership.configuration().voters_changed(&after.configuration()) > 0
    {
        check_majority(after, request, is_responsive)?;
    }
    Ok(change)
}

/// Requires a responsive majority after the change, or the cluster could commit nothing more.
fn check_majority(
    after: &Membership,
    request: &ChangeRequest,
    is_responsive: impl Fn(&Member) -> bool,
) -> Result<(), ChangeRefused> {
    let voters = after.members.values().filter(|member| member.is_voter);
    let silent: Vec<&str> =
        voters.filter(|member| !is_responsive(member)).map(|member| member.id.as_str()).collect();
    let (alive, all) = (after.voters() - silent.len(), after.voters());
    if alive * 2 > all {
        return Ok(());
    }
    let force = match request {
        ChangeRequest::Assign { .. } => "",
        _ => ", or force it by DELETE /remove?force (quorlite remove --force ID)",
    };
    Err(ChangeRefused(format!(
        "the cluster would stop: only {alive} of the {all} voters that are left would answer, \
         because {} does not; start or remove that one first{force}",
        silent.join(" and ")
    )))
}

/// Returns a request to remove the first member that has been unreachable for too long. `silence`
/// returns how long a member has been unreachable, or `None` for the leader and for members that
/// have not timed out.
pub(in crate::node) fn find_reapable(
    membership: &Membership,
    reap_after: ReapAfter,
    silence: impl Fn(&Member) -> Option<Duration>,
) -> Option<ChangeRequest> {
    let is_due = |member: &&Member| {
        let limit = if member.is_voter || member.is_joining {
            reap_after.voters
        } else {
            reap_after.replicas
        };
        limit.zip(silence(member)).is_some_and(|(limit, silence)| silence >= limit)
    };
    let due = membership.members.values().find(is_due)?;
    Some(ChangeRequest::Remove { id: due.id.clone(), is_forced: false })
}

fn join(
    membership: &Membership,
    member: &Member,
    may_replace: bool,
    is_responsive: &impl Fn(&Member) -> bool,
) -> Result<NextChange, ChangeRefused> {
    validate(member)?;
    // Such a node could not tell members from strangers, and would serve its copy to anybody.
    if member.key.is_none() && membership.members.values().all(|member| member.key.is_some()) {
        return Err(ChangeRefused(format!(
            "node {} runs an older release than this cluster: upgrade it, and start it again",
            member.id
        )));
    }
    let same_address =
        |other: &&Member| other.id != member.id && other.raft_address == member.raft_address;
    let known = membership.members.get(&member.id);
    if let Some(holder) = membership.members.values().find(same_address) {
        // The leader already contacts a moved member at its new address. If both the moved member
        // and the holder of that address respond, the holder must have moved too.
        if let Some(moved) = known.filter(|known| known.incarnation == member.incarnation)
            && (is_responsive(moved) || !is_responsive(holder))
        {
            return Ok(update_addresses(membership, moved, member));
        }
        if is_responsive(holder) {
            return Err(ChangeRefused(format!(
                "Raft address {} is that of node {}, which is alive: give node {} another one with \
                 -raft-addr or -raft-adv-addr",
                holder.raft_address, holder.id, member.id
            )));
        }
        // Only an unknown node may replace the holder. A replica never replaces a voter.
        let role_suffices = member.is_voter || !(holder.is_voter || holder.is_joining);
        if known.is_none() && may_replace && role_suffices {
            return remove(membership, &holder.id);
        }
    }
    match known {
        Some(known) if known.incarnation == member.incarnation => {
            Ok(update_addresses(membership, known, member))
        }
        Some(known) if is_responsive(known) => Err(ChangeRefused(format!(
            "there is a node {} already, at {}, and it is alive: give the other one a name of its \
             own with -node-id",
            known.id, known.raft_address
        ))),
        // The node lost its votes and log with its disk, so it must start again as a learner. That
        // is impossible if it is the only voter.
        Some(known) if known.is_voter && membership.voters() == 1 => Err(last_voter_error()),
        Some(_) | None => {
            let learner = Member { is_voter: false, is_joining: member.is_voter, ..member.clone() };
            Ok(propose_with(membership, learner))
        }
    }
}

/// Rejects invalid names and addresses, which would otherwise stay in the log permanently.
fn validate(member: &Member) -> Result<(), ChangeRefused> {
    let is_empty = member.incarnation.is_empty() || member.id.is_empty();
    if is_empty || member.node_id().len() > NAME_BYTES_MAX {
        let text = format!(
            "a node's name (-node-id), with that of its data directory, has from 1 to \
             {NAME_BYTES_MAX} bytes"
        );
        return Err(ChangeRefused(text));
    }
    let addresses = [&member.raft_address, &member.http_address];
    let Some(invalid) = addresses.into_iter().find(|address| !is_address(address)) else {
        return Ok(());
    };
    Err(ChangeRefused(format!("node {} has an invalid address: {invalid:?}", member.id)))
}

/// Updates the addresses and the release of the member `known` from `member`, and keeps its role.
fn update_addresses(membership: &Membership, known: &Member, member: &Member) -> NextChange {
    if known.is_set_up_like(member) {
        return NextChange::Nothing;
    }
    let (is_voter, is_joining) = (known.is_voter, known.is_joining);
    propose_with(membership, Member { is_voter, is_joining, ..member.clone() })
}

fn remove(membership: &Membership, id: &str) -> Result<NextChange, ChangeRefused> {
    if membership.with_access().all(|member| member.id != id) {
        return Ok(NextChange::Nothing);
    }
    if membership.members.get(id).is_some_and(|member| member.is_voter) && membership.voters() == 1
    {
        return Err(last_voter_error());
    }
    let mut after = membership.clone();
    after.members.remove(id);
    after.away.retain(|away| away.id != id);
    // Also drop the node from the members that the last takeover (manual failover) left out.
    // Otherwise a node that has rejoined since would count as left out again, and the leader would
    // ask it to rejoin.
    after.takeover.iter_mut().for_each(|takeover| takeover.former.retain(|former| former.id != id));
    Ok(NextChange::Propose(after))
}

fn leave(membership: &Membership, id: &str) -> Result<NextChange, ChangeRefused> {
    let Some(member) = membership.members.get(id) else { return Ok(NextChange::Nothing) };
    let mut change = remove(membership, id)?;
    if let NextChange::Propose(after) = &mut change {
        after.record_away(member.clone());
    }
    Ok(change)
}

fn promote(membership: &Membership, id: &str) -> NextChange {
    match membership.members.get(id) {
        Some(member) if member.is_joining => {
            propose_with(membership, Member { is_voter: true, is_joining: false, ..member.clone() })
        }
        Some(_) | None => NextChange::Nothing,
    }
}

fn assign(
    membership: &Membership,
    id: &str,
    is_voter: bool,
    is_responsive: &impl Fn(&Member) -> bool,
) -> Result<NextChange, ChangeRefused> {
    let Some(member) = membership.members.get(id) else {
        return Err(ChangeRefused(format!(
            "the cluster has no node {id} (see quorlite nodes --all)"
        )));
    };
    if member.is_voter == is_voter && !member.is_joining {
        return Ok(NextChange::Nothing);
    }
    if is_voter && !is_responsive(member) {
        return Err(ChangeRefused(format!("node {id} does not answer the leader: start it first")));
    }
    if member.is_voter && membership.voters() == 1 {
        return Err(ChangeRefused(format!(
            "node {id} is the only voter: promote another node first"
        )));
    }
    Ok(propose_with(membership, Member { is_voter, is_joining: false, ..member.clone() }))
}

fn propose_with(membership: &Membership, member: Member) -> NextChange {
    let mut after = membership.clone();
    after.away.retain(|away| away.id != member.id);
    after.members.insert(member.id.clone(), member);
    NextChange::Propose(after)
}

/// Uses rqlite's wording, because clients match on it.
fn last_voter_error() -> ChangeRefused {
    ChangeRefused("need at least one voter in configuration: {[]}".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, incarnation: &str, is_voter: bool) -> Member {
        Member {
            id: id.to_owned(),
            incarnation: incarnation.to_owned(),
            raft_address: format!("{id}:2"),
            http_address: format!("{id}:1"),
            is_voter,
            is_joining: false,
            writes_pages: true,
            key: None,
        }
    }

    fn cluster(voters: &[&str]) -> Membership {
        let members = voters.iter().map(|id| ((*id).to_owned(), member(id, "i", true)));
        Membership {
            cluster: "c".to_owned(),
            members: members.collect(),
            since: 4,
            ..Membership::default()
        }
    }

    /// Repeats a request until it is done, as a leader does. Returns a description of each step or
    /// refusal, and the final membership. `?` marks a joining learner and `-` a read replica.
    fn run_to_end(
        before: &Membership,
        request: &ChangeRequest,
        responsive: &[&str],
    ) -> (Vec<String>, Membership) {
        let (mut membership, mut steps) = (before.clone(), Vec::new());
        loop {
            let is_responsive = |member: &Member| responsive.contains(&member.node_id().as_str());
            match next_change(&membership, request, is_responsive) {
                Ok(NextChange::Nothing) => return (steps, membership),
                Ok(NextChange::Propose(after)) => {
                    let (from, to) = (membership.configuration(), after.configuration());
                    assert!(from.voters_changed(&to) <= 1, "one voter at a time");
                    assert_eq!(after.since, 4, "what was forced stays so");
                    let describe = |member: &Member| {
                        let role = if member.is_voter {
                            ""
                        } else if member.is_joining {
                            "?"
                        } else {
                            "-"
                        };
                        format!("{}{role}@{}", member.node_id(), member.raft_address)
                    };
                    let members: Vec<_> = after.members.values().map(describe).collect();
                    steps.push(members.join(" "));
                    membership = after;
                }
                Err(ChangeRefused(reason)) => {
                    steps.push(reason);
                    return (steps, membership);
                }
            }
            assert!(steps.len() < 5, "it ends: {steps:?}");
        }
    }

    fn join_request(member: &Member) -> ChangeRequest {
        ChangeRequest::Join { member: member.clone(), cluster: None, may_replace: true }
    }

    #[test]
    fn a_node_joins_as_a_learner_and_is_promoted_later() {
        let (steps, after) =
            run_to_end(&cluster(&["a"]), &join_request(&member("b", "i", true)), &[]);
        assert_eq!(steps, ["a/i@a:2 b/i?@b:2"]);
        let promote = ChangeRequest::Promote { id: "b".to_owned() };
        let (steps, after) = run_to_end(&after, &promote, &["a/i", "b/i"]);
        assert_eq!(steps, ["a/i@a:2 b/i@b:2"]);
        assert_eq!(run_to_end(&after, &promote, &[]).0, [""; 0], "once");
        assert_eq!(
            run_to_end(&after, &join_request(&member("b", "i", true)), &["b/i"]).0,
            [""; 0],
            "again"
        );
        let (steps, after) = run_to_end(&after, &join_request(&member("r", "i", false)), &[]);
        assert_eq!(steps, ["a/i@a:2 b/i@b:2 r/i-@r:2"], "a replica");
        let promote = ChangeRequest::Promote { id: "r".to_owned() };
        assert_eq!(run_to_end(&after, &promote, &[]).0, [""; 0], "a replica stays one");
    }

    #[test]
    fn a_new_address_keeps_the_role_but_a_new_disk_makes_a_learner() {
        let before = cluster(&["a", "b", "c"]);
        let moved = Member { raft_address: "new:2".to_owned(), ..member("b", "i", false) };
        assert_eq!(
            run_to_end(&before, &join_request(&moved), &["b/i"]).0,
            ["a/i@a:2 b/i@new:2 c/i@c:2"]
        );
        let wiped = member("b", "j", true);
        let heard = ["a/i", "c/i"];
        assert_eq!(
            run_to_end(&before, &join_request(&wiped), &heard).0,
            ["a/i@a:2 b/j?@b:2 c/i@c:2"]
        );
        let (steps, _) = run_to_end(&before, &join_request(&wiped), &["b/i"]);
        assert!(
            steps[0].contains("there is a node b already, at b:2, and it is alive"),
            "{steps:?}"
        );
        let (steps, _) = run_to_end(&cluster(&["b"]), &join_request(&wiped), &[]);
        assert_eq!(steps, ["need at least one voter in configuration: {[]}"]);
    }

    #[test]
    fn a_member_that_gets_the_old_address_of_another_removes_nobody() {
        let moved = Member { raft_address: "c:2".to_owned(), ..member("b", "i", true) };
        let steps = |heard| run_to_end(&cluster(&["a", "b", "c"]), &join_request(&moved), heard).0;
        assert_eq!(steps(&["a/i", "b/i"]), ["a/i@a:2 b/i@c:2 c/i@c:2"]);
        assert_eq!(steps(&["a/i", "b/i", "c/i"]), ["a/i@a:2 b/i@c:2 c/i@c:2"]);
        assert!(steps(&["a/i", "c/i"])[0].contains("which is alive"));
    }

    #[test]
    fn a_node_that_returns_or_lost_its_disk_removes_nobody_at_its_new_address() {
        let member = Member { raft_address: "c:2".to_owned(), ..member("d", "j", true) };
        let (all, heard) = (["a/i@a:2 b/i@b:2 c/i@c:2 d/j?@c:2"], ["a/i", "b/i"]);
        assert_eq!(
            run_to_end(&cluster(&["a", "b", "c", "d"]), &join_request(&member), &heard).0,
            all
        );
        let returns =
            ChangeRequest::Join { member, cluster: Some("c".to_owned()), may_replace: true };
        let steps = |heard| run_to_end(&cluster(&["a", "b", "c"]), &returns, heard).0;
        assert_eq!(steps(&heard), all);
        assert!(steps(&["a/i", "c/i"])[0].contains("which is alive"));
    }

    #[test]
    fn a_new_node_replaces_only_an_unresponsive_member_at_its_address() {
        let before = cluster(&["a", "b", "c"]);
        let newcomer = Member { raft_address: "b:2".to_owned(), ..member("d", "i", true) };
        let (steps, _) = run_to_end(&before, &join_request(&newcomer), &["a/i", "c/i"]);
        assert_eq!(steps, ["a/i@a:2 c/i@c:2", "a/i@a:2 c/i@c:2 d/i?@b:2"]);
        let (steps, after) = run_to_end(&before, &join_request(&newcomer), &["b/i"]);
        assert!(steps[0].contains("b:2 is that of node b, which is alive"), "{steps:?}");
        assert_eq!(after, before);
        // A wiped voter takes another voter's address, and neither old member responds.
        let wiped = Member { raft_address: "c:2".to_owned(), ..member("b", "j", true) };
        let (steps, _) = run_to_end(&before, &join_request(&wiped), &["a/i"]);
        assert!(steps[0].contains("only 1 of the 2 voters"), "{steps:?}");
    }

    #[test]
    fn foreign_and_invalid_members_are_refused() {
        let member = member("b", "i", true);
        for (own_cluster, is_accepted) in [(None, true), (Some("c"), true), (Some("d"), false)] {
            let cluster_name = own_cluster.map(str::to_owned);
            let request = ChangeRequest::Join {
                member: member.clone(),
                cluster: cluster_name,
                may_replace: true,
            };
            let result = next_change(&cluster(&["a"]), &request, |_| false);
            assert_eq!(result.is_ok(), is_accepted, "{own_cluster:?}: {result:?}");
        }
        for invalid in [
            Member { incarnation: String::new(), ..member.clone() },
            Member { id: String::new(), ..member.clone() },
            Member { id: "x".repeat(1000), ..member.clone() },
            Member { raft_address: "http://b:2".to_owned(), ..member.clone() },
            Member { http_address: "b".to_owned(), ..member.clone() },
        ] {
            let result = next_change(&cluster(&["a"]), &join_request(&invalid), |_| false);
            assert!(result.is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn any_member_but_the_last_voter_can_be_removed() {
        let remove = |id: &str| ChangeRequest::Remove { id: id.to_owned(), is_forced: false };
        assert_eq!(run_to_end(&cluster(&["a", "b"]), &remove("a"), &["a/i", "b/i"]).0, ["b/i@b:2"]);
        assert_eq!(run_to_end(&cluster(&["a"]), &remove("x"), &[]).0, [""; 0], "as if it had been");
        let (steps, _) = run_to_end(&cluster(&["a"]), &remove("a"), &[]);
        assert_eq!(steps, ["need at least one voter in configuration: {[]}"]);
    }

    #[test]
    fn a_node_that_has_left_keeps_its_key_until_it_is_removed() {
        let with_key = |id: &str| Member { key: Some(id.to_owned()), ..member(id, "i", true) };
        let members = ["a", "b"].map(|id| (id.to_owned(), with_key(id))).into();
        let (two, all) = (Membership { members, ..cluster(&[]) }, ["a/i", "b/i"]);
        let keys = |membership: &Membership| Vec::from_iter(membership.key_ring(0, "a").keys);
        let (steps, left) = run_to_end(&two, &ChangeRequest::Leave { id: "b".to_owned() }, &all);
        assert_eq!((steps.len(), left.members.len(), keys(&left)), (1, 1, keys(&two)));
        assert_eq!(run_to_end(&left, &join_request(&with_key("b")), &all).1.away, []);
        let remove = ChangeRequest::Remove { id: "b".to_owned(), is_forced: false };
        for before in [&two, &left] {
            assert_eq!(keys(&run_to_end(before, &remove, &all).1), ["a"]);
        }
        let (steps, _) = run_to_end(&two, &join_request(&member("old", "i", true)), &all);
        assert!(steps[0].contains("runs an older release"), "{steps:?}");
    }

    #[test]
    fn a_removal_that_loses_the_majority_must_be_forced() {
        let remove = |id: &str, is_forced| ChangeRequest::Remove { id: id.to_owned(), is_forced };
        let (three, heard) = (cluster(&["a", "b", "c"]), ["a/i", "b/i"]);
        let (steps, after) = run_to_end(&three, &remove("b", false), &heard);
        assert!(
            steps[0].contains("only 1 of the 2 voters") && steps[0].contains("because c does not")
        );
        assert!(steps[0].contains("/remove?force") && after == three, "{steps:?}");
        assert_eq!(run_to_end(&three, &remove("b", true), &heard).0, ["a/i@a:2 c/i@c:2"]);
        assert_eq!(
            run_to_end(&three, &remove("c", false), &heard).0,
            ["a/i@a:2 b/i@b:2"],
            "the dead"
        );
        let four = cluster(&["a", "b", "c", "d"]);
        let steps = run_to_end(&four, &remove("b", false), &["a/i", "b/i", "c/i"]).0;
        assert_eq!(steps, ["a/i@a:2 c/i@c:2 d/i@d:2"], "two of three are enough");
    }

    #[test]
    fn an_operator_assigns_a_role_that_a_join_keeps() {
        let assign = |id: &str, is_voter| ChangeRequest::Assign { id: id.to_owned(), is_voter };
        let (three, all) = (cluster(&["a", "b", "c"]), ["a/i", "b/i", "c/i"]);
        let (steps, two) = run_to_end(&three, &assign("c", false), &all[..2]);
        assert_eq!(steps, ["a/i@a:2 b/i@b:2 c/i-@c:2"]);
        assert_eq!(run_to_end(&two, &join_request(&member("c", "i", true)), &all).0, [""; 0]);
        assert_eq!(run_to_end(&two, &assign("c", true), &all).1, three);
        assert_eq!(run_to_end(&three, &join_request(&member("c", "i", false)), &all).0, [""; 0]);
        for (before, request, expected) in [
            (&two, assign("c", true), "node c does not answer the leader: start it first"),
            (&three, assign("b", false), "because c does not; start or remove that one first"),
            (&cluster(&["a"]), assign("a", false), "only voter: promote another node first"),
            (&three, assign("x", true), "no node x (see quorlite nodes --all)"),
        ] {
            let (steps, after) = run_to_end(before, &request, &all[..2]);
            assert!(steps[0].ends_with(expected) && after == *before, "{steps:?}");
        }
        let joining = run_to_end(&cluster(&["a"]), &join_request(&member("b", "i", true)), &all).1;
        assert_eq!(run_to_end(&joining, &assign("b", false), &all).0, ["a/i@a:2 b/i-@b:2"]);
    }

    #[test]
    fn unreachable_voters_and_replicas_are_reaped_after_their_own_timeouts() {
        let mut before = cluster(&["a", "b"]);
        before.members.insert("r".to_owned(), member("r", "i", false));
        let second = Duration::from_secs(1);
        let silence = |member: &Member| (member.id != "a").then_some(5 * second);
        let reaped = |voters, replicas| match find_reapable(
            &before,
            ReapAfter { voters, replicas },
            silence,
        ) {
            Some(ChangeRequest::Remove { id, .. }) => id,
            other => format!("{other:?}"),
        };
        assert_eq!(reaped(None, None), "None");
        assert_eq!(reaped(Some(5 * second), None), "b");
        assert_eq!(reaped(Some(6 * second), Some(5 * second)), "r");
        assert_eq!(reaped(Some(6 * second), Some(6 * second)), "None");
    }
}
