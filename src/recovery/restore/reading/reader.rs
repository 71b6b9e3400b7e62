//! Reads an archive: the backups and the Raft log of one timeline (one cluster's sequence of
//! entries) at a backup target.
//!
//! `LogCursor` yields the entries in order. Log files of different leaders may overlap, so it skips
//! duplicates, and an unreadable file is an error only if no other file has the next entry.

use std::fmt::Display;
use std::ops::Range;

use super::downloads::Downloads;
use super::store::{ArchiveDamage, ArchiveError, ArchiveStore, DIRECTORY_HINT, OrDamage};
use super::time_search;
use super::timelines::KnownTimelines;
use crate::common::os::SpaceSource;
use crate::common::util::clock_record::{ClockRecord, DatedEntry};
use crate::common::util::stop::Stop;
use crate::recovery::restore::building::purpose::RestorePurpose;
use crate::recovery::restore::choosing::moment::{Moment, Point, local_time};
use crate::recovery::restore::format::catalogue;
use crate::recovery::restore::format::index::{ArchiveIndex, BaseBackup};
use crate::recovery::restore::format::log_file::time_of;
use crate::replication::storage::Entry;

/// A cursor reads ahead by one file for every this many files that it has read, so that a short
/// search fetches little that it does not need.
const READ_PER_AHEAD: usize = 4;

/// One timeline of an archive, as it was when it was opened.
#[derive(Clone)]
pub struct Archive {
    pub(in crate::recovery) store: ArchiveStore,
    pub(in crate::recovery) index: ArchiveIndex,
    pub(in crate::recovery::restore) stop: Stop,
    /// Bytes that a rebuild leaves free. `None` lets it use the whole disk.
    pub(in crate::recovery::restore) reserve: Option<u64>,
    /// Where a rebuild requests disk space.
    pub(in crate::recovery) space: SpaceSource,
    /// Whether a rebuild recreates broken SQLite indexes, instead of failing.
    pub(crate) reindexes: bool,
    /// Decides how a rebuilt state is checked.
    pub(crate) purpose: RestorePurpose,
    /// Whether the archive was chosen among several targets.
    pub(in crate::recovery::restore) has_other_targets: bool,
    /// Whether a restore from this archive declares all other timelines abandoned.
    pub(crate) abandons_others: bool,
    /// Whether the planner knows that nothing was written between the archive's end and the
    /// requested time.
    pub(in crate::recovery::restore) is_complete: bool,
    /// The name and the first state of the timeline that begins next after the requested time.
    pub(in crate::recovery::restore) next_timeline: Option<(String, Point)>,
    /// The archives at the other targets, each with its state for the requested point in time.
    pub(in crate::recovery::restore) fallbacks: Vec<(Point, Archive)>,
    /// Set if this archive is used in place of a later timeline that began with a takeover (a
    /// manual failover).
    pub(in crate::recovery::restore) successor: Option<SuccessorTimeline>,
}

/// The later timeline in whose place an earlier one is being read.
#[derive(Clone)]
pub(in crate::recovery::restore) struct SuccessorTimeline {
    timeline: String,
    /// The last entry that is known to be the same in both timelines.
    shared: u64,
}

impl Archive {
    pub(crate) fn new(store: &ArchiveStore, index: ArchiveIndex, stop: &Stop) -> Self {
        let (store, stop, fallbacks) = (store.clone(), stop.clone(), Vec::new());
        let (reserve, successor) = (None, None);
        Self {
            store,
            index,
            stop,
            reserve,
            space: SpaceSource::default(),
            reindexes: false,
            purpose: RestorePurpose::default(),
            has_other_targets: false,
            abandons_others: false,
            is_complete: false,
            next_timeline: None,
            fallbacks,
            successor,
        }
    }

    /// Makes the archive keep its downloads in the `cache` of a request.
    pub(crate) fn caching(mut self, cache: &Downloads) -> Self {
        self.store.downloads = cache.scoped(self.timeline());
        self
    }

