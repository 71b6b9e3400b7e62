//! The routes that manage and repair members.

pub(super) mod members;
pub(crate) mod messages;
pub(super) mod peers;
pub(super) mod scrub;
