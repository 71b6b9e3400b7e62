//! The routes for backups and loads.

pub(super) mod backup;
pub(super) mod conditions;
pub(super) mod delta;
pub(super) mod digest;
pub(super) mod inspect;
pub(super) mod load;
pub(super) mod mirror;
pub(super) mod range;
pub(super) mod scheduled;
pub(super) mod undo;
