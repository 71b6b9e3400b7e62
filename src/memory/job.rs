//! The account of one piece of work. While it runs, its thread's allocations are charged to it.
//!
//! SQLite's allocator calls [`charge`] and [`refund`], and so does our code for buffers that grow
//! with a request. A thread without a job is never refused: its work is bounded in other ways.
//!
//! A client's job waits in the allocator until the pool has enough. The writer thread must not
//! wait, so its job fails instead. The caller then waits for the memory, lends it, and sends the
//! write again.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};

use super::pool::{MemoryShortage, MemoryTimeout, Reservation};

/// A job draws from the pool in steps of at least this size, so that it rarely takes the lock.
const STEP_BYTES: u64 = 64 << 10;

/// A smaller allocation is tiny. SQLite makes those under locks that other threads need.
const TINY_BYTES: u64 = 1 << 10;

/// Tiny allocations neither wait nor fail until they exceed the job's memory by this much.
const TINY_DEBT_BYTES: u64 = 32 << 10;

/// After a refusal, SQLite gets this much more, so that it can roll back.
const ROLLBACK_BYTES: u64 = 512 << 10;

/// An entry's results up to this size take nothing from the pool, so small writes never wait.
const RESULT_BYTES_FREE: u64 = 64 << 10;

/// Memory that a waiting client holds for the writer thread.
static LENT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static RUNNING: RefCell<Option<JobAccount>> = const { RefCell::new(None) };
}

/// Work that draws from [`super::work`].
pub(crate) struct MemoryJob(Option<JobAccount>);

struct JobAccount {
    held: Reservation,
    timeout: MemoryTimeout,
    /// What it has from the start, for buffers that are not charged one by one.
    base: u64,
    used: u64,
    /// Memory from the other pool, which it uses first.
    borrowed: Option<Reservation>,
    /// Results that outlive the job.
    kept: u64,
    writer: Option<WriterAllowance>,
    shortage: Option<MemoryShortage>,
    /// Whether the running statement has met a refusal.
    is_refused: bool,
}

#[derive(Clone, Copy)]
struct WriterAllowance {
    /// The part of the node's own share that it may use.
    allowance: u64,
    /// With several requests, a shortage does not show which of them is too large.
    has_one_request: bool,
}

impl MemoryJob {
    /// Waits for its turn and for `base` bytes.
    pub(crate) fn begin(base: u64, timeout: MemoryTimeout) -> Result<Self, MemoryShortage> {
        let mut held = super::work().hold();
        held.grow_to((base + STEP_BYTES).saturating_sub(super::shares().job_bytes), &timeout)?;
        Ok(Self(Some(JobAccount { base, used: base, ..JobAccount::new(held, timeout) })))
    }

