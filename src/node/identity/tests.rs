//! Tests of the pure decisions on cluster identity: takeovers, resets and recalls. The simulation
//! of whole nodes tests the rest.

use serde_json::json;

use super::decide::{IdentityAction, StartRefusal, decide};
use super::facts::{LocalData, NodeFacts, NodePhase, PeerAnswers};
use super::fork_watch::ForkWatch;
use super::incoming::{PeerNotice, accepts_recall, read_notice};
use super::rules::{
    RecoveryRefusal, check_rejoin, check_takeover, rejoins_by_itself, takeover_warning,
};
use crate::node::cluster::membership::{Member, Membership, Takeover};
use crate::node::joining::info::InfoQuestion;
use crate::node::joining::info::{LogInfo, NodeInfo};
use crate::node::joining::messages::MemberRequest;
use crate::node::settings::ClusterSettings;
use crate::replication::raft::{EntryId, Index, Leaderships, LogSummary, Term};

fn peer_answers(answers: &[NodeInfo]) -> PeerAnswers {
    answers.iter().map(|info| (info.member.raft_address.clone(), info.clone())).collect()
}

fn member(id: &str) -> Member {
    let is_voter = id != "replica";
    let fields = json!({ "id": id, "incarnation": "i", "raft": id, "http": id, "voter": is_voter });
    serde_json::from_value(fields).unwrap()
}

/// Returns the facts of the node `ids[0]` in a cluster with the members `ids`.
fn facts_for(ids: &[&str]) -> NodeFacts {
    let members = ids.iter().map(|id| ((*id).to_owned(), member(id))).collect();
    let membership = Membership { cluster: "c".to_owned(), members, ..Membership::default() };
    let (own, phase) = (member(ids[0]), NodePhase::NotLeading);
    let (recalled, successor, announced_takeover, last, local_data) =
        (None, None, None, (2, 10), LocalData::Written);
    NodeFacts {
        own,
        membership,
        last,
        log: LogSummary::new(Leaderships::starting_at(EntryId { term: 2, index: 10 }), 0),
        local_data,
        has_settings: false,
        distrusts_log: false,
        is_bound: true,
        recalled,
        successor,
        announced_takeover,
        opponents: Vec::new(),
        ignored_leader: None,
        phase,
    }
}

fn answer(id: &str, last: (Term, Index)) -> NodeInfo {
    let info =
        json!({ "member": member(id), "cluster": "c", "members": 2, "version": "", "last": last });
    let log = LogSummary::new(Leaderships::starting_at(EntryId { term: last.0, index: last.1 }), 0);
    NodeInfo { log: Some(LogInfo::new(&log)), ..NodeInfo::from_json(&info).unwrap() }
}

#[test]
fn a_node_among_peers_of_an_old_release_reports_the_upgrade_step() {
    let own = facts_for(&["a", "b", "c"]);
    let old = |id| NodeInfo { log: None, leader: Some("b".to_owned()), ..answer(id, (2, 10)) };
    let reason = super::stalemate::explain(&own, &peer_answers(&[old("b"), old("c")])).unwrap();
    assert!(reason.contains("node b") && reason.contains("Stop all nodes"), "{reason}");
}

#[test]
fn a_takeover_replaces_only_the_timelines_that_it_lists() {
    let takeover = |history: &str, since, replaces: &[&str]| {
        let replaces = replaces.iter().map(|name| (*name).to_owned()).collect();
        let (node, history) = (history.to_owned(), history.to_owned());
        let (former, fork) = Default::default();
        Some(Takeover { node, since, history, replaces, former, fork, ends_fork: false })
    };
    let mut own = facts_for(&["a"]);
    (own.membership.since, own.membership.takeover) = (20, takeover("own", 20, &["c", "old"]));
    let is_rival = |takeover| {
        let answers = peer_answers(&[NodeInfo { takeover, ..answer("b", (1, 1)) }]);
        own.successor_in(&answers).map(|(successor, _)| successor.is_rival)
    };
    assert_eq!(is_rival(takeover("later", 30, &["c", "own"])), Some(false));
    assert_eq!(is_rival(takeover("twice", 30, &["c", "once"])), Some(true));
    assert_eq!(is_rival(takeover("once", 10, &["c"])), Some(true));
    assert_eq!(is_rival(takeover("old", 10, &["c"])), None);
}

