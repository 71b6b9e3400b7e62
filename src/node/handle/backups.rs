//! Streams backups from snapshots that the writer pins.
//!
//! Pinning takes the writer less than a millisecond. The rest runs on the caller's thread or on the
//! backup's own threads. A shared registry of pins limits the cost of slow downloads.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use crossbeam_channel::{Sender, bounded};

use crate::db::dump::{self, Selection};
use crate::db::fault::{Fault, FaultKind};
use crate::db::mark::Standing;
use crate::db::pages::{Journal, Pages};
use crate::db::readers::Readers;
use crate::db::scrub::Slice;
use crate::db::snapshot::{self, Pins, Unpinned};
use crate::db::{compress, connection, vacuum};
use crate::memory::{self, Held};
use crate::node::board::Board;
use crate::node::messages::{Order, PinAt, Pinned};
use crate::node::requests::{Backup, BackupError, BackupHead, Content, DigestError, Format};
use crate::node::settings::Settings;
use crate::node::status::BackupsStatus;
use crate::os;
use crate::raft::{EntryId, Index};

/// Disk space kept free for the log while a vacuumed copy is made.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// The chunk, the page cache and the response buffer of a backup.
const BUFFER_BYTES: u64 = 640 << 10;

/// Ends a tag while the nodes have not compared their pages. Each has run the SQL itself.
const UNCOMPARED: &str = "-uncompared";

/// Ends the tag of a compressed backup. Its bytes may depend on the release and the processor.
const PACKED: &str = "-gzip";

/// Why no snapshot was pinned.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum PinError {
    /// The database is too damaged to open.
    #[error(transparent)]
    Damaged(Fault),
    /// Another attempt may succeed.
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("the node is stopping")]
    Stopping,
}

impl From<PinError> for BackupError {
    fn from(error: PinError) -> Self {
        Self::Failed(error.to_string())
    }
}

pub(in crate::node) struct Backups {
    board: Arc<Board>,
    readers: Arc<Readers>,
    pins: Pins,
    /// Where temporary copies are made.
    folder: PathBuf,
    running: Arc<AtomicUsize>,
    /// Limit on concurrent backups. Each needs threads and about 0.5 MB, and slows the others.
    running_max: usize,
    next_name: AtomicU64,
}

/// A permit for one running backup, released on drop.
pub(super) struct Slot {
    running: Arc<AtomicUsize>,
    memory: Option<Held>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A stream that occupies a slot until it is dropped.
struct Slotted<R> {
    source: R,
    _slot: Slot,
}

impl<R: io::Read> io::Read for Slotted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer)
    }
}

impl Backups {
    pub(in crate::node) fn new(
        board: Arc<Board>,
        readers: Arc<Readers>,
        pins: Pins,
        settings: &Settings,
    ) -> Self {
        Self {
            board,
            readers,
            pins,
            folder: settings.directory.clone(),
            running: Arc::default(),
            running_max: settings.backups_max,
            next_name: AtomicU64::new(0),
        }
    }

    /// Pins a snapshot and starts streaming a backup of it. Also returns its chain.
    pub(super) fn start(
        &self,
        writer: &Sender<Order>,
        format: &Format,
        compress: bool,
    ) -> Result<(Backup, Option<u64>), BackupError> {
        // A dump has a job of its own, which includes the buffers.
        let buffers = BUFFER_BYTES + if compress { compress::memory_bytes() } else { 0 };
        let slot = self.slot(if matches!(format, Format::Sql { .. }) { 0 } else { buffers })?;
        let Pinned { snapshot, standing } = self.pin(writer)?;
        let id = snapshot.at();
        let tag = self.tag(&standing, format, compress);
        let (length, source) = self.stream(snapshot, format).map_err(failed)?;
        let (length, source): (_, Box<dyn io::Read + Send>) = if compress {
            (None, Box::new(compress::compress(source).map_err(failed)?))
        } else {
            (length, source)
        };
        let source = Box::new(Slotted { source, _slot: slot });
        Ok((Backup { id, tag, length, source }, standing.chain))
    }

