//! Buffers undo records (the old form of each changed page) and writes them to the undo log in
//! blocks. Runs on the writer thread.
//!
//! A *step* is the page changes of one entry. Its pages are recorded while the step is being
//! applied, when it may still fail, so they count only once `note_entry` confirms the entry. The
//! calls come in this order:
//!
//! ```text
//! begin_entries
//!     for each step:  begin_step, before_change and after_change for each page, end_step
//!     for each entry: note_entry
//! end_entries
//! ```
//!
//! No call returns an error. After an I/O error the undo log is discarded, and begins again at a
//! later entry.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use super::format::{
    self, BlockTrailer, PAGE_HEAD_BYTES, PageHead, PageRole, PagesSummary, UndoKind, UndoPosition,
    UndoSpan,
};
use super::packing;
use super::retention::UndoLimits;
use super::segment::{self, UndoSegment};
use super::segment_list::{self, OpenReads, UndoLog};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::common::util::clock_steps::ClockSteps;
use crate::engine::files::mark::AppliedState;
use crate::engine::write::changes::sums;

/// A block ends at this size. Writing a block delays the next write by about 0.1 ms.
const BLOCK_BYTES: u64 = 128 << 10;

/// The buffered pages of an unfinished block are written to its file at this size.
const BUFFER_BYTES: usize = 192 << 10;

/// On a full disk, a block waits in memory up to this size, because space may become free again.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// A block that can wait leaves this much disk space for the checkpoint record and the Raft log.
const MARGIN_BYTES: u64 = 32 << 10;

/// The writing side of the undo log. The default value records nothing.
#[derive(Default)]
pub(crate) struct UndoRecorder {
    pub(in crate::engine) log: Arc<UndoLog>,
    pub(super) limits: UndoLimits,
    /// The state after the last noted entry. `None` while nothing is recorded.
    pub(super) head: Option<UndoPosition>,
    block: OpenBlock,
    /// The old form of the page that is being changed.
    old: Vec<u8>,
    /// The body of the entry that is being applied, if that entry records a clock step.
    pub(super) clock_step: Option<Vec<u8>>,
    /// Detects steps of this node's clock, so that a wrong time expires nothing.
    clock: Option<ClockSteps>,
    /// The time of the node's start or of the last clock step, and whether it was a step.
    steady_since: Option<(Instant, bool)>,
    /// The time of the last entry before the node's start.
    witness: Option<i64>,
    /// Whether writing the last block failed, so that a persistent error is logged only once.
    has_failed: bool,
}

/// The block that is being filled. Offsets are relative to the start of the block.
#[derive(Default)]
struct OpenBlock {
    /// The span of the entries that have been noted.
    span: Option<UndoSpan>,
    /// The encoded records of the noted entries, without their pages.
    entries: Vec<u8>,
    /// The time of the entry that is being applied.
    time: i64,
    /// The buffered page records, which follow the `written` bytes that are already in the file.
    pages: Vec<u8>,
    written: u64,
    /// The end of the page records that belong to noted entries.
    noted: u64,
    /// The end of the page records that belong to finished steps.
    finished: u64,
    /// Finished steps whose entry is not noted yet, each with the page count after it.
    steps: VecDeque<(PagesSummary, u32)>,
    /// The checksum of the part of the unfinished step that is already in the file.
    sum: u32,
    file: Option<BlockFile>,
}

struct BlockFile {
    file: File,
    path: Arc<Path>,
    /// The file offset of the block, which is 0 in a new segment.
    offset: u64,
}

impl OpenBlock {
    fn buffered_before(&self, offset: u64) -> usize {
        usize::try_from(offset.saturating_sub(self.written)).expect("it lies in the buffer")
    }

    fn step_sum(&self) -> u32 {
        crc32c::crc32c_append(self.sum, &self.pages[self.buffered_before(self.finished)..])
    }

    /// Appends to the last segment if that is small and recent enough, and otherwise begins a new
    /// one.
    fn open_file(&self, log: &UndoLog) -> io::Result<BlockFile> {
        let free = os::free_bytes(&log.dir).unwrap_or(u64::MAX);
        let (list, time) = (log.lock(), self.span.map_or(self.time, |span| span.end.time));
        // Space is freed in whole segments, so a nearly full disk needs smaller segments.
        let bytes_max = list.limits.bytes_max.min(free.saturating_add(list.bytes()));
        let (path, offset) = match list.segments.last() {
            Some(last)
                if last.bytes < (UndoLimits { bytes_max, ..list.limits }).segment_bytes()
                    && list.limits.are_close(last.span.first.time, time) =>
            {
                (Arc::clone(&last.path), last.bytes)
            }
            _ => (segment::new_path(&log.dir, list.end.map_or(0, |end| end.id.index + 1)), 0),
        };
        Ok(BlockFile { file: log.create(&path)?, path, offset })
    }

