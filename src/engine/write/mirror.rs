//! A mirror: a plain SQLite file that the client keeps up to date with the cluster's database, for
//! readers in other processes.
//!
//! The mirror first synchronises by a delta against its page checksums (`resync`), and then applies
//! the page changes of each log entry (`follow`). It is written through `sqlite_dbpage` in WAL
//! mode, so readers see whole entries and never wait.
//!
//! Its pages equal the node's, except for the schema version. A restore can bring a different
//! schema with the same version, which readers would not notice, so the mirror keeps its own
//! counter.
//!
//! The file has no write permission, except while [`Mirror::open`] opens it. Root can write to it
//! all the same, which `mirror_record` detects.
//!
//! The numbers in the server's responses have eight bytes, in little-endian order. A *step* is the
//! page changes of one entry, and the *chain* is the running checksum over all steps.
//!
//! | response | content |
//! |---|---|
//! | to checksums | a [`MirrorPosition`], then a delta |
//! | to a position | the last entry covered, the last one applied, then steps |
//! | a step | its entry, the chain after it, the length of its changes, the changes |
//!
//! The response's weak `ETag` holds the database's lineage in reply to checksums, and otherwise
//! only the newest term range. Followers of every release relay that header. A leader of release
//! 0.4.0 does not send it.

use std::cell::{Cell, RefCell};
use std::io::{self, BufRead, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::TransactionBehavior::Immediate;
use rusqlite::backup::Backup;
use rusqlite::config::DbConfig;
use rusqlite::types::Null;
use rusqlite::{Connection, ErrorCode, OpenFlags, Transaction};
use rustix::fs::{Mode, chmod};

use super::base::{self, PageFile, PageWriteError, SCHEMA_COOKIE};
use super::changes::{ChainChecksum, without_counters};
use super::draft::ChainStep;
pub(crate) use super::mirror_record::{ContentRecord, LINE_BYTES, ORIGIN_ENDING};
use super::mirror_record::{main_stamp, page_sum};
use super::page_writer::PageWriter;
use crate::common::os::fs::{self, File};
use crate::common::util::hex;
use crate::engine::export::copy;
use crate::engine::export::delta::{self, Patched};
use crate::engine::files::header::WAL_BYTES;
pub(crate) use crate::engine::files::wal::with_suffix;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::{raw, schema};
use crate::engine::session::copy_all;
use crate::engine::undo_log::recorder::UndoRecorder;

/// The suffix of the file that identifies a database as a mirror.
pub(crate) const LOCK_ENDING: &str = "-mirror";

/// How long the mirror waits for another writer or a reader before it tries again.
const BUSY_MAX: Duration = Duration::from_secs(2);

/// A larger WAL is checkpointed and shrunk to this size, which is SQLite's usual WAL size.
const WAL_BYTES_KEPT: u64 = 4 << 20;

/// Offsets in the header, and its length (SQLite: fileformat2.html, 1.3).
const PAGE_SIZE_AT: usize = 16;
const JOURNAL_MODE_AT: u64 = 18;
const ENCODING_AT: usize = 59;
const HEADER_BYTES: usize = 100;

/// Identifies the database state that a mirror holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MirrorPosition {
    /// A checksum of the cluster's name, because two clusters may load different files at one
    /// index.
    pub(crate) cluster: u64,
    /// The Raft index of the last entry that the mirror covers.
    pub(crate) index: u64,
    pub(crate) chain: u64,
}

impl MirrorPosition {
    pub(crate) fn checksum_of(cluster: &str) -> u64 {
        crc32c::crc32c(cluster.as_bytes()).into()
    }

    pub(crate) fn text(self) -> String {
        format!("{}-{}-{}", self.cluster, self.index, self.chain)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = text.split('-').map(|part| part.parse().ok()).collect();
        let [cluster, index, chain] = numbers?.try_into().ok()?;
        Some(Self { cluster, index, chain })
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        encode(&[self.cluster, self.index, self.chain])
    }

    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let [cluster, index, chain] = decode(from)?;
        Ok(Self { cluster, index, chain })
    }
}

