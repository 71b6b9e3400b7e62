//! The messages with which a follower polls the leader for the progress of the archive (the Raft
//! log at a backup target).
//!
//! The follower needs this to know which entries it may compact and which loaded databases it may
//! release, to copy the leader's receipts (the checksums of the uploaded files), and to wait for a
//! stopping leader. The request and the response are both embedded in the node-to-node call
//! `backups`.

use serde::{Deserialize, Serialize};

/// The follower's request.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ArchiveReportRequest {
    /// The hash that identifies the follower's target.
    pub(crate) target: Option<String>,
    /// The first entry for which the follower has no receipt.
    pub(crate) receipts: Option<u64>,
}

/// The leader's response.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ArchiveReport {
    /// The last entry of the archive.
    pub(crate) archived: Option<u64>,
    /// `None` if the leader has no archive.
    #[serde(flatten)]
    pub(super) place: Option<ArchiveLocation>,
    /// `None` if the leader has no target.
    #[serde(flatten)]
    pub(crate) drain: Option<DrainState>,
}

/// Where the leader writes the archive.
#[derive(Serialize, Deserialize)]
pub(super) struct ArchiveLocation {
    /// The hash that identifies the leader's target.
    pub(super) target: String,
    pub(super) timeline: Option<String>,
    /// The id of the disk that holds the archive, if it has one.
    pub(super) disk: Option<String>,
    /// The entry of the newest backup in the archive's index.
    pub(super) backed_up: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) receipts: Option<SharedReceipts>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct SharedReceipts {
    /// The last entry of the leader's oldest receipt.
    pub(super) oldest: Option<u64>,
    /// One receipt per line, in JSON.
    pub(super) lines: String,
}

/// Tells followers whether a stopping leader still needs them for a majority.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DrainState {
    /// The newest entries cannot be restored until another backup is stored.
    #[serde(rename = "needs_copy")]
    pub(crate) needs_backup: bool,
    /// The leader is stopping and waits for the archive to catch up.
    #[serde(rename = "settling")]
    pub(crate) is_draining: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_older_leaders_are_read() {
        let from_0_5 = r#"{"alarm":null,"archived":7,"configured":true,"needs_copy":false,"settling":true,
            "receipts":{"lines":"","oldest":null},"target":"k","timeline":"t","verified_age_ms":3}"#;
        let ArchiveReport { archived, place, drain } = serde_json::from_str(from_0_5).unwrap();
        assert_eq!((archived, place.unwrap().timeline.as_deref()), (Some(7), Some("t")));
        assert!(drain.unwrap().is_draining);
        let from_0_1: ArchiveReport = serde_json::from_str(r#"{"archived":7}"#).unwrap();
        assert!(
            from_0_1.archived == Some(7) && from_0_1.place.is_none() && from_0_1.drain.is_none()
        );
    }
}
