//! Refuses or delays a request before its route runs.

pub(super) mod admission;
pub(super) mod foreign;
pub(super) mod hosts;
pub(super) mod limits;
pub(super) mod memory;
pub(super) mod once;
pub(super) mod weight;
