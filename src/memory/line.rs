//! Decides who gets memory from a pool next. It has no clock, lock or thread.
//!
//! Nobody knows in advance how much a statement needs, so holders ask for more while they hold
//! some. They cannot wait for each other forever: all but the largest share the common part, and
//! the largest has a part of its own. So the largest can always grow, finish and free memory.

use std::collections::BTreeMap;

/// The two parts of a pool, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    /// For all holders but the largest.
    pub(crate) common: u64,
    /// The most that one holder can get.
    pub(crate) largest: u64,
}

impl Size {
    /// Far more than any machine has, and small enough to add up.
    pub(super) const UNLIMITED: Self = Self { common: 1 << 60, largest: 1 << 60 };

    pub(crate) const fn bytes(self) -> u64 {
        self.common + self.largest
    }
}

/// A holder's position in the queue. Lower numbers are served first.
pub(super) type Ticket = u64;

/// A holder's request to grow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wish {
    pub(super) ticket: Ticket,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// The kinds of requests that wait in front of one.
#[derive(Clone, Copy, Default)]
struct Ahead {
    small: bool,
    large: bool,
    /// A newcomer that waits for holders to leave, and so must not hold them up.
    unadmitted: bool,
}

/// The holders and the waiters of one pool. `W` is what wakes a waiter.
#[derive(Debug)]
pub(super) struct Line<W> {
    size: Size,
    /// No newcomer is admitted beyond this sum, unless it is alone.
    admitted_max: u64,
    held: u64,
    /// The largest holder and its bytes. Without one, all holders fit into the common part.
    largest: Option<(Ticket, u64)>,
    waiting: BTreeMap<Ticket, (Wish, W)>,
}

impl<W> Line<W> {
    pub(super) const fn new(size: Size, admitted_max: u64) -> Self {
        Self { size, admitted_max, held: 0, largest: None, waiting: BTreeMap::new() }
    }

    pub(super) const fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn waiters(&self) -> usize {
        self.waiting.len()
    }

    /// Grants a request if it is its turn and it fits.
    pub(super) fn grant(&mut self, wish: Wish) -> bool {
        let earlier = self.waiting.range(..wish.ticket).map(|(_, (wish, _))| *wish);
        let may = self.may(wish, earlier.fold(Ahead::default(), |ahead, it| self.with(ahead, it)));
        if may {
            self.set(wish);
        }
        may
    }

    pub(super) fn wait(&mut self, wish: Wish, waker: W) {
        self.waiting.insert(wish.ticket, (wish, waker));
    }

