//! The writer of the Raft log: buffers records, syncs them in batches and removes obsolete segment
//! files.
//!
//! One thread owns the `Log`, and other threads read through a `Reader`. The records between two
//! calls of `sync` form a batch, which costs one write and one sync. A power cut may lose any part
//! of an unsynced batch, which is safe because none of it was acknowledged. After each sync the
//! position is also written to the *watermark*, a separate file that lets recovery detect a log
//! whose end was erased. The `storage` module comment describes the format.
//!
//! Invariants: the active segment is synced up to `end`, where the next batch goes. From there to
//! `blank_end`, the file's length, it holds zeros except while a batch is being written.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::batch::{BatchError, RecordBatch};
use super::index::Entry;
use super::options::Options;
use super::reader::{ReadError, Reader};
use super::record::{ALIGNMENT, Kind, RecordContext};
use super::recovery::{self, OpenError, Recovered, ReplayedLog};
use super::segment::{self, NewSegment, Segment, ZEROS};
use super::watermark::{self, SegmentOffset, Watermark, WatermarkFile};
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::os::{self, BackgroundQueue, BackgroundTask};
use crate::common::stats::{self, Stat};
use crate::replication::raft::{EntryId, HardState, Index, Term};

/// Zero-filling writes every byte twice, so it pays off only if at least this many batches fit into
/// the zero-filled space.
const SMALL_BATCHES: u64 = 8;

/// The size of each write of zeros. Linux caches a larger write as one unit, and each small sync
/// would then have to process that whole unit.
const ZEROS_PER_WRITE: usize = 4 << 10;

/// `give_back` does not replace a segment smaller than this.
const REPLACED_BYTES_MIN: u64 = 1 << 20;

/// Why a batch could not be saved.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The disk is full. The batch is dropped, and the log is as it was after the last sync. The
    /// caller may retry when there is space.
    #[error("not enough free space to write {path}: {source}")]
    Full {
        /// The segment.
        path: PathBuf,
        /// The operating system's error.
        r#source: io::Error,
    },
    /// The state on disk is unknown, and every later write fails too. The process must exit, so
    /// that a restart rereads the log.
    #[error("cannot sync {path}: {source}")]
    SyncFailed {
        /// Path of the file.
        path: PathBuf,
        /// The operating system's error.
        r#source: io::Error,
    },
}

/// The Raft log on disk. One thread owns it; the others have a `Reader`.
#[derive(Debug)]
pub struct Log {
    dir: PathBuf,
    options: Options,
    reader: Reader,
    /// The active segment, to which batches are written.
    segment: Arc<Segment>,
    /// The offset up to which the active segment is synced, and at which the next batch goes.
    end: u64,
    /// The end of the zero-filled space after `end`, which is the file's length.
    blank_end: u64,
    /// Checksum of the last record that is synced.
    chain: u32,
    batch: RecordBatch,
    /// The latest hard state, buffered or synced.
    hard_state: HardState,
    /// Set by the first failure that leaves the disk's contents unknown.
    has_failed: bool,
    /// See `Self::was_garbled`.
    was_garbled: bool,
    /// Whether the file still has a torn write after `end`, which the next sync truncates.
    is_torn: bool,
    /// Set only for the log of a running node.
    watermark: Option<WatermarkFile>,
    /// The background removal of obsolete segments, if one is in progress.
    removing: Option<BackgroundTask<io::Result<()>>>,
    background: BackgroundQueue,
}

impl Log {
    /// Whether `dir` contains any segment, valid or not.
    pub fn is_in(dir: &Path) -> io::Result<bool> {
        Ok(fs::is_dir(dir) && !segment::list(dir)?.is_empty())
    }

    /// Opens and reads the whole log in `dir`, creating it if needed.
    ///
    /// # Errors
    /// `Damaged` and `Version` need an operator. `Io` may be temporary.
    pub fn open(dir: &Path, options: Options) -> Result<(Self, Recovered), OpenError> {
        let (mut log, recovered) = Self::new(dir, options, recovery::replay_log(dir, 0)?);
        log.sync().map_err(io::Error::other)?;
        Ok((log, recovered))
    }

