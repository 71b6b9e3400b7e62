//! Handles small JSON calls between nodes, under `/node/`.
//!
//! | call | request | response |
//! |---|---|---|
//! | `join` | `{"member":{..},"cluster":"...","known":false,"left":false}` | `{"cluster":"..."}`, or `{"leader":"host:port"}` |
//! | `notify` | as `join`; announces the caller | as `info` |
//! | `claim` | as `join`, plus `"to":"<incarnation>"`; invites the node into a new cluster | `{}` |
//! | `recall` | as `claim`; takes back a member that has lost its disk (see `identity`) | `{}` |
//! | `leave` | `{"member":{..}}` | `{"absent":false}`, or `{"leader":"host:port"}` |
//! | `info` | empty, or what the caller knows (see `identity`) | an [`Info`] |
//!
//! More calls are handled elsewhere. `compare` handles `digest`. `repair` handles `state` and
//! `body`, which request the whole database or a detached body. A higher layer handles `backups`,
//! which lists the backups and the age of the latest. `neighbours` handles `greet`, and
//! `priorities` handles `rank`.
//!
//! Absent values are omitted, and an error is a text message. The listener authorizes the caller,
//! so this module trusts the request. The leader decides on membership (see `changes`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{Refusal, Seen, Setback, Twin};
use super::info::{Info, Last};
use super::twins;
use crate::node::belonging::record::Stake;
use crate::node::clocks;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::identity::{IdentityError, IdentityFile};
use crate::node::cluster::membership::{Member, Membership};
use crate::node::requests::MemberError;
use crate::os::lock;
use crate::raft::Index;

/// How long an address from a `notify` call is remembered.
const NOTICE_AGE_MAX: Duration = Duration::from_secs(30);

/// Limit on remembered addresses. Further nodes have to send `notify` again.
const NOTICES_MAX: usize = 256;

/// The node operations that calls and joining need.
pub(in crate::node) trait Door {
    /// Returns the current membership, which is empty until this node has joined a cluster.
    fn membership(&self) -> Membership;

    /// Returns the leader's id, if known.
    fn leader(&self) -> Option<String>;

    /// Changes the membership on the leader, and waits until the change is committed.
    fn change(&self, request: ChangeRequest) -> Result<(), MemberError>;

    /// Starts the log of a new cluster with these members, using [`crate::raft::Core::found`].
    fn found(&self, membership: Membership) -> Result<(), Setback>;

    /// Records the address that a node announced. A member is contacted there from now on.
    fn met(&self, member: &Member);

    /// Sets this node's cluster id (empty for none). Messages from other clusters are rejected.
    fn adopted(&self, cluster: &str);

    /// Returns what the node at `address` says about itself within a short time.
    fn info_at(&self, _address: &str) -> Option<Info> {
        None
    }

    /// Returns the end of this node's log, if it has one.
    fn last(&self) -> Option<Last> {
        None
    }

    /// On the leader, returns the last committed entry that the member `id` has confirmed, or 0.
    fn confirmed(&self, _id: &str) -> Index {
        0
    }

    fn stake(&self) -> Stake {
        Stake::Data
    }

    /// The error for all clients, if this node is a wiped member of another cluster.
    fn astray(&self) -> Option<String> {
        None
    }

    /// Whether nodes are found by discovery. An address then says nothing about who has it.
    fn is_discovered(&self) -> bool {
        false
    }

    /// Whether this node may have lost entries or a vote.
    fn is_in_doubt(&self) -> bool {
        false
    }

    /// Whether another node has taken over without this one.
    fn is_superseded(&self) -> bool {
        false
    }
}

/// Sends calls to other nodes.
pub(in crate::node) trait Caller: Sync {
    /// Calls the node at `address`. An error is that node's message or a transport failure.
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, Setback>;

    /// Calls `info`, and waits only briefly.
    fn ask(&self, address: &str, question: &Value) -> Option<Info> {
        Info::from_json(&self.call(address, "info", question).ok()?)
    }

    /// Whether the host of `address` has an IP address now.
    fn resolves(&self, _address: &str) -> bool {
        true
    }
}

/// This node's binding to a cluster at one moment.
pub(super) struct Promise {
    pub(super) cluster: String,
    adoptions: u64,
}

/// This node's identity, and the addresses of nodes that have sent `notify`.
pub(in crate::node) struct Doorstep {
    own: Member,
    identity: Mutex<IdentityFile>,
    /// Counts the successful calls of `bind`. It is used only under the lock of `identity`.
    adoptions: AtomicU64,
    notices: Mutex<BTreeMap<String, Instant>>,
}

impl Doorstep {
    pub(in crate::node) fn new(own: Member, identity: IdentityFile) -> Self {
        let (identity, adoptions) = (Mutex::new(identity), AtomicU64::new(0));
        Self { own, identity, adoptions, notices: Mutex::default() }
    }

    /// Returns this node as configured at startup.
    pub(in crate::node) fn own(&self) -> &Member {
        &self.own
    }

