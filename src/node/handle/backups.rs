//! Streams hot backups of the database.
//!
//! A backup reads from a pinned snapshot: a read transaction that the writer thread opens between
//! two entries, so that it corresponds to an exact log position. Pinning takes the writer less than
//! a millisecond. The rest runs on the caller's thread or on the backup's own threads. A shared
//! registry of snapshots limits the cost of slow downloads.
//!
//! Each backup has a tag, which consists of a content tag (the cluster name and the last entry that
//! changed data) and the format. Equal tags mean equal content. If the tag is *strong*, the bytes
//! are equal too, so that an interrupted download can be resumed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::Sender;

use super::health::Health;
use super::raft::RaftStatus;
use crate::common::memory::{self, Reservation};
use crate::common::os;
use crate::common::util::streams::ReaderWithPermit;
use crate::engine::export::dump::{self, Selection};
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::snapshot::{self, Content, OpenSnapshots, SnapshotConnection};
use crate::engine::export::{compress, vacuum};
use crate::engine::files::mark::AppliedState;
use crate::engine::files::verdict::DataVersion;
use crate::engine::query::readers::Readers;
use crate::engine::run::connection;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::running;
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::{NodeChannels, WriterMessage, ask};
use crate::node::requests::{Backup, BackupError, BackupHead, Format};
use crate::node::shared::SharedState;
use crate::node::status::BackupsStatus;
use crate::replication::raft::EntryId;

/// Disk space kept free for the log while a vacuumed copy is made.
pub(in crate::node) const FREE_BYTES_MIN: u64 = 32 << 20;

/// Memory for a backup's chunk, page cache and response buffer.
const BUFFER_BYTES: u64 = 640 << 10;

/// The suffix of a tag while the nodes have not compared their pages. Their bytes may differ,
/// because each node has run the SQL itself.
const UNCOMPARED: &str = "-uncompared";

/// The suffix of the tag of a compressed backup, whose bytes may depend on the release and the
/// processor.
const COMPRESSED: &str = "-gzip";

/// The reason why a snapshot could not be pinned.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum SnapshotError {
    /// The database is too damaged to open.
    #[error(transparent)]
    Damaged(Fault),
    /// Another attempt may succeed.
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("the node is stopping")]
    Stopping,
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A database file that holds a historical state, which can be backed up in the same way as the
/// live database.
pub(crate) struct EarlierState {
    pub(crate) path: PathBuf,
    /// The index of the log entry after which the database had this state.
    pub(crate) entry: u64,
    /// Equal tags mean equal pages.
    pub(crate) tag: String,
}

/// The channel on which the writer thread returns what it has pinned.
type SnapshotReply<T> = oneshot::Sender<Result<T, Fault>>;

/// The state that a backup copies.
struct BackupSource {
    snapshot: snapshot::Snapshot,
    /// The tag of the backup.
    tag: String,
}

/// A permit for one running backup, released on drop.
pub(super) struct BackupSlot {
    running: Arc<AtomicUsize>,
    memory: Option<Reservation>,
}

