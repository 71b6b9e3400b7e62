//! The status types that a node reports to operators and monitoring, for example in `/status` and
//! `/metrics`. `StatusReports` fills them in on request.
//!
//! `DiskStatus` also holds the rules by which writes are refused when disk space is low.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cluster::membership::Member;
use super::settings::ScrubSettings;
use crate::engine::check::scrub::Finding;
use crate::engine::run::connection::Pragmas;
use crate::replication::raft::{EntryId, Index, Term};

/// The members and the leader of the cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// This node's id.
    pub id: String,
    /// The leader's id, if known.
    pub leader: Option<String>,
    /// All members, by id.
    pub members: BTreeMap<String, Member>,
}

/// The node's status, for `/status` and `/metrics`.
#[derive(Clone, Debug)]
pub struct Status {
    /// The members and the leader.
    pub cluster: Cluster,
    /// `Leader`, `Follower`, `Candidate` or `Shutdown`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// Log index of the current membership.
    pub membership_index: Index,
    /// Last entry in the log.
    pub last: EntryId,
    /// Last entry dropped from the log's beginning.
    pub log_start: EntryId,
    /// Last entry known to be committed.
    pub commit_index: Index,
    /// Last entry applied.
    pub applied: EntryId,
    /// Stamp of the last entry applied, milliseconds since 1970.
    pub applied_unix_milliseconds: i64,
    /// Last entry covered by a checkpoint.
    pub checkpoint: EntryId,
    /// Bytes of the Raft log on disk.
    pub log_bytes: u64,
    /// Bytes of admitted writes that have no outcome yet.
    pub bytes_in_flight: u64,
    /// The fault that prevents applying entries, if any.
    pub fault: Option<String>,
    /// Reads that hit an I/O error or corruption.
    pub read_faults: ReadFaults,
    /// Disk space.
    pub disk: DiskStatus,
    /// Whether everything committed before the start has been applied again.
    pub is_caught_up: bool,
    /// The database file.
    pub database: DatabaseStatus,
    /// Bytes in the data directory.
    pub directory_bytes: u64,
    /// The data directory.
    pub directory: String,
    /// Running backups and their limits.
    pub backups: BackupsStatus,
}

/// Another member, as this node sees it.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The member's id.
    pub id: String,
    /// On a leader, the last entry that the member is known to hold.
    pub matched: Option<Index>,
    /// The status of the connections to the member.
    pub link: crate::replication::transport::PeerStatus,
}

/// The SQLite section of `/status`.
#[derive(Clone, Debug, Default)]
pub struct DatabaseStatus {
    /// Path of the main file.
    pub path: String,
    /// Bytes of the main file.
    pub bytes: u64,
    /// Bytes of the WAL.
    pub wal_bytes: u64,
    /// When the main file last changed, milliseconds since 1970.
    pub modified_unix_milliseconds: i64,
    /// Page size, bytes.
    pub page_size: u64,
    /// Pages in the database.
    pub page_count: u64,
    /// Pages on the free list.
    pub freelist_count: u64,
    /// SQLite's version.
    pub version: String,
    /// SQLite's compile options.
    pub compile_options: Vec<String>,
    /// Whether foreign keys are enforced (replicated state).
    pub foreign_keys: bool,
    /// Pragmas of the write connection.
    pub writer_pragmas: Pragmas,
    /// Pragmas of the read connections.
    pub reader_pragmas: Pragmas,
    /// Read connections that are open.
    pub readers_open: usize,
    /// Read connections in use.
    pub readers_busy: usize,
}

/// The backups section of `/status`.
#[derive(Clone, Debug, Default)]
pub struct BackupsStatus {
    /// Number of running backups.
    pub running: usize,
    /// Age of the oldest running backup.
    pub oldest_age: Duration,
    /// Backups cancelled by a limit since startup.
    pub ended: u64,
    /// WAL size at which the oldest backup is cancelled.
    pub wal_bytes_max: u64,
    /// Age at which a backup is cancelled.
    pub age_max: Duration,
    /// Free disk space below which the oldest backup is cancelled.
    pub free_bytes_min: u64,
}

impl Cluster {
    /// Returns this node's record in the membership.
    pub fn own(&self) -> Option<&Member> {
        self.members.get(&self.id)
    }

    /// The member that leads, if it is known.
    pub fn leader(&self) -> Option<&Member> {
        self.members.get(self.leader.as_ref()?)
    }
}

/// Disk bytes needed per byte of an entry, which is stored in the log, the WAL and the database.
pub(super) const DISK_BYTES_PER_BYTE: u64 = 3;