#[test]
fn only_the_best_node_of_a_minority_takes_over() {
    let five = facts_for(&["a", "b", "c", "d", "e"]);
    let check = |facts, answers: &[NodeInfo]| check_takeover(facts, &peer_answers(answers));
    assert!(check(&five, &[answer("b", (2, 10))]).is_ok());
    assert!(check(&five, &[answer("b", (1, 99))]).is_ok(), "the term decides first");
    assert!(matches!(check(&five, &[answer("b", (2, 11))]), Err(RecoveryRefusal::Behind(_))));
    let (b, c) = (answer("b", (2, 9)), answer("c", (2, 9)));
    assert!(matches!(check(&five, &[b.clone(), c]), Err(RecoveryRefusal::Majority)));
    assert!(check(&five, &[b.clone(), b.clone()]).is_ok(), "one node at two addresses");
    let leader = NodeInfo { leader: Some("b".to_owned()), ..b };
    assert!(matches!(check(&five, &[leader]), Err(RecoveryRefusal::Majority)));
    assert!(matches!(
        check_takeover(&facts_for(&["a", "replica"]), &vec![]),
        Err(RecoveryRefusal::Majority)
    ));
    assert!(matches!(check_takeover(&facts_for(&["a"]), &vec![]), Err(RecoveryRefusal::Alone)));
    let replaced = NodeFacts { own: Member { incarnation: "j".to_owned(), ..member("a") }, ..five };
    assert!(matches!(check_takeover(&replaced, &vec![]), Err(RecoveryRefusal::NoMember)));
}

#[test]
fn writes_are_called_safe_only_if_the_silent_voters_are_no_majority() {
    let is_safe = |ids, answers: &[NodeInfo]| {
        takeover_warning(&facts_for(ids), &peer_answers(answers), 0).contains("has every")
    };
    assert!(is_safe(&["a", "b"], &[]));
    assert!(!is_safe(&["replica", "b"], &[]));
    assert!(!is_safe(&["a", "b", "c"], &[]));
    assert!(is_safe(&["a", "b", "c", "d"], &[answer("b", (2, 10))]));
    assert!(takeover_warning(&facts_for(&["replica", "b"]), &vec![], 7).contains("at least 7"));
}

/// Returns the `info` answer of a single-node cluster.
fn single_node(id: &str, local_data: LocalData) -> NodeInfo {
    let member = Member { incarnation: format!("of {id}"), ..member(id) };
    let (unused, restored) =
        (local_data == LocalData::Empty, local_data == LocalData::RestoredBackup);
    NodeInfo {
        member,
        cluster: Some(id.to_owned()),
        members: 1,
        unused,
        restored,
        new_founder: local_data == LocalData::NewFounder,
        ..answer(id, (1, 1))
    }
}

fn join_flags(address: &str) -> ClusterSettings {
    ClusterSettings { join: vec![address.to_owned()], is_voter: true, ..Default::default() }
}

