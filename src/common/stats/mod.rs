//! Process-wide event counters for `/debug/vars`, `/metrics` and OTLP.
//!
//! Keys match rqlite's expvar names where the meaning is the same; `http.all_*` and `log` are ours.
//! Counting is one relaxed atomic addition. It must stay lock-free, and no logic may depend on it.

pub(crate) mod latency;
mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub use table::{Row, Stat, TABLE};

/// The counter group for bytes written to disk, by purpose.
pub const WRITTEN: &str = "written";

/// The smallest unit that a disk writes.
const BLOCK_BYTES: u64 = 4096;

static COUNTERS: [AtomicU64; TABLE.len()] = [const { AtomicU64::new(0) }; TABLE.len()];

/// The value of a counter or gauge at one point in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The name of its map in `/debug/vars`. Gauges that describe the node's state have no group.
    pub(crate) group: Option<&'static str>,
    pub(crate) key: &'static str,
    pub(crate) help: &'static str,
    pub(crate) is_gauge: bool,
    pub(crate) value: u64,
}

/// Adds `n` to a counter.
pub fn add(stat: Stat, n: u64) {
    COUNTERS[stat as usize].fetch_add(n, Ordering::Relaxed);
}

/// The number of writes that this node has run as leader, and their total time in microseconds.
/// They are not in `TABLE`, the list of counters, because `/metrics` shows all of those.
static WRITES: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

/// Returns the number of writes and their total time in microseconds.
pub(crate) fn writes() -> [u64; 2] {
    WRITES.each_ref().map(|counter| counter.load(Ordering::Relaxed))
}

/// Runs a client's write and, if it succeeds, counts it and its duration.
pub(crate) fn timed_write<T, E>(write: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    write().inspect(|_| {
        let micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
        WRITES[0].fetch_add(1, Ordering::Relaxed);
        WRITES[1].fetch_add(micros, Ordering::Relaxed);
    })
}

/// Sets a gauge.
pub fn set(stat: Stat, value: u64) {
    COUNTERS[stat as usize].store(value, Ordering::Relaxed);
}

/// Sets a gauge to a duration: in microseconds if its key ends in `_us`, otherwise in milliseconds.
pub fn set_duration(stat: Stat, spent: Duration) {
    let is_micros = TABLE[stat as usize].key.ends_with("_us");
    let value = if is_micros { spent.as_micros() } else { spent.as_millis() };
    set(stat, u64::try_from(value).unwrap_or(u64::MAX));
}

/// Counts a synced write to the file range `from..to`, rounded out to whole blocks.
pub fn add_blocks(stat: Stat, from: u64, to: u64) {
    let blocks = to.div_ceil(BLOCK_BYTES).saturating_sub(from / BLOCK_BYTES);
    add(stat, blocks * BLOCK_BYTES);
}

/// Returns all counters with their current values.
pub fn snapshot() -> impl Iterator<Item = (&'static Row, u64)> {
    TABLE.iter().map(|row| (row, COUNTERS[row.stat as usize].load(Ordering::Relaxed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order_and_names_each_counter_once() {
        let names: std::collections::BTreeSet<_> =
            TABLE.iter().map(|row| (row.group, row.key)).collect();
        assert_eq!(names.len(), TABLE.len());
        for (index, row) in TABLE.iter().enumerate() {
            assert_eq!(row.stat as usize, index, "{}", row.key);
        }
    }

    #[test]
    fn a_write_is_as_large_as_the_blocks_it_touches() {
        let value = || snapshot().find(|(row, _)| row.stat == Stat::WrittenBackups).unwrap().1;
        for (from, to, blocks) in [(0, 1, 1), (4095, 4097, 2), (4096, 8192, 1), (5, 5, 1)] {
            let before = value();
            add_blocks(Stat::WrittenBackups, from, to);
            assert!(value() >= before + blocks * BLOCK_BYTES, "{from} to {to}");
        }
    }

    #[test]
    fn counting_shows_in_the_snapshot() {
        let value = || snapshot().find(|(row, _)| row.stat == Stat::UserReaps).unwrap().1;
        let before = value();
        add(Stat::UserReaps, 3);
        assert!(value() >= before + 3);
    }
}
