//! Reads Raft log entries from any thread while the log is being written.
//!
//! Recent entries come from a cache. Older ones are read from their segment file, by scanning
//! forward from an *anchor*, a file position stored in the in-memory index. The lock on the index
//! is never held during file I/O.
//!
//! A reader may see an unsynced entry, which lets a leader send entries while it syncs them. On a
//! follower such an entry may be replaced shortly afterwards, so a sender must check its term.
//!
//! An unreadable entry is reported as an error, never as "no such entry".

use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use super::index::{Entry, EntrySpan, LogIndex, bytes_in_memory};
use super::record::{Flaw, Kind};
use super::window::SegmentWindow;
use crate::common::os;
use crate::replication::raft::{EntryId, Index, Term};

/// The read buffer size, equal to the distance between two anchors.
const WINDOW_BYTES: usize = 64 << 10;

/// A cloneable view of the log for the threads that do not own it.
#[derive(Clone, Debug)]
pub struct Reader {
    log_index: Arc<Mutex<LogIndex>>,
}

/// Why an entry could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The entry is compacted. A peer that needs it must get a snapshot.
    #[error("the log begins after entry {}", .start.index)]
    Compacted {
        /// The last compacted entry.
        start: EntryId,
    },
    /// The entry is past the log's end: it was truncated or is not appended yet.
    #[error("the log ends at entry {}", .last.index)]
    Absent {
        /// The log's last entry.
        last: EntryId,
    },
    /// The segment is corrupt.
    #[error("{path} is damaged at byte {offset}: {flaw}")]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// The kind of damage.
        flaw: Flaw,
    },
    /// The file could not be read.
    #[error("cannot read {path}: {source}")]
    Io {
        /// The segment.
        path: PathBuf,
        /// The underlying error.
        r#source: io::Error,
    },
}

impl Reader {
    pub(super) fn new(log_index: LogIndex) -> Self {
        Self { log_index: Arc::new(Mutex::new(log_index)) }
    }

    /// The entry at `index`.
    pub fn read(&self, index: Index) -> Result<Entry, ReadError> {
        let mut entries = self.entries(index, 0)?;
        entries.pop().ok_or_else(|| ReadError::Absent { last: self.last() })
    }

    /// The entries starting at `from` that fit into `bytes_max` of memory.
    ///
    /// Returns at least one entry, however large, unless `from` is past the log's end.
    pub fn entries(&self, from: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        let mut batch = EntryCollector { entries: Vec::new(), next: from, bytes_left: bytes_max };
        while !batch.is_full() {
            let span = {
                let log_index = self.lock();
                if batch.next <= log_index.start.index {
                    // The log may be compacted between two spans. Keep the entries read so far.
                    if batch.entries.is_empty() {
                        return Err(ReadError::Compacted { start: log_index.start });
                    }
                    break;
                }
                if let Some(recent) = log_index.recent_from(batch.next) {
                    batch.take_recent(recent);
                    break;
                }
                if batch.next > log_index.last.index {
                    break;
                }
                log_index.span(batch.next).expect("every live entry is behind an anchor")
            };
            batch
                .take_span(&span)
                .inspect_err(|_| self.report_unreadable(batch.next..=span.last))?;
        }
        Ok(batch.entries)
    }

    /// Returns the path of a live segment that something else has deleted or replaced, if there is
    /// one.
    pub(crate) fn deleted_segment(&self) -> Option<PathBuf> {
        let mut segments = self.lock().segments.clone();
        segments.retain(|segment| segment.file.is_gone_from(&segment.path));
        // Check the list again: compaction takes a segment off the list before it removes the file,
        // so a segment that is still listed was not removed by compaction.
        segments
            .retain(|segment| self.lock().segments.iter().any(|live| Arc::ptr_eq(live, segment)));
        segments.front().map(|segment| segment.path.clone())
    }

    /// The last compacted entry.
    pub fn start(&self) -> EntryId {
        self.lock().start
    }

    /// The last entry, synced or not; `start` when there is none.
    pub fn last(&self) -> EntryId {
        self.lock().last
    }

    /// The term of an entry in the log, or of the last compacted entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.lock().term_at(index)
    }

    /// Reports entries that cannot be read or sent, so that the thread that owns the log can
    /// discard them.
    pub(crate) fn report_unreadable(&self, entries: RangeInclusive<Index>) {
        self.lock().unreadable = Some(entries);
    }

    /// The range most recently reported as unreadable, as long as the log still holds its first
    /// entry.
    pub(crate) fn unreadable(&self) -> Option<RangeInclusive<Index>> {
        let mut log_index = self.lock();
        let held = log_index.start.index + 1..=log_index.last.index;
        log_index.unreadable.take_if(|entries| !held.contains(entries.start()));
        log_index.unreadable.clone()
    }

    /// The size of the cached entries, in bytes.
    pub fn recent_bytes(&self) -> usize {
        self.lock().recent_bytes
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LogIndex> {
        os::lock(&self.log_index)
    }
}

/// Entries being gathered, in order.
struct EntryCollector {
    entries: Vec<Entry>,
    next: Index,
    bytes_left: usize,
}

impl EntryCollector {
    const fn is_full(&self) -> bool {
        !self.entries.is_empty() && self.bytes_left == 0
    }

    /// Deducts an entry's size from the budget, and returns whether the entry fits. The first entry
    /// always fits.
    fn charge(&mut self, body_bytes: usize) -> bool {
        let bytes = bytes_in_memory(body_bytes);
        let fits = bytes <= self.bytes_left || self.entries.is_empty();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        fits
    }

    fn add(&mut self, entry: Entry) {
        debug_assert_eq!(entry.id.index, self.next, "a read returns consecutive entries");
        self.next = entry.id.index + 1;
        self.entries.push(entry);
    }

    fn take_recent<'a>(&mut self, recent: impl Iterator<Item = &'a Entry>) {
        for entry in recent {
            if !self.charge(entry.body.len()) {
                break;
            }
            self.add(entry.clone());
        }
    }

    /// Reads entries from one segment, scanning from an anchor at or before `next`.
    fn take_span(&mut self, span: &EntrySpan) -> Result<(), ReadError> {
        let segment = &span.anchor.segment;
        let io = |source| ReadError::Io { path: segment.path.clone(), source };
        let mut window = SegmentWindow::new(&segment.file, u64::MAX, WINDOW_BYTES);
        let mut offset = span.anchor.offset;
        let mut index = span.anchor.index;
        while index <= span.last && !self.is_full() {
            let damaged = |flaw| ReadError::Damaged { path: segment.path.clone(), offset, flaw };
            let header = window.header(offset, segment.salt).map_err(io)?.map_err(damaged)?;
            if let Kind::Entry(kind) = header.kind {
                if header.id.index != index {
                    return Err(damaged(Flaw::Order));
                }
                if index >= self.next {
                    if !self.charge(header.body_bytes) {
                        return Ok(());
                    }
                    let body = window.body(offset, &header).map_err(io)?.map_err(damaged)?;
                    self.add(Entry { id: header.id, kind, body });
                }
                index += 1;
            }
            offset += header.record_bytes();
        }
        Ok(())
    }
}
