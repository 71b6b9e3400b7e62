//! Opens each journal of a database as soon as SQLite creates it, with the help of `os::events`.
//!
//! The watcher catches up with the events around each view, because it must know exactly which ones
//! precede that view.

use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use super::journal_log::{JournalEvent, JournalKind, JournalLog};
use super::watcher::Waker;
use crate::common::os;
use crate::common::os::events::{
    self, EventHandler, FileEvent, ReadFlags, Subscription, WatchFlags,
};
use crate::common::os::fs::File;
use crate::engine::files::wal::with_suffix;

pub(super) struct JournalWatch {
    log: Arc<Mutex<JournalLog>>,
    _subscriptions: [Subscription; 3],
}

impl JournalWatch {
    /// Watches the file that is now at the canonical `path`. Calls `wake` at the first write to it
    /// after each view.
    pub(super) fn start(path: &Path, wake: Waker) -> io::Result<Self> {
        // On a network file system, an open file may also keep its name after its deletion, so that
        // the application could not create the next journal.
        events::check_local(path)?;
        let log = Arc::<Mutex<JournalLog>>::default();
        let watch_journal = |kind, suffix| {
            let (journal, log) = (with_suffix(path, suffix), Arc::clone(&log));
            let name = journal.file_name().map(ToOwned::to_owned);
            let handler: EventHandler = Arc::new(move |event| {
                translate(kind, &journal, event)
                    .into_iter()
                    .for_each(|it| os::lock(&log).apply(it));
            });
            let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
            let flags = names | WatchFlags::CLOSE_WRITE;
            events::subscribe(os::parent_dir(path), name.as_deref(), flags, &handler)
        };
        let written = Arc::clone(&log);
        let on_write: EventHandler = Arc::new(move |event| {
            let mut log = os::lock(&written);
            if !log.has_new_write() {
                wake();
            }
            let is_write = event.flags == ReadFlags::MODIFY;
            log.apply(if is_write { JournalEvent::DatabaseWritten } else { JournalEvent::Unknown });
        });
        let subscriptions = [
            watch_journal(JournalKind::Rollback, "-journal")?,
            watch_journal(JournalKind::Wal, "-wal")?,
            events::subscribe(path, None, WatchFlags::MODIFY, &on_write)?,
        ];
        Ok(Self { log, _subscriptions: subscriptions })
    }

    /// Returns the log after applying all events so far. The caller must not hold it for long.
    pub(super) fn log(&self) -> MutexGuard<'_, JournalLog> {
        events::catch_up();
        os::lock(&self.log)
    }
}

/// Returns `None` for an event of another file.
fn translate(kind: JournalKind, journal: &Path, event: &FileEvent<'_>) -> Option<JournalEvent> {
    if event.is_loss() {
        return Some(JournalEvent::Unknown);
    }
    (journal.file_name() == Some(event.name)).then(|| match event.flags {
        ReadFlags::CREATE => {
            let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
            let file = File::options().read(true).custom_flags(flags).open(journal);
            JournalEvent::Created(kind, file.ok())
        }
        ReadFlags::CLOSE_WRITE => JournalEvent::Closed(kind),
        ReadFlags::DELETE => JournalEvent::Deleted(kind),
        _ => JournalEvent::Unknown,
    })
}
