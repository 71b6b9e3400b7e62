//! The committed frames of a WAL that another program writes, read without a lock.
//!
//! While a program has the database open, the header of the WAL index (`-shm`) tells how many
//! frames are committed. Otherwise the index is stale, or private under `locking_mode=EXCLUSIVE`,
//! and the valid frames up to the last commit count, as in SQLite's recovery (SQLite: walformat.html).
//!
//! The frames between two restarts of the WAL are a *generation*, which its salts identify. Within
//! a generation, committed frames never change. After a restart they are overwritten, but only once
//! the database file has all their pages. Each read of a frame verifies its salts and checksum.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::error::FollowError;
use super::written::WrittenPages;
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::engine::files::checksum::read_up_to;
use crate::engine::files::header::word;
use crate::engine::files::wal::{FRAME_HEADER_BYTES, Header, frame_offset};
use crate::engine::files::wal_index::SharedHeader;

/// New frames are read this many at a time.
const FRAMES_PER_READ: u32 = 16;

/// One generation of the WAL, up to a commit.
#[derive(Clone)]
pub(super) struct WalView {
    /// Without a file, all frames count as overwritten.
    pub(super) file: Option<Arc<File>>,
    pub(super) header: Header,
    pub(super) frames: u32,
    /// The size of the database after the last of those frames.
    pub(super) pages: u32,
    /// Each page in those frames, in order, with the zero-based number of its last frame.
    latest: Arc<Vec<(u32, u32)>>,
}

/// The transactions that were added to a view.
#[derive(Default)]
pub(super) struct NewFrames {
    /// The pages that were written, each once.
    pub(super) pages: Vec<u32>,
    pub(super) commits: u32,
    /// The smallest size that the database had after one of the commits.
    pub(super) smallest: Option<u32>,
}

impl NewFrames {
    pub(super) fn add_to(&self, written: &mut WrittenPages) {
        written.pages.extend(self.pages.iter().copied());
        self.smallest.into_iter().for_each(|pages| written.add_size(pages));
    }
}

impl WalView {
    /// Returns the committed frames of the WAL at `path`, or `None` if it has none. `index` is the
    /// header of an index that is in use. If `earlier` is of the same generation, only the frames
    /// after it are read and returned as new.
    pub(super) fn read(
        path: &Path,
        index: Option<SharedHeader>,
        earlier: Option<&Self>,
    ) -> Result<Option<(Self, NewFrames)>, FollowError> {
        let limit = index.map_or(u32::MAX, |index| index.frames);
        if limit == 0 {
            return Ok(None);
        }
        let file = durable::optional(path, File::open(path))?;
        let found = file.map_or(Ok(None), |file| Self::read_file(file, limit, earlier))?;
        // After a restart during the read, the frames may end before those that were checkpointed.
        if let Some((Self { file: Some(file), header, .. }, _)) = &found
            && Header::read(file)? != Some(*header)
        {
            return Err(FollowError::Changing);
        }
        let matches = |index: SharedHeader| {
            let view = found.as_ref().map(|(view, _)| view);
            view.is_some_and(|view| (view.frames, view.header.salts) == (limit, index.salts))
        };
        if index.is_none_or(matches) { Ok(found) } else { Err(FollowError::Changing) }
    }

    /// Like [`Self::read`], for an open WAL of which at most `limit` frames are committed.
    pub(super) fn read_file(
        file: File,
        limit: u32,
        earlier: Option<&Self>,
    ) -> io::Result<Option<(Self, NewFrames)>> {
        let Some(header) = Header::read(&file)? else { return Ok(None) };
        let length = file.metadata()?.len();
        let earlier = earlier.filter(|earlier| {
            earlier.header == header
                && earlier.frames <= limit
                && frame_offset(header.page_bytes, earlier.frames) <= length
        });
        let file = Some(Arc::new(file));
        let mut view = match earlier {
            Some(earlier) => Self { file, ..earlier.clone() },
            None => Self { file, header, frames: 0, pages: 0, latest: Arc::default() },
        };
        let added = view.extend(limit)?;
        Ok((view.frames > 0).then_some((view, added)))
    }

