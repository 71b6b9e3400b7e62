//! Shrinks the WAL and the log of a node that has become idle.
//!
//! A busy node reuses both files. An idle node leaves small ones alone, to spare flash memory.

use std::time::{Duration, Instant};

use super::Writer;
use crate::os;
use crate::raft::Index;

/// The least time without entries after which a node is idle. A shorter pause is part of a burst.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The size that the WAL and the log may each keep. It is the default of `-raft-snap-wal-size`.
pub(super) const SMALL_BYTES: u64 = 4 << 20;

pub(super) struct Idle {
    pause: Duration,
    /// The applied index at `since`.
    applied: Index,
    since: Instant,
}

impl Idle {
    /// `interval` is how often checkpoints are considered.
    pub(super) fn new(interval: Duration) -> Self {
        Self { pause: interval.max(PAUSE_MIN), applied: 0, since: os::now() }
    }
}

impl Writer {
    /// Gives back disk space after each pause, because readers and members release it over time.
    pub(super) fn shrink_if_idle(&mut self) {
        let applied = self.machine.applied().index;
        if applied != self.idle.applied {
            (self.idle.applied, self.idle.since) = (applied, os::now());
        }
        if os::since(self.idle.since) < self.idle.pause {
            return;
        }
        self.idle.since = os::now();
        let log_bytes = self.saver().bytes();
        let is_large = log_bytes.max(self.machine.wal_file_bytes()) > SMALL_BYTES;
        // A backup keeps the WAL in use, and each attempt would read all of it.
        if !is_large || self.machine.pins().status().pinned > 0 {
            return;
        }
        let trailing = self.tail_when_idle();
        if let Err(fault) = self.make_room(trailing, Duration::ZERO) {
            log::warn!("cannot shrink the WAL and the log: {fault}; trying again");
        }
    }
}
