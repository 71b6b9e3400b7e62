//! What backups need from the database that they protect: a node of a cluster, or a file.
//!
//! [`Source`] asks only for what both have: a position, a snapshot, log entries, and the right to
//! write to a target. A protected file has that right for as long as its process runs, and each of
//! its starts is a new term. The rest of a node is behind [`ClusterMember`].

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::backends::BoxedReader;
use super::restore::LiveState;
use super::restore::format::sightings::{Approach, Sighting};
use crate::common::os::SpaceSource;
use crate::engine::export::snapshot::Content;
use crate::engine::export::start::Start;
use crate::engine::files::fork::Fork;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::DataVersion;
use crate::engine::running::ListedWork;
use crate::replication::storage::Entry;
use crate::replication::storage::checked_file::CheckedFile;

pub(crate) trait Source: Send + Sync {
    /// The prefix of the names of this source's timelines.
    fn name(&self) -> String;

    /// Whether this source is ready to write to a target, as far as it knows.
    fn may_write(&self) -> bool;

    fn term(&self) -> u64;

    /// Makes sure that no other node may write to a target, and returns the term.
    fn confirm_lead(&self) -> Result<u64, NotLeading>;

    /// The index of the last applied entry.
    fn applied(&self) -> u64;

    /// The time of that entry, in milliseconds since 1970.
    fn applied_time(&self) -> i64;

    /// The last applied index, and the states from which the database then descends.
    fn lineage(&self) -> (u64, Lineage);

    /// The tag that a backup taken now would have: equal tags mean equal content.
    fn content_tag(&self) -> String;

    /// The uncompressed size that a backup taken now would have, if it is known.
    fn database_bytes(&self) -> Option<u64>;

    /// Whether the log follows the database. That is not so while the database is damaged or
    /// unreadable.
    fn is_current(&self) -> bool;

    /// Pins a state for a backup, without blocking writes. After a load (a replacement of the whole
    /// database), the archive with the number `archive` gets the state right after that load.
    fn snapshot(self: Arc<Self>, archive: Option<usize>) -> Result<BackupSource, String>;

    /// Returns consecutive applied entries, at least one and at most about `bytes_max` of them. They
    /// begin at `from`, or later if that entry is gone. The list is empty if there are none.
    fn applied_entries(&self, from: u64, bytes_max: usize) -> Result<Vec<Entry>, String>;

    /// Opens the detached body (the content of a large entry) with this SHA-256.
    fn body(&self, sha256: &str) -> Option<DetachedBody>;

    /// Whether the entries after `archived` must be uploaded without waiting for the interval.
    fn is_urgent_after(&self, archived: u64) -> bool;

    /// Tells the source that only the entries after `archived` are still needed.
    fn keep_log_after(&self, archived: u64);

    fn kind(&self) -> SourceKind<'_>;
}

/// The content of a large entry, in the form in which its source stores it.
pub(crate) enum DetachedBody {
    Plain(BoxedReader),
    /// A zstd stream, which the archive stores without compressing it again.
    Packed(BoxedReader),
}

