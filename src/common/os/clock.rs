//! The wall clock, the monotonic clock, thread CPU times and retry backoff. In tests, a simulation
//! can replace the wall clock and the monotonic clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

#[cfg(test)]
use super::simulated;

/// The start of 2026 in Unix milliseconds. This program was written later, so a clock that shows an
/// earlier time was never set. Small computers boot in 1970, in 2000, or on the day on which their
/// system was built.
pub(crate) const SET_SINCE: i64 = 1_767_225_600_000;

/// The processor time that this thread has used.
pub(crate) fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// How long this thread has waited for a processor so far (Linux: scheduler/sched-stats.rst).
pub(crate) fn run_queue_time() -> Option<Duration> {
    let line = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    line.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// The wall clock, as the time since 1970. It can jump backwards, so use it only for timestamps and
/// reports.
pub fn wall_clock() -> Duration {
    #[cfg(test)]
    if let Some(time) = simulated::get(|machine| machine.wall_clock) {
        return time;
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The wall clock in milliseconds.
pub(crate) fn unix_milliseconds() -> i64 {
    milliseconds(wall_clock())
}

/// Converts a duration to the unit of [`unix_milliseconds`], saturating on overflow.
pub(crate) fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// The monotonic clock.
pub fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = simulated::get(|machine| machine.now) {
        return now;
    }
    Instant::now()
}

/// Time elapsed since `then` on the monotonic clock.
pub fn since(then: Instant) -> Duration {
    now().saturating_duration_since(then)
}

/// How long to wait for another thread: `usual`, or zero in a single-threaded simulation.
pub fn patience(usual: Duration) -> Duration {
    #[cfg(test)]
    if simulated::is_set() {
        return Duration::ZERO;
    }
    usual
}

/// Exponential backoff: returns the next pause after `retries` earlier pauses. The pause doubles
/// from `first` up to `max`.
pub(crate) fn backoff(first: Duration, max: Duration, retries: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(retries)).min(max)
}

/// Returns the pause before the next poll of an operation that `began` at that time. It adds about a
/// tenth to a short operation, and a long one is polled five times a second.
pub(crate) fn poll_pause(began: Instant) -> Duration {
    (began.elapsed() / 10).clamp(Duration::from_millis(10), Duration::from_millis(200))
}
