//! Decides when a source shows a backup target that it still runs.
//!
//! An idle database uploads nothing, and so looks like a dead one from its target. The *sign of
//! life* is the small file `NAME.log/alive`. It states that the source was running at a certain
//! time, and that the target had all of its writes then. Only `quorlite verify` reads it. A restore
//! never depends on it, and it is unrelated to the `alive_at` with which timelines are ranked.

use std::time::Duration;

/// The longest pause after a failure, so that a short outage does not cost a whole period.
const RETRY_MAX: Duration = Duration::from_mins(1);

/// All times are monotonic.
pub(super) struct SignOfLife {
    /// `None` if the target has `alive=off`.
    every: Option<Duration>,
    due: Duration,
}

impl SignOfLife {
    /// The first sign is due after one period, so a node that crashes at each start sends none.
    pub(super) fn new(every: Option<Duration>, now: Duration) -> Self {
        Self { every, due: now.saturating_add(every.unwrap_or_default()) }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.every.is_some()
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.is_enabled() && now >= self.due
    }

    pub(super) fn next(&self) -> Option<Duration> {
        self.every.map(|_| self.due)
    }

    pub(super) fn hurry(&mut self) {
        self.due = Duration::ZERO;
    }

    pub(super) fn record_attempt(&mut self, is_stored: bool, now: Duration) {
        let every = self.every.unwrap_or_default();
        self.due = now.saturating_add(if is_stored { every } else { every.min(RETRY_MAX) });
    }
}
