//! Collects the pages that another program has changed, by comparing consecutive views of its file.
//!
//! The list of the pages that differ between two views is known to be complete in three cases:
//!
//! * A program had the WAL open at both times, and has only added frames to it.
//! * A program had the WAL open, and has restarted it once. The rest of the old frames is usually
//!   not overwritten yet. All commits were seen if their number equals the growth of the counter in
//!   the WAL index.
//! * The database file has not been written, so that only the pages in the two WALs can differ.
//!
//! In any other case the watcher has lost track, and all pages count as changed. That includes each
//! commit in rollback-journal mode.

use std::io;
use std::path::{Path, PathBuf};

use super::error::FollowError;
use super::hints::ChangeHints;
use super::page_set::PageSet;
use super::view::FileView;
use super::wal_view::{NewFrames, WalView};
use crate::engine::files::header::HEADER_BYTES;
use crate::engine::state_pages::StatePages as _;

/// A poll that finds more pages records no hints, so that the next poll is not delayed.
const HINTED_PAGES_MAX: usize = 4096;

pub(crate) struct FileWatcher {
    path: PathBuf,
    pub(super) view: Option<FileView>,
    /// The pages that may have changed since the last capture. `None` means all.
    pub(super) changed: Option<PageSet>,
    pub(crate) hints: ChangeHints,
    /// The header of the page 1 that a capture has read last.
    pub(super) header: [u8; HEADER_BYTES],
}

impl FileWatcher {
    pub(crate) fn new(path: &Path) -> Self {
        let (hints, header) = (ChangeHints::default(), [0; HEADER_BYTES]);
        Self { path: path.to_owned(), view: None, changed: None, hints, header }
    }

    /// Makes the next capture read all pages.
    pub(crate) fn rescan(&mut self) {
        self.changed = None;
    }

    /// Whether the last poll has found that the file may differ from the last capture.
    pub(crate) fn has_changes(&self) -> bool {
        self.changed.as_ref().is_none_or(|changed| !changed.is_empty())
    }

    /// Takes a new view, and returns the number of pages that it has found in new frames of the
    /// WAL. After an error, the next poll continues from the previous view.
    pub(crate) fn poll(&mut self) -> Result<usize, FollowError> {
        let (new, added) = FileView::take(&self.path, self.view.as_ref())?;
        let count = added.pages.len();
        let between = self.view.as_ref().map(|old| changes_between(old, &new, added));
        match (between.transpose()?.flatten(), &mut self.changed, &self.view) {
            (Some(between), Some(changed), Some(old)) => {
                // Shrinking and growing changes the pages at the end without writing them.
                let smallest = between.smallest.unwrap_or(u32::MAX).min(old.pages).min(new.pages);
                changed.extend((smallest..old.pages.max(new.pages)).map(|page| page + 1));
                changed.extend(between.pages.iter().copied());
                if between.pages.len() <= HINTED_PAGES_MAX {
                    record_hints(&mut self.hints, [old, &new], &between.pages)?;
                }
            }
            _ => self.changed = None,
        }
        self.view = Some(new);
        Ok(count)
    }
}

/// Returns all that was written between two views, or `None` if that is unknown. `added` are the
/// frames that [`FileView::take`] has returned with `new`.
fn changes_between(
    old: &FileView,
    new: &FileView,
    mut added: NewFrames,
) -> io::Result<Option<NewFrames>> {
    if !old.is_same_file(new) {
        return Ok(None);
    }
    let is_continued = match (&old.wal, &new.wal) {
        (Some(old), Some(new)) => old.header == new.header && old.frames <= new.frames,
        _ => false,
    };
    if let Some((before, after)) = old.index.zip(new.index) {
        // The salts of a WAL that was never written are zero, so they identify nothing.
        let has_begun = old.wal.is_none() && before.salts == after.salts && after.salts != [0; 2];
        if is_continued || has_begun {
            // Without a checkpoint, SQLite does not write to the database file.
            let is_tampered =
                before.copied.is_some() && before.copied == after.copied && old.stamp != new.stamp;
            return Ok((!is_tampered).then_some(added));
        }
        // A recovery resets the counter to 0, so from there its growth proves nothing.
        if after.salts[0] == before.salts[0].wrapping_add(1) && before.commits != 0 {
            let rest = old.wal.clone().map(|mut wal| wal.extend(u32::MAX));
            let rest = rest.transpose()?.unwrap_or_default();
            if rest.commits + added.commits == after.commits.wrapping_sub(before.commits) {
                added.pages.extend(rest.pages);
                added.pages.sort_unstable();
                added.pages.dedup();
                added.smallest = added.smallest.into_iter().chain(rest.smallest).min();
                return Ok(Some(added));
            }
        }
    }
    if !old.is_settled || !old.has_same_stamp()? {
        return Ok(None);
    }
    if !is_continued {
        added.pages.extend(old.wal.iter().flat_map(WalView::written_pages));
    }
    Ok(Some(added))
}

fn record_hints(hints: &mut ChangeHints, views: [&FileView; 2], pages: &[u32]) -> io::Result<()> {
    let [mut old, mut new] = views.map(|view| vec![0; view.page_bytes as usize]);
    for page in pages {
        views[0].read(*page, &mut old)?;
        views[1].read(*page, &mut new)?;
        hints.record(*page, &old, &new);
    }
    Ok(())
}
