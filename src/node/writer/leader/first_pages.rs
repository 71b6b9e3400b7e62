//! Starts page replication, which a leader must do before it runs the first write.
//!
//! All nodes must have identical pages at that point, so the leader proposes an entry with the
//! checksum of its own pages. Nodes whose checksum differs receive the leader's database.
//!
//! A new cluster starts from an empty database. A cluster that release 0.1.0 has written has data
//! already, and any of its nodes may be missing rows without having detected it. Its leader must
//! not replace the other databases, or accept a write, until its own matches that of a majority.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::proposer::Proposer;
use crate::engine::run::fault::Fault;
use crate::node::clocks::is_due;
use crate::node::messages::ScrubTask;
use crate::node::requests::ProposeError;
use crate::node::shared::SharedState;
use crate::node::writer::store::Store;
use crate::replication::command::Work;

/// Interval between comparisons of the nodes' data.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

const NOT_COMPARED: &str = "nothing was written: after an upgrade from release 0.1.0, the leader \
    must first find its data on a majority of the nodes. Start all nodes and try again. If \
    `quorlite scrub` finds no majority, restore the backup of the node that has the right data";

/// Proposes the entry that starts page replication, once that is safe.
pub(super) struct PageStart {
    /// When a comparison was last requested.
    compared_at: Option<Instant>,
    /// The queue of the scrub thread, which compares the data.
    tasks: Sender<ScrubTask>,
    shared: Arc<SharedState>,
}

impl PageStart {
    pub(super) fn new(tasks: Sender<ScrubTask>, shared: Arc<SharedState>) -> Self {
        Self { compared_at: None, tasks, shared }
    }

    /// Proposes the entry if it is needed and safe. The queued requests wait until it is applied.
    pub(super) fn propose_if_due(
        &mut self,
        store: &mut Store,
        proposer: &mut Proposer,
    ) -> Result<(), Fault> {
        let changed = store.machine().applied_state().changed.index;
        let (has_data, has_requests) = (changed > 0, !store.queue().waiting().is_empty());
        if !(proposer.can_propose(store) && (has_data || has_requests)) {
            return Ok(());
        }
        let has_peers = self.shared.consensus.with_raft(|view| view.membership.members.len() > 1);
        if has_data && has_peers && !self.shared.matches_majority() {
            if is_due(&mut self.compared_at, COMPARE_EVERY) {
                self.tasks.try_send(ScrubTask::Compare).ok();
            }
            for request in store.queue_mut().take(usize::MAX) {
                request.refuse(&self.shared, ProposeError::NotReady(NOT_COMPARED.to_owned()));
            }
            return Ok(());
        }
        let pages = store.change(|machine, _| machine.sum_pages())?;
        proposer.propose_work(Work::Begin { changed, pages }, Vec::new());
        Ok(())
    }
}