    /// Pins a snapshot and streams its pages from byte `offset` on, if all nodes have these pages.
    pub(super) fn start_at(
        &self,
        writer: &Sender<Order>,
        journal: Journal,
        offset: u64,
    ) -> Result<Option<Backup>, BackupError> {
        let slot = self.slot(BUFFER_BYTES)?;
        let Pinned { snapshot, standing } = self.pin(writer)?;
        if standing.is_legacy() {
            return Ok(None);
        }
        let format = match journal {
            Journal::Wal => Format::Binary,
            Journal::Delete => Format::Delete,
        };
        let (id, length) = (snapshot.at(), Some(snapshot.bytes()));
        let tag = self.tag(&standing, &format, false);
        let source = Pages::uniform(snapshot, journal, offset).map_err(failed)?;
        Ok(Some(Backup { id, tag, length, source: Box::new(Slotted { source, _slot: slot }) }))
    }

    /// Pins a snapshot for a digest, either now or `at` an index with a deadline.
    pub(super) fn pin_for_digest(
        &self,
        writer: &Sender<Order>,
        at: Option<(Index, Instant)>,
    ) -> Result<(Pinned, Slot), DigestError> {
        let slot = self.slot(0).map_err(DigestError::Backup)?;
        let pinned = match at {
            None => pin(&self.readers, writer),
            Some((index, until)) => pin_by(&self.readers, writer, |connection, reply| {
                Order::PinAt(PinAt { index, until, connection, reply })
            }),
        };
        Ok((pinned.map_err(|error| DigestError::Backup(error.into()))?, slot))
    }

    /// Returns a backup's metadata without making the backup.
    pub(super) fn head(
        &self,
        writer: &Sender<Order>,
        format: &Format,
        compress: bool,
    ) -> Result<BackupHead, BackupError> {
        let Pinned { snapshot, standing } = self.pin(writer)?;
        let is_exact = matches!(format, Format::Binary | Format::Delete) && !compress;
        Ok(BackupHead {
            id: snapshot.at(),
            tag: self.tag(&standing, format, compress),
            length: is_exact.then(|| snapshot.bytes()),
        })
    }

    /// Pins a snapshot for a copy that the caller makes.
    pub(super) fn pin_content(&self, writer: &Sender<Order>) -> Result<Content, PinError> {
        let Pinned { snapshot, standing } = pin(&self.readers, writer)?;
        let tag = self.content_tag(standing.changed, standing.changed_seed);
        Ok(Content { snapshot, tag })
    }

    /// Returns the current content tag without pinning. A pin would write to disk, because readers
    /// record their position in the WAL index.
    pub(super) fn content_tag_now(&self) -> String {
        let disk = self.board.writer.disk();
        self.content_tag(disk.changed, disk.changed_seed)
    }

    /// Builds a tag from the cluster id and the last change. Equal tags mean equal content.
    pub(super) fn content_tag(&self, changed: EntryId, seed: u64) -> String {
        let cluster = self.board.consensus.with_raft(|view| view.membership.history().to_owned());
        let EntryId { term, index } = changed;
        if seed == 0 {
            format!("{cluster}-{term}-{index}")
        } else {
            format!("{cluster}-{term}-{index}.{seed:016x}")
        }
    }

    pub(super) fn status(&self) -> BackupsStatus {
        let pins = self.pins.status();
        BackupsStatus {
            running: pins.pinned,
            oldest_age: pins.oldest.unwrap_or_default(),
            ended: pins.ended,
            wal_bytes_max: pins.limits.wal_bytes_max,
            age_max: pins.limits.age_max,
            free_bytes_min: pins.limits.free_bytes_min,
        }
    }

