//! Deletes the backups that `core::removal` selects. Pins are removed in `requests::pinning`,
//! and log files in `archive::expiry`.
//!
//! | file | purpose |
//! |---|---|
//! | `retention` | removing this cluster's old backups |
//! | `recorded_retention` | the retention that a target records, and the one in force |
//! | `replaced` | retention for the clusters that this one has replaced |
//! | `prune` | removing backups from another machine |

pub(super) mod prune;
pub(in crate::recovery) mod recorded_retention;
pub(super) mod replaced;
pub(super) mod retention;