    /// Opens the named timeline, or all that have a backup. There is at least one.
    pub(crate) fn all(
        store: &ArchiveStore,
        timeline: Option<&str>,
        stop: &Stop,
    ) -> Result<Vec<Self>, ArchiveError> {
        let all = Self::existing(store, timeline, stop)?;
        if all.is_empty() { Err(Self::none_error(store)) } else { Ok(all) }
    }

    fn none_error(store: &ArchiveStore) -> ArchiveError {
        ArchiveError::Damaged(format!(
            "the target has no archive {} with a backup. If it is a disk, mount it. \
             {DIRECTORY_HINT}. Check the directory and the name. For a target without \"log\": \"10s\", use restore \
             --newest-copy. If only its file timelines is lost, give the NAME of a file NAME.index \
             there to --timeline, with --exact",
            store.path("")
        ))
    }

    /// Like [`Self::all`], but there may be none.
    pub(in crate::recovery::restore) fn existing(
        store: &ArchiveStore,
        timeline: Option<&str>,
        stop: &Stop,
    ) -> Result<Vec<Self>, ArchiveError> {
        let known = KnownTimelines::read(store, timeline)?;
        let mut names = known.names();
        names.retain(|name| !store.skipped.contains(name));
        let indexes = known.open(&names)?;
        let mut all: Vec<Self> =
            indexes.into_iter().map(|index| Self::new(store, index, stop)).collect();
        let checks = all.iter().filter_map(|archive| archive.index.check.as_ref());
        let earlier: Vec<_> = checks.flat_map(|check| check.earlier.clone()).collect();
        for earlier_loss in earlier {
            if let Some(archive) =
                all.iter_mut().find(|archive| archive.timeline() == earlier_loss.timeline)
            {
                archive.index.check.get_or_insert_default().losses.push(earlier_loss.loss);
            }
        }
        Ok(all)
    }

    /// The name of the timeline. Together with an entry it identifies a state.
    pub fn timeline(&self) -> &str {
        &self.index.timeline
    }

    /// Makes this archive supply the entries up to `shared` for a later `timeline`.
    pub(super) fn stand_in_for(&mut self, timeline: &str, shared: u64) {
        self.successor = Some(SuccessorTimeline { timeline: timeline.to_owned(), shared });
    }

    /// The timeline that was requested. It differs from [`Self::timeline`] if this archive is from
    /// before a takeover.
    pub(crate) fn stands_for(&self) -> &str {
        self.successor.as_ref().map_or(self.timeline(), |successor| &successor.timeline)
    }

    /// The last entry that this archive can supply for the [requested timeline](Self::stands_for).
    pub(crate) fn last_shared(&self) -> u64 {
        self.successor.as_ref().map_or(u64::MAX, |successor| successor.shared)
    }

    /// Returns a warning that lists the other timelines at this target, if there are any. Each
    /// timeline numbers its entries independently, so a number alone may mean the wrong entry.
    pub fn others(&self) -> Option<String> {
        let (current, mut others) = (self.timeline(), self.store.timelines().ok()?);
        others.retain(|name| name != current);
        let (since, names) =
            (local_time(self.index.date_of(&self.index.bases[0])), others.join(", "));
        (!others.is_empty()).then(|| {
            format!(
                "this is timeline {current}, since {since}. The target also has others, with \
                 entry numbers of their own. --timeline chooses one of: {names}"
            )
        })
    }

    /// The oldest state.
    pub fn first(&self) -> Point {
        point_of(&self.index.bases[0])
    }

    /// Returns the state at `moment`, and whether the archive ends there. Fails for a time after
    /// that end, because later writes may be missing from the archive, unless the cluster confirms
    /// that there were none. `was_idle(entry, time)` returns whether nothing was written after that
    /// entry up to that time. For a protected file, its `sightings` decide instead.
    pub(crate) fn locate_confirmed(
        &self,
        moment: Moment,
        was_idle: impl FnOnce(u64, i64) -> bool,
    ) -> Result<(Point, bool), ArchiveError> {
        let (point, is_end) = self.search(moment)?;
        let Moment::At(at) = moment else { return Ok((point, is_end)) };
        if let Some(sightings) = &self.index.sightings {
            self.check_seen(sightings, (point, is_end), at)?;
        } else if is_end && !self.is_complete && !was_idle(point.entry, at) {
            return Err(ArchiveError::Usage(format!(
                "the archive ends before {}, and the cluster has not confirmed that nothing was \
                 written in between. If it still runs, try again after the interval of \"log\". \
                 The last archived state is {}",
                local_time(at),
                self.hint_for(point)
            )));
        }
        Ok((point, is_end))
    }

