//! Queued writes: `/db/execute?queue` responds immediately, and the thread `queue` writes the
//! requests in batches.
//!
//! Requests are written in the order in which they were accepted. A batch closes at a statement
//! count or a timeout, and becomes one log entry. It stays within the limits of a single request,
//! because the leader or the log would otherwise always reject it.
//!
//! A batch that cannot be proposed is retried until the leader rejects it permanently, the node
//! stops, or `-write-queue-retry` is used up. A batch with an unknown outcome is never retried. A
//! crash loses the writes that are not yet in the log. When the process restarts itself, as it does
//! for a takeover (a manual failover), it passes those writes to the new process.
//!
//! A follower forwards each batch with its requests' credentials, so different credentials start a
//! new batch. A request that would affect others, such as one with `BEGIN` or `PRAGMA`, gets its
//! own batch.
//!
//! The request's own thread parses the statements (`enqueue`). `pending` joins the requests' JSON
//! into the batch payload, and `deliver` makes one attempt to write it.

mod deliver;
mod enqueue;
mod pending;

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use self::deliver::{BatchSender, BatchWriteError, FailedStatement};
use self::pending::{QueuedBatch, QueuedWriteError, WriteQueueItem};
use super::Limits;
use super::forward::LeaderClient;
use crate::common::auth::Users;
use crate::common::memory::MemoryPool;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::node::queue_losses::QueueLosses;
use crate::replication::command::{Statement, parse_statements};

pub(super) use enqueue::{FLUSH_MAX, enqueue};
#[cfg(any(test, fuzzing))]
pub(super) use pending::array_contents;
/// Delay before retrying a batch.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Attempts per batch during shutdown. More would delay the shutdown.
const ATTEMPTS_WHEN_STOPPING: u32 = 3;
/// How long after a successful write the queue assumes that there is still a leader.
const LEADER_MEMORY: Duration = Duration::from_secs(1);
/// The minimum time between two warnings about failed statements. One warning per batch would flood
/// the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How writes are queued.
#[derive(Clone, Copy, Debug)]
pub struct QueueSettings {
    /// Queue capacity in requests. When the queue is full, callers block until their timeout.
    pub capacity: usize,
    /// Number of statements that fills a batch.
    pub batch_size: usize,
    /// Longest wait for a batch to fill.
    pub timeout: Duration,
    /// Whether a batch is one transaction.
    pub transaction: bool,
}

/// The sending side of the queue.
pub(crate) struct WriteQueue {
    messages: Sender<QueueMessage>,
    settings: QueueSettings,
    /// The sequence number for the next accepted request.
    sequence: AtomicU64,
    /// The memory pool of the requests, which the empty request of a flush needs too.
    requests: Arc<MemoryPool>,
    shared: Arc<QueueState>,
}

/// The thread that writes the batches.
pub struct QueueThread {
    messages: Sender<QueueMessage>,
    shared: Arc<QueueState>,
    thread: JoinHandle<()>,
}

/// State shared between the queue thread and request handlers.
struct QueueState {
    started: Instant,
    /// Time of the last written batch in milliseconds since `started`; 0 if none.
    last_written: AtomicU64,
    is_stopping: AtomicBool,
    /// New writes are refused until this time.
    closed_until: Mutex<Option<Instant>>,
    retries_max: AtomicU64,
    /// The batches to pass to the next process. It is initialised only once a restart is certain.
    for_next_process: OnceLock<Mutex<Vec<UnwrittenBatch>>>,
    /// The number of statements that have been accepted, but neither written nor abandoned yet.
    unwritten: AtomicU64,
    /// Tracks whether acknowledged writes may have been lost, so that `/backups/sync` can report
    /// it.
    losses: Mutex<QueueLosses>,
    /// The number of written batches that could not be recorded in the undo log.
    undo_losses: AtomicU64,
}

/// A batch that has not been written yet, in the form in which it is passed to the next process.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct UnwrittenBatch {
    credentials: Option<String>,
    payload: String,
}

enum QueueMessage {
    /// The unwritten batches of the previous process, which are written first.
    Inherited(Vec<UnwrittenBatch>),
    Write(WriteQueueItem),
    /// Ends the thread after all earlier messages are written.
    Stop,
}

