//! Keeps checking that a running node is in the right cluster.
//!
//! The `joining` thread polls the monitor, which gathers the node's state, calls the peers and
//! acts. The decisions are made in `decide` for the node's own polls, and in `incoming` for calls
//! from other nodes.
//!
//! A *takeover* is a manual failover to one surviving node, which supersedes the other members. A
//! cluster *claims* a member that has lost its disk by addressing it with its node id, and the
//! leader then *recalls* it, which makes it reset and rejoin.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::decide::{IdentityAction, decide};
use super::facts::{LocalData, NodeFacts, NodePhase, PeerAnswers};
use super::files;
use super::fork_watch::ForkWatch;
use super::incoming::{self, PeerNotice};
use super::stalemate;
use crate::common::findings::{Finding, FindingKind};
use crate::common::os::fs;
use crate::common::os::{self, lock};
use crate::engine::query::readers::Readers;
use crate::node::clocks::is_due;
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::directory::StartError;
use crate::node::directory::forget::EMPTY_BYTES_MAX;
use crate::node::joining::WarnOnce;
use crate::node::joining::calls::{JoinState, PeerCaller};
use crate::node::joining::error::CallRefusal;
use crate::node::joining::info::InfoQuestion;
use crate::node::joining::messages::MemberRequest;
use crate::node::settings::{Settings, TICKS_PER_ELECTION};
use crate::node::shared::SharedState;
use crate::replication::transport::LocalNode;
use crate::replication::transport::id_of;

/// Interval between calls to nodes that are not members, and that may be gone permanently.
const ASK_OTHERS_EVERY: Duration = Duration::from_secs(2);

/// How long a claim from before the start stays valid. A claimant that is still running repeats the
/// claim within this time.
const CLAIM_LIFETIME: Duration = Duration::from_secs(6);

/// Interval between two errors about a second cluster, so that they cannot fill the disk.
const REPORT_EVERY: Duration = Duration::from_mins(1);

/// The result of a takeover or rejoin at startup. An error is the reason why the command was
/// abandoned, in which case the node starts unchanged.
pub(crate) type RecoveryOutcome = Result<(), StartError>;

/// Callbacks into the server process that hosts the node.
pub(crate) struct ProcessHooks {
    /// Stops the node and restarts the process.
    pub(crate) restart: Box<dyn Fn() + Send + Sync>,
    /// Reports to the process's supervisor why the node no longer serves.
    pub(crate) report: fn(&str),
    /// Returns the reason why a restart would fail, if it would.
    pub(crate) restart_error: fn() -> Option<String>,
    /// Returns the flags that a leader should have, and that this process was started without.
    pub(crate) missing_flags: Box<dyn Fn() -> Vec<&'static str> + Send + Sync>,
    /// The outcome of the takeover or rejoin that this start has carried out, if any.
    pub(crate) outcome: Option<RecoveryOutcome>,
}