    /// Opens an existing log that continues from the entry `checkpoint`. Returns `None` if there is
    /// no log, or if it starts after the checkpoint. No segment is modified before the first sync.
    pub(crate) fn open_after(
        dir: &Path,
        checkpoint: Option<Index>,
    ) -> Result<Option<(Self, Recovered)>, OpenError> {
        if !Self::is_in(dir)? {
            return Ok(None);
        }
        let replayed = recovery::replay_log(dir, checkpoint.unwrap_or(0))?;
        let fits = checkpoint.is_none_or(|index| replayed.log_index.start.index <= index);
        Ok(fits.then(|| Self::new(dir, Options::default(), replayed)))
    }

    fn new(dir: &Path, options: Options, replayed: ReplayedLog) -> (Self, Recovered) {
        let recovered = Recovered {
            hard_state: replayed.hard_state.clone(),
            start: replayed.log_index.start,
            last: replayed.log_index.last,
            memberships: replayed.memberships,
            cut: replayed.cut,
        };
        let segment = replayed.log_index.segments.back().expect("a restored log has a segment");
        let log = Self {
            dir: dir.to_owned(),
            options,
            segment: Arc::clone(segment),
            reader: Reader::new(replayed.log_index),
            end: replayed.end,
            blank_end: replayed.blank_end,
            chain: replayed.chain,
            batch: RecordBatch::default(),
            hard_state: replayed.hard_state,
            has_failed: false,
            was_garbled: replayed.is_garbled,
            is_torn: recovered.cut.is_some(),
            watermark: None,
            removing: None,
            background: BackgroundQueue::default(),
        };
        (log, recovered)
    }

    /// Whether recovery found signs that synced records may have been lost at the end of the log.
    pub(crate) const fn was_garbled(&self) -> bool {
        self.was_garbled
    }

