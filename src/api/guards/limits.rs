//! Resource limits for API requests: the configured size and time limits (`Limits`), and a
//! non-blocking semaphore for requests of one kind (`ConcurrencyLimit`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub(in crate::api) const TOO_LARGE_FOR_NODES: &str = "the request exceeds -node-max-request-size: \
    send it to the leader without the parameter queue, or raise that limit";

/// Size and time limits for SQL requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Size limit for a body of statements. Processing keeps about three copies in memory: bytes,
    /// statements and log entry. Larger data goes through `/db/load`, which streams.
    pub body_bytes_max: u64,
    /// Limit on the total body size of all requests in progress.
    pub held_bytes_max: u64,
    /// Size limit for the body of a forwarded request. It also applies to a queued write, which is
    /// acknowledged before it is known whether it has to be forwarded.
    pub forwarded_bytes_max: u64,
    /// Limit on statements per request. Short ones take many times their size once parsed.
    pub statements_max: usize,
    /// Time limit for one read statement.
    pub query_time_max: Option<Duration>,
    /// Time limit for one write statement, enforced as a work budget. `None` uses the default.
    pub write_time_max: Option<Duration>,
    /// Approximate size limit for one statement's rows. 0 means no limit, since rows are streamed.
    pub result_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 256 << 20,
            held_bytes_max: 1 << 30,
            forwarded_bytes_max: u64::MAX,
            statements_max: 1_000_000,
            query_time_max: None,
            write_time_max: None,
            result_bytes_max: 0,
        }
    }
}

/// Returns the shorter of the requested and the configured timeout.
pub(in crate::api) fn shorter(
    requested: Option<Duration>,
    max: Option<Duration>,
) -> Option<Duration> {
    requested.into_iter().chain(max).min()
}

/// Converts a time limit to VM instructions. Returns at least 1, since 0 means the default.
pub(in crate::api) fn instructions(time: Duration) -> u64 {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    micros.saturating_mul(INSTRUCTIONS_PER_MICROSECOND).max(1)
}

/// SQLite VM instructions per microsecond of a write's `db_timeout`. Writes are limited by work
/// instead of time, because all nodes must abort a legacy entry (one that contains SQL instead of
/// pages) at the same point. Current machines run 20 to 100 instructions per microsecond, so the
/// limit is approximate.
const INSTRUCTIONS_PER_MICROSECOND: u64 = 50;

/// Limits how many requests of one kind run at a time. A request over the limit is refused instead
/// of waiting.
pub(in crate::api) struct ConcurrencyLimit {
    taken: Arc<AtomicUsize>,
    max: AtomicUsize,
}

/// The permit for one request, which is released on drop.
pub(in crate::api) struct ConcurrencyPermit(Arc<AtomicUsize>);

impl ConcurrencyLimit {
    pub(in crate::api) fn new(max: usize) -> Self {
        Self { taken: Arc::default(), max: max.into() }
    }

    pub(in crate::api) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Returns the number of permits in use, and the limit.
    pub(in crate::api) fn usage(&self) -> (usize, usize) {
        (self.taken.load(Ordering::Relaxed), self.max.load(Ordering::Relaxed))
    }

    pub(in crate::api) fn try_acquire(&self) -> Option<ConcurrencyPermit> {
        let permit = ConcurrencyPermit(Arc::clone(&self.taken));
        let before = self.taken.fetch_add(1, Ordering::Relaxed);
        (before < self.max.load(Ordering::Relaxed)).then_some(permit)
    }
}

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_converts_to_instructions() {
        assert_eq!(instructions(Duration::from_millis(1)), 1000 * INSTRUCTIONS_PER_MICROSECOND);
        assert_eq!(instructions(Duration::from_nanos(1)), 1);
        assert_eq!(instructions(Duration::MAX), u64::MAX);
    }
}