/// Checks the cluster identity of a running node, and accepts takeovers and rejoins.
pub(crate) struct IdentityMonitor {
    pub(super) shared: Arc<SharedState>,
    readers: Arc<Readers>,
    /// This node as the transport sees it. It records which node of another cluster has claimed it.
    own: Arc<LocalNode>,
    pub(in crate::node) settings: Settings,
    pub(in crate::node) join_state: JoinState,
    pub(in crate::node) caller: Arc<dyn PeerCaller + Send>,
    /// Unset if the node is embedded in another program.
    pub(in crate::node) process: OnceLock<ProcessHooks>,
    /// Whether a takeover or rejoin has been accepted, and awaits the restart.
    pub(super) is_recovery_pending: Mutex<bool>,
    /// The Raft address of a node that has announced a takeover.
    announced_takeover: Mutex<Option<String>>,
    pub(super) forks: ForkWatch,
    /// Why the voters cannot elect a leader, as of the last poll.
    stalemate: Mutex<Option<String>>,
    /// The id of the node that claimed this node before the start, and the time of the start.
    claimed_before: Option<(String, Instant)>,
    /// When an `info` call of another cluster last claimed this node.
    claimed_at: Mutex<Option<Instant>>,
    /// Returns whether this node requires a login. Until it is set, a login counts as required.
    requires_login: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl IdentityMonitor {
    pub(in crate::node) fn new(
        settings: Settings,
        identity: IdentityFile,
        caller: Arc<dyn PeerCaller + Send>,
        (shared, readers, own): (Arc<SharedState>, Arc<Readers>, Arc<LocalNode>),
    ) -> Self {
        let join_state = JoinState::new(settings.local_member(&identity), identity);
        let (process, is_recovery_pending, announced_takeover, stalemate) = Default::default();
        if let Some(alarm) = files::lost_writes(&settings.directory) {
            log::error!("{alarm}");
        }
        let claimed_before = files::take_claim(&settings.directory).map(|id| (id, os::now()));
        let forks = ForkWatch::new(files::read_witness(&settings.directory));
        let monitor = Self {
            shared,
            readers,
            own,
            settings,
            join_state,
            caller,
            process,
            is_recovery_pending,
            announced_takeover,
            forks,
            stalemate,
            claimed_before,
            claimed_at: Mutex::default(),
            requires_login: OnceLock::new(),
        };
        if monitor.forks.is_active() {
            monitor.enforce(monitor.facts().dispute(&PeerAnswers::new()).as_ref());
        }
        monitor
    }

    pub(crate) fn set_login_check(&self, requires_login: Box<dyn Fn() -> bool + Send + Sync>) {
        self.requires_login.get_or_init(|| requires_login);
    }

    /// Queries the other nodes if there is a reason to, and acts on the answers. A healthy cluster
    /// makes no calls.
    pub(in crate::node) fn poll(&self, poll_state: &mut PollState) {
        let facts = self.facts();
        let flags = &self.settings.cluster;
        if !poll_state.has_recorded_claim
            && let Some(caller) = self.own.missed_by()
            && facts.local_data != LocalData::Written
        {
            files::record_claim(&self.settings.directory, caller);
            poll_state.has_recorded_claim = true;
        }
        if !self.should_ask(&facts, poll_state) || facts.membership.members.is_empty() {
            *lock(&self.stalemate) = None;
            return;
        }
        // Clearing the announcement is safe, because the node that has taken over repeats it.
        *lock(&self.announced_takeover) = None;
        let has_yielded = std::mem::take(&mut poll_state.has_yielded);
        let answers = self.ask_others_and_callers(&facts);
        let stalemate = stalemate::explain(&facts, &answers);
        let is_waiting = !self.has_leader() && !*lock(&self.is_recovery_pending);
        if is_waiting && let Some(reason) = stalemate.as_ref() {
            poll_state.stalemates.log(reason.clone());
        }
        *lock(&self.stalemate) = stalemate;
        if let Some(node) = facts.running_void_takeover(&answers) {
            *lock(&self.join_state.void_takeover) = Some((node, os::now()));
        }
        match decide(&facts, flags, &answers) {
            IdentityAction::Fence(successor) if facts.successor.is_none() => {
                successor.write(&self.settings.directory);
                let reason = successor.to_string();
                self.shared.supersede(successor);
                self.process.get().inspect(|process| (process.report)(&reason));
            }
            IdentityAction::Reset { yields: true, .. } if !has_yielded => {
                poll_state.has_yielded = true;
            }
            IdentityAction::Reset { reason, .. } => self.restart_to_join(&reason),
            IdentityAction::Recall(nodes) => self.recall(&facts, nodes, &mut poll_state.warnings),
            IdentityAction::WarnWiped(id) if is_due(&mut poll_state.reported_at, REPORT_EVERY) => {
                log::warn!(
                    "node {id} has lost its data. If no leader is elected, this node may hold the \
                     last copy: `quorlite takeover` continues with it"
                );
            }
            IdentityAction::Refuse(refusal)
                if is_due(&mut poll_state.reported_at, REPORT_EVERY) =>
            {
                log::error!("there are two clusters: {refusal}");
            }
            _ => {}
        }
        // A takeover ends the fork, so it must have fenced this node before the stop is lifted.
        self.enforce(facts.dispute(&answers).as_ref());
        if let Err(error) = self.return_if_possible(&facts, &answers) {
            poll_state.warnings.log(format!("this node cannot rejoin its cluster: {error}"));
        }
    }

    /// Explains why no leader will be elected and what to do, if waiting cannot help.
    pub(crate) fn stalemate(&self) -> Option<String> {
        lock(&self.stalemate).clone().filter(|_| !self.has_leader())
    }

    /// Whether this node leads or hears its leader. A replica never campaigns, so it remembers a
    /// leader that has long been silent.
    fn has_leader(&self) -> bool {
        let consensus = &self.shared.consensus;
        consensus.is_leading() || consensus.has_leader() && !self.has_silent_peer()
    }

    /// Returns a finding (a problem to report to the operator) if a removed node has taken over and
    /// still accepts writes. Such a node does not stop by itself if it runs an older release.
    pub(crate) fn removed_node_finding(&self) -> Option<Finding> {
        let (node, seen_at) = lock(&self.join_state.void_takeover).clone()?;
        let text = format!(
            "the removed node {} has taken over, and accepts writes that this cluster never gets",
            id_of(&node)
        );
        let finding = Finding::new(FindingKind::RemovedBox, &text, "switch that machine off");
        (os::since(seen_at) < CLAIM_LIFETIME).then_some(finding)
    }

    /// Returns a finding if another cluster claims this node, which keeps serving.
    pub(crate) fn second_cluster_finding(&self) -> Option<Finding> {
        let claimed_at = (*lock(&self.claimed_at))?;
        let text =
            "another cluster calls it as its member, and never gets the writes accepted here";
        let fix = "if this node has lost its disk, stop it, save its writes with quorlited rescue \
                   DIR FILE, run quorlited forget DIR, and start it with -join; otherwise remove it \
                   from the other cluster, whose node its log names";
        (os::since(claimed_at) < CLAIM_LIFETIME && self.wiped_member_error().is_none())
            .then(|| Finding::new(FindingKind::SecondCluster, text, fix))
    }

    /// Whether this poll must query the other nodes. If the query is a periodic one, restarts its
    /// interval in `poll_state`.
    fn should_ask(&self, facts: &NodeFacts, poll_state: &mut PollState) -> bool {
        let is_superseded = facts.successor.is_some();
        let has_news = facts.announced_takeover.is_some() || self.forks.is_active();
        if !is_superseded && (has_news || self.has_silent_peer()) {
            return true;
        }
        let has_left_out = facts.membership.left_out().count() > 0;
        let may_know_non_members = is_superseded || facts.is_alone() || has_left_out;
        may_know_non_members && is_due(&mut poll_state.asked_at, ASK_OTHERS_EVERY)
    }

    /// Calls the nodes that this node knows of, and the addresses in `more`.
    pub(super) fn ask_others<'a>(
        &self,
        facts: &NodeFacts,
        more: impl IntoIterator<Item = &'a String>,
    ) -> PeerAnswers {
        let mut addresses = self.join_state.routes().addresses();
        addresses.extend_from_slice(&self.settings.cluster.join);
        addresses.extend(more.into_iter().cloned().chain(self.forks.allies()));
        facts.ask(&addresses, &*self.caller)
    }

