//! Opens each journal of a database as soon as SQLite creates it, with the help of inotify.
//!
//! A journal may exist for less than a millisecond, so a thread waits for the events. The watcher
//! reads them too, around each view, because it must know exactly which ones precede that view.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::journal_log::{JournalEvent, JournalKind, JournalLog};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::files::wal::with_suffix;

/// The types that `statfs` reports for NFS, CIFS, SMB2, 9P, FUSE and VirtualBox. There, an open
/// file may keep its name after its deletion, so that the application could not create the next one.
const REMOTE_TYPES: [u32; 6] =
    [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x0102_1997, 0x6573_5546, 0x786f_4256];

/// After this many writes in a row, as in a checkpoint, the thread sleeps for `BURST_PAUSE` instead
/// of waking for each one. The sync that follows such writes takes longer.
const BURST_WRITES: u32 = 32;
const BURST_PAUSE: Duration = Duration::from_millis(1);

pub(super) struct JournalWatch {
    shared: Arc<SharedWatch>,
    /// The thread ends when this is closed.
    _lifeline: PipeWriter,
}

struct SharedWatch {
    events: OwnedFd,
    journals: [(JournalKind, OsString, PathBuf); 2],
    log: Mutex<JournalLog>,
}

impl JournalWatch {
    /// Watches the file that is now at the canonical `path`.
    pub(super) fn start(path: &Path) -> io::Result<Self> {
        let kind = i128::from(rustix::fs::statfs(path)?.f_type) & i128::from(u32::MAX);
        if REMOTE_TYPES.map(i128::from).contains(&kind) {
            return Err(io::Error::other("it is not on a local file system"));
        }
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        inotify::add_watch(&events, os::parent_dir(path), names | WatchFlags::CLOSE_WRITE)?;
        inotify::add_watch(&events, path, WatchFlags::MODIFY)?;
        let journals = [(JournalKind::Rollback, "-journal"), (JournalKind::Wal, "-wal")];
        let journals = journals.map(|(kind, suffix)| {
            let journal = with_suffix(path, suffix);
            (kind, journal.file_name().unwrap_or_default().to_owned(), journal)
        });
        let shared = Arc::new(SharedWatch { events, journals, log: Mutex::default() });
        let ((ended, lifeline), watch) = (io::pipe()?, Arc::clone(&shared));
        os::spawn_small("journals", move || watch.run(&ended))?;
        Ok(Self { shared, _lifeline: lifeline })
    }

    /// Returns the log after applying all events so far. The caller must not hold it for long.
    pub(super) fn log(&self) -> MutexGuard<'_, JournalLog> {
        self.shared.catch_up().0
    }
}

impl SharedWatch {
    fn run(&self, ended: &PipeReader) {
        os::wake_promptly();
        let mut writes = 0;
        loop {
            let mut ready =
                [PollFd::new(&self.events, PollFlags::IN), PollFd::new(ended, PollFlags::IN)];
            let has_failed = poll(&mut ready, None).is_err_and(|error| error != Errno::INTR);
            if has_failed || !ready[1].revents().is_empty() {
                return;
            }
            writes = if self.catch_up().1 { writes + 1 } else { 0 };
            if writes > BURST_WRITES {
                std::thread::sleep(BURST_PAUSE);
            }
        }
    }

    /// Applies the events until none is left. Also returns whether they were all writes.
    fn catch_up(&self) -> (MutexGuard<'_, JournalLog>, bool) {
        let (mut log, mut buffer) = (os::lock(&self.log), [MaybeUninit::uninit(); 4096]);
        let (mut reader, mut only_writes) = (inotify::Reader::new(&self.events, &mut buffer), true);
        loop {
            let event = match reader.next() {
                Ok(event) => self.translate(&event),
                Err(Errno::INTR) => continue,
                Err(error) => {
                    if error != Errno::AGAIN {
                        log.apply(JournalEvent::Unknown);
                    }
                    return (log, only_writes);
                }
            };
            only_writes &= matches!(event, Some(JournalEvent::DatabaseWritten));
            event.into_iter().for_each(|event| log.apply(event));
        }
    }

    /// Returns `None` for an event of another file.
    fn translate(&self, event: &inotify::Event<'_>) -> Option<JournalEvent> {
        let flags = event.events();
        let Some(name) = event.file_name() else {
            let is_write = flags == ReadFlags::MODIFY;
            return Some(if is_write {
                JournalEvent::DatabaseWritten
            } else {
                JournalEvent::Unknown
            });
        };
        let mut journals = self.journals.iter();
        let (kind, _, path) = journals.find(|own| own.1.as_encoded_bytes() == name.to_bytes())?;
        Some(match flags {
            ReadFlags::CREATE => {
                let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
                let file = File::options().read(true).custom_flags(flags).open(path);
                JournalEvent::Created(*kind, file.ok())
            }
            ReadFlags::CLOSE_WRITE => JournalEvent::Closed(*kind),
            ReadFlags::DELETE => JournalEvent::Deleted(*kind),
            _ => JournalEvent::Unknown,
        })
    }
}
