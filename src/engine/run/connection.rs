//! Opens and configures the engine's SQLite connections.
//!
//! | function | purpose |
//! |---|---|
//! | `open_reader` | runs queries |
//! | `open_draft` | runs writes in the draft, the leader's copy-on-write overlay of the database |
//! | `open_base` | writes replicated pages to the real database file |
//! | `open_writer`, `open_in_memory` | run writes on a standalone file or in memory |
//!
//! Connections are configured once, before any user SQL runs. A setting differs from SQLite's
//! default only for a reason that is documented in the manual's page `compatibility`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, Result, version_number};

use super::authorizer::{Authorizer, ConnectionMode};
use super::counters::ChangeCounters;
use super::dropped_parents::DroppedParents;
use super::fault::{Fault, FaultKind};
use super::instruction_limit::{InstructionMeter, Interrupter};
use super::provided_table::ProvidedTable;
use super::random::{self, SeededRandom};
use super::statement_cache::CachingConnection;
use super::vfs::WriterVfs;
use super::{extensions, raw, search};
use crate::common::memory;
use crate::engine::cache::{self, WriteBackCache};
use crate::engine::sql::splitter::DUMPED_BYTES_MAX;
use crate::engine::write::draft;

/// How long to wait for a lock held by an external tool. This is longer than such a tool needs to
/// copy a page.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a string, blob or row. SQLite allows 1 GB and may hold several copies. A small
/// node would then run out of memory on a statement that succeeds on a large one.
pub(in crate::engine) const VALUE_BYTES_MAX: i32 = 256 * 1024 * 1024;

#[expect(clippy::cast_possible_truncation, reason = "it is below 1 GiB")]
const SQL_BYTES_MAX: i32 = (DUMPED_BYTES_MAX as u32).cast_signed();

/// Maximum number of parameters in a statement. `scripts/build.rs` compiles SQLite with it. It is
/// the limit of Debian's SQLite, on which bulk inserts such as those of pandas rely.
pub(crate) const PARAMETERS_MAX: usize = 250_000;

/// The limits that are lower than SQLite's.
const LIMITS: &[(Limit, i32)] = &[
    (Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX),
    // VACUUM attaches its temporary copy. User SQL may not attach anything.
    (Limit::SQLITE_LIMIT_ATTACHED, 1),
    // LIKE and GLOB recurse per wildcard, using about 120 bytes of stack each time. This limit uses
    // half of a connection thread's stack. SQLite's default of 50,000 would overflow it.
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 10_000),
];

/// The default of `PRAGMA recursive_triggers` in this process.
static RECURSIVE_TRIGGERS: AtomicBool = AtomicBool::new(false);

/// Page cache of the write connection in KiB. A larger transaction spills pages out of the cache.
pub(in crate::engine) const WRITER_CACHE_KIB: u32 = 4_096;

/// Page cache of the write connection in KiB while it runs a group of small requests. These rarely
/// need the same page twice, so a cache that fits the processor's cache is faster than a large one.
/// A miss only copies a page from memory.
const GROUP_CACHE_KIB: u16 = 1_000;

/// The most page cache in KiB for a script whose rows go to scattered pages, as those of an index
/// do. In the usual cache, each such row would write one page to the draft and read another.
const SCATTERED_CACHE_KIB: u16 = 64_000;

/// Rows count as scattered if one run of INSERTs misses more pages than this. Appending to a table
/// misses only one path through its b-tree.
const SCATTERED_MISSES: u32 = 32;

/// Page cache of a read connection in KiB. There may be hundreds; the system caches the file too.
const READER_CACHE_KIB: u32 = 512;

/// Page cache in KiB while a dump builds an index. A smaller cache would not shorten the sorted
/// runs (see `SORT_BYTES_MIN`).
const SORTER_CACHE_KIB: u32 = 1_000;

/// The minimum page cache in KiB. It holds the upper b-tree levels of a few tables.
const CACHE_KIB_MIN: u32 = 128;

/// SQLite sorts 250 pages in memory, however small its cache is.
const SORT_BYTES_MIN: u64 = 1 << 20;

/// Compiled statements kept by the write connection, a few KiB each.
const WRITER_STATEMENTS: usize = 64;

/// Compiled statements kept by each read connection.
const READER_STATEMENTS: usize = 16;