    /// Begins the writer thread's job for some requests. It never waits.
    pub(crate) fn of_writer(allowance: u64, requests: usize) -> Self {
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

    /// Runs `work` at this job's expense.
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

    /// The refusal that the job has met.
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

    /// What the job must hold in the pool to use `more` bytes.
    fn needs(&self, more: u64) -> u64 {
        let used = self.used.saturating_add(more);
        let own = self.borrowed.as_ref().map_or(0, Reservation::bytes) + super::shares().job_bytes;
        let Some(writer) = self.writer else { return used.saturating_sub(own) };
        used.saturating_sub(writer.allowance) + self.kept.saturating_sub(RESULT_BYTES_FREE)
    }

    fn charge(&mut self, bytes: u64) -> Result<(), MemoryShortage> {
        let needs = self.needs(bytes);
        if needs > self.held.bytes()
            && let Err(short) = self.cover(needs, bytes)
        {
            // `MemoryShortage::Busy` fails the whole request, so a later refusal must not replace
            // it.
            if self.shortage != Some(MemoryShortage::Busy) {
                self.shortage = Some(short);
            }
            self.is_refused = true;
            return Err(short);
        }
        self.used += bytes;
        Ok(())
    }

    fn cover(&mut self, needs: u64, bytes: u64) -> Result<(), MemoryShortage> {
        let lent = if self.writer.is_some() { LENT.load(Ordering::Relaxed) } else { 0 };
        let debt_max = match self.shortage {
            Some(_) => ROLLBACK_BYTES,
            None if bytes < TINY_BYTES => TINY_DEBT_BYTES,
            None => 0,
        };
        if needs <= self.held.bytes().max(lent) + debt_max {
            return Ok(());
        }
        let most = self.held.pool().size_for_one();
        let ahead = (needs + STEP_BYTES.max(needs / 8)).min(most);
        // A job whose wait has timed out does not wait again, or it could exceed its time limit.
        let timeout = if self.shortage == Some(MemoryShortage::Busy) {
            &MemoryTimeout::NONE
        } else {
            &self.timeout
        };
        let is_shared = self.writer.is_some_and(|writer| !writer.has_one_request);
        let grown = self.held.grow_to(needs.max(ahead), timeout);
        grown.map_err(|short| if is_shared { MemoryShortage::Busy } else { short })
    }

    fn refund(&mut self, bytes: u64) {
        self.used = self.used.saturating_sub(bytes).max(self.base);
        let enough = self.needs(0) + 2 * STEP_BYTES;
        if self.held.bytes() > 2 * enough {
            self.held.shrink_to(enough);
        }
    }
}

/// Runs `work` on this thread's account, unless it has none or is waiting with it.
fn with_account<T>(work: impl FnOnce(&mut JobAccount) -> T) -> Option<T> {
    RUNNING.try_with(|running| running.try_borrow_mut().ok()?.as_mut().map(work)).ok().flatten()
}

/// Runs `work` outside this thread's job.
pub(crate) fn uncharged<T>(work: impl FnOnce() -> T) -> T {
    MemoryJob(None).run(work)
}

/// Charges an allocation to this thread's job. It may wait.
pub(crate) fn charge(bytes: usize) -> Result<(), MemoryShortage> {
    with_account(|account| account.charge(bytes as u64)).unwrap_or(Ok(()))
}

/// Waits for buffers of a fixed size. A thread with a job gets them for as long as the job lasts,
/// because a second holder on the thread could wait for the first.
pub(crate) fn reserve(bytes: u64) -> Result<Option<Reservation>, MemoryShortage> {
    match with_account(|account| account.charge(bytes)) {
        Some(charged) => charged.map(|()| None),
        None => super::work().take_up_to(bytes).map(Some),
    }
}

/// Takes a charge back.
pub(crate) fn refund(bytes: usize) {
    with_account(|account| account.refund(bytes as u64));
}

/// Charges a write's result, which stays in memory until its client has it.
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

/// The refusal that this thread's job has met.
pub(crate) fn shortage() -> Option<MemoryShortage> {
    with_account(|account| account.shortage).flatten()
}

/// Whether the running statement has met a refusal, and must be interrupted. An aggregate function
/// would go through all its rows before it reports that.
pub(crate) fn is_refused() -> bool {
    with_account(|account| account.is_refused).unwrap_or(false)
}

/// Marks the boundary between two statements.
pub(crate) fn next_statement() {
    with_account(|account| account.is_refused = false);
}

/// Waits for the most memory that one job can have, and lends it to the writer thread while `write`
/// runs.
pub(crate) fn lend_to_writer<T>(write: impl FnOnce() -> T) -> Result<T, MemoryShortage> {
    let most = super::work().size_for_one();
    let _held = match with_account(|account| account.held.grow_to(most, &account.timeout)) {
        Some(grown) => grown.map(|()| None)?,
        None => Some(super::work().take_up_to(most)?),
    };
    LENT.store(most, Ordering::Relaxed);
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
    fn a_job_draws_what_it_uses_and_may_roll_back_after_a_refusal() {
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
