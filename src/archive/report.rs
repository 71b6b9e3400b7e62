//! What a follower asks the leader about the archive, and what it is told.
//!
//! Both are parts of the call `backups` between members.

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ArchiveQuestion {
    /// The key of the follower's target.
    pub(crate) target: Option<String>,
    /// The entry from which it lacks receipts.
    pub(crate) receipts: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ArchiveReport {
    /// The last entry of the archive.
    pub(crate) archived: Option<u64>,
    /// Absent without an archive.
    #[serde(flatten)]
    pub(super) place: Option<ArchivePlace>,
    /// Absent without a target.
    #[serde(flatten)]
    pub(crate) drain: Option<DrainState>,
}

/// Where the leader writes the archive.
#[derive(Serialize, Deserialize)]
pub(super) struct ArchivePlace {
    /// The key of its target.
    pub(super) target: String,
    pub(super) timeline: Option<String>,
    pub(super) disk: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) receipts: Option<SharedReceipts>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct SharedReceipts {
    /// The last entry of the leader's oldest receipt.
    pub(super) oldest: Option<u64>,
    /// One receipt a line, in JSON.
    pub(super) lines: String,
}

/// Whether a leader that stops needs its followers for a while.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DrainState {
    #[serde(rename = "needs_copy")]
    pub(crate) needs_backup: bool,
    #[serde(rename = "settling")]
    pub(crate) is_draining: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_older_leaders_are_read() {
        let of_0_5 = r#"{"alarm":null,"archived":7,"configured":true,"needs_copy":false,"settling":true,
            "receipts":{"lines":"","oldest":null},"target":"k","timeline":"t","verified_age_ms":3}"#;
        let ArchiveReport { archived, place, drain } = serde_json::from_str(of_0_5).unwrap();
        assert_eq!((archived, place.unwrap().timeline.as_deref()), (Some(7), Some("t")));
        assert!(drain.unwrap().is_draining);
        let of_0_1: ArchiveReport = serde_json::from_str(r#"{"archived":7}"#).unwrap();
        assert!(of_0_1.archived == Some(7) && of_0_1.place.is_none() && of_0_1.drain.is_none());
    }
}
