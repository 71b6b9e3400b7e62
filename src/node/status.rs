//! Status reports for operators and monitoring, collected on request.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cluster::membership::Member;
use crate::db::connection::Pragmas;
use crate::raft::{EntryId, Index, Term};

/// Who there is, and who leads.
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
    /// Its id.
    pub id: String,
    /// On a leader: the last entry that it is known to hold.
    pub matched: Option<Index>,
    /// The connections to it.
    pub link: crate::transport::PeerStatus,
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
    /// This node, as the members know it.
    pub fn own(&self) -> Option<&Member> {
        self.members.get(&self.id)
    }

    /// The member that leads, if it is known.
    pub fn leader(&self) -> Option<&Member> {
        self.members.get(self.leader.as_ref()?)
    }
}

/// Bytes on the disk for each byte of an entry: in the log, in the WAL, and in the database.
pub(super) const BYTES_EACH: u64 = 3;

/// How much room there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Free bytes on the file system of the data directory, without those that the next checkpoint
    /// needs.
    pub free_bytes: u64,
    /// Free bytes within the database, where they matter.
    pub spare_bytes: u64,
    /// Free bytes below which writes are refused.
    pub free_bytes_min: u64,
    /// Size of the reserve.
    pub reserve_bytes: u64,
    /// Whether the reserve takes up its room.
    pub is_reserve_held: bool,
    /// Whether writes are refused for want of room.
    pub is_short: bool,
}

impl DiskStatus {
    /// Why a write is refused that would make so many bytes of entries wait; `None` if it is not.
    pub(super) fn refusal(&self, bytes: u64) -> Option<String> {
        let left = self.room().saturating_sub(bytes.saturating_mul(BYTES_EACH));
        let is_refused = self.is_short || left < self.free_bytes_min;
        is_refused.then(|| {
            format!(
                "no room: {} bytes are free on the disk, and with less than {} (-disk-free-min) \
                 nothing new is written; writing goes on by itself when there is room (to delete \
                 rows on a full disk: the parameter use_reserve)",
                self.free_bytes, self.free_bytes_min
            )
        })
    }

    /// Whether a follower must not take so many bytes of its leader's entries.
    pub(super) fn lacks_room_to_follow(&self, bytes: u64) -> bool {
        let needed = self.free_bytes_min / 2 + bytes.saturating_mul(BYTES_EACH);
        self.free_bytes_min > 0 && self.free_bytes < needed
    }

    fn room(&self) -> u64 {
        self.free_bytes.saturating_add(self.spare_bytes.min(self.free_bytes_min / 2))
    }

    /// Whether there is less than asked for, with some room between beginning and end of it.
    pub(super) fn judge(&self) -> bool {
        let again = self.free_bytes_min / 4;
        self.room() < self.free_bytes_min.saturating_add(if self.is_short { again } else { 0 })
    }
}

/// Reads that the disk or the file failed, since the start. One bad page fails those who need it
/// and nobody else.
#[derive(Clone, Debug, Default)]
pub struct ReadFaults {
    /// How many.
    pub count: u64,
    /// The last one: since when, and what was said.
    pub last: Option<(Instant, String)>,
}