/// Maximum trigger nesting when a reader explains a write. Each level uses up to 2 KiB of the
/// thread's small stack.
const READER_TRIGGER_DEPTH: i32 = 250;

/// Bytes in a page of a new file.
pub(in crate::engine) const PAGE_BYTES: u32 = 4_096;

/// Open flags for write connections.
const TO_WRITE: OpenFlags = OpenFlags::SQLITE_OPEN_READ_WRITE
    .union(OpenFlags::SQLITE_OPEN_CREATE)
    .union(OpenFlags::SQLITE_OPEN_NO_MUTEX);

/// The oldest SQLite without the race that corrupts a WAL on restart (SQLite: wal.html, "the
/// WAL-reset bug").
const SQLITE_VERSION_MIN: i32 = 3_051_003;

/// Required compile options, as named by `sqlite_compileoption_used`.
const OPTIONS_REQUIRED: &[&str] = &[
    "ENABLE_COLUMN_METADATA",
    "ENABLE_DBPAGE_VTAB",
    "ENABLE_DBSTAT_VTAB",
    "ENABLE_FTS3",
    "ENABLE_FTS3_PARENTHESIS",
    "ENABLE_FTS5",
    "ENABLE_GEOPOLY",
    "ENABLE_MATH_FUNCTIONS",
    "ENABLE_PREUPDATE_HOOK",
    "ENABLE_RTREE",
    "ENABLE_SESSION",
    "OMIT_DEPRECATED",
    "OMIT_SHARED_CACHE",
    "TEMP_STORE=1",
    "THREADSAFE=1",
];

/// The pragmas reported as a connection's configuration.
pub const PRAGMAS: &[&str] =
    &["busy_timeout", "foreign_keys", "journal_mode", "synchronous", "wal_autocheckpoint"];

/// Values of [`PRAGMAS`], as text.
pub type Pragmas = BTreeMap<&'static str, String>;

/// Connection settings that are replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterSettings {
    /// The cluster's setting `fk`, as the last entry left it.
    pub foreign_keys: bool,
}

/// A write connection and the state shared with its hooks.
pub(in crate::engine) struct WriteConnection {
    pub(in crate::engine) connection: CachingConnection,
    pub(in crate::engine) vfs: WriterVfs,
    pub(in crate::engine) generator: Arc<SeededRandom>,
    pub(in crate::engine) counters: Arc<ChangeCounters>,
    pub(in crate::engine) authorizer: Arc<Authorizer>,
    pub(in crate::engine) meter: Arc<InstructionMeter>,
    /// Set only on the connection that runs new writes.
    pub(in crate::engine) dropped_parents: Option<DroppedParents>,
    pub(in crate::engine) provided: Option<Box<dyn ProvidedTable>>,
}

impl WriteConnection {
    /// Sizes the page cache for a group of small requests, or for anything else.
    pub(in crate::engine) fn size_cache(&self, is_for_group: bool) {
        let shrinks = is_for_group && u32::from(GROUP_CACHE_KIB) < cache_kib(WRITER_CACHE_KIB);
        raw::limit_cache(&self.connection, shrinks.then_some(GROUP_CACHE_KIB));
    }

    /// Runs `insert`, and then enlarges the page cache if its rows were scattered and the memory
    /// budget allows it. `size_cache` undoes that. The cache is not large from the start, because
    /// rows that are appended are faster in memory that is reused.
    pub(in crate::engine) fn with_growing_cache<T>(&self, insert: impl FnOnce() -> T) -> T {
        raw::take_cache_misses(&self.connection);
        let result = insert();
        if raw::take_cache_misses(&self.connection) > SCATTERED_MISSES {
            let allowed = u16::try_from(memory::shares().script_cache_bytes() >> 10);
            let kib = allowed.unwrap_or(u16::MAX).min(SCATTERED_CACHE_KIB);
            raw::limit_cache(&self.connection, (u32::from(kib) > WRITER_CACHE_KIB).then_some(kib));
        }
        result
    }

