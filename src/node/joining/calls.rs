//! Small questions between nodes, under `/node/`: JSON in, JSON out.
//!
//! | question | asks | is answered with |
//! |---|---|---|
//! | `join` | `{"member":{..},"cluster":"...","known":false}` | `{"cluster":"..."}`, or `{"leader":"host:port"}` |
//! | `notify` | the same: I am here | as `info` |
//! | `claim` | the same and `"to":"<incarnation>"`: will you be in the cluster I found? | `{}` |
//! | `leave` | `{"member":{..}}`: it goes | `{}`, or `{"leader":"host:port"}` |
//! | `info` | nothing | `{"member":{..},"cluster":"...","leader":"host:port","members":3,"since":0,"time":0,"version":"..."}` |
//!
//! Four more are answered elsewhere: `digest` (`compare`), `state` and `body`, please send me the
//! whole database, or this body (`repair`), and `backups`, how old the last one is, and what there
//! are (above this layer).
//!
//! What is not there is left out. A refusal is a sentence. Whoever asks is taken at its word: that it
//! may ask at all is for the listener to have checked. Nothing here decides who is a member; the
//! leader does (`changes`).
//!
//! # Who may ask
//!
//! Where there are users, whoever asks to change the members needs the right to, as [`Reach`] says:
//! all but `info`. It is the same right for joining, for saying at which addresses a member is now
//! (which is a `join`), for founding, and for leaving; a member that may have come may go. What
//! counts is not only what a node says it is: a node that claims the id or the address of a voter
//! would take its place, so that takes the right to be one. The leader's word counts, for it makes
//! the change; a node that does not lead has only its address to give away.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::node::clocks;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::identity::IdentityFile;
use crate::node::cluster::membership::{Member, Membership, member_from_json, member_to_json};
use crate::node::requests::MemberError;
use crate::os::lock;
use crate::raft::Term;

/// How long a node that has said it is here is looked for at its address.
const NOTICE_AGE_MAX: Duration = Duration::from_secs(30);

/// Nodes whose notices are kept; further ones are asked for by their own notices again.
const NOTICES_MAX: usize = 256;

/// What calls and joining need of the node behind them.
pub(in crate::node) trait Door {
    /// The members in force; without any as long as this node has none.
    fn membership(&self) -> Membership;

    /// The id of the node that leads, if it is known.
    fn leader(&self) -> Option<String>;

    /// Makes a change of members on the leader, and waits until it is committed.
    ///
    /// # Errors
    /// See [`MemberError`].
    fn change(&self, request: ChangeRequest) -> Result<(), MemberError>;

    /// Begins the log of a new cluster with these members, by [`crate::raft::Core::found`].
    ///
    /// # Errors
    /// A sentence.
    fn found(&self, membership: Membership) -> Result<(), String>;

    /// A node has said who it is, and where: if it is a member, it is called there from now on.
    fn met(&self, member: &Member);

    /// This node belongs to a cluster from now on, or to none when the name is empty: messages of
    /// others are strangers'.
    fn adopted(&self, cluster: &str);
}

/// Whom a question concerns, and so what right it takes to ask it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Nobody's membership.
    Nobody,
    /// Members that do not vote.
    Replicas,
    /// Members that vote.
    Voters,
    /// The going of one that does not vote.
    LeavingReplica,
    /// The going of one that votes.
    LeavingVoter,
}

/// Whether a question changes members, now or by what it leads to.
pub(super) fn needs_rights(name: &str) -> bool {
    matches!(name, "join" | "notify" | "claim" | "leave")
}

/// Whom the question called `name` concerns, asked of a node with these members.
pub(in crate::node) fn reach(name: &str, question: &Value, membership: &Membership) -> Reach {
    if !needs_rights(name) {
        return Reach::Nobody;
    }
    // Founders vote, and who says not who it is may be anybody.
    let concerns_voter = name == "claim"
        || introduced(question).map_or(true, |(member, _)| {
            let members = membership.members.values();
            let replaced = members
                .filter(|known| known.id == member.id || known.raft_address == member.raft_address);
            [&member].into_iter().chain(replaced).any(|one| one.is_voter || one.is_joining)
        });
    match (name, concerns_voter) {
        ("leave", true) => Reach::LeavingVoter,
        ("leave", false) => Reach::LeavingReplica,
        (_, true) => Reach::Voters,
        (_, false) => Reach::Replicas,
    }
}

