//! `quorlite takeover` and `quorlite rejoin`, the commands for a manual failover.
//!
//! A takeover makes one surviving node a cluster of its own, like a recovery by `peers_file` with
//! one member. It also begins a new timeline (a named series of database states), whose name
//! replaces the cluster's in tags, backups and the archive. The writes before and after a takeover
//! are therefore never mixed, even if the old members keep running behind a network partition.
//!
//! A rejoin saves a node's data in a file, and joins the node to the surviving cluster as a new
//! member. A node also rejoins by itself if its side of a *fork* has lost (see `dispute`).
//!
//! Both commands need a closed data directory. The running node therefore only checks the request
//! and stores it as a `RecoveryOrder`. The process then restarts, and `startup` carries the order
//! out.

use std::io;
use std::path::PathBuf;

use serde_json::json;

use super::facts::{NodeFacts, PeerAnswers};
use super::files::{self, RecoveryOrder};
use super::monitor::{IdentityMonitor, ProcessHooks};
use super::rules::{self, RecoveryRefusal};
use crate::common::disk::durable;
use crate::common::os::{self, lock};
use crate::common::settings::calls::{RecordsAnswer, SettingsQuery};
use crate::engine::files::fork::Fork;
use crate::node::cluster::membership::Member;
use crate::node::handle::Handle;
use crate::node::joining::info::{InfoQuestion, NodeInfo};
use crate::node::joining::messages::MemberRequest;
use crate::node::saved_copies::{BEFORE_REJOIN, BEFORE_REPAIR, LOST_WRITES};
use crate::node::settings::TICKS_PER_ELECTION;

/// A recovery command from an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryCommand {
    Takeover,
    Rejoin,
}

/// A recovery command that has passed its checks, and can be submitted.
pub(crate) struct RecoveryPlan {
    /// Describes for the operator what the command does, and what may be lost.
    pub(crate) warning: String,
    /// The file in which a rejoin saves this node's data.
    pub(crate) file: Option<PathBuf>,
    /// The part of the warning about the users, backup targets and settings that a rejoin discards.
    pub(crate) lost_settings: Option<String>,
    order: RecoveryOrder,
}

/// The progress of the last recovery command.
pub(crate) enum RecoveryProgress {
    Running,
    Done,
    Failed(String),
}

impl IdentityMonitor {
    /// Lets this node restart its process, which a takeover, a rejoin and a reset need.
    pub(crate) fn set_process_hooks(&self, process: ProcessHooks) {
        self.process.get_or_init(|| process);
    }

    /// Returns the reason why a restart of this process would fail, if it would.
    pub(crate) fn restart_error(&self) -> Option<String> {
        (self.process.get()?.restart_error)()
    }

    /// Asks the other nodes, and returns what `command` would do. Changes nothing.
    pub(crate) fn plan(
        &self,
        node: &Handle,
        command: RecoveryCommand,
    ) -> Result<RecoveryPlan, RecoveryRefusal> {
        if *lock(&self.is_recovery_pending) {
            return Err(RecoveryRefusal::UnderWay);
        }
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        let plan = match command {
            RecoveryCommand::Takeover => self.plan_takeover(node, &(process.missing_flags)())?,
            RecoveryCommand::Rejoin => {
                let facts = self.facts();
                self.plan_rejoin(&facts, &self.ask_others(&facts, []))?
            }
        };
        if let Some(reason) = (process.restart_error)() {
            return Err(RecoveryRefusal::NoRestart(reason));
        }
        Ok(plan)
    }

    fn plan_takeover(
        &self,
        node: &Handle,
        missing_flags: &[&str],
    ) -> Result<RecoveryPlan, RecoveryRefusal> {
        if let Some(reason) = node.health().fault().or_else(|| node.health().damage()) {
            return Err(RecoveryRefusal::Unhealthy(reason));
        }
        let has_working_leader = self.has_working_leader(node);
        let consensus = &self.shared.consensus;
        let facts = self.facts();
        let answers = self.ask_others(&facts, []);
        rules::check_takeover(&facts, &answers)?;
        // A busy leader may fail to answer the `info` call and still send its heartbeats.
        if has_working_leader {
            return Err(RecoveryRefusal::Majority);
        }
        let missing_entries = consensus.known_commit().saturating_sub(facts.last.1);
        let mut warning = rules::takeover_warning(&facts, &answers, missing_entries);
        warning += " An archive may have the lost writes: before the takeover, save them with \
                    `quorlite restore --from URL --at latest -o FILE`, or afterwards with \
                    --timeline.";
        warning += " It may also have missed changes of users, backup targets and settings, so a \
                    removed user may be back: afterwards, check `quorlite users`.";
        if let Some(fault) = node.network().fault() {
            warning += &format!(" The others may be running, because {fault}.");
        }
        if !missing_flags.is_empty() {
            let flags = missing_flags.join(" and ");
            warning += &format!(" It runs without {flags}: if the others had that, add it here.");
        }
        Ok(RecoveryPlan {
            warning,
            file: None,
            lost_settings: None,
            order: RecoveryOrder::Takeover {
                history: os::random_name(),
                ends_fork: facts.dispute(&answers).is_some() || facts.ignored_leader.is_some(),
            },
        })
    }

