//! Remembers that acknowledged writes of the write queue may have been dropped, until
//! `backups sync` has reported the loss.
//!
//! The queue acknowledges writes before they are committed, and a crash drops its content. To
//! detect that, the empty marker file `queued` exists from the first queued write until a sync or a
//! clean stop finds nothing left to write or to report. A marker that exists at startup counts as a
//! loss.

use std::path::{Path, PathBuf};

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};

const NAME: &str = "queued";

pub(crate) struct QueueLosses {
    path: PathBuf,
    has_marker: bool,
    /// The sequence number of the last loss, counted from 1; 0 if there was none.
    last: u64,
    /// The sequence number of the last loss that has been reported.
    reported: u64,
}

impl QueueLosses {
    pub(crate) fn open(directory: &Path) -> Self {
        let path = directory.join(NAME);
        let is_marked = fs::is_present(&path);
        Self { path, has_marker: is_marked, last: is_marked.into(), reported: 0 }
    }

    /// Creates the marker file. Must be called before a queued write is acknowledged. A failure is
    /// ignored, so that a node with a full disk still queues writes.
    pub(crate) fn create_marker(&mut self) {
        self.has_marker = self.has_marker
            || File::create(&self.path).and_then(|_| durable::sync_folder_of(&self.path)).is_ok();
    }

    pub(crate) fn record_loss(&mut self) {
        self.last += 1;
    }

    pub(crate) fn record_reported(&mut self, loss: u64) {
        self.reported = loss.clamp(self.reported, self.last);
    }

    /// Records that the queue is empty. Removes the marker file unless a loss is still to be
    /// reported.
    pub(crate) fn record_empty(&mut self) {
        if self.unreported().is_none() && std::mem::take(&mut self.has_marker) {
            // A leftover marker only causes a needless report.
            durable::remove(&self.path).ok();
        }
    }

    /// Returns the sequence number of the last loss, unless it has been reported.
    pub(crate) fn unreported(&self) -> Option<u64> {
        (self.last > self.reported).then_some(self.last)
    }
}
