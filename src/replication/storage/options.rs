//! The sizes of the Raft log's segments, preallocated space and cache.

/// How the log uses disk and memory. The default suits everything except tests.
#[derive(Clone, Debug)]
pub struct Options {
    /// A new segment starts when the current one reaches this size. The log shrinks by whole
    /// segments, so a frequently compacted log takes twice this space.
    pub segment_bytes: u64,
    /// How far to zero-fill ahead of the records; 0 disables it. A sync then does not have to
    /// update the file length, which cuts the time of small batches by a third. Four times the
    /// default gains almost nothing, and increases the p99 latency of a single writer by 50 %.
    pub ahead_bytes: u64,
    /// The size of the cache of recent entries, which replication reads from.
    pub recent_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, ahead_bytes: 64 << 10, recent_bytes_max: 2 << 20 }
    }
}