    /// Whether a leader with a majority is active. Waits up to an election timeout to be sure.
    fn has_working_leader(&self, node: &Handle) -> bool {
        let timeout = self.settings.tick() * TICKS_PER_ELECTION;
        let silence = || self.shared.consensus.leader_silent_for().unwrap_or(timeout);
        if node.raft().is_leader() {
            return node.leadership().confirm_lead(timeout).is_ok();
        }
        std::thread::sleep(timeout.saturating_sub(silence()) + self.settings.tick());
        silence() < timeout
    }

    fn plan_rejoin(
        &self,
        facts: &NodeFacts,
        answers: &PeerAnswers,
    ) -> Result<RecoveryPlan, RecoveryRefusal> {
        let (Self { settings, caller, .. }, own) = (self, &facts.own);
        let forked = match facts.dispute(answers) {
            Some(dispute) if facts.successor_in(answers).is_none() => {
                let undecided = || RecoveryRefusal::Undecided(dispute.explain());
                Some(dispute.other_leader().ok_or_else(undecided)?)
            }
            _ => None,
        };
        let (node, leader) = if let Some(NodeInfo { member, .. }) = forked {
            let no_leader = || RecoveryRefusal::NoLeader(member.id.clone());
            (member.id.clone(), self.confirm_leader(&member.raft_address).ok_or_else(no_leader)?)
        } else {
            rules::check_rejoin(facts, answers, |address| self.confirm_leader(address))?
        };
        let address = leader.member.raft_address.clone();
        // `notify` needs the same permissions as a join, so a refusal shows up while the node still
        // has its data.
        let admitted = caller.call(&address, "notify", &json!(MemberRequest::new(own.clone())));
        admitted.map_err(|error| RecoveryRefusal::NotAdmitted(error.to_string()))?;
        let lost_settings = self.lost_settings(&address);
        // Report lost writes only after a fork. After any other takeover the operator expects the
        // loss, and needs no alarm.
        let is_fork =
            forked.is_some() || leader.takeover.as_ref().is_some_and(|takeover| takeover.ends_fork);
        let loss = is_fork.then(|| self.describe_loss(&leader, lost_settings.as_deref())).flatten();
        let prefix = if loss.is_some() { LOST_WRITES } else { BEFORE_REJOIN };
        let file = files::unused_path(&settings.directory, prefix)?;
        let mut warning = format!(
            "Node {} joins the cluster of node {node} and gets its data. The data here is kept as \
             {}.",
            own.id,
            file.display()
        );
        match &loss {
            Some(loss) => warning += &format!(" {loss}"),
            None => warning.extend(lost_settings.iter().map(|lost| format!(" Note that {lost}."))),
        }
        // After a restore from an image, this node may replace a later data directory of its own.
        let is_listed = forked.is_some()
            || leader.membership.is_some_and(|theirs| theirs.members.contains_key(&own.id));
        let order = RecoveryOrder::Rejoin {
            id: own.id.clone(),
            incarnation: own.incarnation.clone(),
            cluster: facts.membership.cluster.clone(),
            address,
            is_listed,
            loss,
            file: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        };
        Ok(RecoveryPlan { warning, file: Some(file), lost_settings, order })
    }

    /// Asks the leader to confirm that it has a majority without this node. A deposed leader, or a
    /// leader whose followers have been replaced, must not make this node give up its data.
    fn confirm_leader(&self, address: &str) -> Option<NodeInfo> {
        let question = InfoQuestion { confirm_lead: true, ..InfoQuestion::default() };
        self.caller.ask(address, &json!(question)).filter(NodeInfo::leads)
    }

