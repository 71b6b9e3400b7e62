//! The pool of read-only connections on which a node runs queries.
//!
//! A request thread borrows a connection for its exclusive use, and returns it on drop. A read
//! never waits for the writer thread, and sees the last commit as of its first step. When the
//! database file or its schema changes, the pool starts a new generation and stops reusing older
//! connections.
//!
//! Each connection has a `QueryCancellation`, which its progress handler polls. The pool uses it to
//! abort queries that block a checkpoint, or whose slow clients hold a connection that others need.
//! The memory of a borrowed connection is charged to the borrowing thread's job in the memory
//! budget.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::cancellation::QueryCancellation;
use super::clock::{self, QueryClock};
use super::reading::ReadConnection;
use crate::common::memory;
use crate::common::os::{self, lock};
use crate::common::settings::{ClusterState, SharedClusterState};
use crate::engine::cache::{CacheVersion, WriteBackCache};
use crate::engine::check::load::immutable_uri;
use crate::engine::files::checksum::PageId;
use crate::engine::files::healing::Healer;
use crate::engine::locks::LockView;
use crate::engine::run::counters::ChangeCounters;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::reads_only;
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::Outcome;
use crate::engine::run::{compile, connection};
use crate::replication::command::Statement;

pub use super::reading::Reading;

/// The maximum number of idle connections. Each holds a file handle and about 100 KiB. More are
/// opened on demand, which takes about a quarter of a millisecond.
const IDLE_MAX: usize = 16;

/// Instructions between cancellation checks: about 20 microseconds of work.
const PROGRESS_PERIOD: i32 = 2_000;

/// Maximum wait for a free connection. Absorbs bursts, while sustained overload gets `Busy`.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a waiting query looks for a stalled query to abort.
const WAIT_POLL_EVERY: Duration = Duration::from_millis(100);

/// How long a slow client may stall its query while others wait for a connection.
const STALL_MAX: Duration = Duration::from_secs(1);

/// Extra connections for internal queries, so monitoring works under load.
const INTERNAL_MAX: usize = 4;

/// A callback that returns true once the client has disconnected.
pub type Gone = Arc<dyn Fn() -> bool + Send + Sync>;

/// How a set of queries is run.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueryOptions {
    /// Whether all queries share one read transaction and so see the same data.
    pub transaction: bool,
    /// Columns are named `table.column`.
    pub qualify_columns: bool,
    /// Whether each statement chooses the types of its values.
    pub is_untyped: bool,
    /// Timeout per statement, excluding time spent waiting for the client.
    pub timeout: Option<Duration>,
    /// Approximate size limit for one statement's result. 0 means no limit.
    pub result_bytes_max: u64,
}

/// Why a set of queries has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The client disconnected.
    #[error("the client has closed the connection")]
    Gone,
    /// The queries held their read transaction too long. The client may retry.
    #[error("the query blocked the database for too long and was cancelled; request less data")]
    Expelled,
    /// No connection became free in time. The client may retry.
    #[error("too many queries are running, try again soon")]
    Busy,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopped,
    /// This node cannot read its database.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// A pool of read-only connections, shared by all threads that answer queries.
pub struct Readers {
    shared: Arc<ReadersInner>,
}

struct ReadersInner {
    pool: Mutex<ReaderPool>,
    /// Notified when a connection becomes free.
    returned: Condvar,
    connections_max: usize,
    /// Whether the node is shutting down.
    stopped: Arc<AtomicBool>,
    /// The replicated `PRAGMA foreign_keys` value, applied to a connection when it is borrowed.
    foreign_keys: AtomicBool,
    /// The origin of the times in each `QueryCancellation`.
    epoch: Instant,
    clock: OnceLock<QueryClock>,
    cluster_state: OnceLock<SharedClusterState>,
}

