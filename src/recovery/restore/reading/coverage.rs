//! Determines what an archive (the backups and the Raft log of one timeline) can restore.
//!
//! It yields the archive's backups and its newest state, which `descent` ranks against other
//! timelines, and the restorable spans of time that `quorlite backups` lists. All of this must work
//! with missing files and without the decryption key, so it reads as little of the log as possible
//! and marks what is uncertain.

use std::ops::RangeInclusive;

use super::reader::{Archive, bisect, point_of};
use super::store::ArchiveError;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::choosing::descent::StoredState;
use crate::recovery::restore::choosing::moment::{Point, local_time};
use crate::recovery::restore::format::catalogue::{
    BackupDigests, BackupRecord, ClusterStanding, LogAnchor,
};
use crate::recovery::restore::format::index::BaseBackup;
use crate::recovery::restore::format::log_file::time_of;
use crate::recovery::restore::format::sightings::Sightings;
use crate::replication::command::{Command, Work};
use crate::replication::raft::EntryId;
use crate::replication::storage;

/// The last change of a state whose log cannot be read and that has no known write. No real write
/// has this index, because a cluster's first entry is its membership.
pub(in crate::recovery::restore) const POSSIBLE_WRITE: u64 = 1;

/// A range of entries in which every point in time can be restored.
pub(in crate::recovery::restore) struct RestorableSpan {
    pub(in crate::recovery::restore) first: Point,
    pub(in crate::recovery::restore) last_entry: u64,
    /// `None` if only a file that cannot be read has the time of the last state.
    pub(in crate::recovery::restore) last_time: Option<i64>,
}

/// What an archive can restore.
pub(in crate::recovery::restore) struct Coverage {
    /// Oldest first.
    pub(in crate::recovery::restore) spans: Vec<RestorableSpan>,
    /// The path of a lost log file that no later backup makes up for.
    pub(in crate::recovery::restore) lost_file: Option<String>,
}

/// Entries that cannot be replayed.
struct Hole {
    entries: RangeInclusive<u64>,
    /// The first lost file, if the entries were archived.
    file: Option<String>,
}

impl Archive {
    /// The archive's backups, with as much detail as the index has.
    pub(super) fn backups(&self) -> impl Iterator<Item = BackupRecord> {
        self.index.bases.iter().map(|base| {
            let (applied, EntryId { term, index }) =
                (base.start.applied_state.applied, base.start.applied_state.changed);
            BackupRecord {
                name: base.name.clone(),
                is_taken: true,
                taken_at: base.time,
                index: applied.index,
                term: applied.term,
                tag: format!("{}-{term}-{index}", self.cluster().unwrap_or_default()),
                file: BackupDigests {
                    stored_sha256: base.sha256.clone(),
                    ..BackupDigests::default()
                },
                log: Some(LogAnchor {
                    timeline: self.timeline().to_owned(),
                    start: base.start.clone(),
                }),
                standing: ClusterStanding::replacing(
                    self.index
                        .takeover
                        .as_ref()
                        .map_or_default(|takeover| takeover.replaces.clone()),
                ),
                lineage: self.index.lineage.clone(),
                ..BackupRecord::default()
            }
        })
    }

    /// The newest state, as far as the log can be read. `target` is the position of the archive's
    /// target.
    pub(in crate::recovery::restore) fn end(&self, target: usize) -> StoredState {
        let backup = self.backups().last().expect("an open archive has a backup");
        let (lineage, backed_up) = (&self.index.lineage, backup.index);
        let recorded =
            lineage.term_ranges.last().map(|range| EntryId { term: range.term, index: range.last });
        let mut changed = backup.data_version().changed.max(recorded.unwrap_or_default());
        let (mut end, mut may_be_later) = (None, false);
        for position in (0..self.index.file_count()).rev() {
            let Ok(Ok(entries)) = self.store.entries(&self.index, position) else {
                // The unreadable file may hold writes, so the cluster must not appear to be empty.
                changed.index = changed.index.max(POSSIBLE_WRITE);
                let summary = self.store.summary(&self.index, position);
                may_be_later |= !matches!(&summary, Ok(Ok(file)) if file.last <= backed_up);
                match summary {
                    Ok(Err(_)) => continue,
                    Ok(Ok(file)) => end = end.or(file.time.map(|time| (file.last, time))),
                    Err(_) => {}
                }
                break;
            };
            let last = entries.last().map_or(0, |entry| entry.id.index);
            end = end.or(entries.iter().rev().find_map(time_of).map(|time| (last, time)));
            let change = entries.iter().rev().find_map(change_of).map(|(id, _)| id);
            changed = changed.max(change.unwrap_or_default());
            if change.is_some() || entries[0].id.index <= backed_up {
                break;
            }
        }
        let (index, taken_at) =
            end.filter(|end| end.0 > backed_up).unwrap_or((backed_up, backup.taken_at));
        let completed = lineage_from_log(self, changed, &backup);
        let lineage = completed.as_ref().unwrap_or(lineage);
        let data_version = DataVersion::at(self.cluster().unwrap_or_default(), changed, lineage);
        let name = self.timeline().to_owned();
        let backup = BackupRecord {
            name,
            index,
            taken_at,
            standing: ClusterStanding::replacing(backup.standing.replaces),
            ..BackupRecord::default()
        };
        StoredState { data_version, is_log: true, may_be_later, ..StoredState::new(target, backup) }
    }

