//! Latency histograms of requests and log syncs, for `/metrics`.
//!
//! Recording takes two relaxed atomic additions. A snapshot derives its count from the buckets, so
//! the two always agree, but its sum may miss an observation that is still being recorded.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The upper bounds of the buckets. They range from a cached read to a sync on a stalling SD card.
const BOUNDS_MICROS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

pub(crate) static LOG_SYNCS: LatencyHistogram = LatencyHistogram::new();

static REQUESTS: [LatencyHistogram; RequestClass::ALL.len()] =
    [const { LatencyHistogram::new() }; RequestClass::ALL.len()];

pub(crate) struct LatencyHistogram {
    /// The last bucket has no upper bound.
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    sum_micros: AtomicU64,
}

pub(crate) struct LatencySnapshot {
    /// Each upper bound, with the number of observations that do not exceed it.
    pub(crate) buckets: [(Duration, u64); BOUNDS_MICROS.len()],
    pub(crate) count: u64,
    pub(crate) sum: Duration,
}

impl LatencyHistogram {
    const fn new() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; _], sum_micros: AtomicU64::new(0) }
    }

    pub(crate) fn record(&self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> LatencySnapshot {
        let mut count = 0;
        let buckets = std::array::from_fn(|bucket| {
            count += self.buckets[bucket].load(Ordering::Relaxed);
            (Duration::from_micros(BOUNDS_MICROS[bucket]), count)
        });
        count += self.buckets[BOUNDS_MICROS.len()].load(Ordering::Relaxed);
        let sum = Duration::from_micros(self.sum_micros.load(Ordering::Relaxed));
        LatencySnapshot { buckets, count, sum }
    }
}

/// The label of a request's histogram. A label for each route would create too many time series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    Execute,
    Query,
    /// `/db/request`, which mixes reads and writes.
    Request,
    /// libSQL's protocol.
    Hrana,
    Other,
}

impl RequestClass {
    pub(crate) const ALL: [Self; 5] =
        [Self::Execute, Self::Query, Self::Request, Self::Hrana, Self::Other];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Execute => "execute",
            Self::Query => "query",
            Self::Request => "request",
            Self::Hrana => "hrana",
            Self::Other => "other",
        }
    }

    pub(crate) fn histogram(self) -> &'static LatencyHistogram {
        &REQUESTS[self as usize]
    }
}

/// Records the time between its creation and its drop.
pub(crate) struct RequestTimer {
    class: RequestClass,
    began: Instant,
}

impl RequestTimer {
    pub(crate) fn start(class: RequestClass) -> Self {
        Self { class, began: Instant::now() }
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        self.class.histogram().record(self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bounds() {
        assert!(BOUNDS_MICROS.is_sorted());
        let histogram = LatencyHistogram::new();
        for micros in [0, 100, 101, 10_000_000, 10_000_001] {
            histogram.record(Duration::from_micros(micros));
        }
        let LatencySnapshot { buckets, count, sum } = histogram.snapshot();
        assert_eq!([0, 1, 14, 15].map(|bucket| buckets[bucket].1), [2, 3, 3, 4]);
        assert_eq!((count, sum), (5, Duration::from_micros(20_000_202)));
    }
}
