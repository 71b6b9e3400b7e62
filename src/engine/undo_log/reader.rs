//! The read interface of the undo log, which holds the old form of each changed page.
//!
//! An `UndoReader` combines a snapshot of the database at one entry with the undo records that lead
//! up to that entry. From these it provides any earlier state, the requests of each entry, and the
//! pages that differ between two states. Time travel queries, `diff` and `revert` build on it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::error::{UndoError, UndoPoint};
use super::format::{UndoKind, UndoPosition, UndoRecord};
use super::records::UndoRecords;
use super::segment_list::UndoLog;
use super::state::{HistoricalPages, UndoLogSnapshot};
use super::times::TimeSearch;
use crate::common::os;
use crate::common::util::clock_record::ClockRecord;
use crate::engine::export::snapshot::Snapshot;
use crate::engine::history;
use crate::engine::state_pages::StatePages;
use crate::replication::command::{Command, Stamp, Work, clock_step};
use crate::replication::raft::{EntryId, Index};

/// Reads historical states. It keeps a snapshot open, as does each state that it returns. Clones
/// share the snapshot.
#[derive(Clone)]
pub(crate) struct UndoReader(Arc<UndoLogSnapshot>);

/// A Raft entry as the undo log stores it, without its page changes.
#[derive(Clone, Debug)]
pub(crate) struct UndoEntry {
    pub(crate) id: EntryId,
    pub(crate) stamp: Stamp,
    pub(crate) kind: UndoKind,
    /// Whether foreign keys were enforced after the entry's requests.
    pub(crate) foreign_keys: bool,
    body: Vec<u8>,
}

impl UndoEntry {
    fn from_record(UndoRecord { after, kind, body, .. }: UndoRecord) -> Self {
        let Command { stamp, work } = Command::decode(&body).unwrap_or(Command {
            stamp: Stamp { unix_milliseconds: after.time, ..Stamp::default() },
            work: Work::Read,
        });
        let foreign_keys = matches!(work, Work::Pages(pages) if pages.foreign_keys);
        Self { id: after.id, stamp, kind, foreign_keys, body }
    }

    /// The statements of each request, as decoded by [`history::requests`].
    pub(crate) fn requests(&self) -> Vec<Vec<history::LoggedStatement>> {
        history::requests(self.id.index, &self.body)
    }
}

/// An entry with the states before and after it.
pub(crate) struct UndoStep {
    pub(crate) entry: UndoEntry,
    /// The pages that the entry may have changed, or `None` if it replaced the database file.
    pub(crate) pages: Option<Vec<u32>>,
    pub(crate) before: Arc<dyn StatePages>,
    pub(crate) after: Arc<dyn StatePages>,
}

/// Iterates over consecutive entries, newest first, because their pages are cheapest to read in
/// that order.
pub(crate) struct UndoWalk(UndoReader, UndoRecords);

impl Iterator for UndoWalk {
    type Item = Result<UndoStep, UndoError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Self(reader, records) = self;
        Some(records.next()?.and_then(|record| {
            let mut pages = BTreeSet::new();
            let pages = reader.add_pages(&record, &mut pages)?.then(|| pages.into_iter().collect());
            let (before, after) = (reader.state_at(record.before), reader.state_at(record.after));
            Ok(UndoStep { entry: UndoEntry::from_record(record), pages, before, after })
        }))
    }
}

impl UndoReader {
    /// `snapshot` must come from the state machine that writes `log`.
    pub(crate) fn new(snapshot: Snapshot, log: &Arc<UndoLog>) -> Result<Self, UndoError> {
        let newest =
            UndoPosition::new(snapshot.applied_state(), snapshot.page_bytes(), snapshot.pages());
        Ok(Self(Arc::new(UndoLogSnapshot::new(
            snapshot,
            newest.ok_or(UndoError::Off)?,
            log.view(),
        ))))
    }

    pub(crate) fn oldest(&self) -> UndoPoint {
        let start = self.0.view.segments.first().map(|segment| segment.listed.span.start.point());
        start.filter(|start| start.entry < self.newest().entry).unwrap_or(self.newest())
    }

    pub(crate) fn newest(&self) -> UndoPoint {
        self.0.newest.point()
    }

    /// Finds the state at `time` (Unix milliseconds). This is the newest state if no entry is
    /// later.
    pub(crate) fn locate(&self, time: i64) -> Result<UndoPoint, UndoError> {
        self.search(time).and_then(|(search, oldest)| search.finish(oldest))
    }

    /// The clock steps and setbacks that the undo log has recorded.
    pub(crate) fn clock_record(&self) -> Result<ClockRecord, UndoError> {
        Ok(self.search(i64::MAX)?.0.record)
    }

