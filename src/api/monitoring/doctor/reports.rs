//! The JSON types of the reports that members send about themselves, which are the input for
//! `doctor`.
//!
//! Any field may be missing, because the members may run different releases.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::cluster::messages::ListedMember;
use crate::common::findings::check::DoctorReport;
use crate::common::findings::{Finding, FindingKind};
use crate::recovery::backup::target_finding;

/// The body of `/overview`.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(Deserialize), serde(default))]
pub(crate) struct Overview {
    pub(crate) leader: Option<String>,
    pub(crate) network_fault: Option<String>,
    pub(crate) superseded: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) is_removed: bool,
    pub(crate) last_removed: Option<String>,
    /// The [`MemberReport`] of each node id, kept as JSON so that it has all fields that the member
    /// sent.
    pub(crate) members: BTreeMap<String, Value>,
    pub(crate) last_hour: Value,
    pub(crate) doctor: DoctorReport,
}

/// The result of probing a member, together with that member's report.
pub(super) struct ProbedMember {
    pub(super) id: String,
    pub(super) voter: bool,
    pub(super) reachable: bool,
    pub(super) error: String,
    pub(super) behind: u64,
    pub(super) pages_healed: u64,
    pub(super) lost_writes: Option<String>,
    pub(super) quorlite_version: Option<String>,
    pub(super) report: MemberReport,
}

impl ProbedMember {
    pub(super) fn new(node: ListedMember, report: Option<&Value>) -> Self {
        let report = report.map(MemberReport::read).unwrap_or_default();
        Self {
            id: node.id,
            voter: node.voter,
            // A removed member responds, but it cannot vote or store a write.
            reachable: node.reachable && !report.is_removed,
            error: node.error.unwrap_or_default(),
            behind: node.behind.unwrap_or(0),
            pages_healed: node.pages_healed.unwrap_or(0),
            lost_writes: node.lost_writes,
            quorlite_version: node.quorlite_version,
            report,
        }
    }
}

/// A member's report on itself, as shown in `/overview`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberReport {
    /// `None` if the member has not sent a report.
    pub(crate) id: Option<String>,
    pub(crate) leads: bool,
    pub(crate) time: Option<String>,
    pub(crate) started: String,
    pub(crate) not_ready: Option<String>,
    /// Whether the cluster has removed this node. Another data directory may have its id now.
    pub(crate) is_removed: bool,
    pub(crate) locks_hidden: bool,
    pub(crate) has_backups: bool,
    /// The number of committed entries that each follower is missing.
    pub(crate) lacking: BTreeMap<String, u64>,
    pub(crate) disk: DiskReport,
    pub(crate) past: Option<UndoLogReport>,
    pub(crate) is_damaged: bool,
    pub(crate) clock_warning: Option<String>,
    pub(crate) has_users: bool,
    pub(crate) open_address: Option<String>,
    pub(crate) file_errors: Vec<String>,
    pub(crate) has_ignored_edits: bool,
    pub(crate) is_join_user_refused: bool,
    /// The problems and notes that only the member itself can detect.
    pub(crate) findings: Vec<Finding>,
    /// This field and `cdc` are subsets of sections of `/status`, which a member sends in full.
    #[serde(skip_serializing)]
    pub(crate) backups: Option<Vec<TargetReport>>,
    #[serde(skip_serializing)]
    pub(crate) cdc: Option<CdcReport>,
    /// The reason why there is no report.
    #[serde(skip_serializing)]
    pub(crate) unknown: Option<String>,
    /// A leader before release 0.3.0 reports only this field and `verified_age_ms`.
    #[serde(skip_serializing)]
    pub(crate) alarm: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) verified_age_ms: Option<i64>,
}

impl MemberReport {
    fn read(report: &Value) -> Self {
        let unparsable = |error| Self { unknown: Some(format!("{error}")), ..Self::default() };
        Option::deserialize(report).map_or_else(unparsable, Option::unwrap_or_default)
    }

    /// Returns the member's clock in milliseconds since the Unix epoch.
    pub(super) fn clock(&self) -> Option<i64> {
        milliseconds(self.time.as_deref())
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DiskReport {
    pub(crate) bytes: u64,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) free_bytes_min: u64,
    pub(crate) database_bytes: Option<u64>,
    pub(crate) read_faults: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UndoLogReport {
    pub(crate) enabled: bool,
    pub(crate) bytes: u64,
    pub(crate) oldest_entry: Option<u64>,
    pub(crate) oldest_unix_ms: Option<i64>,
    /// Advice on how to free disk space by shrinking the undo log.
    pub(crate) advice: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CdcReport {
    pub(super) endpoint: Option<String>,
    pub(super) queue_bytes: Option<u64>,
    pub(super) dropping: Option<String>,
    pub(super) error: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TargetReport {
    pub(super) label: String,
    pub(super) upload_destination: String,
    pub(super) kept: u64,
    pub(super) others: u64,
    pub(super) running_since: Option<String>,
    pub(super) next_due: Option<String>,
    pub(super) last_upload_time: Option<String>,
    pub(super) last_upload_duration: String,
    pub(super) last_error: Option<String>,
    pub(super) verifies: Option<bool>,
    pub(super) encrypt: EncryptionReport,
    pub(super) log: Option<ArchiveReport>,
    findings: Option<Vec<Finding>>,
    last_verified: bool,
    doubt: Option<String>,
    keep_warning: Option<String>,
    warning: Option<String>,
    /// A leader before release 0.5.0 omits this key, which must be distinguished from `null`.
    #[serde(deserialize_with = "present")]
    present_warning: Option<Value>,
}

impl TargetReport {
    /// Returns the leader's findings for this target. Up to release 0.5.0, a leader sends a
    /// separate key for each kind instead of a list.
    pub(super) fn findings(&self) -> Vec<Finding> {
        if let Some(all) = &self.findings {
            return all.clone();
        }
        let is_unverified = self.kept > 0 && self.verifies != Some(false) && !self.last_verified;
        let unverified = is_unverified.then_some("the newest has not passed a verification");
        let warning = self.present_warning.as_ref().map_or(self.warning.as_deref(), Value::as_str);
        let texts = [
            (FindingKind::LogNotStored, self.log.as_ref().and_then(|log| log.alarm.as_deref())),
            (FindingKind::BackupInDoubt, self.doubt.as_deref()),
            (FindingKind::NotVerified, unverified),
            (FindingKind::KeptForMinutes, self.keep_warning.as_deref()),
            (FindingKind::TargetWarning, warning),
        ];
        texts.into_iter().filter_map(|(kind, text)| Some(target_finding(kind, text?))).collect()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct EncryptionReport {
    pub(super) off_without_identity: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ArchiveReport {
    pub(super) timeline: Option<String>,
    pub(super) last_entry: u64,
    pub(super) lag_entries: u64,
    pub(super) gaps: Vec<IgnoredAny>,
    pub(super) lost: Vec<LossReport>,
    pub(super) not_proven_because: Option<String>,
    alarm: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct LossReport {
    pub(super) text: Option<String>,
}

/// Deserialises a field that is present as `Some`, even if its value is `null`.
fn present<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(field).map(Some)
}

/// Parses a timestamp into milliseconds since the Unix epoch.
pub(super) fn milliseconds(time: Option<&str>) -> Option<i64> {
    time?.parse().ok().map(Timestamp::as_millisecond)
}
