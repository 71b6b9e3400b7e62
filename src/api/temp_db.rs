//! Manages the node's single temporary database, which holds a historical state rebuilt from the
//! archive, the files of a revert, or an upload that is only being checked.
//!
//! Each of these can be as large as the live database, so requests take a lock, and the disk never
//! holds the files of two requests. While a request fills the temporary directory, a watcher thread
//! stops the work if the client disconnects, or before the disk gets too full for the node's own
//! writes.
//!
//! A rebuilt state is cached for the next request. A background thread removes it once it has been
//! idle for `IDLE_MAX` or the node needs the space.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::backups::origin::FetchedOrigin;
use super::encode::errors::ApiError;
use crate::common::os::fs;
use crate::common::os::{self, SpaceSource};
use crate::engine::check::upload::Room;
use crate::engine::query::readers::Gone;
use crate::engine::virtual_file::VirtualDatabase;
use crate::recovery::restore::Point;
use crate::replication::storage::space_claim;

/// The name of the temporary directory within the data directory.
const DIR_NAME: &str = "scratch";

/// The bytes that are kept free in addition to the node's own minimum. A disk writes less than this
/// between two checks.
const MARGIN_BYTES: u64 = 64 << 20;

/// A revert of all rows needs about this many times the size of the database.
const COPIES_MAX: u64 = 4;

/// How often the disk and the client are checked during work.
const WATCH_EVERY: Duration = Duration::from_millis(20);

/// How often a cached state is checked.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How long an unused state stays cached, which gives a person time to type the next query.
const IDLE_MAX: Duration = Duration::from_mins(10);

const BUSY: &str =
    "the node is busy with another time travel request or dry run: try again when it is done";

/// The origin of the data in the temporary directory, which determines how much free space must be
/// kept.
#[derive(Clone, Copy)]
pub(super) enum TempSource {
    /// An archive or an upload, which is written out as a whole database.
    External,
    /// The undo log. The files of such work yield their space to writes by themselves, so no margin
    /// is needed.
    UndoLog,
}

impl TempSource {
    /// Adds the directory `dir` and a remedy to an out-of-space error. Other errors are returned
    /// unchanged.
    pub(super) fn with_advice(self, error: ApiError, space: &SpaceSource, dir: &Path) -> ApiError {
        let ApiError::NoSpace(message) = error else { return error };
        let remedy = match self {
            Self::External => "use the command quorlite on another machine",
            Self::UndoLog => "enlarge that disk",
        };
        ApiError::NoSpace(format!("{message}. {}", space.advice(dir, remedy)))
    }
}

/// A database that was rebuilt from the archive, or fetched by `/backups/fetch`.
#[derive(Clone)]
pub(super) struct RebuiltState {
    /// For a fetched database, its ticket.
    pub(super) timeline: String,
    pub(super) point: Point,
    pub(super) database: Arc<VirtualDatabase>,
    pub(super) fetched: Option<Arc<FetchedOrigin>>,
}

struct CachedState {
    state: RebuiltState,
    /// When a request last stored or looked up the state.
    used: Instant,
    /// Dropping this ends the thread that expires the state.
    _sweeping: Sender<()>,
}

/// The temporary directory, and the lock that guards it.
pub(super) struct TempWorkspace {
    data_dir: PathBuf,
    space: SpaceSource,
    /// Returns the node's minimum of free space. It is a function because the node may not have
    /// published the value yet when the API starts.
    free_bytes_min: Box<dyn Fn() -> u64 + Send + Sync>,
    temp_dir: PathBuf,
    /// A lock with a timeout. While the lock is free, the channel holds one message, which carries
    /// the cached state.
    free: (Sender<Option<CachedState>>, Receiver<Option<CachedState>>),
}

/// The exclusive right to use the temporary directory. Dropping it removes the directory, unless a
/// state is cached there.
pub(super) struct TempGuard {
    workspace: Arc<TempWorkspace>,
    cached: Option<CachedState>,
}

impl TempWorkspace {
    /// Creates the manager, and removes any temporary files that an earlier process has left in the
    /// data directory.
    pub(super) fn new(
        directory: &Path,
        space: SpaceSource,
        free_bytes_min: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (directory, dir) = (directory.to_owned(), directory.join(DIR_NAME));
        let free_bytes_min = Box::new(free_bytes_min);
        let workspace = Arc::new(Self {
            data_dir: directory,
            space,
            free_bytes_min,
            temp_dir: dir,
            free: bounded(1),
        });
        drop(TempGuard { workspace: Arc::clone(&workspace), cached: None });
        workspace
    }

