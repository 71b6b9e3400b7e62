//! Takes memory out of the clients' pools while the node runs, for a permanent user that was not
//! known when the budget was divided, such as a new backup target.
//!
//! Both pools shrink in proportion, and so do the limits that are derived from them. Reservations
//! that exist keep their size, and new ones wait until they fit into the smaller pool.

use std::sync::atomic::{AtomicU64, Ordering};

use super::queue::PoolSize;
use super::spare::Claim;

/// The pools keep at least this much together, which is what the smallest budget gives them.
const POOLS_BYTES_MIN: u64 = 5 << 20;

static BYTES: AtomicU64 = AtomicU64::new(0);

/// Memory that the pools have given up. Dropping this returns it.
pub(crate) struct SetAside {
    bytes: u64,
    _claim: Claim,
}

impl SetAside {
    /// Sets aside up to `bytes`, as far as [`Self::bytes_max`] allows.
    pub(crate) fn new(bytes: u64) -> Self {
        let bytes = bytes.min(Self::bytes_max());
        BYTES.fetch_add(bytes, Ordering::Relaxed);
        Self { bytes, _claim: super::spare().claim_until_drop(bytes) }
    }

    pub(crate) fn bytes_max() -> u64 {
        pools_bytes().saturating_sub(POOLS_BYTES_MIN)
    }

    /// Returns how much to set aside for `permanent` bytes, and for one buffer of `block` bytes at
    /// a time. Such a buffer uses the largest reservation of the work pool, which itself shrinks.
    pub(crate) fn bytes_for(permanent: u64, block: u64) -> u64 {
        // The largest reservation is a third of the pools.
        let shortfall = (block + permanent / 3).saturating_sub(super::shares().block_bytes_max);
        permanent + if block == 0 { 0 } else { shortfall * 3 / 2 }
    }
}

impl Drop for SetAside {
    fn drop(&mut self) {
        BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn pools_bytes() -> u64 {
    super::shares().requests.bytes() + super::shares().work.bytes()
}

/// Returns what is left of a pool of this size.
pub(super) fn remainder(size: PoolSize) -> PoolSize {
    let bytes = BYTES.load(Ordering::Relaxed);
    if bytes == 0 {
        return size;
    }
    // Only a small budget has memory set aside, so the product does not overflow.
    let shrunk = |part: u64| part - part * bytes.min(SetAside::bytes_max()) / pools_bytes();
    PoolSize { common: shrunk(size.common), largest: shrunk(size.largest) }
}