impl Drop for BackupSlot {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Pins snapshots of the database, and streams a limited number of them as backups.
pub struct Backups {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    readers: Arc<Readers>,
    monitor: Arc<IdentityMonitor>,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    snapshots: OpenSnapshots,
    /// The number of existing `BackupSlot` permits.
    running: Arc<AtomicUsize>,
    /// The number in the name of the next vacuumed copy's temporary file.
    next_name: AtomicU64,
}

impl Backups {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        monitor: &Arc<IdentityMonitor>,
        raft: &Arc<RaftStatus>,
        health: &Arc<Health>,
        snapshots: OpenSnapshots,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            writer: channels.writer_queue.clone(),
            readers: Arc::clone(readers),
            monitor: Arc::clone(monitor),
            raft: Arc::clone(raft),
            health: Arc::clone(health),
            snapshots,
            running: Arc::default(),
            next_name: AtomicU64::new(0),
        }
    }

    /// Takes a snapshot and starts streaming a backup of it.
    pub fn backup(&self, format: &Format, compress: bool) -> Result<Backup, BackupError> {
        self.backup_of(None, format, compress)
    }

    /// Like [`Self::backup`], but backs up the `earlier` state if one is given.
    pub(crate) fn backup_of(
        &self,
        earlier: Option<&EarlierState>,
        format: &Format,
        compress: bool,
    ) -> Result<Backup, BackupError> {
        self.start(earlier, format, compress).map(|(backup, _)| backup)
    }

    /// Like [`Self::backup`], but the stream begins at byte `offset` of the database file. The
    /// reported length is that of the whole file. Backs up the `earlier` state if one is given.
    ///
    /// Returns `None` until the nodes have compared their pages, because nodes that each ran the
    /// SQL of an entry can have different bytes under the same tag.
    pub(crate) fn backup_rest_of(
        &self,
        earlier: Option<&EarlierState>,
        journal: Journal,
        offset: u64,
    ) -> Result<Option<Backup>, BackupError> {
        let slot = self.slot(BUFFER_BYTES)?;
        let format = match journal {
            Journal::Wal => Format::Binary,
            Journal::Delete => Format::Delete,
        };
        let BackupSource { snapshot, tag } = self.source(earlier, &format, false)?;
        if !is_strong_tag(&tag) {
            return Ok(None);
        }
        let (id, length) = (snapshot.at(), Some(snapshot.bytes()));
        let source = Pages::uniform(snapshot, journal, offset)?;
        Ok(Some(Backup { id, tag, length, source: Box::new(ReaderWithPermit(source, slot)) }))
    }

    /// Returns a backup's metadata without making the backup. Describes the `earlier` state if one
    /// is given.
    pub(crate) fn backup_head_of(
        &self,
        earlier: Option<&EarlierState>,
        format: &Format,
        compress: bool,
    ) -> Result<BackupHead, BackupError> {
        let BackupSource { snapshot, tag } = self.source(earlier, format, compress)?;
        let is_exact = matches!(format, Format::Binary | Format::Delete) && !compress;
        Ok(BackupHead { id: snapshot.at(), tag, length: is_exact.then(|| snapshot.bytes()) })
    }

    /// Takes a snapshot of the current database for the caller to copy.
    pub fn take_snapshot(&self) -> Result<Content, String> {
        self.refuse_damaged().map_err(|error| error.to_string())?;
        let snapshot = self.pin().map_err(|error| error.to_string())?;
        Ok(self.content(snapshot))
    }

    /// Returns the content tag that a backup taken now would have.
    pub fn content_tag(&self) -> String {
        // Avoid pinning a snapshot, which would write to disk because readers record their position
        // in the WAL index.
        let disk = self.shared.writer.disk();
        self.tag_after(disk.changed, disk.changed_seed)
    }

    /// Fails if the data is damaged or absent, because a backup of it could be mistaken for a good
    /// one.
    fn refuse_damaged(&self) -> Result<(), BackupError> {
        self.health.awaited_data().map_or(Ok(()), |reason| Err(BackupError::Failed(reason)))?;
        self.health.await_rebuild(Duration::MAX);
        self.health.damage().map_or(Ok(()), |damage| Err(BackupError::Damaged(damage)))
    }

    /// Takes a snapshot and starts streaming a backup of it. Also returns the snapshot's chain
    /// checksum, which identifies its pages.
    pub(super) fn start(
        &self,
        earlier: Option<&EarlierState>,
        format: &Format,
        compress: bool,
    ) -> Result<(Backup, Option<u64>), BackupError> {
        // A dump reserves its own memory, which includes the buffers.
        let buffers = BUFFER_BYTES + if compress { compress::memory_bytes() } else { 0 };
        let slot = self.slot(if matches!(format, Format::Sql { .. }) { 0 } else { buffers })?;
        let BackupSource { snapshot, tag } = self.source(earlier, format, compress)?;
        let (id, chain) = (snapshot.at(), snapshot.applied_state().chain);
        let (length, source) = self.stream(snapshot, format)?;
        let (length, source): (_, Box<dyn io::Read + Send>) =
            if compress { (None, Box::new(compress::compress(source)?)) } else { (length, source) };
        let source = Box::new(ReaderWithPermit(source, slot));
        Ok((Backup { id, tag, length, source }, chain))
    }

    /// Opens the `earlier` state, or else takes a snapshot of the live database, and builds the
    /// backup's tag.
    fn source(
        &self,
        earlier: Option<&EarlierState>,
        format: &Format,
        compress: bool,
    ) -> Result<BackupSource, BackupError> {
        if let Some(state) = earlier {
            let snapshot = snapshot::Snapshot::open_immutable(&state.path, state.entry)?;
            return Ok(BackupSource { snapshot, tag: tag(&state.tag, format, compress) });
        }
        self.refuse_damaged()?;
        let live = self.content(self.pin()?);
        let uncompared = if live.snapshot.applied_state().has_chain() { "" } else { UNCOMPARED };
        Ok(BackupSource {
            tag: tag(&live.tag, format, compress) + uncompared,
            snapshot: live.snapshot,
        })
    }

    pub(super) fn content(&self, snapshot: snapshot::Snapshot) -> Content {
        let AppliedState { changed, changed_seed, .. } = *snapshot.applied_state();
        Content { snapshot, tag: self.tag_after(changed, changed_seed) }
    }

    /// Builds a tag from the cluster id and the last change. Equal tags mean equal content.
    fn tag_after(&self, changed: EntryId, seed: u64) -> String {
        DataVersion::tag(&self.raft.cluster_name(), changed, seed)
    }

    /// Acquires a permit for one backup and reserves `bytes` of memory. Concurrent backups are
    /// limited because each needs threads and about 0.5 MB, and slows the others.
    pub(super) fn slot(&self, bytes: u64) -> Result<BackupSlot, BackupError> {
        let mut slot = BackupSlot { running: Arc::clone(&self.running), memory: None };
        let max = self.monitor.settings.backups_max;
        if slot.running.fetch_add(1, Ordering::AcqRel) >= max {
            let text = format!("{max} backups are being sent already; try again later");
            return Err(BackupError::Busy(text));
        }
        slot.memory =
            memory::reserve(bytes).map_err(|shortage| BackupError::Busy(shortage.to_string()))?;
        Ok(slot)
    }

    /// Returns the backup's length, if known in advance, and its stream.
    fn stream(
        &self,
        snapshot: snapshot::Snapshot,
        format: &Format,
    ) -> io::Result<(Option<u64>, Box<dyn io::Read + Send>)> {
        let journal = match format {
            Format::Binary => Journal::Wal,
            Format::Delete => Journal::Delete,
            Format::Vacuum => {
                let number = self.next_name.fetch_add(1, Ordering::Relaxed);
                let name = format!("vacuum-{number}");
                let dir = &self.monitor.settings.directory;
                let margin = os::margin(dir, FREE_BYTES_MIN);
                let copy = vacuum::vacuum(
                    snapshot,
                    dir,
                    &name,
                    margin,
                    &self.shared.space,
                    running::not_killed_check(),
                )?;
                return Ok((Some(copy.length()), Box::new(copy)));
            }
            Format::Sql { tables } => {
                let selection = if tables.is_empty() {
                    Selection::All
                } else {
                    Selection::Tables(tables.clone())
                };
                return Ok((None, Box::new(dump::dump(snapshot, selection)?)));
            }
        };
        let bytes = snapshot.bytes();
        Ok((Some(bytes), Box::new(Pages::uniform(snapshot, journal, 0)?)))
    }

    /// Pins the database as of the last applied entry, even if it is damaged.
    pub(in crate::node) fn pin(&self) -> Result<snapshot::Snapshot, SnapshotError> {
        self.pin_by(|connection, reply| WriterMessage::Snapshot { connection, reply })
    }

    /// Like [`Self::pin`], with the caller's `message` to the writer thread.
    pub(in crate::node) fn pin_by<T>(
        &self,
        message: impl FnOnce(SnapshotConnection, SnapshotReply<T>) -> WriterMessage,
    ) -> Result<T, SnapshotError> {
        take_snapshot_by(&self.readers, &self.writer, message)
    }

    pub(super) fn status(&self) -> BackupsStatus {
        let snapshots = self.snapshots.status();
        BackupsStatus {
            running: snapshots.pinned,
            oldest_age: snapshots.oldest.unwrap_or_default(),
            ended: snapshots.ended,
            wal_bytes_max: snapshots.limits.wal_bytes_max,
            age_max: snapshots.limits.age_max,
            free_bytes_min: snapshots.limits.free_bytes_min,
        }
    }
}

