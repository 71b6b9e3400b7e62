//! Finds the entry in the undo log whose state the database had at a given wall-clock time.
//!
//! The clock may have been set back or forward, so a time can occur more than once. This module
//! collects every entry at which the timestamps cross the wanted time, and `util::clock_record`
//! chooses among them.

use super::error::{UndoError, UndoPoint, format_time};
use crate::common::util::clock_record::{
    ClockRecord, ClockStep, DatedEntry, TimeCrossing, WantedTime,
};

/// A search that is fed entries from the newest backwards. The caller may skip an entry whose
/// states before and after both lie on the same side of the time, unless the clock stepped there.
pub(super) struct TimeSearch {
    /// The wanted time, in Unix milliseconds.
    time: i64,
    now: i64,
    /// The clock steps and setbacks seen so far.
    pub(super) record: ClockRecord,
    /// Newest first.
    crossings: Vec<TimeCrossing>,
}

const fn dated(UndoPoint { entry, time }: UndoPoint) -> DatedEntry {
    DatedEntry { entry, time }
}

impl TimeSearch {
    pub(super) fn new(time: i64, now: i64, newest: UndoPoint) -> Self {
        let end = TimeCrossing { last: Some(dated(newest)), next: None };
        let crossings = Vec::from_iter((newest.time <= time).then_some(end));
        Self { time, now, record: ClockRecord::default(), crossings }
    }

    /// Feeds in one entry: the states before and after it, and the clock step that it records, if
    /// any.
    pub(super) fn take(&mut self, before: UndoPoint, after: UndoPoint, step: Option<ClockStep>) {
        self.record.record(before.time, dated(after), step);
        if (before.time..after.time).contains(&self.time) {
            let (last, next) = (Some(dated(before)), Some(dated(after)));
            self.crossings.push(TimeCrossing { last, next });
        }
    }

    pub(super) fn finish(mut self, oldest: UndoPoint) -> Result<UndoPoint, UndoError> {
        if self.time < oldest.time || self.crossings.is_empty() {
            self.crossings.push(TimeCrossing { last: None, next: Some(dated(oldest)) });
        }
        self.crossings.reverse();
        let wanted = WantedTime { record: &self.record, time: self.time, now: self.now };
        match wanted.choose(&self.crossings).map(|crossing| crossing.last) {
            Ok(Some(DatedEntry { entry, time })) => Ok(UndoPoint { entry, time }),
            Err(error) if !wanted.is_before_corrected(dated(oldest)) => {
                Err(UndoError::UnclearTime(error.describe(oldest.entry, format_time)))
            }
            Ok(None) | Err(_) => Err(UndoError::TooOld { oldest }),
        }
    }
}
