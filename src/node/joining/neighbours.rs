//! Connects the logic in `calls`, `joining` and `founding` to the network and the running node.

use std::net::ToSocketAddrs as _;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use serde_json::Value;

use super::absence::Absence;
use super::calls::{self, Door, Doorstep, Reach};
use super::error::{LeaveError, Setback};
use super::finding::Discovery;
use super::info::{Info, Last};
use super::{Caller, Joining, inquiry, register};
use crate::node::belonging::files;
use crate::node::belonging::record::{Answers, Stake, ask_all};
use crate::node::belonging::running::Lookout;
use crate::node::clocks::{self, Reading};
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::{Member, Membership, is_address};
use crate::node::handle::Handle;
use crate::node::messages::Event;
use crate::node::requests::MemberError;
use crate::node::scrub::{self, Digests};
use crate::node::settings::ClusterSettings;
use crate::os;
use crate::raft::Index;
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
    handle: Handle,
    absence: Absence,
    digests: Arc<Digests>,
}

impl Neighbours {
    pub(in crate::node) fn new(handle: Handle) -> Self {
        let absence = Absence::read(&handle.inner.identity.directory);
        Self { handle, absence, digests: Arc::default() }
    }

    fn doorstep(&self) -> &Doorstep {
        &self.handle.inner.desk.doorstep
    }

    /// Leaves the cluster until the next start. After an error this node may still be a member.
    pub(in crate::node) fn leave(&self) -> Result<(), LeaveError> {
        self.absence.leave(self.doorstep(), self, self)
    }

    /// Handles the call `name`. An error is a message for the calling node.
    pub fn answer(&self, name: &str, question: &Value) -> Result<Value, String> {
        let answer = match name {
            "greet" => Ok(super::greeting::answer(question, self.doorstep(), self)),
            "rank" => {
                return inquiry::answer(question, &self.handle, self)
                    .map_err(|why| why.to_string());
            }
            "digest" => self.digests.answer(&self.handle, question),
            "page" => scrub::pages::answer(&self.handle, question),
            "sound" => Ok(scrub::pages::answer_sound(&self.handle)),
            "body" => scrub::answer_body(&self.handle, question),
            "state" => scrub::answer_repair(&self.handle, question),
            "recall" => return self.handle.answer_recall(question).map_err(|why| why.to_string()),
            _ => {
                if name == "info" {
                    self.handle.hear(question);
                }
                return calls::answer(name, question, self.doorstep(), self)
                    .map_err(|why| why.to_string());
            }
        };
        answer.map_err(|why| why.to_string())
    }

    pub(in crate::node) fn ask(
        &self,
        address: &str,
        name: &str,
        question: &Value,
    ) -> Result<Value, Setback> {
        self.call(address, name, question)
    }

    /// Returns the JSON that identifies this node in a call.
    pub(in crate::node) fn introduction(&self) -> Value {
        self.doorstep().introduction()
    }

    /// Returns the kind of member that a call affects, for the permission check.
    pub fn reach(&self, name: &str, question: &Value) -> Reach {
        calls::reach(name, question, &self.membership())
    }

    /// Checks the header that carries the cluster secret.
    pub fn admits(&self, header: Option<&str>) -> bool {
        self.handle.inner.own.admits(header)
    }

