//! `quorlite takeover` and `quorlite rejoin`: a survivor goes on alone, and the others come back.
//!
//! A takeover is the recovery of `peers_file` with one member. It also begins a new timeline,
//! whose name replaces the cluster's in tags, backups and the archive. So the writes before and
//! after it are never mixed, even if the old members go on behind a cut link.
//!
//! Both commands work on a closed data directory. The running node only checks the request and
//! records it. The process then starts again, and that start carries it out.

use std::io;
use std::path::PathBuf;

use serde_json::json;

use super::files::{self, RecoveryOrder};
use super::monitor::{IdentityMonitor, ProcessHooks};
use super::rules::{self, RecoveryRefusal};
use crate::node::cluster::membership::Fork;
use crate::node::handle::Handle;
use crate::node::joining::info::{InfoQuestion, NodeInfo};
use crate::node::joining::messages::MemberRequest;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::os::{self, lock};
use crate::settings::calls::{RecordsAnswer, SettingsQuestion};
use crate::storage::durable;

/// What an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryCommand {
    Takeover,
    Rejoin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RejoinCause {
    Command,
    /// The node has found a fork, and decides by itself.
    Fork,
}

/// A command that is allowed now.
pub(crate) struct RecoveryPlan {
    /// What it does, and what may be lost.
    pub(crate) warning: String,
    /// The file that gets this node's data.
    pub(crate) file: Option<PathBuf>,
    /// The part of the warning about users, targets and settings that a rejoin gives up.
    pub(crate) lost_settings: Option<String>,
    order: RecoveryOrder,
}