    /// Runs the search for `time`. Also returns the oldest state that is intact.
    fn search(&self, time: i64) -> Result<(TimeSearch, UndoPoint), UndoError> {
        let (view, newest) = (&self.0.view, self.newest());
        let mut search = TimeSearch::new(time, os::unix_milliseconds(), newest);
        let spans = view.segments.iter().rev().map(|segment| segment.listed.span);
        for span in spans
            .filter(|span| (span.earliest..span.latest).contains(&time) || span.has_clock_step())
        {
            for record in view.records(span.start.id.index, span.end.id.index.min(newest.entry)) {
                match record {
                    Ok(UndoRecord { before, after, body, .. }) => {
                        search.take(before.point(), after.point(), clock_step::in_entry(&body));
                    }
                    Err(error @ UndoError::Unavailable(_)) => return Err(error),
                    // The wanted time may still lie after the records that were lost.
                    Err(error) => return Ok((search, view.log.oldest().ok_or(error)?)),
                }
            }
        }
        Ok((search, self.oldest()))
    }

    /// The index and time of the state after `entry`.
    pub(crate) fn point(&self, entry: Index) -> Result<UndoPoint, UndoError> {
        self.position(entry).map(|position| position.point())
    }

    /// Whether a new Raft term began between the time of `state` and the next later entry.
    pub(crate) fn is_between_terms(&self, state: UndoPoint) -> bool {
        let term = |entry| self.position(entry).ok().map(|position| position.id.term);
        // An entry without a time of its own has that of the entry before it.
        let same_time = (self.oldest().entry..=state.entry)
            .rev()
            .take_while(|entry| self.point(*entry).is_ok_and(|point| point.time == state.time));
        same_time.last().and_then(term) != term(self.newest().entry.min(state.entry + 1))
    }

    /// Returns the database as it was after `entry`. All records that this needs are verified
    /// first.
    pub(crate) fn state(&self, entry: Index) -> Result<Arc<dyn StatePages>, UndoError> {
        let position = self.position(entry)?;
        self.0.reach(entry).map(|()| self.state_at(position))
    }

    pub(crate) fn entry(&self, entry: Index) -> Result<UndoEntry, UndoError> {
        self.record(entry).map(UndoEntry::from_record)
    }

    /// The pages in which the states after two entries may differ, in ascending order. Returns
    /// `None` if another file replaced the database in between.
    pub(crate) fn changed_pages(
        &self,
        after: Index,
        up_to: Index,
    ) -> Result<Option<Vec<u32>>, UndoError> {
        let mut pages = BTreeSet::new();
        for record in self.records(after.min(up_to), after.max(up_to))? {
            if !self.add_pages(&record?, &mut pages)? {
                return Ok(None);
            }
        }
        Ok(Some(pages.into_iter().collect()))
    }

    /// Iterates over the entries from `up_to` down to `after + 1`.
    pub(crate) fn walk(&self, after: Index, up_to: Index) -> Result<UndoWalk, UndoError> {
        let records = self.records(after, up_to)?;
        self.0.reach(after).map(|()| UndoWalk(self.clone(), records))
    }

    /// Adds the pages that the entry changed to `pages`. Returns false, and adds none, if the entry
    /// replaced the database file.
    fn add_pages(&self, record: &UndoRecord, pages: &mut BTreeSet<u32>) -> Result<bool, UndoError> {
        if record.kind.replaces() {
            return Ok(false);
        }
        self.0.view.visit_pages(record, &mut |head, _| pages.extend([head.number]))?;
        pages.extend((record.before.pages..record.after.pages).map(|last| last + 1));
        Ok(true)
    }

    fn state_at(&self, position: UndoPosition) -> Arc<dyn StatePages> {
        Arc::new(HistoricalPages(Arc::clone(&self.0), position))
    }

    fn position(&self, entry: Index) -> Result<UndoPosition, UndoError> {
        if entry == self.newest().entry {
            return Ok(self.0.newest);
        }
        self.record(entry.saturating_add(1)).map(|next| next.before)
    }

    fn record(&self, entry: Index) -> Result<UndoRecord, UndoError> {
        let record = self.records(entry.saturating_sub(1), entry)?.next();
        record.unwrap_or(Err(UndoError::TooOld { oldest: self.oldest() }))
    }

    fn records(&self, after: Index, up_to: Index) -> Result<UndoRecords, UndoError> {
        let (oldest, newest) = (self.oldest(), self.newest());
        if up_to > newest.entry {
            Err(UndoError::NotYet { newest })
        } else if after < oldest.entry {
            Err(UndoError::TooOld { oldest })
        } else {
            Ok(self.0.view.records(after, up_to))
        }
    }
}