#[derive(Default)]
struct ReaderPool {
    path: PathBuf,
    /// For a node's database, the cache of committed pages that are not yet in the file.
    cache: Option<WriteBackCache>,
    /// Incremented when the file or its schema changes. Connections of older generations are not
    /// reused.
    generation: u64,
    replaced_at: Option<Instant>,
    idle: Vec<ReadConnection>,
    in_use: usize,
    /// The number of queries that are waiting for a connection. It is tracked because notifying the
    /// condition variable costs a system call even without waiters.
    waiting: usize,
    cancellations: Vec<Weak<QueryCancellation>>,
}

impl Readers {
    /// Creates a pool that opens up to `connections_max` connections on demand. 0 means no limit.
    pub fn new(path: &Path, connections_max: usize) -> Self {
        let shared = Arc::new(ReadersInner {
            pool: Mutex::new(ReaderPool { path: path.to_owned(), ..ReaderPool::default() }),
            returned: Condvar::new(),
            connections_max,
            stopped: Arc::new(AtomicBool::new(false)),
            foreign_keys: AtomicBool::new(false),
            epoch: os::now(),
            clock: OnceLock::new(),
            cluster_state: OnceLock::new(),
        });
        Self { shared }
    }

    /// Creates a pool for a file that is never written. SQLite then creates no files next to it.
    pub fn of_closed(path: &Path) -> Self {
        Self::new(Path::new(&immutable_uri(path)), 0)
    }

    /// Borrows a connection for a set of queries. `gone` is polled to detect a disconnect.
    pub fn begin(&self, gone: &Gone) -> Result<Reading, ReadError> {
        Ok(Reading { pooled: self.acquire(0)?, gone: Arc::clone(gone) })
    }

    /// Runs internal queries in order and returns their outcomes in memory.
    pub fn query(
        &self,
        statements: &[Statement],
        options: &QueryOptions,
        gone: &Gone,
    ) -> Result<Vec<Outcome>, ReadError> {
        let pooled = self.acquire(INTERNAL_MAX)?;
        let reader = pooled.reader();
        let outcome = |statement| reader.outcome(options, |run| run.execute(statement));
        reader.run_queries(gone, options, || statements.iter().map(outcome).collect())
    }

