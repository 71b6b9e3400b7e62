//! Notices steps back of the leader's clock while nothing is written.
//!
//! The entries show a step only as far as the last one before it. The idle time between that entry
//! and the step occurs twice too.

use std::time::Instant;

use crate::node::Handle;
use crate::os;
use crate::past::index::Setback;

/// A smaller step back is not a clock's: two threads stamp entries just before they are appended.
pub(super) const SETBACK_MIN_MS: i64 = 1000;

/// The times that the clock has shown since its last step, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shown {
    first: i64,
    last: i64,
    /// When it showed `last`, and the last entry by then.
    at: Instant,
    entry: u64,
}

impl Shown {
    pub(super) fn now(node: &Handle) -> Self {
        let time = i64::try_from(os::wall_clock().as_millis()).unwrap_or(i64::MAX);
        Self::new(time, os::now(), node.progress().1)
    }

    const fn new(time: i64, at: Instant, entry: u64) -> Self {
        Self { first: time, last: time, at, entry }
    }

    /// Takes the next look at the clock. Returns the times that it will show again.
    pub(super) fn follow(&mut self, now: Self) -> Option<Setback> {
        let passed = i64::try_from(now.at.saturating_duration_since(self.at).as_millis());
        let expected = self.last.saturating_add(passed.unwrap_or(i64::MAX));
        let before = std::mem::replace(self, now);
        if expected.abs_diff(now.last) <= SETBACK_MIN_MS.unsigned_abs() {
            self.first = before.first;
            return None;
        }
        let to = now.last.max(before.first);
        (to < expected).then_some(Setback { entry: before.entry + 1, from: expected, to })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_times_that_were_shown_occur_twice() {
        let (begin, hour) = (Instant::now(), 3_600_000);
        let look = |time, hours| Shown::new(time, begin + Duration::from_hours(hours), 7);
        let mut shown = look(0, 0);
        assert_eq!(shown.follow(look(2 * hour, 2)), None);
        assert_eq!(
            shown.follow(look(hour, 2)),
            Some(Setback { entry: 8, from: 2 * hour, to: hour })
        );
        assert_eq!(shown.follow(look(9000 * hour, 2)), None, "a step forward");
        let again = Setback { entry: 8, from: 9001 * hour, to: 9000 * hour };
        assert_eq!(shown.follow(look(2 * hour, 3)), Some(again));
    }
}
