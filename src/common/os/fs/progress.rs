//! Detects a hung disk by tracking the running calls on the data directory and the time at which
//! its disk last made progress.
//!
//! Each call records its start time and thread in an atomic slot while it runs, which takes no lock
//! and no additional system call. *Progress* is the end of a sync, or a request that the block
//! device has completed. The end of any other call proves nothing, because the page cache may have
//! served it. The disk is *stalled* for as long as a call has been waiting without progress.
//!
//! All nodes in one process are treated as being on the same disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::device::{self, ThreadState};
use crate::common::os::threads::thread_id;

/// How many calls can be watched at the same time. Further calls are not watched, because a hang
/// would also show in the watched ones.
const CALLS_MAX: usize = 128;

/// The distance between the first slots that consecutive threads try, so that they do not share a
/// cache line.
const SLOT_STRIDE: usize = 9;

/// The bits of a slot that hold the thread ID (proc(5), `pid_max`). The remaining bits hold the
/// start time, and suffice for 139 years of milliseconds.
const THREAD_BITS: u32 = 22;
const THREAD_MASK: u64 = (1 << THREAD_BITS) - 1;

/// The kernel is queried about a call only after this long, so that a healthy disk causes no
/// queries.
const QUERY_AFTER_MILLISECONDS: u64 = 250;

static DISK: DiskProgress = DiskProgress::new();

/// The data directories, each as it was given and in the canonical form that SQLite uses.
static DIRECTORIES: RwLock<Vec<PathBuf>> = RwLock::new(Vec::new());

/// The number of the device that holds the data directory.
static DEVICE: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// This thread's id, for the calls that SQLite makes through `xRead`, `xWrite` and `xSync`.
    /// Looking it up costs more than such a call.
    static THREAD: u64 = thread_id() & THREAD_MASK;
}

/// The location of a file, which decides whether its calls are watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watch {
    DataDirectory,
    Elsewhere,
}

impl Watch {
    pub(crate) fn for_path(path: &Path) -> Self {
        let directories = DIRECTORIES.read().unwrap_or_else(PoisonError::into_inner);
        let is_watched = directories.iter().any(|directory| is_inside(path, directory));
        if is_watched { Self::DataDirectory } else { Self::Elsewhere }
    }

    /// Runs a call that may wait for the disk.
    pub(crate) fn call<T>(self, call: impl FnOnce() -> T) -> T {
        let _running = self.begin();
        call()
    }

    /// Runs a call that returns only when the device has responded, and records its end as
    /// progress.
    pub(crate) fn sync<T>(self, call: impl FnOnce() -> T) -> T {
        let result = self.call(call);
        if self == Self::DataDirectory {
            DISK.record_progress(milliseconds());
        }
        result
    }

    #[inline(never)]
    pub(super) fn begin(self) -> Option<RunningCall<'static>> {
        match self {
            Self::DataDirectory => DISK.begin(THREAD.with(|id| *id), milliseconds()),
            Self::Elsewhere => None,
        }
    }
}

/// A guard that marks a call as running until it is dropped.
#[derive(Debug)]
pub(super) struct RunningCall<'a>(&'a AtomicU64);

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.0.store(0, Relaxed);
    }
}

/// The running calls and the last progress of the disk. Times are from [`milliseconds`].
struct DiskProgress {
    /// The start and the thread of each running call; 0 in a free slot.
    calls: [AtomicU64; CALLS_MAX],
    progressed_at: AtomicU64,
    /// The device's count of completed requests when it was last read.
    completed: AtomicU64,
}

impl DiskProgress {
    const fn new() -> Self {
        Self {
            calls: [const { AtomicU64::new(0) }; CALLS_MAX],
            progressed_at: AtomicU64::new(0),
            completed: AtomicU64::new(0),
        }
    }