    /// Returns whether to write the buffer now, or to wait for free space. A block that is too
    /// large to wait deletes the oldest segments, because losing the block would leave a gap and so
    /// lose all of them.
    fn ensure_space(&self, log: &UndoLog) -> bool {
        let buffered = self.pages.len() + self.entries.len();
        let shortfall = (buffered as u64 + MARGIN_BYTES).saturating_sub(log.free_bytes());
        if shortfall > 0 && buffered > WAITING_BYTES_MAX {
            log.free_space(shortfall);
            return true;
        }
        shortfall == 0
    }

    fn write_pages(&mut self, log: &UndoLog) -> io::Result<&BlockFile> {
        let (at, length) = (self.written, self.pages.len() as u64);
        self.sum = self.step_sum();
        let open = self.file.take().map_or_else(|| self.open_file(log), Ok)?;
        let open = self.file.insert(open);
        open.file.write_all_at(&self.pages, open.offset + at)?;
        stats::add(Stat::WrittenUndoLog, length);
        self.written += length;
        self.pages.clear();
        Ok(open)
    }

    /// Completes the block, and makes it visible to readers.
    fn write(&mut self, block_span: UndoSpan, log: &UndoLog) -> io::Result<()> {
        let (noted, entries) = (self.noted, std::mem::take(&mut self.entries));
        let BlockFile { file, path, offset } = self.write_pages(log)?;
        let mut list = log.lock();
        let older = list.segments.pop_if(|last| last.path == *path);
        if older.is_none() && *offset > 0 {
            // Another thread has removed the segment meanwhile.
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (span, pages) =
            (block_span.after(older.map(|segment| segment.span)), *offset..offset + noted);
        let tail = BlockTrailer { span, first: block_span.first.entry, pages }.encode(&entries)?;
        file.write_all_at(&tail, offset + noted)?;
        stats::add(Stat::WrittenUndoLog, tail.len() as u64);
        let bytes = offset + noted + tail.len() as u64;
        list.segments.push(UndoSegment { path: Arc::clone(path), bytes, span });
        list.end = Some(span.end);
        list.remove_surplus(OpenReads::Finish);
        let (mut entries, mut pages) = (entries, std::mem::take(&mut self.pages));
        entries.clear();
        entries.shrink_to(BUFFER_BYTES);
        pages.shrink_to(2 * BUFFER_BYTES);
        *self = Self { entries, pages, ..Self::default() };
        Ok(())
    }
}

impl UndoRecorder {
    pub(in crate::engine) const fn is_on(&self) -> bool {
        self.head.is_some()
    }

    /// Call this before applying entries with the timestamp `time`. A block expires as a whole, so
    /// the open block is ended if it is much older.
    pub(in crate::engine) fn begin_entries(&mut self, time: i64) {
        if self.block.span.is_some_and(|span| !self.limits.are_close(span.first.time, time)) {
            self.end_block();
        }
        self.block.time = time;
    }

    /// Begins a step, and discards any pages that a failed step has left.
    pub(in crate::engine) fn begin_step(&mut self) {
        let block = &mut self.block;
        block.pages.truncate(block.buffered_before(block.finished));
        block.sum = 0;
        if let Some(open) = &block.file
            && block.written > block.finished
        {
            block.written = block.finished;
            let cut = open.file.set_len(open.offset + block.written);
            self.stop_on_error(cut);
        }
    }

    /// Remembers a page just before it is changed.
    pub(in crate::engine) fn before_change(&mut self, page: &[u8]) {
        if self.is_on() {
            page.clone_into(&mut self.old);
        }
    }

    /// Records the page from `before_change`, given its new form and its checksums (`sums`).
    pub(in crate::engine) fn after_change(&mut self, number: u32, page: &[u8], sums: u64) {
        if !self.is_on() {
            return;
        }
        let mut old = std::mem::take(&mut self.old);
        if self.is_new(number) || number == 1 {
            self.put(number, PageRole::ChainOnly, sums, &[], &[]);
        } else {
            self.put(number, PageRole::Changed, sums, &old, page);
        }
        if number == 1 {
            self.replace(1, &mut old, &mut page.to_vec());
        }
        self.old = old;
    }