    /// Whether a follower is not responding to this leader or, on any other node, whether no leader
    /// has been heard for an election timeout.
    pub(in crate::node) fn has_silent_peer(&self) -> bool {
        let consensus = &self.shared.consensus;
        if consensus.is_leading() {
            return consensus.replication.get().has_silent;
        }
        let timeout = self.settings.tick() * TICKS_PER_ELECTION;
        consensus.leader_silent_for().is_none_or(|silence| silence > timeout)
    }

    /// Asks each of `nodes`, which have lost their data, to reset and rejoin this cluster.
    fn recall(&self, facts: &NodeFacts, nodes: PeerAnswers, warnings: &mut WarnOnce) {
        for (address, info) in nodes {
            let id = &info.member.id;
            let question = MemberRequest {
                to: Some(info.member.incarnation),
                former: (!facts.membership.members.contains_key(id)).then(|| id.clone()),
                ..self.join_state.introduction()
            };
            match self.caller.call(&address, "recall", &json!(question)) {
                Ok(_) => log::info!("node {id} at {address} has lost its data, and is to rejoin"),
                Err(error) => warnings.log(format!(
                    "node {id} at {address} has lost its data, and cannot be recalled: {error}; \
                     restart it with -join"
                )),
            }
        }
    }

    fn restart_to_join(&self, reason: &str) {
        let Some(process) = self.process.get() else {
            return log::error!(
                "no client has written to this node, and {reason}: restart it to join"
            );
        };
        log::warn!("no client has written to this node, and {reason}: it restarts to join");
        (process.restart)();
    }

