//! Describes a node's backup targets without secrets, so that they can be shown to clients and
//! compared between nodes.
//!
//! Only the leader takes backups, so a node with weaker targets would silently protect less once it
//! leads. `shortfalls` detects that.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::destination::{TargetDestination, reader_url, short_hash};
use crate::common::util::target_url;
use crate::common::{duration, os};
use crate::recovery::backends::BackupDisk;
use crate::recovery::backup::settings::config::{BackupFrequency, BackupPlan};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::safeguards::Safeguards;
use crate::recovery::core::timetable::AGE_MAX;

/// The fields that hold no secret, apart from those that a URL accepts too.
const PUBLIC_FIELDS: [&str; 14] = [
    "type",
    "dir",
    "bucket",
    "path",
    "project_id",
    "recipients",
    "within",
    "count",
    "compress",
    "no_compress",
    "timestamp",
    "vacuum",
    "verify",
    "prove",
];

/// Where a node's target is configured: in the cluster state, or in its `-auto-backup` file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TargetSource {
    #[default]
    Cluster,
    File,
    /// Both have this destination, and the file's target is used.
    Both,
}

/// A target as it is in effect on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TargetSummary {
    /// The target's name in this node's `/status`.
    pub(crate) label: String,
    /// The target's name in the cluster state, or `None` if only the file has it.
    pub(crate) cluster_label: Option<String>,
    /// The target's destination, described without secrets.
    pub(crate) place: String,
    /// The URL at which a client can read the target with its own credentials.
    pub(crate) url: Option<String>,
    /// Equal for the same destination.
    pub(crate) id: String,
    pub(crate) source: TargetSource,
    /// The interval or the schedule.
    pub(crate) every: String,
    /// The interval, or the mean gap of the schedule, or else the longest time between full
    /// backups.
    pub(crate) every_ms: Option<i64>,
    /// The upload interval of the archive (the Raft log stored between backups).
    pub(crate) log: Option<String>,
    pub(crate) log_ms: Option<i64>,
    /// The time span of `keep`, if that is its only rule.
    pub(crate) keep_ms: Option<i64>,
    pub(in crate::recovery::backup) keep: Option<RetentionPolicy>,
    /// Whether `keep` gives way to the target's record, which only a leader has read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) default_keep: bool,
    pub(crate) append_only: bool,
    /// A prefix of each public key that the target encrypts to.
    pub(crate) recipients: Vec<String>,
    /// A hash that is equal for settings that store the same files. No secret goes into it.
    pub(crate) digest: String,
    /// The reason why this node does not run the target.
    pub(crate) error: Option<String>,
    /// The disk of a directory target. It is reported only to other members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk: Option<BackupDisk>,
    /// The cluster's target as a file for `backups add`. It is reported only to clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) config: Option<Value>,
}

impl TargetSummary {
    /// The retention and `append_only`.
    pub(super) fn safeguards(&self) -> Safeguards {
        let mut safeguards = Safeguards::keeping(self.keep);
        safeguards.append_only = Some(self.append_only);
        safeguards
    }

    pub(in crate::recovery) fn from_plan(plan: &BackupPlan) -> Self {
        let destination = TargetDestination::from_address(&plan.address);
        let (every, recipients) = (plan.describe_frequency(), plan.keys.short_names());
        let log = plan.log.as_ref().map(|log| log.every);
        let log_ms = log.map(os::milliseconds);
        let keep = plan.keep.map(|keep| [keep.count, keep.daily, keep.weekly, keep.monthly]);
        let keep = (keep, plan.span().map(os::milliseconds));
        let has_heartbeat = plan.heartbeat.is_some();
        let flags = [plan.timestamp, plan.vacuum, plan.verify, plan.is_append_only, has_heartbeat];
        let settings = json!([every, log_ms, recipients, keep, plan.compression.name(), flags]);
        Self {
            label: plan.label.clone(),
            cluster_label: None,
            place: destination.describe(),
            id: destination.id(),
            source: if plan.is_from_cluster { TargetSource::Cluster } else { TargetSource::File },
            every,
            every_ms: match &plan.frequency {
                BackupFrequency::Every(interval) => Some(os::milliseconds(*interval)),
                BackupFrequency::At(schedule) => schedule.mean_gap(),
                BackupFrequency::ByLog => Some(os::milliseconds(AGE_MAX)),
            },
            log: log.map(duration::print),
            log_ms,
            keep_ms: plan.keep.and_then(only_span),
            keep: plan.keep,
            default_keep: plan.stated.is_default,
            url: reader_url(&plan.address),
            append_only: plan.is_append_only,
            recipients,
            digest: short_hash(&settings.to_string()),
            error: None,
            disk: None,
            config: None,
        }
    }

    /// Replaces the configured retention by the one in force.
    pub(in crate::recovery::backup) fn set_keep(&mut self, keep: Option<RetentionPolicy>) {
        (self.keep, self.keep_ms) = (keep, keep.and_then(only_span));
    }

    /// Copies this target's label, log interval, retention and `append_only` into `spec`, which was
    /// parsed from `url`.
    pub(crate) fn complete(&self, mut spec: TargetSpec) -> TargetSpec {
        (spec.location.label, spec.location.has_no_log) = (self.label.clone(), self.log.is_none());
        spec.fields.set("log", json!(self.log));
        spec.fields.set("keep", json!(self.keep));
        spec.fields.set("append_only", json!(self.append_only));
        TargetSpec { has_default_keep: self.default_keep, ..spec }
    }

