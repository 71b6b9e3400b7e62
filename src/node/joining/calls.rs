//! Handles the small JSON calls under `/node/` with which nodes form, join and leave a cluster.
//!
//! | call | request | response |
//! |---|---|---|
//! | `join` | `{"member":{..},"cluster":"...","known":false,"left":false}` | `{"cluster":"..."}`, or `{"leader":"host:port"}` |
//! | `notify` | as `join`; announces the caller | as `info` |
//! | `claim` | as `join`, plus `"to":"<incarnation>"`; invites the node into a new cluster | `{}` |
//! | `recall` | as `claim`; asks a member that lost its disk to rejoin (see `identity`) | `{}` |
//! | `leave` | `{"member":{..}}` | `{"absent":false}`, or `{"leader":"host:port"}` |
//! | `info` | empty, or the caller's own state (see `identity`) | a [`NodeInfo`] |
//!
//! An *incarnation* is the random name of a node's data directory. A *clone* is a node that runs
//! from a copy of another node's directory, and so shares its incarnation. A node is *bound* to the
//! cluster that its identity file specifies.
//!
//! The response to `join` also includes the version of the cluster's `settings`, if there are any.
//! It also includes the members' public keys, and during an upgrade from 0.8.0 the shared `key`.
//!
//! Other modules handle further calls. `scrub::compare` handles `digest`. `scrub::repair` handles
//! `state` and `body`, which request the whole database or a detached body (an entry's payload that
//! is stored outside the log). A higher layer handles `backups`, which lists the backups and the
//! age of the latest. `neighbours` handles `greet`, `priorities` handles `rank`, and `refill`
//! handles `offer`, `delta` and `ticket`.
//!
//! Absent values are omitted, and an error is a text message. The listener authorises the caller,
//! so this module trusts the request. The leader decides on membership (see `cluster::changes`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::clones;
use super::error::{CallRefusal, CloneConflict, ClusterSeen, JoinError};
use super::info::{LastEntry, LogInfo, NodeInfo};
use super::messages::{MemberAnswer, MemberRequest};
use crate::common::os::lock;
use crate::node::clocks;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::identity_file::{IdentityError, IdentityFile};
use crate::node::cluster::membership::{Member, Membership};
use crate::node::cluster::routes::PeerRoutes;
use crate::node::identity::facts::LocalData;
use crate::node::requests::MemberError;
use crate::replication::raft::{Index, LogSummary, NodeId};
use crate::replication::transport::NodeKeys;

/// How long an address from a `notify` call is remembered.
const NOTIFIED_AGE_MAX: Duration = Duration::from_secs(30);

/// Limit on remembered addresses. Further nodes have to send `notify` again.
const NOTIFIED_MAX: usize = 256;

/// The operations on the local node that the call handlers and the joining logic need. Tests
/// substitute a fake.
pub(in crate::node) trait JoinHost {
    /// Returns the current membership, which is empty until this node has joined a cluster.
    fn membership(&self) -> Membership;

    /// Returns the leader's id, if known.
    fn leader(&self) -> Option<String>;

    /// Changes the membership on the leader, and waits until the change is committed.
    fn change(&self, request: ChangeRequest) -> Result<(), MemberError>;

    /// Starts the log of a new cluster with these members, using [`crate::replication::raft::Core::found`].
    fn found(&self, membership: Membership) -> Result<(), JoinError>;

    /// Records the address that a node announced. A member is contacted there from now on.
    fn record_address(&self, member: &Member);

    /// Sets this node's cluster id (empty for none). Messages from other clusters are rejected.
    fn set_cluster(&self, cluster: &str);

    /// Returns this node's keys, brought up to date with its membership.
    fn keys(&self) -> NodeKeys {
        NodeKeys::default()
    }

    /// Calls `info` at `address` with a short timeout. Returns `None` if there is no answer.
    fn info_at(&self, _address: &str) -> Option<NodeInfo> {
        None
    }

    /// Returns the end of this node's log, if it has one.
    fn last(&self) -> Option<LastEntry> {
        None
    }

    /// Returns the membership and the summary of the log as of one point in time.
    fn membership_and_log(&self) -> (Membership, Option<LogSummary>) {
        (self.membership(), None)
    }

    /// On the leader, returns the last committed entry that the member `id` has confirmed, or 0.
    fn confirmed(&self, _id: &str) -> Index {
        0
    }

    fn settings_version(&self) -> u64 {
        0
    }

    fn local_data(&self) -> LocalData {
        LocalData::Written
    }

    /// Returns the error for all clients, if this node is a member of another cluster that has lost
    /// its disk.
    fn wiped_member_error(&self) -> Option<String> {
        None
    }

