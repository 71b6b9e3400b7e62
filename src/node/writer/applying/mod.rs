//! Applies committed entries to the database in order, and acknowledges them.
//!
//! An entry reaches this module only after a majority has synced it, including this node. Its
//! callers get their responses once it is applied and published, so a read that follows sees it.
//! The outcomes in a response were fixed when the leader ran the SQL, and nothing runs again here.
//! The entry holds whatever its requests have kept, even if some of their statements failed.
//!
//! An entry that fails for a local reason, such as a full disk, must not fail its requests, because
//! all nodes must reach the same result. The writer reports the fault and retries, unless a later
//! entry replaces the whole database anyway.
//!
//! This file has the loop. `effects` applies each kind of entry, and `replacing` replaces the whole
//! database instead of applying entries.

mod differences;
mod effects;
mod named_settings;
mod replacing;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::effects::AppliedRun;
pub(super) use self::effects::EntryEffects;
use super::snapshots::FutureSnapshots;
use super::space::{UndoBudget, UndoStart};
use super::store::Store;
use super::upkeep::Upkeep;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::Outcome;
use crate::node::messages::{ApplyHold, SnapshotAt};
use crate::node::proposals::{AnswerQueue, ExecutedBatch, NewEntry, PendingReply, ReplyTo};
use crate::node::requests::Answer;
use crate::node::shared::SharedState;
use crate::replication::command::Work;
use crate::replication::raft::Index;

/// Entries that are applied as one transaction. Trades its cost against the first entry's latency.
const ENTRIES_PER_TRANSACTION: usize = 512;

/// Minimum time between two transactions on a follower. A transaction after each append would delay
/// the acknowledgement that the leader waits for. As a result, reads at level `none` can be this
/// much staler.
const FOLLOWER_APPLIES_EVERY: Duration = Duration::from_millis(5);

const RETRY_AFTER: Duration = Duration::from_millis(500);

const LOAD_STALLED: &str = "the disk became full after the load was committed. This node keeps its \
    old database until you free some space, and then completes the load by itself";

/// Advances the database through the committed entries, and responds to their callers.
pub(super) struct EntryApplier {
    effects: EntryEffects,
    undo_budget: UndoBudget,
    answers: AnswerQueue,
    snapshots: FutureSnapshots,
    /// When to retry an entry that failed to apply.
    retry_at: Option<Instant>,
    /// Set while a repair waits for the leader's database.
    hold: Option<ApplyHold>,
    shared: Arc<SharedState>,
}

impl EntryApplier {
    pub(super) fn new(
        effects: EntryEffects,
        undo_budget: UndoBudget,
        shared: Arc<SharedState>,
    ) -> Self {
        let (answers, snapshots) = (AnswerQueue::start(), FutureSnapshots::default());
        Self { effects, undo_budget, answers, snapshots, retry_at: None, hold: None, shared }
    }

    /// Whether a fault or a repair keeps entries from being applied.
    pub(super) fn is_stalled(&self) -> bool {
        self.hold.is_some() || self.retry_at.is_some()
    }

    /// Whether committed entries are ready to be applied. Entries can become committed while a
    /// statement runs.
    pub(super) fn can_apply(&self, store: &Store) -> bool {
        !self.is_stalled() && store.saver().commit() > store.machine().applied().index
    }

    /// Returns how much longer committed entries may wait, so that later ones can share their
    /// transaction.
    pub(super) fn delay(&self, store: &Store) -> Duration {
        if self.shared.consensus.is_leading() || store.inbox().has_database_messages() {
            return Duration::ZERO;
        }
        FOLLOWER_APPLIES_EVERY.saturating_sub(os::since(store.applied_at()))
    }

    /// Returns the time until a failed entry is retried.
    pub(super) fn until_retry(&self) -> Duration {
        self.retry_at.map_or(Duration::MAX, |at| at.saturating_duration_since(os::now()))
    }

    /// Serves the requests for a snapshot whose entry or deadline has been reached, after adding
    /// `request` to them.
    pub(super) fn serve_snapshots(&mut self, store: &mut Store, request: Option<SnapshotAt>) {
        if let Some(request) = request {
            self.snapshots.add(request);
        }
        store.change(|machine, _| self.snapshots.serve_due(machine));
    }

    /// Applies committed entries until none is left or one fails.
    pub(super) fn apply_committed(&mut self, store: &mut Store, upkeep: &mut Upkeep) {
        self.effects.reset();
        if self.is_paused(store) || self.retry_at.is_some_and(|at| os::now() < at) {
            return;
        }
        let mut entries_max = if self.retry_at.is_some() { 1 } else { ENTRIES_PER_TRANSACTION };
        loop {
            let (commit, applied) = (store.saver().commit(), store.machine().applied().index);
            if applied >= commit {
                return;
            }
            if applied < self.shared.writer.replay_end() {
                // Save votes and appends during the startup replay, because an election must not
                // wait for all of it.
                store.save_meanwhile();
            }
            self.serve_snapshots(store, None);
            let count_max = entries_max.min(self.snapshots.entries_before_next(applied));
            match self.apply_next(store, upkeep, count_max) {
                Ok(()) => self.clear_fault(store),
                // Retry one by one, so that a failing entry does not block earlier ones.
                Err(fault)
                    if entries_max > 1
                        && !fault.needs_restart
                        && store.machine().applied().index + 1 < commit =>
                {
                    entries_max = 1;
                }
                Err(fault) if self.is_permanent(&fault) => match self.skip_to_load(store) {
                    Ok(true) => self.clear_fault(store),
                    Ok(false) => return self.stall(store, upkeep, &fault),
                    Err(other) => return self.stall(store, upkeep, &other),
                },
                Err(fault) => return self.stall(store, upkeep, &fault),
            }
        }
    }