    fn begin(&self, thread: u64, now: u64) -> Option<RunningCall<'_>> {
        let first = usize::try_from(thread).unwrap_or(0) * SLOT_STRIDE;
        let call = (now << THREAD_BITS) | thread;
        let mut slots = (first..first + CALLS_MAX).map(|index| &self.calls[index % CALLS_MAX]);
        slots.find(|slot| slot.compare_exchange(0, call, Relaxed, Relaxed).is_ok()).map(RunningCall)
    }

    fn record_progress(&self, now: u64) {
        self.progressed_at.fetch_max(now, Relaxed);
    }

    /// Returns the longest time that a running call has waited without progress of the disk.
    /// `state_of` and `completed` query the kernel, and are called only for long waits.
    fn stalled_for(
        &self,
        now: u64,
        state_of: impl Fn(u64) -> ThreadState,
        completed: impl FnOnce() -> Option<u64>,
    ) -> u64 {
        let progressed_at = self.progressed_at.load(Relaxed);
        let (mut longest, mut is_in_kernel) = (0, false);
        for call in self.calls.iter().map(|slot| slot.load(Relaxed)).filter(|call| *call != 0) {
            let waited = now.saturating_sub(progressed_at.max(call >> THREAD_BITS));
            if waited >= QUERY_AFTER_MILLISECONDS {
                match state_of(call & THREAD_MASK) {
                    ThreadState::WaitsForProcessor => continue,
                    ThreadState::WaitsForDevice => is_in_kernel = true,
                    ThreadState::Other => {}
                }
            }
            longest = longest.max(waited);
        }
        if is_in_kernel
            && let Some(count) = completed()
            && self.completed.swap(count, Relaxed) != count
        {
            self.record_progress(now);
            return 0;
        }
        longest
    }
}

/// Watches the files below `directory` that are opened from now on. The directory must exist.
pub(crate) fn watch_directory(directory: &Path) {
    #[cfg(test)]
    if crate::common::os::simulated::is_set() {
        return;
    }
    DEVICE.store(directory.metadata().map_or(0, |metadata| metadata.dev()), Relaxed);
    let names = [directory.canonicalize().ok(), Some(directory.to_owned())];
    let mut directories = DIRECTORIES.write().unwrap_or_else(PoisonError::into_inner);
    for name in names.into_iter().flatten() {
        if !directories.contains(&name) {
            directories.push(name);
        }
    }
}

/// How long a call on the data directory has waited while its disk made no progress. This function
/// does not access the disk itself.
pub(crate) fn stalled_for() -> Duration {
    #[cfg(test)]
    if crate::common::os::simulated::is_set() {
        return crate::common::os::simulated::DISK_STALL.get();
    }
    let completed = || device::completed_requests(DEVICE.load(Relaxed));
    Duration::from_millis(DISK.stalled_for(milliseconds(), ThreadState::for_thread, completed))
}

/// The time since the disk last made progress, or zero while a call is running.
pub(crate) fn idle_for() -> Duration {
    if DISK.calls.iter().any(|slot| slot.load(Relaxed) != 0) {
        return Duration::ZERO;
    }
    Duration::from_millis(milliseconds().saturating_sub(DISK.progressed_at.load(Relaxed)))
}

pub(super) fn is_inside(path: &Path, directory: &Path) -> bool {
    let stays = |rest: &Path| rest.components().all(|part| matches!(part, Component::Normal(_)));
    path.strip_prefix(directory).is_ok_and(stays)
}

/// Milliseconds since boot, from the coarse clock, which is cheap because it reads no hardware.
fn milliseconds() -> u64 {
    let time = Duration::try_from(clock_gettime(ClockId::MonotonicCoarse)).unwrap_or_default();
    time.as_secs() * 1000 + u64::from(time.subsec_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_counts_as_progress_but_cached_read_does_not() {
        let disk = DiskProgress::new();
        let stalled = |now| disk.stalled_for(now, |_| ThreadState::Other, || Some(now));
        assert_eq!(stalled(900), 0, "an idle disk");
        let hung = disk.begin(7, 1000);
        drop(disk.begin(7, 2000));
        assert_eq!(stalled(5000), 4000);
        disk.record_progress(4500);
        assert_eq!(stalled(5000), 500);
        drop(hung);
        assert_eq!(stalled(9000), 0);
    }

    #[test]
    fn a_long_call_is_no_stall_while_the_device_works() {
        let disk = DiskProgress::new();
        let _calls: Vec<_> = (0..2 * CALLS_MAX as u64).map(|id| disk.begin(id, 1000)).collect();
        let stalled = |now, count| disk.stalled_for(now, |_| ThreadState::WaitsForDevice, || count);
        assert_eq!(stalled(5000, None), 4000);
        assert_eq!([stalled(5000, Some(1)), stalled(9000, Some(2))], [0, 0]);
        assert_eq!(stalled(13_000, Some(2)), 4000);
        assert_eq!(disk.stalled_for(13_000, |_| ThreadState::WaitsForProcessor, || None), 0);
    }

    #[test]
    fn only_paths_in_the_directory_are_watched() {
        let is_watched = |path| is_inside(Path::new(path), Path::new("/a/data/"));
        assert!(["/a/data", "/a/data/raft/1"].into_iter().all(is_watched));
        assert!(!["/a", "/a/data2/x", "/a/data/../usb/x"].into_iter().any(is_watched));
    }
}