/// Who this node is to others, and who has said to be here.
pub(in crate::node) struct Doorstep {
    own: Member,
    identity: Mutex<IdentityFile>,
    notices: Mutex<BTreeMap<String, Instant>>,
}

impl Doorstep {
    pub(in crate::node) fn new(own: Member, identity: IdentityFile) -> Self {
        Self { own, identity: Mutex::new(identity), notices: Mutex::default() }
    }

    /// This node, as it was started.
    pub(super) fn own(&self) -> &Member {
        &self.own
    }

    /// The cluster it belongs to, once it does.
    pub(super) fn cluster(&self) -> Option<String> {
        lock(&self.identity).cluster().map(str::to_owned)
    }

    /// Becomes part of a cluster, for good; durable before anybody is told.
    ///
    /// # Errors
    /// A sentence: it belongs to another, or the disk's.
    pub(super) fn adopt(&self, cluster: &str, door: &dyn Door) -> Result<(), String> {
        lock(&self.identity).adopt(cluster).map_err(|error| error.to_string())?;
        door.adopted(cluster);
        Ok(())
    }

    /// Belongs to no cluster any more; see [`IdentityFile::take_back`].
    ///
    /// # Errors
    /// The disk's.
    pub(super) fn take_back(&self, door: &dyn Door) -> Result<(), String> {
        lock(&self.identity).take_back().map_err(|error| error.to_string())?;
        door.adopted("");
        Ok(())
    }

    /// Raft addresses of nodes that have lately said to be here.
    pub(super) fn noticed(&self) -> Vec<String> {
        let mut notices = lock(&self.notices);
        notices.retain(|_, since| since.elapsed() < NOTICE_AGE_MAX);
        notices.keys().cloned().collect()
    }

    fn notice(&self, address: &str) {
        let mut notices = lock(&self.notices);
        if notices.len() < NOTICES_MAX || notices.contains_key(address) {
            notices.insert(address.to_owned(), Instant::now());
        }
    }

    /// What this node says of itself when it asks something.
    pub(super) fn introduction(&self) -> Value {
        let mut value = json!({ "member": member_to_json(&self.own) });
        if let Some(cluster) = self.cluster() {
            value["cluster"] = json!(cluster);
        }
        value
    }
}

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Info {
    pub(super) member: Member,
    /// The cluster it belongs to, or has promised to belong to.
    pub(super) cluster: Option<String>,
    /// Where the leader is, if it knows.
    pub(super) leader: Option<String>,
    /// How many members it knows; 0 as long as it has none.
    pub(super) members: u64,
    pub(super) version: String,
    /// Since when its members are in force; see [`Membership::since`]. Older versions do not say it.
    pub(super) since: Option<Term>,
}

impl Info {
    /// Reads an answer; `None` when it is none.
    pub(super) fn from_json(value: &Value) -> Option<Self> {
        Some(Self {
            member: member_from_json(value.get("member")?)?,
            cluster: text(value, "cluster"),
            leader: text(value, "leader"),
            members: value.get("members")?.as_u64()?,
            version: text(value, "version")?,
            since: value.get("since").and_then(Value::as_u64),
        })
    }
}

/// Answers the question called `name`.
///
/// # Errors
/// A sentence for whoever asked.
pub(in crate::node) fn answer(
    name: &str,
    question: &Value,
    doorstep: &Doorstep,
    door: &dyn Door,
) -> Result<Value, String> {
    match name {
        "join" => join(question, doorstep, door),
        "leave" => leave(question, door),
        "notify" => {
            let (member, _) = introduced(question)?;
            door.met(&member);
            doorstep.notice(&member.raft_address);
            Ok(info(doorstep, door))
        }
        "claim" => claim(question, doorstep, door),
        "info" => Ok(info(doorstep, door)),
        _ => Err(format!("this version knows no question {name}")),
    }
}

