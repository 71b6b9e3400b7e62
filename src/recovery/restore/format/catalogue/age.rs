//! Tracks the age of a backup for retention by time, without trusting the wall clock.
//!
//! If age were simply the current time minus the backup's time, a clock that jumps ahead by years
//! would expire every backup. The age is therefore accumulated in small steps, and an implausibly
//! large step adds at most one period.

use serde::{Deserialize, Serialize};

/// The accumulated age of a backup. All fields are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct CountedAge {
    /// The age itself.
    pub(crate) ms: i64,
    /// The wall clock at the last update.
    at: i64,
    /// What the clock that was furthest ahead would have shown at the last update. Leaders with
    /// different clocks may alternate, and the difference between their clocks must count only
    /// once.
    peak: i64,
}

impl CountedAge {
    pub(crate) fn new(taken_at: i64) -> Self {
        Self { ms: 0, at: taken_at, peak: taken_at }
    }

    /// Adds the time up to `now`. Calls are usually `period` apart. A much longer step may be a
    /// clock jump or a time without power, and counts as at most one period.
    pub(crate) fn advance(&mut self, now: i64, period: i64) {
        let mut step = now.saturating_sub(self.at);
        if step.saturating_abs() > 2 * period {
            step = now.saturating_sub(self.peak).clamp(0, period);
        }
        let peak = self.peak.saturating_add(step).max(now);
        *self = Self { ms: self.ms.saturating_add(step), at: now, peak };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_adds_one_period_at_most() {
        for (case, readings, expected) in [
            ("steady", [10, 20, 31, 40], 40),
            ("ahead for good", [10, 9010, 9020, 9030], 40),
            ("ahead for a while", [9000, 0, 10, 20], 30),
            ("leaders far apart", [9000, 0, 9000, 0], 10),
            ("leaders a little apart", [15, 0, 15, 0], 0),
            ("1970 at each boot", [-9000, 10, -9000, 20], 20),
            ("absurd", [i64::MAX, i64::MIN, i64::MAX, 0], 10),
        ] {
            let mut age = CountedAge::new(0);
            readings.into_iter().for_each(|now| age.advance(now, 10));
            assert_eq!(age.ms, expected, "{case}");
        }
    }
}