    /// Whether a request is still not granted.
    pub(super) fn is_waiting(&self, ticket: Ticket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    /// Withdraws a request. Returns false if it was granted meanwhile.
    pub(super) fn leave(&mut self, ticket: Ticket) -> bool {
        self.waiting.remove(&ticket).is_some()
    }

    /// Adds a holder that will not grow, whether or not it fits. The largest keeps its part, or
    /// it might wait for those that wait for it.
    pub(super) fn add(&mut self, ticket: Ticket, bytes: u64) {
        self.held += bytes;
        self.largest.get_or_insert((ticket, bytes));
    }

    /// Changes what a holder has. It must be less, or be allowed.
    pub(super) fn set(&mut self, Wish { ticket, from, to }: Wish) {
        self.held = self.held - from + to;
        if self.largest.is_none_or(|(largest, bytes)| largest == ticket || to > bytes) {
            self.largest = if to > 0 { Some((ticket, to)) } else { None };
        }
    }

    /// Grants the waiting requests whose turn has come, and returns their wakers.
    pub(super) fn serve(&mut self) -> Vec<W> {
        let (mut ahead, mut served) = (Ahead::default(), Vec::new());
        for wish in self.waiting.values().map(|(wish, _)| *wish).collect::<Vec<_>>() {
            if self.may(wish, ahead) {
                self.set(wish);
                served.extend(self.waiting.remove(&wish.ticket).map(|(_, waker)| waker));
            } else {
                ahead = self.with(ahead, wish);
            }
        }
        served
    }

    const fn is_large(&self, bytes: u64) -> bool {
        bytes > self.size.common / 2
    }

    const fn is_unadmitted(&self, wish: Wish, ahead: Ahead) -> bool {
        let is_full = self.held > 0 && self.held + wish.to > self.admitted_max;
        wish.from == 0 && (is_full || ahead.unadmitted)
    }

    const fn with(&self, ahead: Ahead, wish: Wish) -> Ahead {
        if self.is_unadmitted(wish, ahead) {
            Ahead { unadmitted: true, ..ahead }
        } else if self.is_large(wish.to) {
            Ahead { large: true, ..ahead }
        } else {
            Ahead { small: true, ..ahead }
        }
    }

    /// A small request may pass a large one, but only into the common part, so it does not delay
    /// it.
    fn may(&self, wish: Wish, ahead: Ahead) -> bool {
        let (largest, largest_bytes) = self.largest.unzip();
        let (sum, largest_bytes) = (self.held - wish.from + wish.to, largest_bytes.unwrap_or(0));
        // A small holder has no claim to the part that a large request waits for.
        let is_placed = self.is_large(largest_bytes) || self.held > self.size.common;
        if largest == Some(wish.ticket) && (is_placed || !ahead.large) {
            return true;
        }
        if ahead.small || (ahead.large && self.is_large(wish.to)) {
            return false;
        }
        if self.is_unadmitted(wish, ahead) {
            return false;
        }
        // The bytes in the largest holder's part do not count for the common part.
        let apart = if !ahead.large {
            largest_bytes.max(wish.to)
        } else if is_placed {
            largest_bytes
        } else {
            0
        };
        sum - apart <= self.size.common
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Random;

    const SIZE: Size = Size { common: 100, largest: 200 };

    const fn wish(ticket: Ticket, from: u64, to: u64) -> Wish {
        Wish { ticket, from, to }
    }

    #[test]
    fn waiters_are_served_in_order_and_small_ones_pass_a_large_one() {
        let mut line = Line::new(SIZE, u64::MAX);
        assert!(line.grant(wish(1, 0, 200)) && !line.grant(wish(2, 0, 150)));
        line.wait(wish(2, 0, 150), 2);
        assert!(line.grant(wish(3, 0, 50)) && line.grant(wish(4, 0, 40)));
        line.wait(wish(5, 0, 20), 5);
        assert!(!line.grant(wish(6, 0, 1)), "it fits, but 5 came first");
        line.wait(wish(6, 0, 1), 6);
        line.set(wish(1, 200, 0));
        assert_eq!(line.serve(), [2]);
        line.set(wish(4, 40, 0));
        assert_eq!((line.serve(), line.held()), (vec![5, 6], 221));
    }

    /// Holders grow in steps, shrink, give up and leave in any order.
    #[test]
    fn the_sum_is_bounded_and_somebody_can_always_go_on() {
        for seed in 0..300 {
            let admitted_max = if seed % 3 == 0 { 80 } else { u64::MAX };
            let (mut random, mut line) = (Random::new(seed), Line::new(SIZE, admitted_max));
            let mut holders: BTreeMap<Ticket, u64> = (0..20).map(|ticket| (ticket, 0)).collect();
            while !holders.is_empty() {
                let awake: Vec<_> = holders.keys().filter(|it| !line.is_waiting(**it)).collect();
                assert!(!awake.is_empty(), "seed {seed}: all wait: {line:?}");
                let place = usize::try_from(random.below(awake.len() as u64)).unwrap();
                let (ticket, from) = (*awake[place], holders[awake[place]]);
                let step = if random.below(8) == 0 { 200 } else { 30 };
                let to = match random.below(6) {
                    0 => 0,
                    1 => from / 2,
                    _ => (from + 1 + random.below(step)).min(SIZE.largest),
                };
                if to <= from {
                    line.set(wish(ticket, from, to));
                } else if !line.grant(wish(ticket, from, to)) {
                    line.wait(wish(ticket, from, to), ());
                }
                holders.insert(ticket, to);
                holders.retain(|other, _| *other != ticket || to > 0);
                line.serve();
                assert!(line.held() <= SIZE.bytes(), "seed {seed}: {line:?}");
            }
            assert_eq!(line.held(), 0, "seed {seed}");
        }
    }
}