/// How far the last command has come.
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

    /// Says why a restart of this process would fail, if it would.
    pub(crate) fn restart_error(&self) -> Option<String> {
        (self.process.get()?.restart_error)()
    }

    /// Asks the other nodes, and returns what `command` would do. Changes nothing.
    pub(crate) fn plan(
        &self,
        node: &Handle,
        command: RecoveryCommand,
    ) -> Result<RecoveryPlan, RecoveryRefusal> {
        if *lock(&self.is_ordered) {
            return Err(RecoveryRefusal::UnderWay);
        }
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        let plan = match command {
            RecoveryCommand::Takeover => self.plan_takeover(node, &(process.lacking_flags)())?,
            RecoveryCommand::Rejoin => self.plan_rejoin(RejoinCause::Command)?,
        };
        if let Some(why) = (process.restart_error)() {
            return Err(RecoveryRefusal::NoRestart(why));
        }
        Ok(plan)
    }

    fn plan_takeover(
        &self,
        node: &Handle,
        lacking_flags: &[&str],
    ) -> Result<RecoveryPlan, RecoveryRefusal> {
        if let Some(why) = node.fault().or_else(|| node.damage()) {
            return Err(RecoveryRefusal::Unhealthy(why));
        }
        let has_working_leader = self.has_working_leader(node);
        let consensus = &self.shared.consensus;
        let facts = self.facts();
        let answers = self.ask_others(&facts);
        rules::check_takeover(&facts, &answers)?;
        // A busy leader may miss a question, and still send its heartbeats.
        if has_working_leader {
            return Err(RecoveryRefusal::Majority);
        }
        let lacking = consensus.known_commit().saturating_sub(facts.last.1);
        let mut warning = rules::takeover_warning(&facts, &answers, lacking);
        warning += " An archive may have the lost writes: before the takeover, save them with \
                    `quorlite restore --from URL --at latest -o FILE`, or afterwards with \
                    --timeline.";
        warning += " It may also have missed changes of users, backup targets and settings, so a \
                    removed user may be back: afterwards, check `quorlite users`.";
        if let Some(fault) = node.network_fault() {
            warning += &format!(" The others may be running, because {fault}.");
        }
        if !lacking_flags.is_empty() {
            let flags = lacking_flags.join(" and ");
            warning += &format!(" It runs without {flags}: add what the others had.");
        }
        Ok(RecoveryPlan {
            warning,
            file: None,
            lost_settings: None,
            order: RecoveryOrder::Takeover {
                history: os::random_name(),
                ends_fork: self.diverged_leader().is_some(),
            },
        })
    }

    /// Whether a leader with a majority is at work. Waits up to an election timeout to be sure.
    fn has_working_leader(&self, node: &Handle) -> bool {
        let timeout = self.settings.tick() * TICKS_PER_ELECTION;
        let silence = || self.shared.consensus.leader_silent_for().unwrap_or(timeout);
        if node.is_leader() {
            return node.confirm_lead(timeout).is_ok();
        }
        std::thread::sleep(timeout.saturating_sub(silence()) + self.settings.tick());
        silence() < timeout
    }

    fn plan_rejoin(&self, cause: RejoinCause) -> Result<RecoveryPlan, RecoveryRefusal> {
        let Self { settings, caller, .. } = self;
        let facts = self.facts();
        let answers = self.ask_others(&facts);
        let own = &facts.own;
        let forked = match self.diverged_leader() {
            Some(leader) => Some(rules::find_leader(&facts, &answers, &leader)?),
            None => facts.forked_leader(&answers).filter(|_| facts.successor.is_none()),
        };
        let (node, address, leader) = if let Some(leader) = forked {
            let (node, address) = (leader.member.id.clone(), leader.member.raft_address.clone());
            if cause == RejoinCause::Fork && facts.may_outvote(&answers, leader) {
                return Err(RecoveryRefusal::MayOutvote(node));
            }
            let confirmed = self.confirm_leader(&node, &address)?;
            (node, address, Some(confirmed))
        } else {
            let (node, address) = rules::check_rejoin(&facts, &answers)?;
            // After other takeovers, the operator has expected the loss, and needs no alarm.
            let ends_fork = |info: &NodeInfo| info.takeover.as_ref().is_some_and(|it| it.ends_fork);
            let leader = caller.ask(&address, &json!(InfoQuestion::default())).filter(ends_fork);
            (node, address, leader)
        };
        // This call needs the permissions of a join, and the node still has its data.
        let admitted = caller.call(&address, "notify", &json!(MemberRequest::new(own.clone())));
        admitted.map_err(|why| RecoveryRefusal::NotAdmitted(why.to_string()))?;
        let lost_settings = self.lost_settings(&address);
        let loss = leader.and_then(|leader| self.describe_loss(&leader, lost_settings.as_deref()));
        let prefix = if loss.is_some() { files::LOST_WRITES } else { files::BEFORE_REJOIN };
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
        let order = RecoveryOrder::Rejoin {
            id: own.id.clone(),
            incarnation: own.incarnation.clone(),
            cluster: facts.membership.cluster.clone(),
            address,
            is_listed: forked.is_some(),
            loss,
            file: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        };
        Ok(RecoveryPlan { warning, file: Some(file), lost_settings, order })
    }

    /// Asks the leader to prove that it has a majority without this node. A deposed leader, or one
    /// whose followers have been replaced, must not make this node give up its data.
    fn confirm_leader(&self, node: &str, address: &str) -> Result<NodeInfo, RecoveryRefusal> {
        let question = InfoQuestion { confirm_lead: true, ..InfoQuestion::default() };
        let leader = self.caller.ask(address, &json!(question)).filter(NodeInfo::leads);
        leader.ok_or_else(|| RecoveryRefusal::NoLeader(node.to_owned()))
    }

    /// Says what the cluster of `leader` lacks. `None` if that is known to be only elections.
    fn describe_loss(&self, leader: &NodeInfo, lost_settings: Option<&str>) -> Option<String> {
        let history = self.shared.consensus.with_raft(|view| view.log.history.clone());
        let last = history.last().index;
        let shared = history.last_shared_with(&leader.log_summary().history);
        if leader.log.is_some() && history.has_only_noops_after(shared) {
            return None;
        }
        let disk = self.shared.writer.disk();
        let what = if disk.changed.index > shared || disk.applied.index < last {
            "They may have changed rows, locks or members."
        } else {
            "They changed no rows, but may have changed locks or members."
        };
        let entries = if shared > 0 {
            format!("entries {} to {last}", shared + 1)
        } else {
            format!("some entries up to {last}")
        };
        let settings = lost_settings.map(|lost| format!(" Note that {lost}.")).unwrap_or_default();
        Some(format!("The cluster lacks {entries} of this node's former log. {what}{settings}"))
    }

    /// Says what the cluster at `address` has otherwise. Only the operator knows which is newer.
    fn lost_settings(&self, address: &str) -> Option<String> {
        let state = self.shared.writer.cluster_state.with_logged();
        if state.settings_version() == 0 {
            return None;
        }
        let question = json!(SettingsQuestion::Records { records: state.record_digests() });
        let answer = self.caller.call(address, "settings", &question).unwrap_or_default();
        let what = match serde_json::from_value(answer) {
            Ok(RecordsAnswer { differ }) if differ.is_empty() => return None,
            Ok(RecordsAnswer { differ }) => {
                format!("differ in: {}", Vec::from_iter(differ).join(", "))
            }
            Err(_) => "could not be compared".to_owned(),
        };
        Some(format!(
            "the cluster's users, targets and settings replace this node's, which {what}. A \
             removed user or an old password may work again. Repeat what the cluster has missed \
             with `quorlite users`, `backups` or `settings`"
        ))
    }

    /// The leader that lacks committed entries of this node.
    fn diverged_leader(&self) -> Option<String> {
        let divergence = self.shared.divergence.get()?;
        self.shared.successor.get().is_none().then_some(divergence.leader)
    }

    /// Orders a rejoin if the cluster has gone on without committed entries of this node.
    pub(super) fn rejoin_if_diverged(&self) -> Result<(), RecoveryRefusal> {
        if self.diverged_leader().is_none() || *lock(&self.is_ordered) {
            return Ok(());
        }
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        // A full disk must not make the node restart again and again.
        if let Some(Err(why)) = &process.outcome {
            return Err(RecoveryRefusal::Failed(why.to_string()));
        }
        let plan = self.plan_rejoin(RejoinCause::Fork)?;
        if let Some(why) = (process.restart_error)() {
            return Err(RecoveryRefusal::NoRestart(why));
        }
        self.order(&plan)
    }

    /// Says why this node follows no leader, if that lacks committed entries.
    pub(crate) fn divergence(&self) -> Option<String> {
        self.shared.divergence.get().map(|divergence| divergence.to_string())
    }

    /// Saves a database that has left the cluster's history, which raises the alarm `lost_writes`.
    pub(in crate::node) fn save_lost_writes(
        &self,
        database: &mut dyn io::Read,
        loss: &str,
    ) -> io::Result<PathBuf> {
        let file = files::unused_path(&self.settings.directory, files::LOST_WRITES)?;
        durable::replace_from(&file, database)?;
        files::note_loss(&file, loss);
        Ok(file)
    }

    /// The alarm of a node that keeps writes which its cluster has lost.
    pub(crate) fn lost_writes(&self) -> Option<String> {
        files::lost_writes(&self.settings.directory)
    }

    /// Durably records the plan, and makes the process start again.
    pub(crate) fn order(&self, plan: &RecoveryPlan) -> Result<(), RecoveryRefusal> {
        let process = self.process.get().ok_or(RecoveryRefusal::Embedded)?;
        let mut is_ordered = lock(&self.is_ordered);
        if *is_ordered {
            return Err(RecoveryRefusal::UnderWay);
        }
        plan.order.write(&self.settings.directory)?;
        *is_ordered = true;
        log::warn!("{} The node restarts for that", plan.warning);
        (process.restart)();
        Ok(())
    }

    /// Returns the progress of the order that this process has taken or carried out.
    pub(crate) fn order_progress(&self) -> Option<RecoveryProgress> {
        if *lock(&self.is_ordered) {
            return Some(RecoveryProgress::Running);
        }
        if let Err(why) = self.process.get()?.outcome.as_ref()? {
            return Some(RecoveryProgress::Failed(why.to_string()));
        }
        let is_member = self.facts().listed().is_some_and(|own| !own.is_joining);
        let is_done =
            is_member && self.shared.consensus.has_leader() && self.shared.has_applied_all();
        Some(if is_done { RecoveryProgress::Done } else { RecoveryProgress::Running })
    }

    /// The name of the timeline that the last takeover began, if there was one.
    pub(crate) fn timeline_since_takeover(&self) -> Option<String> {
        let consensus = &self.shared.consensus;
        consensus.with_raft(|view| Some(view.membership.takeover.as_ref()?.history.clone()))
    }

    /// The timelines that takeovers have replaced by that of [`Handle::cluster_name`].
    pub(crate) fn replaced_timelines(&self) -> Vec<String> {
        self.shared.consensus.with_raft(|view| view.membership.replaced_timelines().to_vec())
    }

    /// Where the last takeover began this timeline, if there was one.
    pub(crate) fn fork(&self) -> Option<Fork> {
        let consensus = &self.shared.consensus;
        consensus.with_raft(|view| Some(Fork::clone(&view.membership.takeover.as_ref()?.fork)))
    }
}
