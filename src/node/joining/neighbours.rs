//! Connects the logic in `calls`, `joining` and `bootstrap` to the network and the running node.
//!
//! The call `greet`: the join of a member that restarts with `-join` and has not changed.
//!
//! rqlite counts such a restart as a join request that the leader ignores, and tools watch these
//! counters. A real `join` could undo a removal that is under way, so this call changes nothing.
//! Its request is that of `join`. Its response is `{}` or `{"leader":"host:port"}`.

use std::error::Error;
use std::io;
use std::net::ToSocketAddrs as _;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use serde_json::{Value, json};

use super::absence::Absence;
use super::calls::{self, Door, Doorstep};
use super::error::{LeaveError, Refusal, STATUS_REFUSED, Setback};
use super::finding::{self, Discovery};
use super::info::{Info, Last};
use super::permissions::{self, Reach};
use super::{Caller, Joining, Known};
use crate::node::belonging::desk::Lookout;
use crate::node::belonging::files;
use crate::node::belonging::record::Stake;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::{Member, Membership, is_address};
use crate::node::handle::Handle;
use crate::node::messages::{Event, ask};
use crate::node::requests::MemberError;
use crate::node::scrub::{Digests, repair};
use crate::node::settings::ClusterSettings;
use crate::os;
use crate::raft::Index;
use crate::stats::{self, Stat};
use crate::transport::{self, Way};

/// Idle timeout of the calls that only look for nodes. One hung node delays each round by this.
const POLL_SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long a node may take to say where it belongs. A start waits for it if that machine is off.
const ASK_MAX: Duration = Duration::from_secs(1);

/// How often a member's old address is asked before the member counts as moved. Each announcement
/// waits for that if the machine is off, so it takes well below `POLL_SILENCE_MAX`.
const OLD_ADDRESS_TRIES: usize = 2;

/// Makes and handles the JSON calls between nodes.
pub struct Neighbours {
    pub(super) handle: Handle,
    absence: Absence,
    digests: Arc<Digests>,
}

impl Neighbours {
    pub(in crate::node) fn new(handle: Handle) -> Self {
        let absence = Absence::read(handle.folder());
        Self { handle, absence, digests: Arc::default() }
    }

    pub(super) fn doorstep(&self) -> &Doorstep {
        &self.handle.inner.desk.doorstep
    }

    /// Leaves the cluster until the next start. After an error this node may still be a member.
    pub(in crate::node) fn leave(&self) -> Result<(), LeaveError> {
        self.absence.leave(self.doorstep(), self, self)
    }

    /// Handles the call `name`. An error is a message for the calling node.
    pub fn answer(&self, name: &str, question: &Value) -> Result<Value, String> {
        self.dispatch(name, question).map_err(|why| why.to_string())
    }