    /// Locks the identity, to read or record a fact. Only `bind` and `unbind` may set the
    /// cluster.
    pub(in crate::node) fn identity(&self) -> MutexGuard<'_, IdentityFile> {
        lock(&self.identity)
    }

    pub(in crate::node) fn cluster(&self) -> Option<String> {
        lock(&self.identity).cluster().map(str::to_owned)
    }

    pub(super) fn promise(&self) -> Option<Promise> {
        let identity = lock(&self.identity);
        let adoptions = self.adoptions.load(Ordering::Relaxed);
        Some(Promise { cluster: identity.cluster()?.to_owned(), adoptions })
    }

    /// Binds this node to a cluster, and syncs that to disk before announcing it. Fails if the node
    /// belongs to another cluster.
    pub(super) fn adopt(&self, cluster: &str, door: &dyn Door) -> Result<(), IdentityError> {
        let mut identity = lock(&self.identity);
        identity.adopt(cluster)?;
        self.adoptions.fetch_add(1, Ordering::Relaxed);
        door.adopted(cluster);
        Ok(())
    }

    /// Undoes `bind`, unless the node has renewed its `binding`; see [`IdentityFile::take_back`].
    pub(super) fn take_back(
        &self,
        promise: &Promise,
        door: &dyn Door,
    ) -> Result<(), IdentityError> {
        let mut identity = lock(&self.identity);
        if self.adoptions.load(Ordering::Relaxed) == promise.adoptions {
            identity.take_back()?;
            door.adopted("");
            log::info!("cluster {} was never founded: this node is free again", promise.cluster);
        }
        Ok(())
    }

    pub(in crate::node) fn recalled(&self) -> Option<String> {
        lock(&self.identity).recalled().map(str::to_owned)
    }

    /// Fails if this node has ever found a cluster, which may only be switched off now.
    pub(super) fn check_unseen(&self) -> Result<(), Seen> {
        let address = lock(&self.identity).seen().map(str::to_owned);
        address.map_or(Ok(()), |address| Err(Seen { id: self.own.id.clone(), address }))
    }

    /// Ends this node's own attempt to found a cluster, if it made one. Its log must be empty.
    pub(super) fn give_up_founding(&self, door: &dyn Door) -> Result<(), IdentityError> {
        let own = self.promise().filter(|promise| promise.cluster == self.own.incarnation);
        own.map_or(Ok(()), |promise| self.take_back(&promise, door))
    }

    /// Returns the Raft addresses of nodes that sent `notify` recently.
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

    /// Returns the JSON that identifies this node in a call.
    pub(in crate::node) fn introduction(&self) -> Value {
        let mut value = json!({ "member": self.own });
        if let Some(cluster) = self.cluster() {
            value["cluster"] = json!(cluster);
        }
        value
    }
}

/// The request of every call that can change the membership.
#[derive(Deserialize)]
pub(in crate::node) struct Request {
    pub(in crate::node) member: Member,
    cluster: Option<String>,
    #[serde(default)]
    known: bool,
    #[serde(default)]
    left: bool,
    pub(in crate::node) to: Option<String>,
    /// The id of a node that a takeover has left out.
    pub(in crate::node) former: Option<String>,
    /// The timeline in the log of a caller that has one.
    history: Option<String>,
}

impl Request {
    pub(in crate::node) fn from_json(value: &Value) -> Result<Self, Refusal> {
        let is_named = |member: &Member| !member.incarnation.is_empty() && !member.id.is_empty();
        let request = Self::deserialize(value).ok().filter(|request| is_named(&request.member));
        request.ok_or(Refusal::NoMember)
    }
}

/// Handles the call `name`.
pub(in crate::node) fn answer(
    name: &str,
    question: &Value,
    doorstep: &Doorstep,
    door: &dyn Door,
) -> Result<Value, Refusal> {
    match name {
        "join" => join(question, doorstep, door),
        "leave" => leave(question, door),
        "notify" => {
            let member = Request::from_json(question)?.member;
            meet(&member, doorstep.own(), door).map_err(Refusal::Twin)?;
            doorstep.notice(&member.raft_address);
            Ok(info(doorstep, door))
        }
        "claim" => claim(question, doorstep, door),
        "info" => Ok(info(doorstep, door)),
        _ => Err(Refusal::UnknownCall(name.to_owned())),
    }
}

/// Records the address that a caller announces, unless the caller is a clone.
fn meet(member: &Member, own: &Member, door: &dyn Door) -> Result<(), Twin> {
    twins::check_caller(member, door)?;
    // Only a leader can tell a stale clone, and it passes a true move on through the log.
    if door.leader().is_none_or(|leader| leader == member.id || leader == own.id) {
        door.met(member);
    }
    Ok(())
}