    /// Describes the entries of this node that the cluster of `leader` does not have. Returns
    /// `None` if they are known to be only the no-op entries of elections.
    fn describe_loss(&self, leader: &NodeInfo, lost_settings: Option<&str>) -> Option<String> {
        let history = self.shared.consensus.with_raft(|view| view.log.history.clone());
        let last = history.last().index;
        let shared = history.last_shared_with(&leader.log_summary().history);
        if leader.log.is_some() && history.has_only_noops_after(shared) {
            return None;
        }
        let disk = self.shared.writer.disk();
        let effect = if disk.changed.index > shared || disk.applied.index < last {
            "They may have changed rows, locks or members."
        } else {
            "They changed no rows, but may have changed locks or members."
        };
        let entries = if shared > 0 {
            format!("entries {} to {last}", shared + 1)
        } else {
            format!("some entries up to {last}")
        };
        let settings = lost_settings.map_or_default(|lost| format!(" Note that {lost}."));
        Some(format!(
            "The cluster does not have {entries} of this node's former log. {effect}{settings}"
        ))
    }

    /// Describes how the users, targets and settings of the cluster at `address` differ from this
    /// node's, because only the operator knows which are newer. Returns `None` if they are equal or
    /// this node has none.
    fn lost_settings(&self, address: &str) -> Option<String> {
        let state = self.shared.writer.cluster_state.with_logged();
        if state.settings_version() == 0 {
            return None;
        }
        let question = json!(SettingsQuery::Records { records: state.record_digests() });
        let answer = self.caller.call(address, "settings", &question).unwrap_or_default();
        let difference = match serde_json::from_value(answer) {
            Ok(RecordsAnswer { differ }) if differ.is_empty() => return None,
            Ok(RecordsAnswer { differ }) => {
                format!("differ in: {}", Vec::from_iter(differ).join(", "))
            }
            Err(_) => "could not be compared".to_owned(),
        };
        Some(format!(
            "the cluster's users, targets and settings replace this node's, which {difference}. A \
             removed user or an old password may work again. Repeat what the cluster has missed \
             with `quorlite users`, `backups` or `settings`"
        ))
    }

    /// Brings this node back without an operator: by a rejoin if its side of a fork has lost, or by
    /// a restart if it has caught up with a takeover.
    pub(super) fn return_if_possible(
        &self,
        facts: &NodeFacts,
        answers: &PeerAnswers,
    ) -> Result<(), RecoveryRefusal> {
        if facts.has_caught_up_with_successor(answers) {
            return self.resume_as_member();
        }
        if !rules::rejoins_by_itself(facts, answers) || *lock(&self.is_recovery_pending) {
            return Ok(());
        }
        self.rejoin_unasked(|| self.plan_rejoin(facts, answers))
    }

    /// Saves the writes that this wiped member has accepted in a cluster of its own, and rejoins
    /// the `cluster` whose `leader` has recalled it.
    pub(super) fn save_and_rejoin(
        &self,
        cluster: String,
        leader: &Member,
    ) -> Result<(), RecoveryRefusal> {
        if *lock(&self.is_recovery_pending) {
            return Ok(());
        }
        self.rejoin_unasked(|| {
            let own = self.join_state.own();
            let file = files::unused_path(&self.settings.directory, LOST_WRITES)?;
            let loss = "This node accepted them in a second cluster, which it had founded when it \
                        started with an empty disk.";
            let warning = format!(
                "Node {} calls this node as a member of its cluster. The writes here are kept as {}.",
                leader.id,
                file.display()
            );
            let order = RecoveryOrder::Rejoin {
                id: own.id.clone(),
                incarnation: own.incarnation.clone(),
                cluster,
                address: leader.raft_address.clone(),
                is_listed: true,
                loss: Some(loss.to_owned()),
                file: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            };
            Ok(RecoveryPlan { warning, file: Some(file), lost_settings: None, order })
        })
    }

    /// Submits a rejoin that no operator has requested.
    fn rejoin_unasked(
        &self,
        plan: impl FnOnce() -> Result<RecoveryPlan, RecoveryRefusal>,
    ) -> Result<(), RecoveryRefusal> {
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        // Do not retry after a failed attempt, or a full disk would cause a restart loop.
        if let Some(Err(error)) = &process.outcome {
            return Err(RecoveryRefusal::Failed(error.to_string()));
        }
        let plan = plan()?;
        if let Some(reason) = (process.restart_error)() {
            return Err(RecoveryRefusal::NoRestart(reason));
        }
        self.submit(&plan)
    }

