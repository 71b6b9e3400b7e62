//! The JSON responses of the routes that list writes: `/db/history` and `/db/archive`. A node
//! serialises them, and the client parses them.
//!
//! Keys that every release sends have no default, so that unrelated JSON is never mistaken for an
//! empty history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;

use super::choosing::moment::Point;
use crate::common::util::clock_record::ClockRecord;
use crate::engine::history::LoggedStatement;

/// A page of `/db/history`.
#[derive(Serialize, Deserialize)]
pub(crate) struct HistoryAnswer {
    /// The statements, newest first.
    pub(crate) changes: Vec<LoggedStatement>,
    /// The entry at which the next page begins, or 0.
    pub(crate) next: u64,
    /// Whether another page may follow, because the node may still have the entry `next`.
    #[serde(rename = "more")]
    pub(crate) has_more: bool,
    /// Whether writes that changed nothing are listed, which they always are. The client of release
    /// 0.7.0 checks this before a revert.
    #[serde(default)]
    pub(crate) lists_unchanged: bool,
    /// The recorded steps (jumps) of the clock. Absent unless requested, and null if the node has
    /// no undo log (its local record of old page versions).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) clock: Option<Option<ClockRecord>>,
    /// Absent unless the request asks for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lineage: Option<ClusterOrigin>,
}

/// Identifies a cluster, and the cluster that its data came from.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClusterOrigin {
    pub(crate) cluster: String,
    /// The newest other cluster from which the last load descends.
    pub(crate) restored_from: Option<String>,
    /// Whether the cluster has never been written to, so that a restore gives it stored settings.
    #[serde(default, rename = "new")]
    pub(crate) is_new: bool,
}

/// A page of `/db/archive`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ArchiveAnswer {
    /// The statements, newest first.
    #[serde(serialize_with = "with_parameters_as_text")]
    pub(crate) changes: Vec<LoggedStatement>,
    /// By entry, what a revert or a restore in `changes` did. Their SQL means nothing to a user.
    #[serde(default)]
    pub(crate) summaries: BTreeMap<u64, String>,
    /// The entry at which the next page begins.
    pub(crate) next: Option<u64>,
    /// A description of each part of the archive that cannot be read.
    pub(crate) gaps: Vec<String>,
    /// The oldest state in either the archive or the leader's undo log.
    pub(crate) oldest: Option<Point>,
    /// The oldest state in the leader's undo log.
    pub(crate) local_oldest: Option<Point>,
    /// The last entry that replaced the whole database, or 0. No earlier write can be reverted.
    #[serde(default)]
    pub(crate) last_load: u64,
    /// The first of `timelines`.
    pub(crate) timeline: Option<String>,
    /// The timelines that the leader writes.
    #[serde(default)]
    pub(crate) timelines: Vec<String>,
    /// Set if the leader cannot decrypt the archive.
    pub(crate) locked: Option<LockedEntries>,
    pub(crate) clock: Option<ClockRecord>,
}

/// Reports that the leader has no key to decrypt the archive, and so lists nothing up to `entry`.
#[derive(Serialize, Deserialize)]
pub(crate) struct LockedEntries {
    pub(crate) entry: u64,
    pub(crate) why: String,
}

/// Serialises the parameters as text, so that 64-bit integers survive a browser's JSON parser.
fn with_parameters_as_text<S: Serializer>(
    changes: &[LoggedStatement],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(changes.iter().map(|change| {
        let mut object = json!(change);
        object["parameters"] = change.parameters_text().into();
        object
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_of_the_first_release_are_read() {
        let page = r#"{"changes":[],"gaps":[],"next":null,"oldest":{"entry":3,"unix_ms":9}}"#;
        let page: ArchiveAnswer = serde_json::from_str(page).unwrap();
        assert_eq!((page.oldest, page.timeline), (Some(Point { entry: 3, time: 9 }), None));
        let page = r#"{"changes":[],"more":false,"next":0}"#;
        assert!(!serde_json::from_str::<HistoryAnswer>(page).unwrap().lists_unchanged);
        assert!(serde_json::from_str::<HistoryAnswer>("{}").is_err());
    }
}
