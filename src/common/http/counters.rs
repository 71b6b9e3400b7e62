//! The HTTP listener's counters, for metrics and tests.
//!
//! `Count` identifies a counter, `Tally` holds the live values, and `Counters` is a snapshot of
//! them. The values are relaxed atomics, so a snapshot is not consistent across counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// Identifies a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// Connections accepted.
    Accepted,
    /// Connections rejected at a connection or thread limit.
    Refused,
    /// Idle connections closed to free a slot for a new one.
    Evicted,
    /// Connections open now.
    Open,
    /// Connection threads, busy or idle.
    Threads,
    /// Accept errors, including running out of file descriptors.
    AcceptErrors,
    /// Requests given to the handler.
    Requests,
    /// Request heads rejected by the listener.
    BadRequests,
    /// Handlers that panicked.
    Panics,
    /// Timeouts while reading a request head.
    HeadTimeouts,
    /// Connections closed by the idle timeout.
    IdleTimeouts,
    /// Request bodies that were truncated, malformed or too slow.
    BadBodies,
    /// Responses that the client read too slowly.
    WriteTimeouts,
    /// Responses aborted because their source failed or ended early.
    BrokenReplies,
    /// TLS handshakes completed.
    Handshakes,
    /// TLS handshakes that failed or took too long.
    FailedHandshakes,
    /// Bytes read from clients.
    BytesIn,
    /// Bytes written to clients.
    BytesOut,
}

impl Count {
    /// Whether this is a gauge, which can also decrease.
    pub fn is_gauge(self) -> bool {
        matches!(self, Self::Open | Self::Threads)
    }
}

/// A counter's name and description.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The counter.
    pub count: Count,
    /// The name used in metrics and JSON.
    pub name: &'static str,
    /// The metric's help text.
    pub help: &'static str,
}

const fn row(count: Count, name: &'static str, help: &'static str) -> Row {
    Row { count, name, help }
}

/// The descriptions of all counters, in the order of [`Count`].
const TABLE: [Row; 18] = [
    row(Count::Accepted, "connections_accepted", "Connections accepted."),
    row(
        Count::Refused,
        "connections_refused",
        "Connections rejected at a connection or thread limit.",
    ),
    row(Count::Evicted, "connections_evicted", "Idle connections closed to admit new ones."),
    row(Count::Open, "connections_open", "Connections open now."),
    row(Count::Threads, "threads", "Connection threads, busy or idle."),
    row(
        Count::AcceptErrors,
        "accept_errors",
        "Accept errors, including running out of file descriptors.",
    ),
    row(Count::Requests, "requests", "Requests given to the handler."),
    row(Count::BadRequests, "bad_requests", "Request heads rejected by the listener."),
    row(Count::Panics, "panics", "Handlers that panicked."),
    row(Count::HeadTimeouts, "head_timeouts", "Timeouts while reading a request head."),
    row(Count::IdleTimeouts, "idle_timeouts", "Connections closed by the idle timeout."),
    row(
        Count::BadBodies,
        "bad_bodies",
        "Request bodies that were truncated, malformed or too slow.",
    ),
    row(Count::WriteTimeouts, "write_timeouts", "Responses that the client read too slowly."),
    row(
        Count::BrokenReplies,
        "broken_replies",
        "Responses aborted because their source failed or ended early.",
    ),
    row(Count::Handshakes, "tls_handshakes", "TLS handshakes completed."),
    row(
        Count::FailedHandshakes,
        "tls_handshakes_failed",
        "TLS handshakes that failed or took too long.",
    ),
    row(Count::BytesIn, "bytes_in", "Bytes read from clients."),
    row(Count::BytesOut, "bytes_out", "Bytes written to clients."),
];

/// A snapshot of a server's counters.
#[derive(Clone, Copy, Debug)]
pub struct Counters([u64; TABLE.len()]);

impl Counters {
    /// Returns one counter's value.
    pub fn get(&self, count: Count) -> u64 {
        self.0[count as usize]
    }

    /// Iterates over all counters and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Row, u64)> + '_ {
        TABLE.iter().map(|row| (row, self.get(row.count)))
    }
}

/// The live counters, shared by the listener and the metrics endpoints.
#[derive(Default)]
pub struct Tally([AtomicU64; TABLE.len()]);

impl Tally {
    pub(super) fn add(&self, count: Count, amount: u64) {
        self.0[count as usize].fetch_add(amount, Ordering::Relaxed);
    }

    pub(super) fn increment(&self, count: Count) {
        self.add(count, 1);
    }

    /// Decrements a gauge.
    pub(super) fn decrement(&self, count: Count) {
        self.0[count as usize].fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the current values.
    pub fn snapshot(&self) -> Counters {
        Counters(std::array::from_fn(|index| self.0[index].load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_in_enum_order() {
        for (index, row) in TABLE.iter().enumerate() {
            assert_eq!(row.count as usize, index, "{}", row.name);
        }
        let tally = Tally::default();
        tally.add(Count::BytesOut, 7);
        let last = tally.snapshot().iter().last().map(|(row, value)| (row.name, value));
        assert_eq!(last, Some(("bytes_out", 7)));
    }
}
