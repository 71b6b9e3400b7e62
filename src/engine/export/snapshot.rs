//! Snapshots: read-only states of the database, each pinned to one log entry. Every backup starts
//! from a snapshot.
//!
//! The writer thread opens a snapshot between batches in under a millisecond. A snapshot never
//! blocks writes, but it keeps the WAL from restarting. [`OpenSnapshots`] therefore tracks all
//! snapshots and aborts the oldest when a limit is reached. An aborted backup must fail and never
//! look complete.
//!
//! A snapshot for another member has no age or WAL limit, because on a slow link its transfer would
//! restart forever. Its sender aborts it if it stalls. This module aborts it only when disk space
//! is low.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, TryLockError, Weak};
use std::time::{Duration, Instant};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, InterruptHandle, OpenFlags};

use crate::common::{memory, os};
use crate::engine::cache::{self, PinnedVersion};
use crate::engine::check::load::immutable_uri;
use crate::engine::files::checksum;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::page_sums::PageLocation;
use crate::engine::run::fault::{self, Fault};
use crate::engine::run::{checksum_vfs, extensions};
use crate::replication::raft::EntryId;

/// Page cache size of a snapshot. It is small because each page is read once.
const CACHE_KIBIBYTES: i32 = 512;

const READ_FLAGS: OpenFlags =
    OpenFlags::SQLITE_OPEN_READ_ONLY.union(OpenFlags::SQLITE_OPEN_NO_MUTEX);

/// The page at this offset is never used, and SQLite reads it as zeros (fileformat2.html, 1.4).
pub(crate) const LOCK_BYTE: u32 = 1 << 30;

/// Low disk space aborts a snapshot only if the WAL is larger than this. Otherwise aborting would
/// free little, just when a backup may be needed.
pub const WAL_BYTES_WORTH_FREEING: u64 = 8 << 20;

/// Limits for a snapshot that cannot delay a writer.
pub(super) const NO_LIMITS: Limits =
    Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };

/// Limits at which a snapshot is aborted, so that writes can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum WAL size while a snapshot is open.
    pub wal_bytes_max: u64,
    /// Maximum age of a snapshot.
    pub age_max: Duration,
    /// Minimum free disk space while a snapshot is open.
    pub free_bytes_min: u64,
}

/// The use of a snapshot, which decides its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotPurpose {
    /// A backup: all of [`Limits`] apply.
    Backup,
    /// Another member: only [`Limits::free_bytes_min`] applies.
    Member,
}

/// The limit that aborted a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Breach {
    /// The WAL has grown past [`Limits::wal_bytes_max`].
    #[error("the copy was cancelled: it kept the WAL from starting over")]
    WalBytes,
    /// The pin is older than [`Limits::age_max`].
    #[error("the copy was cancelled: it took too long")]
    Age,
    /// Free disk space is below [`Limits::free_bytes_min`].
    #[error("the copy was cancelled: the disk is nearly full")]
    FreeBytes,
}

/// Statistics on open and aborted snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The limits in force.
    pub limits: Limits,
    /// Snapshots that are open.
    pub pinned: usize,
    /// Age of the oldest open snapshot.
    pub oldest: Option<Duration>,
    /// Snapshots aborted by a limit since startup.
    pub ended: u64,
}

/// All open snapshots. Cheap to clone; every clone is the same registry.
#[derive(Clone, Debug)]
pub struct OpenSnapshots {
    shared: Arc<SnapshotRegistry>,
}

/// A pinned, read-only state of the database at one entry.
#[derive(Debug)]
pub struct Snapshot {
    pin: Arc<OpenSnapshot>,
    snapshots: OpenSnapshots,
    /// The applied state: the position in the log and the replicated metadata.
    applied_state: AppliedState,
    page_bytes: u32,
    pages: u32,
    /// The same version as in `pin.source`, for use while that mutex is locked.
    version: Weak<PinnedVersion>,
}

#[derive(Debug)]
struct SnapshotRegistry {
    limits: Limits,
    /// The number of snapshots that a limit has aborted.
    ended: AtomicU64,
    /// Oldest first.
    open: Mutex<Vec<Arc<OpenSnapshot>>>,
}