/// Lets a node in. Who is `known` to be a member, as far as it knows, only says where it is now: if it
/// was removed meanwhile, it stays out.
fn join(question: &Value, doorstep: &Doorstep, door: &dyn Door) -> Result<Value, String> {
    let (member, cluster) = introduced(question)?;
    door.met(&member);
    let leads = door.leader().as_ref() == Some(&doorstep.own().id);
    let is_known = door.membership().members.values().any(|one| one.node_id() == member.node_id());
    if question["known"] == json!(true) && leads && !is_known {
        return Err(format!(
            "node {} was removed from the cluster; to join again, give it an empty data directory",
            member.id
        ));
    }
    let (id, address) = (member.id.clone(), member.raft_address.clone());
    change(door, ChangeRequest::Join { member, cluster }, || {
        if !is_known {
            log::info!("node {id} at {address} belongs to the cluster");
        }
        json!({ "cluster": door.membership().cluster })
    })
}

/// A member goes. Another that has its id by now stays.
fn leave(question: &Value, door: &dyn Door) -> Result<Value, String> {
    let (member, _) = introduced(question)?;
    let known = door.membership().members.get(&member.id).cloned();
    if known.is_some_and(|known| known.incarnation != member.incarnation) {
        return Ok(json!({}));
    }
    change(door, ChangeRequest::Remove { id: member.id.clone(), is_forced: false }, || {
        log::info!("node {} has left the cluster", member.id);
        json!({})
    })
}

/// Has the members changed if this node leads; else says who does.
fn change(
    door: &dyn Door,
    request: ChangeRequest,
    done: impl FnOnce() -> Value,
) -> Result<Value, String> {
    match door.change(request) {
        Ok(()) => Ok(done()),
        Err(MemberError::NotLeader) => {
            let membership = door.membership();
            let leader = door.leader().and_then(|leader| membership.members.get(&leader).cloned());
            match leader {
                Some(leader) => Ok(json!({ "leader": leader.raft_address })),
                None if membership.members.is_empty() => {
                    Err("this node belongs to no cluster yet".to_owned())
                }
                None => Err("leader not found".to_owned()),
            }
        }
        Err(MemberError::Refused(why) | MemberError::Unknown(why)) => Err(why),
    }
}

/// A founder asks. Whoever says yes belongs to its cluster for good, so that no two founders
/// can have the same node's promise; see `founding`.
fn claim(question: &Value, doorstep: &Doorstep, door: &dyn Door) -> Result<Value, String> {
    let (founder, cluster) = introduced(question)?;
    let cluster = cluster.ok_or("a claim names a cluster")?;
    if text(question, "to").as_ref() != Some(&doorstep.own().incarnation) {
        return Err(format!("node {} has another data directory by now", doorstep.own().id));
    }
    if !door.membership().members.is_empty() && doorstep.cluster().as_ref() != Some(&cluster) {
        return Err(format!("node {} has members already", doorstep.own().id));
    }
    doorstep.adopt(&cluster, door)?;
    log::info!("node {} founds cluster {cluster}, and this node will be in it", founder.id);
    Ok(json!({}))
}

fn info(doorstep: &Doorstep, door: &dyn Door) -> Value {
    let membership = door.membership();
    let mut value = doorstep.introduction();
    value["members"] = json!(membership.members.len());
    value["version"] = json!(env!("CARGO_PKG_VERSION"));
    value["since"] = json!(membership.since);
    value["time"] = json!(clocks::own());
    if let Some(leader) = door.leader().and_then(|leader| membership.members.get(&leader)) {
        value["leader"] = json!(leader.raft_address);
    }
    value
}

/// Who asks, and the cluster that it names.
fn introduced(question: &Value) -> Result<(Member, Option<String>), String> {
    let member = question.get("member").and_then(member_from_json);
    let member = member.filter(|member| !member.incarnation.is_empty() && !member.id.is_empty());
    let member = member.ok_or("whoever asks must say who it is")?;
    Ok((member, text(question, "cluster")))
}

fn text(value: &Value, key: &str) -> Option<String> {
    value.get(key)?.as_str().map(str::to_owned)
}
