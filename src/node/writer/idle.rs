//! Tells when a node has become idle. It then flushes its cache, and shrinks its WAL and its log.

use std::time::{Duration, Instant};

use crate::os;
use crate::raft::Index;

/// The least time without entries after which files shrink. A shorter pause is part of a burst.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The size that the WAL and the log may each keep, to spare flash memory. It is the default of
/// `-raft-snap-wal-size`.
pub(super) const SMALL_BYTES: u64 = 4 << 20;

pub(super) struct Idle {
    pause: Duration,
    /// The applied index at `since`.
    applied: Index,
    since: Instant,
}

impl Idle {
    /// `interval` is how often checkpoints are considered.
    pub(super) fn new(interval: Duration) -> Self {
        Self { pause: interval.max(PAUSE_MIN), applied: 0, since: os::now() }
    }

    /// The time since an entry was applied, as far as earlier calls have seen.
    pub(super) fn time(&mut self, applied: Index) -> Duration {
        if applied != self.applied {
            (self.applied, self.since) = (applied, os::now());
        }
        os::since(self.since)
    }

    /// Whether another long pause has passed.
    pub(super) fn take_pause(&mut self, applied: Index) -> bool {
        let has_passed = self.time(applied) >= self.pause;
        if has_passed {
            self.since = os::now();
        }
        has_passed
    }
}