pub(super) fn start(
    remote: Arc<LeaderClient>,
    users: Arc<Users>,
    requests: Arc<MemoryPool>,
    settings: QueueSettings,
    limits: Limits,
    (apply_timeout, has_tls): (Duration, bool),
) -> io::Result<(WriteQueue, QueueThread)> {
    let (sender, receiver) = bounded(settings.capacity.max(1));
    let shared = Arc::new(QueueState {
        started: Instant::now(),
        last_written: AtomicU64::new(0),
        is_stopping: AtomicBool::new(false),
        closed_until: Mutex::default(),
        retries_max: AtomicU64::new(u64::MAX),
        for_next_process: OnceLock::new(),
        unwritten: AtomicU64::new(0),
        undo_losses: AtomicU64::new(0),
        losses: Mutex::new(QueueLosses::open(remote.node.folder())),
    });
    let write_time_max = limits.write_time_max;
    let is_transaction = settings.transaction;
    let delivery =
        BatchSender { remote, users, apply_timeout, is_transaction, write_time_max, has_tls };
    let writer = QueueWriter {
        delivery,
        settings,
        limits,
        messages: receiver,
        shared: shared.clone(),
        failed: Cell::default(),
    };
    let thread = os::spawn("queue", move || writer.run())?;
    // Start above all sequence numbers of earlier runs, unless the clock went backwards.
    let first = u64::try_from(os::wall_clock().as_nanos()).unwrap_or(0) + 1;
    let sequence = AtomicU64::new(first);
    let queue = WriteQueue {
        messages: sender.clone(),
        settings,
        sequence,
        requests,
        shared: shared.clone(),
    };
    Ok((queue, QueueThread { messages: sender, shared, thread }))
}

impl QueueThread {
    /// Drops a batch after this many retries; `None` is no limit.
    pub(crate) fn limit_retries(&self, count: Option<u64>) -> &Self {
        self.shared.retries_max.store(count.unwrap_or(u64::MAX), Ordering::Relaxed);
        self
    }

    /// Queues the batches that [`Self::end`] returned in the previous process. Must be called
    /// before any client is served.
    pub(crate) fn inherit(&self, batches: Vec<UnwrittenBatch>) {
        self.messages.send(QueueMessage::Inherited(batches)).ok();
    }

    /// Like [`Self::stop`]. If `restarts`, returns the batches that cannot be written now, for the
    /// next process.
    pub(crate) fn end(self, restarts: bool) -> Vec<UnwrittenBatch> {
        let shared = Arc::clone(&self.shared);
        let batches = restarts.then(|| shared.for_next_process.get_or_init(Mutex::default));
        self.stop();
        batches.map_or_default(|batches| std::mem::take(&mut *os::lock(batches)))
    }

    /// Flushes the queue and stops the thread. Later requests are rejected.
    pub fn stop(self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        let is_running = self.messages.send(QueueMessage::Stop).is_ok();
        let has_panicked = self.thread.join().is_err();
        if has_panicked || !is_running {
            log::error!("the queue ended before it was stopped: queued writes may be lost");
        } else {
            os::lock(&self.shared.losses).record_empty();
        }
    }
}

impl WriteQueue {
    /// Returns the settings and the last sequence number, for `/status`.
    pub(super) fn state(&self) -> (QueueSettings, u64) {
        (self.settings, self.sequence.load(Ordering::Relaxed) - 1)
    }

    pub(super) fn unwritten(&self) -> u64 {
        self.shared.unwritten.load(Ordering::Relaxed)
    }

    /// Whether a batch was written recently, which implies that there is a leader.
    fn has_written_lately(&self) -> bool {
        let last = self.shared.last_written.load(Ordering::Relaxed);
        let age = self.shared.started.elapsed().saturating_sub(Duration::from_millis(last));
        last != 0 && age < LEADER_MEMORY
    }
}

/// State of the queue thread.
struct QueueWriter {
    delivery: BatchSender,
    settings: QueueSettings,
    limits: Limits,
    messages: Receiver<QueueMessage>,
    shared: Arc<QueueState>,
    /// The number of statements that have failed, and the time of the last warning about them.
    failed: Cell<(usize, Option<Instant>)>,
}

impl QueueWriter {
    fn run(self) {
        let mut next = self.receive();
        while let Some(first) = next {
            let mut pending =
                QueuedBatch { credentials: first.credentials.clone(), ..QueuedBatch::default() };
            pending.add(first);
            let (next_item, is_last) = self.collect(&mut pending);
            let count = pending.statements.len() as u64;
            self.flush(pending);
            self.shared.unwritten.fetch_sub(count, Ordering::Relaxed);
            next = if is_last { None } else { next_item.or_else(|| self.receive()) };
        }
    }

