//! Lets an idle file go unpolled, until the kernel reports that it may have changed.

use std::io;
use std::sync::{Arc, OnceLock};

use super::watcher::FileWatcher;
use crate::common::os;
use crate::common::os::events::{self, EventHandler, Subscription, WatchFlags};
use crate::engine::files::{wal, wal_index};

/// A period in which the file is known to keep the state of its last capture.
pub(crate) struct Rest {
    /// A time before the first event, once there has been one.
    ended: Arc<OnceLock<i64>>,
    _subscriptions: Vec<Subscription>,
}

impl Rest {
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// The last time at which the file is known to have had that state, in milliseconds since 1970.
    pub(crate) fn unchanged_until(&self) -> i64 {
        let now = os::unix_milliseconds();
        events::catch_up();
        self.ended.get().copied().unwrap_or(now)
    }
}

impl FileWatcher {
    /// Begins a rest, whose end wakes the caller. Returns `None` if the file has changed since the
    /// last capture, or could change without an event.
    pub(crate) fn rest(&mut self) -> Option<Rest> {
        let path = &self.view.as_ref().filter(|_| self.is_watched())?.path;
        // A link can be redirected without an event of the file or of its directories.
        if *path != std::path::absolute(&self.path).ok()? {
            return None;
        }
        let (ended, wake) = (Arc::new(OnceLock::new()), Arc::clone(&self.wake));
        let end = Arc::clone(&ended);
        let handler: EventHandler = Arc::new(move |event| {
            if end.set(event.not_before).is_ok() {
                wake();
            }
        });
        let itself = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF;
        let mut all = vec![events::subscribe(path, None, itself, &handler).ok()?];
        for journal in ["-wal", "-journal"].map(|suffix| wal::with_suffix(path, suffix)) {
            let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
            let (dir, name) = (os::parent_dir(path), journal.file_name());
            all.push(events::subscribe(dir, name, names | WatchFlags::MOVE_SELF, &handler).ok()?);
            match events::subscribe(&journal, None, WatchFlags::MODIFY, &handler) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                subscribed => all.push(subscribed.ok()?),
            }
        }
        for dir in path.ancestors().skip(2).filter(|dir| dir.parent().is_some()) {
            // A directory that this user cannot list is not one that its application moves.
            all.extend(events::subscribe(dir, path.file_name(), WatchFlags::MOVE_SELF, &handler));
        }
        // A commit ends with a change of the WAL index, which is mapped and so causes no event.
        let is_idle = !wal_index::is_being_written(path) && self.poll().is_ok();
        (is_idle && !self.has_changes()).then_some(Rest { ended, _subscriptions: all })
    }
}
