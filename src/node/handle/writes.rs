//! Submits a client's write, and waits for its outcome on the caller's thread.
//!
//! A write is first checked against the node's state (a pending restore, a fault, low disk space),
//! and then goes to the writer thread as a `WriteRequest`. An entry that needs no SQL, such as a
//! load, goes to the consensus thread instead. A write that was refused for a temporary reason is
//! retried once.
//!
//! `Ok` means that the write is committed and applied on this node, even if its statements have
//! failed. `OutcomeUnknown` means that it may still be applied. After any other error, nothing was
//! written.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::Sender;

use super::disk::Disk;
use super::health::Health;
use super::killing;
use super::locks::Locks;
use crate::common::memory;
use crate::common::util::error_code::ErrorCode;
use crate::engine::running;
use crate::node::messages::{ConsensusEvent, NodeChannels, WriterMessage};
use crate::node::proposals::Proposal;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, Answer, AnswerReceiver, AnswerSender, ProposeError};
use crate::node::shared::SharedState;
use crate::node::undo_trimming::UndoTrimming;
use crate::node::write_request::{Patience, WriteKind, WriteRequest};
use crate::replication::command::Work;

/// How often a waiting caller checks whether its proposal has stalled or is killed.
pub(super) const STALL_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The number of callers waiting for a result.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// How many times a caller polls for its result before blocking, if it is the only one waiting.
/// Polling is faster than being woken. The caller yields the CPU between polls.
const POLLS_ALONE: u32 = 200;

/// Counts a caller in `WAITING` until dropped.
struct WaiterGuard {
    is_alone: bool,
}

