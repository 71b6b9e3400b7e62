//! The gauges of all backup targets for `/metrics`. A combined figure is that of the worst target.

use std::sync::Arc;
use std::time::Duration;

use super::target_status::{Gauges, TargetStatus};
use crate::common::findings::Probe;

/// A gauge of `/metrics` for each target: its name, its help text, and the labels with the values.
pub(crate) type TargetGauge = (&'static str, &'static str, Vec<(String, u64)>);

pub struct BackupMetrics(pub(super) Arc<[TargetStatus]>);

impl BackupMetrics {
    /// The label of the target whose last verified backup is the oldest, if there are several.
    pub(super) fn stalest(&self) -> Option<String> {
        let targets = &self.0;
        if targets.len() < 2 {
            return None;
        }
        let age = |target: &&TargetStatus| target.verified_age().unwrap_or(Duration::MAX);
        targets.iter().max_by_key(age).map(TargetStatus::label)
    }

    /// The current values for `/metrics`.
    pub fn gauges(&self) -> Gauges {
        let gauges: Vec<Gauges> = self.0.iter().map(TargetStatus::gauges).collect();
        Gauges {
            last_upload_bytes: gauges
                .iter()
                .map(|gauges| gauges.last_upload_bytes)
                .max()
                .unwrap_or(0),
            age: oldest(gauges.iter().map(|gauges| gauges.age)),
            verified_age: oldest(gauges.iter().map(|gauges| gauges.verified_age)),
            failures: gauges.iter().map(|gauges| gauges.failures).max().unwrap_or(0),
            kept: gauges.iter().map(|gauges| gauges.kept).min().unwrap_or(0),
        }
    }

    /// The names, help texts and values of the combined gauges. Unknown ages are omitted, so alerts can
    /// test for absence.
    pub(crate) fn summary_gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let gauges = self.gauges();
        let failures = u64::from(gauges.failures);
        let mut all = vec![
            ("uploader_kept", "Automatic backups that are kept.", gauges.kept as u64),
            ("uploader_failures", "Failures since the last successful automatic backup.", failures),
        ];
        let ages = [
            ("uploader_age_seconds", "Age of the newest automatic backup.", gauges.age),
            (
                "uploader_verified_age_seconds",
                "Time since the database last matched the newest verified backup.",
                gauges.verified_age,
            ),
        ];
        all.extend(
            ages.into_iter().filter_map(|(name, help, age)| Some((name, help, age?.as_secs()))),
        );
        all.extend(self.archive_gauges());
        all
    }

    /// The archive's names, help texts and values for `/metrics`.
    pub fn archive_gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let worst = |all: Vec<_>, next: Vec<_>| {
            all.into_iter().zip(next).map(|(a, b)| Ord::max(a, b)).collect()
        };
        self.0
            .iter()
            .filter(|target| target.plan.log.is_some())
            .map(|target| target.archive.gauges())
            .reduce(worst)
            .unwrap_or_default()
    }

    /// The gauges that `/metrics` has for each target.
    pub(crate) fn target_gauges(&self) -> [TargetGauge; 3] {
        let each = |value: fn(&TargetStatus) -> Option<u64>| {
            self.0.iter().filter_map(|target| Some((target.label(), value(target)?))).collect()
        };
        [
            (
                "backup_target_verified_age_seconds",
                "Time since the database last matched the newest verified backup at a target.",
                each(|target| Some(target.verified_age()?.as_secs())),
            ),
            (
                "backup_target_failures",
                "Failures since the last successful backup to a target.",
                each(|target| Some(target.gauges().failures.into())),
            ),
            (
                "backup_target_alarm",
                "1 if the archive at a target is behind or damaged, or its newest backup is gone.",
                each(|target| Some(target.failure(Probe::BackupAge).is_some().into())),
            ),
        ]
    }
}

/// The greatest age; `None` if one is unknown, or if there is none.
pub(super) fn oldest(mut ages: impl Iterator<Item = Option<Duration>>) -> Option<Duration> {
    let first = ages.next()??;
    ages.try_fold(first, |oldest, age| Some(oldest.max(age?)))
}
