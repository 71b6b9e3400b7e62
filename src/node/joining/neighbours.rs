//! Connects the logic in `calls`, `joining` and `bootstrap` to the network and the running node.
//!
//! `Neighbours` dispatches the JSON calls that arrive from other nodes, and starts the threads that
//! call them. It also implements the call `greet`, which a member sends instead of `join` if it
//! restarts with `-join` and has not changed.
//!
//! rqlite counts such a restart as a join request that the leader ignores, and tools watch these
//! counters. A real `join` could undo a removal that is under way, so `greet` only updates the
//! counter. Its request is that of `join`. Its response is `{}` or `{"leader":"host:port"}`.

use std::error::Error;
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::calls::{self, JoinHost, JoinState};
use super::discovery::{self, Discovery};
use super::error::{CallRefusal, JoinError, LeaveError, STATUS_REFUSED};
use super::info::{LastEntry, NodeInfo};
use super::leave::LeaveMarker;
use super::messages::{MemberAnswer, MemberRequest};
use super::permissions::{self, Reach};
use super::{Joiner, ListedAs, PeerCaller};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::{Member, Membership, is_address};
use crate::node::handle::Handle;
use crate::node::identity::facts::LocalData;
use crate::node::identity::files;
use crate::node::identity::monitor::PollState;
use crate::node::messages::{ConsensusEvent, ask};
use crate::node::refill::source::DeltaSource;
use crate::node::refill::watch::FreeSpaceWatch;
use crate::node::requests::MemberError;
use crate::node::scrub::{DigestJobs, repair};
use crate::node::settings::ClusterSettings;
use crate::node::shared::SharedState;
use crate::replication::raft::{Index, LogSummary, Term};
use crate::replication::transport::{self, NodeKeys, Way};

/// Idle timeout of the calls that only look for nodes. One hung node delays each round by this.
const POLL_SILENCE_MAX: Duration = Duration::from_secs(5);

/// Timeout of a quick `info` call. A starting node waits this long if the other host is down.
pub(super) const ASK_MAX: Duration = Duration::from_secs(1);

/// How many times a member's old address is tried before the member counts as moved. Each
/// announcement waits for all tries if that host is down, so their total must stay well below
/// `POLL_SILENCE_MAX`.
const OLD_ADDRESS_TRIES: usize = 2;

/// Makes and handles the JSON calls between nodes.
pub struct Neighbours {
    pub(super) handle: Handle,
    pub(super) shared: Arc<SharedState>,
    /// The queue of the consensus thread.
    pub(super) events: Sender<ConsensusEvent>,
    leave_marker: LeaveMarker,
    /// The digest of the database that a peer has requested for a comparison.
    digests: Arc<DigestJobs>,
    /// The snapshots from which starting members fetch the database; see `refill`.
    deltas: DeltaSource,
    /// The log position of the committed membership that the key ring was last compared with.
    pub(super) ring_position: Mutex<Option<(Term, Index)>>,
}

impl Neighbours {
    pub(in crate::node) fn new(handle: Handle) -> Self {
        let leave_marker = LeaveMarker::read(handle.folder());
        let (digests, deltas, ring_position) = Default::default();
        let (shared, events) =
            (Arc::clone(&handle.channels().shared), handle.channels().events.clone());
        Self { handle, shared, events, leave_marker, digests, deltas, ring_position }
    }

    pub(super) fn join_state(&self) -> &JoinState {
        &self.handle.monitor().join_state
    }

    /// Leaves the cluster until the next start. After an error this node may still be a member.
    pub(in crate::node) fn leave(&self) -> Result<(), LeaveError> {
        self.leave_marker.leave(self.join_state(), self, self)
    }

