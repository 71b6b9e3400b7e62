//! The memory budget (`-memory-max`), which bounds the peak resident size of the server.
//!
//! At startup the budget is divided into *shares*. The program, the node's own buffers and the
//! connections get fixed shares. Whatever grows with a client's request is reserved from a *pool*,
//! and the request waits while the pool is exhausted.
//!
//! | file | purpose |
//! |---|---|
//! | `shares` | divides the budget |
//! | `queue` | decides which waiter gets memory next; a pure state machine |
//! | `pool` | a share from which threads reserve memory, waiting if necessary |
//! | `set_aside` | shrinks the pools for a backup target that is added later |
//! | `spare` | lends memory that clients are not using to the page caches |
//! | `job` | the account of one thread's work, which SQLite's allocator charges |
//!
//! Clients reserve from two pools, always in this order: the pool for request bodies and
//! statements, then [`work`]. No thread waits for the first while holding memory from the second,
//! so requests cannot deadlock. The writer thread waits for neither.
//!
//! A process that never calls [`install`], such as the client, has no budget.
//!
//! The leader's budget decides what may be written. A follower with a small budget still applies
//! whatever a larger leader commits. A value that a node has written can be read, dumped and
//! restored with the same budget. The exception is the dump of a large text that is in UTF-16, or
//! that uses nearly all of ASCII's 128 characters. With a budget below about 400M, large requests
//! wait while a load (an upload of a database or of SQL text) runs.

mod job;
mod pool;
mod queue;
mod set_aside;
mod shares;
mod spare;

use std::sync::{Arc, LazyLock, OnceLock};

pub(crate) use job::{
    MemoryJob, charge, is_refused, keep, lend_to_writer, next_statement, refund, reserve, shortage,
    uncharged, used,
};
pub(crate) use pool::{MemoryPool, MemoryShortage, MemoryTimeout, Reservation};
pub(crate) use set_aside::SetAside;
pub(crate) use shares::{BudgetOptions, MemoryShares};
pub(crate) use spare::{Borrower, Claim, Loan, SpareMemory};

static SHARES: OnceLock<MemoryShares> = OnceLock::new();

/// Sets the budget of this process. Call it once, before any other thread starts.
pub(crate) fn install(shares: MemoryShares) {
    SHARES.get_or_init(|| shares);
    // rusqlite panics if SQLite has no memory for a value. That panic is caught and is not a bug,
    // so do not report it.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if shortage().is_none() {
            report(panic);
        }
    }));
}

/// Returns how this process's budget is divided. Everything is unlimited before `install`.
pub(crate) fn shares() -> &'static MemoryShares {
    SHARES.get().unwrap_or(&MemoryShares::UNLIMITED)
}

/// The size for one of the node's buffers: `usual`, or less under a small budget.
pub(crate) fn scaled(usual: usize) -> usize {
    shares().scaled(usual)
}

/// The pool for SQLite's heap, results, backups and password hashes.
pub(crate) fn work() -> &'static Arc<MemoryPool> {
    static WORK: LazyLock<Arc<MemoryPool>> = LazyLock::new(|| MemoryPool::new(shares().work));
    &WORK
}

/// The part of the budget that belongs to clients, and that the page caches may borrow.
pub(crate) fn spare() -> &'static Arc<SpareMemory> {
    static SPARE: LazyLock<Arc<SpareMemory>> =
        LazyLock::new(|| SpareMemory::new(shares().lendable));
    &SPARE
}

/// Claims the memory of a connection's thread, so that it is not lent to the cache.
pub(crate) fn claim_connection() -> Claim {
    /// A thread that has served a request keeps about 48 KiB, which is more than a connection's
    /// share. The unused part of the pools normally covers the difference, but not while it is lent
    /// to the cache.
    const SHARES_CLAIMED: u64 = 2;
    spare().claim_until_drop(SHARES_CLAIMED * shares().connection_bytes)
}
