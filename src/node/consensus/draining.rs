//! Decides when a leader that is about to step down holds back new requests, and when it stops
//! waiting for the running ones.
//!
//! A leadership transfer waits for the work that would fail without the leadership, and new writes
//! should continue during that wait. The leader therefore first lets the older requests finish. It
//! then holds back new requests, but only for `HOLD_MAX`, or behind a running write, for which they
//! would have to wait anyway. If other work is still running after that, the leader releases the
//! requests and tries again later, until an overall timeout expires.
//!
//! `RequestDrain` is that policy, and `RequestHold` opens and closes the request gate by it.

use std::sync::Arc;
use std::time::Duration;

use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, NodeId};

/// How long new requests are held back for running writes before a transfer by priority is
/// postponed.
pub(super) const DRAIN_TICKS: u32 = TICKS_PER_ELECTION / 2;

/// The longest time for which the request gate stays closed. After draining, a transfer ends within
/// one election timeout, and the resulting election takes less than another.
const CLOSED_TICKS_MAX: u32 = DRAIN_TICKS + 2 * TICKS_PER_ELECTION;

/// How long new requests are held back for work other than a write. Including the election, a write
/// then waits for less than half a second. Between two attempts, requests are admitted for at least
/// this long.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(150);

/// How long a leader waits for its open transactions. The wait is limited because a client may have
/// abandoned a transaction, and because Docker kills a process that takes 10 seconds to stop.
const REQUESTS_WAIT: Duration = Duration::from_secs(5);

/// How long new requests are held back for a write, or for a transaction that has written.
const WRITES_WAIT: Duration = Duration::from_secs(2);

/// The longest wait for an upload or an uncommitted entry, which a slow link may delay. For
/// comparison, a follower waits 30 seconds for a forwarded request that is held back.
const TRANSFERS_WAIT: Duration = Duration::from_secs(20);

/// The work that is running on the leader. If several kinds are running, the last variant that
/// applies is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderWork {
    Nothing,
    /// Work that blocks no write: an upload, a backup, or a transaction that has only read.
    Background,
    Write,
    UncommittedEntry,
}

/// Holds back new requests while the leadership changes hands.
pub(super) struct RequestHold {
    shared: Arc<SharedState>,
    /// The length of one tick.
    tick: Duration,
    /// This node has closed its request gate.
    is_closed: bool,
    /// The wait for running requests before a requested transfer, or before a demotion or removal
    /// of this leader.
    drain: Option<RequestDrain>,
}

impl RequestHold {
    pub(super) fn new(shared: Arc<SharedState>, tick: Duration) -> Self {
        Self { shared, tick, is_closed: false, drain: None }
    }

    /// Prepares to give up the leadership. Returns true once new requests are held back and the
    /// running ones have ended or timed out.
    pub(super) fn drain(&mut self, core: &Core) -> bool {
        let work = self.leader_work(core);
        let (drain, gate) = (self.drain.get_or_insert_default(), &self.shared.request_gate);
        while drain.generations < 2 && gate.advance_generation() {
            drain.generations += 1;
        }
        drain.has_transfer = gate.has_admissions();
        let step = drain.next_step(work);
        if step == DrainStep::Pass {
            self.open();
            return false;
        }
        self.close();
        // A request may have entered just before the gate closed.
        step == DrainStep::StepDown && self.leader_work(core) == work
    }

    pub(super) fn leader_work(&self, core: &Core) -> LeaderWork {
        let gate = &self.shared.request_gate;
        if core.commit() < core.last().index {
            LeaderWork::UncommittedEntry
        } else if gate.is_empty() {
            LeaderWork::Nothing
        } else if gate.has_writes() || self.shared.writer.lease_holder.get().is_some() {
            LeaderWork::Write
        } else {
            LeaderWork::Background
        }
    }

    /// Makes new requests wait until a leader is known, for `CLOSED_TICKS_MAX` at most.
    pub(super) fn close(&mut self) {
        self.shared.request_gate.close(self.tick * CLOSED_TICKS_MAX);
        self.is_closed = true;
    }

    fn open(&mut self) {
        self.is_closed = false;
        self.shared.request_gate.open();
    }

    /// Counts a tick towards the timeouts of `drain`. Returns whether the leader is draining.
    pub(super) fn tick_drain(&mut self) -> bool {
        let Some(drain) = &mut self.drain else { return false };
        drain.waited += self.tick;
        true
    }

