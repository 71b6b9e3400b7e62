//! `quorlite takeover` and `quorlite rejoin`: a survivor goes on alone, and the others come back.
//!
//! A takeover is the recovery of `peers_file` with one member. It also begins a new *history*,
//! whose name replaces the cluster's in tags, backups and the archive. So the writes before and
//! after it are never mixed, even if the old members go on behind a cut link.
//!
//! Both commands work on a closed data directory. The running node only checks the request and
//! records it. The process then starts again, and that start carries it out.
//!
//! | file | purpose |
//! |---|---|
//! | `rules` | when each command is allowed, and what it costs |
//! | `desk`, `files` | the state in memory, and on disk |
//! | `order` | carrying out a command |
//! | `successor` | how a node that was left out learns of it, and remembers it |

pub(super) mod desk;
pub(super) mod files;
pub(super) mod order;
mod rules;
pub(super) mod successor;

use std::path::PathBuf;

use serde_json::json;

use self::desk::{Desk, Process};
use self::files::Order;
use self::rules::View;
use super::handle::Handle;
use super::joining::info::Info;
use super::joining::survivors;
use super::settings::{Settings, TICKS_PER_ELECTION};
use crate::os::{self, lock};
use crate::transport::{self, Way};

pub(crate) use rules::Refusal;

/// What an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Takeover,
    Rejoin,
}

/// A step that is allowed now.
pub(crate) struct Plan {
    /// What it does, and what may be lost.
    pub(crate) warning: String,
    /// The file that gets this node's data.
    pub(crate) file: Option<PathBuf>,
    order: Order,
}

/// How far the last step has come.
pub(crate) enum Progress {
    Running,
    Done,
    Failed(String),
}

impl Handle {
    /// Allows orders, and other restarts.
    pub(crate) fn take_orders(&self, process: Process) {
        self.inner.desk.process.get_or_init(|| process);
    }

    /// Asks the other nodes, and returns what `step` would do. Changes nothing.
    pub(crate) fn plan(&self, step: Step) -> Result<Plan, Refusal> {
        let desk = &self.inner.desk;
        if *lock(&desk.is_ordered) {
            return Err(Refusal::UnderWay);
        }
        let process = desk.process.get().ok_or(Refusal::Embedded)?;
        let plan = match step {
            Step::Takeover => self.plan_takeover(&process.lacking_flags)?,
            Step::Rejoin => self.plan_rejoin()?,
        };
        (process.obstacle)().map_or(Ok(plan), |why| Err(Refusal::NoRestart(why)))
    }

    fn plan_takeover(&self, lacking_flags: &[&str]) -> Result<Plan, Refusal> {
        if let Some(why) = self.fault().or_else(|| self.damage()) {
            return Err(Refusal::Unsound(why));
        }
        let is_led = self.is_led();
        let consensus = &self.inner.board.consensus;
        let view = self.view();
        let answers = view.ask(&self.inner.desk.settings);
        rules::check_takeover(&view, &answers)?;
        // A busy leader may miss a question, and still send its heartbeats.
        if is_led {
            return Err(Refusal::Majority);
        }
        let lacking = consensus.known_commit().saturating_sub(view.last.1);
        let mut warning = rules::cost(&view, &answers, lacking);
        if !lacking_flags.is_empty() {
            let flags = lacking_flags.join(" and ");
            warning += &format!(" It runs without {flags}: add what the others had.");
        }
        Ok(Plan { warning, file: None, order: Order::Takeover { history: os::random_name() } })
    }

    /// Whether a leader with a majority is at work. Waits up to an election timeout to be sure.
    fn is_led(&self) -> bool {
        let timeout = self.inner.tick * TICKS_PER_ELECTION;
        let silence = || self.inner.board.consensus.leader_silent_for().unwrap_or(timeout);
        if self.is_leader() {
            return self.confirm_lead(timeout).is_ok();
        }
        std::thread::sleep(timeout.saturating_sub(silence()) + self.inner.tick);
        silence() < timeout
    }