pub(crate) fn encode(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn decode<const N: usize>(from: &mut dyn Read) -> io::Result<[u64; N]> {
    let mut bytes = [[0; 8]; N];
    from.read_exact(bytes.as_flattened_mut())?;
    Ok(bytes.map(u64::from_le_bytes))
}

/// Why a mirror was not updated. The file still holds the state after a whole entry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MirrorError {
    #[error("it was changed by another program, or is damaged")]
    Changed,
    /// The file cannot be updated in place, for example because it is corrupt or has another page
    /// size.
    #[error("it cannot be repaired in place")]
    Unusable,
    #[error("the answer was cut short: {0}")]
    Cut(#[from] io::Error),
    /// Any other failure on this machine.
    #[error("{0}")]
    Local(String),
}

impl From<rusqlite::Error> for MirrorError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => Self::Unusable,
            _ => Self::Local(error.to_string()),
        }
    }
}

impl From<PageWriteError> for MirrorError {
    fn from(error: PageWriteError) -> Self {
        match error {
            PageWriteError::Differs
            | PageWriteError::Fault(Fault { kind: FaultKind::Damaged, .. }) => Self::Changed,
            PageWriteError::Fault(fault) => Self::Local(fault.to_string()),
        }
    }
}

pub(crate) struct Mirror {
    connection: Connection,
    path: PathBuf,
    page_bytes: usize,
    pages: u32,
    /// Page 1 as the node has it, and the schema version that the file has instead.
    first: RefCell<(Vec<u8>, u32)>,
    /// The fingerprint after the last commit, used to detect writes by other programs.
    fingerprint: MirrorFingerprint,
    /// The checksum of the content and the highest page number, including the open transaction.
    written: Cell<(u64, u32)>,
}

