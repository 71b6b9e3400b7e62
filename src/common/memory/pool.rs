//! A memory pool: a share of the memory budget from which threads reserve bytes, waiting in order
//! if too few are free.
//!
//! A pool only does the accounting and allocates nothing. Each *holder* has a `Reservation`, which
//! can grow and shrink, and which is released on drop. `memory::queue` decides whose turn it is;
//! this module adds the lock, the timeouts and the waking of threads. Reserved bytes are also
//! reported to `memory::spare`, so that they are not lent to the cache.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::queue::{PoolSize, QueueTicket, ResizeRequest, WaitQueue};
use super::set_aside::remainder;
use crate::common::os::lock;
use crate::common::util::error_code::{ErrorCode, MEMORY_BUSY, MEMORY_LIMIT};

/// How often a waiting thread checks whether its work has been cancelled.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The wait timeout for work that has no timeout of its own. It equals a request's default timeout.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);

/// The writer thread's ticket, which comes before those of all clients.
const WRITER_TICKET: QueueTicket = 0;

/// Why memory could not be reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub(crate) enum MemoryShortage {
    /// The work would not fit even if nothing else were running.
    ExceedsLimit,
    /// Other work holds the memory, and the wait timed out or was cancelled.
    Busy,
}

impl MemoryShortage {
    pub(crate) const fn code(self) -> ErrorCode {
        match self {
            Self::ExceedsLimit => ErrorCode::MemoryLimit,
            Self::Busy => ErrorCode::MemoryBusy,
        }
    }

    pub(crate) fn message(self) -> &'static str {
        static LIMIT_MESSAGE: LazyLock<String> =
            LazyLock::new(|| format!("{MEMORY_LIMIT}: do less at a time, or raise -memory-max"));
        match self {
            Self::ExceedsLimit => &LIMIT_MESSAGE,
            Self::Busy => MEMORY_BUSY,
        }
    }
}

/// How long work waits for memory, each time that it needs more.
#[derive(Clone)]
pub(crate) struct MemoryTimeout {
    pub(crate) time_max: Duration,
    /// Polled while waiting. Returning false cancels the wait.
    pub(crate) is_wanted: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl MemoryTimeout {
    pub(crate) const NONE: Self = Self { time_max: Duration::ZERO, is_wanted: None };
    pub(crate) const DEFAULT: Self = Self { time_max: WAIT_DEFAULT, is_wanted: None };
}

/// A pool's statistics. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolStats {
    pub(crate) size: u64,
    /// The most that a single holder can reserve.
    pub(crate) size_for_one: u64,
    /// The total that is reserved now.
    pub(crate) held: u64,
    /// The number of holders that are waiting now.
    pub(crate) waiting: u64,
    /// The number of waits so far. `timeouts` counts the waits that were abandoned, and `refusals`
    /// the requests that could never fit.
    pub(crate) waits: u64,
    pub(crate) timeouts: u64,
    pub(crate) refusals: u64,
}

/// A share of the budget from which threads reserve memory.
#[derive(Debug)]
pub(crate) struct MemoryPool {
    size: PoolSize,
    queue: Mutex<WaitQueue<Thread>>,
    /// The next ticket to issue.
    tickets: AtomicU64,
    waits: AtomicU64,
    timeouts: AtomicU64,
    refusals: AtomicU64,
}

impl MemoryPool {
    pub(super) fn new(size: PoolSize) -> Arc<Self> {
        Self::admitting(size, u64::MAX)
    }

    /// Creates a pool in which new holders wait while the total reserved would exceed
    /// `admitted_max`.
    pub(crate) fn admitting(size: PoolSize, admitted_max: u64) -> Arc<Self> {
        let (queue, tickets) =
            (Mutex::new(WaitQueue::new(size, admitted_max)), (WRITER_TICKET + 1).into());
        let [waits, timeouts, refusals] = Default::default();
        Arc::new(Self { size, queue, tickets, waits, timeouts, refusals })
    }

    /// Creates an empty reservation, whose ticket fixes its position in the queue.
    pub(crate) fn hold(self: &Arc<Self>) -> Reservation {
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        Reservation { pool: Arc::clone(self), ticket, bytes: 0 }
    }

    /// Creates an empty reservation for the writer thread, at the front of the queue.
    pub(super) fn hold_first(self: &Arc<Self>) -> Reservation {
        Reservation { pool: Arc::clone(self), ticket: WRITER_TICKET, bytes: 0 }
    }

    /// Waits for `bytes`, or for the most that one holder can get if that is less. This is meant
    /// for fixed-size buffers, which must work under any budget.
    pub(super) fn take_up_to(self: &Arc<Self>, bytes: u64) -> Result<Reservation, MemoryShortage> {
        let mut held = self.hold();
        held.grow_to(bytes.min(self.size_for_one()), &MemoryTimeout::DEFAULT).map(|()| held)
    }

    /// Reserves memory that is already in use, without waiting, so that other holders take it into
    /// account.
    pub(crate) fn record(self: &Arc<Self>, bytes: u64) -> Reservation {
        let mut held = self.hold();
        if bytes > 0 {
            lock(&self.queue).add(held.ticket, bytes);
            held.bytes = bytes;
            super::spare().claim(bytes).ok();
        }
        held
    }

    /// Returns the most that a single holder can reserve.
    pub(crate) fn size_for_one(&self) -> u64 {
        remainder(self.size).largest
    }

