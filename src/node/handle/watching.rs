//! Waits until a read may give another result. A thread that waits holds no connection.

use std::time::{Duration, UNIX_EPOCH};

use super::Handle;
use crate::node::requests::ReadError;

/// While it stays the same, this node knows of nothing that changes the answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    changes: u64,
    has_leader: bool,
}

impl Handle {
    /// Take it before the read, or a change during the read would be missed.
    pub(crate) fn standing(&self) -> Standing {
        Standing { changes: self.inner.board.writer.changes.count(), has_leader: self.has_leader() }
    }

    /// Waits up to `wait_max`, and returns whether `seen` is outdated. A change of the database
    /// ends the wait at once. The loss of the leader shows only at its end.
    pub(crate) fn await_change(
        &self,
        seen: Standing,
        wait_max: Duration,
    ) -> Result<bool, ReadError> {
        let board = &self.inner.board;
        board.writer.changes.wait(seen.changes, wait_max);
        if board.writer.changes.is_ended() || board.is_stopping() {
            return Err(ReadError::Stopped);
        }
        Ok(self.standing() != seen)
    }

    /// How long ago a load or a copy has replaced the database, if one has. Across a restart, only
    /// the wall clock can tell.
    pub(crate) fn replaced_ago(&self) -> Option<Duration> {
        let readers = &self.inner.readers;
        readers.replaced_at().map(crate::os::since).or_else(|| {
            let path = readers.path();
            let first = crate::db::recovery::next_name("");
            let made = path.metadata().ok().filter(|_| !path.ends_with(first))?.created().ok()?;
            Some(crate::os::wall_clock().saturating_sub(made.duration_since(UNIX_EPOCH).ok()?))
        })
    }

    /// Waits until this leader has applied the entries of those before it.
    pub(crate) fn await_own_entries(&self, wait_max: Duration) -> Result<(), ReadError> {
        self.await_leader(crate::node::Level::Weak, wait_max)
    }

    /// Ends all waits for a change, so that they do not hold up the shutdown.
    pub(crate) fn end_watches(&self) {
        self.inner.board.writer.changes.end();
    }

    /// Whether [`Self::end_watches`] was called.
    pub(crate) fn has_ended_watches(&self) -> bool {
        self.inner.board.writer.changes.is_ended()
    }
}