    /// Runs `work` with a small cache. SQLite sorts in runs the size of its cache, and builds an
    /// index a third faster if a run fits into the processor's cache.
    pub(in crate::engine) fn with_short_sorts<T>(&self, work: impl FnOnce() -> T) -> Result<T> {
        let set = |kib| {
            // 0 selects the default instruction limit.
            self.meter.start(0);
            let size = -i64::from(cache_kib(kib));
            self.authorizer.as_trusted(|| self.connection.pragma_update(None, "cache_size", size))
        };
        set(SORTER_CACHE_KIB)?;
        let result = work();
        // If `work` has failed, this may fail too, and must not hide the original error.
        set(WRITER_CACHE_KIB).ok();
        Ok(result)
    }
}

impl Drop for WriteConnection {
    /// Removes the rollback hook first. Closing rolls back an open transaction, and would call the
    /// hook after its closure has been freed.
    fn drop(&mut self) {
        self.connection.exclusively().rollback_hook(None::<fn()>).ok();
    }
}

/// Sets `PRAGMA recursive_triggers` for the connections that open from now on.
pub(crate) fn set_recursive_triggers(on: bool) {
    RECURSIVE_TRIGGERS.store(on, Ordering::Relaxed);
}

pub(crate) fn has_recursive_triggers() -> bool {
    RECURSIVE_TRIGGERS.load(Ordering::Relaxed)
}

/// Runs `work` with foreign keys off. Unlike the pragma, this works inside a transaction.
pub(in crate::engine) fn without_foreign_keys<T>(
    connection: &Connection,
    work: impl FnOnce() -> T,
) -> Result<T> {
    let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
    let was_on = connection.db_config(config)?;
    connection.set_db_config(config, false)?;
    let result = work();
    connection.set_db_config(config, was_on).map(|_| result)
}

/// The largest value or row that SQL may write, chosen so that it can be read again within the
/// memory budget.
pub(crate) fn written_bytes_max() -> i32 {
    let covered = i32::try_from(memory::shares().value_bytes_max());
    covered.map_or(VALUE_BYTES_MAX, |covered| covered.min(VALUE_BYTES_MAX))
}

/// The bytes that the write connection needs for its cache and for one sort.
pub(in crate::engine) fn writer_bytes() -> u64 {
    let cache = u64::from(cache_kib(WRITER_CACHE_KIB)) << 10;
    2 * cache + SORT_BYTES_MIN
}

/// Scales the `usual` size of a page cache down to the memory budget, but not below
/// `CACHE_KIB_MIN`.
pub(crate) fn cache_kib(usual: u32) -> u32 {
    u32::try_from(memory::scaled(usual as usize)).unwrap_or(usual).max(CACHE_KIB_MIN)
}

/// The version of the SQLite that is built in.
pub fn sqlite_version() -> &'static str {
    rusqlite::version()
}

/// Checks the built-in SQLite's version and compile options. The error lists what is missing.
pub fn check_build() -> std::result::Result<(), Vec<&'static str>> {
    let mut missing = Vec::new();
    if version_number() < SQLITE_VERSION_MIN {
        missing.push("SQLite 3.51.3 or later");
    }
    let opened = Connection::open_in_memory();
    let used = |option: &str| -> bool {
        let sql = "SELECT sqlite_compileoption_used(?1)";
        let result =
            opened.as_ref().map(|connection| connection.query_row(sql, [option], |row| row.get(0)));
        matches!(result, Ok(Ok(true)))
    };
    missing.extend(OPTIONS_REQUIRED.iter().filter(|option| !used(option)));
    if missing.is_empty() { Ok(()) } else { Err(missing) }
}

/// Opens a connection that runs user SQL on a standalone file, creating the file if needed.
pub(in crate::engine) fn open_writer(
    path: &Path,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    open_file(path, TO_WRITE, use_wal, settings, interrupter)
}

/// Like [`open_writer`], for a new file that no other connection opens. It has no WAL and takes no
/// locks, because SQLite cannot get its write lock on an SMB mount.
pub(in crate::engine) fn open_private_writer(
    path: &Path,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    let name = percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
    let (uri, flags) = (format!("file:{name}?nolock=1"), TO_WRITE | OpenFlags::SQLITE_OPEN_URI);
    // SQL without any write must still leave a valid database, and not an empty file.
    let write_header = |connection: &Connection| {
        connection
            .pragma_update(None, "user_version", 0)
            .map_err(|error| Fault::from_sqlite(&error))
    };
    open_file(Path::new(&uri), flags, write_header, settings, interrupter)
}

