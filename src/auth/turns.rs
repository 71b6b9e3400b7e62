//! Limits concurrent password checks: one per address, and a few hashes overall.
//!
//! Hashing is CPU-intensive. An address holds or waits for at most one hashing slot, which leaves
//! the rest to others. Its next attempt starts only once the previous result is known.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::throttle::network;
use crate::os;

/// Limit on concurrent hashes. Each takes a CPU core and, by default, 19 MiB.
const HASHES_MAX: usize = 2;

/// Timeout for the address's turn, and again for a hashing slot.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The per-address locks and the hashing slots.
pub(super) struct Turns {
    /// A reference count and a lock per network. An entry is removed when its count reaches zero.
    lines: Mutex<BTreeMap<IpAddr, (usize, Arc<Places>)>>,
    hashes: Places,
}

/// A semaphore built on a bounded channel. Each holder has one message in it.
struct Places(Sender<()>, Receiver<()>);

/// A semaphore permit, released on drop.
pub(super) struct Place<'t>(&'t Places);

/// An address's lock, released on drop.
pub(super) struct Turn<'t> {
    turns: &'t Turns,
    network: IpAddr,
    line: Arc<Places>,
    has_come: bool,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self { lines: Mutex::default(), hashes: Places::new(HASHES_MAX) }
    }

    /// Waits until no other check from this address is running. Returns `None` on timeout.
    pub(super) fn take(&self, address: IpAddr) -> Option<Turn<'_>> {
        let network = network(address);
        let line = {
            let mut lines = os::lock(&self.lines);
            let (count, line) =
                lines.entry(network).or_insert_with(|| (0, Arc::new(Places::new(1))));
            *count += 1;
            Arc::clone(line)
        };
        let has_come = line.enter(WAIT_MAX);
        let turn = Turn { turns: self, network, line, has_come };
        has_come.then_some(turn)
    }
}

impl Turn<'_> {
    /// Acquires a hashing slot. Returns `None` on timeout.
    pub(super) fn hash(&self) -> Option<Place<'_>> {
        self.turns.hashes.take(WAIT_MAX)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if self.has_come {
            self.line.leave();
        }
        let mut lines = os::lock(&self.turns.lines);
        if let Some((count, _)) = lines.get_mut(&self.network) {
            *count -= 1;
            if *count == 0 {
                lines.remove(&self.network);
            }
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.leave();
    }
}

impl Places {
    fn new(count: usize) -> Self {
        let (sender, receiver) = bounded(count);
        Self(sender, receiver)
    }

    fn take(&self, wait: Duration) -> Option<Place<'_>> {
        // Dropping a permit frees a slot, so none may be created without one.
        self.enter(wait).then(|| Place(self))
    }

    fn enter(&self, wait: Duration) -> bool {
        self.0.send_timeout((), wait).is_ok()
    }

    fn leave(&self) {
        // Remove the message that `enter` sent.
        self.1.try_recv().ok();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread::{scope, sleep};

    use super::*;

    #[test]
    fn many_of_one_address_leave_a_place_to_others() {
        let turns = Turns::new();
        let (guesser, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let inside = AtomicUsize::new(0);
        let gate = std::sync::RwLock::new(());
        scope(|scope| {
            let _closed = gate.write().unwrap();
            for _ in 0..20 {
                scope.spawn(|| {
                    let turn = turns.take(guesser).unwrap();
                    let _place = turn.hash().unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "one at a time");
                    drop(gate.read());
                    sleep(Duration::from_millis(10));
                    inside.fetch_sub(1, Ordering::SeqCst);
                });
            }
            while turns.hashes.0.is_empty() || os::lock(&turns.lines)[&guesser].0 < 2 {
                sleep(Duration::from_millis(1));
            }
            let turn = turns.take(other).unwrap();
            let _place = turn.hash().unwrap();
            assert!(os::lock(&turns.lines)[&guesser].0 > 1, "the others still wait");
        });
        assert!(os::lock(&turns.lines).is_empty() && turns.hashes.0.is_empty(), "all have gone");
    }

    #[test]
    fn a_timeout_frees_no_slot() {
        let places = Places::new(1);
        let held = places.take(Duration::ZERO).unwrap();
        assert!((0..2).all(|_| places.take(Duration::ZERO).is_none()));
        drop(held);
        assert!(places.take(Duration::ZERO).is_some());
    }
}
