//! Compares the lifecycle rules of a backup bucket with the target's retention setting, `keep`.
//!
//! The leader reads the rules periodically, and reports a rule that removes files which restores
//! still need, or a bucket whose old object versions grow without limit. The node never changes a
//! rule, and never removes an old version of an object, because the operator may depend on those
//! versions after a break-in.
//!
//! Rules that the credentials cannot read, or that only change the storage class, are not reported.

use super::config::BackupPlan;
use super::run::BackupRunner;
use crate::common::findings::FindingKind;
use crate::common::os;
use crate::recovery::backends::BucketLifecycle;
use crate::recovery::core::timetable::{AGE_MAX, BackupFrequency, DAY_MS};

/// The number of days by which a full backup may be late before a lifecycle rule cuts into the
/// retention span.
const SPARE_DAYS: u64 = 2;

const NEXT_STEP: &str = "Then run: quorlite backups now";

impl BackupPlan {
    /// The number of days for which a lifecycle rule should keep files, or `None` without `keep`.
    pub(super) fn lifecycle_days(&self) -> Option<u64> {
        self.keep.and(self.needed_days()).map(|days| days.saturating_add(SPARE_DAYS))
    }

    /// The age in days of the oldest file that is still needed. Restoring the oldest point in the
    /// retention span needs the full backup before it. Without `keep`, a backup must last until the
    /// next one.
    fn needed_days(&self) -> Option<u64> {
        // The longest and the usual time between two full backups, in milliseconds.
        let (longest, usual) = match &self.frequency {
            BackupFrequency::Every(gap) => (os::milliseconds(*gap), os::milliseconds(*gap)),
            BackupFrequency::At(schedule) => (schedule.longest_gap()?, schedule.mean_gap()?),
            // These backups follow the growth of the log, so they have no usual interval.
            BackupFrequency::ByLog => (os::milliseconds(AGE_MAX), 0),
        };
        let keep = self.keep.unwrap_or_default();
        // How long `keep.within` (`chain`) and `keep.count` (`counted`) need a backup, in
        // milliseconds.
        let chain = keep.within.map_or(0, os::milliseconds).saturating_add(longest);
        let counted = keep.count.saturating_mul(usual.unsigned_abs());
        let days = chain.unsigned_abs().max(counted).div_ceil(DAY_MS.unsigned_abs());
        let (weeks, months) = (keep.weekly.saturating_mul(7), keep.monthly.saturating_mul(30));
        Some(days.max(keep.daily).max(weeks).max(months))
    }

    /// Returns the problem and its fix if a rule removes files that are still needed.
    fn early_expiry(&self, rules: BucketLifecycle, place: &str) -> Option<(String, String)> {
        let (days, needed) = (rules.expiry_days?, self.needed_days()?);
        let advised = needed.saturating_add(SPARE_DAYS);
        let text = format!(
            "a lifecycle rule removes the files at {place} after {days}d, but restores need them \
             for up to {needed}d"
        );
        let fix = format!("Let the bucket's rule keep each file for {advised} days. {NEXT_STEP}");
        (days < needed).then_some((text, fix))
    }

    /// Returns the problem and its fix if removals by `keep` free no space because the bucket keeps
    /// old versions.
    fn kept_versions(&self, rules: BucketLifecycle, place: &str) -> Option<(String, String)> {
        let text = format!(
            "the bucket of {place} keeps removed files as old versions, so it grows without limit"
        );
        let fix = format!("Add a lifecycle rule that removes noncurrent versions. {NEXT_STEP}");
        (rules.keeps_versions && self.keep.is_some() && !self.is_append_only).then_some((text, fix))
    }
}

impl BackupRunner {
    /// Reads the rules and updates the findings (reported problems). They stay unchanged if the
    /// bucket does not respond.
    pub(super) fn check_rules(&mut self) {
        let Some(newest) = self.status.newest() else { return };
        match self.target.backend.lifecycle(&newest.name, newest.stored_bytes) {
            Ok(rules) => self.record_rules(rules),
            Err(error) => log::debug!("{error}"),
        }
    }

    /// Clears the findings when leadership changes, because only the leader would notice that a
    /// rule has been fixed.
    pub(super) fn forget_rules(&mut self) {
        self.record_rules(BucketLifecycle::default());
        self.status.set_finding(FindingKind::PinExpires, None);
    }

    fn record_rules(&self, rules: BucketLifecycle) {
        let place = self.target.describe();
        for (kind, problem) in [
            (FindingKind::LifecycleRule, self.plan.early_expiry(rules, &place)),
            (FindingKind::KeptVersions, self.plan.kept_versions(rules, &place)),
        ] {
            if let (Some((text, fix)), None) = (&problem, self.status.finding(kind)) {
                log::warn!("{text}. {fix}");
            }
            self.status.set_finding(kind, problem);
        }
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
            let targets =
                crate::recovery::backup::config::parse(&fields.to_string(), &|_| None, dir.path());
            assert_eq!(targets.unwrap()[0].0.needed_days(), Some(days), "{fields}");
        }
    }
}