    /// Waits up to `wait_max` for the lock. On a small disk, also frees space now by shrinking the
    /// WAL, because that is impossible once the request holds a snapshot.
    pub(super) fn lock(self: &Arc<Self>, wait_max: Duration) -> Result<TempGuard, ApiError> {
        let guard = self.acquire(wait_max)?;
        let copies = COPIES_MAX * os::folder_bytes(&self.data_dir.join("db"));
        let needed = self.reserve(TempSource::External).saturating_add(copies);
        drop(self.space.reclaim(&self.data_dir, needed, os::SpaceNeed::Optional));
        Ok(guard)
    }

    fn acquire(self: &Arc<Self>, wait_max: Duration) -> Result<TempGuard, ApiError> {
        let cached = self.free.1.recv_timeout(wait_max).map_err(|_| ApiError::Busy(BUSY.into()))?;
        Ok(TempGuard { workspace: Arc::clone(self), cached })
    }

    /// Returns the number of bytes that must stay free while temporary files are written.
    fn reserve(&self, source: TempSource) -> u64 {
        let limit = (self.free_bytes_min)();
        // The undo log can be trimmed, so it counts as free space for up to half of the limit.
        let for_writes = limit - self.space.expendable_bytes(&self.data_dir).min(limit / 2);
        for_writes.saturating_add(match source {
            TempSource::External => os::margin(&self.data_dir, MARGIN_BYTES),
            TempSource::UndoLog => 0,
        })
    }

    fn is_short(&self, source: TempSource) -> bool {
        os::free_bytes(&self.data_dir).is_ok_and(|free| free < self.reserve(source))
            || space_claim::check_unclaimed(&self.data_dir).is_err()
    }

    fn no_space(&self, source: TempSource) -> ApiError {
        source.with_advice(too_large(self.reserve(source)), &self.space, &self.data_dir)
    }

    /// Deletes the cached state and all files, unless a request is using them.
    pub(super) fn clear(self: &Arc<Self>) {
        if let Ok(mut guard) = self.acquire(Duration::ZERO) {
            guard.cached = None;
            fs::remove_dir_all(&self.temp_dir).ok();
        }
    }

    /// Drops the cached state if it has been idle for `IDLE_MAX` or the disk is short of space.
    /// Does nothing while a request holds the lock.
    fn sweep(self: &Arc<Self>, now: Instant) {
        if let Ok(mut guard) = self.acquire(Duration::ZERO) {
            guard.cached.take_if(|cached| {
                now >= cached.used + IDLE_MAX || self.is_short(TempSource::External)
            });
        }
    }
}

impl Drop for TempWorkspace {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.temp_dir).ok();
    }
}

impl TempGuard {
    /// Returns the cached state if it is the state after `entry` on `timeline`, and no read of it
    /// has failed.
    pub(super) fn find(&mut self, timeline: &str, entry: u64) -> Option<RebuiltState> {
        self.find_by(|state| state.timeline == timeline && state.point.entry == entry)
    }

    /// Like [`Self::find`], for the database that `user` has fetched with this ticket.
    pub(super) fn find_fetched(
        &mut self,
        ticket: &str,
        user: Option<&str>,
    ) -> Option<RebuiltState> {
        self.find_by(|state| {
            state.timeline == ticket
                && state.fetched.as_ref().is_some_and(|origin| origin.user.as_deref() == user)
        })
    }

    fn find_by(&mut self, is_wanted: impl Fn(&RebuiltState) -> bool) -> Option<RebuiltState> {
        let CachedState { state, used, .. } = self.cached.as_mut()?;
        *used = os::now();
        (is_wanted(state) && state.database.failure().is_none()).then(|| state.clone())
    }

    /// Empties the temporary directory and runs `work` in it, which gets the directory and the free
    /// space that must remain (`Room`). Calls `halt` if the disk gets too full or the client
    /// disconnects.
    pub(super) fn fill<T>(
        &mut self,
        source: TempSource,
        is_gone: Gone,
        halt: impl FnOnce() + Send + 'static,
        work: impl FnOnce(&Room) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        self.cached = None;
        let workspace = Arc::clone(&self.workspace);
        let space = Room {
            folder: workspace.temp_dir.clone(),
            reserve: workspace.reserve(source),
            source: workspace.space.clone(),
        };
        fs::remove_dir_all(&space.folder).ok();
        drop(space.source.reclaim(
            &workspace.data_dir,
            workspace.reserve(source),
            os::SpaceNeed::Optional,
        ));
        if workspace.is_short(source) {
            return Err(workspace.no_space(source));
        }
        fs::create_dir(&space.folder).map_err(write_failed(&space.source, &workspace.data_dir))?;
        let (working, ended) = bounded::<()>(0);
        let watch = move || {
            while ended.recv_timeout(WATCH_EVERY) == Err(RecvTimeoutError::Timeout) {
                let no_space = workspace.is_short(source).then(|| workspace.no_space(source));
                if no_space.is_some() || is_gone() {
                    halt();
                    return no_space;
                }
            }
            None
        };
        let watcher = os::spawn("scratch", watch).map_err(failed)?;
        let result = work(&space);
        drop(working);
        watcher.join().ok().flatten().map_or(result, Err)
    }

