//! Slows down those who guess passwords.
//!
//! Limits concurrent password checks: one per address, and a few hashes overall.
//!
//! Hashing is CPU-intensive. An address holds or waits for at most one hashing slot, which leaves
//! the rest to others. Its next attempt starts only once the previous result is known.
//!
//! Computes how long to delay the response to a wrong password. The caller supplies the time.
//!
//! Each address has a *heat* that rises by one per failure and decays over time. The first failures
//! are not delayed, to allow for typos. After that the delay doubles, up to [`DELAY_MAX`]. Delays
//! run one after another, even for parallel attempts. An address with too long a backlog is
//! blocked. An IPv6 /64 counts as one address, because an attacker controls all of it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::os;

/// Limit on concurrent hashes. Each takes a CPU core and, by default, 19 MiB.
const HASHES_MAX: usize = 2;

/// Timeout for the address's turn, and again for a hashing slot.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Number of failures without a delay.
const FREE: f64 = 5.0;

/// The first delay.
const DELAY_MIN: Duration = Duration::from_millis(100);

/// The longest delay. Each delay occupies a thread and one of the limited connections.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Backlog of delays above which an address is blocked, about ten responses. Blocking also rejects
/// correct passwords that are not cached.
const LINE_MAX: Duration = Duration::from_secs(10);

/// Time for the heat to drop by one.
const FORGOTTEN_IN: Duration = Duration::from_secs(5);

/// Cap on the heat, so that it decays within a few minutes.
const HEAT_MAX: f64 = 30.0;

/// Limit on tracked addresses. The one with the lowest heat is evicted first.
const ADDRESSES_MAX: usize = 4096;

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

/// Recent failures by address.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    heats: BTreeMap<IpAddr, Heat>,
}

#[derive(Clone, Copy, Debug)]
struct Heat {
    value: f64,
    at: Instant,
    /// When the last delayed response is due.
    answered_at: Instant,
}

impl Heat {
    fn now(self, now: Instant) -> f64 {
        let cooled = now.saturating_duration_since(self.at).as_secs_f64();
        (self.value - cooled / FORGOTTEN_IN.as_secs_f64()).max(0.0)
    }
}

impl Throttle {
    /// Returns how much longer `address` is blocked, if it is.
    pub(super) fn closed_for(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let heat = self.heats.get(&network(address))?;
        let line = heat.answered_at.saturating_duration_since(now);
        line.checked_sub(LINE_MAX).filter(|rest| !rest.is_zero())
    }

    /// Records a failure and returns how long to delay its response.
    pub(super) fn fail(&mut self, address: IpAddr, now: Instant) -> Duration {
        let network = network(address);
        let known = self.heats.get(&network).copied();
        if known.is_none() {
            self.make_room(now);
        }
        let before = known.map_or(0.0, |heat| heat.now(now));
        let value = (before + 1.0).min(HEAT_MAX);
        let line_ends = known.map_or(now, |heat| heat.answered_at.max(now));
        let answered_at = line_ends + delay(value);
        self.heats.insert(network, Heat { value, at: now, answered_at });
        answered_at.saturating_duration_since(now)
    }

    fn make_room(&mut self, now: Instant) {
        if self.heats.len() < ADDRESSES_MAX {
            return;
        }
        self.heats.retain(|_, heat| heat.now(now) > 0.0);
        if self.heats.len() >= ADDRESSES_MAX {
            let heats = self.heats.iter().map(|(address, heat)| (*address, heat.now(now)));
            let coolest = heats.min_by(|(_, one), (_, other)| one.total_cmp(other));
            coolest.and_then(|(address, _)| self.heats.remove(&address));
        }
    }
}

/// The delay for one failure at this heat, excluding the backlog.
fn delay(heat: f64) -> Duration {
    if heat <= FREE {
        return Duration::ZERO;
    }
    DELAY_MIN.mul_f64((heat - FREE - 1.0).max(0.0).exp2().min(1000.0)).min(DELAY_MAX)
}

/// Returns the throttling key: an IPv4 address or an IPv6 /64.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX)).into(),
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

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn guesses_wait_longer_and_longer_and_are_forgotten() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        let one = address("10.0.0.1");
        let mut waits = Vec::new();
        for _ in 0..12 {
            let wait = throttle.fail(one, now);
            waits.push(wait.as_millis());
            // Ignore the slight decay during the wait.
            throttle.heats.values_mut().for_each(|heat| heat.at += wait);
            now += wait;
            assert_eq!(throttle.closed_for(one, now), None);
        }
        assert_eq!(waits, [0, 0, 0, 0, 0, 100, 200, 400, 800, 1600, 2000, 2000]);
        assert_eq!(throttle.fail(address("10.0.0.2"), now), Duration::ZERO, "another one");
        let later = now + FORGOTTEN_IN * 31;
        assert_eq!(throttle.fail(one, later), Duration::ZERO);
    }

    #[test]
    fn guesses_at_once_wait_behind_each_other_until_no_more_are_looked_at() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let one = address("10.0.0.1");
        let mut waits = Vec::new();
        while throttle.closed_for(one, now).is_none() {
            waits.push(throttle.fail(one, now).as_millis());
        }
        assert_eq!(waits[5..], [100, 300, 700, 1500, 3100, 5100, 7100, 9100, 11_100]);
        assert_eq!(throttle.closed_for(one, now), Some(Duration::from_millis(1100)));
        assert_eq!(throttle.closed_for(address("10.0.0.2"), now), None, "another one");
        assert_eq!(throttle.closed_for(one, now + Duration::from_millis(1100)), None);
        // In the long run one every two seconds, however many are sent.
        let (mut looked_at, mut now) = (0, now);
        for _ in 0..600 {
            now += Duration::from_millis(100);
            while throttle.closed_for(one, now).is_none() {
                throttle.fail(one, now);
                looked_at += 1;
            }
        }
        assert!((25..=32).contains(&looked_at), "{looked_at} in a minute");
    }

    #[test]
    fn an_ipv6_network_is_one_address_and_a_mapped_one_is_ipv4() {
        assert_eq!(network(address("2001:db8::1:2:3:4")), network(address("2001:db8::9")));
        assert_ne!(network(address("2001:db8::1")), network(address("2001:db8:0:1::1")));
        assert_eq!(network(address("::ffff:10.0.0.1")), address("10.0.0.1"));
    }

    #[test]
    fn the_table_is_bounded_and_keeps_the_worst() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for _ in 0..9 {
            throttle.fail(address("10.9.9.9"), now);
        }
        let line = Duration::from_millis(1500);
        for number in 0..6000_u32 {
            throttle.fail(IpAddr::from(number.to_be_bytes()), now);
        }
        assert_eq!(throttle.heats.len(), ADDRESSES_MAX);
        assert_eq!(throttle.fail(address("10.9.9.9"), now) - line, Duration::from_millis(1600));
    }
}
