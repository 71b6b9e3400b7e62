//! The list of segment files that make up the undo log, which holds the old form of changed pages
//! for time travel. Settings call the undo log the "past". All threads share the
//! list.
//!
//! Only the writer thread appends segments. Any thread may delete the oldest ones, for example
//! after it finds damage or to free disk space. The list never has a gap: each segment begins at
//! the state where the previous one ends.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::error::{UndoError, UndoPoint};
use super::format::{UndoPosition, damaged};
use super::retention::{self, UndoLimits};
use super::segment::{self, SegmentCut, UndoSegment};
use crate::common::disk::{durable, pacing};
use crate::common::os;
use crate::common::os::fs::{self, DirBuilder, File};
use crate::common::util::advice::advice;
use crate::replication::raft::Index;

/// The shared handle of the undo log. The default value is disabled.
#[derive(Debug, Default)]
pub(crate) struct UndoLog {
    pub(super) dir: PathBuf,
    list: Mutex<SegmentList>,
}

#[derive(Debug, Default)]
pub(super) struct SegmentList {
    pub(super) limits: UndoLimits,
    /// Oldest first. Each segment begins where the previous one ends.
    pub(super) segments: Vec<UndoSegment>,
    /// The state at which the next block (a group of records that is written together) begins.
    /// `None` while nothing is recorded.
    pub(super) end: Option<UndoPosition>,
    /// The records up to this entry have been sent to the device.
    written_out: Index,
}

/// What happens to running reads of a segment that is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenReads {
    Finish,
    /// The file is truncated so that reads fail, because an open file would otherwise keep its data
    /// and its disk space.
    Fail,
}

/// Deletes a segment file. A failure is only logged.
pub(super) fn discard(path: &Path, reads: OpenReads) {
    if reads == OpenReads::Fail {
        drop(File::options().write(true).truncate(true).open(path));
    }
    if let Err(error) = durable::unlink(path) {
        log::warn!("a file of the undo log stays until the next start: {error}");
    }
}

impl SegmentList {
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn start(&self) -> Option<UndoPosition> {
        self.segments.first().map(|segment| segment.span.start).or(self.end)
    }

    pub(super) fn too_old(&self) -> UndoError {
        self.start().map_or(UndoError::Off, |start| UndoError::TooOld { oldest: start.point() })
    }

    pub(super) fn remove_oldest(&mut self, count: usize, reads: OpenReads) {
        self.segments.drain(..count).for_each(|segment| discard(&segment.path, reads));
    }

    pub(super) fn remove_surplus(&mut self, reads: OpenReads) {
        self.remove_oldest(self.limits.surplus(&self.segments), reads);
    }

    /// Keeps only the records that lead to `end` without a gap.
    pub(super) fn end_at(&mut self, end: Option<UndoPosition>) {
        let mut wanted = end;
        for mut segment in std::mem::take(&mut self.segments).into_iter().rev() {
            if wanted.is_some_and(|wanted| shorten(&mut segment, wanted).is_ok()) {
                wanted = Some(segment.span.start);
                self.segments.insert(0, segment);
            } else {
                discard(&segment.path, OpenReads::Fail);
            }
        }
        (self.end, self.written_out) = (end, 0);
    }
}

/// Truncates a segment and its file at `end`. Fails if the segment does not contain that state.
fn shorten(segment: &mut UndoSegment, end: UndoPosition) -> io::Result<()> {
    let elsewhere = || damaged("it leads to another state");
    if !segment.holds(end.id.index) {
        return Err(elsewhere());
    }
    // This only opens the file for writing, because it already exists.
    let file = segment::create(&segment.path)?;
    if segment.span.end != end {
        let SegmentCut { kept, tail, span } = segment.cut(&file, end.id.index)?;
        if span.end != end {
            return Err(elsewhere());
        }
        file.write_all_at(&tail, kept)?;
        (segment.bytes, segment.span) = (kept + tail.len() as u64, span);
    }
    if file.metadata()?.len() > segment.bytes { file.set_len(segment.bytes) } else { Ok(()) }
}

impl UndoLog {
    /// Finds the records in `dir` that lead to `end`, and deletes all others.
    pub(super) fn open(dir: PathBuf, end: Option<UndoPosition>) -> Arc<Self> {
        let mut list = SegmentList::default();
        for path in fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if fs::is_file(&path)
                && path.extension().is_some_and(|extension| extension == segment::EXTENSION)
            {
                match UndoSegment::find(&path) {
                    Ok(segment) => list.segments.push(segment),
                    Err(_) => discard(&path, OpenReads::Finish),
                }
            }
        }
        list.segments.sort_by_key(|segment| segment.span.end.id.index);
        let oldest = list.start();
        list.end_at(end);
        if let (Some(oldest), Some(start)) = (oldest, list.start())
            && oldest.id.index < start.id.index
        {
            let (dir, start) = (dir.display(), start.point());
            log::warn!("the files in {dir} have a gap: the undo log begins after {start}");
        }
        Arc::new(Self { dir, list: Mutex::new(list) })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SegmentList> {
        os::lock(&self.list)
    }

    /// The entry and time of the oldest state. `None` while nothing is recorded.
    pub(crate) fn oldest(&self) -> Option<UndoPoint> {
        self.lock().start().map(|start| start.point())
    }