    /// Describes how this target protects less than `other`, if it does.
    fn shortfall(&self, other: &Self) -> Option<String> {
        let is_slower = |ms: Option<i64>, other_ms| {
            ms.zip(other_ms).is_some_and(|(ms, other_ms)| ms > other_ms)
        };
        let Self { place, every, .. } = self;
        Some(match (&self.error, &self.log) {
            (Some(reason), _) => format!("takes no backups to {place}, because {reason}"),
            (_, None) if other.log.is_some() => format!("keeps no archive at {place}"),
            _ if self.recipients.is_empty() && !other.recipients.is_empty() => {
                format!("takes no encrypted backups to {place}")
            }
            _ if is_slower(self.every_ms, other.every_ms) => {
                format!("backs up to {place} less often ({every})")
            }
            (_, Some(log)) if is_slower(self.log_ms, other.log_ms) => {
                format!("sends its log to {place} only every {log}")
            }
            _ => return None,
        })
    }
}

impl TargetSpec {
    /// Returns the target as a file, in which a variable takes the place of each value that is not
    /// known to be public. An unset variable is refused, so nothing is dropped by accident.
    pub(crate) fn without_secrets(&self) -> Value {
        // `backups add` assumes `false`.
        let same_disk = self.location.address.same_disk.filter(|is_allowed| *is_allowed);
        let mut target = json!(self.with_same_disk(same_disk));
        if let Some(sub) = target["sub"].as_object_mut()
            && sub.remove("credentials").is_some()
        {
            sub.insert("credentials_path".to_owned(), "$GOOGLE_APPLICATION_CREDENTIALS".into());
        }
        hide_secrets(&mut target);
        target
    }
}

fn hide_secrets(object: &mut Value) {
    for (name, value) in object.as_object_mut().into_iter().flatten() {
        let has_login = name == "endpoint" && value.as_str().is_some_and(|url| url.contains('@'));
        let is_public = target_url::is_parameter(name) || PUBLIC_FIELDS.contains(&name.as_str());
        if value.is_object() {
            hide_secrets(value);
        } else if has_login || !is_public && !value.is_boolean() {
            let prefix = if name.contains("access_key") { "AWS_" } else { "" };
            *value = format!("${prefix}{}", name.to_ascii_uppercase()).into();
        }
    }
}

fn only_span(keep: RetentionPolicy) -> Option<i64> {
    let is_alone = keep == RetentionPolicy { within: keep.within, ..RetentionPolicy::default() };
    keep.within.filter(|_| is_alone).map(os::milliseconds)
}

/// Describes how a node with the targets `local` takes fewer backups than one with `other`. Each
/// phrase is meant to follow the name of that node.
pub(crate) fn shortfalls(local: &[TargetSummary], other: &[TargetSummary]) -> Vec<String> {
    let is_unmatched = |target: &&TargetSummary| other.iter().all(|peer| peer.id != target.id);
    // The files of two hosts may each specify their own destination, such as a USB disk.
    let mut spare =
        local.iter().filter(|target| target.source == TargetSource::File).filter(is_unmatched);
    let compare = |wanted: &TargetSummary| {
        let mut same: Vec<_> = local.iter().filter(|target| target.id == wanted.id).collect();
        if same.is_empty() && wanted.source == TargetSource::File {
            same.extend(spare.next());
        }
        // Several commands can have the same id, in which case the best one counts.
        let least = same.iter().map(|target| target.shortfall(wanted)).min();
        least.unwrap_or_else(|| Some(format!("takes no backups to {}", wanted.place)))
    };
    other.iter().filter(|target| target.error.is_none()).filter_map(compare).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::recovery::backup::settings::config;

    fn node(more: &str) -> [TargetSummary; 1] {
        let sub = r#""type": "file", "timestamp": true, "sub": {"dir": "/backups", "name": "b"}"#;
        let parsed = config::parse(&format!("{{{sub}, {more}}}"), &|_| None, Path::new("/data"));
        [TargetSummary::from_plan(&parsed.unwrap()[0].0)]
    }

    #[test]
    fn a_target_is_shown_with_variables_for_its_secrets() {
        let target = |secrets: [&str; 4]| {
            json!({
                "type": "s3", "heartbeat": secrets[0], "keep": { "count": 3 }, "max_rate": "1M",
                "encrypt": { "recipients": ["age1a"] },
                "sub": {
                    "bucket": "b", "path": "p.gz", "region": "r", "endpoint": secrets[1],
                    "secret_access_key": secrets[2], "newer": secrets[3],
                },
            })
        };
        let spec = TargetSpec::try_from(target(["hush", "http://a:hush@b", "hush", "hush"]));
        let shown = target(["$HEARTBEAT", "$ENDPOINT", "$AWS_SECRET_ACCESS_KEY", "$NEWER"]);
        assert_eq!(spec.unwrap().without_secrets(), shown);
    }

    #[test]
    fn only_the_weaker_node_falls_short() {
        let best = node(r#""interval": "1h", "log": "1s""#);
        for (weaker, words) in [
            (&node(r#""interval": "1h""#)[..], "keeps no archive"),
            (&node(r#""interval": "1h", "log": "9s""#), "only every 9s"),
            (&node(r#""schedule": "0 3 * * *", "log": "1s""#), "less often"),
            (&[], "takes no backups"),
        ] {
            assert!(shortfalls(weaker, &best).concat().contains(words), "{words}");
            assert!(shortfalls(&best, weaker).is_empty(), "{words}");
        }
    }
}