impl WaiterGuard {
    fn begin() -> Self {
        Self { is_alone: WAITING.fetch_add(1, Ordering::Relaxed) == 0 }
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Submits a write and waits for its answer.
pub(crate) struct Writes {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    /// The queue of the consensus thread.
    events: Sender<ConsensusEvent>,
    health: Arc<Health>,
    disk: Arc<Disk>,
    locks: Arc<Locks>,
}

impl Writes {
    pub(super) fn new(
        channels: &NodeChannels,
        health: &Arc<Health>,
        disk: &Arc<Disk>,
        locks: &Arc<Locks>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            writer: channels.writer_queue.clone(),
            events: channels.events.clone(),
            health: Arc::clone(health),
            disk: Arc::clone(disk),
            locks: Arc::clone(locks),
        }
    }

    /// Runs, replicates and applies a write. Long statements do not time out. Returns
    /// `OutcomeUnknown` if a fault stalls the writer for longer than `wait_max`, and `NotReady` if
    /// the write is dropped from the queue because `patience` has ended.
    pub(crate) fn execute(
        &self,
        request: &RequestContext,
        kind: &WriteKind,
        wait_max: Duration,
        allowance: Allowance,
        patience: &Patience,
    ) -> Result<Answer, ProposeError> {
        self.health.check_ready()?;
        if allowance == Allowance::Reserve {
            self.disk.open_reserve_if_short()?;
        }
        let run =
            |kind: &WriteKind, allowance| self.run(request, kind, wait_max, allowance, patience);
        // SQL that writes only the table of locks changes the cluster state instead.
        if let Some(answer) = self.locks.write_if_locks(request, kind, patience, &run)? {
            return Ok(answer);
        }
        // The clone counts this write as in progress, so that a strong read waits for it.
        let _under_way = Arc::clone(&self.shared.writes);
        run(kind, allowance)
    }

    /// Like `execute`, for a caller that has checked the node's readiness itself.
    pub(super) fn run(
        &self,
        request: &RequestContext,
        kind: &WriteKind,
        wait_max: Duration,
        allowance: Allowance,
        patience: &Patience,
    ) -> Result<Answer, ProposeError> {
        self.submit(request, (matches!(kind, WriteKind::Script(..)), false), wait_max, &|| {
            if !self.shared.consensus.is_leading() {
                return Err(ProposeError::NotLeader);
            }
            let limits = (allowance, request.undo_use(), patience.clone());
            send_to_writer(&self.writer, &self.shared, kind.clone(), limits)
        })
    }

    /// Queues a script whose upload is not complete, without waiting for it. Returns `None` if it
    /// cannot run now, or if the writer could not interrupt it.
    pub(super) fn begin_script(
        &self,
        request: &RequestContext,
        script: WriteKind,
    ) -> Option<AnswerReceiver> {
        running::current()?;
        self.health.check_fault(false).and(self.health.check_not_rolled_back()).ok()?;
        let limits = (Allowance::Usual, request.undo_use(), Patience::default());
        send_to_writer(&self.writer, &self.shared, script, limits).ok()
    }

    /// Waits for the outcome of a script that is now complete. `begun` is the result of
    /// `begin_script`. If the writer has abandoned that run, the script runs from its start.
    pub(super) fn finish_script(
        &self,
        request: &RequestContext,
        script: &WriteKind,
        begun: Option<AnswerReceiver>,
        wait_max: Duration,
    ) -> Result<Answer, ProposeError> {
        let outcome = |begun| killing::record_answer(wait(&self.shared, request, &begun, wait_max));
        let is_final = |answer: &Result<Answer, ProposeError>| {
            !matches!(answer, Err(ProposeError::NotLeader | ProposeError::Transferring))
                && !is_memory_busy(answer)
        };
        begun.map(outcome).filter(is_final).unwrap_or_else(|| {
            self.run(request, script, wait_max, Allowance::Usual, &Patience::default())
        })
    }

    /// Proposes the entry that `build` makes of `work`, which needs no SQL, and waits for its
    /// outcome.
    pub(super) fn propose(
        &self,
        request: &RequestContext,
        work: &Work,
        wait_max: Duration,
        build: &dyn Fn(Work, AnswerSender) -> Proposal,
    ) -> Result<Answer, ProposeError> {
        let replaces = matches!(work, Work::Load { only_if_empty: false, .. });
        self.submit(request, (matches!(work, Work::Load { .. }), replaces), wait_max, &|| {
            killing::begin_commit()?;
            let (reply, answer) = oneshot::channel();
            let event = ConsensusEvent::Propose(build(work.clone(), reply));
            self.events.send(event).map(|()| answer).map_err(|_| ProposeError::Stopped)
        })
    }

    /// Calls `send` and waits for the outcome. Retries once if the write was refused for lack of
    /// memory that other requests held, during a leadership transfer, or because of a lost page.
    fn submit(
        &self,
        request: &RequestContext,
        (is_upload, replaces): (bool, bool),
        wait_max: Duration,
        send: &dyn Fn() -> Result<AnswerReceiver, ProposeError>,
    ) -> Result<Answer, ProposeError> {
        let pass_gate = || self.shared.request_gate.enter(request.admission());
        // An upload already holds a request permit.
        let _permit = (!is_upload).then(pass_gate);
        // A load that replaces the database is allowed despite damage, because it does not read it.
        self.health.check_fault(replaces)?;
        let attempt = || killing::record_answer(wait(&self.shared, request, &send()?, wait_max));
        let first = attempt();
        match &first {
            _ if is_memory_busy(&first) => memory::lend_to_writer(attempt).unwrap_or(first),
            Err(ProposeError::Transferring) => {
                // The gate opens when the transfer has ended.
                drop(pass_gate());
                attempt()
            }
            Err(
                ProposeError::Refused(_)
                | ProposeError::RefusedBecause(..)
                | ProposeError::NotReady(_),
            ) if !is_upload && self.health.await_rebuild(wait_max) => attempt(),
            _ => first,
        }
    }
}

/// Puts a write into the writer thread's queue, unless the node cannot accept more writes.
pub(in crate::node) fn send_to_writer(
    writer: &Sender<WriterMessage>,
    shared: &SharedState,
    kind: WriteKind,
    (allowance, undo_use, patience): (Allowance, UndoTrimming, Patience),
) -> Result<AnswerReceiver, ProposeError> {
    let (write, answer) = WriteRequest::admit(kind, allowance, shared)?;
    let mut write = WriteRequest { undo_use, patience, ..write };
    if !matches!(write.kind, WriteKind::State(_)) {
        write.make_killable();
    }
    writer.send(WriterMessage::Run(write)).map(|()| answer).map_err(|_| ProposeError::Stopped)
}

/// Whether the write failed for lack of memory that other requests held.
pub(super) fn is_memory_busy(answer: &Result<Answer, ProposeError>) -> bool {
    matches!(answer, Err(ProposeError::RefusedBecause(ErrorCode::MemoryBusy, _)))
}

/// Waits for the outcome of a submitted write. `wait_max` limits only the time for which a fault
/// stalls the writer, so a long statement does not time out.
pub(super) fn wait(
    shared: &SharedState,
    request: &RequestContext,
    answer: &AnswerReceiver,
    wait_max: Duration,
) -> Result<Answer, ProposeError> {
    let record = |answer: &Answer| request.record_write(shared, answer);
    let _counted = shared.request_gate.count_write();
    let waiting = WaiterGuard::begin();
    // Poll only on a single node. A round trip to other nodes takes too long, and the threads that
    // talk to them need the CPU.
    if waiting.is_alone && !shared.consensus.replication.get().has_others {
        for _ in 0..POLLS_ALONE {
            if let Ok(result) = answer.try_recv() {
                return result.inspect(record);
            }
            std::thread::yield_now();
        }
    }
    let mut waited = Duration::ZERO;
    loop {
        match answer.recv_timeout(STALL_CHECK_EVERY) {
            Ok(result) => return result.inspect(record),
            Err(oneshot::RecvTimeoutError::Disconnected) => return Err(stopped_meanwhile()),
            Err(oneshot::RecvTimeoutError::Timeout) => {}
        }
        killing::check_waiting()?;
        // The writer thread normally notifies the callers of a former leader, but it may be blocked
        // by the hanging disk.
        if !shared.consensus.is_leading()
            && let Some(hang) = shared.writer.disk_hang()
        {
            let text = format!("{hang}, and this node no longer leads; the outcome is unknown");
            return Err(ProposeError::OutcomeUnknown(text));
        }
        match shared.writer.fault.get() {
            None => waited = Duration::ZERO,
            Some(fault) => {
                waited += STALL_CHECK_EVERY;
                if waited >= wait_max {
                    let text = format!(
                        "it is in the log, but this node cannot apply it now and will try again: {fault}"
                    );
                    return Err(ProposeError::OutcomeUnknown(text));
                }
            }
        }
    }
}

fn stopped_meanwhile() -> ProposeError {
    let text = "the node stopped before this was answered; the outcome is unknown, and it may \
        still be applied";
    ProposeError::OutcomeUnknown(text.to_owned())
}