    pub(super) fn end_drain(&mut self) {
        self.drain = None;
    }

    /// Admits requests again once there is a leader that will stay, so that they go to that leader.
    pub(super) fn open_if_settled(&mut self, core: &Core, own_id: &NodeId) {
        // A removed node never learns of the next leader.
        let is_removed = || !core.configuration().contains(own_id);
        if self.is_closed
            && self.drain.is_none()
            && does_leader_vote(core).unwrap_or_else(is_removed)
        {
            self.open();
        }
    }
}

/// Whether the current leader is a voter, or `None` if there is no leader. A leader that is not
/// a voter is about to step down.
pub(super) fn does_leader_vote(core: &Core) -> Option<bool> {
    core.leader().map(|leader| core.configuration().is_voter(leader))
}

/// What the leader should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainStep {
    /// Admit new requests.
    Pass,
    /// Hold back new requests, and keep waiting.
    Hold,
    /// Hold back new requests and step down, because the running requests have ended or timed out.
    StepDown,
}

/// The progress of a leader that waits for its requests before it steps down.
#[derive(Default)]
struct RequestDrain {
    /// The total time since the leader began to wait, across all attempts.
    waited: Duration,
    /// How many generations of request permits the gate has begun during this attempt. After two,
    /// all requests from before the attempt have ended.
    generations: u8,
    /// Whether a request with several steps is running, such as an upload.
    has_transfer: bool,
    /// The value of `waited` when the leader began to hold back requests.
    held_since: Option<Duration>,
    /// The next attempt does not begin until `waited` reaches this value.
    paused_until: Duration,
}

impl RequestDrain {
    /// Decides the next step, given the work that is running now.
    fn next_step(&mut self, work: LeaderWork) -> DrainStep {
        let waited = self.waited;
        let is_overdue = waited >= if self.has_transfer { TRANSFERS_WAIT } else { REQUESTS_WAIT };
        let is_due = (self.generations >= 2 || is_overdue) && waited >= self.paused_until;
        if self.held_since.is_none() && !is_due {
            return DrainStep::Pass;
        }
        let held = waited.saturating_sub(*self.held_since.get_or_insert(waited));
        let holds = match work {
            LeaderWork::Nothing => return DrainStep::StepDown,
            LeaderWork::Background => held < HOLD_MAX,
            LeaderWork::Write => held < WRITES_WAIT,
            LeaderWork::UncommittedEntry => held < WRITES_WAIT || waited < TRANSFERS_WAIT,
        };
        if holds {
            return DrainStep::Hold;
        }
        if is_overdue {
            return DrainStep::StepDown;
        }
        *self = Self { waited, paused_until: waited + HOLD_MAX, ..Self::default() };
        DrainStep::Pass
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    /// Simulates a drain in which new `work` starts before each attempt. Returns the longest time
    /// for which requests were held back, and the total wait.
    fn simulate_drain(work: LeaderWork, has_transfer: bool) -> (Duration, Duration) {
        let (mut drain, mut ticks, mut longest) = (RequestDrain::default(), 0, 0);
        loop {
            (drain.generations, drain.has_transfer) = (2, has_transfer);
            match drain.next_step(work) {
                DrainStep::Pass => ticks = 0,
                DrainStep::Hold => ticks += 1,
                DrainStep::StepDown => return (TICK * longest, drain.waited),
            }
            longest = longest.max(ticks);
            drain.waited += TICK;
        }
    }

    #[test]
    fn only_writes_hold_requests_for_long_and_all_work_gets_its_timeout() {
        for (work, has_transfer, hold, wait) in [
            (LeaderWork::Nothing, false, Duration::ZERO, Duration::ZERO),
            (LeaderWork::Background, false, HOLD_MAX, REQUESTS_WAIT),
            (LeaderWork::Background, true, HOLD_MAX, TRANSFERS_WAIT),
            (LeaderWork::Write, false, WRITES_WAIT, REQUESTS_WAIT),
            (LeaderWork::UncommittedEntry, false, TRANSFERS_WAIT, TRANSFERS_WAIT),
        ] {
            let (held, waited) = simulate_drain(work, has_transfer);
            assert_eq!(held, hold, "{work:?}");
            assert!((wait..wait + WRITES_WAIT).contains(&waited), "{work:?}: {waited:?}");
        }
    }
}
