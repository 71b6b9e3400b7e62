//! A snapshot: a read transaction that stands at exactly one entry, from which everything that
//! copies the database starts.
//!
//! The writer opens it between two batches, which takes less than a millisecond, and goes on. It
//! never holds up a write, but it pins the WAL, which cannot start over below it: so every
//! snapshot is known to [`Pins`], which ends the oldest when a limit is reached. A copy that was
//! ended fails; it must never look like a whole one.
//!
//! A copy for another member of the cluster has no limit of time or of WAL bytes: it would begin
//! anew, and never end on a slow link. Its sender gives it up when it makes no progress. Only a
//! disk that is nearly full ends it here.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, TryLockError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, InterruptHandle, OpenFlags};

use crate::db::files::page_check::Witness;
use crate::db::run::fault::Fault;
use crate::os;
use crate::raft::EntryId;

/// Page cache of a snapshot's connection: pages pass by once, so little is worth keeping.
const CACHE_KIBIBYTES: i32 = 512;

/// A WAL below this is no reason to end a copy when the disk is nearly full: ending it would free
/// nothing to speak of, and a copy may be just what is wanted then.
pub const WAL_BYTES_WORTH_FREEING: u64 = 8 << 20;

/// How much a snapshot may cost before it is ended, never a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of the WAL while anything is pinned.
    pub wal_bytes_max: u64,
    /// Age of a pin.
    pub age_max: Duration,
    /// Bytes that stay free on the disk while anything is pinned.
    pub free_bytes_min: u64,
}

/// For whom a snapshot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Somebody outside of the cluster: all of [`Limits`] apply.
    Backup,
    /// Another member: only [`Limits::free_bytes_min`] applies.
    Member,
}

/// Which limit ended a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breach {
    /// The WAL has grown past [`Limits::wal_bytes_max`].
    WalBytes,
    /// The pin is older than [`Limits::age_max`].
    Age,
    /// Less is free than [`Limits::free_bytes_min`].
    FreeBytes,
}

/// What is pinned now, and what was ended so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The limits in force.
    pub limits: Limits,
    /// Snapshots that are open.
    pub pinned: usize,
    /// Age of the oldest of them.
    pub oldest: Option<Duration>,
    /// Snapshots ended by a limit since the start.
    pub ended: u64,
}

/// All open snapshots. Cheap to clone; every clone is the same registry.
#[derive(Clone, Debug)]
pub struct Pins {
    shared: Arc<Shared>,
}

/// A pinned, read-only state of the database at one entry.
#[derive(Debug)]
pub struct Snapshot {
    pin: Arc<Pin>,
    pins: Pins,
    at: EntryId,
    page_bytes: u32,
    pages: u32,
    /// Knows what the pages must be, where anybody does.
    witness: Option<Arc<Witness>>,
}

#[derive(Debug)]
struct Shared {
    limits: Limits,
    ended: AtomicU64,
    /// Oldest first.
    open: Mutex<Vec<Arc<Pin>>>,
}

/// One open snapshot, as its owner and the registry share it.
struct Pin {
    since: Instant,
    purpose: Purpose,
    breach: OnceLock<Breach>,
    interrupt: InterruptHandle,
    /// Locked by the owner while it reads; `None` once the snapshot is ended.
    connection: Mutex<Option<Connection>>,
}

/// Opens a connection that can become a snapshot, with the schema read, so that pinning is quick.
///
/// # Errors
/// SQLite's.
pub fn connect(database: &Path) -> Result<Unpinned, Fault> {
    let connection = open(database).map_err(|error| Fault::of(&error))?;
    Ok(Unpinned { connection, purpose: Purpose::Backup })
}

/// A connection that is ready to be pinned.
#[derive(Debug)]
pub struct Unpinned {
    connection: Connection,
    purpose: Purpose,
}

impl Unpinned {
    /// The same for a copy that another member is sent: it takes as long as it takes.
    #[must_use]
    pub fn for_member(self) -> Self {
        Self { purpose: Purpose::Member, ..self }
    }

    /// Itself if it leads to this file, else another connection for the same purpose: the database
    /// may have been replaced since this one was opened.
    ///
    /// # Errors
    /// SQLite's.
    pub(in crate::db) fn to(self, database: &Path) -> Result<Self, Fault> {
        // SQLite makes the path whole, and resolves links in it.
        let opened = self.connection.path().map(Path::new);
        if opened.and_then(Path::file_name) == database.file_name() {
            return Ok(self);
        }
        Ok(Self { purpose: self.purpose, ..connect(database)? })
    }

    /// Pins what is committed, which is the state at `at`. Called by the writer between batches.
    ///
    /// # Errors
    /// SQLite's; nothing is pinned then.
    pub fn pin(self, at: EntryId, pins: &Pins) -> Result<Snapshot, Fault> {
        Snapshot::begin(self, at, pins).map_err(|error| Fault::of(&error))
    }
}

