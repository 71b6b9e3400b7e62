//! The scrub thread's interface: its tasks, settings and status.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};

use super::compare::Comparison;
use crate::db::scrub::Finding;
use crate::node::handle::Handle;
use crate::node::messages::{Task, TaskReply};
use crate::node::settings::ScrubSettings;
use crate::os::lock;

/// Capacity of the task queue. Further tasks are refused.
pub(in crate::node) const TASKS_MAX: usize = 16;

/// Advice for the operator of a single node.
const REMEDY_ALONE: &str = "nobody else has its data: quorlite repair --from BACKUP puts back the \
     damaged pages and keeps all writes; if no backup has them, stop the node and keep a copy of its \
     data directory (quorlited rescue or sqlite3's .recover may save what a backup lacks), then \
     restore a backup with quorlite restore";

/// The same if no checksum names the page.
const REMEDY_UNPROVEN: &str = "nobody else has its data: stop the node and keep a copy of its data \
     directory (sqlite3's .recover may save what a backup lacks), then restore a backup with \
     quorlite restore";

/// The same for a page in the WAL.
const REMEDY_WAL: &str = "restart the node, which builds its WAL anew from the log";

/// Advice for the operator of a cluster.
const REMEDY_WITH_OTHERS: &str = "it repairs itself once it knows that the others are right; \
     POST /repair to this node, or quorlite repair, takes the leader's database in any case; if \
     all nodes are damaged, quorlite repair --from BACKUP brings the pages";

/// The status of scrubs and repairs.
#[derive(Clone, Debug, Default)]
pub struct ScrubStatus {
    /// Pages read and total pages of the running scrub.
    pub running: Option<(u64, u64)>,
    /// Whether the database is being replaced with the leader's.
    pub is_repairing: bool,
    /// Why the last repair failed, if it did.
    pub repair_failure: Option<String>,
    /// Scrubs finished since the start.
    pub finished: u64,
    /// The report of the last finished scrub.
    pub last: Option<ScrubReport>,
    /// Why the last scrub did not finish, if it failed.
    pub failure: Option<String>,
    /// Any known damage to the database.
    pub damage: Option<String>,
    /// Time until the next scrub, if one is scheduled.
    pub next: Option<Duration>,
    /// The schedule and rate limit.
    pub settings: ScrubSettings,
}

/// The result of one scrub.
#[derive(Clone, Debug)]
pub struct ScrubReport {
    /// The end time, since the Unix epoch.
    pub ended: Duration,
    /// How long it took.
    pub took: Duration,
    /// Pages read.
    pub pages: u64,
    /// Bytes read.
    pub bytes: u64,
    /// The problems found.
    pub findings: Vec<Finding>,
    /// Tables that SQLite did not check, with the reason.
    pub skipped: Vec<(String, String)>,
    /// The result of the comparison with the other nodes.
    pub comparison: Comparison,
}

/// The scrub thread's task queue and published state.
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
    /// Starts a scrub, and waits for it if `waits`. The findings are in [`Self::scrub_status`].
    pub fn scrub(&self, waits: bool) -> Result<(), String> {
        self.tell_scrub(waits, Task::Scrub)
    }

    /// Replaces the database with the leader's, and waits for that if `waits`. After an error the
    /// old database remains, unless the message says otherwise.
    pub fn repair(&self, waits: bool) -> Result<(), String> {
        if self.cluster().members.len() < 2 {
            let why = REMEDY_ALONE;
            return Err(format!("this node is alone and cannot be repaired from others; {why}"));
        }
        self.note_repair();
        self.tell_scrub(waits, Task::Repair)
    }

    /// Marks the repair as running at once, so that a polling client does not think it is done.
    fn note_repair(&self) {
        lock(&self.inner.scrub.state).status.is_repairing = true;
    }

    fn tell_scrub<E: ToString>(
        &self,
        waits: bool,
        task: fn(Option<TaskReply<E>>) -> Task,
    ) -> Result<(), String> {
        let (reply, result) = bounded(1);
        let task = task(waits.then_some(reply));
        let busy = |_| "too many scrubs or repairs are queued; try again later".to_owned();
        self.inner.scrub.tasks.try_send(task).map_err(busy)?;
        if !waits {
            return Ok(());
        }
        result.recv().map_err(|_| "the node is stopping")?.map_err(|error| error.to_string())
    }

    /// Returns the status of scrubs and repairs.
    pub fn scrub_status(&self) -> ScrubStatus {
        let state = lock(&self.inner.scrub.state);
        let next = state.due.map(|due| due.saturating_duration_since(Instant::now()));
        let damage = self.inner.board.damage();
        ScrubStatus { next, damage, ..state.status.clone() }
    }

    /// The damaged pages that were replaced with good ones since the start.
    pub(crate) fn pages_healed(&self) -> u64 {
        self.inner.readers.healer().healed()
    }

    /// The numbers of the damaged pages that no peer has supplied.
    pub(crate) fn unhealed_pages(&self) -> Vec<u32> {
        self.inner.readers.unhealed().into_iter().map(|id| id.page).collect()
    }

    /// Heals a page with these bytes from `origin`, if they have its checksum.
    pub(crate) fn offer_page(&self, page: u32, bytes: &[u8], origin: &str) -> bool {
        self.inner.readers.offer_page(page, bytes, origin)
    }

    /// Describes any known damage to the database and how to fix it.
    pub fn damage(&self) -> Option<String> {
        let damage = self.inner.board.damage()?;
        let remedy = match &self.inner.readers {
            _ if self.cluster().members.len() > 1 => REMEDY_WITH_OTHERS,
            readers if readers.is_unproven() => REMEDY_UNPROVEN,
            readers if readers.has_bad_frame() => REMEDY_WAL,
            _ => REMEDY_ALONE,
        };
        Some(format!("the database of this node is damaged ({damage}); {remedy}"))
    }
}
