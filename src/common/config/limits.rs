//! Flags that limit resources: the limits for clients, the thresholds for free disk space, and the
//! rate of the scrub (the periodic check of the whole database for corruption).

use std::time::Duration;

use super::arguments::FlagValues;

/// The default of `-disk-free-min` and `-disk-reserve`.
pub(super) const DEFAULT_BYTES: u64 = 16 << 20;

/// Each default is at most the disk's size divided by this, so that half of a small disk is left
/// for data.
const SHARE_OF_DISK: u64 = 4;

/// Resource limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Concurrent connections.
    pub connections_max: usize,
    /// Concurrent connections from one address.
    pub connections_per_address_max: usize,
    /// Bytes of statements in a request.
    pub body_bytes_max: u64,
    /// Bytes of statements in all concurrent requests; `None` derives it from the memory size.
    pub held_bytes_max: Option<u64>,
    /// Bytes in the body of a request that another node forwards; `None` is no limit.
    pub forwarded_bytes_max: Option<u64>,
    /// Statements in a request.
    pub statements_max: usize,
    /// Time limit for a read statement; `None` is no limit.
    pub query_time_max: Option<Duration>,
    /// Approximate time limit for a write statement; `None` uses the built-in limit.
    pub write_time_max: Option<Duration>,
    /// Bytes of the rows that a statement reads; `None` is no limit.
    pub result_bytes_max: Option<u64>,
    /// Concurrent backup downloads.
    pub backups_max: usize,
}

impl ClientLimits {
    pub(super) fn new(values: &FlagValues) -> Self {
        let number = |name| usize::try_from(values.count(name)).unwrap_or(usize::MAX);
        Self {
            connections_max: number("http-max-conns"),
            connections_per_address_max: number("http-max-conns-per-addr"),
            body_bytes_max: values.count("http-max-body"),
            held_bytes_max: values.limit("http-max-bodies"),
            forwarded_bytes_max: u64::try_from(values.int("node-max-request-size"))
                .ok()
                .filter(|bytes| *bytes > 0),
            statements_max: number("http-max-statements"),
            query_time_max: values.span("db-query-timeout").if_positive(),
            write_time_max: values.span("db-write-timeout").if_positive(),
            result_bytes_max: values.limit("db-max-result"),
            backups_max: number("backup-max"),
        }
    }
}

/// Disk space thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLimits {
    /// Free bytes below which writes are rejected; 0 rejects them only when the disk is full.
    pub free_bytes_min: u64,
    /// Bytes reserved for recovering from a full disk; 0 means no reserve.
    pub reserve_bytes: u64,
}

impl DiskLimits {
    /// Lowers any value that is still the default to what suits a disk of this size.
    pub(crate) fn for_disk_size(self, disk_bytes: u64) -> Self {
        let fit = |bytes| {
            if bytes == DEFAULT_BYTES { (disk_bytes / SHARE_OF_DISK).min(bytes) } else { bytes }
        };
        Self { free_bytes_min: fit(self.free_bytes_min), reserve_bytes: fit(self.reserve_bytes) }
    }
}

/// The scrub schedule and rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrub {
    /// Time between scrubs; `None` is never.
    pub interval: Option<Duration>,
    /// Bytes read per second; `None` is no limit.
    pub rate: Option<u64>,
}