/// The properties that change when another program writes to the mirror.
#[derive(Default, PartialEq, Eq)]
struct MirrorFingerprint {
    /// SQLite's count of the commits of other connections.
    data_version: i64,
    main: Option<FileStat>,
    wal: Option<FileStat>,
    wal_index_inode: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStat {
    inode: u64,
    bytes: u64,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
}

impl FileStat {
    fn new(metadata: &fs::Metadata) -> Self {
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        Self { inode: metadata.ino(), bytes: metadata.size(), modified }
    }
}

/// Puts a new copy of the database into WAL mode, so that [`Mirror::open`] will not write to it.
/// Returns the file's metadata for [`Mirror::was_opened_as`].
pub(crate) fn seal(copy: &File) -> io::Result<FileStat> {
    copy.write_all_at(&WAL_BYTES, JOURNAL_MODE_AT)?;
    Ok(FileStat::new(&copy.metadata()?))
}

/// Whether two versions of page 1 differ in page size or text encoding, which an open connection
/// cannot follow. A database without a table may have no encoding yet, and its readers assume
/// UTF-8.
fn has_other_layout(first: &[u8], other: &[u8]) -> bool {
    let layout =
        |page: &[u8]| [page[PAGE_SIZE_AT], page[PAGE_SIZE_AT + 1], page[ENCODING_AT].max(1)];
    layout(first) != layout(other)
}

/// Copies a consistent state of a mirror that another process may be writing. Needs only read
/// permission. `to` must be an empty file.
pub(crate) fn copy_live(mirror: &Path, to: &Path) -> rusqlite::Result<()> {
    let from = Connection::open_with_flags(mirror, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let mut to = copy::open(to)?;
    copy_all(&Backup::new(&from, &mut to)?)
}

/// Lets the owner write to the mirror and its side files, or else nobody to the main file. Errors
/// are ignored, because not every file system has modes.
fn set_writable(mirror: &Path, is_writable: bool) {
    let Ok(mirror) = fs::canonicalize(mirror) else { return };
    let Ok(readable) = fs::metadata(&mirror).map(|file| file.mode() & 0o444) else { return };
    for ending in ["", "-wal", "-shm"] {
        let mode = if is_writable || !ending.is_empty() { readable | 0o200 } else { readable };
        chmod(with_suffix(&mirror, ending), Mode::from_raw_mode(mode)).ok();
    }
}

impl Mirror {
    /// Opens a database file with any content. Only [`Self::resync`] and [`Self::resume`] make the
    /// file a mirror.
    pub(crate) fn open(path: &Path) -> Result<Self, MirrorError> {
        set_writable(path, true);
        let opened = Self::open_writable(path);
        set_writable(path, false);
        let mirror = opened?;
        let snapshot = mirror.connection.unchecked_transaction()?;
        let sum = mirror.sum_of(1..=mirror.pages)?;
        drop(snapshot);
        mirror.written.set((sum, mirror.pages));
        Ok(mirror)
    }

    fn open_writable(path: &Path) -> Result<Self, MirrorError> {
        crate::engine::run::mapped_files::register();
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        // SQLite would treat a name that begins with "file:" as a URI.
        let connection = Connection::open_with_flags(Path::new(".").join(path), flags)?;
        connection.busy_timeout(BUSY_MAX)?;
        raw::forbid_auto_vacuum(&connection);
        // Keep the WAL and its index, because a reader without write permission cannot create them.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        // With `writable_schema`, SQLite also opens a file whose schema is damaged.
        connection.execute_batch(&format!(
            "PRAGMA writable_schema=ON; PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;
             PRAGMA wal_autocheckpoint=0; PRAGMA journal_size_limit={WAL_BYTES_KEPT}"
        ))?;
        let number = |name| connection.pragma_query_value(None, name, |row| row.get::<_, u32>(0));
        let (page_bytes, pages) = (number("page_size")? as usize, number("page_count")?);
        let mut first = vec![0; page_bytes];
        base::read_page(&connection, 1, &mut first)?;
        let version = u32::from_be_bytes(first[SCHEMA_COOKIE].try_into().expect("it has four"));
        let (path, first, fingerprint) =
            (path.to_owned(), (first, version).into(), MirrorFingerprint::default());
        let written = Cell::default();
        let mut mirror = Self { connection, path, page_bytes, pages, first, fingerprint, written };
        mirror.fingerprint = mirror.read_fingerprint()?;
        Ok(mirror)
    }

    /// Whether no other program has written to the file between [`seal`] and [`Self::open`].
    pub(crate) fn was_opened_as(&self, sealed: FileStat) -> bool {
        let MirrorFingerprint { main, wal, .. } = self.fingerprint;
        main == Some(sealed) && wal.is_none_or(|wal| wal.bytes == 0)
    }

    /// Closes the file. Returns false if the path now refers to another file.
    pub(crate) fn close(self) -> bool {
        fs::metadata(&self.path).ok().map(|metadata| metadata.ino()) == self.inode()
    }

    /// The checksum of the content, as a [`ContentRecord`] holds it.
    pub(crate) fn content_sum(&self) -> u64 {
        self.written.get().0
    }

    /// Describes the content for [`Self::resume`]: its checksum, and the source's schema version.
    pub(crate) fn stamp(&self) -> String {
        let version = hex::encode(&self.first.borrow().0[SCHEMA_COOKIE]);
        format!("{:x}.{version}", self.content_sum())
    }

    /// Makes a newly opened file a mirror without a delta, if it still has the content that `stamp`
    /// describes.
    pub(crate) fn resume(self, stamp: &str) -> Option<Self> {
        let version = u32::from_str_radix(stamp.split_once('.')?.1, 16).ok()?;
        self.first.borrow_mut().0[SCHEMA_COOKIE].copy_from_slice(&version.to_be_bytes());
        (self.stamp() == stamp).then_some(self)
    }

    /// Records that the content needs no saving, because the client has written or saved it.
    pub(crate) fn record_content(&self) -> Result<(), MirrorError> {
        self.record(self.content_sum(), main_stamp(&self.path))
    }

    fn record(&self, sum_before: u64, main: Option<String>) -> Result<(), MirrorError> {
        let record = ContentRecord { sums: [sum_before, self.content_sum()], main };
        record.write(&self.path).map_err(|error| MirrorError::Local(error.to_string()))
    }

    fn sum_of(&self, mut numbers: impl Iterator<Item = u32>) -> rusqlite::Result<u64> {
        let mut page = vec![0; self.page_bytes];
        numbers.try_fold(0, |sum, number| {
            base::read_page(&self.connection, number, &mut page)?;
            Ok(sum ^ page_sum(number, &page))
        })
    }

    fn read_fingerprint(&self) -> rusqlite::Result<MirrorFingerprint> {
        let commits = self.connection.pragma_query_value(None, "data_version", |row| row.get(0))?;
        let stat =
            |ending| Some(FileStat::new(&fs::metadata(with_suffix(&self.path, ending)).ok()?));
        Ok(MirrorFingerprint {
            data_version: commits,
            main: stat(""),
            wal: stat("-wal"),
            wal_index_inode: stat("-shm").map(|file| file.inode),
        })
    }

    /// The page checksums that the server needs to compute a delta.
    pub(crate) fn checksums(&self) -> Result<Vec<u8>, MirrorError> {
        let (length, mut sums) = (u64::from(self.pages) * self.page_bytes as u64, Vec::new());
        let _snapshot = self.connection.unchecked_transaction()?;
        let read = delta::checksums(self.content(), length).read_to_end(&mut sums);
        read.map(|_| sums).map_err(|_| MirrorError::Unusable)
    }

    /// Whether the mirror is known to have no tables.
    pub(crate) fn is_empty(&self) -> bool {
        schema::is_empty(&self.connection).unwrap_or(false)
    }

    /// Writes the whole database to `file`, including the pages in the WAL.
    pub(crate) fn copy_to(&self, file: &mut File) -> io::Result<()> {
        let _snapshot = self.connection.unchecked_transaction().map_err(io::Error::other)?;
        io::copy(&mut self.content(), file).map(drop)
    }

    fn content(&self) -> impl Read + '_ {
        let mut numbers = 1..=self.pages;
        delta::chunk_reader(move |page: &mut Vec<u8>| {
            let Some(number) = numbers.next() else { return Ok(()) };
            page.resize(self.page_bytes, 0);
            base::read_page(&self.connection, number, page).map_err(io::Error::other)
        })
    }

    /// Applies the delta for [`Self::checksums`], in one transaction.
    pub(crate) fn resync(&mut self, delta: &mut dyn Read) -> Result<(), MirrorError> {
        self.transaction(|mirror, writing| {
            let mut new = Patched::new(mirror.content(), delta)?;
            let (mut page, mut old) = (vec![0; mirror.page_bytes], vec![0; mirror.page_bytes]);
            let pages = u32::try_from(new.length() / page.len() as u64).unwrap_or(u32::MAX);
            for number in 1..=pages.max(1) {
                new.read_exact(&mut page).map_err(|error| match error {
                    _ if new.is_misfit() => MirrorError::Changed,
                    _ if new.sha256().is_some() => MirrorError::Unusable,
                    error => error.into(),
                })?;
                base::read_page(&mirror.connection, number, &mut old)?;
                if number == 1 && has_other_layout(&page, &old) {
                    return Err(MirrorError::Unusable);
                } else if number == 1 {
                    // Forget page 1, so that `insert` sees a new schema version and readers reload
                    // the schema.
                    mirror.first.borrow_mut().0.clear();
                }
                if number == 1 || number > mirror.pages || page != old {
                    writing.buffer(number, page.clone())?;
                }
            }
            writing.pages = pages;
            Ok(())
        })?;
        // Empty the WAL, because it may have been damaged and must not be needed again.
        self.checkpoint("TRUNCATE")
    }

    /// Copies the WAL into the main file, which nothing else here changes. Readers or a full disk
    /// may delay the copy.
    pub(crate) fn checkpoint(&mut self, mode: &str) -> Result<(), MirrorError> {
        if self.check_untouched().is_ok() {
            self.record(self.content_sum(), None)?;
            self.connection.execute_batch(&format!("PRAGMA wal_checkpoint({mode})")).ok();
            self.record_content()?;
            let now = self.read_fingerprint()?;
            if now.main.map(|file| file.inode) == self.inode() {
                self.fingerprint.main = now.main;
                self.fingerprint.wal = now.wal;
            }
        }
        Ok(())
    }

    fn inode(&self) -> Option<u64> {
        self.fingerprint.main.map(|file| file.inode)
    }

    /// Applies the server's response to the position `at`, and advances `at`. Returns whether the
    /// mirror has caught up with the node.
    pub(crate) fn follow(
        &mut self,
        at: &mut MirrorPosition,
        from: &mut dyn BufRead,
    ) -> Result<bool, MirrorError> {
        let [covered, applied] = decode(from)?;
        self.check_untouched()?;
        while !from.fill_buf()?.is_empty() {
            let mut reached = *at;
            self.transaction(|_, writing| {
                while !writing.must_commit && !from.fill_buf()?.is_empty() {
                    let [index, chain, bytes] = decode(from)?;
                    let step =
                        ChainStep { from: ChainChecksum(reached.chain), to: ChainChecksum(chain) };
                    let mut changes = (&mut *from).take(bytes);
                    let taken = writing.apply(&mut changes, step, &mut UndoRecorder::default());
                    // Drain the step first, so that a broken connection is not mistaken for a
                    // changed file.
                    io::copy(&mut changes, &mut io::sink())?;
                    taken?;
                    reached = MirrorPosition { index, chain, ..reached };
                }
                Ok(())
            })?;
            *at = reached;
            if self.fingerprint.wal.is_some_and(|wal| wal.bytes > WAL_BYTES_KEPT) {
                self.checkpoint("PASSIVE")?;
            }
        }
        at.index = covered;
        Ok(covered >= applied)
    }

    /// Removes all tables, so that readers which still have a replaced file open get errors.
    pub(crate) fn retire(mut self) {
        let emptied = self.transaction(|mirror, writing| {
            let mut first = std::mem::take(&mut mirror.first.borrow_mut().0);
            first[HEADER_BYTES..].fill(0);
            // A leaf without cells, whose content begins at the end of the page.
            first[HEADER_BYTES] = 13;
            first.copy_within(PAGE_SIZE_AT..=PAGE_SIZE_AT, HEADER_BYTES + 5);
            Ok(writing.buffer(1, first)?)
        });
        drop(emptied);
    }

    /// Fails if another program has written to the file.
    pub(crate) fn check_untouched(&self) -> Result<(), MirrorError> {
        let is_same = self.read_fingerprint().is_ok_and(|now| now == self.fingerprint);
        if is_same { Ok(()) } else { Err(MirrorError::Changed) }
    }

    fn transaction(
        &mut self,
        work: impl FnOnce(&Self, &mut PageWriter<'_>) -> Result<(), MirrorError>,
    ) -> Result<(), MirrorError> {
        let (before, written) = (self.first.borrow().clone(), self.written.get());
        // Loading the schema parses pages, which must not be in the cache when they are written.
        base::read_page(&self.connection, 1, &mut [])?;
        raw::forget_pages(&self.connection);
        let transaction = Transaction::new_unchecked(&self.connection, Immediate)?;
        self.check_untouched()?;
        let (mirror, main) = (&*self, main_stamp(&self.path));
        let mut writing = PageWriter::new(self, self.page_bytes, self.pages, &[]);
        // After a failure, dropping the closure rolls the transaction back.
        let done = work(self, &mut writing).and_then(move |()| {
            let pages = writing.pages;
            writing.finish()?;
            mirror.record(written.0, main)?;
            transaction.commit()?;
            Ok(pages)
        });
        self.fingerprint.wal = self.read_fingerprint()?.wal;
        self.pages = done.inspect_err(|_| {
            *self.first.borrow_mut() = before;
            self.written.set(written);
        })?;
        Ok(())
    }
}

impl PageFile for Mirror {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn read(&self, number: u32, into: &mut [u8]) -> rusqlite::Result<()> {
        if number != 1 {
            return base::read_page(&self.connection, number, into);
        }
        into.copy_from_slice(&self.first.borrow().0);
        Ok(())
    }

    fn insert(&self, number: u32, page: &[u8]) -> rusqlite::Result<()> {
        let mut stored = page.to_vec();
        if number == 1 {
            let (first, version) = &mut *self.first.borrow_mut();
            let is_new = first.get(SCHEMA_COOKIE) != page.get(SCHEMA_COOKIE);
            *version = version.wrapping_add(is_new.into());
            without_counters(number, &mut stored);
            first.clone_from(&stored);
            stored[SCHEMA_COOKIE].copy_from_slice(&version.to_be_bytes());
        }
        let (sum, highest) = self.written.get();
        let change = self.sum_of(number..=number)? ^ page_sum(number, &stored);
        self.written.set((sum ^ change, highest.max(number)));
        self.connection.prepare_cached(base::INSERT)?.execute((number, stored)).map(drop)
    }

    fn truncate(&self, pages: u32) -> rusqlite::Result<()> {
        let (sum, highest) = self.written.get();
        self.written.set((sum ^ self.sum_of(pages + 1..=highest)?, pages));
        self.connection.prepare_cached(base::INSERT)?.execute((pages + 1, Null)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_before_the_first_open_is_noticed() {
        // A writer that is still open leaves its change in the WAL.
        for (is_written, stays_open) in [(false, false), (true, false), (true, true)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("mirror.db");
            Connection::open(&path).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
            let sealed = seal(&File::options().write(true).open(&path).unwrap()).unwrap();
            let other = Connection::open(&path).unwrap();
            if is_written {
                other.execute_batch("CREATE TABLE u(a)").unwrap();
            }
            let _other = stays_open.then_some(other);
            assert_eq!(Mirror::open(&path).unwrap().was_opened_as(sealed), !is_written);
        }
    }
}
