//! Compares the lifecycle rules of a backup bucket with the target's retention setting, `keep`.
//!
//! The leader reads the rules periodically, and reports a rule that removes files which restores
//! still need, or a bucket whose old object versions grow without limit. The node never changes a
//! rule, and never removes an old version of an object, because the operator may depend on those
//! versions after a break-in.
//!
//! Rules that the credentials cannot read, or that only change the storage class, are not reported.

use super::Problem;
use crate::common::findings::FindingKind;
use crate::common::os;
use crate::recovery::backends::BucketLifecycle;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::state::TargetEvent;
use crate::recovery::core::timetable::{AGE_MAX, BackupFrequency, DAY_MS};

/// The number of days by which a full backup may be late before a lifecycle rule cuts into the
/// retention span.
const SPARE_DAYS: u64 = 2;

const NEXT_STEP: &str = "Then run: quorlite backups now";

impl BackupPlan {
    /// The number of days for which a lifecycle rule should keep files, or `None` without `keep`.
    pub(in crate::recovery::backup) fn lifecycle_days(&self) -> Option<u64> {
        self.keep.and(self.needed_days(self.keep)).map(|days| days.saturating_add(SPARE_DAYS))
    }

    /// The age in days of the oldest file that is still needed. Restoring the oldest point in the
    /// retention span needs the full backup before it. Without `keep`, a backup must last until the
    /// next one.
    fn needed_days(&self, keep: Option<RetentionPolicy>) -> Option<u64> {
        // The longest and the usual time between two full backups, in milliseconds.
        let (longest, usual) = match &self.frequency {
            BackupFrequency::Every(gap) => (os::milliseconds(*gap), os::milliseconds(*gap)),
            BackupFrequency::At(schedule) => (schedule.longest_gap()?, schedule.mean_gap()?),
            // These backups follow the growth of the log, so they have no usual interval.
            BackupFrequency::ByLog => (os::milliseconds(AGE_MAX), 0),
        };
        let keep = keep.unwrap_or_default();
        // How long `keep.within` (`chain`) and `keep.count` (`counted`) need a backup, in
        // milliseconds.
        let chain = keep.within.map_or(0, os::milliseconds).saturating_add(longest);
        let counted = keep.count.saturating_mul(usual.unsigned_abs());
        let days = chain.unsigned_abs().max(counted).div_ceil(DAY_MS.unsigned_abs());
        let (weeks, months) = (keep.weekly.saturating_mul(7), keep.monthly.saturating_mul(30));
        Some(days.max(keep.daily).max(weeks).max(months))
    }
}

/// The finding for a rule that removes files which the retention `keep` still needs.
pub(in crate::recovery::backup) fn early_expiry(
    plan: &BackupPlan,
    keep: Option<RetentionPolicy>,
    rules: BucketLifecycle,
    place: &str,
) -> Option<Problem> {
    let (days, needed) = (rules.expiry_days?, plan.needed_days(keep)?);
    let advised = needed.saturating_add(SPARE_DAYS);
    let text = format!(
        "a lifecycle rule removes the files at {place} after {days}d, but restores need them for \
         up to {needed}d"
    );
    let fix = format!("Let the bucket's rule keep each file for {advised} days. {NEXT_STEP}");
    (days < needed).then_some((text, fix))
}

/// The finding for a bucket that keeps old versions, so that removals by `keep` free no space.
pub(in crate::recovery::backup) fn kept_versions(
    plan: &BackupPlan,
    keep: Option<RetentionPolicy>,
    rules: BucketLifecycle,
    place: &str,
) -> Option<Problem> {
    (rules.keeps_versions && keep.is_some() && !plan.is_append_only).then(|| {
        let text = format!(
            "the bucket of {place} keeps removed files as old versions, so it grows without limit"
        );
        (text, format!("Add a lifecycle rule that removes noncurrent versions. {NEXT_STEP}"))
    })
}

/// Reads and reports the rules. The earlier ones stay known if the bucket does not respond.
pub(in crate::recovery::backup) fn check_rules(job: Job<'_>) {
    let Some(newest) = job.status.newest() else { return };
    let rules = match job.target.backend.lifecycle(&newest.name, newest.file.stored_bytes) {
        Ok(rules) => rules,
        Err(error) => return log::debug!("{error}"),
    };
    let kinds = [FindingKind::LifecycleRule, FindingKind::KeptVersions];
    for finding in job.status.report_for_findings(TargetEvent::RulesRead(rules), &kinds) {
        log::warn!("{}. {}", finding.text, finding.fix);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_rule_must_outlast_every_rule_of_keep() {
        let dir = tempfile::tempdir().unwrap();
        for (mut fields, days) in [
            (json!({"log": "10s", "keep": "30d"}), 60),
            (json!({"interval": "24h", "keep": "30d"}), 31),
            (json!({"schedule": "0 * * * *", "keep": 48}), 2),
            (json!({"interval": "1h", "keep": {"daily": 7, "monthly": 12}}), 360),
            (json!({"schedule": "0 3 * * 1"}), 7),
        ] {
            (fields["type"], fields["timestamp"]) = (json!("file"), json!(true));
            fields["sub"] = json!({"dir": "/backups", "name": "db.gz"});
            let targets = crate::recovery::backup::settings::config::parse(
                &fields.to_string(),
                &|_| None,
                dir.path(),
            );
            let plan = targets.unwrap().remove(0).0;
            assert_eq!(plan.needed_days(plan.keep), Some(days), "{fields}");
        }
    }
}
