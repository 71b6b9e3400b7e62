//! The routes that manage and repair members.

pub(super) mod members;
pub(super) mod peers;
pub(super) mod roles;
pub(super) mod scrub;
pub(super) mod takeover;
