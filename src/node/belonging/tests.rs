//! Tests of the pure functions. The simulation of whole nodes tests the rest.

use serde_json::json;

use super::decide::{Action, Obstacle, decide};
use super::incoming::{PeerNotice, accepts_recall, read_notice};
use super::record::{Answers, Phase, Record, Stake};
use super::rules::{Refusal, check_takeover, cost};
use crate::node::cluster::membership::{Member, Membership, Takeover};
use crate::node::joining::calls::Request;
use crate::node::joining::info::Info;
use crate::node::settings::ClusterSettings;
use crate::raft::{Index, Term};

fn all(answers: &[Info]) -> Answers {
    answers.iter().map(|info| (info.member.raft_address.clone(), info.clone())).collect()
}

fn member(id: &str) -> Member {
    let is_voter = id != "replica";
    let fields = json!({ "id": id, "incarnation": "i", "raft": id, "http": id, "voter": is_voter });
    serde_json::from_value(fields).unwrap()
}

/// The view of the first of these members.
fn view(ids: &[&str]) -> Record {
    let members = ids.iter().map(|id| ((*id).to_owned(), member(id))).collect();
    let membership = Membership { cluster: "c".to_owned(), members, ..Membership::default() };
    let (own, phase) = (member(ids[0]), Phase::NotLeading);
    let (recalled, successor, told, last, stake) = (None, None, None, (2, 10), Stake::Data);
    Record {
        own,
        membership,
        last,
        stake,
        is_in_doubt: false,
        is_bound: true,
        recalled,
        successor,
        told,
        phase,
    }
}

fn answer(id: &str, last: (Term, Index)) -> Info {
    let info =
        json!({ "member": member(id), "cluster": "c", "members": 2, "version": "", "last": last });
    Info::from_json(&info).unwrap()
}

#[test]
fn only_a_takeover_that_names_a_history_replaces_it() {
    let takeover = |history: &str, since, replaces: &[&str]| {
        let replaces = replaces.iter().map(|one| (*one).to_owned()).collect();
        let (node, history) = (history.to_owned(), history.to_owned());
        Some(Takeover { node, since, history, replaces, former: Vec::new(), fork: Box::default() })
    };
    let mut own = view(&["a"]);
    (own.membership.since, own.membership.takeover) = (20, takeover("own", 20, &["c", "old"]));
    let is_rival = |takeover| {
        let answers = all(&[Info { takeover, ..answer("b", (1, 1)) }]);
        own.successor_in(&answers).map(|(successor, _)| successor.is_rival)
    };
    assert_eq!(is_rival(takeover("later", 30, &["c", "own"])), Some(false));
    assert_eq!(is_rival(takeover("twice", 30, &["c", "once"])), Some(true));
    assert_eq!(is_rival(takeover("once", 10, &["c"])), Some(true));
    assert_eq!(is_rival(takeover("old", 10, &["c"])), None);
}

#[test]
fn only_the_best_node_of_a_minority_takes_over() {
    let five = view(&["a", "b", "c", "d", "e"]);
    let check = |view, answers: &[Info]| check_takeover(view, &all(answers));
    assert!(check(&five, &[answer("b", (2, 10))]).is_ok());
    assert!(check(&five, &[answer("b", (1, 99))]).is_ok(), "the term decides first");
    assert!(matches!(check(&five, &[answer("b", (2, 11))]), Err(Refusal::Behind(_))));
    let (b, c) = (answer("b", (2, 9)), answer("c", (2, 9)));
    assert!(matches!(check(&five, &[b.clone(), c]), Err(Refusal::Majority)));
    assert!(check(&five, &[b.clone(), b.clone()]).is_ok(), "one node at two addresses");
    let leader = Info { leader: Some("b".to_owned()), ..b };
    assert!(matches!(check(&five, &[leader]), Err(Refusal::Majority)));
    assert!(matches!(check_takeover(&view(&["a", "replica"]), &vec![]), Err(Refusal::Majority)));
    assert!(matches!(check_takeover(&view(&["a"]), &vec![]), Err(Refusal::Alone)));
    let replaced = Record { own: Member { incarnation: "j".to_owned(), ..member("a") }, ..five };
    assert!(matches!(check_takeover(&replaced, &vec![]), Err(Refusal::NoMember)));
}

#[test]
fn writes_are_called_safe_only_if_the_silent_voters_are_no_majority() {
    let is_safe = |ids, answers: &[Info]| cost(&view(ids), &all(answers), 0).contains("has every");
    assert!(is_safe(&["a", "b"], &[]));
    assert!(!is_safe(&["replica", "b"], &[]));
    assert!(!is_safe(&["a", "b", "c"], &[]));
    assert!(is_safe(&["a", "b", "c", "d"], &[answer("b", (2, 10))]));
    assert!(cost(&view(&["replica", "b"]), &vec![], 7).contains("at least 7"));
}

/// The answer of a node that is a cluster of its own.
fn loner(id: &str, stake: Stake) -> Info {
    let member = Member { incarnation: format!("of {id}"), ..member(id) };
    let (unused, restored) = (stake == Stake::Nothing, stake == Stake::Backup);
    Info {
        member,
        cluster: Some(id.to_owned()),
        members: 1,
        unused,
        restored,
        ..answer(id, (1, 1))
    }
}

fn joins(address: &str) -> ClusterSettings {
    ClusterSettings { join: vec![address.to_owned()], is_voter: true, ..Default::default() }
}

