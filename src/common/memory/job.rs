//! Charges allocations to the *job* (a unit of work, such as a request) that runs on the current
//! thread, so that they stay within the memory budget.
//!
//! A job has an account with a reservation in the work pool, which grows and shrinks with the job's
//! usage. SQLite's allocator calls [`charge`] and [`refund`], and so does our own code for buffers
//! that grow with a request. Allocations on a thread without a job are never refused, because its
//! work is bounded in other ways.
//!
//! A client's job waits inside the allocator until the pool has enough memory. The writer thread
//! must not wait, so its job fails instead. The thread that submitted the write then waits for the
//! memory, lends it to the writer (`lend_to_writer`), and submits the write again.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};

use super::pool::{MemoryShortage, MemoryTimeout, Reservation};

/// A job reserves memory in steps of at least this size, so that it rarely takes the pool's lock.
const STEP_BYTES: u64 = 64 << 10;

/// Allocations below this size count as tiny. SQLite makes tiny allocations while holding locks
/// that other threads need, so they should not wait.
const TINY_BYTES: u64 = 1 << 10;

/// Tiny allocations neither wait nor fail until they exceed the job's reservation by this much.
const TINY_DEBT_BYTES: u64 = 32 << 10;

/// After an allocation has been refused, the job may exceed its reservation by this much, so that
/// SQLite can roll back.
const ROLLBACK_BYTES: u64 = 512 << 10;

/// The results of one log entry need no memory from the pool up to this size, so that small writes
/// never wait.
const RESULT_BYTES_FREE: u64 = 64 << 10;

/// Bytes that a waiting client has reserved on behalf of the writer thread.
static LENT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The account of this thread's job. SQLite's `xMalloc`, `xRealloc` and `xFree` get no context
    /// argument.
    static RUNNING: RefCell<Option<JobAccount>> = const { RefCell::new(None) };
}

/// A unit of work whose allocations are reserved from [`super::work`].
pub(crate) struct MemoryJob(Option<JobAccount>);

struct JobAccount {
    /// The job's reservation in the work pool.
    held: Reservation,
    timeout: MemoryTimeout,
    /// Bytes charged from the start, for buffers that are not charged individually.
    base: u64,
    /// Bytes that are currently charged, including `base`.
    used: u64,
    /// Memory from the pool for requests, which the job uses before it reserves more.
    borrowed: Option<Reservation>,
    /// Bytes of results that outlive the job.
    kept: u64,
    /// Set only for a job of the writer thread.
    writer: Option<WriterAllowance>,
    /// The reason, if any allocation of this job has been refused.
    shortage: Option<MemoryShortage>,
    /// Whether an allocation of the running statement has been refused.
    is_refused: bool,
}

#[derive(Clone, Copy)]
struct WriterAllowance {
    /// Bytes of the node's own share that the writer may use before it needs the pool.
    allowance: u64,
    /// Whether the job runs a single request. With several requests, a shortage does not show which
    /// of them is too large.
    has_one_request: bool,
}

impl MemoryJob {
    /// Starts a client's job. Waits in the pool's queue until `base` bytes are available.
    pub(crate) fn begin(base: u64, timeout: MemoryTimeout) -> Result<Self, MemoryShortage> {
        let mut held = super::work().hold();
        held.grow_to((base + STEP_BYTES).saturating_sub(super::shares().job_bytes), &timeout)?;
        Ok(Self(Some(JobAccount { base, used: base, ..JobAccount::new(held, timeout) })))
    }

    /// Starts the writer thread's job for a batch of `requests` requests. This job never waits.
    pub(crate) fn for_writer(allowance: u64, requests: usize) -> Self {
        let writer = Some(WriterAllowance { allowance, has_one_request: requests == 1 });
        Self(Some(JobAccount {
            writer,
            ..JobAccount::new(super::work().hold_first(), MemoryTimeout::NONE)
        }))
    }

    /// Adds memory from the pool for requests.
    pub(crate) fn borrow(&mut self, held: Reservation) {
        if let Some(account) = &mut self.0 {
            account.borrowed = Some(held);
        }
    }

