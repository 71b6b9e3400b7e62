//! Carries Raft messages, snapshots and detached bodies (large files that log entries refer to by
//! SHA-256) between nodes, as checksummed frames over HTTP.
//!
//! Delivery is best effort: messages may be lost, duplicated or delayed. A message that is
//! delivered is complete and unaltered, and comes from the member that it names as its sender.
//!
//! ```text
//!   consensus thread                    another node
//!     | Links::send, append, ...          | Inbox::deliver, body_received, ...
//!     v                                   |
//!   now-<peer>   one small POST at a time -> listener -> Inbound
//!   bulk-<peer>  one large POST at a time -> listener -> Inbound
//!     |                                   |
//!     v                                   v
//!   Events (replies, outcomes, liveness)  the response: the Raft reply, if ready in time
//! ```
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `interfaces` | the traits between transport and node (read this first) |
//! | `local_node` | this node's identity and the cluster secret |
//! | `keys` | the keys by which members recognise each other |
//! | `frame`, `contents` | the wire format: envelope, kinds, primitive fields |
//! | `links`, `peer` | the outbound side: all peers; one peer's queues and status; the thread of the urgent connection |
//! | `bulk`, `sending` | the thread of the bulk connection: appends; bodies; snapshots; adaptive request sizes |
//! | `quiescence` | the agreement on fewer heartbeats in an idle cluster |
//! | `exchange`, `client` | one request; the HTTP client and its socket |
//! | `inbound`, `receiving` | the inbound side: validation; partial files |
//! | `call` | small JSON calls |
//! | `limits` | size limits and timeouts |
//!
//! # Two connections
//!
//! Each peer has an urgent connection for small, time-critical messages (heartbeats, votes, read
//! rounds) and a bulk connection for large messages. Each connection has its own thread and sends
//! one request at a time, so a slow peer or a long transfer delays neither other peers nor
//! heartbeats. The HTTP client never retries a request that may have had an effect.
//!
//! On the bulk connection, appends have priority over chunks of bodies and snapshots. A node
//! refuses an append that refers to a detached body that it does not have. The sender then
//! transfers the body and retries, so no node ever appends an entry without its body.
//!
//! # Transfers
//!
//! Bodies and snapshots are sent in chunks, which the code calls *pieces*. The receiver first
//! checks for disk space. Each piece is a checksummed frame, and each response reports the offset
//! received, so that a transfer can resume. The receiver hashes the data while writing it, and
//! accepts the file only after the SHA-256 matches and the file is synced.
//!
//! # Invariants
//!
//! * No caller of [`Links`] waits for a peer, and every queue is bounded.
//! * Secret, version, cluster, receiver, sender and checksum are checked before delivery, in this
//!   order.
//! * No length field in a frame sizes an allocation.
//! * An append holds only entries that were in its leader's log at those indexes.
//! * A removed peer produces no events.

mod bulk;
mod call;
mod client;
mod contents;
mod exchange;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod inbound;
mod interfaces;
mod keys;
mod limits;
mod links;
mod local_node;
mod peer;
mod quiescence;
mod receiving;
mod sending;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use bulk::gather;
pub(crate) use call::{CallConnection, key_headers};
pub use call::{CallError, MARK, Way, call, marked};
pub use inbound::Inbound;
#[cfg(test)]
pub(crate) use interfaces::ReplyReceiver;
pub use interfaces::{
    BodySource, Events, Inbox, Known, Outbound, PeerStatus, ReceivedSnapshot, ReplySlot,
    SnapshotSource, SnapshotStream,
};
pub(crate) use keys::{
    HELLO_PATH, Hello, KeyHeaders, KeyRing, Proved, SHARED_KEY_HEADER, UNKNOWN_HEADER, Voucher,
    id_of, prune_vouchers,
};
pub use keys::{NodeKeys, PublicKey};
pub use limits::{APPEND_BYTES_MAX, NAME_BYTES_MAX, PIECE_BYTES};
pub use links::Links;
pub use local_node::{LocalNode, SECRET_HEADER, Secret};

#[cfg(test)]
pub(crate) use inbound::{body_needed, heads};
