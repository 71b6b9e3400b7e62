//! The routes for backups and loads.

pub(super) mod backup;
pub(super) mod conditions;
pub(super) mod delta;
pub(super) mod inspect;
pub(super) mod load;
pub(super) mod scheduled;
