//! Flags that limit the resources clients can use.

use std::time::Duration;

use super::arguments::Values;
use crate::duration::Span;

/// With fewer connections, a browser could not load its first page.
const CONNECTIONS_MIN: u64 = 8;

/// Each connection may cost a thread and two memory maps. A process gets about 65,000 maps.
const CONNECTIONS_MAX: u64 = 30_000;

/// A lower body limit would reject ordinary requests.
const BODY_BYTES_MIN: u64 = 64 << 10;

/// A larger body would not fit in the budget for writes waiting on the disk.
const BODY_BYTES_MAX: u64 = 400 << 20;

/// Bounds the number of backup threads.
const BACKUPS_MAX: u64 = 1000;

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
    pub(super) fn new(values: &Values) -> Self {
        let number = |name| usize::try_from(values.count(name)).unwrap_or(usize::MAX);
        Self {
            connections_max: number("http-max-conns"),
            connections_per_address_max: number("http-max-conns-per-addr"),
            body_bytes_max: values.count("http-max-body"),
            held_bytes_max: Some(values.count("http-max-bodies")).filter(|max| *max > 0),
            statements_max: number("http-max-statements"),
            query_time_max: values.span("db-query-timeout").if_positive(),
            write_time_max: values.span("db-write-timeout").if_positive(),
            result_bytes_max: Some(values.count("db-max-result")).filter(|max| *max > 0),
            backups_max: number("backup-max"),
        }
    }
}

/// Validates the limit flags and returns the first error.
pub(super) fn check(values: &Values) -> Result<(), String> {
    let range = |name: &str, min: u64, max: u64| {
        let is_in = (min..=max).contains(&values.count(name));
        if is_in { Ok(()) } else { Err(format!("-{name} must be from {min} to {max}")) }
    };
    range("http-max-conns", CONNECTIONS_MIN, CONNECTIONS_MAX)?;
    range("http-max-conns-per-addr", CONNECTIONS_MIN, CONNECTIONS_MAX)?;
    range("backup-max", 1, BACKUPS_MAX)?;
    if values.count("http-max-statements") == 0 {
        return Err("-http-max-statements must be at least 1".to_owned());
    }
    if (1..BODY_BYTES_MIN).contains(&values.count("http-max-bodies")) {
        return Err("-http-max-bodies must be 0 or at least 64K".to_owned());
    }
    if !(BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(&values.count("http-max-body")) {
        return Err("-http-max-body must be from 64K to 400M".to_owned());
    }
    for name in ["db-query-timeout", "db-write-timeout"] {
        if values.span(name) < Span::default() {
            return Err(format!("-{name} must not be negative"));
        }
    }
    Ok(())
}