fn open_file(
    path: &Path,
    flags: OpenFlags,
    set_journal: fn(&Connection) -> Result<(), Fault>,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    let vfs = WriterVfs::new();
    let open = || -> Result<Connection> {
        let connection = Connection::open_with_flags_and_vfs(path, flags, vfs.name())?;
        connection.execute_batch(&format!("PRAGMA page_size={PAGE_BYTES}"))?;
        prepare(&connection)?;
        add_features(&connection)?;
        Ok(connection)
    };
    let connection = open().map_err(|error| Fault::from_sqlite(&error))?;
    set_journal(&connection)?;
    let writer = configure(vfs, connection, settings, interrupter);
    writer.and_then(with_seeded_random).map_err(|error| Fault::from_sqlite(&error))
}

/// Opens a connection that runs user SQL on an empty database in memory.
pub(in crate::engine) fn open_in_memory(
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    let vfs = WriterVfs::new();
    let open = || {
        let connection = Connection::open_in_memory_with_flags_and_vfs(TO_WRITE, vfs.name())?;
        prepare(&connection)?;
        add_features(&connection)?;
        configure(vfs, connection, settings, interrupter)
    };
    open().map_err(|error| Fault::from_sqlite(&error))
}

/// Opens a connection that runs user SQL on a draft.
pub(in crate::engine) fn open_draft(
    files: draft::PagedFiles,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    open_draft_with(files, settings, interrupter, |connection| {
        add_features(connection)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, written_bytes_max()).map(drop)
    })
}

/// Like [`open_draft`], but `set_up` chooses the connection's functions, extensions and limits.
pub(in crate::engine) fn open_draft_with(
    files: draft::PagedFiles,
    settings: WriterSettings,
    interrupter: Interrupter,
    set_up: fn(&Connection) -> Result<()>,
) -> Result<WriteConnection, Fault> {
    let vfs = WriterVfs::serving(Some(files));
    let open = || {
        let connection = Connection::open_with_flags_and_vfs("draft", TO_WRITE, vfs.name())?;
        prepare(&connection)?;
        set_up(&connection)?;
        // No other connection changes the draft, so cached pages stay valid.
        connection.execute_batch("PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=TRUNCATE")?;
        configure(vfs, connection, settings, interrupter)
    };
    open().map_err(|error| Fault::from_sqlite(&error))
}

/// Opens the connection that writes replicated pages, creating the file if needed.
pub(in crate::engine) fn open_base(path: &Path, files: &WriterVfs) -> Result<Connection, Fault> {
    let open = || -> Result<Connection> {
        let connection = Connection::open_with_flags_and_vfs(path, TO_WRITE, files.name())?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        raw::forbid_extensions(&connection);
        raw::forbid_auto_vacuum(&connection);
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        connection.execute_batch(&format!("PRAGMA page_size={PAGE_BYTES}"))?;
        Ok(connection)
    };
    let connection = open().map_err(|error| Fault::from_sqlite(&error))?;
    use_wal(&connection)?;
    let sql = format!(
        "PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=0; PRAGMA mmap_size=0;
         PRAGMA cache_size=-{READER_CACHE_KIB}"
    );
    connection.execute_batch(&sql).map_err(|error| Fault::from_sqlite(&error))?;
    Ok(connection)
}

fn use_wal(connection: &Connection) -> Result<(), Fault> {
    let journal = connection.query_row("PRAGMA journal_mode=WAL", [], |row| row.get(0));
    let journal: String = journal.map_err(|error| Fault::from_sqlite(&error))?;
    if journal == "wal" {
        return Ok(());
    }
    let message = format!("cannot set journal mode to WAL, it stays {journal}");
    Err(Fault::new(FaultKind::Unavailable, message))
}

/// Applies the settings for writing, and installs the counters, the instruction meter and the
/// authorizer.
fn configure(
    vfs: WriterVfs,
    mut connection: Connection,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, settings.foreign_keys)?;
    connection.execute_batch(&format!(
        "PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=0; PRAGMA cache_size=-{}",
        cache_kib(WRITER_CACHE_KIB)
    ))?;
    let counters = ChangeCounters::install(&connection)?;
    let meter = InstructionMeter::install(&mut connection, interrupter)?;
    let authorizer = Authorizer::install(&mut connection, ConnectionMode::Write)?;
    let connection = CachingConnection::new(connection, WRITER_STATEMENTS);
    authorizer.refresh_schema(&connection)?;
    Ok(WriteConnection {
        connection,
        vfs,
        generator: Arc::default(),
        counters,
        authorizer,
        meter,
        dropped_parents: None,
        provided: None,
    })
}

