//! Detects steps (jumps) of the wall clock by comparing it with the monotonic clock, and defines
//! the thresholds for clock irregularities. Times are in milliseconds since 1970.

use std::time::Instant;

/// A smaller backward difference is not blamed on the clock, because two threads stamp entries
/// shortly before they are appended, so dates can be slightly out of order.
pub(crate) const SETBACK_MIN_MS: i64 = 1000;

/// An entry that is dated further ahead of this machine's clock is assumed to come from a wrong
/// clock.
pub(crate) const SKEW_MAX_MS: i64 = 600_000;

/// The smallest step that a leader records. Leap seconds and short pauses of the machine stay below
/// it.
pub(crate) const STEP_MIN_MS: i64 = 2000;

/// The last reading of the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockSteps {
    last: i64,
    /// The monotonic time at which the wall clock showed `last`.
    at: Instant,
}

impl ClockSteps {
    pub(crate) const fn new(time: i64, at: Instant) -> Self {
        Self { last: time, at }
    }

    /// Records the next reading, and returns whether the clock has stepped since the previous one.
    pub(crate) fn observe(&mut self, now: Self) -> bool {
        let passed = now.at.saturating_duration_since(self.at).as_millis();
        let expected = self.last.saturating_add(i64::try_from(passed).unwrap_or(i64::MAX));
        *self = now;
        expected.abs_diff(now.last) > SETBACK_MIN_MS.unsigned_abs()
    }
}