    /// The HTTP status that reports `error` to the calling node.
    pub(crate) fn error_status(error: &(dyn Error + 'static)) -> u16 {
        error.downcast_ref::<CallRefusal>().map_or(STATUS_REFUSED, CallRefusal::status)
    }

    /// Handles the call `name`. The error keeps its type for [`Self::error_status`].
    pub(crate) fn dispatch(&self, name: &str, question: &Value) -> Result<Value, Box<dyn Error>> {
        if name == "info" {
            self.handle.monitor().observe_info_call(question);
            if super::info::InfoQuestion::from_json(question).confirm_lead {
                self.handle
                    .leadership()
                    .confirm_lead(POLL_SILENCE_MAX)
                    .map_err(|_| CallRefusal::NoLeader)?;
            }
        }
        if matches!(name, "join" | "notify") {
            self.check_transit(question)?;
        }
        Ok(match name {
            "greet" => json!(self.answer_greet(question).unwrap_or_default()),
            "rank" => self.answer_rank(question)?,
            "digest" => self.digests.answer(self.handle.digests(), question)?,
            "page" => repair::answer_page(self.handle.readers(), question)?,
            "sound" => repair::answer_health(&self.shared, self.handle.readers()),
            "body" => repair::answer_body(&self.handle, question)?,
            "state" => repair::answer_state(&self.handle, question)?,
            "offer" => DeltaSource::answer_offer(&self.handle)?,
            "delta" => self.deltas.answer_delta(&self.handle, question)?,
            "recall" => self.handle.monitor().answer_recall(question)?,
            _ => calls::answer(name, question, self.join_state(), self)?,
        })
    }

    /// Returns the kind of member that a call affects, for the permission check.
    pub fn reach(&self, name: &str, question: &Value) -> Reach {
        permissions::reach(name, question, &self.membership())
    }

    /// Starts the background threads, such as `joining`, `clocks`, `ranking` and `discovery`.
    /// Dropping the returned sender stops them.
    pub(in crate::node) fn start_joining(
        self: &Arc<Self>,
        mut settings: ClusterSettings,
    ) -> io::Result<Sender<()>> {
        if self.membership().members.is_empty() {
            settings.join.extend(self.join_state().recalled());
        }
        // All nodes may share one `-join` list, so skip this node's address.
        settings.join.retain(|address| *address != self.join_state().own().raft_address);
        let (running, stop): (Sender<()>, Receiver<()>) = bounded(0);
        self.greet(&settings.join)?;
        self.spawn("clocks", &stop, Self::compare_clocks)?;
        self.spawn("started", &stop, |node, _| node.announce_start())?;
        self.spawn("ranking", &stop, Self::run_rank_queries)?;
        if let Some(Discovery::Register(key)) = settings.discovery.clone() {
            self.spawn("discovery", &stop, move |node, stop| {
                discovery::keep_registered(&*key, node.join_state().own(), node, stop);
            })?;
        }
        if let Some(address) = files::pending_rejoin_address(self.handle.folder())? {
            self.spawn("rejoining", &stop, Self::end_rejoin)?;
            settings.join.insert(0, address);
            (settings.discovery, settings.bootstrap_expect) = (None, 0);
        }
        self.spawn("joining", &stop, move |node, stop| {
            let (leave_marker, settings, join_state) =
                (&node.leave_marker, &settings, node.join_state());
            let joining =
                Joiner { leave_marker, settings, join_state, host: node, caller: node, stop };
            let mut poll_state = PollState::default();
            let mut space_watch = FreeSpaceWatch::new(node.handle.folder());
            let mut poll = || {
                node.handle.monitor().poll(&mut poll_state);
                node.keys().store();
                node.deltas.expire();
                space_watch.poll(node.handle.monitor(), &node.shared);
            };
            if let Err(error) = joining.run(&mut poll) {
                os::die(&error.to_string());
            }
        })?;
        Ok(running)
    }

    fn spawn(
        self: &Arc<Self>,
        name: &str,
        stop: &Receiver<()>,
        work: impl FnOnce(&Self, &Receiver<()>) + Send + 'static,
    ) -> io::Result<()> {
        let (node, stop) = (Arc::clone(self), stop.clone());
        os::spawn_small(name, move || work(&node, &stop)).map(drop)
    }

    /// Waits until this node has caught up, and then removes the stored rejoin order, because the
    /// node no longer needs its address to find the cluster.
    fn end_rejoin(&self, stop: &Receiver<()>) {
        while !self.handle.raft().is_caught_up() {
            if stop.recv_timeout(super::ROUND_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
        files::remove_order(self.handle.folder()).unwrap_or_else(|error| log::warn!("{error}"));
    }

    /// Sends `greet` to the leader once. Uses a separate thread, because a dead address must not
    /// delay anything else.
    fn greet(self: &Arc<Self>, addresses: &[String]) -> io::Result<()> {
        if addresses.is_empty()
            || ListedAs::new(self.join_state().own(), &self.membership()) != ListedAs::Current
        {
            return Ok(());
        }
        let (node, question, addresses) =
            (Arc::clone(self), json!(self.join_state().introduction()), addresses.to_vec());
        let greet = move || {
            let call = |address: &str| node.call(address, "greet", &question).ok();
            let answer = addresses.iter().find_map(|address| call(address))?;
            call(&MemberAnswer::from_json(&answer).ok()?.leader?)
        };
        os::spawn_small("greeting", greet).map(drop)
    }

    /// Counts the greeting if this node leads the caller's cluster. A follower returns the leader's
    /// address. `None` stands for an empty response.
    fn answer_greet(&self, question: &Value) -> Option<MemberAnswer> {
        let MemberRequest { member, cluster, .. } = MemberRequest::deserialize(question).ok()?;
        let membership = self.membership();
        if !membership.members.contains_key(&member.id) || cluster? != membership.cluster {
            return None;
        }
        let leader = membership.members.get(&self.leader()?)?;
        if leader.id != self.join_state().own().id {
            return Some(MemberAnswer::redirect_to(leader));
        }
        stats::add(Stat::IgnoredJoins, 1);
        None
    }
}

impl JoinHost for Neighbours {
    fn membership(&self) -> Membership {
        self.shared.consensus.with_raft(|view| view.membership.clone())
    }

    fn leader(&self) -> Option<String> {
        self.shared.consensus.with_raft(|view| view.leader.clone())
    }

    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.handle.admin().change(request)
    }

    fn found(&self, membership: Membership) -> Result<(), JoinError> {
        let event = |reply| ConsensusEvent::Bootstrap { membership, reply };
        ask(&self.events, event).ok_or(JoinError::Stopping)?
    }

    fn record_address(&self, member: &Member) {
        // Pass on the address even if it is the listed one, because a clone of the member may have
        // announced another address before.
        let is_listed = self.shared.consensus.with_raft(|view| {
            let known = view.membership.members.get(&member.id);
            known.is_some_and(|known| known.incarnation == member.incarnation)
        });
        if is_listed && is_address(&member.raft_address) {
            let event = ConsensusEvent::AddressAnnounced {
                id: member.node_id(),
                address: member.raft_address.clone(),
            };
            drop(self.events.send(event));
        }
    }

    fn set_cluster(&self, cluster: &str) {
        self.handle.network().local_node().set_cluster(cluster);
    }

    fn keys(&self) -> NodeKeys {
        Self::keys(self)
    }

    fn info_at(&self, address: &str) -> Option<NodeInfo> {
        let caller = &self.handle.monitor().caller;
        (0..OLD_ADDRESS_TRIES).find_map(|_| caller.ask(address, &Value::Null))
    }

    fn last(&self) -> Option<LastEntry> {
        let last = self.shared.consensus.with_raft(|view| view.last);
        (last.index > 0).then_some((last.term, last.index))
    }

    fn confirmed(&self, id: &str) -> Index {
        // A later leader may have replaced entries that are not committed.
        let commit = self.shared.consensus.with_raft(|view| view.commit);
        let peer = self.handle.raft().peers().into_iter().find(|peer| peer.id == id);
        peer.and_then(|peer| peer.matched).map_or(0, |matched| matched.min(commit))
    }

    fn settings_version(&self) -> u64 {
        self.shared.wait_inherited(POLL_SILENCE_MAX).ok();
        self.handle.cluster_state().get().settings_version()
    }

    fn local_data(&self) -> LocalData {
        self.handle.monitor().local_data()
    }

    fn wiped_member_error(&self) -> Option<String> {
        self.handle.monitor().wiped_member_error()
    }

    fn is_discovered(&self) -> bool {
        self.handle.monitor().settings.cluster.discovery.is_some()
    }

    fn is_set_up(&self) -> bool {
        self.handle.directory().is_set_up()
    }

    fn membership_and_log(&self) -> (Membership, Option<LogSummary>) {
        let consensus = &self.shared.consensus;
        consensus.with_raft(|view| (view.dated_membership(), Some(view.log.clone())))
    }

    fn distrusts_log(&self) -> bool {
        self.handle.raft().distrusts_log()
    }

    fn is_superseded(&self) -> bool {
        self.handle.health().superseded().is_some()
    }
}

impl PeerCaller for Neighbours {
    fn resolves(&self, address: &str) -> bool {
        address.to_socket_addrs().is_ok()
    }

    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        self.handle.monitor().caller.call(address, name, question)
    }
}

/// Makes calls using only the flags, so that no running node is needed.
impl PeerCaller for ClusterSettings {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        // Send credentials only with calls that need them.
        let join_as =
            if permissions::needs_permission(name) { self.join_as.as_ref() } else { None };
        let user =
            join_as.map(|join_as| (join_as.0)()).transpose().map_err(JoinError::Credentials)?;
        let options = Way { user: user.as_deref(), ..self.way() };
        // A join gets its response only after the commit.
        let is_poll = matches!(name, "info" | "notify" | "rank" | "sound" | "offer" | "ticket");
        let limit = if is_poll { POLL_SILENCE_MAX } else { Duration::MAX };
        Ok(transport::call(address, name, question, options, self.connect_timeout.min(limit))?)
    }

    fn ask(&self, address: &str, question: &Value) -> Option<NodeInfo> {
        // A TLS call allows extra time for the handshake, even if no host has the address. Probe
        // with a plain connection first, to keep the timeout short.
        if let (Some(_), Ok(address)) = (&self.tls, address.parse()) {
            TcpStream::connect_timeout(&address, ASK_MAX).ok()?;
        }
        NodeInfo::from_json(&transport::call(address, "info", question, self.way(), ASK_MAX).ok()?)
    }
}