/// Returns the content tag followed by the format.
fn tag(content: &str, format: &Format, compress: bool) -> String {
    let form = match format {
        Format::Binary => "binary",
        Format::Delete => "delete",
        Format::Vacuum => "vacuum",
        Format::Sql { tables } => {
            // Another release may write other text for the same data.
            let names = format!("{}\n{}", dump::TEXT_VERSION, tables.join("\n"));
            &format!("sql-{:08x}", crc32c::crc32c(names.as_bytes()))
        }
    };
    let suffix = if compress { COMPRESSED } else { "" };
    // Include SQLite's version, because it is stored in the file header and affects the output of a
    // vacuum or a dump.
    format!("{content}-{form}.{}{suffix}", connection::sqlite_version())
}

/// Whether all backups with this tag have the same bytes, and not only the same content.
pub(crate) fn is_strong_tag(tag: &str) -> bool {
    !tag.ends_with(COMPRESSED) && !tag.ends_with(UNCOMPARED)
}

/// Opens a connection and has the writer thread begin a read transaction on it.
pub(in crate::node) fn take_snapshot_by<T>(
    readers: &Readers,
    writer: &Sender<WriterMessage>,
    message: impl FnOnce(SnapshotConnection, SnapshotReply<T>) -> WriterMessage,
) -> Result<T, SnapshotError> {
    let connection = snapshot::connect(&readers.path()).map_err(|fault| match fault.kind {
        FaultKind::Damaged => SnapshotError::Damaged(fault),
        _ => SnapshotError::Fault(fault),
    })?;
    Ok(ask(writer, |reply| message(connection, reply)).ok_or(SnapshotError::Stopping)??)
}
