//! Keeps checking that a running node is in the right cluster.
//!
//! This file gathers the facts, calls the peers and acts. The decisions are in `decide` for the
//! node's own polls, and in `incoming` for the calls of other nodes.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::decide::{Action, decide};
use super::files;
use super::incoming::{self, PeerNotice};
use super::record::{Answers, Phase, Record, Stake};
use crate::db::readers::Readers;
use crate::node::board::Board;
use crate::node::clocks::is_due;
use crate::node::cluster::identity::IdentityFile;
use crate::node::directory::StartError;
use crate::node::directory::forget::EMPTY_BYTES_MAX;
use crate::node::joining::Complaints;
use crate::node::joining::calls::{Caller, Doorstep, Request};
use crate::node::joining::error::Refusal;
use crate::node::settings::{Settings, TICKS_PER_ELECTION};
use crate::os::{self, lock};
use crate::transport::Own;

/// Interval between questions to nodes that are not members. They may be gone for good.
const ASK_OTHERS_EVERY: Duration = Duration::from_secs(2);

/// How long a claim from before the start counts. A claimant that still runs repeats it meanwhile.
const CLAIM_KEPT: Duration = Duration::from_secs(6);

/// Interval between two errors about a second cluster, so that they cannot fill the disk.
const REPORT_EVERY: Duration = Duration::from_mins(1);

/// An error says why an order was dropped. The node then starts as it was.
pub(crate) type Outcome = Result<(), StartError>;

/// What the process around a node knows and can do.
pub(crate) struct Process {
    /// Makes it stop the node and start again.
    pub(crate) restart: Box<dyn Fn() + Send + Sync>,
    /// Tells its supervisor why the node no longer serves.
    pub(crate) report: fn(&str),
    /// Says why such a start would fail.
    pub(crate) obstacle: fn() -> Option<String>,
    /// The flags that a leader should have, and that this process lacks.
    pub(crate) lacking_flags: Vec<&'static str>,
    /// The outcome of the order that this start has carried out.
    pub(crate) outcome: Option<Outcome>,
}

/// Checks the cluster identity of a running node, and accepts takeovers and rejoins.
pub(crate) struct Desk {
    pub(super) board: Arc<Board>,
    readers: Arc<Readers>,
    own: Arc<Own>,
    pub(in crate::node) settings: Settings,
    pub(in crate::node) doorstep: Doorstep,
    pub(in crate::node) caller: Arc<dyn Caller + Send>,
    /// A node inside another program has none.
    pub(super) process: OnceLock<Process>,
    pub(super) is_ordered: Mutex<bool>,
    /// The Raft address of a node that has said that it has taken over.
    told: Mutex<Option<String>>,
    /// The node that had called this one as its member before the start, and the time of the start.
    claimed_before: Option<(String, Instant)>,
}

impl Desk {
    pub(in crate::node) fn new(
        settings: Settings,
        identity: IdentityFile,
        caller: Arc<dyn Caller + Send>,
        (board, readers, own): (Arc<Board>, Arc<Readers>, Arc<Own>),
    ) -> Self {
        let doorstep = Doorstep::new(settings.own_member(&identity), identity);
        let (process, is_ordered, told) = Default::default();
        if let Some(alarm) = files::lost_writes(&settings.directory) {
            log::error!("{alarm}");
        }
        let claimed_before = files::take_claim(&settings.directory).map(|id| (id, os::now()));
        Self {
            board,
            readers,
            own,
            settings,
            doorstep,
            caller,
            process,
            is_ordered,
            told,
            claimed_before,
        }
    }