    /// Returns the state at `moment`, and whether the archive ends there.
    pub(in crate::recovery::restore) fn search(
        &self,
        moment: Moment,
    ) -> Result<(Point, bool), ArchiveError> {
        let crossing = match moment {
            Moment::At(time) => {
                time_search::choose(self, time, &time_search::crossings(self, time)?)?
            }
            Moment::Latest | Moment::Before(_) => time_search::walk(self, moment, 0..u64::MAX)?,
        };
        let Some(DatedEntry { entry, time }) = crossing.last else {
            return Err(ArchiveError::Usage(format!(
                "that point in time is before the first backup. The oldest state is {}",
                self.hint_for(self.first())
            )));
        };
        Ok((Point { entry, time }, crossing.next.is_none() && !matches!(moment, Moment::Before(_))))
    }

    pub(crate) fn clock_record(&self) -> &ClockRecord {
        &self.index.clock
    }

    /// Returns the error for a time that a step of the clock has made ambiguous, or `None` for any
    /// other `moment`.
    pub(in crate::recovery::restore) fn ambiguous_time_error(
        &self,
        moment: Moment,
    ) -> Option<ArchiveError> {
        match moment {
            Moment::At(time) if self.index.clock != ClockRecord::default() => {
                time_search::choose(self, time, &time_search::crossings(self, time).ok()?).err()
            }
            Moment::At(_) | Moment::Latest | Moment::Before(_) => None,
        }
    }

    /// Builds the error for a log that cannot be followed beyond `reached`. It names the nearest
    /// restorable states.
    pub(in crate::recovery::restore) fn broken_log_error(
        &self,
        reason: &dyn Display,
        reached: Point,
    ) -> ArchiveError {
        let next = self.index.bases.iter().find(|base| base.entry() > reached.entry);
        let next = next.map(|base| format!(". The next one is {}", self.hint_for(point_of(base))));
        let (last, next) = (self.hint_for(reached), next.unwrap_or_default());
        ArchiveError::Damaged(format!("{reason}. The last restorable state is {last}{next}"))
    }

    /// Describes a state, with the command-line options that restore it.
    pub(super) fn hint_for(&self, point: Point) -> String {
        let timeline = self.others().map(|_| format!("--timeline={} ", self.timeline()));
        format!("{point}: get it with {}--before {}", timeline.unwrap_or_default(), point.entry + 1)
    }

