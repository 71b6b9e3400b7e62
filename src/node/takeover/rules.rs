//! Pure functions that decide from the other nodes' answers whether a step is allowed.

use std::collections::BTreeSet;
use std::io;

use super::files::Successor;
use crate::node::cluster::membership::{Member, Membership, Takeover};
use crate::node::joining::info::Info;
use crate::raft::{Index, Term};

/// What a node knows of itself.
pub(super) struct View {
    pub(super) own: Member,
    pub(super) membership: Membership,
    /// The end of its log, ordered as an election orders it.
    pub(super) last: (Term, Index),
    pub(super) successor: Option<Successor>,
    /// The Raft address of a node that says that it has taken over.
    pub(super) told: Option<String>,
}

/// Why a step is not taken. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this node is no member of a cluster, so it has nothing to take over")]
    NoMember,
    #[error("this node is a cluster of its own already")]
    Alone,
    #[error(
        "a majority of the voters answers, so the cluster needs no takeover; `quorlite remove ID` \
         removes a lost node"
    )]
    Majority,
    #[error("node {0} answers and has later entries than this one: run the takeover there")]
    Behind(String),
    #[error(
        "node {0} has taken over already: run `quorlite rejoin` here. To go on with the data here \
         instead, stop node {0} first"
    )]
    TakenOver(String),
    #[error(
        "this node's database is not sound: {0}. Take over on another node, or stop this one and \
         run `quorlited rescue`"
    )]
    Unsound(String),
    #[error("no node that answers has taken over from this one, so there is nothing to rejoin")]
    NoSuccessor,
    #[error(
        "node {node} has taken over, but no leader answers at {address}: start it. If it is lost, \
         `quorlite takeover` goes on with the older data here"
    )]
    SuccessorAway { node: String, address: String },
    #[error(
        "node {0} and this node have both taken over: first run `quorlite takeover` again on the \
         one whose data is to stay"
    )]
    Rival(String),
    #[error("the other node would not let this one join: {0}")]
    NotAdmitted(String),
    #[error("a takeover or a rejoin is under way on this node")]
    UnderWay,
    #[error("this node runs inside another program, which it cannot restart: use raft/peers.json")]
    Embedded,
    #[error("this node would not start again, so nothing was done: {0}")]
    NoRestart(String),
    #[error("{0}")]
    Files(#[from] io::Error),
}

impl View {
    /// This node's record, unless it is no member or has been replaced.
    pub(super) fn listed(&self) -> Option<&Member> {
        self.record_of(&self.own)
    }

    fn record_of(&self, node: &Member) -> Option<&Member> {
        self.membership.members.get(&node.id).filter(|one| one.incarnation == node.incarnation)
    }

    /// The takeover that an answer tells of, if it has left this node out.
    fn foreign<'a>(&self, info: &'a Info) -> Option<&'a Takeover> {
        let own = &self.membership;
        let takeover = info.takeover.as_ref().filter(|it| own.is_foreign(&it.history))?;
        // A later recovery by `peers.json` goes on with its history, and outranks the takeover.
        (takeover.since >= own.since || !self.is_replaced_by(takeover)).then_some(takeover)
    }

    fn is_replaced_by(&self, takeover: &Takeover) -> bool {
        takeover.replaces.iter().any(|history| history == self.membership.history())
    }

    /// The answer that tells of the latest takeover without this node.
    pub(super) fn successor_in<'a>(&self, answers: &'a [Info]) -> Option<(Successor, &'a Info)> {
        // A new member reads old memberships while it catches up. None of them lists it.
        self.listed()?;
        let found = answers.iter().filter_map(|info| Some((self.foreign(info)?, info)));
        let (takeover, info) = found.max_by_key(|(it, info)| (it.since, info.leader.is_some()))?;
        let successor = Successor {
            node: takeover.node.clone(),
            address: info.member.raft_address.clone(),
            since: takeover.since,
            histories: takeover.replaces.iter().chain([&takeover.history]).cloned().collect(),
            is_rival: takeover.since == self.membership.since || !self.is_replaced_by(takeover),
        };
        Some((successor, info))
    }

    /// The answers of members that share this node's history.
    fn fellows<'a>(&self, answers: &'a [Info]) -> impl Iterator<Item = &'a Info> {
        answers
            .iter()
            .filter(|it| self.record_of(&it.member).is_some() && self.foreign(it).is_none())
    }

    /// The voters whose logs this node cannot compare with its own.
    fn silent_voters(&self, answers: &[Info]) -> usize {
        let answering = self.fellows(answers).map(|info| &info.member).chain([&self.own]);
        self.membership.voters() - self.count_voters(answering)
    }

    fn count_voters<'a>(&self, nodes: impl Iterator<Item = &'a Member>) -> usize {
        let voters = nodes.filter_map(|node| self.record_of(node)).filter(|one| one.is_voter);
        voters.map(|one| &one.id).collect::<BTreeSet<_>>().len()
    }
}

pub(super) fn check_takeover(view: &View, answers: &[Info]) -> Result<(), Refusal> {
    view.listed().ok_or(Refusal::NoMember)?;
    let found = view.successor_in(answers).map(|(successor, _)| successor);
    if let Some(successor) = found.as_ref().filter(|successor| !successor.is_rival) {
        return Err(Refusal::TakenOver(successor.node.clone()));
    }
    let is_out = found.is_some() || view.successor.is_some();
    if view.membership.members.len() == 1 && !is_out {
        return Err(Refusal::Alone);
    }
    // A superseded node does not vote.
    let voting = view.fellows(answers).filter(|info| !info.superseded).map(|info| &info.member);
    let voting = view.count_voters(voting.chain((!is_out).then_some(&view.own)));
    // The members may have changed since this node last heard of them.
    let leads = |info: &Info| info.leader.as_ref() == Some(&info.member.raft_address);
    if voting * 2 > view.membership.voters() || view.fellows(answers).any(leads) {
        return Err(Refusal::Majority);
    }
    match view.fellows(answers).max_by_key(|info| info.last) {
        Some(best) if best.last > Some(view.last) => Err(Refusal::Behind(best.member.id.clone())),
        Some(_) | None => Ok(()),
    }
}

