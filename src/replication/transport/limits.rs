//! The transport's size limits and timeouts, with their reasons.
//!
//! Each peer has an *urgent* connection for heartbeats and votes, and a *bulk* connection for
//! appends and transfers. A transfer sends a snapshot or a *body* (a file that a log entry refers
//! to by SHA-256) in *pieces*, one per request.

use std::time::Duration;

use crate::common::memory;
use crate::replication::storage::BODY_BYTES_MAX;

/// The maximum size of an append's entries, unless a single entry is larger. A lower limit would
/// cost throughput on high-latency links. A higher limit would delay later requests and use more
/// memory on both sides.
pub const APPEND_BYTES_MAX: usize = 2 << 20;

/// The maximum message size: the largest log entry plus framing.
pub(super) const MESSAGE_BYTES_MAX: u64 = BODY_BYTES_MAX as u64 + (1 << 20);

/// Messages above this size are received one at a time, to bound memory use. It exceeds
/// `APPEND_BYTES_MAX` plus headers, so ordinary appends are not affected.
pub(super) const LARGE_BYTES: u64 = 4 << 20;

/// The maximum response size. Valid responses are far smaller.
pub(super) const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// The maximum response size for [`super::call()`]. It fits the member list of a large cluster.
pub(super) const CALL_BYTES_MAX: u64 = 1 << 20;

/// The maximum length of a cluster ID, or of a node ID with its incarnation (the random id of its
/// data directory). The length is sent as one byte.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum size of a snapshot's membership or settings. It fits a thousand members.
pub(super) const SETTINGS_BYTES_MAX: usize = 1 << 20;

/// The maximum piece size for bodies and snapshots. An append may wait for one piece, which takes a
/// few milliseconds on a fast disk and network.
pub const PIECE_BYTES: usize = 1 << 20;

/// The piece size under the smallest memory budgets. A transfer sends one piece per round trip, so
/// smaller pieces would be too slow over long distances.
const PIECE_BYTES_SMALL: usize = 256 << 10;

/// One piece may take a sixteenth of the node's buffers. This is that share at the buffers' usual
/// size, which `memory::scaled` reduces under a small budget.
const PIECE_SHARE_BYTES: usize = 6 << 20;

/// The size of the first piece, before the link's speed is known: a few seconds on a slow link.
pub(super) const PIECE_BYTES_FIRST: usize = 64 << 10;

/// An entry larger than this is resent in pieces after a loss, because an unstable link might
/// otherwise never deliver it. A smaller entry is cheaper to resend whole.
pub(super) const ENTRY_BYTES_WHOLE: usize = PIECE_BYTES_FIRST;

/// The lower bound of the adaptive request size. Below it, headers and round trips cost more than
/// resending does.
pub(super) const REQUEST_BYTES_MIN: usize = 16 << 10;

/// A request that completes within this time doubles the size of the next one.
pub(super) const QUICK_MAX: Duration = Duration::from_secs(1);

/// A request that takes this long halves the size of the next one. It is more than four times
/// `QUICK_MAX`, so that the size does not oscillate.
pub(super) const SLOW_MIN: Duration = Duration::from_millis(4500);

/// Bytes received between background syncs. This keeps the sync before the final response short.
pub(super) const SYNC_BYTES: u64 = 32 << 20;

/// The disk space that a transfer leaves free for the log. It must not exceed the free space at
/// which a member still accepts entries, because the member must accept their bodies too.
pub(super) const SPACE_RESERVE: u64 = 8 << 20;

/// The length of a peer's urgent queue. Messages are stale after a tick or two, so a full queue
/// drops the oldest.
pub(super) const URGENT_WAITING_MAX: usize = 64;

/// The length of a peer's body queue; further bodies are refused. Database loads are checked one at
/// a time, so more than a few indicate a bug.
pub(super) const BODIES_WAITING_MAX: usize = 16;

/// The maximum number of concurrent incoming bodies. Each needs an open file.
pub(super) const BODIES_INCOMING_MAX: usize = 4;

