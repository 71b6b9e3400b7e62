//! Queued writes: `/db/execute?queue` responds at once, and a thread writes the requests in
//! batches.
//!
//! Requests are written in the order accepted. A batch closes at a statement count or a timeout and
//! becomes one log entry. It stays within the limits of a single request, or else the leader or the
//! log would always reject it.
//!
//! A batch that cannot be proposed is retried until the leader rejects it permanently or the node
//! stops. A batch with an unknown outcome is never retried. A crash loses writes not yet in the
//! log. A restart in place, as for a takeover, hands them on to the new process.
//!
//! A follower forwards each batch with its requests' credentials, so different credentials start a
//! new batch. A request that would affect others, as with `BEGIN` or `PRAGMA`, gets its own batch.
//!
//! The request's thread parses the statements. The batch payload is the requests' JSON, joined.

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

use self::deliver::{Delivery, Failure, Undelivered};
use self::pending::{Item, Pending, Unwritten};
use super::Limits;
use super::forward::Remote;
use super::guards::limits::instructions;
use crate::command::{Statement, parse_statements};
use crate::os;
use crate::stats::{self, Stat};

pub(super) use enqueue::enqueue;
#[cfg(any(test, fuzzing))]
pub(super) use pending::inside;
/// Delay before retrying a batch.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Attempts per batch during shutdown. More would delay the shutdown.
const ATTEMPTS_WHEN_STOPPING: u32 = 3;
/// How long after a successful write the queue assumes that there is still a leader.
const LEADER_MEMORY: Duration = Duration::from_secs(1);
/// The least time between two warnings of failed statements. One a batch would flood the log.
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
pub(super) struct Queue {
    messages: Sender<Message>,
    settings: QueueSettings,
    sequence: AtomicU64,
    signs: Arc<Signs>,
}

/// The thread that writes the batches.
pub struct QueueThread {
    messages: Sender<Message>,
    signs: Arc<Signs>,
    thread: JoinHandle<()>,
}

/// State shared between the queue thread and request handlers.
struct Signs {
    started: Instant,
    /// Time of the last written batch in milliseconds since `started`; 0 if none.
    last_written: AtomicU64,
    is_stopping: AtomicBool,
    /// The batches for the next process, once it is known that there is one.
    handed_on: OnceLock<Mutex<Vec<Waiting>>>,
    /// Statements that were accepted, and are neither written nor given up.
    unwritten: AtomicU64,
}

/// A batch that is not written yet.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Waiting {
    credentials: Option<String>,
    payload: String,
}

enum Message {
    /// The batches of the process before. They come first.
    Inherited(Vec<Waiting>),
    Write(Item),
    /// Ends the thread after all earlier messages are written.
    Stop,
}

pub(super) fn start(
    remote: Arc<Remote>,
    settings: QueueSettings,
    limits: Limits,
    apply_timeout: Duration,
) -> io::Result<(Queue, QueueThread)> {
    let (sender, receiver) = bounded(settings.capacity.max(1));
    let signs = Arc::new(Signs {
        started: Instant::now(),
        last_written: AtomicU64::new(0),
        is_stopping: AtomicBool::new(false),
        handed_on: OnceLock::new(),
        unwritten: AtomicU64::new(0),
    });
    let instructions_max = limits.write_time_max.map_or(0, instructions);
    let is_transaction = settings.transaction;
    let delivery = Delivery { remote, apply_timeout, is_transaction, instructions_max };
    let writer = Writer {
        delivery,
        settings,
        limits,
        messages: receiver,
        signs: signs.clone(),
        failed: Cell::default(),
    };
    let thread = os::spawn("queue", move || writer.run())?;
    // Start above all sequence numbers of earlier runs, unless the clock went backwards.
    let first = u64::try_from(os::wall_clock().as_nanos()).unwrap_or(0) + 1;
    let sequence = AtomicU64::new(first);
    let queue = Queue { messages: sender.clone(), settings, sequence, signs: signs.clone() };
    Ok((queue, QueueThread { messages: sender, signs, thread }))
}