    /// Asks the other nodes if there is a reason to, and acts. A healthy cluster makes no call.
    pub(in crate::node) fn look(&self, lookout: &mut Lookout) {
        if let Err(why) = self.rejoin_if_diverged() {
            lookout.complaints.log(format!("this node cannot rejoin its cluster: {why}"));
        }
        let record = self.record();
        let flags = &self.settings.cluster;
        if !lookout.has_noted_claim
            && let Some(caller) = self.own.missed_by()
            && record.stake != Stake::Data
        {
            files::note_claim(&self.settings.directory, caller);
            lookout.has_noted_claim = true;
        }
        if !self.should_ask(&record, lookout) || record.membership.members.is_empty() {
            return;
        }
        // Nothing is lost: the node that has taken over repeats its announcement.
        *lock(&self.told) = None;
        let has_yielded = std::mem::take(&mut lookout.has_yielded);
        match decide(&record, flags, &record.ask(&flags.join, &*self.caller)) {
            Action::StepAside(successor) if record.successor.is_none() => {
                successor.write(&self.settings.directory);
                let why = successor.to_string();
                self.board.supersede(successor);
                self.process.get().inspect(|process| (process.report)(&why));
            }
            Action::BeginAnew { yields: true, .. } if !has_yielded => lookout.has_yielded = true,
            Action::BeginAnew { why, .. } => self.restart_to_join(&why),
            Action::Recall(nodes) => self.recall(&record, nodes, &mut lookout.complaints),
            Action::Warn(id) if is_due(&mut lookout.reported_at, REPORT_EVERY) => log::warn!(
                "node {id} has lost its data. If no leader is elected, this node may hold the last \
                 copy: `quorlite takeover` goes on with it"
            ),
            Action::Refuse(why) if is_due(&mut lookout.reported_at, REPORT_EVERY) => {
                log::error!("there are two clusters: {why}");
            }
            _ => {}
        }
    }

    fn should_ask(&self, record: &Record, lookout: &mut Lookout) -> bool {
        let is_superseded = record.successor.is_some();
        if !is_superseded && (record.told.is_some() || self.misses_member()) {
            return true;
        }
        let has_left_out = record.membership.left_out().count() > 0;
        let may_know_non_members = is_superseded || record.is_alone() || has_left_out;
        may_know_non_members && is_due(&mut lookout.asked_at, ASK_OTHERS_EVERY)
    }

    fn misses_member(&self) -> bool {
        let consensus = &self.board.consensus;
        if consensus.is_leading() {
            return consensus.needs.get().has_silent;
        }
        let timeout = self.settings.tick() * TICKS_PER_ELECTION;
        consensus.leader_silent_for().is_none_or(|silence| silence > timeout)
    }

    fn recall(&self, record: &Record, nodes: Answers, complaints: &mut Complaints) {
        for (address, info) in nodes {
            let (id, mut question) = (&info.member.id, self.doorstep.introduction());
            question["to"] = json!(info.member.incarnation);
            if !record.membership.members.contains_key(id) {
                question["former"] = json!(id);
            }
            match self.caller.call(&address, "recall", &question) {
                Ok(_) => log::info!("node {id} at {address} has lost its data, and is to rejoin"),
                Err(why) => complaints.log(format!(
                    "node {id} at {address} has lost its data, and cannot be recalled: {why}; \
                     restart it with -join"
                )),
            }
        }
    }

    fn restart_to_join(&self, why: &str) {
        let Some(process) = self.process.get() else {
            return log::error!(
                "no client has written to this node, and {why}: restart it to join"
            );
        };
        log::warn!("no client has written to this node, and {why}: it restarts to join");
        (process.restart)();
    }

    /// Answers a leader that recalls this node.
    pub(in crate::node) fn answer_recall(&self, question: &Value) -> Result<Value, Refusal> {
        let request = Request::from_json(question)?;
        let (leader, own) = (&request.member, self.doorstep.own());
        let (flags, is_claimed) = (&self.settings.cluster, self.claimant().is_some());
        if !incoming::accepts_recall(&request, own, flags, self.stake(), is_claimed) {
            return Err(Refusal::NotAstray);
        }
        // No write may arrive between this answer and the restart.
        self.own.complain_of_cluster(&leader.id, &own.id);
        self.doorstep.identity().recall(&leader.raft_address)?;
        let why = format!("the cluster at {} calls it as its member", leader.raft_address);
        self.restart_to_join(&why);
        Ok(json!({}))
    }

