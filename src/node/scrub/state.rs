//! What others see of the thread that scrubs, and by what they tell it something.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};

use super::compare::Comparison;
use super::damage;
use crate::db::scrub::Finding;
use crate::node::handle::Handle;
use crate::node::messages::{Task, TaskReply};
use crate::node::settings::ScrubSettings;
use crate::os::lock;

/// Orders that may wait; further ones are refused.
pub(in crate::node) const TASKS_MAX: usize = 16;

/// What is known of scrubs.
#[derive(Clone, Debug, Default)]
pub struct ScrubStatus {
    /// Pages read, and pages in all, of the one that is running.
    pub running: Option<(u64, u64)>,
    /// Whether the database is being exchanged for the leader's.
    pub is_repairing: bool,
    /// Why the last repair failed, if it did.
    pub repair_failure: Option<String>,
    /// Scrubs finished since the start.
    pub finished: u64,
    /// The last of them.
    pub last: Option<ScrubReport>,
    /// Why the last attempt was not finished, if it was not.
    pub failure: Option<String>,
    /// What is wrong with the database, as far as is known.
    pub damage: Option<String>,
    /// Time until the next one; `None`: never.
    pub next: Option<Duration>,
    /// When, and how fast.
    pub settings: ScrubSettings,
}

/// What one scrub has found.
#[derive(Clone, Debug)]
pub struct ScrubReport {
    /// When it ended, since 1970.
    pub ended: Duration,
    /// How long it took.
    pub took: Duration,
    /// Pages read.
    pub pages: u64,
    /// Bytes read.
    pub bytes: u64,
    /// What is wrong.
    pub findings: Vec<Finding>,
    /// Tables that SQLite has not looked at, and why.
    pub skipped: Vec<(String, String)>,
    /// The other nodes.
    pub comparison: Comparison,
}

/// What others see of the thread, and by what they tell it something.
pub(in crate::node) struct ScrubHandle {
    pub(in crate::node) tasks: Sender<Task>,
    pub(in crate::node) state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(in crate::node) struct State {
    pub(super) status: ScrubStatus,
    pub(super) due: Option<Instant>,
}

impl Handle {
    /// Reads the whole database and compares it, beginning now. With `waits` it returns when that
    /// is done.
    ///
    /// # Errors
    /// A sentence. What was found is in [`Self::scrub_status`].
    pub fn scrub(&self, waits: bool) -> Result<(), String> {
        self.tell_scrub(waits, Task::Scrub)
    }

    /// Exchanges the database for the leader's. With `waits` it returns when that is done.
    ///
    /// # Errors
    /// A sentence; the database is then the old one.
    pub fn repair(&self, waits: bool) -> Result<(), String> {
        if self.cluster().members.len() < 2 {
            let why = damage::REMEDY_ALONE;
            return Err(format!("this node is alone and cannot be repaired from others; {why}"));
        }
        self.note_repair();
        self.tell_scrub(waits, Task::Repair)
    }

    /// Says at once that it is under way, so that whoever looks does not take it for done.
    fn note_repair(&self) {
        lock(&self.inner.scrub.state).status.is_repairing = true;
    }

    fn tell_scrub(&self, waits: bool, task: fn(Option<TaskReply>) -> Task) -> Result<(), String> {
        let (reply, result) = bounded(1);
        let task = task(waits.then_some(reply));
        let busy = |_| "too many wait for a scrub or a repair already".to_owned();
        self.inner.scrub.tasks.try_send(task).map_err(busy)?;
        if !waits {
            return Ok(());
        }
        result.recv().unwrap_or_else(|_| Err("the node is stopping".to_owned()))
    }

    /// What is known of scrubs.
    pub fn scrub_status(&self) -> ScrubStatus {
        let state = lock(&self.inner.scrub.state);
        let next = state.due.map(|due| due.saturating_duration_since(Instant::now()));
        let damage = self.inner.board.damage();
        ScrubStatus { next, damage, ..state.status.clone() }
    }

    /// What is wrong with the database, and what to do; `None` as far as anybody knows.
    pub fn damage(&self) -> Option<String> {
        let damage = self.inner.board.damage()?;
        let remedy = if self.cluster().members.len() > 1 {
            damage::REMEDY_WITH_OTHERS
        } else {
            damage::REMEDY_ALONE
        };
        Some(format!("the database of this node is damaged ({damage}); {remedy}"))
    }
}