    /// Caches `state`, whose files are in the temporary directory, for later requests.
    pub(super) fn keep(&mut self, state: RebuiltState) -> Result<(), ApiError> {
        let ((sweeping, ended), workspace) = (bounded(0), Arc::downgrade(&self.workspace));
        let sweep = move || {
            while ended.recv_timeout(SWEEP_EVERY) == Err(RecvTimeoutError::Timeout)
                && let Some(workspace) = Weak::upgrade(&workspace)
            {
                workspace.sweep(os::now());
            }
        };
        os::spawn("scratch", sweep).map_err(failed)?;
        self.cached = Some(CachedState { state, used: os::now(), _sweeping: sweeping });
        Ok(())
    }
}

impl Drop for TempGuard {
    fn drop(&mut self) {
        if self.cached.is_none() {
            fs::remove_dir_all(&self.workspace.temp_dir).ok();
        }
        self.workspace.free.0.send(self.cached.take()).ok();
    }
}

pub(super) fn no_space(space: &SpaceSource, dir: &Path, reserve: u64) -> ApiError {
    TempSource::UndoLog.with_advice(too_large(reserve), space, dir)
}

pub(super) fn too_large(reserve: u64) -> ApiError {
    ApiError::NoSpace(format!(
        "a temporary database does not fit, because {reserve} bytes must stay free"
    ))
}

pub(super) fn write_failed(space: &SpaceSource, dir: &Path) -> impl Fn(io::Error) -> ApiError {
    move |error| TempSource::UndoLog.with_advice(failed(error), space, dir)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn failed(error: io::Error) -> ApiError {
    let text = format!("cannot make a temporary database: {error}");
    if os::is_no_room(&error) { ApiError::NoSpace(text) } else { ApiError::Text(500, text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_pages::StatePages;

    struct UnreadState;

    impl StatePages for UnreadState {
        fn page_bytes(&self) -> u32 {
            512
        }

        fn pages(&self) -> u32 {
            1
        }

        fn read(&self, _: u32, _: &mut [u8]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn state_is_cached_until_idle_and_the_lock_is_exclusive() {
        let directory = tempfile::tempdir().unwrap();
        let workspace = TempWorkspace::new(directory.path(), SpaceSource::default(), || 0);
        let mut guard = workspace.lock(Duration::ZERO).unwrap();
        assert_eq!(workspace.lock(Duration::ZERO).err(), Some(ApiError::Busy(BUSY.into())));
        guard.fill(TempSource::External, Arc::new(|| false), || (), |_| Ok(())).unwrap();
        let database = Arc::new(VirtualDatabase::read_only(Arc::new(UnreadState)));
        let state = RebuiltState {
            timeline: "a".into(),
            point: Point { entry: 7, time: 0 },
            database,
            fetched: None,
        };
        // Set the cache directly, so that no expiry thread competes for the lock.
        guard.cached = Some(CachedState { state, used: os::now(), _sweeping: bounded(0).0 });
        let hits = [("a", 7), ("a", 8), ("b", 7)].map(|(name, at)| guard.find(name, at).is_some());
        assert_eq!(hits, [true, false, false]);
        drop(guard);
        workspace.sweep(os::now());
        assert!(workspace.temp_dir.exists());
        workspace.sweep(os::now() + IDLE_MAX);
        assert!(!workspace.temp_dir.exists());
    }

    #[test]
    fn only_out_of_space_errors_have_the_directory_and_a_remedy() {
        let space = SpaceSource::default();
        let message =
            |kind: io::ErrorKind| format!("{:?}", write_failed(&space, "/d".as_ref())(kind.into()));
        assert!(message(io::ErrorKind::StorageFull).contains("Free some space in /d, or enlarge"));
        assert!(!message(io::ErrorKind::PermissionDenied).contains("room"));
    }

    #[test]
    fn work_needs_free_space_and_a_connected_client() {
        let directory = tempfile::tempdir().unwrap();
        let guard = |min: u64| {
            TempWorkspace::new(directory.path(), SpaceSource::default(), move || min)
                .lock(Duration::ZERO)
                .unwrap()
        };
        let refused =
            guard(u64::MAX).fill(TempSource::External, Arc::new(|| false), || (), |_| Ok(()));
        assert!(matches!(refused, Err(ApiError::NoSpace(_))));
        let (halt, halted) = bounded(1);
        let result = guard(0).fill(
            TempSource::External,
            Arc::new(|| true),
            move || halt.send(()).unwrap(),
            |_| Ok(halted.recv()),
        );
        assert_eq!(result, Ok(Ok(())));
    }
}