    /// Replaces `before_change` and `after_change` when the old form is already packed. Must not be
    /// used for page 1.
    pub(in crate::engine) fn packed_change(&mut self, number: u32, packed: &[u8], sums: u64) {
        if self.is_new(number) {
            self.put(number, PageRole::ChainOnly, sums, &[], &[]);
        } else {
            self.put_with(number, PageRole::Changed, sums, |into| into.extend_from_slice(packed));
        }
    }

    fn is_new(&self, number: u32) -> bool {
        let pages = self.block.steps.back().map(|(_, pages)| *pages);
        pages.or(self.head.map(|head| head.pages)).is_some_and(|pages| number > pages)
    }

    /// Records the old and new form of a page that is not part of the chain checksum.
    pub(super) fn replace(&mut self, number: u32, old: &mut [u8], new: &mut [u8]) {
        if number == 1 {
            format::normalize_header(old);
            format::normalize_header(new);
        }
        if old != new {
            self.put(number, PageRole::Replaced, sums(crc32c::crc32c(old), new), old, new);
        }
    }

    /// Records a page that the database loses because it shrinks.
    pub(in crate::engine) fn record_lost_page(&mut self, number: u32, old: &mut [u8]) {
        let Some(head) = self.head else { return };
        if number == 1 {
            format::normalize_header(old);
        }
        let mut zeros = std::mem::take(&mut self.old);
        zeros.clear();
        zeros.resize(old.len(), 0);
        let sums = sums(crc32c::crc32c(old), &zeros);
        self.put(number, PageRole::Lost(head.page_bytes), sums, old, &zeros);
        self.old = zeros;
    }

    fn put(&mut self, number: u32, role: PageRole, sums: u64, old: &[u8], new: &[u8]) {
        self.put_with(number, role, sums, |into| packing::pack(old, new, into));
    }

    fn put_with(
        &mut self,
        number: u32,
        role: PageRole,
        sums: u64,
        pack: impl FnOnce(&mut Vec<u8>),
    ) {
        if !self.is_on() {
            return;
        }
        let pages = &mut self.block.pages;
        let (at, packed_at) = (pages.len(), pages.len() + PAGE_HEAD_BYTES);
        pages.resize(packed_at, 0);
        pack(pages);
        let head = PageHead { number, sums, role, length: pages.len() - packed_at };
        pages[at..packed_at].copy_from_slice(&head.encode());
        if pages.len() >= BUFFER_BYTES && self.block.ensure_space(&self.log) {
            let written = self.block.write_pages(&self.log).map(drop);
            self.stop_on_error(written);
        }
    }

    /// The bytes that the unfinished step has recorded so far.
    pub(super) fn step_bytes(&self) -> u64 {
        self.block.written + self.block.pages.len() as u64 - self.block.finished
    }

    /// Ends a step. `pages` is the database's page count afterwards.
    pub(in crate::engine) fn end_step(&mut self, nonce: u64, pages: u32) {
        if self.is_on() {
            let (bytes, block) = (self.step_bytes(), &mut self.block);
            block.steps.push_back((PagesSummary { nonce, bytes, sum: block.step_sum() }, pages));
            (block.finished, block.sum) = (block.finished + bytes, 0);
        }
    }

    /// Confirms the entry that has produced the state `applied`. If `body` is given, the oldest
    /// finished step belongs to this entry.
    pub(in crate::engine) fn note_entry(&mut self, applied: &AppliedState, body: Option<&[&[u8]]>) {
        let Some(head) = self.head else { return };
        let has_changed = applied.changed == applied.applied;
        let kind = if has_changed { UndoKind::Changed } else { UndoKind::Unchanged };
        self.note(applied, kind, head.page_bytes, body);
    }