/// The disk space status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Free bytes on the data directory's file system, minus those the next checkpoint needs.
    pub free_bytes: u64,
    /// Bytes in the database's free pages. Measured only near the limit, otherwise 0.
    pub spare_bytes: u64,
    /// Free bytes below which writes are refused.
    pub free_bytes_min: u64,
    /// Size of the reserve: disk space that is set aside for recovering from a full disk.
    pub reserve_bytes: u64,
    /// Whether the reserve is allocated.
    pub is_reserve_held: bool,
    /// Whether writes are refused because space is low.
    pub is_short: bool,
}

impl DiskStatus {
    /// Returns an error message if there is no space for `bytes` of in-flight entries.
    pub(super) fn refusal(&self, bytes: u64) -> Option<String> {
        let needed = self.needed().saturating_add(bytes.saturating_mul(DISK_BYTES_PER_BYTE));
        (self.is_short || (self.free_bytes_min > 0 && self.free_bytes < needed)).then(|| {
            format!(
                "no room: {} bytes are free on the disk, and writes need {needed} (see \
                 -disk-free-min); writes resume automatically when there is enough free space (to \
                 delete rows on a full disk: the parameter use_reserve, or quorlite execute \
                 --use-reserve)",
                self.free_bytes
            )
        })
    }

    /// Whether a follower must refuse `bytes` of entries from its leader.
    pub(super) fn lacks_space_to_follow(&self, bytes: u64) -> bool {
        let needed = self.free_bytes_min / 2 + bytes.saturating_mul(DISK_BYTES_PER_BYTE);
        self.free_bytes_min > 0 && self.free_bytes < needed
    }

    /// Returns the free bytes that writes need. While writes are refused, the threshold is a
    /// quarter higher, as hysteresis. Free pages in the database lower the threshold, but only to
    /// half of the limit, which the log and the WAL need.
    pub(crate) fn needed(&self) -> u64 {
        let hysteresis = if self.is_short { self.free_bytes_min / 4 } else { 0 };
        let limit = self.free_bytes_min.saturating_add(hysteresis);
        limit.saturating_sub(self.spare_bytes).max(self.free_bytes_min / 2)
    }

    /// Whether space is low.
    pub(super) fn is_low(&self) -> bool {
        self.free_bytes < self.needed()
    }
}

/// Reads that hit an I/O error or corruption since startup. A damaged page fails only the reads
/// that need it.
#[derive(Clone, Debug, Default)]
pub struct ReadFaults {
    /// The number of failed reads.
    pub count: u64,
    /// Time and message of the latest failure.
    pub last: Option<(Instant, String)>,
}

/// The status of repairs and of scrubs, the checks of the whole database for corruption.
#[derive(Clone, Debug, Default)]
pub struct ScrubStatus {
    /// Pages read and total pages of the running scrub.
    pub running: Option<(u64, u64)>,
    /// Whether the database is being replaced with the leader's.
    pub is_repairing: bool,
    /// Why the last repair failed, if it did.
    pub repair_failure: Option<String>,
    /// Scrubs finished since the start.
    pub finished: u64,
    /// The report of the last finished scrub.
    pub last: Option<ScrubReport>,
    /// Why the last scrub did not finish, if it failed.
    pub failure: Option<String>,
    /// Any known damage to the database.
    pub damage: Option<String>,
    /// Time until the next scrub, if one is scheduled.
    pub next: Option<Duration>,
    /// The schedule and rate limit.
    pub settings: ScrubSettings,
}

/// The result of one scrub.
#[derive(Clone, Debug)]
pub struct ScrubReport {
    /// The end time, since the Unix epoch.
    pub ended: Duration,
    /// How long the scrub took.
    pub took: Duration,
    /// Pages read.
    pub pages: u64,
    /// Bytes read.
    pub bytes: u64,
    /// The problems found.
    pub findings: Vec<Finding>,
    /// Tables that SQLite did not check, with the reason.
    pub skipped: Vec<(String, String)>,
    /// The result of the comparison with the other nodes.
    pub comparison: Comparison,
}

/// The state that the scrub thread publishes.
#[derive(Default)]
pub(super) struct SharedScrub {
    pub(super) status: ScrubStatus,
    /// When the next scheduled scrub begins.
    pub(super) due: Option<Instant>,
}

/// How a node's database compares with those of the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// There are no other nodes.
    Alone,
    /// All compared nodes have the same data.
    Same {
        /// The other nodes.
        with: Vec<String>,
        /// The log index of the comparison.
        index: Index,
    },
    /// A majority agrees, and some nodes differ from it.
    Differ {
        /// The differing nodes, possibly including this one.
        nodes: Vec<String>,
        /// The log index of the comparison.
        index: Index,
    },
    /// The nodes differ and no majority agrees, so the correct data is unknown.
    Split {
        /// The nodes that were compared.
        nodes: Vec<String>,
        /// The log index of the comparison.
        index: Index,
    },
    /// No comparison was possible, for the given reason.
    Unknown(String),
}
