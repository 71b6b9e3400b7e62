//! Runs a flush, which writes the pages of the write-back cache to SQLite's WAL, one slice at a
//! time.
//!
//! On a slow device the flush is *paced*. Between two slices, a background thread writes the
//! previous slice back to the device and prefetches what the next one will read, so that the writer
//! thread does not wait for the disk.

use super::pace::UNSENT_PAGES_MAX;
use super::{WriteBackGoal, WriteBackPhase};
use crate::common::disk::pacing;
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::engine::stored::StoredDatabase;
use crate::engine::write::caching::Flush;

/// The minimum number of pages in a slice of a flush. They take a quarter of a millisecond.
const FLUSHED_PAGES_MIN: usize = 32;

/// The number of pages in a slice on a slow device.
const PACED_PAGES: usize = UNSENT_PAGES_MAX / 2;

impl StoredDatabase {
    /// Writes one slice of the flush, with a budget of `pages`. Returns the next phase, or `None`
    /// if the goal is reached.
    pub(super) fn flush_slice(
        &mut self,
        mut flush: Option<Flush>,
        goal: WriteBackGoal,
        applied: &AppliedState,
        pages: usize,
    ) -> Result<Option<WriteBackPhase>, Fault> {
        let is_paced = is_paced(pages) && flush.is_some();
        let pages = if is_paced { PACED_PAGES } else { pages.max(FLUSHED_PAGES_MIN) };
        let is_done =
            flush.as_mut().map_or(Ok(true), |flush| self.base.flush_some(flush, pages))?;
        if is_done && flush.is_some() {
            self.note_commit(applied);
        }
        if is_paced {
            let flushed = flush.take_if(|_| is_done);
            return Ok(Some(self.send_in_background(flush, flushed, goal)));
        }
        if !is_done {
            return Ok(Some(WriteBackPhase::Flushing(flush, goal)));
        }
        match goal {
            WriteBackGoal::Flush => Ok(None),
            WriteBackGoal::Checkpoint => self.mark_in_background(applied, flush).map(Some),
        }
    }

    /// Writes the previous slice back to the device and prefetches for the next one, in the
    /// background. `flushed` is a completed flush, which is freed there.
    pub(super) fn send_in_background(
        &mut self,
        flush: Option<Flush>,
        flushed: Option<Flush>,
        goal: WriteBackGoal,
    ) -> WriteBackPhase {
        let stored = self.base.cache.version().stored;
        let prefetch = flush.as_ref().and_then(|flush| flush.prefetch(PACED_PAGES));
        let task = self.write_back.background.start("checkpoint", move || {
            drop(flushed);
            let time = pacing::write_in_chunks(stored.wal())?;
            if let Some(prefetch) = prefetch {
                prefetch(&stored);
            }
            Ok(time)
        });
        WriteBackPhase::Sending(task, flush, goal)
    }
}

/// Whether a slice with a budget of `pages` is paced. A flush that must finish now (`usize::MAX`)
/// is not.
pub(super) fn is_paced(pages: usize) -> bool {
    pacing::is_slow() && pages < usize::MAX
}