    /// Restarts this superseded node as an ordinary member, once it has the new timeline.
    fn resume_as_member(&self) -> Result<(), RecoveryRefusal> {
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        if let Some(reason) = (process.restart_error)() {
            return Err(RecoveryRefusal::NoRestart(reason));
        }
        let mut is_pending = lock(&self.is_recovery_pending);
        if !*is_pending {
            durable::remove(&self.settings.directory.join(files::SUPERSEDED))?;
            *is_pending = true;
            log::warn!("this node has received the data since the takeover, and restarts to serve");
            (process.restart)();
        }
        Ok(())
    }

    /// Saves the database before a repair, and returns the file's path. If `loss` describes writes
    /// that the cluster has lost, the file raises the alarm `lost_writes`.
    pub(in crate::node) fn save_before_repair(
        &self,
        database: &mut dyn io::Read,
        loss: Option<&str>,
    ) -> io::Result<PathBuf> {
        let prefix = if loss.is_some() { LOST_WRITES } else { BEFORE_REPAIR };
        let file = files::unused_path(&self.settings.directory, prefix)?;
        durable::replace_from(&file, database)?;
        loss.inspect(|loss| files::record_loss(&file, loss));
        Ok(file)
    }

    /// Returns the text of the alarm, if this node has a file with writes that its cluster has
    /// lost.
    pub(crate) fn lost_writes(&self) -> Option<String> {
        files::lost_writes(&self.settings.directory)
    }

    /// Durably records the plan, and restarts the process to carry it out.
    pub(crate) fn submit(&self, plan: &RecoveryPlan) -> Result<(), RecoveryRefusal> {
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        let mut is_pending = lock(&self.is_recovery_pending);
        if *is_pending {
            return Err(RecoveryRefusal::UnderWay);
        }
        plan.order.write(&self.settings.directory)?;
        *is_pending = true;
        log::warn!("{} The node restarts to do this", plan.warning);
        (process.restart)();
        Ok(())
    }

    /// Returns the progress of the recovery command that this process has accepted or carried out,
    /// if any.
    pub(crate) fn recovery_progress(&self) -> Option<RecoveryProgress> {
        if *lock(&self.is_recovery_pending) {
            return Some(RecoveryProgress::Running);
        }
        if let Err(error) = self.process.get()?.outcome.as_ref()? {
            return Some(RecoveryProgress::Failed(error.to_string()));
        }
        let is_member = self.facts().listed().is_some_and(|own| !own.is_joining);
        let is_done =
            is_member && self.shared.consensus.has_leader() && self.shared.has_applied_all();
        Some(if is_done { RecoveryProgress::Done } else { RecoveryProgress::Running })
    }

    /// A name that changes whenever the cluster knows that log indexes may be used again.
    pub(crate) fn index_space(&self) -> String {
        self.shared.consensus.with_raft(|view| view.membership.index_space())
    }

    /// Returns the name and the last index of each leadership in the log, oldest first. The names
    /// are unique even if a return to a disk image repeats a term.
    pub(crate) fn leaderships(&self) -> Vec<(String, u64)> {
        let ends = self.shared.consensus.with_raft(|view| view.log.history.run_ends());
        let named = ends.into_iter().map(|end| {
            (format!("{}-{:x}", end.entry.term, end.leadership.unwrap_or(0)), end.entry.index)
        });
        named.collect()
    }

    /// Whether `cluster` is the id of another cluster than this node's.
    pub(crate) fn is_other_cluster(&self, cluster: &str) -> bool {
        self.shared.consensus.with_raft(|view| view.membership.cluster != cluster)
    }

    /// Returns the timelines that the current timeline, the cluster name, has replaced
    /// through takeovers.
    pub(crate) fn replaced_timelines(&self) -> Vec<String> {
        self.shared.consensus.with_raft(|view| view.membership.replaced_timelines().to_vec())
    }

    /// Returns the point at which the last takeover branched off the previous timeline, if there
    /// was a takeover.
    pub(crate) fn fork(&self) -> Option<Fork> {
        let consensus = &self.shared.consensus;
        consensus.with_raft(|view| Some(Fork::clone(&view.membership.takeover.as_ref()?.fork)))
    }
}