    /// Starts maintaining the watermark file. All records must already be synced. If the disk is
    /// full, the log runs without a watermark until the next startup.
    pub(crate) fn keep_watermark(
        &mut self,
        committed: EntryId,
        changed: EntryId,
    ) -> io::Result<()> {
        let latest = Watermark { changed, committed, ..self.synced_end() };
        match WatermarkFile::create(&self.dir, latest) {
            Ok(file) => self.watermark = Some(file),
            Err(error) if os::is_no_room(&error) => {
                log::warn!("the log has no watermark until the next start: {error}");
                durable::remove(&self.dir.join(watermark::NAME))?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records in the watermark the last applied entry and the last entry that changed data, so
    /// that both are known after a crash.
    pub(crate) fn record_applied(&mut self, applied: EntryId, changed: EntryId) {
        if let Some(watermark) = &mut self.watermark {
            watermark.record_applied(applied, changed, &mut self.background);
        }
    }

    fn synced_end(&self) -> Watermark {
        let synced = SegmentOffset { sequence: self.segment.sequence, offset: self.end };
        let (term, last) = (self.hard_state.term, self.last().index);
        Watermark { synced, term, last, ..Watermark::default() }
    }

    /// Buffers the next entry. Readers see it immediately.
    ///
    /// # Panics
    /// If its index is not the one after the last, or its body exceeds `BODY_BYTES_MAX`.
    pub fn append(&mut self, entry: &Entry) {
        let offset = self.end + self.batch.bytes();
        self.batch.push_shared(
            Kind::Entry(entry.kind),
            entry.id,
            &entry.body,
            self.record_context(),
        );
        let mut log_index = self.reader.lock();
        log_index.push(entry.id, offset);
        log_index.keep_recent(entry.clone());
    }

    /// Buffers a new hard state.
    pub fn set_hard_state(&mut self, hard_state: &HardState) {
        let (id, vote) = segment::hard_state_parts(hard_state);
        self.buffer(Kind::HardState, id, vote);
        self.hard_state.clone_from(hard_state);
    }

    /// Buffers a truncation that drops entry `from` and all later ones.
    ///
    /// # Panics
    /// If `from` is already compacted. Compacted entries are committed.
    pub fn truncate_from(&mut self, from: Index) {
        if from > self.last().index {
            return;
        }
        let term = from.checked_sub(1).and_then(|index| self.term_at(index));
        let term = term.expect("only entries behind the start are ever dropped from the end");
        let last = EntryId { term, index: from - 1 };
        self.buffer(Kind::Truncate, last, &[]);
        self.reader.lock().truncate(last);
    }

    /// Writes and syncs the batch. The log stays usable after `Full`; `SyncFailed` is fatal.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.sync_by_steps(&mut || ())
    }

    /// Like [`Self::sync`], but calls `on_step` after each synced part of a large batch.
    pub fn sync_by_steps(&mut self, on_step: &mut dyn FnMut()) -> Result<(), LogError> {
        self.check()?;
        if std::mem::take(&mut self.is_torn) {
            self.cut_file()?;
        }
        if self.batch.is_empty() {
            return Ok(());
        }
        let end = self.end + self.batch.bytes();
        debug_assert!(self.end <= self.blank_end, "a batch leaves no hole in the file");
        debug_assert!(end.is_multiple_of(ALIGNMENT as u64), "records are aligned");
        match self.batch.write(&self.segment.file, self.end, on_step) {
            Ok(()) => {}
            Err(BatchError::Write(error)) => return Err(self.abandon(error)),
            Err(BatchError::Sync(error)) => return Err(self.failure(error)),
        }
        stats::add_blocks(Stat::WrittenLog, self.end, end);
        if end > self.blank_end {
            self.blank_end = end;
            self.preallocate();
        }
        self.segment.file.sync_data().map_err(|error| self.failure(error))?;
        self.end = end;
        self.chain = self.batch.chain(self.chain);
        self.batch.clear();
        let synced = self.synced_end();
        if let Some(watermark) = &mut self.watermark {
            watermark.record_batch(synced, &mut self.background);
        }
        self.reader.lock().shrink_recent(self.options.recent_bytes_max);
        if self.end >= self.options.segment_bytes {
            self.roll()?;
        }
        Ok(())
    }

    pub(crate) fn set_ahead_bytes(&mut self, ahead_bytes: u64) {
        self.options.ahead_bytes = ahead_bytes;
    }

    /// Drops the entries up to `start` and removes obsolete segments. Any error is fatal.
    ///
    /// The entries' effects must be durable elsewhere. The next sync saves the new start. A crash
    /// before then brings some entries back, which is harmless.
    ///
    /// # Panics
    /// If the log does not hold `start`.
    pub fn compact(&mut self, start: EntryId) -> Result<(), LogError> {
        self.compact_in_background(start).and_then(|()| self.finish_removing())
    }

    /// Like [`Self::compact`], but another thread removes the files, because each removal needs a
    /// sync. If the removal fails, a later call returns the error.
    pub(crate) fn compact_in_background(&mut self, start: EntryId) -> Result<(), LogError> {
        if start.index <= self.start().index {
            return Ok(());
        }
        self.check()?;
        assert_eq!(self.term_at(start.index), Some(start.term), "only what is held is compacted");
        self.buffer(Kind::Compact, start, &[]);
        self.reader.lock().compact(start);
        self.begin_removing()
    }

    /// Drops all entries, continues after the snapshot that ends at `start`, and syncs.
    ///
    /// # Errors
    /// `Full` leaves the log as it was after the last sync. `SyncFailed` is fatal.
    pub fn reset(&mut self, start: EntryId) -> Result<(), LogError> {
        self.buffer(Kind::Reset, start, &[]);
        self.reader.lock().reset(start);
        self.sync()?;
        self.roll()?;
        self.remove_dead_segments()
    }

    /// Syncs and frees the disk space of compacted entries. If all entries are compacted, it starts
    /// a new segment so that the current one can be removed too.
    pub fn give_back(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if self.start() == self.last() && self.end >= REPLACED_BYTES_MIN {
            self.roll()?;
        }
        self.remove_dead_segments()
    }

    /// Syncs and starts a new segment, so that compacting the current entries removes all their
    /// bytes. Returns false if the disk is full.
    pub(crate) fn seal(&mut self) -> Result<bool, LogError> {
        self.sync()?;
        let sequence = self.segment.sequence;
        self.roll().map(|()| self.segment.sequence > sequence)
    }

    /// A handle for other threads.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// The entry at `index`; see [`Reader::read`].
    pub fn read(&self, index: Index) -> Result<Entry, ReadError> {
        self.reader.read(index)
    }

    /// The entries starting at `from`; see [`Reader::entries`].
    pub fn entries(&self, from: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        self.reader.entries(from, bytes_max)
    }

    /// The last compacted entry.
    pub fn start(&self) -> EntryId {
        self.reader.start()
    }

    /// The last entry, buffered or synced; `start` when there is none.
    pub fn last(&self) -> EntryId {
        self.reader.last()
    }

    /// The term of an entry in the log, or of the last compacted entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.reader.term_at(index)
    }

    /// The hard state, buffered or synced.
    pub const fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// The number of bytes that the segments occupy on disk.
    pub fn bytes_on_disk(&self) -> u64 {
        self.sealed_bytes(0) + self.blank_end
    }

    /// Estimates the size of the entries after `index`. The estimate is never too low for synced
    /// entries.
    pub(crate) fn bytes_after(&self, index: Index) -> u64 {
        if index >= self.last().index {
            return 0;
        }
        let anchor = self.reader.lock().anchor_of(index + 1).cloned();
        let (sequence, offset) = anchor.map_or((0, 0), |at| (at.segment.sequence, at.offset));
        (self.sealed_bytes(sequence) + self.end).saturating_sub(offset)
    }

    /// The total size of the segments with sequence number `first` or higher, excluding the active
    /// one.
    fn sealed_bytes(&self, first: u64) -> u64 {
        let log_index = self.reader.lock();
        let numbers = first..self.segment.sequence;
        let sealed =
            log_index.segments.iter().filter(|segment| numbers.contains(&segment.sequence));
        sealed.map(|segment| segment.file.metadata().map_or(0, |meta| meta.len())).sum()
    }

    /// Fails if an earlier failure has left the disk's contents unknown.
    fn check(&mut self) -> Result<(), LogError> {
        if self.has_failed {
            return Err(self.failure(io::Error::other("a sync failed before")));
        }
        Ok(())
    }

    fn buffer(&mut self, kind: Kind, id: EntryId, body: &[u8]) {
        self.batch.push(kind, id, body, self.record_context());
    }

    fn record_context(&self) -> RecordContext {
        RecordContext {
            salt: self.segment.salt,
            synced: self.end,
            chain: self.batch.chain(self.chain),
        }
    }

    /// Zero-fills after the records, unless the batch is too large for that to pay off. Errors are
    /// ignored because the records are already written.
    fn preallocate(&mut self) {
        if self.batch.bytes() > self.options.ahead_bytes / SMALL_BATCHES {
            return;
        }
        let target = self.blank_end + self.options.ahead_bytes;
        while self.blank_end < target {
            let length = usize::try_from(target - self.blank_end).unwrap_or(usize::MAX);
            let zeros = &ZEROS[..length.min(ZEROS_PER_WRITE)];
            match self.segment.file.write_at(zeros, self.blank_end) {
                Ok(count) if count > 0 => {
                    self.blank_end += count as u64;
                    stats::add(Stat::WrittenLog, count as u64);
                }
                Ok(_) | Err(_) => break,
            }
        }
    }

    /// Rolls back a batch that did not fit on the disk. Any other error is fatal.
    ///
    /// It truncates and syncs the file, so that the batch cannot reappear. It then rereads the log
    /// as at startup, which is slow but rare.
    fn abandon(&mut self, error: io::Error) -> LogError {
        if !os::is_no_room(&error) {
            return self.failure(error);
        }
        if let Err(failure) = self.finish_removing().and_then(|()| self.cut_file()) {
            return failure;
        }
        match recovery::replay_log(&self.dir, 0) {
            Ok(replayed) => self.adopt(replayed),
            Err(error) => return self.failure(io::Error::other(error)),
        }
        LogError::Full { path: self.segment.path.clone(), source: error }
    }

    /// Truncates the file after the synced records. The sync prevents the removed bytes from
    /// reappearing after newer records.
    fn cut_file(&mut self) -> Result<(), LogError> {
        let file = &self.segment.file;
        file.set_len(self.end).and_then(|()| file.sync_all()).map_err(|error| self.failure(error))
    }

    /// Discards the batch, and replaces the state in memory with the log as it was reread from
    /// disk.
    fn adopt(&mut self, replayed: ReplayedLog) {
        let segment = replayed.log_index.segments.back().expect("a restored log has a segment");
        self.segment = Arc::clone(segment);
        self.end = replayed.end;
        self.blank_end = replayed.blank_end;
        self.chain = replayed.chain;
        self.hard_state = replayed.hard_state;
        self.batch.clear();
        *self.reader.lock() = replayed.log_index;
    }

    /// Starts a new segment. Keeps using the current one if the disk is full.
    fn roll(&mut self) -> Result<(), LogError> {
        debug_assert!(self.batch.is_empty(), "a segment is sealed only between batches");
        let opening = NewSegment {
            sequence: self.segment.sequence + 1,
            previous: self.last(),
            chain: self.chain,
            hard_state: &self.hard_state,
        };
        let (segment, length, chain) = match Segment::create(&self.dir, opening) {
            Ok(created) => created,
            Err(error) if os::is_no_room(&error) => return Ok(()),
            Err(error) => return Err(self.failure(error)),
        };
        // Free the zero-filled tail. It is harmless if a crash undoes this.
        self.segment.file.set_len(self.end).ok();
        self.segment = Arc::new(segment);
        self.end = length;
        self.blank_end = length;
        self.chain = chain;
        self.reader.lock().add_segment(Arc::clone(&self.segment));
        Ok(())
    }

    fn remove_dead_segments(&mut self) -> Result<(), LogError> {
        self.begin_removing().and_then(|()| self.finish_removing())
    }

    /// Starts removing obsolete segments in the background. They are removed oldest first, with a
    /// sync after each, because a gap in the sequence would look like data loss.
    fn begin_removing(&mut self) -> Result<(), LogError> {
        self.finish_removing()?;
        let dead: Vec<_> = std::iter::from_fn(|| self.reader.lock().take_dead_segment()).collect();
        if !dead.is_empty() {
            let remove = || dead.into_iter().try_for_each(|dead| durable::remove(&dead.path));
            self.removing = Some(self.background.start("compaction", remove));
        }
        Ok(())
    }

    /// Waits until the obsolete segments are gone.
    pub(crate) fn finish_removing(&mut self) -> Result<(), LogError> {
        self.removing
            .take()
            .map_or(Ok(()), BackgroundTask::wait)
            .map_err(|error| self.failure(error))
    }

    /// Marks the log as failed, so that every later sync fails too, and returns the error.
    fn failure(&mut self, source: io::Error) -> LogError {
        self.has_failed = true;
        LogError::SyncFailed { path: self.segment.path.clone(), source }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::common::os::fs::OpenOptions;
    use crate::replication::raft::EntryKind;

    fn log_on(device: &str) -> (tempfile::TempDir, Log) {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, _) = Log::open(dir.path(), Options::default()).unwrap();
        let file = OpenOptions::new().read(true).write(true).open(device).unwrap();
        let path = log.segment.path.clone();
        log.segment = Arc::new(Segment { sequence: 1, path, file, salt: 0 });
        let id = EntryId { term: 1, index: 1 };
        log.append(&Entry { id, kind: EntryKind::Noop, body: Arc::default() });
        (dir, log)
    }

    #[test]
    fn erased_flash_is_not_a_torn_write_even_in_a_record_with_zeros() {
        for (byte, is_garbled) in [(0, false), (u8::MAX, true)] {
            let dir = tempfile::tempdir().unwrap();
            let (mut log, _) = Log::open(dir.path(), Options::default()).unwrap();
            let (id, body) = (EntryId { term: 1, index: 1 }, [[0; 3000], [1; 3000]].concat());
            log.append(&Entry { id, kind: EntryKind::Command, body: body.into() });
            log.sync().unwrap();
            log.segment.file.write_all_at(&[byte; 4096], 4096).unwrap();
            let (log, _) = Log::open(dir.path(), Options::default()).unwrap();
            assert_eq!((log.last().index, log.was_garbled()), (0, is_garbled));
        }
    }

    #[test]
    fn a_failed_sync_is_fatal() {
        // `/dev/null` accepts every write and cannot be synced.
        let (dir, mut log) = log_on("/dev/null");
        assert!(matches!(log.sync(), Err(LogError::SyncFailed { .. })));
        log.segment = {
            let (_, path) = segment::list(dir.path()).unwrap().remove(0);
            let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
            Arc::new(Segment { sequence: 1, path, file, salt: 0 })
        };
        assert!(matches!(log.sync(), Err(LogError::SyncFailed { .. })));
        assert!(matches!(log.reset(EntryId::default()), Err(LogError::SyncFailed { .. })));
    }

    #[test]
    fn a_full_device_that_cannot_be_truncated_is_fatal() {
        let (_dir, mut log) = log_on("/dev/full");
        assert!(matches!(log.sync(), Err(LogError::SyncFailed { .. })));
    }
}