/// Makes `random()` and `randomblob()` depend only on the seed of the request.
pub(in crate::engine) fn with_seeded_random(writer: WriteConnection) -> Result<WriteConnection> {
    random::install(&writer.connection, &writer.generator, i64::from(VALUE_BYTES_MAX))?;
    Ok(writer)
}

/// Opens a connection that can only read.
pub(in crate::engine) fn open_reader(
    path: &Path,
    cache: Option<&WriteBackCache>,
) -> Result<(CachingConnection, Arc<Authorizer>)> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let data_version = Arc::default();
    let mut connection = match cache {
        Some(cache) => cache::open_with_data_version(cache, path, flags, &data_version)?,
        None => Connection::open_with_flags(path, flags)?,
    };
    prepare(&connection)?;
    add_features(&connection)?;
    // A node's pages are verified by checksum, so skip SQLite's check of all cells at each use of a
    // page.
    connection.pragma_update(None, "cell_size_check", cache.is_none())?;
    connection.execute_batch(&format!(
        "PRAGMA query_only=ON; PRAGMA synchronous=OFF; PRAGMA cache_size=-{}",
        cache_kib(READER_CACHE_KIB)
    ))?;
    connection.set_limit(Limit::SQLITE_LIMIT_TRIGGER_DEPTH, READER_TRIGGER_DEPTH)?;
    let authorizer = Authorizer::install(&mut connection, ConnectionMode::Read)?;
    let mut connection = CachingConnection::new(connection, READER_STATEMENTS);
    if cache.is_some() {
        connection.show_data_version(data_version)?;
    }
    Ok((connection, authorizer))
}

/// Returns this connection's values of [`PRAGMAS`] as text.
pub(in crate::engine) fn pragmas(connection: &Connection) -> Result<Pragmas> {
    let value = |pragma: &str| {
        connection.pragma_query_value(None, pragma, |row| match row.get_ref(0)? {
            ValueRef::Integer(number) => Ok(number.to_string()),
            other => Ok(other.as_str()?.to_owned()),
        })
    };
    PRAGMAS.iter().map(|&pragma| Ok((pragma, value(pragma)?))).collect()
}

/// Applies the settings common to readers and writers.
fn prepare(connection: &Connection) -> Result<()> {
    connection.busy_timeout(BUSY_TIMEOUT)?;
    raw::forbid_extensions(connection);
    // Only the writer's explicit checkpoints may change the main file.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    for &(limit, value) in LIMITS {
        connection.set_limit(limit, value)?;
    }
    connection.execute_batch("PRAGMA cell_size_check=ON")
}

/// Applies the operator's settings, and adds Quorlite's functions and the extensions.
fn add_features(connection: &Connection) -> Result<()> {
    let bytes_max = VALUE_BYTES_MAX.unsigned_abs() as usize;
    connection.pragma_update(None, "recursive_triggers", has_recursive_triggers())?;
    let encoding: String = connection.pragma_query_value(None, "encoding", |row| row.get(0))?;
    // The replacement functions read a blob as UTF-8, whereas SQLite uses the database's encoding.
    if encoding == "UTF-8" {
        search::install(connection, bytes_max, false)?;
    }
    extensions::add_to(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_build_has_the_required_options_and_limits() {
        assert_eq!(check_build(), Ok(()));
        let connection = Connection::open_in_memory().unwrap();
        let limit = || connection.limit(Limit::SQLITE_LIMIT_VARIABLE_NUMBER).unwrap();
        assert_eq!(usize::try_from(limit()), Ok(PARAMETERS_MAX));
    }

    #[test]
    fn the_manual_lists_each_compile_option() {
        let script = include_str!("../../../scripts/build.rs");
        let list = script.split_once("SQLITE_OPTIONS").unwrap().1.split_once("];").unwrap().0;
        let options: Vec<&str> = list.split('"').skip(1).step_by(2).collect();
        assert!(options.contains(&"ENABLE_FTS5"), "{options:?}");
        for option in options {
            let page = include_str!("../../manual/compatibility.md");
            assert!(page.contains(&format!("`{option}`")), "{option}");
        }
    }
}