/// The state of an open snapshot that is shared between its `Snapshot` and the registry.
#[derive(derive_more::Debug)]
#[debug("OpenSnapshot(since {since:?}, {:?})", breach.get())]
struct OpenSnapshot {
    since: Instant,
    /// The last entry that the snapshot includes.
    at: EntryId,
    purpose: SnapshotPurpose,
    /// The limit that aborted the snapshot, if any.
    breach: OnceLock<Breach>,
    interrupt: OnceLock<InterruptHandle>,
    /// Locked while the `Snapshot` reads. `None` once the snapshot has been aborted.
    source: Mutex<Option<SnapshotSource>>,
}

/// What a snapshot reads.
enum SnapshotSource {
    /// A read transaction on a file that has no cache and no checksums.
    File(Connection),
    /// A version of a node's database, including its cached pages. The connection is opened when
    /// the snapshot first runs SQL.
    Version(Arc<PinnedVersion>, Option<Connection>),
}

/// Opens a connection for a snapshot. Fails if the schema cannot be read.
pub fn connect(database: &Path) -> Result<SnapshotConnection, Fault> {
    let opened = Connection::open_with_flags_and_vfs(database, READ_FLAGS, checksum_vfs::name());
    let connection = opened.and_then(configure).map_err(|error| Fault::from_sqlite(&error))?;
    Ok(SnapshotConnection { connection, purpose: SnapshotPurpose::Backup })
}

/// A connection that is ready to be pinned.
#[derive(Debug)]
pub struct SnapshotConnection {
    connection: Connection,
    purpose: SnapshotPurpose,
}

impl SnapshotConnection {
    /// Marks the snapshot as one for another member, exempt from the age and WAL limits.
    #[must_use]
    pub fn for_member(self) -> Self {
        Self { purpose: SnapshotPurpose::Member, ..self }
    }

    /// Pins a version of a node's database, instead of the file that was opened.
    pub(in crate::engine) fn pin_version(
        self,
        pinned: Arc<PinnedVersion>,
        applied_state: AppliedState,
        snapshots: &OpenSnapshots,
    ) -> Snapshot {
        let (current, version) = (pinned.version(), Arc::downgrade(&pinned));
        let (pages, page_bytes) = (current.pages, current.stored.sums().page_bytes());
        let pin = snapshots.add(
            self.purpose,
            applied_state.applied,
            SnapshotSource::Version(pinned, None),
        );
        Snapshot { pin, snapshots: snapshots.clone(), applied_state, page_bytes, pages, version }
    }

    /// Pins the committed state of the file, which must be that of `at`.
    pub fn pin(self, at: EntryId, snapshots: &OpenSnapshots) -> Result<Snapshot, Fault> {
        Snapshot::begin(self, at, snapshots).map_err(|error| Fault::from_sqlite(&error))
    }
}

impl SnapshotSource {
    fn connection(&mut self) -> rusqlite::Result<&mut Connection> {
        match self {
            Self::File(connection) | Self::Version(_, Some(connection)) => Ok(connection),
            Self::Version(pinned, unopened) => {
                // Do not charge the connection to the current memory job, because it outlives that
                // job.
                let open = || cache::open_pinned(pinned, READ_FLAGS).and_then(configure);
                let connection = memory::uncharged(open)?;
                connection.execute_batch("BEGIN; PRAGMA main.page_count")?;
                Ok(unopened.insert(connection))
            }
        }
    }
}