pub(crate) enum SourceKind<'s> {
    Node(&'s dyn ClusterMember),
    File(&'s dyn WatchedFile),
}

pub(crate) trait ClusterMember {
    /// Unlike [`Source::may_write`], this is true before a new leader has caught up.
    fn is_leader(&self) -> bool;

    /// The Raft address of the leader, for a follower.
    fn leader_address(&self) -> Option<String>;

    fn is_sole_voter(&self) -> bool;

    /// Waits until the entries of earlier leaders are applied.
    fn wait_applied(&self, wait_max: Duration) -> Result<(), String>;

    /// The last takeover (manual failover).
    fn takeover(&self) -> Option<Fork>;

    /// The names that the cluster had before its takeovers, and the names of the losing sides.
    fn replaced(&self) -> Vec<String>;

    /// Whether the database has no tables or other schema objects.
    fn is_empty(&self) -> Result<bool, String>;

    /// The entry of the last restore, or 0.
    fn last_restore(&self) -> u64;

    /// Whether the node holds the state right after a load for the archive with this number.
    fn has_loaded(&self, archive: usize) -> bool;

    /// Releases such states up to entry `backed_up`, of which that archive has a backup.
    fn release_loaded(&self, archive: usize, backed_up: u64);

    /// Stops the node from serving, for as long as `reason` lives, because its archive has a write
    /// of `term` that it has lost. Returns whether the node stops.
    fn stop_for_lost_write(&self, term: u64, reason: &Arc<String>) -> bool;

    /// `None` in a simulation, whose nodes have none.
    fn data_dir(&self) -> Option<&Path>;

    /// The source of free space on the node's disk.
    fn space_source(&self) -> SpaceSource {
        SpaceSource::default()
    }

    /// Registers a backup in the node's list of running work, where a user can kill it.
    fn begin_work(&self) -> Option<ListedWork>;
}

/// A file changes whether or not anybody looks at it, whereas a cluster's log has every write.
pub(crate) trait WatchedFile {
    /// When the file was last seen, and whether its timeline began with an unwritten restored file.
    fn sighting(&self) -> Option<(Sighting, bool)>;

    /// Whether a temporary copy may wait for a later attempt, which is too costly for many files.
    fn may_keep_copy(&self) -> bool;

    /// How the source has come to this entry from the one before.
    fn approach(&self, entry: u64) -> Approach;
}

/// The state of which a backup is taken.
pub(crate) enum BackupSource {
    /// A snapshot of a node's database.
    Snapshot(Content),
    /// A protected file with its present tag and size. It is copied only if `copy` is called.
    File { tag: String, bytes: u64, copy: Box<dyn FnOnce() -> Result<CheckedCopy, CopyError>> },
}

/// A copy of a protected file that has passed the integrity check.
#[derive(Clone)]
pub(crate) struct CheckedCopy {
    pub(crate) file: CheckedFile,
    /// The SHA-256 of `file`, in hex.
    pub(crate) sha256: String,
    pub(crate) tag: String,
    pub(crate) applied_state: AppliedState,
    pub(crate) start: Start,
    pub(crate) rows: BTreeMap<String, u64>,
}

impl BackupSource {
    pub(crate) fn tag(&self) -> &str {
        match self {
            Self::Snapshot(Content { tag, .. }) | Self::File { tag, .. } => tag,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Snapshot(content) => content.snapshot.bytes(),
            Self::File { bytes, .. } => *bytes,
        }
    }
}

/// The reason why a protected file cannot be copied.
#[derive(Debug, derive_more::From)]
pub(crate) enum CopyError {
    /// The file is unreadable or was rejected, as this message explains.
    File(String),
    Temporary(io::Error),
}

/// The reason why this node must not write to the target now.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NotLeading {
    #[error("timed out waiting for a majority to confirm this node as leader")]
    Unconfirmed,
    #[error("this node is no longer the leader")]
    Deposed,
    /// The node lost its leadership and regained it in a later term.
    #[error("leadership changed meanwhile: another node may have taken a newer backup")]
    Interrupted,
}

impl dyn Source + '_ {
    pub(crate) fn member(&self) -> Option<&dyn ClusterMember> {
        if let SourceKind::Node(member) = self.kind() { Some(member) } else { None }
    }

    pub(crate) fn file(&self) -> Option<&dyn WatchedFile> {
        if let SourceKind::File(file) = self.kind() { Some(file) } else { None }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.member().is_none_or(ClusterMember::is_leader)
    }

    pub(crate) fn leader_address(&self) -> Option<String> {
        self.member()?.leader_address()
    }

    pub(crate) fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        self.member().map_or(Ok(()), |member| member.wait_applied(wait_max))
    }

    pub(crate) fn space_source(&self) -> SpaceSource {
        self.member().map_or_default(ClusterMember::space_source)
    }

    pub(crate) fn replaced(&self) -> Vec<String> {
        self.member().map_or_default(ClusterMember::replaced)
    }

    /// A file never counts as empty, because the start of `protect` has decided whether it may
    /// follow the backups at the target.
    pub(crate) fn is_empty(&self) -> Result<bool, String> {
        self.member().map_or(Ok(false), ClusterMember::is_empty)
    }

    /// Identifies the current state of the data.
    pub(crate) fn position(&self) -> DataVersion {
        DataVersion::from_tag(&self.content_tag(), &self.lineage().1).unwrap_or_default()
    }

    /// What the source knows about itself, apart from any target.
    pub(crate) fn live_state(&self) -> LiveState {
        LiveState { version: self.position(), timeline: None, replaces: self.replaced() }
    }
}
