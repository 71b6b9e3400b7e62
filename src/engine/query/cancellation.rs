//! Cancels queries on timeout, kill, client disconnect, an overlong read transaction or shutdown.
//!
//! Each read connection has one `QueryCancellation`, which it shares with the pool so that other
//! threads can abort its query. SQLite's progress handler polls this state while a query runs, and
//! the code that sends rows polls it while blocked on the client. After an interrupt, `interrupted`
//! reports the reason.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::readers::{Gone, ReadError};
use crate::common::memory;
use crate::common::os::{self, lock};
use crate::engine::run::fault::Fault;
use crate::engine::running;

/// Interval between checks for a client disconnect. Each check is a system call.
const DISCONNECT_POLL: Duration = Duration::from_millis(50);

const TIMED_OUT_MESSAGE: &str = "query timeout";

/// Values of `QueryCancellation::ended`.
const NOT_ENDED: u8 = 0;
const TIMED_OUT: u8 = 1;
const CLIENT_GONE: u8 = 2;

/// The cancellation state of one connection. Times are nanoseconds since the pool's epoch, and 0
/// means unset.
pub(super) struct QueryCancellation {
    epoch: Instant,
    busy_since: AtomicU64,
    deadline: AtomicU64,
    /// When to check next whether the client has disconnected.
    next_poll: AtomicU64,
    /// When the current send to the client began.
    sending_since: AtomicU64,
    aborted: AtomicBool,
    /// Whether a timeout or a disconnect has interrupted the query.
    ended: AtomicU8,
    /// Whether the node is shutting down. Shared by the whole pool.
    stopped: Arc<AtomicBool>,
    /// Returns true once the client has disconnected.
    gone: Mutex<Option<Gone>>,
}

impl QueryCancellation {
    pub(super) fn new(epoch: Instant, stopped: Arc<AtomicBool>) -> Self {
        Self {
            epoch,
            busy_since: AtomicU64::new(0),
            deadline: AtomicU64::new(0),
            next_poll: AtomicU64::new(0),
            sending_since: AtomicU64::new(0),
            aborted: AtomicBool::new(false),
            ended: AtomicU8::new(NOT_ENDED),
            stopped,
            gone: Mutex::new(None),
        }
    }

    /// Starts watching a set of queries.
    pub(super) fn start(&self, gone: &Gone) {
        *lock(&self.gone) = Some(Arc::clone(gone));
        let now = self.now();
        self.aborted.store(false, Ordering::Relaxed);
        self.ended.store(NOT_ENDED, Ordering::Relaxed);
        self.busy_since.store(now, Ordering::Relaxed);
        self.next_poll.store(now + nanoseconds(DISCONNECT_POLL), Ordering::Relaxed);
    }

    /// Sets the disconnect check for a transaction that spans requests. Between two requests there
    /// is no client.
    pub(super) fn set_client(&self, gone: Option<&Gone>) {
        *lock(&self.gone) = gone.map(Arc::clone);
    }

    /// Marks the connection as idle.
    pub(super) fn set_idle(&self) {
        self.busy_since.store(0, Ordering::Relaxed);
        self.deadline.store(0, Ordering::Relaxed);
        self.sending_since.store(0, Ordering::Relaxed);
        lock(&self.gone).take();
    }

    /// Starts a statement's timeout.
    pub(super) fn start_timeout(&self, timeout: Option<Duration>) {
        let deadline = timeout.map_or(0, |timeout| self.now().saturating_add(nanoseconds(timeout)));
        self.deadline.store(deadline, Ordering::Relaxed);
    }

    /// Runs `send`, extends the deadline by the time it took, and returns its result, which is
    /// false if sending failed.
    pub(super) fn while_sending(&self, send: impl FnOnce() -> bool) -> bool {
        let began = self.now();
        self.sending_since.store(began, Ordering::Relaxed);
        let is_sent = send();
        self.sending_since.store(0, Ordering::Relaxed);
        let deadline = self.deadline.load(Ordering::Relaxed);
        if deadline != 0 {
            let later = deadline.saturating_add(self.now() - began);
            self.deadline.store(later, Ordering::Relaxed);
        }
        if !is_sent && self.is_wanted() {
            self.ended.store(CLIENT_GONE, Ordering::Relaxed);
        }
        is_sent
    }

    /// Whether the query should continue, because it has not been aborted or killed and the node is
    /// not shutting down.
    pub(super) fn is_wanted(&self) -> bool {
        !self.aborted.load(Ordering::Relaxed)
            && !self.stopped.load(Ordering::Relaxed)
            && !running::is_killed()
    }

    /// How long the current queries have run, or `None` if idle.
    pub(super) fn busy_for(&self) -> Option<Duration> {
        self.since(&self.busy_since)
    }

    /// How long the current send has waited for the client.
    pub(super) fn sending_for(&self) -> Option<Duration> {
        self.since(&self.sending_since)
    }

    /// Makes the current queries fail at their next check.
    pub(super) fn abort(&self) {
        self.aborted.store(true, Ordering::Relaxed);
    }

    /// Whether the progress handler must interrupt the query.
    pub(super) fn must_end(&self) -> bool {
        if !self.is_wanted() || memory::is_refused() {
            return true;
        }
        let now = self.now();
        let deadline = self.deadline.load(Ordering::Relaxed);
        if deadline != 0 && now >= deadline {
            self.ended.store(TIMED_OUT, Ordering::Relaxed);
            return true;
        }
        if now < self.next_poll.load(Ordering::Relaxed) {
            return false;
        }
        self.next_poll.store(now + nanoseconds(DISCONNECT_POLL), Ordering::Relaxed);
        let gone = lock(&self.gone).as_ref().is_some_and(|gone| gone());
        if gone {
            self.ended.store(CLIENT_GONE, Ordering::Relaxed);
        }
        gone
    }

    /// Returns the reason for an interrupt. `Ok` is one statement's error message. `Err` aborts the
    /// whole set of queries.
    pub(super) fn interrupted(&self) -> Result<String, ReadError> {
        match self.ended.swap(NOT_ENDED, Ordering::Relaxed) {
            TIMED_OUT => Ok(TIMED_OUT_MESSAGE.to_owned()),
            CLIENT_GONE => Err(ReadError::Gone),
            _ if self.aborted.load(Ordering::Relaxed) => Err(ReadError::Expelled),
            _ if self.stopped.load(Ordering::Relaxed) => Err(ReadError::Stopped),
            _ => Err(Fault::stopped("interrupted").into()),
        }
    }

    fn since(&self, timestamp: &AtomicU64) -> Option<Duration> {
        let since = timestamp.load(Ordering::Relaxed);
        (since != 0).then(|| Duration::from_nanos(self.now().saturating_sub(since)))
    }

    fn now(&self) -> u64 {
        nanoseconds(os::since(self.epoch)).max(1)
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