    /// Returns a cursor over the entries after `entry`.
    pub(crate) fn after(&self, entry: u64) -> Result<LogCursor<'_>, ArchiveError> {
        // An unreadable file counts as too late. The cursor then starts earlier than it must, and
        // skips the entries up to `entry`.
        let is_early = |first: Option<u64>| first.is_some_and(|first| first <= entry + 1);
        let position = bisect(&self.store, &self.index, &is_early)?.start;
        Ok(self.cursor(position, entry))
    }

    /// Like [`Self::after`], but searches backwards from the end, so that it reads no old files.
    pub(in crate::recovery::restore) fn after_recent(
        &self,
        entry: u64,
    ) -> Result<LogCursor<'_>, ArchiveError> {
        for position in (0..self.index.file_count()).rev() {
            if self.store.summary(&self.index, position)?.is_ok_and(|file| file.first <= entry + 1)
            {
                return Ok(self.cursor(position, entry));
            }
        }
        Ok(self.cursor(0, entry))
    }

    fn cursor(&self, position: usize, last: u64) -> LogCursor<'_> {
        let fetched = position..position;
        LogCursor { archive: self, position, fetched, last, damage: None, cold: None }
    }

    /// The entry of the newest backup.
    pub(crate) fn last_backup_entry(&self) -> u64 {
        self.index.bases.last().map_or(0, BaseBackup::entry)
    }

    /// Whether the full backups show that the source is a protected file.
    pub(crate) fn is_protected_file(&self) -> bool {
        self.index.bases.iter().any(|base| base.start.is_protected_file())
    }

    pub(in crate::recovery::restore) fn last_backup_time(&self) -> i64 {
        self.index.bases.last().map_or(0, |base| self.index.date_of(base))
    }

    /// The time of the newest state, as far as it can be read.
    pub(in crate::recovery::restore) fn last_time(&self) -> Result<i64, ArchiveError> {
        let backed_up = self.last_backup_time();
        for position in (0..self.index.file_count()).rev() {
            let entries = match self.store.entries(&self.index, position) {
                Err(error) if error.is_locked() || self.store.is_cold(&self.index, position) => {
                    break;
                }
                result => result?.unwrap_or_default(),
            };
            if let Some(time) = entries.iter().rev().find_map(time_of) {
                return Ok(time.max(backed_up));
            }
        }
        Ok(backed_up)
    }

    /// Reads the index again, and returns the last entry that the archive has now.
    pub(crate) fn catch_up(&mut self) -> Result<u64, ArchiveError> {
        let index = self.store.index_or_rebuilt(self.timeline())?.map_err(ArchiveDamage::fatal)?;
        let mut end = index.bases.last().map_or(0, BaseBackup::entry);
        // A deposed leader's last file may end before an earlier one, which only delays the caller.
        if let Some(position) = index.file_count().checked_sub(1) {
            let entries = self.store.entries(&index, position)?.unwrap_or_default();
            end = end.max(entries.last().map_or(0, |entry| entry.id.index));
        }
        if !index.bases.is_empty() {
            self.index = index;
        }
        Ok(end.min(self.last_shared()))
    }

    /// The first archived entry from `entry` on that replaced the whole database.
    pub(crate) fn load_since(&self, entry: u64) -> Option<u64> {
        let mut loads = self.index.breaks.iter().filter(|gap| gap.is_load);
        loads.find(|load| (entry..=self.last_shared()).contains(&load.first)).map(|load| load.first)
    }
}

/// Narrows the positions of the log files down to the last file for which `is_early` holds.
/// `is_early` receives the file's first entry, or `None` if the file cannot be read.
pub(in crate::recovery::restore) fn bisect(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    is_early: &dyn Fn(Option<u64>) -> bool,
) -> Result<Range<usize>, ArchiveError> {
    let mut files = 0..index.file_count();
    while files.len() > 1 {
        let middle = files.start.midpoint(files.end);
        let first = match store.summary(index, middle) {
            // Lifecycle rules move the oldest files to cold storage, and later states must not
            // depend on them.
            Err(_) if store.is_cold(index, middle) => Some(0),
            result => result?.ok().map(|file| file.first),
        };
        files = if is_early(first) { middle..files.end } else { files.start..middle };
    }
    Ok(files)
}

/// Adds the backups that are missing from an index because they were taken after it was saved.
pub(in crate::recovery) fn add_later_backups<'c>(
    index: &mut ArchiveIndex,
    backups: impl Iterator<Item = &'c catalogue::BackupRecord>,
    store: &ArchiveStore,
) -> Result<(), ArchiveError> {
    let mut bases: Vec<_> = backups.filter_map(catalogue::BackupRecord::base).collect();
    bases.sort_by_cached_key(|(_, base)| base.entry());
    for (timeline, base) in bases {
        let is_later = index.bases.last().is_none_or(|last| last.entry() < base.entry());
        if timeline == index.timeline && is_later && store.has(&base.name)? {
            index.bases.push(base);
        }
    }
    Ok(())
}

pub(super) fn point_of(base: &BaseBackup) -> Point {
    Point { entry: base.entry(), time: base.time }
}

