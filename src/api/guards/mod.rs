//! Refuses or delays a request before its route runs.

pub(super) mod browsers;
pub(super) mod connections;
pub(super) mod limits;
pub(super) mod memory;
pub(super) mod once;