    /// Like `note_entry`, but the caller specifies the kind of entry and the page size after it.
    pub(super) fn note(
        &mut self,
        applied: &AppliedState,
        kind: UndoKind,
        page_bytes: u32,
        body: Option<&[&[u8]]>,
    ) {
        let (Some(before), block) = (self.head, &mut self.block) else { return };
        let step = if body.is_some() { block.steps.pop_front() } else { None };
        let (summary, pages) = step.unwrap_or((PagesSummary::default(), before.pages));
        let Some(after) = UndoPosition::new(applied, page_bytes, pages) else { return self.stop() };
        let clock_step = self.clock_step.as_deref();
        format::put_entry(
            &before,
            kind,
            summary,
            body.unwrap_or(clock_step.as_slice()),
            &mut block.entries,
        );
        block.noted += summary.bytes;
        let mut span = UndoSpan::for_entry(before, after);
        if clock_step.is_some() || span.has_clock_step() {
            span.earliest = i64::MIN;
        }
        block.span = Some(span.after(block.span));
        self.head = Some(after);
    }

    /// Discards the steps whose entry was never noted, and writes the block if it is due.
    pub(in crate::engine) fn end_entries(&mut self) {
        self.block.steps.clear();
        self.block.finished = self.block.noted;
        self.begin_step();
        let bytes = self.block.noted + self.block.entries.len() as u64;
        let is_large = bytes >= BLOCK_BYTES.min(self.limits.segment_bytes());
        // After an error, write every block immediately to learn whether recording works again.
        if is_large || self.block.file.is_some() || self.has_failed {
            self.end_block();
        }
    }

    /// Writes the records of all noted entries without a sync, if the disk has space. No step may
    /// be in progress.
    pub(in crate::engine) fn end_block(&mut self) {
        if let Some(span) = self.block.span {
            if !self.block.ensure_space(&self.log) {
                return;
            }
            let written = self.block.write(span, &self.log);
            self.has_failed &= written.is_err();
            let head = self.head;
            self.stop_on_error(written);
            self.continue_at(head);
        } else if let Some(BlockFile { path, offset: 0, .. }) = self.block.file.take() {
            segment_list::discard(&path, OpenReads::Finish);
        }
    }

    /// If `result` is an error, logs it and discards the undo log.
    pub(in crate::engine) fn stop_on_error(&mut self, result: io::Result<()>) {
        let Err(error) = result else { return };
        if !std::mem::replace(&mut self.has_failed, true) {
            log::warn!("the undo log in {} starts afresh: {error}", self.log.dir.display());
        }
        self.stop();
    }

    /// Deletes all records, and records nothing until `continue_at` is called. The next entry can
    /// therefore use the freed disk space.
    pub(crate) fn stop(&mut self) {
        if let Some(open) = std::mem::take(&mut self.block).file {
            segment_list::discard(&open.path, OpenReads::Fail);
        }
        self.head = None;
        self.log.lock().end_at(None);
    }

    /// Continues recording at `position`, keeping only the written records that lead there.
    pub(super) fn continue_at(&mut self, position: Option<UndoPosition>) {
        if self.head != position {
            (self.block, self.head) = (OpenBlock::default(), position);
            self.log.lock().end_at(position);
        }
    }

    /// Sets the limits, and immediately deletes the records that exceed the size limit or must be
    /// forgotten.
    pub(in crate::engine) fn set_limits(&mut self, limits: UndoLimits) {
        let is_forgotten = self.block.span.is_some_and(|span| span.first.entry <= limits.forgotten);
        if is_forgotten || !limits.is_on() {
            self.stop();
        }
        let mut list = self.log.lock();
        (self.limits, list.limits) = (limits, limits);
        list.remove_surplus(OpenReads::Fail);
    }

    /// Deletes the records that are too old. Writes nothing.
    pub(crate) fn expire(&mut self) {
        let (now, at, limits) = (os::unix_milliseconds(), os::now(), self.limits);
        let mut list = self.log.lock();
        let reading = ClockSteps::new(now, at);
        if self.clock.get_or_insert(reading).observe(reading) {
            self.steady_since = Some((at, true));
        }
        let (since, has_stepped) = *self.steady_since.get_or_insert((at, false));
        let witness = *self.witness.get_or_insert(self.head.map_or(0, |head| head.time));
        let is_old = |span: UndoSpan| {
            limits.is_expired(span.end.time, now)
                && os::since(since) >= limits.clock_trial(span.end.time, now, witness, has_stepped)
        };
        let expired = &list.segments[..limits.expired(&list.segments, now)];
        let count = expired.iter().rposition(|segment| is_old(segment.span)).map_or(0, |at| at + 1);
        list.remove_oldest(count, OpenReads::Finish);
        if list.segments.is_empty() && self.block.span.is_some_and(is_old) {
            (self.block, list.end) = (OpenBlock::default(), self.head);
        }
    }
}