    /// Whether nodes are found by a discovery service. An address then does not identify a node,
    /// because addresses get reused.
    fn is_discovered(&self) -> bool {
        false
    }

    /// Whether the `init` or `join` command has set this node up. Its `-join` list is then
    /// generated, and not an explicit request from the operator.
    fn is_set_up(&self) -> bool {
        false
    }

    /// Whether this node may have lost log entries or its vote.
    fn distrusts_log(&self) -> bool {
        false
    }

    /// Whether another node has taken over (by a manual failover) without this node.
    fn is_superseded(&self) -> bool {
        false
    }
}

/// Sends calls to other nodes.
pub(in crate::node) trait PeerCaller: Sync {
    /// Calls the node at `address`. An error is that node's message or a transport failure.
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError>;

    /// Calls `info` with a short timeout. Returns `None` on any failure.
    fn ask(&self, address: &str, question: &Value) -> Option<NodeInfo> {
        NodeInfo::from_json(&self.call(address, "info", question).ok()?)
    }

    /// Whether the host name in `address` currently resolves to an IP address.
    fn resolves(&self, _address: &str) -> bool {
        true
    }
}

/// A snapshot of this node's binding to a cluster. `bind_count` shows whether the binding has been
/// renewed since.
pub(super) struct ClusterBinding {
    pub(super) cluster: String,
    bind_count: u64,
}

/// This node's identity, and the addresses of nodes that have sent `notify`.
pub(in crate::node) struct JoinState {
    own: Member,
    identity: Mutex<IdentityFile>,
    /// Counts the successful calls of `bind`. It is used only under the lock of `identity`.
    bind_count: AtomicU64,
    /// The Raft addresses of the nodes that have sent `notify`, each with the time of its last
    /// call.
    notified: Mutex<BTreeMap<String, Instant>>,
    routes: Mutex<PeerRoutes>,
    /// Instructions for the operator, if a member has different keys than this node.
    pub(in crate::node) key_advice: Mutex<Option<String>>,
    /// The removed node that was last seen accepting writes after a takeover (manual failover), and
    /// when it was seen.
    pub(in crate::node) void_takeover: Mutex<Option<(NodeId, Instant)>>,
}

impl JoinState {
    pub(in crate::node) fn new(own: Member, identity: IdentityFile) -> Self {
        let (identity, bind_count) = (Mutex::new(identity), AtomicU64::new(0));
        let (notified, routes, key_advice, void_takeover) = Default::default();
        Self { own, identity, bind_count, notified, routes, key_advice, void_takeover }
    }

    /// Returns this node as configured at startup.
    pub(in crate::node) fn own(&self) -> &Member {
        &self.own
    }

    /// Locks the identity file for reading or updating. Only `bind` and `unbind` may set the
    /// cluster.
    pub(in crate::node) fn identity(&self) -> MutexGuard<'_, IdentityFile> {
        lock(&self.identity)
    }

    pub(in crate::node) fn routes(&self) -> MutexGuard<'_, PeerRoutes> {
        lock(&self.routes)
    }

    pub(in crate::node) fn cluster(&self) -> Option<String> {
        lock(&self.identity).cluster().map(str::to_owned)
    }

    pub(super) fn binding(&self) -> Option<ClusterBinding> {
        let identity = lock(&self.identity);
        let bind_count = self.bind_count.load(Ordering::Relaxed);
        Some(ClusterBinding { cluster: identity.cluster()?.to_owned(), bind_count })
    }

    /// Binds this node to a cluster, and syncs that to disk before announcing it. Fails if the node
    /// belongs to another cluster.
    pub(super) fn bind(&self, cluster: &str, host: &dyn JoinHost) -> Result<(), IdentityError> {
        let mut identity = lock(&self.identity);
        identity.bind(cluster)?;
        self.bind_count.fetch_add(1, Ordering::Relaxed);
        host.set_cluster(cluster);
        Ok(())
    }

    /// Undoes `bind`, unless the node has renewed its `binding`; see [`IdentityFile::unbind`].
    pub(super) fn unbind(
        &self,
        binding: &ClusterBinding,
        host: &dyn JoinHost,
    ) -> Result<(), IdentityError> {
        let mut identity = lock(&self.identity);
        if self.bind_count.load(Ordering::Relaxed) == binding.bind_count {
            identity.unbind()?;
            host.set_cluster("");
            log::info!("cluster {} was never founded: this node is free again", binding.cluster);
        }
        Ok(())
    }

    pub(in crate::node) fn recalled(&self) -> Option<String> {
        lock(&self.identity).recalled().map(str::to_owned)
    }

    /// Fails if this node has ever found a cluster. It must not help to found another, because that
    /// cluster may merely be switched off.
    pub(super) fn check_no_cluster_seen(&self) -> Result<(), ClusterSeen> {
        let address = lock(&self.identity).seen().map(str::to_owned);
        address.map_or(Ok(()), |address| Err(ClusterSeen { id: self.own.id.clone(), address }))
    }

    /// Ends this node's own attempt to found a cluster, if it made one. Its log must be empty.
    pub(super) fn give_up_bootstrap(&self, host: &dyn JoinHost) -> Result<(), IdentityError> {
        let own_binding = self.binding().filter(|binding| binding.cluster == self.own.incarnation);
        own_binding.map_or(Ok(()), |binding| self.unbind(&binding, host))
    }

    /// Returns the Raft addresses of nodes that sent `notify` recently.
    pub(in crate::node) fn notified_addresses(&self) -> Vec<String> {
        let mut notified = lock(&self.notified);
        notified.retain(|_, since| since.elapsed() < NOTIFIED_AGE_MAX);
        notified.keys().cloned().collect()
    }

    fn record_notify(&self, address: &str) {
        let mut notified = lock(&self.notified);
        if notified.len() < NOTIFIED_MAX || notified.contains_key(address) {
            notified.insert(address.to_owned(), Instant::now());
        }
    }

    /// Returns the request fields that identify this node in a call.
    pub(in crate::node) fn introduction(&self) -> MemberRequest {
        let request = MemberRequest::new(self.own.clone());
        MemberRequest { cluster: self.cluster(), upgraded: true, ..request }
    }
}