fn configure(connection: Connection) -> rusqlite::Result<Connection> {
    extensions::add_to(&connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.pragma_update(None, "query_only", true)?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    connection.pragma_update(None, "cache_size", -CACHE_KIBIBYTES)?;
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    Ok(connection)
}

/// Reads a page through SQLite, so that a newer version in the WAL is taken into account.
pub(crate) fn read_page<T>(
    connection: &Connection,
    page: u32,
    read: impl FnOnce(&[u8]) -> T,
) -> rusqlite::Result<T> {
    let mut statement =
        connection.prepare_cached("SELECT data FROM sqlite_dbpage WHERE pgno = ?1")?;
    statement.query_row([page], |row| Ok(read(row.get_ref(0)?.as_blob()?)))
}

/// The whole database as of one entry.
pub struct Content {
    /// The snapshot to read. The WAL cannot be reset while it exists.
    pub snapshot: Snapshot,
    /// Equal tags mean equal content, regardless of the backup format.
    pub tag: String,
}

impl Snapshot {
    /// Opens a database that nothing else changes. `index` is the Raft index of its last entry.
    pub(crate) fn open_immutable(path: &Path, index: u64) -> io::Result<Self> {
        connect(Path::new(&immutable_uri(path)))
            .and_then(|unpinned| {
                unpinned.pin(EntryId { term: 0, index }, &OpenSnapshots::new(NO_LIMITS))
            })
            .map_err(|fault| io::Error::other(fault.to_string()))
    }

    fn begin(
        unpinned: SnapshotConnection,
        at: EntryId,
        snapshots: &OpenSnapshots,
    ) -> rusqlite::Result<Self> {
        let SnapshotConnection { connection, purpose } = unpinned;
        connection.execute_batch("BEGIN")?;
        let pages = connection.query_row("PRAGMA main.page_count", [], |row| row.get(0))?;
        let page_bytes = connection.query_row("PRAGMA main.page_size", [], |row| row.get(0))?;
        let pin = snapshots.add(purpose, at, SnapshotSource::File(connection));
        let applied_state = AppliedState { applied: at, ..AppliedState::default() };
        Ok(Self {
            pin,
            snapshots: snapshots.clone(),
            applied_state,
            page_bytes,
            pages,
            version: Weak::new(),
        })
    }

    /// Sets the applied state of a simulated node's snapshot.
    #[cfg(test)]
    pub(crate) fn with_applied_state(mut self, applied_state: AppliedState) -> Self {
        self.applied_state = applied_state;
        self
    }

    fn lock_byte_page(&self) -> u32 {
        LOCK_BYTE / self.page_bytes + 1
    }

    /// Verifies a page of a backup against the main file's checksum for that page.
    pub(super) fn check_page(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        let Some(version) = self.version.upgrade().map(|pinned| pinned.version()) else {
            return Ok(());
        };
        if page == self.lock_byte_page() || !version.is_in_main(page) {
            return Ok(());
        }
        let expected = version.stored.sums().at(PageLocation::Main(page))?;
        if expected.is_some_and(|id| id.sum == checksum::sum(bytes)) {
            return Ok(());
        }
        Err(io::Error::other(format!("page {page} of the copy is not what was written to it")))
    }

    /// Fills `bytes` with whole pages, from page `first` on, and verifies their checksums.
    pub(in crate::engine) fn read_pages(&self, first: u32, bytes: &mut [u8]) -> io::Result<()> {
        self.with_source(|source| match source {
            SnapshotSource::Version(pinned, _) => {
                pinned.read_pages(first, bytes, self.lock_byte_page())
            }
            SnapshotSource::File(connection) => {
                let mut pages = bytes.chunks_mut(self.page_bytes as usize).zip(first..);
                pages.try_for_each(|(bytes, page)| {
                    read_page(connection, page, |data| bytes.copy_from_slice(data)).map_err(
                        |error| {
                            let reason = fault::message(&error);
                            io::Error::other(format!("page {page} cannot be read: {reason}"))
                        },
                    )
                })
            }
        })
    }

    /// The last entry included in the snapshot.
    pub fn at(&self) -> EntryId {
        self.applied_state.applied
    }

    /// The applied state: the position in the log and the replicated metadata.
    pub fn applied_state(&self) -> &AppliedState {
        &self.applied_state
    }

    /// Page size in bytes.
    pub fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    /// The number of pages, at least 1.
    pub fn pages(&self) -> u32 {
        self.pages
    }

    /// Length of the database as a file.
    pub fn bytes(&self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }

    /// Runs `work` on the snapshot. Fails if the snapshot was aborted meanwhile.
    pub(crate) fn read<T>(&self, work: impl FnOnce(&Connection) -> io::Result<T>) -> io::Result<T> {
        self.read_mut(|connection| work(connection))
    }

    /// Like `read`, but with mutable access for installing a progress handler.
    pub(in crate::engine) fn read_mut<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_source(|source| {
            let connection = source.connection().map_err(io::Error::other)?;
            self.pin.interrupt.get_or_init(|| connection.get_interrupt_handle());
            work(connection)
        })
    }

    /// Runs `work` with the source locked. If a limit has aborted the snapshot, closes the source
    /// and fails, whatever `work` returned.
    fn with_source<T>(
        &self,
        work: impl FnOnce(&mut SnapshotSource) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut slot = os::lock(&self.pin.source);
        let result = match slot.as_mut() {
            Some(source) => work(source),
            None => Err(io::Error::other("the snapshot is closed")),
        };
        self.check().inspect_err(|_| *slot = None)?;
        result
    }

    /// Fails if a limit has aborted the snapshot. Long operations call this periodically.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(breach) = self.pin.breach.get() else { return Ok(()) };
        Err(io::Error::new(io::ErrorKind::TimedOut, breach.to_string()))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.snapshots.lock().retain(|pin| !Arc::ptr_eq(pin, &self.pin));
    }
}

