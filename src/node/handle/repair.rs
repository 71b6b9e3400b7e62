//! Starts scrubs and repairs, and reports their progress.
//!
//! A scrub checks the whole database for corruption. A repair replaces the database with the
//! leader's. Both run on the scrub thread, so the methods here only queue a task and optionally
//! wait for its result.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use crossbeam_channel::Sender;

use super::health::REMEDY_ALONE;
use super::raft::RaftStatus;
use crate::common::os::lock;
use crate::engine::query::readers::Readers;
use crate::node::messages::{NodeChannels, ScrubTask, TaskReply};
use crate::node::shared::SharedState;
use crate::node::status::{ScrubStatus, SharedScrub};

/// Starts scrubs and repairs, and reports their progress.
pub struct Repairs {
    shared: Arc<SharedState>,
    /// The queue of the scrub thread.
    tasks: Sender<ScrubTask>,
    readers: Arc<Readers>,
    raft: Arc<RaftStatus>,
    scrub: Mutex<SharedScrub>,
}

impl Repairs {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        raft: &Arc<RaftStatus>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            tasks: channels.tasks.clone(),
            readers: Arc::clone(readers),
            raft: Arc::clone(raft),
            scrub: Mutex::default(),
        }
    }

    /// Starts a scrub, and waits for it if `waits`. The findings are in [`Self::scrub_status`].
    pub fn scrub(&self, waits: bool) -> Result<(), String> {
        self.send_scrub_task(waits, ScrubTask::Scrub)
    }

    /// Replaces the database with the leader's, and waits for the result if `waits`. After an error
    /// the old database remains, unless the message says otherwise.
    pub fn repair(&self, waits: bool) -> Result<(), String> {
        if self.raft.cluster().members.len() < 2 {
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
        let mut state = lock(&self.scrub);
        self.tasks.try_send(task).map_err(busy)?;
        state.status.is_repairing |= is_repair;
        drop(state);
        if !waits {
            return Ok(());
        }
        result.recv().map_err(|_| "the node is stopping")?.map_err(|error| error.to_string())
    }

    /// Returns the status of scrubs and repairs.
    pub fn scrub_status(&self) -> ScrubStatus {
        let state = lock(&self.scrub);
        let next = state.due.map(|due| due.saturating_duration_since(Instant::now()));
        let damage = self.shared.damage();
        ScrubStatus { next, damage, ..state.status.clone() }
    }

    /// Returns how many damaged pages have been replaced with intact copies since startup.
    pub(crate) fn pages_healed(&self) -> u64 {
        self.readers.healer().healed()
    }

    /// Returns the page numbers of the damaged pages that no peer has supplied.
    pub(crate) fn unhealed_pages(&self) -> Vec<u32> {
        self.readers.unhealed().into_iter().map(|id| id.page).collect()
    }

    /// Sets whether the backups may still supply intact copies of the damaged pages. A rebuild
    /// waits while they may.
    pub(crate) fn expect_pages_from_backups(&self, is_expected: bool) {
        self.shared.rebuild.edit().awaits_backups = is_expected;
    }

    /// Locks the state that the scrub thread publishes.
    pub(in crate::node) fn state(&self) -> MutexGuard<'_, SharedScrub> {
        lock(&self.scrub)
    }
}
