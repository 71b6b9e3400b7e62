//! The in-memory index of the Raft log, which maps an entry's index to its term and its position in
//! a segment file.
//!
//! The log's writer and its readers share the index behind a lock. To stay small, the index is
//! sparse: it stores where each term begins, and an *anchor* (the file position of an entry) about
//! every `ANCHOR_BYTES`, from which readers scan forward. It also caches the newest entries.
//!
//! Invariants:
//!
//! * `start.index <= last.index`.
//! * Anchors and terms are sorted by index and satisfy `start.index < index <= last.index`, except
//!   that the first of each may be older.
//! * The entries between two anchors lie in one segment, in order, with no truncated entries among
//!   them.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::segment::Segment;
use crate::replication::raft::{EntryId, EntryKind, Index, Term};

/// The distance between two anchors. A lookup scans half of it on average. At a tenth of this
/// distance, the anchors of a large log would take megabytes.
const ANCHOR_BYTES: u64 = 64 << 10;

/// The approximate memory use of an entry, excluding its body.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// A log entry with its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's type.
    pub kind: EntryKind,
    /// The payload. It is shared, so that clones of the entry do not copy it.
    pub body: Arc<[u8]>,
}

impl Entry {
    /// The body, if it is a command for the database.
    pub(crate) fn command(&self) -> Option<&[u8]> {
        (self.kind == EntryKind::Command).then_some(&self.body)
    }

    fn bytes(&self) -> usize {
        bytes_in_memory(self.body.len())
    }
}

/// The memory use of an entry with a body of this length.
pub(super) const fn bytes_in_memory(body_bytes: usize) -> usize {
    body_bytes + ENTRY_OVERHEAD_BYTES
}

/// The file position of an entry.
#[derive(Clone, Debug)]
pub(super) struct Anchor {
    pub(super) index: Index,
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u64,
}

/// Consecutive entries in one segment, from the anchor's entry up to `last`.
#[derive(Debug)]
pub(super) struct EntrySpan {
    pub(super) anchor: Anchor,
    pub(super) last: Index,
}

#[derive(Debug, Default)]
pub(super) struct LogIndex {
    /// The last compacted entry.
    pub(super) start: EntryId,
    /// The last entry; `start` if the log is empty.
    pub(super) last: EntryId,
    /// The first entry of each term.
    pub(super) terms: VecDeque<EntryId>,
    anchors: VecDeque<Anchor>,
    /// Whether the next entry needs a new anchor, because a scan from the last anchor cannot reach
    /// it.
    is_anchor_due: bool,
    /// Ordered by sequence number. The last segment is the one being written.
    pub(super) segments: VecDeque<Arc<Segment>>,
    /// A cache of the newest entries, ending at `last`.
    recent: VecDeque<Entry>,
    pub(super) recent_bytes: usize,
    /// The range of entries that a reader most recently failed to read.
    pub(super) unreadable: Option<RangeInclusive<Index>>,
}

impl LogIndex {
    /// Drops all entries and continues after `id`.
    pub(super) fn reset(&mut self, id: EntryId) {
        self.start = id;
        self.last = id;
        self.terms.clear();
        self.anchors.clear();
        self.is_anchor_due = true;
        self.recent.clear();
        self.recent_bytes = 0;
    }

    pub(super) fn add_segment(&mut self, segment: Arc<Segment>) {
        debug_assert!(
            self.segments.back().is_none_or(|last| last.sequence + 1 == segment.sequence),
            "segments are numbered without a gap"
        );
        self.segments.push_back(segment);
        self.is_anchor_due = true;
    }

    /// Adds the next entry, which is at `offset` in the last segment.
    ///
    /// # Panics
    /// If its index is not the next one, which means that the core and the log disagree.
    pub(super) fn push(&mut self, id: EntryId, offset: u64) {
        assert_eq!(id.index, self.last.index + 1, "entries are appended in order");
        if self.terms.back().is_none_or(|run| run.term != id.term) {
            self.terms.push_back(id);
        }
        let is_near = |anchor: &Anchor| offset - anchor.offset < ANCHOR_BYTES;
        if self.is_anchor_due || !self.anchors.back().is_some_and(is_near) {
            let segment = self.segments.back().expect("there is always a segment to write to");
            let segment = Arc::clone(segment);
            self.anchors.push_back(Anchor { index: id.index, segment, offset });
            self.is_anchor_due = false;
        }
        self.last = id;
    }