/// Handles the call `name`.
pub(in crate::node) fn answer(
    name: &str,
    question: &Value,
    join_state: &JoinState,
    host: &dyn JoinHost,
) -> Result<Value, CallRefusal> {
    match name {
        "join" => Ok(json!(join(question, join_state, host)?)),
        "leave" => Ok(json!(leave(question, host)?)),
        "notify" => {
            let member = MemberRequest::from_json(question)?.member;
            record_caller(&member, join_state.own(), host).map_err(CallRefusal::CloneConflict)?;
            join_state.record_notify(&member.raft_address);
            Ok(info(join_state, host))
        }
        "claim" => claim(question, join_state, host),
        "info" => Ok(info(join_state, host)),
        _ => Err(CallRefusal::UnknownCall(name.to_owned())),
    }
}

/// Records the address that a caller announces, unless the caller is a clone.
fn record_caller(member: &Member, own: &Member, host: &dyn JoinHost) -> Result<(), CloneConflict> {
    clones::check_caller(member, host)?;
    // Only a leader can detect a stale clone, so a follower with a leader accepts a new address
    // only from that leader. It learns of other moves through the log.
    if host.leader().is_none_or(|leader| leader == member.id || leader == own.id) {
        host.record_address(member);
    }
    Ok(())
}

/// Adds a node to the cluster. A node that sets `known` believes that it is a member, and only
/// updates its addresses. It is refused if it has been removed, unless it `left` voluntarily. A
/// former member never regains its id from the node that has replaced it.
fn join(
    question: &Value,
    join_state: &JoinState,
    host: &dyn JoinHost,
) -> Result<MemberAnswer, CallRefusal> {
    let MemberRequest { member, cluster, known: was_listed, left: has_left, history, .. } =
        MemberRequest::from_json(question)?;
    if let Some(message) = host.wiped_member_error() {
        return Err(CallRefusal::WipedMember(message));
    }
    if let Err(conflict) = record_caller(&member, join_state.own(), host) {
        // This refusal stops the caller, so only the leader may send it. A follower may list an
        // outdated address.
        if host.leader().as_ref() != Some(&join_state.own().id) {
            return redirect(host);
        }
        log::warn!("{conflict}");
        return Err(CallRefusal::CloneConflict(conflict));
    }
    let membership = host.membership();
    // A member of another cluster must not be told that it was removed from this cluster, because
    // it may hold the last copy of its data.
    let is_foreign = cluster.as_ref().is_some_and(|name| *name != membership.cluster);
    if was_listed && is_foreign && !membership.members.is_empty() {
        return Err(CallRefusal::OtherCluster);
    }
    let holder = membership.members.get(&member.id);
    let is_known = holder.is_some_and(|holder| holder.incarnation == member.incarnation);
    let is_other_timeline = history.is_some_and(|history| history != membership.timeline());
    let is_removed = if holder.is_some() {
        !is_known && (was_listed || cluster.as_ref() == Some(&membership.cluster))
    } else {
        (was_listed && !has_left) || (membership.takeover.is_some() && is_other_timeline)
    };
    if is_removed {
        if host.leader().as_ref() != Some(&join_state.own().id) {
            return redirect(host);
        }
        return Err(CallRefusal::Removed(member.id));
    }
    let (id, address) = (member.id.clone(), member.raft_address.clone());
    let may_replace = !host.is_discovered();
    let request = ChangeRequest::Join { member, cluster, may_replace };
    change(host, request, || {
        if !is_known {
            log::info!("node {id} at {address} belongs to the cluster");
        }
        let (cluster, keys) = (host.membership().cluster, host.keys());
        MemberAnswer {
            ring: keys.ring(&cluster),
            key: keys.shared_key().map(|key| key.to_string()),
            cluster: Some(cluster),
            settings: Some(host.settings_version()).filter(|version| *version > 0),
            ..MemberAnswer::default()
        }
    })
}