    /// Whether it is known that no entry up to this one has changed the database.
    pub(crate) fn is_unwritten_at(&self, entry: Index) -> bool {
        self.lock().start().is_some_and(|start| start.is_unwritten && entry <= start.id.index)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.lock().bytes()
    }

    pub(crate) fn limits(&self) -> UndoLimits {
        self.lock().limits
    }

    /// Opens or creates a segment file. Also creates the directory, because an operator may delete
    /// it at any time.
    pub(super) fn create(&self, path: &Path) -> io::Result<File> {
        segment::create(path).or_else(|_| {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            segment::create(path)
        })
    }

    pub(super) fn free_bytes(&self) -> u64 {
        os::free_bytes(self.dir.parent().unwrap_or(&self.dir)).unwrap_or(u64::MAX)
    }

    /// The size of the undo log without its newest large changes: the segments that each take a
    /// large share of the size limit, and are exempt from it (see `UndoLimits::ordinary_sizes`).
    pub(crate) fn ordinary_bytes(&self) -> u64 {
        let list = self.lock();
        list.limits.ordinary_sizes(&list.segments).iter().sum()
    }

    /// The bytes of the oldest segments that can be deleted while more than `kept` of the
    /// `ordinary_bytes` remain, without deleting a large change.
    pub(crate) fn replaceable_bytes(&self, kept: u64) -> u64 {
        let list = self.lock();
        retention::replaceable(&list.limits.ordinary_sizes(&list.segments), kept)
    }

    /// The bytes of the segments before the first large change that is younger than `age`.
    pub(crate) fn bytes_before_large(&self, age: std::time::Duration) -> u64 {
        let (list, since) = (self.lock(), os::unix_milliseconds() - os::milliseconds(age));
        let all = list.segments.iter().zip(list.limits.ordinary_sizes(&list.segments));
        all.take_while(|(segment, ordinary)| *ordinary > 0 || segment.span.end.time < since)
            .map(|(segment, _)| segment.bytes)
            .sum()
    }

    /// Returns a message for a user who is short of disk space: how to shorten the undo log, and
    /// which writes can then no longer be reverted. `None` if the undo log is too small to matter.
    pub(crate) fn shortening_advice(&self) -> Option<String> {
        let list = self.lock();
        let bytes = Some(list.bytes()).filter(|bytes| *bytes >= retention::OFFERED_BYTES_MIN)?;
        let (lost, command) = match list.limits.smaller_size(&list.segments) {
            Some((size, count)) => (
                format!("up to entry {}", list.segments[..count].last()?.span.end.id.index),
                advice!("quorlite settings set past-size-max {}", format!("{}M", size >> 20)),
            ),
            None => (
                "so far, or to undo the last restore".to_owned(),
                advice!("quorlite history --forget"),
            ),
        };
        Some(format!(
            "The undo log uses {bytes} bytes of that disk. If you will not need to revert any \
             write {lost}, run: {command}"
        ))
    }

    /// Deletes the oldest segments until at least `bytes` are freed, or none is left.
    pub(crate) fn free_space(&self, bytes: u64) {
        let mut list = self.lock();
        let sizes = list.segments.iter().map(|segment| segment.bytes);
        let count = retention::count_over_limit(sizes, list.bytes().saturating_sub(bytes));
        list.remove_oldest(count, OpenReads::Fail);
        if count > 0
            && let Some(start) = list.start()
        {
            log::info!("to free disk space, the undo log now begins after {}", start.point());
        }
    }

    /// Writes new records back to the device without syncing them. The following sync of the
    /// checkpoint record (`Mark`) then usually makes them survive a power cut.
    pub(in crate::engine) fn write_out(&self) {
        let mut list = self.lock();
        let (segments, done) = (list.segments.clone(), list.written_out);
        list.written_out = list.end.map_or(0, |end| end.id.index);
        drop(list);
        for segment in segments.iter().filter(|segment| segment.span.end.id.index > done) {
            // Errors are ignored, because a reader detects lost data by its checksums.
            drop(File::open(&segment.path).and_then(|file| pacing::write_in_chunks(&file)));
        }
    }

    /// Converts a failed read of a segment into an `UndoError`. If the cause is damage, also
    /// shortens the undo log so that it begins at `intact`, and deletes the older segment files.
    pub(super) fn handle_read_error(
        &self,
        path: &Path,
        intact: UndoPosition,
        cause: &io::Error,
    ) -> UndoError {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        let mut list = self.lock();
        let is_listed =
            |segment: &UndoSegment| *segment.path == *path && segment.holds(intact.id.index);
        let Some(at) = list.segments.iter().position(is_listed) else { return list.too_old() };
        if !matches!(cause.kind(), InvalidData | NotFound | UnexpectedEof)
            && !durable::is_bad_block(cause)
        {
            return UndoError::unavailable(durable::at(path, cause));
        }
        list.segments[at].span.start = intact;
        // If this fails, a read after the next start finds the damage again.
        drop(list.segments[at].save_start());
        let count = at + usize::from(list.segments[at].span.end == intact);
        list.remove_oldest(count, OpenReads::Finish);
        let (path, start) = (path.display(), intact.point());
        let error = UndoError::Damaged(format!("{path}: {cause}; it now begins after {start}"));
        log::warn!("{error}");
        error
    }
}