/// Adds a node to the cluster. A node that sets `known` believes it is a member and only updates
/// its addresses. It is refused if it has been removed, unless it `left` by itself. A former
/// member never takes its id back from a successor.
fn join(question: &Value, doorstep: &Doorstep, door: &dyn Door) -> Result<Value, Refusal> {
    let Request { member, cluster, known: was_listed, left: has_left, history, .. } =
        Request::from_json(question)?;
    if let Some(why) = door.astray() {
        return Err(Refusal::Astray(why));
    }
    if let Err(twin) = meet(&member, doorstep.own(), door) {
        // The refusal stops the caller, and a follower may list an outdated address.
        if door.leader().as_ref() != Some(&doorstep.own().id) {
            return redirect(door);
        }
        log::warn!("{twin}");
        return Err(Refusal::Twin(twin));
    }
    let membership = door.membership();
    // A member of another cluster was not removed from this one, and may hold the last copy.
    let is_foreign = cluster.as_ref().is_some_and(|it| *it != membership.cluster);
    if was_listed && is_foreign && !membership.members.is_empty() {
        return Err(Refusal::OtherCluster);
    }
    let holder = membership.members.get(&member.id);
    let is_known = holder.is_some_and(|holder| holder.incarnation == member.incarnation);
    let is_of_other_history = history.is_some_and(|history| history != membership.history());
    let is_out = if holder.is_some() {
        !is_known && (was_listed || cluster.as_ref() == Some(&membership.cluster))
    } else {
        (was_listed && !has_left) || (membership.takeover.is_some() && is_of_other_history)
    };
    if is_out {
        if door.leader().as_ref() != Some(&doorstep.own().id) {
            return redirect(door);
        }
        return Err(Refusal::Removed(member.id));
    }
    let (id, address) = (member.id.clone(), member.raft_address.clone());
    let request = ChangeRequest::Join { member, cluster, may_replace: !door.is_discovered() };
    change(door, request, || {
        if !is_known {
            log::info!("node {id} at {address} belongs to the cluster");
        }
        json!({ "cluster": door.membership().cluster })
    })
}

/// Removes the calling member, unless another incarnation has taken over its id. The response says
/// whether the caller was `absent` from the membership already.
fn leave(question: &Value, door: &dyn Door) -> Result<Value, Refusal> {
    let member = Request::from_json(question)?.member;
    let known = door.membership().members.get(&member.id).cloned();
    if known.as_ref().is_some_and(|known| known.incarnation != member.incarnation) {
        return Ok(json!({ "absent": true }));
    }
    change(door, ChangeRequest::Remove { id: member.id.clone(), is_forced: false }, || {
        log::info!("node {} has left the cluster", member.id);
        json!({ "absent": known.is_none() })
    })
}

/// Changes the membership if this node leads, and otherwise returns the leader's address.
fn change(
    door: &dyn Door,
    request: ChangeRequest,
    done: impl FnOnce() -> Value,
) -> Result<Value, Refusal> {
    match door.change(request) {
        Ok(()) => Ok(done()),
        Err(MemberError::NotLeader) => redirect(door),
        Err(error) => Err(Refusal::Change(error)),
    }
}

fn redirect(door: &dyn Door) -> Result<Value, Refusal> {
    let membership = door.membership();
    match door.leader().and_then(|leader| membership.members.get(&leader)) {
        Some(leader) => Ok(json!({ "leader": leader.raft_address })),
        None if membership.members.is_empty() => Err(Refusal::NoCluster),
        None => Err(Refusal::NoLeader),
    }
}

/// Handles a founder's claim. Accepting binds this node until that founder gives up, so two
/// founders cannot both count on it; see `bootstrap`.
fn claim(question: &Value, doorstep: &Doorstep, door: &dyn Door) -> Result<Value, Refusal> {
    let Request { member: founder, cluster, to, .. } = Request::from_json(question)?;
    let cluster = cluster.ok_or(Refusal::NamelessClaim)?;
    if to.as_ref() != Some(&doorstep.own().incarnation) {
        return Err(Refusal::OtherIncarnation(doorstep.own().id.clone()));
    }
    if !door.membership().members.is_empty() && doorstep.cluster().as_ref() != Some(&cluster) {
        return Err(Refusal::HasMembers(doorstep.own().id.clone()));
    }
    if doorstep.cluster().as_ref() != Some(&cluster) {
        doorstep.check_unseen()?;
    }
    doorstep.adopt(&cluster, door)?;
    log::info!("node {} founds cluster {cluster}, and this node will be in it", founder.id);
    Ok(json!({}))
}

fn info(doorstep: &Doorstep, door: &dyn Door) -> Value {
    let membership = door.membership();
    let leader = door.leader().and_then(|leader| membership.members.get(&leader));
    let stake = door.stake();
    json!(Info {
        member: doorstep.own().clone(),
        cluster: doorstep.cluster(),
        leader: leader.map(|leader| leader.raft_address.clone()),
        members: membership.members.len() as u64,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        since: Some(membership.since),
        time: Some(clocks::own()),
        last: door.last(),
        unused: stake == Stake::Nothing,
        restored: stake == Stake::Backup,
        takeover: membership.takeover.clone(),
        superseded: door.is_superseded(),
        in_doubt: door.is_in_doubt(),
    })
}
