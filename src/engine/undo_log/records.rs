//! Reads the records of the undo log (the old form of each changed page), newest entry first.
//!
//! A reader works on an `UndoView`, a copy of the segment list, so that the writer can append and
//! expire segments concurrently. Damage is reported to `UndoLog::handle_read_error`, which shortens the undo
//! log so that it begins after the damage.

use std::io;
use std::sync::{Arc, OnceLock};

use super::error::UndoError;
use super::format::{PageHead, UndoPosition, UndoRecord, damaged};
use super::segment::{self, UndoSegment};
use super::segment_list::UndoLog;
use crate::common::os::fs::File;
use crate::engine::history;
use crate::replication::raft::Index;

/// The list of segments at one instant. An *address* is a byte offset into their concatenation.
pub(super) struct UndoView {
    pub(super) log: Arc<UndoLog>,
    pub(super) segments: Vec<ViewedSegment>,
}

pub(super) struct ViewedSegment {
    /// The segment as it was in the list when the view was taken.
    pub(super) listed: UndoSegment,
    /// The address of the segment's first byte.
    address: u64,
    /// Opened on first use and then kept open, so that a read can continue after the segment
    /// expires.
    file: OnceLock<File>,
}

impl ViewedSegment {
    pub(super) fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = File::open(&self.listed.path)?;
        if segment::trailer(&file, self.listed.bytes)?.0.span.end != self.listed.span.end {
            return Err(damaged("another file has taken its place"));
        }
        Ok(self.file.get_or_init(|| file))
    }
}

impl UndoView {
    pub(super) fn from_segments(log: &Arc<UndoLog>, segments: Vec<UndoSegment>) -> Arc<Self> {
        let mut end = 0;
        let view = |listed: UndoSegment| {
            end += listed.bytes;
            ViewedSegment { address: end - listed.bytes, listed, file: OnceLock::new() }
        };
        Arc::new(Self { log: Arc::clone(log), segments: segments.into_iter().map(view).collect() })
    }

    pub(super) fn segment_of(&self, entry: Index) -> Result<&ViewedSegment, UndoError> {
        let at = self.segments.partition_point(|segment| segment.listed.span.end.id.index < entry);
        let segment = self.segments.get(at).filter(|segment| segment.listed.holds(entry));
        segment.ok_or_else(|| self.log.lock().too_old())
    }

    /// Iterates over the records of the entries from `up_to` down to `after + 1`.
    pub(super) fn records(self: &Arc<Self>, after: Index, up_to: Index) -> UndoRecords {
        UndoRecords { view: Arc::clone(self), after, next: up_to, reached: None, block: Vec::new() }
    }

    /// Calls `visit` with the header and address of each page of an entry, and verifies all of
    /// them.
    pub(super) fn visit_pages(
        &self,
        record: &UndoRecord,
        visit: &mut dyn FnMut(PageHead, u64),
    ) -> Result<(), UndoError> {
        let segment = self.segment_of(record.after.id.index)?;
        let mut visit = |head, offset| visit(head, segment.address + offset);
        let visited =
            segment.file().and_then(|file| segment::visit_pages(file, record, &mut visit));
        visited
            .map_err(|error| self.log.handle_read_error(&segment.listed.path, record.after, &error))
    }

    /// Reads the bytes at an address that `visit_pages` has reported.
    pub(super) fn read(&self, address: u64, length: u64) -> Result<Vec<u8>, UndoError> {
        let segment =
            &self.segments[self.segments.partition_point(|segment| segment.address <= address) - 1];
        let (offset, UndoSegment { path, span, .. }) = (address - segment.address, &segment.listed);
        let read = segment.file().and_then(|file| segment::read(file, offset..offset + length));
        read.map_err(|error| self.log.handle_read_error(path, span.end, &error))
    }
}

/// An iterator over records, newest first. It ends after the first error.
pub(super) struct UndoRecords {
    view: Arc<UndoView>,
    /// The iteration stops before this entry.
    after: Index,
    next: Index,
    /// The state and the file offset at the start of the most recently read block.
    reached: Option<(UndoPosition, u64)>,
    /// The records of that block that have not been returned yet.
    block: Vec<UndoRecord>,
}

impl UndoRecords {
    fn read_block(&mut self) -> Result<(), UndoError> {
        let segment = self.view.segment_of(self.next)?;
        let UndoSegment { path, bytes, span } = &segment.listed;
        let (mut intact, mut end) = match self.reached {
            Some(reached) if self.next < span.end.id.index => reached,
            _ => (span.end, *bytes),
        };
        let mut read = |wanted| {
            let (trailer, mut block) = segment::block_up_to(segment.file()?, end, wanted)?;
            block.retain(|record| segment.listed.holds(record.after.id.index));
            let is_joined = wanted < intact.id.index || trailer.span.end == intact;
            match block.first() {
                Some(first) if is_joined => (intact, end) = (first.before, trailer.pages.start),
                _ => return Err(damaged("a block does not lead to the next one")),
            }
            Ok(block)
        };
        let block = read(self.next);
        if block.is_err() && self.next < intact.id.index {
            // Blocks were skipped. Read them all to locate the damage, so that everything after it
            // is kept.
            self.view
                .records(self.next - 1, intact.id.index)
                .try_for_each(|record| record.map(drop))?;
        }
        self.block =
            block.map_err(|error| self.view.log.handle_read_error(path, intact, &error))?;
        self.reached = Some((intact, end));
        Ok(())
    }
}

impl Iterator for UndoRecords {
    type Item = Result<UndoRecord, UndoError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next <= self.after {
            return None;
        }
        if self.block.is_empty()
            && let Err(error) = self.read_block()
        {
            self.next = 0;
            return Some(Err(error));
        }
        self.next -= 1;
        self.block.pop().map(Ok)
    }
}

impl UndoLog {
    pub(super) fn view(self: &Arc<Self>) -> Arc<UndoView> {
        UndoView::from_segments(self, self.lock().segments.clone())
    }

    /// Yields the statements of each entry from `last` backwards. An error explains why no older
    /// entries are available.
    pub(crate) fn changes(
        self: &Arc<Self>,
        last: Index,
    ) -> impl Iterator<Item = Result<Vec<history::LoggedStatement>, UndoError>> + use<> {
        let changes =
            move |record: UndoRecord| history::newest_first(record.after.id.index, &record.body);
        self.view().records(0, last).map(move |record| record.map(changes))
    }
}
