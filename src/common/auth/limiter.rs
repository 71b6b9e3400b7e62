//! Limits concurrent password checks, so that guessing cannot exhaust the CPU: one check per client
//! address, and a few hash computations overall.
//!
//! An address holds or waits for at most one hashing slot, which leaves the remaining slots to
//! other addresses. Its next attempt starts only once the previous result is known.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::common::os;
use crate::common::os::network::address_group;

/// Limit on concurrent hashes. Each takes a CPU core and, by default, 19 MiB.
const HASHES_MAX: usize = 2;

/// The longest wait for an address's lock, and separately for a hashing slot.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The per-address locks and the hashing slots.
pub(super) struct LoginLimiter {
    /// A reference count and a lock per network. An entry is removed when its count reaches zero.
    locks: Mutex<BTreeMap<IpAddr, (usize, Arc<ChannelSemaphore>)>>,
    hashes: ChannelSemaphore,
}

/// A semaphore built on a bounded channel. Each holder has one message in it.
struct ChannelSemaphore(Sender<()>, Receiver<()>);

/// A semaphore permit, released on drop.
pub(super) struct HashPermit<'t>(&'t ChannelSemaphore);

/// An address's lock, released on drop.
pub(super) struct AddressGuard<'t> {
    limiter: &'t LoginLimiter,
    network: IpAddr,
    address_lock: Arc<ChannelSemaphore>,
    is_acquired: bool,
}

impl LoginLimiter {
    pub(super) fn new() -> Self {
        Self { locks: Mutex::default(), hashes: ChannelSemaphore::new(HASHES_MAX) }
    }

    /// Waits until no other check from this address is running. Returns `None` on timeout.
    pub(super) fn take(&self, address: IpAddr) -> Option<AddressGuard<'_>> {
        let network = address_group(address);
        let address_lock = {
            let mut locks = os::lock(&self.locks);
            let (count, address_lock) =
                locks.entry(network).or_insert_with(|| (0, Arc::new(ChannelSemaphore::new(1))));
            *count += 1;
            Arc::clone(address_lock)
        };
        let is_acquired = address_lock.acquire(WAIT_MAX);
        let guard = AddressGuard { limiter: self, network, address_lock, is_acquired };
        is_acquired.then_some(guard)
    }
}

impl AddressGuard<'_> {
    /// Acquires a hashing slot. Returns `None` on timeout.
    pub(super) fn hash(&self) -> Option<HashPermit<'_>> {
        self.limiter.hashes.take(WAIT_MAX)
    }
}

impl Drop for AddressGuard<'_> {
    fn drop(&mut self) {
        if self.is_acquired {
            self.address_lock.release();
        }
        let mut locks = os::lock(&self.limiter.locks);
        if let Some((count, _)) = locks.get_mut(&self.network) {
            *count -= 1;
            if *count == 0 {
                locks.remove(&self.network);
            }
        }
    }
}

impl Drop for HashPermit<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl ChannelSemaphore {
    fn new(count: usize) -> Self {
        let (sender, receiver) = bounded(count);
        Self(sender, receiver)
    }

    fn take(&self, wait: Duration) -> Option<HashPermit<'_>> {
        // Dropping a permit frees a slot, so none may be created without one.
        self.acquire(wait).then(|| HashPermit(self))
    }

    fn acquire(&self, wait: Duration) -> bool {
        self.0.send_timeout((), wait).is_ok()
    }

    fn release(&self) {
        // Remove the message that `acquire` sent.
        self.1.try_recv().ok();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread::{scope, sleep};

    use super::*;

    #[test]
    fn one_address_cannot_take_all_hashing_slots() {
        let limiter = LoginLimiter::new();
        let (guesser, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let inside = AtomicUsize::new(0);
        let gate = std::sync::RwLock::new(());
        scope(|scope| {
            let _closed = gate.write().unwrap();
            for _ in 0..20 {
                scope.spawn(|| {
                    let guard = limiter.take(guesser).unwrap();
                    let _permit = guard.hash().unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "one at a time");
                    drop(gate.read());
                    sleep(Duration::from_millis(10));
                    inside.fetch_sub(1, Ordering::SeqCst);
                });
            }
            while limiter.hashes.0.is_empty() || os::lock(&limiter.locks)[&guesser].0 < 2 {
                sleep(Duration::from_millis(1));
            }
            let guard = limiter.take(other).unwrap();
            let _permit = guard.hash().unwrap();
            assert!(os::lock(&limiter.locks)[&guesser].0 > 1, "the others still wait");
        });
        assert!(
            os::lock(&limiter.locks).is_empty() && limiter.hashes.0.is_empty(),
            "all have gone"
        );
    }

    #[test]
    fn a_timeout_frees_no_slot() {
        let semaphore = ChannelSemaphore::new(1);
        let held = semaphore.take(Duration::ZERO).unwrap();
        assert!((0..2).all(|_| semaphore.take(Duration::ZERO).is_none()));
        drop(held);
        assert!(semaphore.take(Duration::ZERO).is_some());
    }
}