/// Idle time after which a partial body or snapshot is deleted. It exceeds `SNAPSHOT_TIMEOUT`, so
/// that the sender can resume.
pub(super) const INCOMING_IDLE_MAX: Duration = Duration::from_mins(10);

/// Idle time after which a partial body may be evicted for a new transfer.
pub(super) const INCOMING_IDLE_MIN: Duration = Duration::from_secs(10);

/// The connect timeout. TCP retransmits a lost SYN after one second.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The timeout for connecting plus the TLS handshake. The handshake takes a quarter of a second at
/// both ends on small machines, and longer under load.
pub(super) const CONNECT_ENCRYPTED_MAX: Duration = Duration::from_secs(3);

/// The probe timeout. A probe needs one round trip.
pub(super) const PROBE_MAX: Duration = Duration::from_millis(300);

/// The timeout on the urgent connection. A later response would be useless.
pub(super) const URGENT_MAX: Duration = Duration::from_secs(1);

/// The timeout on the bulk connection. It allows for the peer's sync; transfer time is added.
pub(super) const BULK_MAX: Duration = Duration::from_secs(10);

/// The slowest supported link, in bytes a second. It determines the transfer time added to a
/// timeout. On a slower link, a request with a large entry always times out.
pub(super) const RATE_MIN: u64 = 4 << 10;

/// The timeout for a snapshot's last request, which waits for a sync on a possibly slow disk.
pub(super) const END_MAX: Duration = Duration::from_mins(2);

/// The TCP user timeout. The connection closes if the peer's host acknowledges or accepts no data
/// for this long, regardless of the request's timeout.
#[cfg(target_os = "linux")]
pub(super) const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// The TCP keepalive idle time and interval. Two or three probes fit into `UNACKNOWLEDGED_MAX`.
pub(super) const KEEPALIVE_EVERY: Duration = Duration::from_secs(4);

/// How long the receiver waits for its Raft core's reply to an urgent message. This is enough to
/// sync a vote. A longer wait would delay later messages, so a late reply is sent as a separate
/// request.
pub(super) const URGENT_REPLY_MAX: Duration = Duration::from_millis(100);

/// How long the receiver waits for its core's reply to an append: a bit less than `BULK_MAX`.
pub(super) const BULK_REPLY_MAX: Duration = Duration::from_secs(8);

/// The pause after a failure on the urgent connection. It limits the attempts on a dead peer.
pub(super) const URGENT_PAUSE: Duration = Duration::from_millis(20);

/// First pause of a bulk connection after a failure; doubles up to `BULK_PAUSE_MAX`.
pub(super) const BULK_PAUSE: Duration = Duration::from_millis(100);

/// The longest pause of a bulk connection. It ends early if the peer becomes reachable again.
pub(super) const BULK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long to wait for an append's entries to appear in the log.
pub(super) const LOG_WAIT_MAX: Duration = Duration::from_millis(100);

/// The polling interval during `LOG_WAIT_MAX`.
pub(super) const LOG_WAIT_STEP: Duration = Duration::from_millis(2);

/// The number of hash mismatches after which a body transfer is abandoned.
pub(super) const HASH_MISMATCHES_MAX: u32 = 3;

/// The stack size of a peer's threads.
pub(super) const STACK_BYTES: usize = 512 << 10;

/// How long a stalled snapshot stays open, which blocks checkpoints. It allows a router or a node
/// to restart without losing the progress on a large database.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(5);

/// How long a snapshot stays open after losing leadership, so that it resumes on re-election.
pub(super) const SNAPSHOT_KEPT: Duration = Duration::from_secs(10);

/// The largest piece that this node sends. A transfer holds two copies of a piece for each peer, so
/// the size follows the memory budget. Every node accepts pieces of up to `PIECE_BYTES`.
pub(super) fn sent_piece_bytes_max() -> usize {
    memory::scaled(PIECE_SHARE_BYTES).clamp(PIECE_BYTES_SMALL, PIECE_BYTES)
}
