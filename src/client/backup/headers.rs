//! What the source of a backup reports about it, whether that is a node or an application's file.

use jiff::Timestamp;

use crate::common::os;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::SourceSettings;
use crate::recovery::restore::format::sidecar::SourceFile;

/// Metadata of a backup response.
pub(super) struct BackupHeaders {
    /// The Raft index of the backup, if the server reports it.
    pub(super) index: Option<u64>,
    pub(super) term: Option<u64>,
    pub(super) etag: Option<String>,
    /// Identifies the backup's data, for comparison with other backups.
    pub(super) version: DataVersion,
    /// The address of the node that served the backup.
    pub(super) node: Option<String>,
    pub(super) taken_at: Timestamp,
    pub(super) settings: SourceSettings,
    pub(super) source_file: Option<SourceFile>,
}

pub(super) fn now() -> Timestamp {
    let seconds = i64::try_from(os::wall_clock().as_secs()).unwrap_or(0);
    // A clock beyond the year 9999 is treated as unset.
    Timestamp::from_second(seconds).unwrap_or(Timestamp::UNIX_EPOCH)
}
