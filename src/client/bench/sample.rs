//! Latency histograms, error counts and medians for the benchmark.
//!
//! Histogram buckets are logarithmic and about 1.6 % wide, so recording a latency is one addition
//! and memory use is constant.

use std::time::Duration;

/// Log2 of the number of buckets per power of two.
const PRECISION_BITS: u32 = 6;
/// The number of buckets per power of two.
const PER_OCTAVE: usize = 1 << PRECISION_BITS;

/// Latencies are capped at 137 s, which exceeds the request timeout.
const NANOSECONDS_MAX: u64 = (1 << 37) - 1;
const BUCKETS: usize = (37 - PRECISION_BITS as usize + 1) * PER_OCTAVE;

/// Latencies of one client in one round.
#[derive(Clone)]
pub(super) struct Histogram {
    counts: Vec<u32>,
}

/// Error counts by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(super) struct ErrorCounts {
    /// Replies whose status was not 200.
    pub(super) status: u64,
    /// Replies with `"error"` in the body.
    pub(super) sql: u64,
    /// Connections that were refused, closed, timed out or sent invalid HTTP.
    pub(super) broken: u64,
    /// The message of the first error.
    pub(super) first: Option<String>,
}

/// The measurements of one round.
#[derive(Clone, Default)]
pub(super) struct RoundSample {
    pub(super) latencies: Histogram,
    pub(super) errors: ErrorCounts,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { counts: vec![0; BUCKETS] }
    }
}

impl Histogram {
    pub(super) fn record(&mut self, latency: Duration) {
        self.counts[bucket(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX))] += 1;
    }

    pub(super) fn count(&self) -> u64 {
        self.counts.iter().copied().map(u64::from).sum()
    }

    /// Returns the given percentile in microseconds, or 0 if the histogram is empty.
    pub(super) fn percentile(&self, percent: u64) -> f64 {
        let rank = (self.count() * percent).div_ceil(100);
        let mut seen = 0;
        for (index, count) in self.counts.iter().enumerate() {
            seen += u64::from(*count);
            if seen >= rank && seen > 0 {
                return middle(index) / 1000.0;
            }
        }
        0.0
    }

    fn add(&mut self, other: &Histogram) {
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
    }
}

impl ErrorCounts {
    pub(super) fn count(&self) -> u64 {
        self.status + self.sql + self.broken
    }

    fn add(&mut self, other: &ErrorCounts) {
        self.status += other.status;
        self.sql += other.sql;
        self.broken += other.broken;
        self.first = self.first.take().or_else(|| other.first.clone());
    }
}

impl RoundSample {
    /// Adds another client's measurements of the same round.
    pub(super) fn add(&mut self, other: &RoundSample) {
        self.latencies.add(&other.latencies);
        self.errors.add(&other.errors);
    }
}

/// Returns the bucket index of a latency. Each value below `PER_OCTAVE` has its own bucket, and
/// each further power of two is divided into `PER_OCTAVE` buckets.
fn bucket(nanoseconds: u64) -> usize {
    let value = nanoseconds.min(NANOSECONDS_MAX);
    let shift = value.max(1).ilog2().saturating_sub(PRECISION_BITS);
    let base = usize::try_from(shift).unwrap_or(0) * PER_OCTAVE;
    base + usize::try_from(value >> shift).unwrap_or(0)
}

/// Returns the midpoint of a bucket in nanoseconds, which is exact for a bucket of width 1.
fn middle(bucket: usize) -> f64 {
    let shift = (bucket / PER_OCTAVE).saturating_sub(1);
    let low = ((bucket - shift * PER_OCTAVE) as u64) << shift;
    let width = 1_u64 << shift;
    (low + (width - 1) / 2) as f64
}

/// Returns the median, or 0 for no values.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let half = values.len() / 2;
    match (values.len(), values.len() % 2) {
        (0, _) => 0.0,
        (_, 1) => values[half],
        _ => values[half - 1].midpoint(values[half]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram_with(nanoseconds: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::default();
        for value in nanoseconds {
            histogram.record(Duration::from_nanos(value));
        }
        histogram
    }

    #[test]
    fn values_are_close_to_their_bucket_midpoint() {
        for value in (0..200).chain([1_000, 65_535, 65_536, 1_234_567, 9_876_543_210]) {
            let (middle, value) = (middle(bucket(value)), value as f64);
            assert!((middle - value).abs() <= value / 64.0, "{value} became {middle}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1, "the last bucket takes the rest");
        assert!((1..1_000_000).is_sorted_by_key(bucket), "larger values, later buckets");
    }

    #[test]
    fn percentiles_are_ranks() {
        let hundred = histogram_with((1..=100).map(|i| i * 1_000_000));
        for (percent, expected) in [(1, 1_000.0), (50, 50_000.0), (99, 99_000.0), (100, 1e5)] {
            let actual: f64 = hundred.percentile(percent);
            assert!((actual - expected).abs() <= expected / 64.0, "p{percent} is {actual}");
        }
        assert!(histogram_with([]).percentile(50).abs() < f64::EPSILON, "nothing gives 0");
        assert!(histogram_with([0]).percentile(50).abs() < f64::EPSILON, "a zero is one");
        let mut both = histogram_with([1_000; 99]);
        both.add(&histogram_with([1_000_000_000]));
        assert_eq!(both.count(), 100, "added up");
        assert!(both.percentile(99) < 1.1 && both.percentile(100) > 9e5, "one slow of hundred");
    }

    #[test]
    fn medians_are_in_the_middle() {
        for (values, expected) in
            [(vec![], 0.0), (vec![7.0], 7.0), (vec![9.0, 1.0, 2.0], 2.0), (vec![4.0, 1.0], 2.5)]
        {
            assert!((median(values.clone()) - expected).abs() < 1e-9, "{values:?}");
        }
    }
}
