//! The one temporary database of a node: an earlier state, or an upload that is only checked.
//!
//! Requests take turns, so the disk never holds two. A state stays for the next request. While it
//! does, the thread `scratch` removes it as soon as it is idle or the node needs the space.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fs, io};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::encode::errors::Failure;
use crate::db::readers::Gone;
use crate::db::upload::Room;
use crate::os;
use crate::past::Point;

/// The folder in the data directory.
const FOLDER: &str = "scratch";

/// Bytes that stay free above the node's own minimum. A disk writes less between two checks.
const MARGIN_BYTES: u64 = 64 << 20;

/// How often the disk and the client are checked during work.
const WATCH_EVERY: Duration = Duration::from_millis(20);

/// How often a cached state is checked.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// A person has this long to write the next query.
const IDLE_MAX: Duration = Duration::from_mins(10);

const BUSY: &str = "the node is busy with another past state or dry run: try again when it is done";

/// A database that was rebuilt from the archive.
#[derive(Clone)]
pub(super) struct Rebuilt {
    pub(super) timeline: String,
    pub(super) point: Point,
    pub(super) file: PathBuf,
}

struct Kept {
    state: Rebuilt,
    used: Instant,
    /// Dropping it ends the thread.
    _sweeping: Sender<()>,
}

pub(super) struct Scratch {
    directory: PathBuf,
    /// Asked each time, because the node may not have posted it when the API starts.
    free_bytes_min: Box<dyn Fn() -> u64 + Send + Sync>,
    folder: PathBuf,
    /// A lock with a timeout: the channel holds one message while the lock is free.
    free: (Sender<Option<Kept>>, Receiver<Option<Kept>>),
}

/// The right to use the folder. Dropping it removes the folder, unless a state is kept there.
pub(super) struct Turn {
    scratch: Arc<Scratch>,
    kept: Option<Kept>,
}

impl Scratch {
    /// Removes what an earlier process has left in the data directory.
    pub(super) fn new(
        directory: &Path,
        free_bytes_min: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (directory, folder) = (directory.to_owned(), directory.join(FOLDER));
        let free_bytes_min = Box::new(free_bytes_min);
        let scratch = Arc::new(Self { directory, free_bytes_min, folder, free: bounded(1) });
        drop(Turn { scratch: Arc::clone(&scratch), kept: None });
        scratch
    }

    pub(super) fn turn(self: &Arc<Self>, wait_max: Duration) -> Result<Turn, Failure> {
        let kept = self.free.1.recv_timeout(wait_max).map_err(|_| Failure::Busy(BUSY.into()))?;
        Ok(Turn { scratch: Arc::clone(self), kept })
    }

    fn reserve(&self) -> u64 {
        (self.free_bytes_min)().saturating_add(os::margin(&self.directory, MARGIN_BYTES))
    }

    fn is_short(&self) -> bool {
        os::free_bytes(&self.directory).is_ok_and(|free| free < self.reserve())
    }

    fn no_room(&self) -> Failure {
        no_room(&self.directory, self.reserve())
    }

    fn sweep(self: &Arc<Self>, now: Instant) {
        if let Ok(mut turn) = self.turn(Duration::ZERO) {
            turn.kept.take_if(|kept| now >= kept.used + IDLE_MAX || self.is_short());
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.folder).ok();
    }
}

impl Turn {
    /// Returns the cached state if it is the one after this entry.
    pub(super) fn find(&mut self, timeline: &str, entry: u64) -> Option<Rebuilt> {
        let Kept { state, used, .. } = self.kept.as_mut()?;
        *used = os::now();
        (state.timeline == timeline && state.point.entry == entry).then(|| state.clone())
    }