    /// Adds the following transactions, as far as they are intact and within `limit` frames.
    pub(super) fn extend(&mut self, limit: u32) -> io::Result<NewFrames> {
        let (first, mut added, mut written) = (self.frames, NewFrames::default(), Vec::new());
        // One running checksum covers all these frames, so they cannot mix a transaction that was
        // rolled back with the one that has overwritten it.
        let (mut buffer, mut sum) = (Vec::new(), self.sum_before(first)?);
        for number in first..limit {
            let position = (number - first) % FRAMES_PER_READ;
            if position == 0 {
                self.read_frames(number, FRAMES_PER_READ.min(limit - number), &mut buffer)?;
            }
            let frame = buffer.chunks_exact(self.frame_bytes()).nth(position as usize);
            sum = frame.zip(sum).and_then(|(frame, before)| self.check(frame, before));
            let Some(frame) = sum.and(frame) else { break };
            written.push((word(frame, 0), number));
            if let pages @ 1.. = word(frame, 4) {
                (self.frames, self.pages) = (number + 1, pages);
                added.commits += 1;
                added.smallest = Some(added.smallest.map_or(pages, |size| size.min(pages)));
            }
        }
        written.truncate((self.frames - first) as usize);
        if !written.is_empty() {
            keep_latest(&mut written);
            added.pages = written.iter().map(|(page, _)| *page).collect();
            written.extend_from_slice(&self.latest);
            keep_latest(&mut written);
            self.latest = Arc::new(written);
        }
        Ok(added)
    }

    fn sum_before(&self, frame: u32) -> io::Result<Option<[u32; 2]>> {
        self.file.as_ref().map_or(Ok(None), |file| self.header.sum_before(file, frame))
    }

    fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.header.page_bytes as usize
    }

    /// Replaces `buffer` with `count` frames from `first` on, or with as much as the file has.
    fn read_frames(&self, first: u32, count: u32, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.resize(count as usize * self.frame_bytes(), 0);
        let at = frame_offset(self.header.page_bytes, first);
        let read = self.file.as_ref().map_or(Ok(0), |file| read_up_to(file, at, buffer))?;
        buffer.truncate(read);
        Ok(())
    }

    /// Returns the checksum of the frame that follows the checksum `before`, unless that frame is
    /// incomplete or has been overwritten.
    fn check(&self, frame: &[u8], before: [u32; 2]) -> Option<[u32; 2]> {
        let is_whole = frame.len() == self.frame_bytes();
        let (sum, is_valid) = is_whole.then(|| self.header.check_frame(frame, before))?;
        (is_valid && word(frame, 0) != 0).then_some(sum)
    }

    /// Reads the last version of a page. Returns false if the database file must be read instead.
    pub(super) fn read_page(&self, page: u32, into: &mut [u8]) -> io::Result<bool> {
        let (Some(number), mut frame) = (self.last_frame(page), Vec::new()) else {
            return Ok(false);
        };
        let before = self.sum_before(number)?;
        self.read_frames(number, 1, &mut frame)?;
        let sum = before.and_then(|before| self.check(&frame, before));
        Ok(sum.map(|_| into.copy_from_slice(&frame[FRAME_HEADER_BYTES..])).is_some())
    }

    /// Like [`Self::read_page`], but returns the whole frame and checks only its salts.
    pub(super) fn glimpse_page(&self, page: u32, frame: &mut [u8]) -> io::Result<bool> {
        let Some((number, file)) = self.last_frame(page).zip(self.file.as_ref()) else {
            return Ok(false);
        };
        let count = read_up_to(file, frame_offset(self.header.page_bytes, number), frame)?;
        Ok(count == frame.len() && self.header.has_salts_of(frame))
    }

    fn last_frame(&self, page: u32) -> Option<u32> {
        let at = self.latest.binary_search_by_key(&page, |(page, _)| *page).ok()?;
        Some(self.latest[at].1)
    }

    pub(super) fn written_pages(&self) -> impl Iterator<Item = u32> {
        self.latest.iter().map(|(page, _)| *page)
    }
}

/// Sorts the frames by page, and keeps only the last frame of each page.
fn keep_latest(frames: &mut Vec<(u32, u32)>) {
    frames.sort_by_key(|(page, frame)| (*page, std::cmp::Reverse(*frame)));
    frames.dedup_by_key(|(page, _)| *page);
}