/// Reads entries in order and without duplicates, one file at a time.
pub(crate) struct LogCursor<'a> {
    archive: &'a Archive,
    /// The position of the next file to read, among all log files of the index.
    position: usize,
    /// The positions from the cursor's first file up to the last file that was read ahead.
    fetched: Range<usize>,
    /// The last entry that was returned.
    last: u64,
    /// The reason why a file was skipped. It matters only if no later file has the next entry.
    damage: Option<ArchiveDamage>,
    /// Like `damage`, for a file that is in cold storage and not damaged.
    cold: Option<ArchiveError>,
}

impl LogCursor<'_> {
    /// Returns the next entries, or the reason why they are missing. Returns `None` at the end of
    /// the archive.
    pub(crate) fn next(&mut self) -> Result<Option<OrDamage<Vec<Entry>>>, ArchiveError> {
        let Archive { store, index, stop, .. } = self.archive;
        while self.position < index.file_count() {
            stop.check()?;
            if self.position >= self.fetched.end {
                self.read_ahead();
            }
            self.position += 1;
            let is_behind = || {
                let file = store.summary(index, self.position - 1);
                matches!(file, Ok(Ok(file)) if file.last <= self.last)
            };
            let result = match store.entries(index, self.position - 1) {
                // Files from before a change of keys must not be required for the states after it.
                Err(error) if error.is_locked() && is_behind() => continue,
                Err(error) if self.cold.is_none() && store.is_cold(index, self.position - 1) => {
                    self.cold = Some(error);
                    continue;
                }
                result => result?,
            };
            match result {
                Err(ArchiveDamage::File(..)) if self.is_loss_behind_cursor(self.position - 1) => {}
                Err(damage) => self.damage = self.damage.take().or(Some(damage)),
                Ok(entries) if entries[0].id.index > self.last + 1 => {
                    return self
                        .cold
                        .clone()
                        .map_or_else(|| Ok(Some(Err(self.missing_reason()))), Err);
                }
                Ok(mut entries) => {
                    (self.damage, self.cold) = (None, None);
                    entries.retain(|entry| entry.id.index > self.last);
                    if let Some(last) = entries.last() {
                        self.last = last.id.index;
                        return Ok(Some(Ok(entries)));
                    }
                }
            }
        }
        if let Some(error) = self.cold.as_ref()
            && !index.is_covered_at(self.last)
        {
            return Err(error.clone());
        }
        let is_cut = self.damage.is_some() && !index.is_covered_at(self.last)
            || index.break_between(self.last, self.last + 1).is_some();
        Ok(is_cut.then(|| Err(self.missing_reason())))
    }

    /// Whether the daily check has recorded this file as lost, with no entry after the cursor's
    /// position.
    fn is_loss_behind_cursor(&self, position: usize) -> bool {
        let Archive { store, index, .. } = self.archive;
        let mut losses = index.check.iter().flat_map(|check| &check.losses);
        losses.any(|loss| {
            let is_first = |at| index.file(at).is_some_and(|name| store.path(&name) == loss.file);
            loss.last <= self.last
                && (position.saturating_sub(loss.more_files)..=position).any(is_first)
        })
    }

    fn read_ahead(&mut self) {
        let Archive { store, index, .. } = self.archive;
        self.fetched.end = self.position + self.fetched.len() / READ_PER_AHEAD;
        let names = (self.position..self.fetched.end).map_while(|position| index.file(position));
        store.downloads.read_ahead(&store.storage, names.map(|name| store.path(&name)).collect());
    }

    /// Returns the reason why the next entry is missing.
    pub(crate) fn missing_reason(&self) -> ArchiveDamage {
        let index = &self.archive.index;
        if self.last < index.expired {
            return ArchiveDamage::Expired;
        }
        match index.break_between(self.last, self.last + 1).filter(|gap| !gap.is_load) {
            Some(gap) => ArchiveDamage::Gap { first: gap.first, last: gap.last },
            None => self.damage.clone().unwrap_or(ArchiveDamage::MissingEntry(self.last + 1)),
        }
    }
}