    /// Runs `work` in the emptied folder. Calls `halt` if the disk gets full or the client leaves.
    pub(super) fn fill<T>(
        &mut self,
        is_gone: Gone,
        halt: impl FnOnce() + Send + 'static,
        work: impl FnOnce(&Room) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.kept = None;
        let scratch = Arc::clone(&self.scratch);
        let room = Room { folder: scratch.folder.clone(), reserve: scratch.reserve() };
        fs::remove_dir_all(&room.folder).ok();
        if scratch.is_short() {
            return Err(scratch.no_room());
        }
        fs::create_dir(&room.folder).map_err(failed)?;
        let (working, ended) = bounded::<()>(0);
        let watch = move || {
            while ended.recv_timeout(WATCH_EVERY) == Err(RecvTimeoutError::Timeout) {
                let no_room = scratch.is_short().then(|| scratch.no_room());
                if no_room.is_some() || is_gone() {
                    halt();
                    return no_room;
                }
            }
            None
        };
        let watcher = os::spawn("scratch", watch).map_err(failed)?;
        let done = work(&room);
        drop(working);
        watcher.join().ok().flatten().map_or(done, Err)
    }

    /// Keeps the folder, which holds this state, for later turns.
    pub(super) fn keep(&mut self, state: Rebuilt) -> Result<(), Failure> {
        let ((sweeping, ended), scratch) = (bounded(0), Arc::downgrade(&self.scratch));
        let sweep = move || {
            while ended.recv_timeout(SWEEP_EVERY) == Err(RecvTimeoutError::Timeout)
                && let Some(scratch) = Weak::upgrade(&scratch)
            {
                scratch.sweep(os::now());
            }
        };
        os::spawn("scratch", sweep).map_err(failed)?;
        self.kept = Some(Kept { state, used: os::now(), _sweeping: sweeping });
        Ok(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.kept.is_none() {
            fs::remove_dir_all(&self.scratch.folder).ok();
        }
        self.scratch.free.0.send(self.kept.take()).ok();
    }
}

pub(super) fn no_room(folder: &Path, reserve: u64) -> Failure {
    Failure::NoRoom(format!(
        "a temporary database does not fit into {}, where {reserve} bytes must stay free: make \
         room, or use the command quorlite on another machine",
        folder.display()
    ))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn failed(error: io::Error) -> Failure {
    let text = format!("cannot make a temporary database: {error}");
    if os::is_no_room(&error) { Failure::NoRoom(text) } else { Failure::Text(500, text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_stays_until_it_is_idle_and_requests_take_turns() {
        let directory = tempfile::tempdir().unwrap();
        let scratch = Scratch::new(directory.path(), || 0);
        let mut turn = scratch.turn(Duration::ZERO).unwrap();
        assert_eq!(scratch.turn(Duration::ZERO).err(), Some(Failure::Busy(BUSY.into())));
        let file = turn.fill(Arc::new(|| false), || (), |room| Ok(room.folder.clone())).unwrap();
        let state = Rebuilt { timeline: "a".into(), point: Point { entry: 7, time: 0 }, file };
        // Without the thread, nobody else takes a turn.
        turn.kept = Some(Kept { state, used: os::now(), _sweeping: bounded(0).0 });
        let found = [("a", 7), ("a", 8), ("b", 7)].map(|(name, at)| turn.find(name, at).is_some());
        assert_eq!(found, [true, false, false]);
        drop(turn);
        scratch.sweep(os::now());
        assert!(scratch.folder.exists());
        scratch.sweep(os::now() + IDLE_MAX);
        assert!(!scratch.folder.exists());
    }

    #[test]
    fn work_needs_room_and_a_client() {
        let directory = tempfile::tempdir().unwrap();
        let turn =
            |min: u64| Scratch::new(directory.path(), move || min).turn(Duration::ZERO).unwrap();
        let refused = turn(u64::MAX).fill(Arc::new(|| false), || (), |_| Ok(()));
        assert!(matches!(refused, Err(Failure::NoRoom(_))));
        let (halt, halted) = bounded(1);
        let done =
            turn(0).fill(Arc::new(|| true), move || halt.send(()).unwrap(), |_| Ok(halted.recv()));
        assert_eq!(done, Ok(Ok(())));
    }
}