    /// Answers a leader that recalls this node.
    pub(in crate::node) fn answer_recall(&self, question: &Value) -> Result<Value, CallRefusal> {
        let request = MemberRequest::from_json(question)?;
        let (leader, own) = (&request.member, self.join_state.own());
        let (flags, is_claimed) = (&self.settings.cluster, self.claimant().is_some());
        let local_data = self.local_data();
        if !incoming::accepts_recall(&request, own, flags, local_data, is_claimed) {
            return Err(CallRefusal::NotRecallable);
        }
        // Refuse clients from now on, because no write may arrive between this answer and the
        // restart.
        self.own.warn_other_cluster(&leader.id, &own.id);
        if local_data.has_writes() {
            let cluster = request.cluster.clone().ok_or(CallRefusal::NotRecallable)?;
            let accepted = self.save_and_rejoin(cluster, leader);
            return accepted.map(|()| json!({})).map_err(|error| {
                CallRefusal::WipedMember(format!("it cannot save its writes and rejoin: {error}"))
            });
        }
        self.join_state.identity().recall(&leader.raft_address)?;
        let reason = format!("the cluster at {} calls it as its member", leader.raft_address);
        self.restart_to_join(&reason);
        Ok(json!({}))
    }

    /// Records the takeover, the claim or the fork that an `info` call reveals.
    pub(in crate::node) fn observe_info_call(&self, question: &Value) {
        let membership = self.shared.consensus.with_raft(|view| view.membership.clone());
        let question = InfoQuestion::from_json(question);
        self.forks.observe(&question, || self.facts());
        match incoming::read_notice(&question, &membership, self.local_data()) {
            Some(PeerNotice::Takeover { address }) => {
                *lock(&self.announced_takeover) = Some(address.to_owned());
            }
            Some(PeerNotice::Claim { from, to }) => {
                if to == self.join_state.own().id {
                    *lock(&self.claimed_at) = Some(os::now());
                }
                self.own.warn_other_cluster(from, to);
            }
            None => {}
        }
    }

    /// Returns the error for all clients, if this node is a member of another cluster that has lost
    /// its disk.
    pub(crate) fn wiped_member_error(&self) -> Option<String> {
        let caller = self.claimant()?;
        incoming::claimed_node_error(caller, self.local_data())
    }

    /// Returns the id of the node in another cluster that claims this node as its member, if any.
    fn claimant(&self) -> Option<&str> {
        if let Some(id) = self.own.missed_by() {
            return Some(id);
        }
        let (id, started_at) = self.claimed_before.as_ref()?;
        if os::since(*started_at) < CLAIM_LIFETIME { Some(id) } else { None }
    }