    /// Locks the queue for a decision, which must use the pool's current size.
    fn current_queue(&self) -> MutexGuard<'_, WaitQueue<Thread>> {
        let mut queue = lock(&self.queue);
        queue.resize(remainder(self.size));
        queue
    }

    pub(crate) fn stats(&self) -> PoolStats {
        let (queue, count) = (lock(&self.queue), |count: &AtomicU64| count.load(Ordering::Relaxed));
        PoolStats {
            size: remainder(self.size).bytes(),
            size_for_one: self.size_for_one(),
            held: queue.held(),
            waiting: queue.waiters() as u64,
            waits: count(&self.waits),
            timeouts: count(&self.timeouts),
            refusals: count(&self.refusals),
        }
    }

    /// Counts a request that can never fit, and returns its error.
    pub(crate) fn refuse(&self) -> MemoryShortage {
        self.refusals.fetch_add(1, Ordering::Relaxed);
        MemoryShortage::ExceedsLimit
    }

    fn wait(&self, ticket: QueueTicket, timeout: &MemoryTimeout) -> Result<(), MemoryShortage> {
        self.waits.fetch_add(1, Ordering::Relaxed);
        let began = Instant::now();
        loop {
            thread::park_timeout(timeout.time_max.saturating_sub(began.elapsed()).min(POLL_EVERY));
            if !lock(&self.queue).is_waiting(ticket) {
                return Ok(());
            }
            let is_wanted = timeout.is_wanted.as_ref().is_none_or(|is_wanted| is_wanted());
            if began.elapsed() >= timeout.time_max || !is_wanted {
                break;
            }
        }
        let mut queue = lock(&self.queue);
        if !queue.withdraw(ticket) {
            return Ok(());
        }
        wake_waiters(queue);
        self.timeouts.fetch_add(1, Ordering::Relaxed);
        Err(MemoryShortage::Busy)
    }
}

/// Grants the waiting requests that now fit, and wakes their threads after releasing the lock.
fn wake_waiters(mut queue: MutexGuard<'_, WaitQueue<Thread>>) {
    let served = queue.serve();
    drop(queue);
    served.iter().for_each(Thread::unpark);
}

/// Memory reserved from a pool. Dropping the reservation releases it.
#[derive(Debug)]
pub(crate) struct Reservation {
    pool: Arc<MemoryPool>,
    ticket: QueueTicket,
    bytes: u64,
}

impl Reservation {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn pool(&self) -> &MemoryPool {
        &self.pool
    }

    /// Waits until the reservation has at least `bytes`. On error, its size is unchanged.
    pub(crate) fn grow_to(
        &mut self,
        bytes: u64,
        timeout: &MemoryTimeout,
    ) -> Result<(), MemoryShortage> {
        if bytes <= self.bytes {
            return Ok(());
        }
        if bytes > self.pool.size_for_one() {
            return Err(self.pool.refuse());
        }
        let request = ResizeRequest { ticket: self.ticket, from: self.bytes, to: bytes };
        let mut queue = self.pool.current_queue();
        if queue.grant(request) {
            drop(queue);
        } else {
            if timeout.time_max.is_zero() {
                return Err(MemoryShortage::Busy);
            }
            queue.wait(request, thread::current());
            drop(queue);
            self.pool.wait(self.ticket, timeout)?;
        }
        self.bytes = bytes;
        super::spare().claim(bytes - request.from).map_err(|error| {
            log::warn!("the cache cannot give back the memory that it has borrowed: {error}");
            self.shrink_to(request.from);
            MemoryShortage::Busy
        })
    }

    /// Releases all but `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        if bytes >= self.bytes {
            return;
        }
        // Return freed memory to the system, because the next large holder may need blocks of a
        // different size from those that malloc has kept.
        if self.bytes.saturating_sub(bytes) > self.pool.size.common / 2 {
            crate::common::os::return_memory();
        }
        super::spare().release(self.bytes - bytes);
        let mut queue = self.pool.current_queue();
        queue.set(ResizeRequest { ticket: self.ticket, from: self.bytes, to: bytes });
        self.bytes = bytes;
        wake_waiters(queue);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_gets_released_memory_or_gives_up() {
        let pool = MemoryPool::new(PoolSize { common: 10, largest: 100 });
        let first = pool.take_up_to(1000).unwrap();
        assert_eq!(
            pool.hold().grow_to(101, &MemoryTimeout::DEFAULT),
            Err(MemoryShortage::ExceedsLimit)
        );
        assert_eq!(pool.hold().grow_to(11, &MemoryTimeout::NONE), Err(MemoryShortage::Busy));
        let cancelled =
            MemoryTimeout { time_max: Duration::MAX, is_wanted: Some(Arc::new(|| false)) };
        assert_eq!(pool.hold().grow_to(11, &cancelled), Err(MemoryShortage::Busy));
        thread::scope(|scope| {
            let second = scope.spawn(|| pool.take_up_to(50).map(|held| held.bytes()));
            while pool.stats().waiting == 0 {
                thread::yield_now();
            }
            drop(first);
            assert_eq!(second.join().unwrap(), Ok(50));
        });
        let PoolStats { held, waits, timeouts, refusals, .. } = pool.stats();
        assert_eq!((held, waits, timeouts, refusals), (0, 2, 1, 1));
    }
}
