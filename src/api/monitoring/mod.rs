//! The HTTP routes that report on the node and the cluster: status, health probes, metrics, the
//! console's overview, and the diagnosis for `quorlite doctor`.

pub(super) mod activity;
pub(super) mod differences;
mod doctor;
pub(super) mod health;
pub(super) mod metrics;
pub(super) mod overview;
pub(super) mod own_report;
pub(crate) mod prometheus;
pub(super) mod readings;
pub(super) mod recent;
pub(super) mod status;