    /// Records that the database holds only a restored backup, which a cluster with later writes
    /// may replace.
    pub(crate) fn record_restored(&self) {
        let Self { shared, own, .. } = self;
        let changed = shared.writer.disk().changed;
        // No client has written through this node yet, but another leader may have accepted writes.
        let is_own_change = shared.consensus.is_leading()
            && changed.term == shared.consensus.with_raft(|view| view.term);
        if (is_own_change || shared.consensus.with_raft(|view| view.membership.is_only(own.id())))
            && let mut identity = self.join_state.identity()
            && identity.restored().is_none()
            && let Err(error) = identity.record_restored(changed.index)
        {
            log::warn!("the restored database counts as written to: {error}");
        }
    }

    /// Whether no entry has changed the database, and its file is too small to hold a table.
    pub(in crate::node) fn is_database_empty(&self) -> bool {
        let is_small = |file: fs::Metadata| file.len() <= EMPTY_BYTES_MAX;
        self.shared.writer.disk().changed.index == 0
            && fs::metadata(self.readers.path()).is_ok_and(is_small)
    }

    /// Returns what this node would lose by a reset. Returns `Written` if that is not known yet.
    pub(in crate::node) fn local_data(&self) -> LocalData {
        let shared = &self.shared;
        let is_member = shared.consensus.with_raft(|view| !view.membership.members.is_empty());
        let changed = shared.writer.disk().changed.index;
        if !is_member || !shared.has_applied_all() {
            LocalData::Written
        } else if self.is_database_empty() {
            if shared.is_restoring() { LocalData::RestoredBackup } else { LocalData::Empty }
        } else if self.join_state.identity().restored() == Some(changed) {
            LocalData::RestoredBackup
        } else if self.is_new_founder() {
            LocalData::NewFounder
        } else {
            LocalData::Written
        }
    }

    /// See [`LocalData::NewFounder`].
    fn is_new_founder(&self) -> bool {
        let was_always_alone = self.shared.consensus.with_raft(|view| {
            let membership = &view.membership;
            membership.is_only(self.own.id())
                && membership.removed.is_empty()
                && membership.since == 0
        });
        // What an operator has restored may be meant to replace the cluster that claims this node.
        let last_restore = self.shared.writer.disk().restores.latest();
        was_always_alone
            && last_restore <= self.join_state.identity().restored().unwrap_or(0)
            && self.requires_login.get().is_some_and(|requires_login| !requires_login())
    }

    pub(super) fn facts(&self) -> NodeFacts {
        let shared = &self.shared;
        let raft = shared.consensus.raft();
        let phase = if shared.consensus.is_leading() {
            NodePhase::Leading { has_data: !self.is_database_empty() }
        } else {
            NodePhase::NotLeading
        };
        NodeFacts {
            own: self.join_state.own().clone(),
            membership: raft.dated_membership(),
            last: (raft.last.term, raft.last.index),
            log: raft.log,
            distrusts_log: raft.distrusts_log,
            local_data: self.local_data(),
            has_settings: shared.writer.cluster_state.get().has_settings(),
            is_bound: self.join_state.cluster().is_some(),
            recalled: self.join_state.recalled(),
            successor: shared.successor.get().cloned(),
            announced_takeover: lock(&self.announced_takeover).clone(),
            opponents: self.forks.opponents(),
            ignored_leader: shared.ignored_leader.get(),
            phase,
        }
    }
}

/// What a running node keeps between two polls.
#[derive(Default)]
pub(in crate::node) struct PollState {
    /// When the last periodic query was made, which `ASK_OTHERS_EVERY` limits.
    asked_at: Option<Instant>,
    /// When a wiped voter or a second cluster was last logged.
    reported_at: Option<Instant>,
    /// Whether the last poll postponed a reset, so that another empty node could reset first.
    has_yielded: bool,
    /// Whether this run has written the `claimed` file.
    has_recorded_claim: bool,
    warnings: WarnOnce,
    stalemates: WarnOnce,
}
