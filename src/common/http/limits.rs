//! Resource limits and timeouts of the HTTP listener. Fixed limits are constants, and the limits
//! that operators or tests may change are fields of `Limits`.

use std::time::Duration;

/// Headers per request. Browsers send about 20, so a higher limit would only help attackers.
pub(super) const HEADERS_MAX: usize = 100;

/// Length limit of a chunk-size line with CRLF: enough for 16 hex digits and a short extension.
/// Longer lines are a known way to make parsers disagree.
pub(super) const CHUNK_LINE_BYTES_MAX: usize = 32;

/// Size limit for all trailers. It is low because they are discarded, and must fit the input
/// buffer.
pub(super) const TRAILER_BYTES_MAX: usize = 4096;

/// Initial size of the input buffer, enough for a head and a small body in one read. Doubling it
/// costs 8 MiB at 1,024 connections.
pub(super) const INPUT_BYTES: usize = 8 * 1024;

/// Buffer and chunk size for each streamed response. A larger buffer is no faster.
pub(super) const STREAM_BYTES: usize = 64 * 1024;

/// Interval between cancellation checks while a write is blocked.
pub(super) const WRITE_POLL_EVERY: Duration = Duration::from_millis(250);

/// Stack size of a connection thread. The JSON and SQL parsers limit their own recursion.
pub(super) const STACK_BYTES: usize = 1024 * 1024;

/// Threads allowed beyond the connection limit, for connections that are still closing.
pub(super) const THREADS_SPARE: usize = 32;

/// Number of threads that a listener may start even if another listener has used up the
/// process-wide limit. This is enough for the connections of two peers, or for monitoring.
pub(super) const THREADS_GUARANTEED: usize = 8;

/// Bytes discarded during a lingering close. Covers data in flight, but not an endless body.
pub(super) const LINGER_BYTES_MAX: usize = 16 << 20;

/// How long an idle thread is kept. Longer wastes memory; shorter respawns threads for each burst.
pub(super) const THREAD_IDLE: Duration = Duration::from_secs(10);

/// First pause after a failed accept; it doubles up to `ACCEPT_PAUSE_MAX`.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// Longest pause after a failed accept, which bounds the recovery time.
pub(super) const ACCEPT_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The listen backlog. The kernel caps it at `somaxconn`.
pub(super) const BACKLOG: i32 = 1024;

/// Idle time before TCP keepalive probes, which detect clients that lose power during a query.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(30);

/// Resource limits and timeouts for clients.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Limit on open connections, each of which costs a thread and a buffer. At the limit, the
    /// connection that has been idle longest is closed. If none is idle, the new connection gets
    /// a 503.
    pub connections_max: usize,
    /// Limit on connections per IPv4 address or IPv6 /64, so that one client cannot take them all.
    pub connections_per_address_max: usize,
    /// Timeout for receiving a head, and for the first byte on a new connection.
    pub head_timeout: Duration,
    /// Timeout for the TLS handshake. Small machines on slow links need a second or two.
    pub handshake_timeout: Duration,
    /// Longest idle time between requests.
    pub idle_timeout: Duration,
    /// Stall timeout for a request body, and the grace period before `body_rate_min` applies.
    pub body_timeout: Duration,
    /// Minimum average rate of a request body, in bytes per second of waiting.
    pub body_rate_min: u64,
    /// Stall timeout for a response, and the grace period before `write_rate_min` applies.
    pub write_timeout: Duration,
    /// Minimum average rate of a response, in bytes per second of waiting. It stops a slow client
    /// from holding a thread and a database snapshot indefinitely.
    pub write_rate_min: u64,
    /// Size limit for the request line. A longer line gets a 414.
    pub request_line_bytes_max: usize,
    /// Size limit for all header lines together. Longer headers get a 431.
    pub headers_bytes_max: usize,
    /// Largest unread body drained to keep the connection. Above this, reconnecting is cheaper.
    pub drain_bytes_max: u64,
    /// How long to discard a rejected client's input before closing. Otherwise data in flight would
    /// trigger a TCP reset, and the client could lose the response.
    pub linger: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 1024,
            connections_per_address_max: 768,
            head_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(60),
            body_timeout: Duration::from_secs(10),
            body_rate_min: 1024,
            write_timeout: Duration::from_secs(30),
            write_rate_min: 1024,
            request_line_bytes_max: 8 * 1024,
            headers_bytes_max: 64 * 1024,
            drain_bytes_max: 64 * 1024,
            linger: Duration::from_secs(2),
        }
    }
}
