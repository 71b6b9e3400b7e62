//! Reads a state that another program has committed, while that program keeps writing.
//!
//! A *pass* reads the changed pages as of one view. It has succeeded if the database file was not
//! written meanwhile, or if the watcher shows that none of the pages that were read from that file
//! has changed. A page that has changed is no obstacle either if a rollback journal had its original,
//! which then replaces what was read. Otherwise the next pass reads what has changed since the first
//! one began. Those are few pages, so the second pass nearly always succeeds.
//!
//! If the watcher loses track during each pass, no pass ever succeeds. That happens if the journals
//! cannot be followed, and the pauses between commits are shorter than a scan of the file. The user
//! may then permit the lock of an ordinary SQLite reader, held until a pass has succeeded. The lock
//! only ensures progress: a pass is validated in the same way with and without it.

use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::error::FollowError;
use super::freelist::{FIRST_TRUNK_AT, leaves_from};
use super::hints::ChangeHints;
use super::page_set::PageSet;
use super::record::FileRecord;
use super::view::{FileView, PENDING_LOCK, SHARED_LOCK, normalise};
use super::watcher::FileWatcher;
use super::written::WrittenPages;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::stop::Stop;
use crate::engine::files::header::word;
use crate::engine::files::wal;
use crate::engine::files::wal_index::CHECKPOINT_BLOCKER_AT;

/// Bytes read at a time: few system calls, and still within the processor's cache.
pub(super) const CHUNK_BYTES: u32 = 256 << 10;

/// A pass polls the watcher after this many bytes, so that it keeps up with the WAL.
const POLL_BYTES: usize = 2 << 20;

/// A permitted lock is taken after this many attempts, if passes have wasted `WASTED_MAX` or the capture
/// has taken `UNLOCKED_MAX`.
const UNLOCKED_ATTEMPTS: u32 = 4;
const WASTED_MAX: Duration = Duration::from_secs(1);
const UNLOCKED_MAX: Duration = Duration::from_secs(3);

/// A capture gives up after this time, which is longer than most transactions, but only after
/// `ATTEMPTS_MIN`, because one pass over a large file can take longer.
const WAIT_MAX: Duration = Duration::from_secs(10);
const ATTEMPTS_MIN: u32 = 12;

/// The same time for a file that is missing or is not a database, as while it is being replaced.
const BROKEN_WAIT_MAX: Duration = Duration::from_secs(1);

/// The pause after an attempt that could not begin. A pass should start right after a commit.
const PAUSE: Duration = Duration::from_millis(1);

/// Receives the pages of a capture. A page may arrive several times, and only its last version is
/// valid.
pub(crate) trait PageSink {
    /// Announces a pass, which may have another size of the database than the last one.
    fn begin(&mut self, view: &FileView) -> Result<(), FollowError>;

    /// Receives consecutive pages, from `first` on.
    fn put(&mut self, first: u32, pages: &[u8], hints: &ChangeHints) -> Result<(), FollowError>;

    /// Whether this pass is worth finishing even if it has already failed.
    fn wants_whole_pass(&self) -> bool {
        false
    }
}

/// The result of a capture.
pub(crate) struct Captured {
    /// The state that the sink has received.
    pub(crate) view: FileView,
    pub(crate) record: FileRecord,
    /// The pages that commits have written since the last accepted capture, if all were followed.
    pub(crate) followed: Option<PageSet>,
    /// The time spent on reading pages, without the attempts before the lock was taken.
    pub(crate) busy: Duration,
    /// How long commits were blocked, if they were.
    pub(crate) blocked: Option<Duration>,
}

/// A reader's locks, which are released when the files are closed.
struct ReadLock {
    _database: File,
    index: Option<File>,
}