    /// Waits for the next request, and writes any inherited batches on the way. Returns `None` once
    /// the queue stops.
    fn receive(&self) -> Option<WriteQueueItem> {
        match self.messages.recv() {
            Ok(QueueMessage::Inherited(batches)) => {
                self.write_inherited(batches);
                self.receive()
            }
            Ok(QueueMessage::Write(item)) => Some(item),
            Ok(QueueMessage::Stop) | Err(_) => None,
        }
    }

    fn write_inherited(&self, batches: Vec<UnwrittenBatch>) {
        let read =
            |batch: &UnwrittenBatch| parse_statements(batch.payload.as_bytes()).map(|(all, _)| all);
        let all = batches.iter().filter_map(|batch| read(batch).ok()).map(|all| all.len() as u64);
        self.shared.unwritten.fetch_add(all.sum(), Ordering::Relaxed);
        for batch in batches {
            os::lock(&self.shared.losses).create_marker();
            let Ok(statements) = read(&batch) else { continue };
            let (count, credentials) = (statements.len() as u64, batch.credentials.as_deref());
            if let Err(unwritten) = self.write(statements, batch.payload.as_bytes(), credentials) {
                log::error!("{count} queued statements: {}", unwritten.reason());
                self.record_loss();
            }
            self.shared.unwritten.fetch_sub(count, Ordering::Relaxed);
        }
    }

    /// Adds requests until the batch is full, times out, or cannot accept the next request. Returns
    /// that request, if any, and whether the queue is stopping.
    fn collect(&self, pending: &mut QueuedBatch) -> (Option<WriteQueueItem>, bool) {
        let deadline = Instant::now() + self.settings.timeout;
        while !pending.is_alone && pending.statements.len() < self.settings.batch_size {
            match self.messages.recv_deadline(deadline) {
                Ok(QueueMessage::Write(item)) if !pending.accepts(&item, &self.limits) => {
                    return (Some(item), false);
                }
                Ok(QueueMessage::Write(item)) => pending.add(item),
                Ok(QueueMessage::Inherited(batches)) => self.write_inherited(batches),
                Ok(QueueMessage::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    return (None, true);
                }
                Err(RecvTimeoutError::Timeout) => {
                    stats::add(Stat::QueueTimeouts, 1);
                    break;
                }
            }
        }
        (None, false)
    }

    fn flush(&self, mut pending: QueuedBatch) {
        stats::add(Stat::QueueFlushes, 1);
        stats::add(Stat::QueueObjectsOut, pending.requests.len() as u64);
        if pending.statements.is_empty() {
            pending.notify_waiters(&Ok(Vec::new()), self.settings.transaction);
            return;
        }
        pending.close();
        let statements = std::mem::take(&mut pending.statements);
        let count = statements.len() as u64;
        let result = self.write(statements, &pending.payload, pending.credentials.as_deref());
        match &result {
            // The batch was too large and nothing was written. Retry each request separately, so
            // that one request does not make the others fail.
            Err(QueuedWriteError::Lost(413, _)) if pending.requests.len() > 1 => {
                return pending.one_by_one(|single| self.flush(single));
            }
            Err(killed @ QueuedWriteError::Killed(position, _)) if pending.requests.len() > 1 => {
                return self.flush_without_killed(pending, *position, killed);
            }
            Ok(_) => {
                stats::add(Stat::QueuedOk, 1);
                stats::add(Stat::QueuedStatementsOut, count);
                stats::add(Stat::DbExecutions, count);
            }
            Err(unwritten) => log::error!("{count} queued statements: {}", unwritten.reason()),
        }
        // A waiting client is told the outcome, so only requests that were already acknowledged
        // count as lost.
        let is_acknowledged = pending.requests.iter().any(|(_, is_awaited)| !is_awaited);
        let shares_fate = self.settings.transaction && pending.requests.len() > 1;
        if is_acknowledged && !result.as_ref().is_ok_and(|failed| failed.is_empty() || !shares_fate)
        {
            self.record_loss();
        }
        pending.notify_waiters(&result, self.settings.transaction);
    }

