//! The routes that report on the node.

pub(super) mod activity;
pub(super) mod backup_age;
pub(super) mod health;
pub(super) mod leading;
pub(super) mod metrics;
pub(super) mod overview;
pub(super) mod status;
