//! The HTTP routes that manage the cluster's membership (`members`) and check or repair a node's
//! database (`scrub`). `peers` calls and probes other nodes, `tickets` verifies who has sent a
//! call, and `messages` has the JSON types that are shared with the client.

pub(super) mod members;
pub(crate) mod messages;
pub(super) mod peers;
pub(super) mod scrub;
pub(super) mod tickets;