    /// Abandons the request that contains the killed statement at `position`, and writes the others.
    fn flush_without_killed(
        &self,
        pending: QueuedBatch,
        position: usize,
        killed: &QueuedWriteError,
    ) {
        let mut end = 0;
        pending.one_by_one(|single| {
            let start = end;
            end += single.statements.len();
            if !(start..end).contains(&position) {
                return self.flush(single);
            }
            log::error!("{} queued statements: {}", end - start, killed.reason());
            if single.waiters.is_empty() {
                self.record_loss();
            }
            single.notify_waiters(&Err(killed.clone()), self.settings.transaction);
        });
    }

    /// Records that acknowledged writes may be lost, unless they are being passed to the next
    /// process.
    fn record_loss(&self) {
        if self.shared.for_next_process.get().is_none_or(|batches| os::lock(batches).is_empty()) {
            os::lock(&self.shared.losses).record_loss();
        }
    }

    /// Logs failed statements, because a client that does not wait has no other way to learn of
    /// them.
    fn log_failures(&self, failures: &[FailedStatement]) {
        let Some(FailedStatement { error: reason, .. }) = failures.first() else { return };
        let (before, mut warned) = self.failed.get();
        let count = before + failures.len();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            let reason = reason.lines().next().unwrap_or_default();
            let undone = if self.settings.transaction { "; its whole batch is undone" } else { "" };
            log::warn!("a queued statement failed ({count} so far): {reason:.200}{undone}");
            warned = Some(Instant::now());
        }
        self.failed.set((count, warned));
    }

    /// Writes a batch and returns its failed statements. Retries until success, shutdown, a
    /// permanent rejection, an unknown outcome or the limit of retries.
    fn write(
        &self,
        mut statements: Vec<Statement>,
        payload: &[u8],
        credentials: Option<&str>,
    ) -> Result<Vec<FailedStatement>, QueuedWriteError> {
        let (mut attempts_left, mut retries) = (ATTEMPTS_WHEN_STOPPING, 0);
        loop {
            // Once one batch has been set aside for the next process, all later batches must be
            // too, to keep their order.
            if let Some(mut batches) = self.shared.for_next_process.get().map(os::lock)
                && (attempts_left < ATTEMPTS_WHEN_STOPPING || !batches.is_empty())
            {
                let payload = String::from_utf8_lossy(payload).into_owned();
                let credentials = credentials.map(str::to_owned);
                batches.push(UnwrittenBatch { credentials, payload });
                return Err(QueuedWriteError::Unknown(
                    "they wait until the node has restarted".into(),
                ));
            }
            let node = self.delivery.remote.node.for_request();
            let written = self.delivery.write(&node, statements, payload, credentials);
            self.shared.undo_losses.fetch_add(node.request().has_loss().into(), Ordering::Relaxed);
            let reason = match written {
                Ok(failures) => {
                    let age = u64::try_from(self.shared.started.elapsed().as_millis());
                    let age = age.unwrap_or(u64::MAX).max(1);
                    self.shared.last_written.store(age, Ordering::Relaxed);
                    self.log_failures(&failures);
                    return Ok(failures);
                }
                Err(BatchWriteError::Unknown(reason)) => {
                    stats::add(Stat::QueuedUnknown, 1);
                    let reason = format!("outcome unknown, not repeated: {reason}");
                    return Err(QueuedWriteError::Unknown(reason));
                }
                Err(BatchWriteError::Lost(status, reason)) => {
                    return Err(QueuedWriteError::Lost(status, format!("lost: {reason}")));
                }
                Err(BatchWriteError::Killed(position, reason)) => {
                    return Err(QueuedWriteError::Killed(position, format!("lost: {reason}")));
                }
                Err(BatchWriteError::Refused(reason)) => reason,
            };
            stats::add(Stat::QueuedFailed, 1);
            if retries >= self.shared.retries_max.load(Ordering::Relaxed) {
                let reason = format!("lost, because -write-queue-retry is {retries}: {reason}");
                return Err(QueuedWriteError::Lost(503, reason));
            }
            retries += 1;
            if self.shared.is_stopping.load(Ordering::Relaxed) {
                attempts_left -= 1;
                if attempts_left == 0 {
                    return Err(QueuedWriteError::Lost(
                        503,
                        format!("lost during shutdown: {reason}"),
                    ));
                }
            }
            sleep(RETRY_INTERVAL);
            (statements, _) = parse_statements(payload).expect("joined from arrays that were read");
        }
    }
}