    /// Runs `work` on this thread, charging its allocations to this job.
    pub(crate) fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        /// Swaps the accounts back, also after a panic.
        struct AccountGuard<'j>(&'j mut Option<JobAccount>);
        impl Drop for AccountGuard<'_> {
            fn drop(&mut self) {
                RUNNING.with_borrow_mut(|running| std::mem::swap(running, self.0));
            }
        }
        RUNNING.with_borrow_mut(|running| std::mem::swap(running, &mut self.0));
        let _running = AccountGuard(&mut self.0);
        work()
    }

    /// Returns the reason if an allocation of this job has been refused.
    pub(crate) fn shortage(&self) -> Option<MemoryShortage> {
        self.0.as_ref().and_then(|account| account.shortage)
    }
}

impl JobAccount {
    const fn new(held: Reservation, timeout: MemoryTimeout) -> Self {
        Self {
            held,
            timeout,
            base: 0,
            used: 0,
            borrowed: None,
            kept: 0,
            writer: None,
            shortage: None,
            is_refused: false,
        }
    }

    /// Returns the size that the reservation must have for the job to use `more` additional bytes.
    fn required_bytes(&self, more: u64) -> u64 {
        let used = self.used.saturating_add(more);
        let outside_pool =
            self.borrowed.as_ref().map_or(0, Reservation::bytes) + super::shares().job_bytes;
        let Some(writer) = self.writer else { return used.saturating_sub(outside_pool) };
        used.saturating_sub(writer.allowance) + self.kept.saturating_sub(RESULT_BYTES_FREE)
    }

    fn charge(&mut self, bytes: u64) -> Result<(), MemoryShortage> {
        let required = self.required_bytes(bytes);
        if required > self.held.bytes()
            && let Err(shortage) = self.cover(required, bytes)
        {
            // `MemoryShortage::Busy` fails the whole request, so a later refusal must not replace
            // it.
            if self.shortage != Some(MemoryShortage::Busy) {
                self.shortage = Some(shortage);
            }
            self.is_refused = true;
            return Err(shortage);
        }
        self.used += bytes;
        Ok(())
    }

    /// Grows the reservation to at least `required` for an allocation of `bytes`, unless the
    /// allowed overdraft or the memory lent to the writer covers it.
    fn cover(&mut self, required: u64, bytes: u64) -> Result<(), MemoryShortage> {
        let lent = if self.writer.is_some() { LENT.load(Ordering::Relaxed) } else { 0 };
        let debt_max = match self.shortage {
            Some(_) => ROLLBACK_BYTES,
            None if bytes < TINY_BYTES => TINY_DEBT_BYTES,
            None => 0,
        };
        if required <= self.held.bytes().max(lent) + debt_max {
            return Ok(());
        }
        let max = self.held.pool().size_for_one();
        let with_headroom = (required + STEP_BYTES.max(required / 8)).min(max);
        // A job whose wait has timed out does not wait again, or it could exceed its time limit.
        let timeout = if self.shortage == Some(MemoryShortage::Busy) {
            &MemoryTimeout::NONE
        } else {
            &self.timeout
        };
        let is_shared = self.writer.is_some_and(|writer| !writer.has_one_request);
        let grown = self.held.grow_to(required.max(with_headroom), timeout);
        grown.map_err(|shortage| if is_shared { MemoryShortage::Busy } else { shortage })
    }

    fn refund(&mut self, bytes: u64) {
        self.used = self.used.saturating_sub(bytes).max(self.base);
        let enough = self.required_bytes(0) + 2 * STEP_BYTES;
        if self.held.bytes() > 2 * enough {
            self.held.shrink_to(enough);
        }
    }
}

/// Runs `work` on the account of this thread's job. Returns `None` if there is no job, or if its
/// account is already in use because the thread is waiting for memory.
fn with_account<T>(work: impl FnOnce(&mut JobAccount) -> T) -> Option<T> {
    RUNNING.try_with(|running| running.try_borrow_mut().ok()?.as_mut().map(work)).ok().flatten()
}

/// Runs `work` outside this thread's job.
pub(crate) fn uncharged<T>(work: impl FnOnce() -> T) -> T {
    MemoryJob(None).run(work)
}

/// Charges an allocation to this thread's job. May wait for memory.
pub(crate) fn charge(bytes: usize) -> Result<(), MemoryShortage> {
    with_account(|account| account.charge(bytes as u64)).unwrap_or(Ok(()))
}