#[test]
fn a_lone_node_gives_way_to_the_cluster_of_its_flags_only_if_it_is_empty() {
    let action =
        |stake, other: Info| decide(&Record { stake, ..view(&["a"]) }, &joins("b"), &all(&[other]));
    for stake in [Stake::Nothing, Stake::Backup, Stake::Data] {
        let free = Info { members: 0, ..loner("b", Stake::Data) };
        assert!(matches!(action(stake, free), Action::Serve), "b is in no cluster");
        assert!(matches!(action(stake, loner("d", Stake::Data)), Action::Serve), "d is not named");
        match action(stake, loner("b", Stake::Data)) {
            Action::BeginAnew { yields: false, .. } => assert_eq!(stake, Stake::Nothing),
            Action::Refuse(Obstacle::HasData(_)) => assert_ne!(stake, Stake::Nothing),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn of_two_unused_nodes_that_name_each_other_one_goes_first() {
    let yields = [("a", "b"), ("b", "a")].map(|(id, other)| {
        let own = loner(id, Stake::Nothing).member;
        let membership = Membership::alone(id.to_owned(), own.clone());
        let record = Record { own, membership, stake: Stake::Nothing, ..view(&[id]) };
        match decide(&record, &joins(other), &all(&[loner(other, Stake::Nothing)])) {
            Action::BeginAnew { yields, .. } => yields,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(yields, [true, false]);
}

#[test]
fn only_the_leader_recalls_and_only_a_node_without_data_that_has_a_voters_id() {
    let recalls = |phase, other: Info| {
        let record = Record { phase, ..view(&["a", "b", "replica"]) };
        matches!(decide(&record, &ClusterSettings::default(), &all(&[other])), Action::Recall(_))
    };
    assert!(recalls(Phase::Leading { has_data: false }, loner("b", Stake::Nothing)));
    assert!(recalls(Phase::Leading { has_data: true }, loner("b", Stake::Backup)));
    assert!(
        !recalls(Phase::Leading { has_data: false }, loner("b", Stake::Backup)),
        "a backup is more than nothing"
    );
    assert!(!recalls(Phase::NotLeading, loner("b", Stake::Nothing)));
    assert!(!recalls(Phase::Leading { has_data: true }, loner("b", Stake::Data)));
    assert!(!recalls(Phase::Leading { has_data: true }, answer("b", (1, 1))));
    for id in ["d", "replica"] {
        assert!(!recalls(Phase::Leading { has_data: true }, loner(id, Stake::Nothing)), "{id}");
    }
}

#[test]
fn a_node_that_was_written_to_after_its_recall_keeps_its_data() {
    for stake in [Stake::Nothing, Stake::Backup, Stake::Data] {
        let record = Record { stake, recalled: Some("b".to_owned()), ..view(&["a"]) };
        let action = decide(&record, &ClusterSettings::default(), &Vec::new());
        assert_eq!(matches!(action, Action::BeginAnew { .. }), stake != Stake::Data);
    }
}

#[test]
fn a_copy_of_a_lone_node_is_another_cluster() {
    let record = |stake| Record { stake, ..view(&["a"]) };
    let (member, cluster) = (record(Stake::Data).own, Some(record(Stake::Data).membership.cluster));
    let action = |stake, raft_address: &str| {
        let member = Member { raft_address: raft_address.to_owned(), ..member.clone() };
        let info = Info { member, cluster: cluster.clone(), ..loner("b", Stake::Data) };
        decide(&record(stake), &joins("b"), &vec![("b".to_owned(), info)])
    };
    assert!(matches!(action(Stake::Data, &member.raft_address), Action::Serve), "it is itself");
    assert!(matches!(action(Stake::Data, "b"), Action::Refuse(Obstacle::HasData(_))));
    assert!(matches!(action(Stake::Nothing, "b"), Action::BeginAnew { .. }));
}

#[test]
fn a_superseded_caller_claims_only_an_empty_node() {
    let membership = view(&["a"]).membership;
    let mut question = json!({ "cluster": "other", "raft": "b:2", "from": "b", "to": "a" });
    let claim = Some(PeerNotice::Claim { from: "b", to: "a" });
    assert_eq!(read_notice(&question, &membership, Stake::Backup), claim);
    assert_eq!(read_notice(&question, &Membership::default(), Stake::Nothing), None);
    question["superseded"] = json!(true);
    assert_eq!(read_notice(&question, &membership, Stake::Backup), None);
    assert_eq!(read_notice(&question, &membership, Stake::Nothing), claim);
}

#[test]
fn a_recall_needs_the_right_incarnation_a_claim_and_no_data() {
    let accepts = |to: &str, former: Option<&str>, stake, is_claimed| {
        let leader = Member { raft_address: "b:2".to_owned(), ..member("b") };
        let question = json!({ "member": leader, "to": to, "former": former });
        let request = Request::from_json(&question).unwrap();
        accepts_recall(&request, &member("a"), &ClusterSettings::default(), stake, is_claimed)
    };
    assert!(accepts("i", None, Stake::Nothing, true));
    assert!(accepts("i", Some("a"), Stake::Backup, false));
    assert!(!accepts("i", None, Stake::Nothing, false));
    assert!(!accepts("j", Some("a"), Stake::Nothing, true));
    assert!(!accepts("i", Some("a"), Stake::Data, true));
}