    /// Applies as many of the next entries as fit into one transaction, and acknowledges them.
    fn apply_next(
        &mut self,
        store: &mut Store,
        upkeep: &mut Upkeep,
        entries_max: usize,
    ) -> Result<(), Fault> {
        let next = store.machine().applied().index + 1;
        // Take the entries out of the saver, because it may save more while they are applied.
        let mut run = store.saver_mut().take_run(next, entries_max);
        let start = UndoStart::from(store.machine().applied_state());
        store.begin_applying(upkeep.space().held_bytes());
        upkeep.space().begin_work();
        let result = self.effects.apply(store, upkeep, &run);
        self.undo_budget.enforce(store, upkeep.space(), start);
        let spent = os::since(store.applied_at());
        store.thresholds_mut().add_apply_time(spent);
        stats::set_duration(Stat::ApplyDuration, spent);
        let result = result.map(|done| self.acknowledge(store, done, &mut run));
        store.saver_mut().return_run(run);
        result
    }

    /// Publishes the new applied state, removes the applied entries from `run`, and responds to
    /// their callers. Requests that ran against an outdated database are queued again instead.
    fn acknowledge(&self, store: &mut Store, done: AppliedRun, run: &mut VecDeque<NewEntry>) {
        store.publish_applied(done.stamp);
        let count = done.outcomes.len();
        for (outcomes, mut new) in done.outcomes.into_iter().zip(run.drain(..count)) {
            let must_rerun = |waiting: &mut PendingReply| {
                matches!(&waiting.reply, ReplyTo::Each(batch) if batch.is_outdated)
                    && !planted(InjectedBug::AcknowledgesVoidEntry)
            };
            let rerun = new.waiting.take_if(must_rerun);
            self.answer(new, outcomes);
            if let Some(PendingReply { reply: ReplyTo::Each(batch), .. }) = rerun {
                self.run_again(store, batch);
            }
        }
    }

    /// Responds to the callers of an applied entry.
    fn answer(&self, new: NewEntry, outcomes: Vec<Outcome>) {
        new.end_in_flight(&self.shared);
        if let Some(waiting) = new.waiting {
            let answer = Answer { index: new.entry.id.index, outcomes };
            self.answers.send(waiting, answer, new.entry.body.len());
        }
    }

    /// Requeues requests whose draft was outdated.
    fn run_again(&self, store: &mut Store, batch: ExecutedBatch) {
        store.discard_draft();
        let requests: Vec<_> = batch.ran.into_iter().map(|ran| ran.request).collect();
        requests.iter().for_each(|request| request.begin_flight(&self.shared));
        store.queue_mut().put_back(requests);
    }

    /// Whether the node can get past this fault only by replacing its database.
    fn is_permanent(&self, fault: &Fault) -> bool {
        // If this is a retry, the first failure has already freed all the space that can be freed.
        let is_too_large = fault.kind == FaultKind::DiskFull && self.retry_at.is_some();
        fault.kind == FaultKind::Damaged || (is_too_large && !self.shared.consensus.is_leading())
    }

    /// Publishes a fault that prevents applying the next entry, and schedules a retry.
    fn stall(&mut self, store: &mut Store, upkeep: &mut Upkeep, fault: &Fault) {
        let is_retry = self.retry_at.replace(os::now() + RETRY_AFTER).is_some();
        if fault.kind == FaultKind::Stopped && self.shared.is_stopping() {
            if !is_retry {
                log::info!("stopped amid an entry; the next start applies it from its beginning");
            }
            return;
        }
        store.exit_if_fatal(fault);
        let next = store.machine().applied().index + 1;
        if !is_retry {
            log::error!("entry {next} cannot be applied: {fault}; trying again until it can");
        }
        self.shared.writer.fault.set(Some(fault.clone()));
        if fault.kind == FaultKind::DiskFull
            && !upkeep.space().after_failed_entry(store, is_retry)
            && is_retry
        {
            report_stalled_load(store, next);
        }
    }

    /// Clears the fault after an entry was applied successfully.
    fn clear_fault(&mut self, store: &mut Store) {
        store.note_success();
        if self.retry_at.take().is_some() {
            log::info!("applying resumes at entry {}", store.machine().applied().index);
            self.shared.writer.fault.set(None);
        }
    }
}

/// If entry `next` is a load, tells its caller that no more space can be freed. The entry is
/// committed, so it cannot be withdrawn.
fn report_stalled_load(store: &mut Store, next: Index) {
    let is_load = |waiting: &PendingReply| matches!(waiting.command.work, Work::Load { .. });
    if let Some(new) = store.saver_mut().unapplied(next)
        && new.waiting.as_ref().is_some_and(is_load)
    {
        new.stop_waiting(LOAD_STALLED);
    }
}
