//! The HTTP routes that manage the cluster's membership (`members`) and check or repair a node's
//! database (`scrub`). `peers` probes other nodes, and `messages` has the JSON types that are
//! shared with the client.

pub(super) mod members;
pub(crate) mod messages;
pub(super) mod peers;
pub(super) mod scrub;