    /// Whether SQLite considers the text read-only. Returns false if it does not compile, because
    /// it may compile after earlier writes.
    pub fn is_read_only(&self, statement: &Statement) -> Result<bool, ReadError> {
        let pooled = self.acquire(0)?;
        let reader = pooled.reader();
        reader.authorizer.pragma_affects_writes.take();
        for piece in crate::engine::sql::splitter::Splitter::pieces(&statement.sql) {
            let reads = if compile::is_cacheable(piece) {
                reader.authorizer.take_event();
                let reads = reader.connection.with_compiled(piece, |compiled| {
                    // Do not cache a statement that triggered an authorizer event, because reusing
                    // it would skip the authorizer.
                    (reads_only(compiled, piece), reader.authorizer.take_event().is_none())
                });
                reads.unwrap_or(false)
            } else {
                let compiled = compile::one(&reader.connection, piece);
                compiled
                    .is_ok_and(|first| first.is_none_or(|compiled| reads_only(&compiled, piece)))
            };
            reader.authorizer.take_denial();
            if !reads || reader.authorizer.pragma_affects_writes.take() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Chooses the types of a statement's untyped values. The inner error is the statement's.
    pub(crate) fn with_types(
        &self,
        statement: &Statement,
    ) -> Result<Result<Statement, String>, ReadError> {
        let (pooled, counts) = (self.acquire(INTERNAL_MAX)?, std::cell::Cell::default());
        match pooled.reader().executor(&counts).with_types(statement) {
            Ok(typed) => Ok(Ok(typed)),
            Err(ExecError::Failed(message)) => Ok(Err(message)),
            Err(stop) => Err(stop.into_fault().into()),
        }
    }

    /// Aborts queries older than `older_than` to unblock a checkpoint. Returns how many.
    pub fn expel(&self, older_than: Duration) -> usize {
        let cancellations = lock(&self.shared.pool).cancellations();
        let is_old = |cancel: &&Arc<QueryCancellation>| {
            cancel.busy_for().is_some_and(|age| age > older_than)
        };
        cancellations.iter().filter(is_old).inspect(|cancel| cancel.abort()).count()
    }

    /// Aborts the query that its client has stalled longest. Called when others wait for memory.
    pub(crate) fn abort_most_stalled(&self) {
        lock(&self.shared.pool).abort_most_stalled();
    }

    /// Reads from another file from now on. Queries that are running finish on the old one.
    pub fn switch(&self, path: &Path) {
        self.switch_to(path, None);
    }

    /// Like `switch`, for a file with a cache in front of it.
    pub(in crate::engine) fn switch_to(&self, path: &Path, cache: Option<WriteBackCache>) {
        let mut pool = lock(&self.shared.pool);
        let _old_cache = (cache.is_some() || pool.path != path)
            .then(|| std::mem::replace(&mut pool.cache, cache));
        if pool.path != path {
            pool.replaced_at = Some(os::now());
        }
        path.clone_into(&mut pool.path);
        pool.generation += 1;
        let old = std::mem::take(&mut pool.idle);
        drop(pool);
        drop(old);
    }

    /// When the database was last replaced by another file, if that happened since the node
    /// started.
    pub(crate) fn replaced_at(&self) -> Option<Instant> {
        lock(&self.shared.pool).replaced_at
    }

    /// Sets `PRAGMA foreign_keys` for later queries.
    pub fn set_foreign_keys(&self, on: bool) {
        self.shared.foreign_keys.store(on, Ordering::Relaxed);
    }

    /// Makes `now` the time that queries see, in Unix milliseconds. Later calls are ignored.
    pub(crate) fn set_clock(&self, now: impl Fn() -> i64 + Send + Sync + 'static) {
        self.shared.clock.get_or_init(|| Arc::new(now));
    }

    /// Sets the cluster state from which SQL reads `quorlite_locks`. Later calls are ignored.
    pub(crate) fn set_cluster_state(&self, state: SharedClusterState) {
        self.shared.cluster_state.get_or_init(|| state);
    }

    pub(in crate::engine) fn cluster_state(&self) -> Option<Arc<ClusterState>> {
        self.shared.cluster_state.get().map(SharedClusterState::get)
    }

    /// Aborts all queries and refuses new ones. Called at shutdown.
    pub fn stop(&self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        let _pool = lock(&self.shared.pool);
        self.shared.returned.notify_all();
    }

    /// Makes reads use new connections, because SQLite does not always notice another connection's
    /// change of the schema.
    pub(crate) fn renew(&self) {
        self.switch(&self.path());
    }

    /// The database file that is read.
    pub fn path(&self) -> PathBuf {
        lock(&self.shared.pool).path.clone()
    }

    /// Returns a version of a page for a peer, if this node has it intact.
    pub(crate) fn find_page(&self, id: PageId) -> Option<Vec<u8>> {
        self.version()?.find(id)
    }

    /// Repairs a page with these bytes, if it is damaged and they match its checksum. Returns
    /// whether the bytes were accepted.
    pub(crate) fn offer_page(&self, page: u32, bytes: &[u8], origin: &str) -> bool {
        self.version().is_some_and(|version| version.stored.sums().offer(page, bytes, origin))
    }

    /// Returns the node's source of intact pages, with its repair statistics.
    pub(crate) fn healer(&self) -> Healer {
        self.version().map_or_default(|version| version.stored.sums().healer().clone())
    }

    /// The pages that have failed their checksums and are not yet repaired.
    pub(crate) fn unhealed(&self) -> Vec<PageId> {
        self.version().map_or_default(|version| version.stored.sums().unhealed())
    }

    /// Whether a page that could not be repaired is in the WAL.
    pub(crate) fn has_bad_frame(&self) -> bool {
        self.version().is_some_and(|version| version.stored.sums().has_bad_frame())
    }

    /// Whether startup detected damage, but had no page checksums with which to locate it.
    pub(crate) fn has_unlocated_damage(&self) -> bool {
        self.version().is_some_and(|version| version.stored.sums().is_unverified())
    }

    fn version(&self) -> Option<CacheVersion> {
        lock(&self.shared.pool).cache.as_ref().map(WriteBackCache::version)
    }

    /// Returns the error of the first statement in `sql` that does not compile, if any.
    pub fn syntax_error(&self, sql: &str) -> Result<Option<String>, ReadError> {
        let pooled = self.acquire(0)?;
        let reader = pooled.reader();
        let mut pieces = crate::engine::sql::splitter::Splitter::pieces(sql).into_iter();
        let failed = pieces.find_map(|piece| compile::one(&reader.connection, piece).err());
        reader.authorizer.take_denial();
        Ok(failed.map(|error| crate::engine::run::fault::message(&error)))
    }

    /// Returns the numbers of busy and idle connections.
    pub fn counts(&self) -> (usize, usize) {
        let pool = lock(&self.shared.pool);
        (pool.in_use, pool.idle.len())
    }

    /// Borrows a connection, waiting if necessary. `extra` allows that many connections above the
    /// pool's limit.
    pub(super) fn acquire(&self, extra: usize) -> Result<PooledReader, ReadError> {
        let shared = &self.shared;
        let mut pool = shared.wait_for_turn(extra)?;
        pool.in_use += 1;
        let (reader, used_before) = (pool.idle.pop(), memory::used());
        let mut pooled =
            PooledReader { shared: Arc::clone(shared), reader, used_before, is_counted: true };
        if let Some(reader) = &mut pooled.reader {
            drop(pool);
            let bytes = usize::try_from(reader.bytes).unwrap_or(usize::MAX);
            memory::charge(bytes).map_err(Fault::short_of)?;
        } else {
            let (path, cache, generation) =
                (pool.path.clone(), pool.cache.clone(), pool.generation);
            drop(pool);
            let reader = shared.open(&path, cache.as_ref(), generation)?;
            let mut pool = lock(&shared.pool);
            pool.cancellations.retain(|cancel| cancel.strong_count() > 0);
            pool.cancellations.push(Arc::downgrade(&reader.cancel));
            pooled.reader = Some(reader);
        }
        pooled.reader_mut().set_foreign_keys(shared.foreign_keys.load(Ordering::Relaxed))?;
        let ReadConnection { connection, locks, .. } = pooled.reader();
        locks.show(connection, self.cluster_state()).map_err(|error| Fault::from_sqlite(&error))?;
        Ok(pooled)
    }
}

impl ReadersInner {
    /// Waits until one more connection may be borrowed.
    fn wait_for_turn(&self, extra: usize) -> Result<MutexGuard<'_, ReaderPool>, ReadError> {
        let mut pool = lock(&self.pool);
        let mut waited = Duration::ZERO;
        loop {
            if self.stopped.load(Ordering::Relaxed) {
                return Err(ReadError::Stopped);
            }
            if self.connections_max == 0 || pool.in_use < self.connections_max + extra {
                return Ok(pool);
            }
            if waited >= WAIT_MAX {
                return Err(ReadError::Busy);
            }
            pool.abort_most_stalled();
            let began = Instant::now();
            pool.waiting += 1;
            let woken = self.returned.wait_timeout(pool, WAIT_POLL_EVERY);
            pool = woken.unwrap_or_else(PoisonError::into_inner).0;
            pool.waiting -= 1;
            waited += began.elapsed();
        }
    }

    fn open(
        &self,
        path: &Path,
        cache: Option<&WriteBackCache>,
        generation: u64,
    ) -> Result<ReadConnection, Fault> {
        let opened =
            connection::open_reader(path, cache).and_then(|(mut connection, authorizer)| {
                let cancel =
                    Arc::new(QueryCancellation::new(self.epoch, Arc::clone(&self.stopped)));
                let watched = Arc::clone(&cancel);
                connection
                    .exclusively()
                    .progress_handler(PROGRESS_PERIOD, Some(move || watched.must_end()))?;
                let (counters, foreign_keys) = (ChangeCounters::install(&connection)?, false);
                Ok(ReadConnection {
                    connection,
                    authorizer,
                    locks: LockView::default(),
                    cancel,
                    counters,
                    generation,
                    foreign_keys,
                    bytes: 0,
                })
            });
        opened.map_err(|error| {
            memory::shortage().map_or_else(|| Fault::from_sqlite(&error), Fault::short_of)
        })
    }

    /// Returns a connection to the pool, or closes it if it cannot be reused or the pool is full.
    fn release(&self, reader: Option<ReadConnection>, is_counted: bool) {
        let mut reader = reader.filter(ReadConnection::reset);
        let mut pool = lock(&self.pool);
        pool.in_use -= usize::from(is_counted);
        let is_kept = |reader: &mut ReadConnection| {
            let bytes = pool.idle.iter().fold(reader.bytes, |sum, idle| sum + idle.bytes);
            let fits = pool.idle.len() < IDLE_MAX && bytes <= memory::shares().idle_readers;
            reader.generation == pool.generation && fits
        };
        if let Some(reader) = reader.take_if(is_kept) {
            memory::refund(usize::try_from(reader.bytes).unwrap_or(0));
            pool.idle.push(reader);
        }
        let is_awaited = pool.waiting > 0;
        drop(pool);
        if is_awaited {
            self.returned.notify_one();
        }
        drop(reader); // Closing takes long, so not under the lock.
    }
}

impl ReaderPool {
    fn cancellations(&mut self) -> Vec<Arc<QueryCancellation>> {
        self.cancellations.retain(|cancel| cancel.strong_count() > 0);
        self.cancellations.iter().filter_map(Weak::upgrade).collect()
    }