    fn slot(&self, bytes: u64) -> Result<Slot, BackupError> {
        let mut slot = Slot { running: Arc::clone(&self.running), memory: None };
        if self.running.fetch_add(1, Ordering::AcqRel) >= self.running_max {
            let max = self.running_max;
            let text = format!("{max} backups are being sent already; try again later");
            return Err(BackupError::Busy(text));
        }
        slot.memory =
            memory::reserve(bytes).map_err(|short| BackupError::Busy(short.to_string()))?;
        Ok(slot)
    }

    fn pin(&self, writer: &Sender<Order>) -> Result<Pinned, BackupError> {
        Ok(pin(&self.readers, writer)?)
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
                let margin = os::margin(&self.folder, FREE_BYTES_MIN);
                let copy = vacuum::vacuum(snapshot, &self.folder, &name, margin, || true)?;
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

    /// Returns the content tag followed by the format.
    fn tag(&self, standing: &Standing, format: &Format, compress: bool) -> String {
        let form = match format {
            Format::Binary => "binary",
            Format::Delete => "delete",
            Format::Vacuum => "vacuum",
            Format::Sql { tables } => {
                // Another release may write other text for the same data.
                let names = format!("{}\n{}", dump::TEXT_VERSION, tables.join("\n"));
                let digest = crc32c::crc32c(names.as_bytes());
                return self.tag_of(standing, &format!("sql-{digest:08x}"), compress);
            }
        };
        self.tag_of(standing, form, compress)
    }

    fn tag_of(&self, standing: &Standing, form: &str, compress: bool) -> String {
        let packed = if compress { PACKED } else { "" };
        let uncompared = if standing.is_legacy() { UNCOMPARED } else { "" };
        let content = self.content_tag(standing.changed, standing.changed_seed);
        // SQLite's version is in the header, and it decides how a vacuum or a dump comes out.
        format!("{content}-{form}.{}{packed}{uncompared}", connection::sqlite_version())
    }
}

/// Whether all backups with this tag have the same bytes, and not only the same content.
pub(crate) fn names_bytes(tag: &str) -> bool {
    !tag.ends_with(PACKED) && !tag.ends_with(UNCOMPARED)
}

/// Opens a connection and asks the writer to begin a read transaction on it.
pub(super) fn pin(readers: &Readers, writer: &Sender<Order>) -> Result<Pinned, PinError> {
    pin_by(readers, writer, |connection, reply| Order::Pin { connection, reply })
}

/// Pins a snapshot to send to another member. Only a nearly full disk cancels this pin.
pub(in crate::node) fn pin_for_member(
    readers: &Readers,
    writer: &Sender<Order>,
) -> Result<Pinned, PinError> {
    pin_by(readers, writer, |connection, reply| Order::Pin {
        connection: connection.for_member(),
        reply,
    })
}

/// Pins a snapshot to read a few pages.
pub(in crate::node) fn pin_slice(
    readers: &Readers,
    writer: &Sender<Order>,
) -> Result<Slice, PinError> {
    pin_by(readers, writer, |connection, reply| Order::PinSlice { connection, reply })
}

fn pin_by<T>(
    readers: &Readers,
    writer: &Sender<Order>,
    order: impl FnOnce(Unpinned, Sender<Result<T, Fault>>) -> Order,
) -> Result<T, PinError> {
    let connection = snapshot::connect(&readers.path()).map_err(|fault| match fault.kind {
        FaultKind::Damaged => PinError::Damaged(fault),
        _ => PinError::Fault(fault),
    })?;
    let (reply, pinned) = bounded(1);
    writer.send(order(connection, reply)).map_err(|_| PinError::Stopping)?;
    Ok(pinned.recv().map_err(|_| PinError::Stopping)??)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: io::Error) -> BackupError {
    let text = error.to_string();
    if os::is_no_room(&error) { BackupError::NoSpace(text) } else { BackupError::Failed(text) }
}
