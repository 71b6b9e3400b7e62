//! How long a sync takes on this node's disk, lately.
//!
//! An SD card may take seconds for what it did in milliseconds a moment ago. An election, and the
//! judgement that a disk stands still, must allow for that.

use std::time::{Duration, Instant};

/// Time after which a long sync counts for half: a card that tidies up does so now and then.
const HALF_LIFE: Duration = Duration::from_mins(1);

/// The longest sync that still counts.
#[derive(Debug, Default)]
pub(super) struct Pace {
    longest: Duration,
    /// When it was noted, or halved last.
    since: Option<Instant>,
}

impl Pace {
    /// A sync, or a step of a long one, has ended at `now`.
    pub(super) fn note(&mut self, took: Duration, now: Instant) {
        while let Some(since) = self.since.filter(|since| now >= *since + HALF_LIFE) {
            self.longest /= 2;
            self.since = (!self.longest.is_zero()).then_some(since + HALF_LIFE);
        }
        if took >= self.longest {
            self.longest = took;
            self.since = Some(now);
        }
    }

    pub(super) fn longest(&self) -> Duration {
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sync_counts_for_some_minutes() {
        let (begin, second) = (Instant::now(), Duration::from_secs(1));
        let mut pace = Pace::default();
        pace.note(second / 100, begin);
        pace.note(8 * second, begin + second);
        pace.note(second / 100, begin + 30 * second);
        assert_eq!(pace.longest(), 8 * second);
        pace.note(second / 100, begin + 121 * second);
        assert_eq!(pace.longest(), 2 * second);
        pace.note(second / 100, begin + 100_000 * second);
        assert_eq!(pace.longest(), second / 100);
    }
}
