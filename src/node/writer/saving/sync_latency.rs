//! Tracks how long recent syncs of the Raft log took.
//!
//! An SD card can go from milliseconds to seconds per sync without warning. The writer thread
//! publishes these figures so that election timeouts and the detection of a hanging disk can allow
//! for that.

use std::time::{Duration, Instant};

/// The half-life of a slow sync's weight. It is long because an SD card's garbage collection makes
/// slow syncs recur.
const HALF_LIFE: Duration = Duration::from_mins(1);

/// A decaying maximum of sync durations.
#[derive(Debug, Default)]
pub(super) struct SyncLatency {
    pub(super) longest: Duration,
    /// The shorter of the last two syncs, so that a single stall does not raise it.
    pub(super) usual: Duration,
    last: Duration,
    /// When `longest` was last set or halved.
    since: Option<Instant>,
}

impl SyncLatency {
    /// Records a sync, or one step of a long sync, that ended at `now`.
    pub(super) fn record(&mut self, took: Duration, now: Instant) {
        self.usual = took.min(std::mem::replace(&mut self.last, took));
        while let Some(since) = self.since.filter(|since| now >= *since + HALF_LIFE) {
            self.longest /= 2;
            self.since = (!self.longest.is_zero()).then_some(since + HALF_LIFE);
        }
        if took >= self.longest {
            self.longest = took;
            self.since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sync_counts_for_some_minutes() {
        let (begin, second) = (Instant::now(), Duration::from_secs(1));
        let mut latency = SyncLatency::default();
        latency.record(second / 100, begin);
        latency.record(8 * second, begin + second);
        assert_eq!(latency.usual, second / 100);
        latency.record(7 * second, begin + 9 * second);
        assert_eq!(latency.usual, 7 * second);
        latency.record(second / 100, begin + 30 * second);
        assert_eq!(latency.longest, 8 * second);
        latency.record(second / 100, begin + 121 * second);
        assert_eq!(latency.longest, 2 * second);
        latency.record(second / 100, begin + 100_000 * second);
        assert_eq!(latency.longest, second / 100);
    }
}