    /// The HTTP status that reports `error` to the calling node.
    pub(crate) fn error_status(error: &(dyn Error + 'static)) -> u16 {
        error.downcast_ref::<Refusal>().map_or(STATUS_REFUSED, Refusal::status)
    }

    /// Like [`Self::answer`], but keeps the type of the error for [`Self::error_status`].
    pub(crate) fn dispatch(&self, name: &str, question: &Value) -> Result<Value, Box<dyn Error>> {
        if name == "info" {
            self.handle.desk().hear(question);
        }
        Ok(match name {
            "greet" => self.answer_greet(question),
            "rank" => self.answer_rank(question)?,
            "digest" => self.digests.answer(&self.handle, question)?,
            "page" => repair::answer_page(&self.handle, question)?,
            "sound" => repair::answer_sound(&self.handle),
            "body" => repair::answer_body(&self.handle, question)?,
            "state" => repair::answer_state(&self.handle, question)?,
            "recall" => self.handle.desk().answer_recall(question)?,
            _ => calls::answer(name, question, self.doorstep(), self)?,
        })
    }

    /// Returns the kind of member that a call affects, for the permission check.
    pub fn reach(&self, name: &str, question: &Value) -> Reach {
        permissions::reach(name, question, &self.membership())
    }

    /// Checks the header that carries the cluster secret.
    pub fn admits(&self, header: Option<&str>) -> bool {
        self.handle.inner.own.admits(header)
    }

    /// Starts `joining`, `clocks`, `ranking` and `discovery`. Dropping the sender stops them.
    pub(in crate::node) fn start_joining(
        self: &Arc<Self>,
        mut settings: ClusterSettings,
    ) -> io::Result<Sender<()>> {
        if self.membership().members.is_empty() {
            settings.join.extend(self.doorstep().recalled());
        }
        // All nodes may share one `-join` list, so skip this node's address.
        settings.join.retain(|address| *address != self.doorstep().own().raft_address);
        let (running, stop): (Sender<()>, Receiver<()>) = bounded(0);
        self.greet(&settings.join)?;
        self.spawn("clocks", &stop, Self::compare_clocks)?;
        self.spawn("started", &stop, |node, _| node.announce())?;
        self.spawn("ranking", &stop, Self::keep_asking)?;
        if let Some(Discovery::Register(key)) = settings.discovery.clone() {
            self.spawn("discovery", &stop, move |node, stop| {
                finding::keep_registered(&*key, node.doorstep().own(), node, stop);
            })?;
        }
        if let Some(address) = files::rejoins_at(self.handle.folder())? {
            self.spawn("rejoining", &stop, Self::end_rejoin)?;
            settings.join.insert(0, address);
            (settings.discovery, settings.bootstrap_expect) = (None, 0);
        }
        self.spawn("joining", &stop, move |node, stop| {
            let (absence, settings, doorstep) = (&node.absence, &settings, node.doorstep());
            let joining = Joining { absence, settings, doorstep, door: node, caller: node, stop };
            let mut lookout = Lookout::default();
            if let Err(why) = joining.run(&mut || node.handle.desk().look(&mut lookout)) {
                os::die(&why.to_string());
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
        os::spawn(name, move || work(&node, &stop)).map(drop)
    }

    /// Removes the order to rejoin once this node needs no address to find its cluster.
    fn end_rejoin(&self, stop: &Receiver<()>) {
        while !self.handle.is_caught_up() {
            if stop.recv_timeout(super::ROUND_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
        files::remove_order(self.handle.folder()).unwrap_or_else(|error| log::warn!("{error}"));
    }

    /// Greets the leader once, on a thread of its own, because a dead address must delay nothing.
    fn greet(self: &Arc<Self>, addresses: &[String]) -> io::Result<()> {
        if addresses.is_empty()
            || Known::of(self.doorstep().own(), &self.membership()) != Known::AsItIs
        {
            return Ok(());
        }
        let (node, question, addresses) =
            (Arc::clone(self), self.doorstep().introduction(), addresses.to_vec());
        let greet = move || {
            let call = |address: &str| node.call(address, "greet", &question).ok();
            let answer = addresses.iter().find_map(|address| call(address))?;
            call(answer["leader"].as_str()?)
        };
        os::spawn("greeting", greet).map(drop)
    }

    /// Counts the greeting if this node leads the caller's cluster. A follower names the leader.
    fn answer_greet(&self, question: &Value) -> Value {
        let membership = self.membership();
        let is_listed = membership.members.keys().any(|id| question["member"]["id"] == *id);
        if !is_listed || question["cluster"] != membership.cluster {
            return json!({});
        }
        match self.leader().and_then(|id| membership.members.get(&id)) {
            Some(leader) if leader.id == self.doorstep().own().id => {
                stats::add(Stat::IgnoredJoins, 1);
            }
            Some(leader) => return json!({ "leader": leader.raft_address }),
            None => {}
        }
        json!({})
    }
}

impl Door for Neighbours {
    fn membership(&self) -> Membership {
        self.handle.inner.board.consensus.with_raft(|view| view.membership.clone())
    }

    fn leader(&self) -> Option<String> {
        self.handle.inner.board.consensus.with_raft(|view| view.leader.clone())
    }

    fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.handle.change(request)
    }

    fn found(&self, membership: Membership) -> Result<(), Setback> {
        let event = |reply| Event::Found { membership, reply };
        ask(&self.handle.inner.events, event).ok_or(Setback::Stopping)?
    }

    fn met(&self, member: &Member) {
        // The listed address counts too, because a copy may have announced another one before.
        let is_listed = self.handle.inner.board.consensus.with_raft(|view| {
            let known = view.membership.members.get(&member.id);
            known.is_some_and(|known| known.incarnation == member.incarnation)
        });
        if is_listed && is_address(&member.raft_address) {
            let event = Event::Met { id: member.node_id(), address: member.raft_address.clone() };
            drop(self.handle.inner.events.send(event));
        }
    }

    fn adopted(&self, cluster: &str) {
        self.handle.inner.own.set_cluster(cluster);
    }

    fn info_at(&self, address: &str) -> Option<Info> {
        let caller = &self.handle.inner.desk.caller;
        (0..OLD_ADDRESS_TRIES).find_map(|_| caller.ask(address, &Value::Null))
    }

    fn last(&self) -> Option<Last> {
        let last = self.handle.inner.board.consensus.with_raft(|view| view.last);
        (last.index > 0).then_some((last.term, last.index))
    }

    fn confirmed(&self, id: &str) -> Index {
        // A later leader may have replaced entries that are not committed.
        let commit = self.handle.inner.board.consensus.with_raft(|view| view.commit);
        let peer = self.handle.peers().into_iter().find(|peer| peer.id == id);
        peer.and_then(|peer| peer.matched).map_or(0, |matched| matched.min(commit))
    }

    fn stake(&self) -> Stake {
        self.handle.desk().stake()
    }

    fn astray(&self) -> Option<String> {
        self.handle.desk().astray()
    }

    fn is_discovered(&self) -> bool {
        self.handle.inner.desk.settings.cluster.discovery.is_some()
    }

    fn is_in_doubt(&self) -> bool {
        self.handle.is_in_doubt()
    }

    fn is_superseded(&self) -> bool {
        self.handle.superseded().is_some()
    }
}

impl Caller for Neighbours {
    fn resolves(&self, address: &str) -> bool {
        address.to_socket_addrs().is_ok()
    }

    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, Setback> {
        self.handle.inner.desk.caller.call(address, name, question)
    }
}

/// The flags hold all that a call needs.
impl Caller for ClusterSettings {
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, Setback> {
        // Send credentials only with calls that need them.
        let join_as = if permissions::needs_rights(name) { self.join_as.as_ref() } else { None };
        let user =
            join_as.map(|join_as| (join_as.0)()).transpose().map_err(Setback::Credentials)?;
        let way =
            Way { secret: self.secret.as_ref(), tls: self.tls.as_ref(), user: user.as_deref() };
        // A join gets its response only after the commit.
        let is_poll = matches!(name, "info" | "notify" | "rank" | "sound");
        let limit = if is_poll { POLL_SILENCE_MAX } else { Duration::MAX };
        Ok(transport::call(address, name, question, way, self.connect_timeout.min(limit))?)
    }

    fn ask(&self, address: &str, question: &Value) -> Option<Info> {
        let way = Way { secret: self.secret.as_ref(), tls: self.tls.as_ref(), user: None };
        Info::from_json(&transport::call(address, "info", question, way, ASK_MAX).ok()?)
    }
}