    /// Starts `joining`, `clocks`, `ranking` and `discovery`. Dropping the sender stops them.
    pub(in crate::node) fn start_joining(
        self: &Arc<Self>,
        mut settings: ClusterSettings,
    ) -> std::io::Result<Sender<()>> {
        if self.membership().members.is_empty() {
            settings.join.extend(self.doorstep().recalled());
        }
        // All nodes may share one `-join` list, so skip this node's address.
        settings.join.retain(|address| *address != self.doorstep().own().raft_address);
        let (running, stop): (Sender<()>, Receiver<()>) = bounded(0);
        super::greeting::start(self, self.doorstep(), &settings.join)?;
        let (neighbours, stops) = (Arc::clone(self), stop.clone());
        os::spawn("clocks", move || neighbours.compare_clocks(&stops))?;
        let node = Arc::clone(self);
        os::spawn("started", move || inquiry::announce(node.doorstep().own(), &*node))?;
        let (node, stops) = (Arc::clone(self), stop.clone());
        os::spawn("ranking", move || inquiry::keep_asking(&node.handle, &*node, &stops))?;
        if let Some(Discovery::Register(key)) = settings.discovery.clone() {
            let (node, stop) = (Arc::clone(self), stop.clone());
            os::spawn("discovery", move || {
                register::keep(&*key, node.doorstep().own(), &*node, &stop);
            })?;
        }
        if let Some(address) = files::rejoins_at(self.handle.folder())? {
            let (node, stop) = (Arc::clone(self), stop.clone());
            os::spawn("rejoining", move || node.end_rejoin(&stop))?;
            settings.join.insert(0, address);
            (settings.discovery, settings.bootstrap_expect) = (None, 0);
        }
        let neighbours = Arc::clone(self);
        os::spawn("joining", move || {
            let joining = Joining {
                absence: &neighbours.absence,
                settings: &settings,
                doorstep: neighbours.doorstep(),
                door: neighbours.as_ref(),
                caller: neighbours.as_ref(),
                stop: &stop,
            };
            let mut lookout = Lookout::default();
            if let Err(why) = joining.run(&mut || neighbours.handle.look(&mut lookout)) {
                os::die(&why.to_string());
            }
        })?;
        Ok(running)
    }
}

impl Neighbours {
    /// Removes the order to rejoin once this node needs no address to find its cluster.
    fn end_rejoin(&self, stop: &Receiver<()>) {
        while !self.handle.is_caught_up() {
            if stop.recv_timeout(super::ROUND_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
        files::remove_order(self.handle.folder()).unwrap_or_else(|error| log::warn!("{error}"));
    }

    /// Compares the local clock with the peers' clocks until the node stops.
    fn compare_clocks(&self, stop: &Receiver<()>) {
        let mut is_told = false;
        let mut last: Option<(Reading, Vec<String>)> = None;
        let mut wait = Duration::ZERO;
        while stop.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
            let mut peers = self.membership().members;
            peers.remove(&self.doorstep().own().id);
            if last.as_ref().is_some_and(|(reading, ids)| reading.stands() && peers.keys().eq(ids))
            {
                continue;
            }
            last = None;
            // The round trip is negligible compared with the allowed skew.
            let questions = peers.values().map(|one| (one.raft_address.as_str(), Value::Null));
            let answers = ask_all(questions.collect(), &*self.handle.inner.desk.caller);
            let is_compared = !answers.is_empty();
            // The only voter keeps leading without its peers, so it accepts its own clock unless
            // they found it wrong.
            let is_only_voter = !peers.values().any(|peer| peer.is_voter || peer.is_joining);
            let is_wrong = !peers.is_empty() && self.handle.inner.board.is_clock_wrong();
            if is_compared || (is_only_voter && !is_wrong) {
                let reading = self.read_clocks(&answers);
                let fault = reading.fault();
                if let Some(fault) = fault.as_ref().filter(|_| !is_told) {
                    log::error!("{fault}: correct the clock; this node avoids leading until then");
                }
                is_told = fault.is_some();
                self.handle.inner.board.set_clock_reading(reading);
                let is_complete = is_compared && answers.len() == peers.len();
                last = is_complete.then(|| (reading, peers.into_keys().collect()));
            }
            // A single node checks often, because that is free and peers may join.
            wait = if is_compared { clocks::COMPARE_EVERY } else { clocks::FIRST_COMPARE_EVERY };
        }
    }

    fn read_clocks(&self, answers: &Answers) -> Reading {
        // Older versions omit the time.
        let times: Vec<i64> = answers.iter().filter_map(|(_, info)| info.time).collect();
        let stamped = self.handle.inner.board.writer.disk().applied_unix_milliseconds;
        Reading::of(clocks::own(), &times, stamped)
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
        let (reply, result) = bounded(1);
        let event = Event::Found { membership, reply };
        self.handle.inner.events.send(event).map_err(|_| Setback::Stopping)?;
        result.recv().unwrap_or(Err(Setback::Stopping))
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
        self.handle.stake()
    }

    fn astray(&self) -> Option<String> {
        self.handle.astray()
    }

    fn is_discovered(&self) -> bool {
        self.handle.inner.desk.settings.cluster.discovery.is_some()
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
        let join_as = self.join_as.as_ref().filter(|_| calls::needs_rights(name));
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