impl QueueThread {
    /// Queues the batches that [`Self::end`] has returned. No client may be served before.
    pub(crate) fn inherit(&self, batches: Vec<Waiting>) {
        self.messages.send(Message::Inherited(batches)).ok();
    }

    /// Like [`Self::stop`]. Before a restart, returns the batches that cannot be written now.
    pub(crate) fn end(self, restarts: bool) -> Vec<Waiting> {
        let signs = Arc::clone(&self.signs);
        let batches = restarts.then(|| signs.handed_on.get_or_init(Mutex::default));
        self.stop();
        batches.map(|batches| std::mem::take(&mut *os::lock(batches))).unwrap_or_default()
    }

    /// Flushes the queue and stops the thread. Later requests are rejected.
    pub fn stop(self) {
        self.signs.is_stopping.store(true, Ordering::Relaxed);
        let is_running = self.messages.send(Message::Stop).is_ok();
        let has_panicked = self.thread.join().is_err();
        if has_panicked || !is_running {
            log::error!("the queue ended before it was stopped: queued writes may be lost");
        }
    }
}

impl Queue {
    /// Returns the settings and the last sequence number, for `/status`.
    pub(super) fn state(&self) -> (QueueSettings, u64) {
        (self.settings, self.sequence.load(Ordering::Relaxed) - 1)
    }

    pub(super) fn unwritten(&self) -> u64 {
        self.signs.unwritten.load(Ordering::Relaxed)
    }

    /// Whether a batch was written recently, which implies that there is a leader.
    fn has_written_lately(&self) -> bool {
        let last = self.signs.last_written.load(Ordering::Relaxed);
        let age = self.signs.started.elapsed().saturating_sub(Duration::from_millis(last));
        last != 0 && age < LEADER_MEMORY
    }
}

/// State of the queue thread.
struct Writer {
    delivery: Delivery,
    settings: QueueSettings,
    limits: Limits,
    messages: Receiver<Message>,
    signs: Arc<Signs>,
    /// How many statements have failed, and when the log last said so.
    failed: Cell<(usize, Option<Instant>)>,
}

impl Writer {
    fn run(self) {
        let mut next = self.receive();
        while let Some(first) = next {
            let mut pending =
                Pending { credentials: first.credentials.clone(), ..Pending::default() };
            pending.add(first);
            let (other, is_last) = self.collect(&mut pending);
            let number = pending.statements.len() as u64;
            self.flush(pending);
            self.signs.unwritten.fetch_sub(number, Ordering::Relaxed);
            next = if is_last { None } else { other.or_else(|| self.receive()) };
        }
    }

    fn receive(&self) -> Option<Item> {
        match self.messages.recv() {
            Ok(Message::Inherited(batches)) => {
                self.write_inherited(batches);
                self.receive()
            }
            Ok(Message::Write(item)) => Some(item),
            Ok(Message::Stop) | Err(_) => None,
        }
    }

    fn write_inherited(&self, batches: Vec<Waiting>) {
        let read = |batch: &Waiting| parse_statements(batch.payload.as_bytes()).map(|(all, _)| all);
        let all = batches.iter().filter_map(|batch| read(batch).ok()).map(|all| all.len() as u64);
        self.signs.unwritten.fetch_add(all.sum(), Ordering::Relaxed);
        for batch in batches {
            let Ok(statements) = read(&batch) else { continue };
            let (number, credentials) = (statements.len() as u64, batch.credentials.as_deref());
            if let Err(unwritten) = self.write(statements, batch.payload.as_bytes(), credentials) {
                log::error!("{number} queued statements: {}", unwritten.why());
            }
            self.signs.unwritten.fetch_sub(number, Ordering::Relaxed);
        }
    }

    /// Adds requests until the batch is full, times out, or cannot take the next one. Returns that
    /// one, and whether the queue is stopping.
    fn collect(&self, pending: &mut Pending) -> (Option<Item>, bool) {
        let deadline = Instant::now() + self.settings.timeout;
        while !pending.is_alone && pending.statements.len() < self.settings.batch_size {
            match self.messages.recv_deadline(deadline) {
                Ok(Message::Write(item)) if !pending.takes(&item, &self.limits) => {
                    return (Some(item), false);
                }
                Ok(Message::Write(item)) => pending.add(item),
                Ok(Message::Inherited(batches)) => self.write_inherited(batches),
                Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => return (None, true),
                Err(RecvTimeoutError::Timeout) => {
                    stats::add(Stat::QueueTimeouts, 1);
                    break;
                }
            }
        }
        (None, false)
    }

