//! Resolves a requested point in time (`Moment`) to an entry of an archive.
//!
//! A search starts at the last backup before that point and walks the log forward. If the leader's
//! clock has stepped back (a *setback*), a time may occur more than once, so each stretch between
//! setbacks is searched separately.

use std::ops::Range;

use super::reader::{Archive, point_of};
use super::store::ArchiveError;
use crate::common::os;
use crate::common::util::clock_record::{ClockStep, DatedEntry, TimeCrossing, WantedTime};
use crate::recovery::restore::choosing::moment::{Moment, Point, local_time};
use crate::recovery::restore::format::log_file::time_of;

fn wanted(archive: &Archive, time: i64) -> WantedTime<'_> {
    WantedTime { record: &archive.index.clock, time, now: os::unix_milliseconds() }
}

pub(super) fn choose(
    archive: &Archive,
    time: i64,
    all: &[TimeCrossing],
) -> Result<TimeCrossing, ArchiveError> {
    let chosen = wanted(archive, time).choose(all);
    chosen.map_err(|error| ArchiveError::Usage(error.describe(archive.first().entry, local_time)))
}

/// Returns the positions in the log at which the entries' times pass `time`. There is one
/// between any two relevant setbacks of the clock.
pub(super) fn crossings(archive: &Archive, time: i64) -> Result<Vec<TimeCrossing>, ArchiveError> {
    let (wanted, mut crossings, mut start) = (wanted(archive, time), Vec::new(), 0);
    for setback in wanted.setbacks().filter(|setback| setback.entry > archive.first().entry) {
        let mut crossing = match walk(archive, Moment::At(time), start..setback.entry) {
            // A lost file from the period of a fast clock must not prevent restoring later
            // times.
            Err(ArchiveError::Damaged(_))
                if wanted
                    .skipped_by(setback)
                    .is_some_and(|step| follows_backups(archive, step)) =>
            {
                start = setback.entry;
                continue;
            }
            result => result?,
        };
        if crossing.last.is_some_and(|last| last.entry + 1 >= setback.entry) {
            // Older releases also record the idle time before a step as a setback.
            crossing.next = Some(DatedEntry { entry: setback.entry, time: setback.from });
        }
        crossings.push(crossing);
        start = setback.entry;
        // A host without a real-time clock has a setback at each boot. The log after this one
        // need not be read.
        if wanted.is_before_corrected(DatedEntry { entry: start, time: setback.to }) {
            return Ok(crossings);
        }
    }
    crossings.push(walk(archive, Moment::At(time), start..u64::MAX)?);
    Ok(crossings)
}

/// Whether the clock after this step is not behind any backup of an earlier term. Otherwise the
/// step itself may be the error.
fn follows_backups(archive: &Archive, step: &ClockStep) -> bool {
    archive
        .index
        .bases
        .iter()
        .all(|base| base.entry() >= step.first || archive.index.date_of(base) <= step.to)
}

/// Finds the state at `moment` by reading the log from the last backup before it. Only the
/// times of the entries in `timed` are compared.
pub(super) fn walk(
    archive: &Archive,
    moment: Moment,
    timed: Range<u64>,
) -> Result<TimeCrossing, ArchiveError> {
    let dated = |Point { entry, time }| Some(DatedEntry { entry, time });
    let is_within = |entry: u64, time: Option<i64>| match moment {
        Moment::Latest => true,
        Moment::At(_) if !timed.contains(&entry) => entry < timed.start,
        Moment::At(at) => time.is_none_or(|time| time <= at),
        Moment::Before(before) => entry < before,
    };
    let bases = &archive.index.bases;
    let Some(base) = bases.iter().rposition(|base| is_within(base.entry(), Some(base.time))) else {
        return Ok(TimeCrossing { last: None, next: dated(archive.first()) });
    };
    let (mut reached, has_later) = (point_of(&bases[base]), base + 1 < bases.len());
    let is_exact = |reached: Point| moment == Moment::Before(reached.entry + 1);
    let mut cursor = archive.after(reached.entry)?;
    while !is_exact(reached) {
        let entries = match cursor.next()? {
            Some(Ok(entries)) => entries,
            Some(Err(damage)) => return Err(archive.broken_log_error(&damage, reached)),
            None if has_later => {
                return Err(archive.broken_log_error(&cursor.missing_reason(), reached));
            }
            None if matches!(moment, Moment::Before(_)) => {
                return Err(ArchiveError::Usage(format!(
                    "the archive ends at {reached} so far. Newer entries are uploaded at \
                     the interval of \"log\": try again after it. For an entry of an earlier \
                     timeline, add --timeline"
                )));
            }
            None => break,
        };
        for entry in entries {
            let time = time_of(&entry);
            let next = Point { entry: entry.id.index, time: time.unwrap_or(reached.time) };
            if !is_within(next.entry, time) {
                return Ok(TimeCrossing { last: dated(reached), next: dated(next) });
            }
            reached = next;
        }
    }
    Ok(TimeCrossing { last: dated(reached), next: None })
}