    /// Frees a connection by aborting the query stalled longest by its client, if over the limit.
    fn abort_most_stalled(&mut self) {
        let cancellations = self.cancellations();
        let stalled =
            cancellations.iter().filter_map(|cancel| Some((cancel.sending_for()?, cancel)));
        let most_stalled = stalled.max_by_key(|(time, _)| *time);
        if let Some((_, cancel)) = most_stalled.filter(|(time, _)| *time > STALL_MAX) {
            cancel.abort();
        }
    }
}

/// A borrowed connection. It returns to the pool on drop, even during a panic.
pub(super) struct PooledReader {
    shared: Arc<ReadersInner>,
    reader: Option<ReadConnection>,
    /// The memory that this thread's job used before it borrowed the connection.
    used_before: u64,
    /// Whether the connection counts against the pool's limit.
    is_counted: bool,
}

impl PooledReader {
    pub(super) fn reader(&self) -> &ReadConnection {
        // A session's connection moves between threads.
        clock::set(self.shared.clock.get());
        self.reader.as_ref().expect("filled before it is lent")
    }

    pub(super) fn reader_mut(&mut self) -> &mut ReadConnection {
        self.reader.as_mut().expect("filled before it is lent")
    }

    /// Detaches the connection from this thread's memory job and from the pool's limit, so that a
    /// session can keep it between requests. The session table limits such connections.
    pub(super) fn detach(&mut self) {
        self.measure();
        // Keeps `measure` from updating the size again.
        self.used_before = u64::MAX;
        if std::mem::take(&mut self.is_counted) {
            lock(&self.shared.pool).in_use -= 1;
            self.shared.returned.notify_one();
        }
    }

    /// Records the memory that the job has gained since it borrowed the connection as the
    /// connection's size.
    fn measure(&mut self) {
        if let Some(reader) = &mut self.reader
            && memory::used() > self.used_before
        {
            reader.bytes = memory::used() - self.used_before;
        }
    }
}

impl Drop for PooledReader {
    fn drop(&mut self) {
        self.measure();
        self.shared.release(self.reader.take(), self.is_counted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Readers {
        /// Opens a plain connection that sees what reads see.
        pub(crate) fn connect(&self) -> rusqlite::Connection {
            let (pool, flags) =
                (lock(&self.shared.pool), rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY);
            let cache = pool.cache.as_ref().expect("it is a node's database");
            crate::engine::cache::open_connection(cache, &pool.path, flags).expect("it opens")
        }
    }
}