/// Says what a takeover does and what it may lose. The log is known to lack `lacking` entries.
pub(super) fn cost(view: &View, answers: &[Info], lacking: u64) -> String {
    let id = &view.own.id;
    let others = view.membership.members.keys().chain(view.successor.iter().map(|it| &it.node));
    let others: BTreeSet<&str> = others.filter(|one| *one != id).map(String::as_str).collect();
    let others = Vec::from_iter(others).join(", ");
    let may_split = view.silent_voters(answers) * 2 > view.membership.voters();
    let loss = if let Some(Successor { node, .. }) = &view.successor {
        format!("It lacks all writes that node {node} has accepted since its own takeover.")
    } else if lacking > 0 {
        format!("It lacks at least {lacking} committed entries, and their writes are lost.")
    } else if may_split {
        "Acknowledged writes that have not reached it are lost.".to_owned()
    } else {
        "It has every committed write, unless the members were changed without it.".to_owned()
    };
    let split = if may_split {
        " If only the link is cut, the other side accepts writes until the link is back, and \
         those are lost too: switch it off first."
    } else {
        ""
    };
    format!("Node {id} becomes a cluster of its own, without {others}. {loss}{split}")
}

/// Returns the node that has taken over, and the Raft address of its cluster's leader.
pub(super) fn check_rejoin(view: &View, answers: &[Info]) -> Result<(String, String), Refusal> {
    let (successor, leader) = match view.successor_in(answers) {
        Some((found, _)) if found.is_rival => return Err(Refusal::Rival(found.node)),
        Some((found, info)) => (found, info.leader.clone().filter(|_| !info.superseded)),
        None => (view.successor.clone().ok_or(Refusal::NoSuccessor)?, None),
    };
    let Successor { node, address, .. } = successor;
    match leader {
        Some(leader) => Ok((node, leader)),
        None => Err(Refusal::SuccessorAway { node, address }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(id: &str) -> Member {
        let is_voter = id != "replica";
        let fields =
            json!({ "id": id, "incarnation": "i", "raft": id, "http": id, "voter": is_voter });
        serde_json::from_value(fields).unwrap()
    }

    /// The view of the first of these members.
    fn view(ids: &[&str]) -> View {
        let members = ids.iter().map(|id| ((*id).to_owned(), member(id))).collect();
        let membership = Membership { cluster: "c".to_owned(), members, ..Membership::default() };
        View { own: member(ids[0]), membership, last: (2, 10), successor: None, told: None }
    }

    fn answer(id: &str, last: (Term, Index)) -> Info {
        let info = json!({ "member": member(id), "members": 2, "version": "", "last": last });
        Info::from_json(&info).unwrap()
    }

    #[test]
    fn only_a_takeover_that_names_a_history_replaces_it() {
        let takeover = |history: &str, since, replaces: &[&str]| {
            let replaces = replaces.iter().map(|one| (*one).to_owned()).collect();
            let (node, history) = (history.to_owned(), history.to_owned());
            Some(Takeover {
                node,
                since,
                history,
                replaces,
                former: Vec::new(),
                fork: Box::default(),
            })
        };
        let mut own = view(&["a"]);
        (own.membership.since, own.membership.takeover) = (20, takeover("own", 20, &["c", "old"]));
        let is_rival = |takeover| {
            let answers = [Info { takeover, ..answer("b", (1, 1)) }];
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
        let check = |view, answers: &[Info]| check_takeover(view, answers);
        assert!(check(&five, &[answer("b", (2, 10))]).is_ok());
        assert!(check(&five, &[answer("b", (1, 99))]).is_ok(), "the term decides first");
        assert!(matches!(check(&five, &[answer("b", (2, 11))]), Err(Refusal::Behind(_))));
        let (b, c) = (answer("b", (2, 9)), answer("c", (2, 9)));
        assert!(matches!(check(&five, &[b.clone(), c]), Err(Refusal::Majority)));
        assert!(check(&five, &[b.clone(), b.clone()]).is_ok(), "one node at two addresses");
        let leader = Info { leader: Some("b".to_owned()), ..b };
        assert!(matches!(check(&five, &[leader]), Err(Refusal::Majority)));
        assert!(matches!(check_takeover(&view(&["a", "replica"]), &[]), Err(Refusal::Majority)));
        assert!(matches!(check_takeover(&view(&["a"]), &[]), Err(Refusal::Alone)));
        let replaced = View { own: Member { incarnation: "j".to_owned(), ..member("a") }, ..five };
        assert!(matches!(check_takeover(&replaced, &[]), Err(Refusal::NoMember)));
    }

    #[test]
    fn writes_are_called_safe_only_if_the_silent_voters_are_no_majority() {
        let is_safe = |ids, answers: &[Info]| cost(&view(ids), answers, 0).contains("has every");
        assert!(is_safe(&["a", "b"], &[]));
        assert!(!is_safe(&["replica", "b"], &[]));
        assert!(!is_safe(&["a", "b", "c"], &[]));
        assert!(is_safe(&["a", "b", "c", "d"], &[answer("b", (2, 10))]));
        assert!(cost(&view(&["replica", "b"]), &[], 7).contains("at least 7"));
    }
}
