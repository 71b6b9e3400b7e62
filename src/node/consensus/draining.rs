//! Decides when a leader that is about to step down holds back new requests, and when it stops
//! waiting for the running ones.
//!
//! A leadership transfer waits for the work that would fail without the leadership, and new writes
//! should continue during that wait. The leader therefore first lets the older requests finish. It
//! then holds back new requests, but only for `HOLD_MAX`, or behind a running write, for which they
//! would have to wait anyway. If other work is still running after that, the leader releases the
//! requests and tries again later, until an overall timeout expires.
//!
//! This module is only the policy. `leadership_transfer` opens and closes the request gate.

use std::time::Duration;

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

/// What the leader should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrainStep {
    /// Admit new requests.
    Pass,
    /// Hold back new requests, and keep waiting.
    Hold,
    /// Hold back new requests and step down, because the running requests have ended or timed out.
    StepDown,
}

/// The progress of a leader that waits for its requests before it steps down.
#[derive(Default)]
pub(super) struct RequestDrain {
    /// The total time since the leader began to wait, across all attempts.
    pub(super) waited: Duration,
    /// How many generations of request permits the gate has begun during this attempt. After two,
    /// all requests from before the attempt have ended.
    pub(super) generations: u8,
    /// Whether a request with several steps is running, such as an upload.
    pub(super) has_transfer: bool,
    /// The value of `waited` when the leader began to hold back requests.
    held_since: Option<Duration>,
    /// The next attempt does not begin until `waited` reaches this value.
    paused_until: Duration,
}

impl RequestDrain {
    /// Decides the next step, given the work that is running now.
    pub(super) fn next_step(&mut self, work: LeaderWork) -> DrainStep {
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
