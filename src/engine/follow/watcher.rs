//! Collects the pages that another program has changed, by comparing consecutive views of its file.
//!
//! The list of the pages that differ between two views is known to be complete in four cases:
//!
//! * The WAL has only gained frames.
//! * A program had the WAL index open, and has restarted the WAL once. The rest of the old frames is
//!   usually not overwritten yet. All commits were seen if their number equals the growth of the
//!   counter in the index.
//! * The journals that were created and deleted meanwhile were all caught (`journal_log`).
//! * The database file has not been written, so that only the pages in the two WALs can differ.
//!
//! In any other case the watcher has lost track, and all pages count as changed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::FollowError;
use super::hints::ChangeHints;
use super::journal_log::Interval;
use super::journal_watch::JournalWatch;
use super::page_set::PageSet;
use super::view::{FileView, normalise};
use super::wal_view::{NewFrames, WalView};
use super::written::WrittenPages;
use crate::engine::files::header::HEADER_BYTES;
use crate::engine::files::wal::FRAME_HEADER_BYTES;

/// A poll that finds more pages records no hints, so that the next poll is not delayed.
const HINTED_PAGES_MAX: usize = 4096;

/// Called, on another thread, when the file should be polled soon.
pub(crate) type Waker = Arc<dyn Fn() + Send + Sync>;

pub(crate) struct FileWatcher {
    pub(super) path: PathBuf,
    pub(super) wake: Waker,
    pub(super) view: Option<FileView>,
    /// `None` if the journals of the view's file cannot be watched.
    journals: Option<JournalWatch>,
    /// What was written since the last pass began. `None` if the watcher has lost track.
    pub(super) changed: Option<WrittenPages>,
    /// The same since the state of [`Self::accept_capture`].
    pub(super) followed: Option<PageSet>,
    /// Whether the next pass must read all pages anyway.
    pub(super) must_scan: bool,
    pub(crate) hints: ChangeHints,
    /// The header of the page 1 that a capture has read last.
    pub(super) header: [u8; HEADER_BYTES],
}

impl FileWatcher {
    pub(crate) fn new(path: &Path, wake: Waker) -> Self {
        Self {
            path: path.to_owned(),
            wake,
            view: None,
            journals: None,
            changed: None,
            followed: None,
            must_scan: true,
            hints: ChangeHints::default(),
            header: [0; HEADER_BYTES],
        }
    }

    /// Makes the next capture read all pages.
    pub(crate) fn rescan(&mut self) {
        self.must_scan = true;
    }

    /// Declares that the last capture has been recorded. No poll may have come in between.
    pub(crate) fn accept_capture(&mut self) {
        self.followed = self.changed.as_ref().map(|changed| changed.pages.clone());
    }

    /// Whether the last poll has found that the file may differ from the last capture.
    pub(crate) fn has_changes(&self) -> bool {
        self.must_scan || self.changed.as_ref().is_none_or(|changed| !changed.pages.is_empty())
    }

    /// Whether a checkpoint wakes the caller, who otherwise must poll often enough to notice it.
    pub(crate) fn is_watched(&self) -> bool {
        self.journals.is_some()
    }

    /// Whether the database file has been written since the last poll, as far as events show that.
    pub(crate) fn has_new_write(&self) -> bool {
        self.journals.as_ref().is_some_and(|journals| journals.log().has_new_write())
    }

    /// Closes the file and its WAL until the next poll.
    pub(crate) fn close_files(&mut self) {
        self.view.iter_mut().for_each(FileView::close);
        self.journals.iter().for_each(|journals| journals.log().close_lasting_wal());
    }

    /// Whether the kernel reports the writes to the file, so that its timestamps need not show them.
    pub(super) fn sees_writes(&self) -> bool {
        self.journals.as_ref().is_some_and(|journals| journals.log().is_proven)
    }

    /// Takes a new view, and returns the number of pages that it has found in new frames of the
    /// WAL. After an error, the next poll continues from the previous view.
    pub(crate) fn poll(&mut self) -> Result<usize, FollowError> {
        let mark = self.journals.as_ref().map_or(0, |journals| journals.log().activity);
        let (new, mut added) = FileView::take(&self.path, self.view.as_ref())?;
        let count = added.pages.len();
        let Some(old) = self.view.as_mut().filter(|old| old.is_same_file(&new)) else {
            return self.begin_file(new).map(|()| count);
        };
        let old = old.reopen(&new);
        let is_in_wal = follow_wal(old, &new, &mut added)?;
        let mut interval = None;
        if let Some(journals) = &self.journals {
            let mut log = journals.log();
            if !is_in_wal && (log.activity != mark || log.is_closing_wal()) {
                return Err(FollowError::Changing);
            }
            interval = log.end_interval(mark);
        }
        let written = if is_in_wal {
            Some(WrittenPages::default())
        } else {
            follow_file(old, &new, interval)?
        };
        if let Some(mut written) = written {
            added.add_to(&mut written);
            let smallest = written.smallest.unwrap_or(u32::MAX).min(old.pages).min(new.pages);
            written.pages.extend((smallest..old.pages.max(new.pages)).map(|page| page + 1));
            self.changed.take_if(|_| is_in_wal && is_written_without_checkpoint(old, &new));
            if let Some(changed) = &mut self.changed {
                record_hints(&mut self.hints, [old, &new], &added.pages, &written)?;
                changed.append(&written);
            }
            self.followed.iter_mut().for_each(|followed| followed.add_all(&written.pages));
        } else {
            (self.changed, self.followed) = (None, None);
        }
        self.view = Some(new);
        Ok(count)
    }

