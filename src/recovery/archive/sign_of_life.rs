//! Tells a backup target from time to time that its source still runs.
//!
//! An idle database uploads nothing, and so looks like a dead one from its target. The *sign of
//! life* is the small file `NAME.log/alive`. It states that the source was running at a certain
//! time, and that the target had all of its writes then. Only `quorlite verify` reads it. A restore
//! never depends on it, and it is unrelated to the `alive_at` with which timelines are ranked.
//! For a protected file, the archiver also saves the last sighting in the index with each sign.

use std::time::{Duration, Instant};

use crate::common::os;
use crate::recovery::restore::{ArchiveError, ArchiveStore};

/// The longest pause after a failure, so that a short outage does not cost a whole period.
const RETRY_MAX: Duration = Duration::from_mins(1);

/// The schedule of one writer's signs of life.
pub(crate) struct SignOfLife {
    /// `None` if the target has `alive=off`.
    every: Option<Duration>,
    /// When the last attempt ended, and the pause that follows it.
    attempted_at: Instant,
    pause: Duration,
}

impl SignOfLife {
    /// The first sign is due after one period, so a node that crashes at each start sends none.
    pub(crate) fn new(every: Option<Duration>) -> Self {
        Self { every, attempted_at: os::now(), pause: every.unwrap_or_default() }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.every.is_some() && os::since(self.attempted_at) >= self.pause
    }

    /// Stores a sign now, unless they are turned off. The target must have all writes.
    pub(super) fn send(&mut self, store: &ArchiveStore) -> Result<(), ArchiveError> {
        let Some(every) = self.every else { return Ok(()) };
        let sent = store.put_sign_of_life().inspect_err(|_| self.postpone());
        sent.map(|()| (self.attempted_at, self.pause) = (os::now(), every))
    }

    /// Like [`Self::send`], but only when a sign is due. A failure raises no alarm, because no
    /// write is waiting for the target.
    pub(crate) fn send_if_due(&mut self, store: &ArchiveStore) {
        if self.is_due()
            && let Err(error) = self.send(store)
        {
            log::debug!("cannot store a sign of life: {error}");
        }
    }

    /// Makes a sign due now.
    pub(super) fn hurry(&mut self) {
        self.pause = Duration::ZERO;
    }

    /// Skips a sign that is due, and tries again soon.
    pub(crate) fn postpone(&mut self) {
        (self.attempted_at, self.pause) =
            (os::now(), self.every.unwrap_or_default().min(RETRY_MAX));
    }
}
