//! Submits a client's write, and waits for its outcome on the caller's thread.
//!
//! A write is first checked against the node's state (a pending restore, a fault, low disk space).
//! SQL then goes to the writer thread, and anything else to the consensus thread. A write that was
//! refused for a temporary reason is retried once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::Sender;

use super::disk::Disk;
use super::health::Health;
use super::killing;
use super::locks::{Locks, StoredLocks};
use crate::common::memory;
use crate::common::util::error_code::ErrorCode;
use crate::engine::locks::is_lock_request;
use crate::node::loads::StagedBody;
use crate::node::messages::{ConsensusEvent, NodeChannels, WriterMessage};
use crate::node::proposals::{Proposal, WriteOptions, WriterRequest};
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, Answer, AnswerReceiver, ProposeError};
use crate::node::shared::SharedState;
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::{Batch, Command, Work, parse_statements};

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

    /// Replicates and applies `batch`. `payload` is the request as a JSON array of statements,
    /// which the log keeps for inspection. Long statements do not time out. Returns
    /// `OutcomeUnknown` if a fault stalls the writer for longer than `wait_max`, and `NotReady` if
    /// the write is dropped from the queue because of `options`, such as its deadline.
    pub(crate) fn execute(
        &self,
        request: &RequestContext,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
        allowance: Allowance,
        options: &WriteOptions,
    ) -> Result<Answer, ProposeError> {
        self.health.check_ready()?;
        if allowance == Allowance::Reserve {
            self.disk.open_reserve_if_short()?;
        }
        if options.key.is_none()
            && is_lock_request(&batch)
            && let stored = self.locks.stored()?
            && stored != StoredLocks::UserDefined
        {
            let propose = |batch, payload: &[u8], allowance, options: &WriteOptions| {
                self.propose(
                    request,
                    Work::Batch(batch),
                    payload,
                    wait_max,
                    (allowance, None, options),
                )
            };
            return self.locks.write(request, batch, payload, options, stored, &propose);
        }
        // The clone counts this write as in progress, so that a strong read waits for it.
        let _under_way = Arc::clone(&self.shared.writes);
        self.propose(request, Work::Batch(batch), payload, wait_max, (allowance, None, options))
    }

    /// Proposes `work` and waits for its outcome. The entry keeps `staged` alive even if the caller
    /// stops waiting.
    pub(super) fn propose(
        &self,
        request: &RequestContext,
        work: Work,
        payload: &[u8],
        wait_max: Duration,
        (allowance, staged, options): (Allowance, Option<&Arc<StagedBody>>, &WriteOptions),
    ) -> Result<Answer, ProposeError> {
        // A staged file belongs to a load, which already holds a request permit.
        let _permit = staged.is_none().then(|| self.shared.request_gate.enter(request.admission()));
        // Loading a file is allowed on a damaged database, because it replaces the database without
        // reading it.
        let replaces = matches!(work, Work::Load { only_if_empty: false, .. });
        self.health.check_fault(replaces)?;
        let await_remedy = |error: &ProposeError| match error {
            ProposeError::Transferring => {
                // The gate opens when the transfer has ended.
                drop(self.shared.request_gate.enter(request.admission()));
                true
            }
            ProposeError::Refused(_)
            | ProposeError::RefusedBecause(..)
            | ProposeError::NotReady(_) => staged.is_none() && self.health.await_rebuild(wait_max),
            _ => false,
        };
        with_retry(work, payload, &await_remedy, |work| {
            let ((reply, answer), staged) = (oneshot::channel(), staged.map(Arc::clone));
            let mut proposal =
                Proposal { staged, ..Proposal::new(work, payload, reply, allowance) };
            if let (Work::Load { .. }, Some(sender)) =
                (&proposal.command.work, &options.upload_sender)
            {
                Command::set_load_sender(&mut proposal.body, sender);
            }
            self.submit(proposal, options.clone(), request.undo_use())?;
            killing::record_answer(wait(&self.shared, request, &answer, wait_max))
        })
    }

    /// Sends SQL to the writer thread if this node is the leader, and anything else to the
    /// consensus thread.
    pub(in crate::node) fn submit(
        &self,
        proposal: Proposal,
        options: WriteOptions,
        undo_use: UndoTrimming,
    ) -> Result<(), ProposeError> {
        let is_sql = matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. });
        if is_sql && self.shared.consensus.is_leading() {
            self.shared.admit(&proposal)?;
            let request =
                WriterRequest { options, undo_use, ..WriterRequest::new(proposal, &self.shared) };
            return self
                .writer
                .send(WriterMessage::Run(request))
                .map_err(|_| ProposeError::Stopped);
        }
        if options.key.is_some() || options.is_lock_request {
            return Err(ProposeError::NotLeader);
        }
        killing::begin_commit()?;
        self.events.send(ConsensusEvent::Propose(proposal)).map_err(|_| ProposeError::Stopped)
    }
}

/// Submits a write, and retries it once if it failed for a temporary reason.
///
/// If the writer thread ran out of memory that other requests held, the retry waits for that
/// memory. For other refusals, `await_remedy` waits until the cause (a lost page or a leadership
/// transfer) is gone, and returns whether to retry. A batch's statements are parsed again from
/// `payload`, its JSON form.
fn with_retry(
    work: Work,
    payload: &[u8],
    await_remedy: &dyn Fn(&ProposeError) -> bool,
    submit: impl Fn(Work) -> Result<Answer, ProposeError>,
) -> Result<Answer, ProposeError> {
    let mut retry = match &work {
        Work::Batch(batch) => Work::Batch(Batch { statements: Vec::new(), ..*batch }),
        other => other.clone(),
    };
    let first = submit(work);
    let lacks_memory = is_memory_busy(&first);
    if !(lacks_memory || first.as_ref().is_err_and(await_remedy)) {
        return first;
    }
    if let Work::Batch(batch) = &mut retry {
        let Ok((statements, _)) = parse_statements(payload) else { return first };
        batch.statements = statements;
    }
    if lacks_memory {
        memory::lend_to_writer(|| submit(retry)).unwrap_or(first)
    } else {
        submit(retry)
    }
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
