//! Decides which request for memory from a pool is granted next. This is a pure state machine
//! without a clock, lock or thread; `memory::pool` drives it.
//!
//! The memory that a statement needs is not known in advance, so *holders* (owners of a
//! reservation) request more while they already hold some. That could deadlock, so a pool has two
//! parts: one for the largest holder, and a common part that all other holders share. The largest
//! holder can therefore always grow, finish and free its memory.
//!
//! Waiters are served in ticket order, except that a small request may overtake a large one (more
//! than half of the common part) if it does not delay the large one.

use std::collections::BTreeMap;

/// The two parts of a pool, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolSize {
    /// The part shared by all holders except the largest.
    pub(crate) common: u64,
    /// The most that one holder can get.
    pub(crate) largest: u64,
}

impl PoolSize {
    /// Far more than any machine has, but small enough that sums do not overflow.
    pub(super) const UNLIMITED: Self = Self { common: 1 << 60, largest: 1 << 60 };

    pub(crate) const fn bytes(self) -> u64 {
        self.common + self.largest
    }
}

/// A holder's position in the queue. Lower numbers are served first.
pub(super) type QueueTicket = u64;

/// A holder's request to change its reservation from `from` to `to` bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResizeRequest {
    pub(super) ticket: QueueTicket,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// Which kinds of requests are waiting ahead of a given request.
#[derive(Clone, Copy, Default)]
struct WaitersAhead {
    small: bool,
    large: bool,
    /// A new holder that is waiting because of `admitted_max`. It needs existing holders to finish,
    /// so it must not block them.
    unadmitted: bool,
}

/// The holders and the waiters of one pool. `W` is what wakes a waiter.
#[derive(Debug)]
pub(super) struct WaitQueue<W> {
    size: PoolSize,
    /// A new holder must wait if the total would exceed this, unless the pool is empty.
    admitted_max: u64,
    /// The total bytes of all reservations.
    held: u64,
    /// The largest holder and its bytes. If this is `None`, all holders fit into the common part.
    largest: Option<(QueueTicket, u64)>,
    waiting: BTreeMap<QueueTicket, (ResizeRequest, W)>,
}

impl<W> WaitQueue<W> {
    pub(super) const fn new(size: PoolSize, admitted_max: u64) -> Self {
        Self { size, admitted_max, held: 0, largest: None, waiting: BTreeMap::new() }
    }

    pub(super) const fn resize(&mut self, size: PoolSize) {
        self.size = size;
    }

    pub(super) const fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn waiters(&self) -> usize {
        self.waiting.len()
    }

    /// Grants a request if it is its turn and it fits. Returns whether it was granted.
    pub(super) fn grant(&mut self, request: ResizeRequest) -> bool {
        let earlier = self.waiting.range(..request.ticket).map(|(_, (request, _))| *request);
        let is_granted = self.may_grant(
            request,
            earlier.fold(WaitersAhead::default(), |ahead, waiter| self.add_waiter(ahead, waiter)),
        );
        if is_granted {
            self.set(request);
        }
        is_granted
    }

    pub(super) fn wait(&mut self, request: ResizeRequest, waker: W) {
        self.waiting.insert(request.ticket, (request, waker));
    }

