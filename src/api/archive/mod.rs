//! The routes for the history of writes, and for point-in-time recovery from the archive.

pub(super) mod history;
pub(super) mod revert;
pub(super) mod states;