fn open(database: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(database, flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.pragma_update(None, "query_only", true)?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    connection.pragma_update(None, "cache_size", -CACHE_KIBIBYTES)?;
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    Ok(connection)
}

impl Snapshot {
    fn begin(unpinned: Unpinned, at: EntryId, pins: &Pins) -> rusqlite::Result<Self> {
        let Unpinned { connection, purpose } = unpinned;
        connection.execute_batch("BEGIN")?;
        let pages = connection.query_row("PRAGMA main.page_count", [], |row| row.get(0))?;
        let page_bytes = connection.query_row("PRAGMA main.page_size", [], |row| row.get(0))?;
        let pin = Arc::new(Pin {
            since: Instant::now(),
            purpose,
            breach: OnceLock::new(),
            interrupt: connection.get_interrupt_handle(),
            connection: Mutex::new(Some(connection)),
        });
        pins.lock().push(Arc::clone(&pin));
        Ok(Self { pin, pins: pins.clone(), at, page_bytes, pages, witness: None })
    }

    /// The same, whose copies are compared with what the pages must be.
    pub(in crate::db) fn witnessed(mut self, witness: Arc<Witness>) -> Self {
        self.witness = Some(witness);
        self
    }

    /// Fails for a page that is to be copied, and is not what it was.
    ///
    /// # Errors
    /// See [`Witness::check`].
    pub(super) fn check_page(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        self.witness.as_ref().map_or(Ok(()), |witness| witness.check(page, bytes))
    }

    /// The entry after which the database is as seen here.
    pub fn at(&self) -> EntryId {
        self.at
    }

    /// Bytes of a page.
    pub fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    /// Pages of the database; at least 1.
    pub fn pages(&self) -> u32 {
        self.pages
    }

    /// Length of the database as a file.
    pub fn bytes(&self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }

    /// Reads from the snapshot. If it was ended meanwhile, that is the result.
    pub(in crate::db) fn read<T>(
        &self,
        work: impl FnOnce(&Connection) -> io::Result<T>,
    ) -> io::Result<T> {
        self.read_watched(|connection| work(connection))
    }

    /// The same for work that sets what SQLite asks meanwhile.
    pub(in crate::db) fn read_watched<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut slot = os::lock(&self.pin.connection);
        let result = match slot.as_mut() {
            Some(connection) => work(connection),
            None => Err(io::Error::other("the snapshot is closed")),
        };
        match self.check() {
            Ok(()) => result,
            Err(ended) => {
                *slot = None;
                Err(ended)
            }
        }
    }

    /// Whether the snapshot still may be used; asked between pieces of long work.
    ///
    /// # Errors
    /// The sentence that says which limit ended it.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(breach) = self.pin.breach.get() else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::TimedOut, breach.to_string()))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.pins.lock().retain(|pin| !Arc::ptr_eq(pin, &self.pin));
    }
}

impl Pins {
    /// An empty registry.
    pub fn new(limits: Limits) -> Self {
        let open = Mutex::new(Vec::new());
        Self { shared: Arc::new(Shared { limits, ended: AtomicU64::new(0), open }) }
    }

    /// Ends the oldest snapshot that a limit is reached for, and says which limit. Called by the
    /// writer now and then; it never waits for a reader.
    pub fn enforce(&self, wal_bytes: u64, free_bytes: u64) -> Option<Breach> {
        let open = self.lock();
        for pin in open.iter() {
            pin.release_if_ended();
        }
        let mut live = open.iter().filter(|pin| pin.breach.get().is_none());
        let oldest = live.next()?;
        let limits = &self.shared.limits;
        let is_backup = |pin: &&Arc<Pin>| pin.purpose == Purpose::Backup;
        let oldest_backup = Some(oldest).filter(is_backup).or_else(|| live.find(is_backup));
        let (pin, breach) = if is_backup(&oldest) && wal_bytes > limits.wal_bytes_max {
            // Behind a member's copy it would give nothing back.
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
        pin.interrupt.interrupt();
        pin.release_if_ended();
        Some(breach)
    }

    /// Whether a member is sent a copy: the WAL cannot start over until that ends.
    pub fn has_member_copy(&self) -> bool {
        let is_live = |pin: &Arc<Pin>| pin.breach.get().is_none();
        self.lock().iter().any(|pin| pin.purpose == Purpose::Member && is_live(pin))
    }

    /// Bytes that stay free on the disk while anything is pinned.
    pub fn free_bytes_min(&self) -> u64 {
        self.shared.limits.free_bytes_min
    }

    /// What is pinned now, and what was ended so far.
    pub fn status(&self) -> Status {
        let open = self.lock();
        Status {
            limits: self.shared.limits,
            pinned: open.len(),
            oldest: open.first().map(|pin| pin.since.elapsed()),
            ended: self.shared.ended.load(Ordering::Relaxed),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<Pin>>> {
        os::lock(&self.shared.open)
    }
}

impl Pin {
    /// Closes an ended snapshot whose owner is elsewhere, as in a write to a slow client. An owner
    /// that is reading just now closes it itself.
    fn release_if_ended(&self) {
        if self.breach.get().is_none() {
            return;
        }
        match self.connection.try_lock() {
            Ok(mut slot) => *slot = None,
            Err(TryLockError::Poisoned(slot)) => *slot.into_inner() = None,
            Err(TryLockError::WouldBlock) => {}
        }
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pin(since {:?}, {:?})", self.since, self.breach.get())
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WalBytes => "the copy was ended: it kept the WAL from starting over",
            Self::Age => "the copy was ended: it took too long",
            Self::FreeBytes => "the copy was ended: the disk is nearly full",
        })
    }
}
