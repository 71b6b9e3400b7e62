//! Limits the requests that health probes, such as `/readyz`, cause at a target.
//!
//! A probe makes the leader check that the newest backup is still there, which is called a *lookup*.
//! Without probes, no lookups are made.

use std::time::Duration;

/// The shortest pause between two lookups, each of which costs a request or runs a command.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// While lookups succeed, the pause grows by `PAUSE_STEP` up to this limit, which is 1,440 requests
/// a day. It does not grow for a directory target.
const PAUSE_MAX: Duration = Duration::from_mins(1);
const PAUSE_STEP: Duration = Duration::from_millis(250);

/// A bucket may return metadata but refuse downloads, for example when its KMS key is disabled. A
/// lookup therefore also downloads the catalogue (the list of backups) this often.
const DOWNLOAD_EVERY: Duration = Duration::from_mins(30);

/// All times are monotonic.
#[derive(Default)]
pub(super) struct ProbeLimiter {
    admitted_at: Option<Duration>,
    /// The number of consecutive successful lookups that have cost something.
    successes: u32,
    downloaded_at: Option<Duration>,
}

impl ProbeLimiter {
    /// Returns whether a probe may cause a lookup now.
    pub(super) fn admit(&mut self, now: Duration) -> bool {
        let pause = (PAUSE_STEP * self.successes).clamp(PAUSE_MIN, PAUSE_MAX);
        let is_admitted = self.admitted_at.is_none_or(|at| now >= at + pause);
        if is_admitted {
            self.admitted_at = Some(now);
        }
        is_admitted
    }

    /// Returns whether the lookup that begins now must download the catalogue.
    pub(super) fn begin_download(&mut self, now: Duration) -> bool {
        let is_due = self.downloaded_at.is_none_or(|at| now >= at + DOWNLOAD_EVERY);
        if is_due {
            self.downloaded_at = Some(now);
        }
        is_due
    }

    pub(super) fn record_paid_success(&mut self) {
        self.successes = self.successes.saturating_add(1);
    }

    pub(super) fn record_failure(&mut self) {
        (self.successes, self.downloaded_at) = (0, None);
    }
}