#[test]
fn a_lone_node_resets_to_join_another_cluster_only_if_it_is_empty() {
    let action = |local_data, other: NodeInfo| {
        decide(
            &NodeFacts { local_data, ..facts_for(&["a"]) },
            &join_flags("b"),
            &peer_answers(&[other]),
        )
    };
    for local_data in [LocalData::Empty, LocalData::RestoredBackup, LocalData::Written] {
        let unbound = NodeInfo { members: 0, ..single_node("b", LocalData::Written) };
        assert!(matches!(action(local_data, unbound), IdentityAction::Serve), "b is in no cluster");
        assert!(
            matches!(
                action(local_data, single_node("d", LocalData::Written)),
                IdentityAction::Serve
            ),
            "d is not named"
        );
        match action(local_data, single_node("b", LocalData::Written)) {
            IdentityAction::Reset { yields: false, .. } => assert_eq!(local_data, LocalData::Empty),
            IdentityAction::Refuse(StartRefusal::HasData(_)) => {
                assert_ne!(local_data, LocalData::Empty);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn only_one_of_two_unused_nodes_that_join_each_other_resets_first() {
    let yields = [("a", "b"), ("b", "a")].map(|(id, other)| {
        let own = single_node(id, LocalData::Empty).member;
        let membership = Membership::alone(id.to_owned(), own.clone());
        let facts = NodeFacts { own, membership, local_data: LocalData::Empty, ..facts_for(&[id]) };
        match decide(
            &facts,
            &join_flags(other),
            &peer_answers(&[single_node(other, LocalData::Empty)]),
        ) {
            IdentityAction::Reset { yields, .. } => yields,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(yields, [true, false]);
}

#[test]
fn only_the_leader_recalls_and_only_voters_without_data() {
    let recalls = |phase, other: NodeInfo| {
        let facts = NodeFacts { phase, ..facts_for(&["a", "b", "replica"]) };
        matches!(
            decide(&facts, &ClusterSettings::default(), &peer_answers(&[other])),
            IdentityAction::Recall(_)
        )
    };
    assert!(recalls(NodePhase::Leading { has_data: false }, single_node("b", LocalData::Empty)));
    assert!(recalls(
        NodePhase::Leading { has_data: true },
        single_node("b", LocalData::RestoredBackup)
    ));
    assert!(
        !recalls(
            NodePhase::Leading { has_data: false },
            single_node("b", LocalData::RestoredBackup)
        ),
        "a backup is more than nothing"
    );
    for has_data in [false, true] {
        let founder = single_node("b", LocalData::NewFounder);
        assert_eq!(recalls(NodePhase::Leading { has_data }, founder), has_data);
    }
    assert!(!recalls(NodePhase::NotLeading, single_node("b", LocalData::Empty)));
    assert!(!recalls(NodePhase::Leading { has_data: true }, single_node("b", LocalData::Written)));
    assert!(!recalls(NodePhase::Leading { has_data: true }, answer("b", (1, 1))));
    for id in ["d", "replica"] {
        assert!(
            !recalls(NodePhase::Leading { has_data: true }, single_node(id, LocalData::Empty)),
            "{id}"
        );
    }
}

#[test]
fn a_node_that_was_written_to_after_its_recall_keeps_its_data() {
    for (local_data, resets) in [
        (LocalData::Empty, true),
        (LocalData::RestoredBackup, true),
        (LocalData::NewFounder, false),
        (LocalData::Written, false),
    ] {
        let facts = NodeFacts { local_data, recalled: Some("b".to_owned()), ..facts_for(&["a"]) };
        let action = decide(&facts, &ClusterSettings::default(), &Vec::new());
        assert_eq!(matches!(action, IdentityAction::Reset { .. }), resets);
    }
}

#[test]
fn a_clone_of_a_lone_node_is_another_cluster() {
    let facts = |local_data| NodeFacts { local_data, ..facts_for(&["a"]) };
    let (member, cluster) =
        (facts(LocalData::Written).own, Some(facts(LocalData::Written).membership.cluster));
    let action = |local_data, raft_address: &str| {
        let member = Member { raft_address: raft_address.to_owned(), ..member.clone() };
        let info =
            NodeInfo { member, cluster: cluster.clone(), ..single_node("b", LocalData::Written) };
        decide(&facts(local_data), &join_flags("b"), &vec![("b".to_owned(), info)])
    };
    assert!(
        matches!(action(LocalData::Written, &member.raft_address), IdentityAction::Serve),
        "it is itself"
    );
    assert!(matches!(
        action(LocalData::Written, "b"),
        IdentityAction::Refuse(StartRefusal::HasData(_))
    ));
    assert!(matches!(action(LocalData::Empty, "b"), IdentityAction::Reset { .. }));
}

#[test]
fn a_superseded_caller_claims_only_an_empty_node() {
    let membership = facts_for(&["a"]).membership;
    let sent = json!({ "cluster": "other", "raft": "b:2", "from": "b", "to": "a" });
    let mut question = InfoQuestion::from_json(&sent);
    let claim = Some(PeerNotice::Claim { from: "b", to: "a" });
    assert_eq!(read_notice(&question, &membership, LocalData::RestoredBackup), claim);
    assert_eq!(read_notice(&question, &Membership::default(), LocalData::Empty), None);
    question.superseded = true;
    assert_eq!(json!(question)["superseded"], true);
    assert_eq!(read_notice(&question, &membership, LocalData::RestoredBackup), None);
    assert_eq!(read_notice(&question, &membership, LocalData::Empty), claim);
}

#[test]
fn a_recall_needs_the_right_incarnation_a_claim_and_no_data() {
    let accepts = |to: &str, former: Option<&str>, local_data, is_claimed| {
        let leader = Member { raft_address: "b:2".to_owned(), ..member("b") };
        let question = json!({ "member": leader, "to": to, "former": former });
        let request = MemberRequest::from_json(&question).unwrap();
        accepts_recall(&request, &member("a"), &ClusterSettings::default(), local_data, is_claimed)
    };
    assert!(accepts("i", None, LocalData::Empty, true));
    assert!(accepts("i", Some("a"), LocalData::RestoredBackup, false));
    assert!(!accepts("i", None, LocalData::Empty, false));
    assert!(!accepts("j", Some("a"), LocalData::Empty, true));
    assert!(!accepts("i", Some("a"), LocalData::Written, true));
}

#[test]
fn a_takeover_is_void_only_if_its_node_was_removed() {
    for (members, removed, incarnation, index, is_void, case) in [
        (&["a"][..], "x/i", "i", 50, true, "it was removed"),
        (&["a"], "x/i", "", 50, true, "it runs an older release"),
        (&["a", "x"], "x/old", "old", 5, true, "a new box has its id"),
        (&["a", "b"], "", "i", 5, true, "an older release has removed it"),
        (&["a", "x"], "x/old", "i", 5, false, "it is a member"),
        (&["a", "b"], "", "i", 50, false, "it has joined after this node went off"),
        (&["a"], "", "i", 5, false, "this node runs from an image of before it joined"),
    ] {
        let takeover = json!({
            "node": "x", "since": 20, "history": "new", "replaces": ["c"], "former": [],
            "fork": { "history": "c", "last": [2, index], "unix_ms": 0, "incarnation": incarnation },
        });
        let takeover: Option<Takeover> = serde_json::from_value(takeover).unwrap();
        let answers =
            peer_answers(&[NodeInfo { takeover: takeover.clone(), ..answer("x", (20, 60)) }]);
        let mut own = facts_for(members);
        own.membership.removed = vec![removed.to_owned()];
        assert_eq!(own.successor_in(&answers).is_none(), is_void, "{case}");

        let mut survivor = facts_for(&["x"]);
        (survivor.membership.since, survivor.membership.takeover) = (20, takeover);
        let mut cluster = NodeInfo { removed: own.membership.removed, ..answer("a", (2, 10)) };
        assert!(
            survivor.successor_in(&peer_answers(&[cluster.clone()])).is_none(),
            "it has no leader"
        );
        cluster.leader = Some("a".to_owned());
        let stops = survivor.successor_in(&peer_answers(&[cluster])).is_some();
        assert_eq!(stops, is_void && !removed.is_empty(), "{case}");
    }
}

/// Returns node `ids[0]` with the leaderships `runs`, whose members last changed at entry
/// `changed`.
fn side(ids: &[&str], runs: &str, changed: Index) -> NodeFacts {
    let mut facts = facts_for(ids);
    facts.log =
        LogSummary::new(Leaderships::parse(runs, EntryId { term: 2, index: 10 }).unwrap(), 10);
    facts.membership.changed = changed;
    facts
}

fn answer_of(facts: &NodeFacts, leader: Option<&str>) -> NodeInfo {
    NodeInfo {
        leader: leader.map(str::to_owned),
        removed: facts.membership.removed.clone(),
        takeover: facts.membership.takeover.clone(),
        since: Some(facts.membership.since),
        log: Some(LogInfo::new(&facts.log)),
        membership: Some(facts.membership.clone()),
        ..answer(&facts.own.id, facts.last)
    }
}

fn leading(facts: &NodeFacts) -> PeerAnswers {
    peer_answers(&[answer_of(facts, Some(&facts.own.raft_address))])
}

#[test]
fn only_a_leader_with_the_newest_membership_wins_a_fork() {
    let a = |ids, changed| side(ids, "1:1:1,2:a:6", changed);
    let b = |ids, changed| side(ids, "1:1:1,2:b:6", changed);
    let mut has_removed = a(&["a", "c"], 7);
    has_removed.membership.removed.push("b/i".to_owned());
    let mut recovered = b(&["b"], 7);
    recovered.membership.since = 20;
    for (own, leader, stops, yields, case) in [
        (a(&["a"], 1), a(&["b", "a"], 7), false, false, "the logs agree"),
        (a(&["a", "b"], 1), b(&["b", "a"], 1), false, true, "the members are the same"),
        (a(&["a"], 1), b(&["b", "a"], 7), true, true, "this node is the image"),
        (a(&["a", "b"], 7), b(&["b"], 1), false, false, "the leader is the image"),
        (a(&["a", "c"], 7), b(&["b", "a"], 7), true, false, "both have changed the members"),
        (a(&["a"], 1), b(&["b", "c"], 7), true, false, "the leader does not list this node"),
        (has_removed, b(&["b"], 7), false, false, "the leader was removed"),
        (a(&["a", "b"], 1), recovered, false, false, "peers.json has left this node out"),
    ] {
        let answers = leading(&leader);
        let is_stopped = own.dispute(&answers).is_some_and(|dispute| dispute.witness().is_some());
        assert_eq!((is_stopped, rejoins_by_itself(&own, &answers)), (stops, yields), "{case}");
    }
}

#[test]
fn a_node_in_a_fork_also_remembers_callers_of_its_own_side() {
    let own = side(&["a"], "1:1:1,2:a:6", 1);
    let ally = answer_of(&side(&["c", "a"], "1:1:1,2:a:6", 7), None);
    let question = json!({ "cluster": "c", "raft": "c:2", "caller": ally });
    let opponent = answer_of(&side(&["b"], "1:1:1,2:b:6", 1), None);
    for opponents in [vec![], vec![opponent]] {
        let (watch, is_forked) = (ForkWatch::default(), !opponents.is_empty());
        let facts = NodeFacts { opponents, ..own.clone() };
        watch.observe(&InfoQuestion::from_json(&question), || facts);
        assert_eq!(watch.is_active(), is_forked);
    }
}

#[test]
fn the_node_with_all_committed_entries_takes_over_from_an_image_and_a_removed_voter() {
    let mut replica = side(&["replica", "b"], "1:1:1,2:a:6", 9);
    replica.membership.removed.push("a/i".to_owned());
    // The two voters have elected a leader once, which has committed nothing.
    let [a, b] = [["a", "b", "replica"], ["b", "a", "replica"]].map(|ids| {
        let history =
            Leaderships::parse("1:1:1,2:a:6,3:b:8", EntryId { term: 3, index: 8 }).unwrap();
        NodeFacts { log: LogSummary::new(history, 7), last: (3, 8), ..facts_for(&ids) }
    });
    let answers = peer_answers(&[&a, &b, &replica].map(|facts| answer_of(facts, None)));
    assert!(check_takeover(&replica, &answers).is_ok());
    for voter in [a, b] {
        let refusal = check_takeover(&voter, &answers);
        assert!(matches!(refusal, Err(RecoveryRefusal::Behind(id)) if id == "replica"));
    }
}

/// Returns node `ids[0]` on the timeline that a takeover by node `a` has begun.
fn after_takeover(ids: &[&str]) -> NodeFacts {
    let takeover =
        json!({ "node": "a", "since": 20, "history": "new", "replaces": ["c"], "former": [] });
    let mut facts = facts_for(ids);
    facts.membership.since = 20;
    facts.membership.takeover = serde_json::from_value(takeover).unwrap();
    facts
}

#[test]
fn a_rejoin_needs_a_leader_that_confirms_its_majority() {
    let (own, leader) = (facts_for(&["b", "a"]), leading(&after_takeover(&["a"])).remove(0).1);
    let answers = peer_answers(&[answer_of(&after_takeover(&["replica", "a"]), Some("a"))]);
    assert!(check_rejoin(&own, &answers, |address| (address == "a").then_some(leader)).is_ok());
    let refusal = check_rejoin(&own, &answers, |_| None);
    assert!(matches!(refusal, Err(RecoveryRefusal::SuccessorAway { .. })));
}

#[test]
fn a_removed_node_does_not_block_the_takeover_of_a_superseded_one() {
    let (own, mut removed) = (facts_for(&["b", "a"]), after_takeover(&["a", "d"]));
    removed.membership.members.remove("a");
    removed.membership.removed.push("a/i".to_owned());
    let mut answers = peer_answers(&[answer_of(&removed, None)]);
    let refusal = check_rejoin(&own, &answers, |_| None);
    assert!(matches!(refusal, Err(RecoveryRefusal::SuccessorRemoved { .. })));
    assert!(check_takeover(&own, &answers).is_ok());
    answers.insert(0, ("d".to_owned(), answer_of(&after_takeover(&["d"]), None)));
    assert!(matches!(check_takeover(&own, &answers), Err(RecoveryRefusal::TakenOver(_))));
}

#[test]
fn a_superseded_node_that_has_received_the_new_timeline_needs_no_rejoin() {
    let (image, other) = (facts_for(&["a", "b"]), after_takeover(&["b", "a"]));
    let answers = leading(&other);
    let successor = image.successor_in(&answers).map(|(successor, _)| successor);
    let image = NodeFacts { successor: successor.clone(), ..image };
    assert!(!image.has_caught_up_with_successor(&answers));
    let own = NodeFacts { successor, ..after_takeover(&["a", "b"]) };
    assert!(own.has_caught_up_with_successor(&answers));
    assert!(!own.has_caught_up_with_successor(&peer_answers(&[answer_of(&other, None)])));
    let refusal = check_rejoin(&own, &answers, |_| Some(answers[0].1.clone()));
    assert!(matches!(refusal, Err(RecoveryRefusal::NoSuccessor)));
}