    fn flush(&self, mut pending: Pending) {
        stats::add(Stat::QueueFlushes, 1);
        stats::add(Stat::QueueObjectsOut, pending.requests.len() as u64);
        if pending.statements.is_empty() {
            pending.tell(&Ok(Vec::new()), self.settings.transaction);
            return;
        }
        pending.payload.push(b']');
        let statements = std::mem::take(&mut pending.statements);
        let number = statements.len() as u64;
        let result = self.write(statements, &pending.payload, pending.credentials.as_deref());
        match &result {
            // Nothing was written, and one request must not cost the others their writes.
            Err(Unwritten::Lost(413, _)) if pending.requests.len() > 1 => {
                return pending.one_by_one(|alone| self.flush(alone));
            }
            Ok(_) => {
                stats::add(Stat::QueuedOk, 1);
                stats::add(Stat::QueuedStatementsOut, number);
                stats::add(Stat::DbExecutions, number);
            }
            Err(unwritten) => log::error!("{number} queued statements: {}", unwritten.why()),
        }
        pending.tell(&result, self.settings.transaction);
    }

    /// A client that does not wait has only the log to learn of a failure.
    fn warn_of(&self, failures: &[Failure]) {
        let Some(Failure { why, .. }) = failures.first() else { return };
        let (before, mut warned) = self.failed.get();
        let count = before + failures.len();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            let why = why.lines().next().unwrap_or_default();
            let undone = if self.settings.transaction { "; its whole batch is undone" } else { "" };
            log::warn!("a queued statement failed ({count} so far): {why:.200}{undone}");
            warned = Some(Instant::now());
        }
        self.failed.set((count, warned));
    }

    /// Writes a batch and returns its failed statements. Retries until success, shutdown, a
    /// permanent rejection or an unknown outcome.
    fn write(
        &self,
        mut statements: Vec<Statement>,
        payload: &[u8],
        credentials: Option<&str>,
    ) -> Result<Vec<Failure>, Unwritten> {
        let mut attempts_left = ATTEMPTS_WHEN_STOPPING;
        loop {
            // No batch may overtake one that is handed on.
            if let Some(mut batches) = self.signs.handed_on.get().map(os::lock)
                && (attempts_left < ATTEMPTS_WHEN_STOPPING || !batches.is_empty())
            {
                let payload = String::from_utf8_lossy(payload).into_owned();
                batches.push(Waiting { credentials: credentials.map(str::to_owned), payload });
                return Err(Unwritten::Unknown("they wait until the node has restarted".into()));
            }
            let why = match self.delivery.write(statements, payload, credentials) {
                Ok(failures) => {
                    let age = u64::try_from(self.signs.started.elapsed().as_millis());
                    let age = age.unwrap_or(u64::MAX).max(1);
                    self.signs.last_written.store(age, Ordering::Relaxed);
                    self.warn_of(&failures);
                    return Ok(failures);
                }
                Err(Undelivered::Unknown(why)) => {
                    stats::add(Stat::QueuedUnknown, 1);
                    let why = format!("outcome unknown, not repeated: {why}");
                    return Err(Unwritten::Unknown(why));
                }
                Err(Undelivered::Lost(status, why)) => {
                    return Err(Unwritten::Lost(status, format!("lost: {why}")));
                }
                Err(Undelivered::Refused(why)) => why,
            };
            stats::add(Stat::QueuedFailed, 1);
            if self.signs.is_stopping.load(Ordering::Relaxed) {
                attempts_left -= 1;
                if attempts_left == 0 {
                    return Err(Unwritten::Lost(503, format!("lost during shutdown: {why}")));
                }
            }
            sleep(RETRY_INTERVAL);
            (statements, _) = parse_statements(payload).expect("joined from arrays that were read");
        }
    }
}