    fn plan_rejoin(&self) -> Result<Plan, Refusal> {
        let Desk { settings, own, .. } = &self.inner.desk;
        let view = self.view();
        let (node, address) = rules::check_rejoin(&view, &view.ask(settings))?;
        self.check_admission(&address)?;
        let file = files::free_file(&settings.directory)?;
        let warning = format!(
            "Node {} joins the cluster of node {node} and gets its data. The data here is kept as \
             {}.",
            own.id,
            file.display()
        );
        let order = Order::Rejoin {
            id: own.id.clone(),
            incarnation: own.incarnation.clone(),
            cluster: view.membership.cluster,
            address,
            file: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        };
        Ok(Plan { warning, file: Some(file), order })
    }

    /// Makes a call that needs the permissions of a join, while this node still has its data.
    fn check_admission(&self, address: &str) -> Result<(), Refusal> {
        let Desk { settings, own, .. } = &self.inner.desk;
        let flags = &settings.cluster;
        let user = flags.join_as.as_ref().map(|join_as| (join_as.0)()).transpose();
        let user = user.map_err(Refusal::NotAdmitted)?;
        let way =
            Way { secret: flags.secret.as_ref(), tls: flags.tls.as_ref(), user: user.as_deref() };
        transport::call(address, "notify", &json!({ "member": own }), way, flags.connect_timeout)
            .map(drop)
            .map_err(|why| Refusal::NotAdmitted(why.to_string()))
    }

    /// Durably records the plan, and makes the process start again.
    pub(crate) fn order(&self, plan: &Plan) -> Result<(), Refusal> {
        let desk = &self.inner.desk;
        let process = desk.process.get().ok_or(Refusal::Embedded)?;
        let mut is_ordered = lock(&desk.is_ordered);
        if *is_ordered {
            return Err(Refusal::UnderWay);
        }
        plan.order.write(&desk.settings.directory)?;
        *is_ordered = true;
        log::warn!("by order: {} The node starts again for that", plan.warning);
        (process.restart)();
        Ok(())
    }

    /// Returns the progress of the order that this process has taken or carried out.
    pub(crate) fn order_progress(&self) -> Option<Progress> {
        let desk = &self.inner.desk;
        if *lock(&desk.is_ordered) {
            return Some(Progress::Running);
        }
        if let Err(why) = desk.process.get()?.outcome.as_ref()? {
            return Some(Progress::Failed(why.to_string()));
        }
        let is_member = self.view().listed().is_some_and(|own| !own.is_joining);
        let is_done = is_member && self.has_leader() && self.is_caught_up();
        Some(if is_done { Progress::Done } else { Progress::Running })
    }

    /// The name of the history that the last takeover began, if there was one.
    pub(crate) fn history_since_takeover(&self) -> Option<String> {
        let consensus = &self.inner.board.consensus;
        consensus.with_raft(|view| Some(view.membership.takeover.as_ref()?.history.clone()))
    }

    /// Says what happened and what to do, if another node has taken over without this one. Cheap.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.inner.board.successor.get().map(ToString::to_string)
    }

    fn view(&self) -> View {
        let board = &self.inner.board;
        let raft = board.consensus.raft();
        View {
            own: self.inner.desk.own.clone(),
            membership: raft.membership,
            last: (raft.last.term, raft.last.index),
            successor: board.successor.get().cloned(),
            told: lock(&self.inner.desk.told).clone(),
        }
    }
}

impl View {
    /// Asks every node that this one knows of, and returns the answers from its cluster.
    fn ask(&self, settings: &Settings) -> Vec<Info> {
        let nodes = self.membership.members.values().chain(self.membership.left_out());
        let addresses = nodes.map(|one| one.raft_address.as_str());
        let successor = self.successor.iter().map(|one| one.address.as_str());
        let named = self.told.iter().chain(&settings.cluster.join).map(String::as_str);
        let addresses = addresses.chain(successor).chain(named);
        let answers = survivors::ask_all_with(addresses, &self.news(), settings).into_iter();
        let is_other = |info: &Info| {
            info.cluster.as_ref() == Some(&self.membership.cluster)
                && info.member.node_id() != self.own.node_id()
        };
        answers.map(|(_, info)| info).filter(is_other).collect()
    }
}