/// Removes the calling member, unless another incarnation has taken over its id. The response
/// reports whether the caller was `absent` from the membership already.
fn leave(question: &Value, host: &dyn JoinHost) -> Result<MemberAnswer, CallRefusal> {
    let member = MemberRequest::from_json(question)?.member;
    let known = host.membership().members.get(&member.id).cloned();
    if known.as_ref().is_some_and(|known| known.incarnation != member.incarnation) {
        return Ok(MemberAnswer { absent: Some(true), ..MemberAnswer::default() });
    }
    change(host, ChangeRequest::Leave { id: member.id.clone() }, || {
        log::info!("node {} has left the cluster", member.id);
        MemberAnswer { absent: Some(known.is_none()), ..MemberAnswer::default() }
    })
}

/// Changes the membership if this node leads, and otherwise returns the leader's address.
fn change(
    host: &dyn JoinHost,
    request: ChangeRequest,
    on_success: impl FnOnce() -> MemberAnswer,
) -> Result<MemberAnswer, CallRefusal> {
    match host.change(request) {
        Ok(()) => Ok(on_success()),
        Err(MemberError::NotLeader) => redirect(host),
        Err(error) => Err(CallRefusal::Change(error)),
    }
}

fn redirect(host: &dyn JoinHost) -> Result<MemberAnswer, CallRefusal> {
    let membership = host.membership();
    match host.leader().and_then(|leader| membership.members.get(&leader)) {
        Some(leader) => Ok(MemberAnswer::redirect_to(leader)),
        None if membership.members.is_empty() => Err(CallRefusal::NoCluster),
        None => Err(CallRefusal::NoLeader),
    }
}

/// Handles a founder's claim. Accepting binds this node until that founder gives up, so two
/// founders cannot both count on it; see `bootstrap`.
fn claim(
    question: &Value,
    join_state: &JoinState,
    host: &dyn JoinHost,
) -> Result<Value, CallRefusal> {
    let MemberRequest { member: founder, cluster, to, .. } = MemberRequest::from_json(question)?;
    let cluster = cluster.ok_or(CallRefusal::NamelessClaim)?;
    if to.as_ref() != Some(&join_state.own().incarnation) {
        return Err(CallRefusal::OtherIncarnation(join_state.own().id.clone()));
    }
    if !host.membership().members.is_empty() && join_state.cluster().as_ref() != Some(&cluster) {
        return Err(CallRefusal::HasMembers(join_state.own().id.clone()));
    }
    if join_state.cluster().as_ref() != Some(&cluster) {
        join_state.check_no_cluster_seen()?;
    }
    join_state.bind(&cluster, host)?;
    log::info!("node {} founds cluster {cluster}, and this node will be in it", founder.id);
    Ok(json!({}))
}

fn info(join_state: &JoinState, host: &dyn JoinHost) -> Value {
    let (membership, log) = host.membership_and_log();
    let leader = host.leader().and_then(|leader| membership.members.get(&leader));
    let local_data = host.local_data();
    // Also report a removed node that has taken over, because an older release may have removed it
    // without recording the removal.
    let void_node = lock(&join_state.void_takeover).clone().map(|(node, _)| node);
    json!(NodeInfo {
        member: join_state.own().clone(),
        cluster: join_state.cluster(),
        leader: leader.map(|leader| leader.raft_address.clone()),
        members: membership.members.len() as u64,
        removed: membership.removed.iter().cloned().chain(void_node).collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        since: Some(membership.since),
        time: Some(clocks::local_time()),
        last: host.last(),
        unused: local_data == LocalData::Empty,
        restored: local_data == LocalData::RestoredBackup,
        new_founder: local_data == LocalData::NewFounder,
        takeover: membership.takeover.clone(),
        superseded: host.is_superseded(),
        in_doubt: host.distrusts_log(),
        upgraded: true,
        has_key: Some(host.keys().can_refuse(&membership.cluster)),
        log: log.as_ref().map(LogInfo::new),
        membership: Some(membership.clone()),
    })
}
