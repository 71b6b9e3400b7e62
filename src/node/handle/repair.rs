//! Starts scrubs and repairs, and reports corruption with advice for the operator.
//!
//! A scrub checks the whole database for corruption. A repair replaces the database with the
//! leader's. Both run on the scrub thread, so the methods here only queue a task and optionally
//! wait for its result.

use std::time::Instant;

use super::Handle;
use crate::common::os::lock;
use crate::node::messages::{ScrubTask, TaskReply};
use crate::node::status::ScrubStatus;

/// Advice for the operator of a single node.
const REMEDY_ALONE: &str = "no other node has its data: `quorlite repair --from BACKUP` restores the \
     damaged pages and keeps all writes; if they hold no rows, the node heals itself; if it \
     cannot, and no backup has them, stop the node and save the other rows with quorlited rescue; \
     then start it, and restore a backup or that file with quorlite restore";

/// Advice for a single node when no page checksum identifies the damaged page.
const REMEDY_UNVERIFIED: &str = "no other node has its data: stop the node and save its rows with \
     quorlited rescue; then start it, and restore a backup or that file with quorlite restore";

/// Advice for a single node when the damaged page is in the WAL.
const REMEDY_WAL: &str = "restart the node, which rebuilds its WAL from the log";

/// Advice for the operator of a cluster.
const REMEDY_WITH_OTHERS: &str = "it repairs itself once it knows that the others are right; POST \
     /repair to this node, or quorlite repair, fetches the leader's database in any case; if all \
     nodes are damaged, `quorlite repair --from BACKUP` restores the pages";

impl Handle {
    /// Starts a scrub, and waits for it if `waits`. The findings are in [`Self::scrub_status`].
    pub fn scrub(&self, waits: bool) -> Result<(), String> {
        self.send_scrub_task(waits, ScrubTask::Scrub)
    }

    /// Replaces the database with the leader's, and waits for the result if `waits`. After an error
    /// the old database remains, unless the message says otherwise.
    pub fn repair(&self, waits: bool) -> Result<(), String> {
        if self.cluster().members.len() < 2 {
            let remedy = REMEDY_ALONE;
            return Err(format!(
                "this is a single node, so it cannot be repaired from others; {remedy}"
            ));
        }
        // This sets `is_repairing` before it returns, so that a polling client cannot conclude that
        // the repair is done before it has begun.
        self.send_scrub_task(waits, ScrubTask::Repair)
    }

    fn send_scrub_task<E: ToString>(
        &self,
        waits: bool,
        task: fn(Option<TaskReply<E>>) -> ScrubTask,
    ) -> Result<(), String> {
        let (reply, result) = oneshot::channel();
        let task = task(waits.then_some(reply));
        let busy = |_| "too many scrubs or repairs are queued; try again later".to_owned();
        let is_repair = matches!(task, ScrubTask::Repair(_));
        // The lock keeps a quick repair from clearing the flag before it is set.
        let mut state = lock(&self.inner.scrub);
        self.inner.tasks.try_send(task).map_err(busy)?;
        state.status.is_repairing |= is_repair;
        drop(state);
        if !waits {
            return Ok(());
        }
        result.recv().map_err(|_| "the node is stopping")?.map_err(|error| error.to_string())
    }

    /// Returns the status of scrubs and repairs.
    pub fn scrub_status(&self) -> ScrubStatus {
        let state = lock(&self.inner.scrub);
        let next = state.due.map(|due| due.saturating_duration_since(Instant::now()));
        let damage = self.inner.shared.damage();
        ScrubStatus { next, damage, ..state.status.clone() }
    }

    /// Returns how many damaged pages have been replaced with intact copies since startup.
    pub(crate) fn pages_healed(&self) -> u64 {
        self.inner.readers.healer().healed()
    }

    /// Returns the page numbers of the damaged pages that no peer has supplied.
    pub(crate) fn unhealed_pages(&self) -> Vec<u32> {
        self.inner.readers.unhealed().into_iter().map(|id| id.page).collect()
    }

    /// Describes any known damage to the database and how to fix it.
    pub fn damage(&self) -> Option<String> {
        let damage = self.inner.shared.damage()?;
        let readers = &self.inner.readers;
        let remedy = if self.cluster().members.len() > 1 {
            REMEDY_WITH_OTHERS
        } else if readers.has_unlocated_damage() {
            REMEDY_UNVERIFIED
        } else if readers.has_bad_frame() {
            REMEDY_WAL
        } else {
            REMEDY_ALONE
        };
        Some(format!("the database of this node is damaged ({damage}); {remedy}"))
    }
}