impl ReadLock {
    /// Takes SQLite's SHARED lock, without waiting. In rollback-journal mode it blocks commits. In
    /// WAL mode it only keeps the last connection from deleting the WAL.
    fn take(path: &Path) -> io::Result<Self> {
        let database = File::open(path)?;
        let pending = PENDING_LOCK..PENDING_LOCK + 1;
        os::lock_shared(&database, pending.clone())?;
        os::lock_shared(&database, SHARED_LOCK)?;
        os::unlock(&database, pending).map(|()| Self { _database: database, index: None })
    }

    /// Tries for a short time to take the lock between two transactions.
    fn wait_for(path: &Path) -> Option<Self> {
        let began = os::now();
        while os::since(began) < WASTED_MAX {
            if let Ok(lock) = Self::take(path) {
                return Some(lock);
            }
            sleep(PAUSE);
        }
        None
    }

    /// Keeps checkpoints from writing to the database file, unless one is running.
    fn block_checkpoints(&mut self, path: &Path) {
        let range = CHECKPOINT_BLOCKER_AT..CHECKPOINT_BLOCKER_AT + 1;
        let lock = |index: File| os::lock_shared(&index, range).map(|()| index);
        if self.index.is_none() {
            self.index = File::open(wal::shared_memory_of(path)).and_then(lock).ok();
        }
    }
}

impl FileWatcher {
    /// Passes all pages that may have changed since the last capture to `sink`. After an error, and
    /// if the caller discards the result, it must call [`Self::rescan`].
    pub(crate) fn capture(
        &mut self,
        sink: &mut dyn PageSink,
        may_lock: bool,
        stop: &Stop,
    ) -> Result<Captured, FollowError> {
        let (mut began, mut attempts, mut busy) = (os::now(), 0, Duration::ZERO);
        let mut lock: Option<ReadLock> = None;
        loop {
            stop.check()?;
            let view = self.await_view(&mut lock, stop)?;
            // With a rollback journal, the lock keeps the stamp from hiding a write.
            let is_frozen = lock.is_some() && view.change_counter().is_some();
            let has_wal = view.index.is_some() || view.wal.is_some();
            if view.is_settled || has_wal || is_frozen || self.sees_writes() {
                let started = os::now();
                let from_file = self.pass(&view, sink, is_frozen, stop)?;
                busy += os::since(started);
                let is_valid = match from_file {
                    None => false,
                    Some(_) if (view.is_settled || is_frozen) && view.has_same_stamp()? => true,
                    Some(from_file) => {
                        self.await_view(&mut lock, stop)?;
                        self.repair(&view, &from_file, sink)?
                    }
                };
                if is_valid {
                    let record = FileRecord::read(&view, &self.header)?;
                    let (followed, blocked) =
                        (self.followed.clone(), is_frozen.then(|| os::since(began)));
                    return Ok(Captured { view, record, followed, busy, blocked });
                }
            } else {
                sleep(PAUSE);
            }
            attempts += 1;
            if attempts >= ATTEMPTS_MIN && os::since(began) > WAIT_MAX {
                return Err(FollowError::TooBusy);
            }
            let is_starving = busy >= WASTED_MAX || os::since(began) >= UNLOCKED_MAX;
            if may_lock && lock.is_none() && attempts >= UNLOCKED_ATTEMPTS && is_starving {
                lock = ReadLock::wait_for(&view.path);
                if lock.is_some() {
                    (began, attempts, busy) = (os::now(), 0, Duration::ZERO);
                }
            }
            lock.iter_mut().for_each(|lock| lock.block_checkpoints(&view.path));
        }
    }