    /// Finds the spans up to `end`, the result of [`Self::end`]. It reads little of the log, so it
    /// only knows of the damaged files that the daily check has recorded.
    pub(in crate::recovery::restore) fn coverage(
        &self,
        end: &StoredState,
        has_backup: impl Fn(&str) -> bool,
    ) -> Result<Coverage, ArchiveError> {
        let (holes, check) = (holes(self)?, self.index.check.clone().unwrap_or_default());
        let has_backup = |name: &str| has_backup(name) && !check.has_lost(name);
        let (mut spans, mut undated, mut lost_file) = (Vec::<[Point; 2]>::new(), Vec::new(), None);
        for base in self.index.bases.iter().filter(|base| has_backup(&base.name)) {
            if spans.last().is_some_and(|[_, last]| last.entry >= base.entry()) {
                continue;
            }
            let later = holes.iter().filter(|hole| *hole.entries.end() > base.entry());
            let hole = later.min_by_key(|hole| hole.entries.start());
            lost_file = hole.and_then(|hole| hole.file.clone());
            let before_hole = hole.map(|hole| hole.entries.start().saturating_sub(1));
            let (entry, time) = match before_hole.or_else(|| undated_end(self, end)) {
                Some(entry) if entry <= base.entry() => (base.entry(), Some(base.time)),
                Some(entry) => (entry, time_after(self, entry, base)),
                None => (end.backup.index, Some(end.backup.taken_at)),
            };
            let last = Point { entry, time: time.unwrap_or(base.time) };
            undated.extend(time.is_none().then_some(last));
            spans.push([point_of(base), last]);
        }
        if let Some(sightings) = &self.index.sightings {
            spans = spans.into_iter().flat_map(|span| sightings.divide(span)).collect();
        }
        let describe = |[first, last]: [Point; 2]| RestorableSpan {
            first,
            last_entry: last.entry,
            last_time: (!undated.contains(&last)).then_some(last.time),
        };
        Ok(Coverage { spans: spans.into_iter().map(describe).collect(), lost_file })
    }

    /// Fails unless a protected file is known to have had `state` at `time`. `state` is the last one
    /// before that time, and `is_end` means that the archive has no later one.
    pub(super) fn check_seen(
        &self,
        sightings: &Sightings,
        (state, is_end): (Point, bool),
        time: i64,
    ) -> Result<(), ArchiveError> {
        let until = sightings.until(state);
        let next = match sightings.blind_after(state.entry) {
            _ if time <= until => return Ok(()),
            Some(period) if !is_end => {
                Some(self.hint_for(Point { entry: state.entry + 1, time: period.to }))
            }
            _ if !is_end || self.is_complete => return Ok(()),
            _ => self.next_timeline.as_ref().map(|(name, first)| {
                format!("{first}: get it with --timeline={name} --before {}", first.entry + 1)
            }),
        };
        let (time, until, last) = (local_time(time), local_time(until), self.hint_for(state));
        Err(ArchiveError::Usage(match next {
            Some(next) => format!(
                "the state of {time} is not known. protect could not follow the file after \
                 {until}, and found it changed afterwards. Choose a state in place of the time:\n  \
                 the one before is {last}\n  the one after is {next}"
            ),
            None => format!(
                "the state of {time} is not known, because the file was last seen unchanged at \
                 {until}. If protect still runs, try again after the interval of \"alive\". The \
                 last archived state is {last}"
            ),
        }))
    }
}

/// Returns the index's lineage, extended by the terms that only the log has. A leader records a
/// term in the index after it has stored the term's first change, and may crash in between.
/// Without its random id, that term could be mistaken for the same term of a cluster whose data
/// was rolled back.
///
/// Returns `None` if no term is missing, or if the log after `backup` cannot supply them.
fn lineage_from_log(archive: &Archive, changed: EntryId, backup: &BackupRecord) -> Option<Lineage> {
    let mut lineage = archive.index.lineage.clone();
    let mut before = backup.data_version().changed;
    let known = lineage.term_ranges.last().map_or(0, |range| range.term).max(before.term);
    let has_gap = archive.index.breaks.iter().any(|gap| !gap.is_load && gap.last > backup.index);
    if changed.term <= known || has_gap {
        return None;
    }
    let mut newest_first: Vec<(EntryId, u64)> = Vec::new();
    for position in (0..archive.index.file_count()).rev() {
        let entries = archive.store.entries(&archive.index, position).ok()?.ok()?;
        for (id, seed) in entries.iter().rev().filter_map(change_of) {
            // Only the first and the last change of a term count.
            if matches!(newest_first[..], [.., (last, _), _] if last.term == id.term) {
                newest_first.pop();
            }
            newest_first.push((id, seed));
        }
        let has_reached_known = newest_first.last().is_some_and(|(id, _)| id.term <= known);
        if has_reached_known || entries[0].id.index <= backup.index {
            break;
        }
    }
    for (id, seed) in newest_first.into_iter().rev() {
        if id.term > known {
            lineage.change(before, id, seed);
        }
        before = before.max(id);
    }
    // Only the index records whether an older release created the cluster.
    Some(Lineage { is_kept_from_start: archive.index.lineage.is_kept_from_start, ..lineage })
}