    /// Records the takeover or the claim that an `info` call reveals.
    pub(in crate::node) fn hear(&self, question: &Value) {
        let membership = self.board.consensus.with_raft(|view| view.membership.clone());
        match incoming::read_notice(question, &membership, self.stake()) {
            Some(PeerNotice::Takeover { address }) => *lock(&self.told) = Some(address.to_owned()),
            Some(PeerNotice::Claim { from, to }) => self.own.complain_of_cluster(from, to),
            None => {}
        }
    }

    /// The error for all clients, if this node is a wiped member of another cluster.
    pub(crate) fn astray(&self) -> Option<String> {
        let caller = self.claimant()?;
        incoming::claimed_node_error(caller, self.stake())
    }

    /// The id of the node of another cluster that calls this one as its member.
    fn claimant(&self) -> Option<&str> {
        if let Some(id) = self.own.missed_by() {
            return Some(id);
        }
        let (id, started_at) = self.claimed_before.as_ref()?;
        if os::since(*started_at) < CLAIM_KEPT { Some(id) } else { None }
    }

    /// Records that the database is a backup, which a cluster with later writes may replace.
    pub(crate) fn note_restored(&self) {
        let Self { board, own, .. } = self;
        let changed = board.writer.disk().changed;
        // No client has written through this node yet, but another leader may have taken writes.
        let is_own = board.consensus.is_leading()
            && changed.term == board.consensus.with_raft(|view| view.term);
        if (is_own || board.consensus.with_raft(|view| view.membership.is_only(own.id())))
            && let mut identity = self.doorstep.identity()
            && identity.restored().is_none()
            && let Err(error) = identity.note_restored(changed.index)
        {
            log::warn!("the restored database counts as written to: {error}");
        }
    }

    /// Whether no entry has changed the database, and it holds no table.
    pub(in crate::node) fn holds_nothing(&self) -> bool {
        let is_small = |file: std::fs::Metadata| file.len() <= EMPTY_BYTES_MAX;
        self.board.writer.disk().changed.index == 0
            && std::fs::metadata(self.readers.path()).is_ok_and(is_small)
    }

    pub(in crate::node) fn stake(&self) -> Stake {
        let board = &self.board;
        let is_member = board.consensus.with_raft(|it| !it.membership.members.is_empty());
        let changed = board.writer.disk().changed.index;
        if !is_member || !board.has_applied_all() {
            Stake::Data
        } else if self.holds_nothing() {
            if board.is_restoring() { Stake::Backup } else { Stake::Nothing }
        } else if self.doorstep.identity().restored() == Some(changed) {
            Stake::Backup
        } else {
            Stake::Data
        }
    }

    pub(super) fn record(&self) -> Record {
        let board = &self.board;
        let raft = board.consensus.raft();
        let phase = if board.consensus.is_leading() {
            Phase::Leading { has_data: !self.holds_nothing() }
        } else {
            Phase::NotLeading
        };
        Record {
            own: self.doorstep.own().clone(),
            membership: raft.membership,
            last: (raft.last.term, raft.last.index),
            is_in_doubt: raft.is_in_doubt,
            stake: self.stake(),
            is_bound: self.doorstep.cluster().is_some(),
            recalled: self.doorstep.recalled(),
            successor: board.successor.get().cloned(),
            told: lock(&self.told).clone(),
            phase,
        }
    }
}

/// What a running node keeps between two polls.
#[derive(Default)]
pub(in crate::node) struct Lookout {
    asked_at: Option<Instant>,
    reported_at: Option<Instant>,
    /// The last poll has let another node go first.
    has_yielded: bool,
    has_noted_claim: bool,
    complaints: Complaints,
}