impl OpenSnapshots {
    /// An empty registry.
    pub fn new(limits: Limits) -> Self {
        let open = Mutex::new(Vec::new());
        Self { shared: Arc::new(SnapshotRegistry { limits, ended: AtomicU64::new(0), open }) }
    }

    fn add(
        &self,
        purpose: SnapshotPurpose,
        at: EntryId,
        source: SnapshotSource,
    ) -> Arc<OpenSnapshot> {
        let (breach, interrupt) = Default::default();
        let (since, source) = (Instant::now(), Mutex::new(Some(source)));
        let pin = Arc::new(OpenSnapshot { since, at, purpose, breach, interrupt, source });
        self.lock().push(Arc::clone(&pin));
        pin
    }

    /// Like `enforce`, and logs the limit.
    pub(crate) fn end_costly(&self, wal_bytes: u64, free_bytes: u64) {
        if let Some(breach) = self.enforce(wal_bytes, free_bytes) {
            log::warn!("the oldest copy that is being sent was cancelled: {breach}");
        }
    }

    /// Aborts the oldest snapshot that exceeds a limit, and returns which limit. The writer calls
    /// this periodically. It never waits for a reader.
    pub fn enforce(&self, wal_bytes: u64, free_bytes: u64) -> Option<Breach> {
        let open = self.lock();
        for pin in open.iter() {
            pin.release_if_aborted();
        }
        let mut live = open.iter().filter(|pin| pin.breach.get().is_none());
        let oldest = live.next()?;
        let limits = &self.shared.limits;
        let is_backup = |pin: &&Arc<OpenSnapshot>| pin.purpose == SnapshotPurpose::Backup;
        let oldest_backup = Some(oldest).filter(is_backup).or_else(|| live.find(is_backup));
        let (pin, breach) = if is_backup(&oldest) && wal_bytes > limits.wal_bytes_max {
            // Aborting a backup frees no WAL space while an older snapshot for a member is open.
            (oldest, Breach::WalBytes)
        } else if let Some(backup) = oldest_backup
            && backup.since.elapsed() > limits.age_max
        {
            (backup, Breach::Age)
        } else if free_bytes < limits.free_bytes_min && wal_bytes > WAL_BYTES_WORTH_FREEING {
            (oldest, Breach::FreeBytes)
        } else {
            return None;
        };
        if pin.breach.set(breach).is_ok() {
            self.shared.ended.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(handle) = pin.interrupt.get() {
            handle.interrupt();
        }
        pin.release_if_aborted();
        Some(breach)
    }

    /// Whether a live snapshot predates `entry`. Only such a snapshot keeps a checkpoint from
    /// copying that entry's pages.
    pub(crate) fn has_older_than(&self, entry: EntryId) -> bool {
        self.lock().iter().any(|pin| pin.breach.get().is_none() && pin.at.index < entry.index)
    }

    /// Whether a snapshot is being sent to a member. The WAL cannot restart until it finishes.
    pub fn has_member_copy(&self) -> bool {
        let is_live = |pin: &Arc<OpenSnapshot>| pin.breach.get().is_none();
        self.lock().iter().any(|pin| pin.purpose == SnapshotPurpose::Member && is_live(pin))
    }

    /// Minimum free disk space while a snapshot is open.
    pub fn free_bytes_min(&self) -> u64 {
        self.shared.limits.free_bytes_min
    }

    /// Returns statistics on open and aborted snapshots.
    pub fn status(&self) -> Status {
        let open = self.lock();
        Status {
            limits: self.shared.limits,
            pinned: open.len(),
            oldest: open.first().map(|pin| pin.since.elapsed()),
            ended: self.shared.ended.load(Ordering::Relaxed),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<OpenSnapshot>>> {
        os::lock(&self.shared.open)
    }
}

impl OpenSnapshot {
    /// Closes an aborted snapshot that is not being read, for example because its thread is blocked
    /// on a slow client. A thread that is reading closes the snapshot itself.
    fn release_if_aborted(&self) {
        if self.breach.get().is_none() {
            return;
        }
        match self.source.try_lock() {
            Ok(mut slot) => *slot = None,
            Err(TryLockError::Poisoned(slot)) => *slot.into_inner() = None,
            Err(TryLockError::WouldBlock) => {}
        }
    }
}
