//! The HTTP routes that report on the node and the cluster: status, health probes, metrics, the
//! console's overview, and the diagnosis for `quorlite doctor`.

pub(super) mod activity;
pub(super) mod differences;
mod doctor;
pub(super) mod health;
pub(super) mod metrics;
pub(super) mod overview;
pub(super) mod own_report;
pub(super) mod process;
pub(crate) mod prometheus;
mod readings;
pub(super) mod recent;
pub(super) mod status;

/// Keeps the measurements that later requests to these routes report or reuse.
#[derive(Default)]
pub(super) struct Measurements {
    activity: activity::ActivityLog,
    recent_metrics: readings::RecentMetrics,
    backup_age: health::BackupAgeCache,
}