    /// Begins to follow a file that the watcher has not seen before.
    fn begin_file(&mut self, view: FileView) -> Result<(), FollowError> {
        if self.view.as_ref().is_some_and(|old| view.has_wal_of_replaced(old)) {
            return Err(FollowError::ForeignWal);
        }
        let journals =
            JournalWatch::start(&view.path, Arc::clone(&self.wake)).inspect_err(|error| {
                let path = view.path.display();
                log::info!(
                    "the journals of {path} are not followed, so changes need scans: {error}"
                );
            });
        (self.journals, self.view) = (journals.ok(), Some(view));
        (self.changed, self.followed) = (None, None);
        // The events begin only now, so a pass must use a later view.
        self.poll().map(drop)
    }
}

/// Returns whether the frames of the WAL show all commits between two views of a file. `added` are
/// the frames that [`FileView::take`] has returned with `new`, and are completed here.
fn follow_wal(old: &FileView, new: &FileView, added: &mut NewFrames) -> io::Result<bool> {
    let Some((before, after)) = old.index.zip(new.index) else {
        // Only a checkpoint writes to the database file, and it usually follows a commit.
        return Ok(new.continues_wal_of(old) && (added.commits > 0 || old.stamp == new.stamp));
    };
    // The salts of a WAL that was never written are zero, so they identify nothing.
    let has_begun = old.wal.is_none() && before.salts == after.salts && after.salts != [0; 2];
    if new.continues_wal_of(old) || has_begun {
        return Ok(true);
    }
    // A recovery resets the counter to 0, so from there its growth proves nothing.
    if after.salts[0] != before.salts[0].wrapping_add(1) || before.commits == 0 {
        return Ok(false);
    }
    let rest = old.wal.clone().map(|mut wal| wal.extend(u32::MAX));
    let rest = rest.transpose()?.unwrap_or_default();
    if rest.commits + added.commits != after.commits.wrapping_sub(before.commits) {
        return Ok(false);
    }
    added.pages.extend(rest.pages);
    added.pages.sort_unstable();
    added.pages.dedup();
    added.smallest = added.smallest.into_iter().chain(rest.smallest).min();
    Ok(true)
}

/// Whether something other than SQLite has written to the file. The commits are still all known, so
/// a scan shows which pages it has changed.
fn is_written_without_checkpoint(old: &FileView, new: &FileView) -> bool {
    let is_idle = old.index.zip(new.index).is_some_and(|(before, after)| {
        before.salts == after.salts && before.copied.is_some() && before.copied == after.copied
    });
    is_idle && old.stamp != new.stamp
}

/// Returns what was written between two views of a file, apart from the new frames of its WAL, or
/// `None` if that is unknown.
fn follow_file(
    old: &FileView,
    new: &FileView,
    interval: Option<Interval>,
) -> io::Result<Option<WrittenPages>> {
    // Whoever removes a WAL may have removed commits.
    let has_lost_wal = old.wal.is_some() && new.wal.is_none() && new.index.is_none();
    let mut written = match interval.and_then(|interval| interval.explain(old, new)) {
        Some(written) => written,
        None if old.is_settled && !has_lost_wal && old.has_same_stamp()? => WrittenPages::default(),
        None => return Ok(None),
    };
    if !new.continues_wal_of(old) {
        written.pages.extend(old.wal.iter().flat_map(WalView::written_pages));
    }
    Ok(Some(written))
}

/// Compares the old and the new version of the pages in new `frames` and in rollback journals.
fn record_hints(
    hints: &mut ChangeHints,
    views: [&FileView; 2],
    frames: &[u32],
    written: &WrittenPages,
) -> io::Result<()> {
    let [mut old, mut new] =
        views.map(|view| vec![0; FRAME_HEADER_BYTES + view.page_bytes as usize]);
    for page in frames.iter().filter(|_| frames.len() <= HINTED_PAGES_MAX) {
        hints.record(*page, views[0].glimpse(*page, &mut old)?, views[1].glimpse(*page, &mut new)?);
    }
    let old = &mut old[FRAME_HEADER_BYTES..];
    for (page, original) in &written.originals {
        if original.len() == old.len() {
            old.copy_from_slice(original);
            if *page == 1 {
                normalise(old, views[0].pages);
            }
            hints.record(*page, old, views[1].glimpse(*page, &mut new)?);
        }
    }
    Ok(())
}