/// Waits for memory for fixed-size buffers. If the thread has a job, the memory is charged to that
/// job until it ends and `None` is returned, because a second reservation on the same thread could
/// wait for the first.
pub(crate) fn reserve(bytes: u64) -> Result<Option<Reservation>, MemoryShortage> {
    match with_account(|account| account.charge(bytes)) {
        Some(charged) => charged.map(|()| None),
        None => super::work().take_up_to(bytes).map(Some),
    }
}

/// Reverses a `charge` after the memory has been freed.
pub(crate) fn refund(bytes: usize) {
    with_account(|account| account.refund(bytes as u64));
}

/// Charges the result of a write, which stays in memory until it has been sent to the client.
pub(crate) fn keep(bytes: u64) -> Result<(), MemoryShortage> {
    let keep = |account: &mut JobAccount| {
        account.kept += bytes;
        account.charge(0)
    };
    with_account(keep).unwrap_or(Ok(()))
}

/// The bytes that this thread's job uses; 0 without a job.
pub(crate) fn used() -> u64 {
    with_account(|account| account.used).unwrap_or(0)
}

/// Returns the reason if an allocation of this thread's job has been refused.
pub(crate) fn shortage() -> Option<MemoryShortage> {
    with_account(|account| account.shortage).flatten()
}

/// Whether an allocation of the running statement has been refused, so that the statement must be
/// interrupted. Otherwise an aggregate function would process all its rows before it reports the
/// failure.
pub(crate) fn is_refused() -> bool {
    with_account(|account| account.is_refused).unwrap_or(false)
}

/// Clears the `is_refused` flag between two statements.
pub(crate) fn next_statement() {
    with_account(|account| account.is_refused = false);
}

/// Waits for the most memory that one job can have, and lends it to the writer thread while `write`
/// runs.
pub(crate) fn lend_to_writer<T>(write: impl FnOnce() -> T) -> Result<T, MemoryShortage> {
    let max = super::work().size_for_one();
    let _held = match with_account(|account| account.held.grow_to(max, &account.timeout)) {
        Some(grown) => grown.map(|()| None)?,
        None => Some(super::work().take_up_to(max)?),
    };
    LENT.store(max, Ordering::Relaxed);
    let written = write();
    LENT.store(0, Ordering::Relaxed);
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::super::pool::MemoryPool;
    use super::super::queue::PoolSize;
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn job_reserves_what_it_uses_and_can_roll_back_after_refusal() {
        let pool = MemoryPool::new(PoolSize { common: 1 << 20, largest: 4 << 20 });
        let mut job = MemoryJob(Some(JobAccount::new(pool.hold(), MemoryTimeout::NONE)));
        job.run(|| {
            assert_eq!((charge(4 * MIB), charge(100)), (Ok(()), Ok(())));
            assert_eq!(
                (charge(MIB), shortage()),
                (Err(MemoryShortage::ExceedsLimit), Some(MemoryShortage::ExceedsLimit))
            );
            assert_eq!(charge(4096), Ok(()));
            refund(4 * MIB);
            assert_eq!(used(), 4196);
        });
        assert!(pool.stats().held < 1 << 18);
        assert_eq!((charge(100 * MIB), shortage()), (Ok(()), None), "the job has ended");
    }

    #[test]
    fn the_writer_has_an_allowance_and_never_waits() {
        let pool = MemoryPool::new(PoolSize { common: 1 << 20, largest: 4 << 20 });
        let _others = [pool.record(4 << 20), pool.record(1 << 20)];
        let writer = Some(WriterAllowance { allowance: 1 << 20, has_one_request: true });
        let mut job = MemoryJob(Some(JobAccount {
            writer,
            ..JobAccount::new(pool.hold(), MemoryTimeout::NONE)
        }));
        job.run(|| {
            assert_eq!((charge(MIB), keep(RESULT_BYTES_FREE)), (Ok(()), Ok(())));
            assert_eq!(
                (charge(MIB), charge(5 * MIB)),
                (Err(MemoryShortage::Busy), Err(MemoryShortage::ExceedsLimit))
            );
        });
    }
}