    /// Caches the entry that was just pushed.
    pub(super) fn keep_recent(&mut self, entry: Entry) {
        debug_assert_eq!(entry.id, self.last, "the cache ends at the last entry");
        debug_assert_eq!(self.recent.is_empty(), self.recent_bytes == 0, "cached bytes add up");
        self.recent_bytes += entry.bytes();
        self.recent.push_back(entry);
    }

    /// Evicts the oldest cached entries down to `bytes_max`. They must already be in the file.
    pub(super) fn shrink_recent(&mut self, bytes_max: usize) {
        while self.recent_bytes > bytes_max {
            let Some(entry) = self.recent.pop_front() else { break };
            self.recent_bytes -= entry.bytes();
        }
    }

    /// Drops the entries after `last`.
    pub(super) fn truncate(&mut self, last: EntryId) {
        debug_assert!(last.index <= self.last.index, "truncation adds no entry");
        while self.terms.pop_back_if(|run| run.index > last.index).is_some() {}
        while self.anchors.pop_back_if(|anchor| anchor.index > last.index).is_some() {}
        while let Some(entry) = self.recent.pop_back_if(|entry| entry.id.index > last.index) {
            self.recent_bytes -= entry.bytes();
        }
        self.is_anchor_due = true;
        self.last = last;
        // During recovery, a truncation may reach into segments that have since been removed.
        if last.index < self.start.index {
            self.start = last;
        }
    }

    /// Drops the entries up to and including `start`. Does nothing if they are already dropped.
    pub(super) fn compact(&mut self, start: EntryId) {
        if start.index <= self.start.index {
            return;
        }
        debug_assert!(start.index <= self.last.index, "compaction stays within the log");
        self.start = start;
        let first = start.index + 1;
        while self.terms.get(1).is_some_and(|run| run.index <= first) {
            self.terms.pop_front();
        }
        while self.anchors.get(1).is_some_and(|anchor| anchor.index <= first) {
            self.anchors.pop_front();
        }
        while let Some(entry) = self.recent.pop_front_if(|entry| entry.id.index < first) {
            self.recent_bytes -= entry.bytes();
        }
        if self.start.index == self.last.index {
            self.terms.clear();
            self.anchors.clear();
            self.is_anchor_due = true;
        }
    }

    /// Removes the oldest segment from the index and returns it, if it holds no live entry and is
    /// not the one being written.
    pub(super) fn take_dead_segment(&mut self) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?.sequence;
        let needed = match self.anchors.front() {
            Some(anchor) => anchor.segment.sequence,
            None => self.segments.back()?.sequence,
        };
        if oldest < needed { self.segments.pop_front() } else { None }
    }

    /// The term of an entry in the log, or of the last compacted entry.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index < self.start.index || index > self.last.index {
            return None;
        }
        let runs = self.terms.partition_point(|run| run.index <= index);
        Some(self.terms[runs - 1].term)
    }

    /// The cached entries starting at `from`; `None` if `from` is not cached.
    pub(super) fn recent_from(&self, from: Index) -> Option<impl Iterator<Item = &Entry>> {
        let first = self.recent.front()?.id.index;
        let skipped = usize::try_from(from.checked_sub(first)?).ok()?;
        (skipped < self.recent.len()).then(|| self.recent.range(skipped..))
    }

    /// The last anchor at or before the entry `index`.
    pub(super) fn anchor_of(&self, index: Index) -> Option<&Anchor> {
        let anchors = self.anchors.partition_point(|anchor| anchor.index <= index);
        self.anchors.get(anchors.checked_sub(1)?)
    }

    /// The span that contains the uncached entry `index`. It ends before the cached entries,
    /// because some of those may not be in the file yet.
    pub(super) fn span(&self, index: Index) -> Option<EntrySpan> {
        let anchors = self.anchors.partition_point(|anchor| anchor.index <= index);
        let anchor = self.anchors.get(anchors.checked_sub(1)?)?.clone();
        let last = self.anchors.get(anchors).map_or(self.last.index, |next| next.index - 1);
        let last = self.recent.front().map_or(last, |first| last.min(first.id.index - 1));
        Some(EntrySpan { anchor, last })
    }
}