    /// Whether a request is still not granted.
    pub(super) fn is_waiting(&self, ticket: QueueTicket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    /// Withdraws a request. Returns false if it was granted meanwhile.
    pub(super) fn withdraw(&mut self, ticket: QueueTicket) -> bool {
        self.waiting.remove(&ticket).is_some()
    }

    /// Adds a holder that will not grow, whether or not it fits. The current largest holder keeps
    /// its part, because it might otherwise wait for holders that are waiting for it.
    pub(super) fn add(&mut self, ticket: QueueTicket, bytes: u64) {
        self.held += bytes;
        self.largest.get_or_insert((ticket, bytes));
    }

    /// Resizes a reservation. The request must shrink it, or `may_grant` must have allowed it.
    pub(super) fn set(&mut self, ResizeRequest { ticket, from, to }: ResizeRequest) {
        self.held = self.held - from + to;
        if self.largest.is_none_or(|(largest, bytes)| largest == ticket || to > bytes) {
            self.largest = if to > 0 { Some((ticket, to)) } else { None };
        }
    }

    /// Grants the waiting requests whose turn has come, and returns their wakers.
    pub(super) fn serve(&mut self) -> Vec<W> {
        let (mut ahead, mut served) = (WaitersAhead::default(), Vec::new());
        for request in self.waiting.values().map(|(request, _)| *request).collect::<Vec<_>>() {
            if self.may_grant(request, ahead) {
                self.set(request);
                served.extend(self.waiting.remove(&request.ticket).map(|(_, waker)| waker));
            } else {
                ahead = self.add_waiter(ahead, request);
            }
        }
        served
    }

    const fn is_large(&self, bytes: u64) -> bool {
        bytes > self.size.common / 2
    }

    const fn is_unadmitted(&self, request: ResizeRequest, ahead: WaitersAhead) -> bool {
        let is_full = self.held > 0 && self.held + request.to > self.admitted_max;
        request.from == 0 && (is_full || ahead.unadmitted)
    }

    const fn add_waiter(&self, ahead: WaitersAhead, request: ResizeRequest) -> WaitersAhead {
        if self.is_unadmitted(request, ahead) {
            WaitersAhead { unadmitted: true, ..ahead }
        } else if self.is_large(request.to) {
            WaitersAhead { large: true, ..ahead }
        } else {
            WaitersAhead { small: true, ..ahead }
        }
    }

    /// Whether a request can be granted now. A small request may overtake a large one, but only
    /// into the common part, so that it does not delay the large one.
    fn may_grant(&self, request: ResizeRequest, ahead: WaitersAhead) -> bool {
        let (largest, largest_bytes) = self.largest.unzip();
        let (sum, largest_bytes) =
            (self.held - request.from + request.to, largest_bytes.unwrap_or(0));
        // A holder that is the largest but still small may not use the part that a large request is
        // waiting for.
        let uses_own_part = self.is_large(largest_bytes) || self.held > self.size.common;
        if largest == Some(request.ticket) && (uses_own_part || !ahead.large) {
            return true;
        }
        if ahead.small || (ahead.large && self.is_large(request.to)) {
            return false;
        }
        if self.is_unadmitted(request, ahead) {
            return false;
        }
        // The bytes in the largest holder's part do not count for the common part.
        let in_own_part = if !ahead.large {
            largest_bytes.max(request.to)
        } else if uses_own_part {
            largest_bytes
        } else {
            0
        };
        sum - in_own_part <= self.size.common
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Random;

    const SIZE: PoolSize = PoolSize { common: 100, largest: 200 };

    const fn request(ticket: QueueTicket, from: u64, to: u64) -> ResizeRequest {
        ResizeRequest { ticket, from, to }
    }

    #[test]
    fn waiters_are_served_in_order_and_small_ones_pass_a_large_one() {
        let mut queue = WaitQueue::new(SIZE, u64::MAX);
        assert!(queue.grant(request(1, 0, 200)) && !queue.grant(request(2, 0, 150)));
        queue.wait(request(2, 0, 150), 2);
        assert!(queue.grant(request(3, 0, 50)) && queue.grant(request(4, 0, 40)));
        queue.wait(request(5, 0, 20), 5);
        assert!(!queue.grant(request(6, 0, 1)), "it fits, but 5 came first");
        queue.wait(request(6, 0, 1), 6);
        queue.set(request(1, 200, 0));
        assert_eq!(queue.serve(), [2]);
        queue.set(request(4, 40, 0));
        assert_eq!((queue.serve(), queue.held()), (vec![5, 6], 221));
    }

    /// Holders grow in steps, shrink, give up and leave in any order.
    #[test]
    fn total_is_bounded_and_holders_never_deadlock() {
        for seed in 0..300 {
            let admitted_max = if seed % 3 == 0 { 80 } else { u64::MAX };
            let (mut random, mut queue) = (Random::new(seed), WaitQueue::new(SIZE, admitted_max));
            let mut holders: BTreeMap<QueueTicket, u64> =
                (0..20).map(|ticket| (ticket, 0)).collect();
            while !holders.is_empty() {
                let awake: Vec<_> =
                    holders.keys().filter(|ticket| !queue.is_waiting(**ticket)).collect();
                assert!(!awake.is_empty(), "seed {seed}: all wait: {queue:?}");
                let index = usize::try_from(random.below(awake.len() as u64)).unwrap();
                let (ticket, from) = (*awake[index], holders[awake[index]]);
                let step = if random.below(8) == 0 { 200 } else { 30 };
                let to = match random.below(6) {
                    0 => 0,
                    1 => from / 2,
                    _ => (from + 1 + random.below(step)).min(SIZE.largest),
                };
                if to <= from {
                    queue.set(request(ticket, from, to));
                } else if !queue.grant(request(ticket, from, to)) {
                    queue.wait(request(ticket, from, to), ());
                }
                holders.insert(ticket, to);
                holders.retain(|other, _| *other != ticket || to > 0);
                queue.serve();
                assert!(queue.held() <= SIZE.bytes(), "seed {seed}: {queue:?}");
            }
            assert_eq!(queue.held(), 0, "seed {seed}");
        }
    }
}
