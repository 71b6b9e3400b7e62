//! Remembers that acknowledged writes may have been dropped, until `backups sync` has said so.
//!
//! A crash drops the queue too. So the empty file `queued` exists from the first queued write until
//! a sync or a stop finds nothing left to write or to report.

use std::path::{Path, PathBuf};

use crate::os::fs::{self, File};
use crate::storage::durable;

const NAME: &str = "queued";

pub(crate) struct QueueLosses {
    path: PathBuf,
    is_marked: bool,
    /// The number of the last loss, from 1.
    last: u64,
    reported: u64,
}

impl QueueLosses {
    pub(crate) fn open(directory: &Path) -> Self {
        let path = directory.join(NAME);
        let is_marked = fs::is_present(&path);
        Self { path, is_marked, last: is_marked.into(), reported: 0 }
    }

    /// Must come before a write is acknowledged. A node with a full disk still queues.
    pub(crate) fn mark(&mut self) {
        self.is_marked = self.is_marked
            || File::create(&self.path).and_then(|_| durable::sync_folder_of(&self.path)).is_ok();
    }

    pub(crate) fn note_loss(&mut self) {
        self.last += 1;
    }

    pub(crate) fn note_reported(&mut self, loss: u64) {
        self.reported = loss.clamp(self.reported, self.last);
    }

    /// Removes the file, unless a loss is still to be reported.
    pub(crate) fn note_empty(&mut self) {
        if self.unreported().is_none() && std::mem::take(&mut self.is_marked) {
            // A file that stays only causes a needless report.
            durable::remove(&self.path).ok();
        }
    }

    pub(crate) fn unreported(&self) -> Option<u64> {
        (self.last > self.reported).then_some(self.last)
    }
}
