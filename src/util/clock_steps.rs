//! Notices steps of the wall clock. Times are in milliseconds since 1970.

use std::ops::Range;
use std::time::Instant;

/// A smaller step back is not a clock's: two threads stamp entries just before they are appended.
pub(crate) const SETBACK_MIN_MS: i64 = 1000;

/// An entry that is further ahead of this machine's clock was dated by a wrong clock.
pub(crate) const SKEW_MAX_MS: i64 = 600_000;

/// The times that the clock has shown since its last step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockSteps {
    first: i64,
    last: i64,
    /// When it showed `last`.
    at: Instant,
}

impl ClockSteps {
    pub(crate) const fn new(time: i64, at: Instant) -> Self {
        Self { first: time, last: time, at }
    }

    /// Records the next reading. After a step, it returns the times that the clock will show
    /// again. There are none after a step forward.
    pub(crate) fn observe(&mut self, now: Self) -> Option<Range<i64>> {
        let passed = now.at.saturating_duration_since(self.at).as_millis();
        let expected = self.last.saturating_add(i64::try_from(passed).unwrap_or(i64::MAX));
        let before = std::mem::replace(self, now);
        if expected.abs_diff(now.last) <= SETBACK_MIN_MS.unsigned_abs() {
            self.first = before.first;
            return None;
        }
        Some(now.last.max(before.first)..expected)
    }
}