    /// Polls until the file is readable.
    fn await_view(
        &mut self,
        lock: &mut Option<ReadLock>,
        stop: &Stop,
    ) -> Result<FileView, FollowError> {
        let (began, mut attempts) = (os::now(), 0);
        loop {
            let error =
                match self.poll().map(|_| self.view.as_ref().expect("a poll stores its view")) {
                    // Our own lock would look like that of such a program.
                    Ok(view) if lock.is_none() && view.has_hidden_wal() => FollowError::HiddenWal,
                    Ok(view) => return Ok(view.clone()),
                    Err(error) => error,
                };
            let wait_max = match error {
                FollowError::Locked | FollowError::Changing | FollowError::HiddenWal => WAIT_MAX,
                _ => BROKEN_WAIT_MAX,
            };
            // The lock must not keep the application from rolling back a hot journal.
            lock.take_if(|_| !matches!(error, FollowError::Changing));
            attempts += 1;
            if attempts >= ATTEMPTS_MIN && os::since(began) > wait_max || stop.is_set() {
                return Err(error);
            }
            sleep(PAUSE + os::since(began) / 100);
        }
    }

    /// Reads the changed pages as of `view`, which is the last one. Returns those that came from the
    /// database file, or `None` if the pass was given up. Afterwards, `self.changed` has the pages
    /// that must be read again.
    fn pass(
        &mut self,
        view: &FileView,
        sink: &mut dyn PageSink,
        is_frozen: bool,
        stop: &Stop,
    ) -> Result<Option<PageSet>, FollowError> {
        sink.begin(view)?;
        let (changed, must_scan) =
            (self.changed.replace(WrittenPages::default()), std::mem::take(&mut self.must_scan));
        let wanted = if must_scan { None } else { changed.map(|changed| changed.pages) };
        let all = wanted.is_none().then_some(1..=view.pages).into_iter().flatten();
        let some = wanted.iter().flat_map(PageSet::iter).take_while(|page| *page <= view.pages);
        let mut pages = all.chain(some).peekable();
        let (mut from_file, mut chunk, mut unpolled) = (PageSet::default(), Vec::new(), 0);
        while let Some(first) = pages.next() {
            let mut count = 1;
            while count < CHUNK_BYTES / view.page_bytes
                && pages.next_if_eq(&(first + count)).is_some()
            {
                count += 1;
            }
            chunk.resize((count * view.page_bytes) as usize, 0);
            view.read_pages(first, &mut chunk, &mut from_file)?;
            self.deliver(view, first, &mut chunk, sink)?;
            unpolled += chunk.len();
            if unpolled >= POLL_BYTES && !is_frozen {
                unpolled = 0;
                stop.check()?;
                // The next poll makes up for one that fails.
                self.poll().ok();
                if self.changed.is_none() && !sink.wants_whole_pass() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(from_file))
    }

    /// Replaces the pages that were overwritten during a pass with their originals. Returns false if
    /// one of them has none. A poll must have succeeded since the pass.
    fn repair(
        &mut self,
        view: &FileView,
        from_file: &PageSet,
        sink: &mut dyn PageSink,
    ) -> Result<bool, FollowError> {
        let Some(later) = &mut self.changed else { return Ok(false) };
        let mut originals = std::mem::take(&mut later.originals);
        originals.retain(|_, original| original.len() == view.page_bytes as usize);
        // A leaf that was free in the view may hold anything. Its trunk has changed with it.
        let first_trunk = originals.get(&1).map_or(0, |first| word(first, FIRST_TRUNK_AT));
        let free =
            leaves_from(first_trunk, view.pages, |trunk| Ok(originals.get(&trunk).cloned()))?;
        let is_lost = |page| !originals.contains_key(&page) && !free.contains(page);
        if later.pages.iter().any(|page| from_file.contains(page) && is_lost(page)) {
            return Ok(false);
        }
        let mut read = originals.into_iter().filter(|(page, _)| from_file.contains(*page));
        read.try_for_each(|(page, mut bytes)| self.deliver(view, page, &mut bytes, sink))?;
        Ok(true)
    }

    fn deliver(
        &mut self,
        view: &FileView,
        first: u32,
        pages: &mut [u8],
        sink: &mut dyn PageSink,
    ) -> Result<(), FollowError> {
        if first == 1 {
            self.header = *pages.first_chunk().expect("a page is longer than the header");
            normalise(pages, view.pages);
        }
        sink.put(first, pages, &self.hints)
    }
}