fn holes(archive: &Archive) -> Result<Vec<Hole>, ArchiveError> {
    let (index, mut holes) = (&archive.index, unlisted_entries(archive)?);
    let breaks = index.breaks.iter().map(|gap| gap.first..=gap.last);
    holes.extend(breaks.chain(Some(0..=index.expired)).map(|entries| Hole { entries, file: None }));
    for loss in index.check.iter().flat_map(|check| &check.losses).filter(|loss| !loss.is_backup) {
        holes.push(Hole { entries: loss.first..=loss.last, file: Some(loss.file.clone()) });
    }
    Ok(holes)
}

/// Returns the entries in the log files that the target's listing does not show.
fn unlisted_entries(archive: &Archive) -> Result<Vec<Hole>, ArchiveError> {
    let (Archive { store, index, .. }, mut holes) = (archive, Vec::new());
    let lost = store.unlisted_files(index)?;
    for series in lost.chunk_by(|previous, next| previous + 1 == *next) {
        // The leader may have merged these small files since the index was read.
        if !matches!(store.entries(index, series[0]), Ok(Err(_))) {
            continue;
        }
        let next = Some(series[series.len() - 1] + 1).filter(|at| *at < index.file_count());
        let summary = |at: Option<usize>| at.and_then(|at| store.summary(index, at).ok()?.ok());
        let first = summary(series[0].checked_sub(1)).map_or(0, |file| file.last + 1);
        let last = summary(next).map_or(u64::MAX, |file| file.first - 1);
        if first <= last {
            let file = index.file(series[0]).map(|name| store.path(&name));
            holes.push(Hole { entries: first..=last, file });
        }
    }
    Ok(holes)
}

/// The last entry of a log that cannot be decrypted, if `end` has stopped short of it because the
/// last file shows no time.
fn undated_end(archive: &Archive, end: &StoredState) -> Option<u64> {
    let position = archive.index.file_count().checked_sub(1).filter(|_| end.may_be_later)?;
    let last = archive.store.summary(&archive.index, position).ok()?.ok()?.last;
    (last > end.backup.index).then_some(last)
}

/// The time of the state after `entry`, which is later than `base`. Without the decryption key,
/// that is known only before a break that has recorded it, and at the end of a file.
fn time_after(archive: &Archive, entry: u64, base: &BaseBackup) -> Option<i64> {
    let Archive { store, index, .. } = archive;
    let next_break = index.breaks.iter().find(|gap| gap.first == entry + 1);
    if let Some(time) = next_break.and_then(|gap| gap.time_before) {
        return Some(time);
    }
    let summary = |position| store.summary(index, position).ok()?.ok();
    let start =
        bisect(store, index, &|first| first.is_some_and(|first| first <= entry)).ok()?.start;
    let with_entry = (start..index.file_count())
        .find(|position| summary(*position).is_some_and(|file| file.last >= entry))?;
    // An entry such as a new leader's first has no time, and keeps that of the one before.
    for position in (0..=with_entry).rev() {
        let file = summary(position)?;
        let time = if file.last > entry {
            let entries = store.entries(index, position).ok()?.ok()?;
            entries.iter().rev().filter(|earlier| earlier.id.index <= entry).find_map(time_of)
        } else {
            file.time
        };
        // A release that recorded no term may not have recorded the time either.
        if time.is_some() || file.term.is_none() {
            return time;
        }
        if file.first <= base.entry() + 1 {
            return Some(base.time);
        }
    }
    None
}

/// Returns the id and the random seed of an entry, if it changes data.
pub(in crate::recovery::restore) fn change_of(entry: &storage::Entry) -> Option<(EntryId, u64)> {
    let command = Command::decode(entry.command()?).ok()?;
    let is_change = match command.work {
        Work::Pages(pages) => pages.has_changes,
        Work::Batch(_) | Work::Load { .. } | Work::Script { .. } => true,
        Work::Read | Work::State(_) | Work::Begin { .. } => false,
    };
    is_change.then_some((entry.id, command.stamp.seed))
}
