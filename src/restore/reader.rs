//! Opens the timelines of an archive, and finds the entry of a moment in their log files.

use std::fmt::Display;
use std::ops::Range;

use super::catalogue;
use super::downloads::Downloads;
use super::index::{ArchiveIndex, BaseBackup, ClockSetback, is_name};
use super::log_file::{FileDefect, time_of};
use super::moment::{Moment, Point, local_time};
use super::store::{ArchiveDamage, ArchiveError, ArchiveStore, OrDamage};
use super::takeover::SuccessorTimeline;
use crate::os;
use crate::storage::Entry;
use crate::util::clock_steps::SKEW_MAX_MS;
use crate::util::stop::Stop;

/// A cursor reads ahead by this part of the files that it has read, so that a short search fetches
/// little in vain.
const READ_PER_AHEAD: usize = 4;

/// One timeline of an archive, as it was when it was opened.
#[derive(Clone)]
pub struct Archive {
    pub(super) store: ArchiveStore,
    pub(super) index: ArchiveIndex,
    pub(super) stop: Stop,
    /// Bytes that a rebuild leaves free. `None` lets it use the whole disk.
    pub(super) reserve: Option<u64>,
    /// Whether a rebuild builds broken indexes anew, instead of failing.
    pub(crate) reindexes: bool,
    /// Whether it was chosen among several targets.
    pub(super) has_other_targets: bool,
    /// The archives at the other targets, each with its state for the wanted moment.
    pub(super) fallbacks: Vec<(Point, Archive)>,
    /// Set if it stands in for a timeline that a takeover began.
    pub(super) successor: Option<SuccessorTimeline>,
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
            reindexes: false,
            has_other_targets: false,
            fallbacks,
            successor,
        }
    }

    /// Keeps its downloads in the cache of a request.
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
        let names = match timeline {
            Some(name) if is_name(name) => vec![name.to_owned()],
            Some(name) => return Err(ArchiveError::Usage(format!("{name} is no timeline's name"))),
            None => store.timelines()?,
        };
        let (listed, backups) = (store.listed_timelines()?, store.catalogue().unwrap_or_default());
        // The list of timelines may be stale too.
        let unlisted = listed.iter().filter(|it| timeline.is_none() && !names.contains(it));
        let mut all: Vec<Self> = Vec::new();
        for name in names.iter().chain(unlisted) {
            match store.index(name)? {
                Ok(mut index) => {
                    add_later_backups(&mut index, backups.taken(), store)?;
                    let Some(first) = index.bases.first().map(|base| base.time) else { continue };
                    let later =
                        all.iter().position(|it| !names.contains(name) && it.first().time > first);
                    all.insert(later.unwrap_or(all.len()), Self::new(store, index, stop));
                }
                Err(_) if !names.contains(name) => {}
                Err(ArchiveDamage::File(_, FileDefect::Missing))
                    if timeline.is_some()
                        && store.timelines().is_ok_and(|it| !it.contains(name)) =>
                {
                    let text = format!("{} has no timeline {name}", store.describe());
                    return Err(ArchiveError::Usage(text));
                }
                // A rule of the target has removed the files of an earlier cluster.
                Err(ArchiveDamage::File(_, FileDefect::Missing))
                    if names.last() != Some(name) && store.has_versions() => {}
                Err(why) => {
                    return Err(ArchiveError::Damaged(format!(
                        "{why}. Name another line of {} with --timeline, or give one of the copies \
                         to quorlite restore",
                        store.path("timelines")
                    )));
                }
            }
        }
        if all.is_empty() {
            return Err(ArchiveError::Damaged(format!(
                "the target has no archive {} with a copy. If it is a disk, mount it. Check the \
                 folder and the name. For a target without \"log\": \"10s\", use \
                 restore --newest-copy. If only its file timelines is lost, give the \
                 NAME of a file NAME.index there to --timeline",
                store.path("")
            )));
        }
        let checks = all.iter().filter_map(|it| it.index.check.as_ref());
        let earlier: Vec<_> = checks.flat_map(|check| check.earlier.clone()).collect();
        for found in earlier {
            if let Some(archive) = all.iter_mut().find(|it| it.timeline() == found.timeline) {
                archive.index.check.get_or_insert_default().losses.push(found.loss);
            }
        }
        Ok(all)
    }

    /// The name of the timeline. Together with an entry it identifies a state.
    pub fn timeline(&self) -> &str {
        &self.index.timeline
    }

    /// A warning that names the other timelines at this target, if there are any. Each timeline
    /// numbers its entries by itself, so a number alone may mean the wrong entry.
    pub fn others(&self) -> Option<String> {
        let (own, mut others) = (self.timeline(), self.store.timelines().ok()?);
        others.retain(|name| name != own);
        let (since, names) = (local_time(self.first().time), others.join(", "));
        (!others.is_empty()).then(|| {
            format!(
                "this is timeline {own}, since {since}. Other clusters have written here too, with \
                 entry numbers of their own. --timeline chooses one of: {names}"
            )
        })
    }

    /// The oldest state.
    pub fn first(&self) -> Point {
        point_of(&self.index.bases[0])
    }

    /// Finds the last entry of the state at `moment`, and says whether the archive ends there.
    /// Fails for a time behind that end, because the archive may lack writes, unless the cluster
    /// can vouch for it. `was_idle` says whether nothing was written after an entry, up to a time.
    pub(crate) fn locate_confirmed(
        &self,
        moment: Moment,
        was_idle: impl FnOnce(u64, i64) -> bool,
    ) -> Result<(Point, bool), ArchiveError> {
        let (point, is_end) = self.search(moment)?;
        if is_end
            && let Moment::At(at) = moment
            && !was_idle(point.entry, at)
        {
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

    /// Finds the state at `moment`, and says whether the archive ends there.
    pub(super) fn search(&self, moment: Moment) -> Result<(Point, bool), ArchiveError> {
        match self.walk(moment, self.start_for(moment)?..u64::MAX)? {
            (_, Some(NextEntry::Future(entry))) => Err(from_the_future(entry)),
            (point, next) => Ok((point, next.is_none())),
        }
    }

    /// The entry from which on times tell the `moment`. Fails for a time that occurred twice.
    pub(super) fn start_for(&self, moment: Moment) -> Result<u64, ArchiveError> {
        let Moment::At(at) = moment else { return Ok(0) };
        let (first, mut start) = (self.first(), 0);
        let repeats = |it: &&ClockSetback| it.entry > first.entry && (it.to..it.from).contains(&at);
        for setback in self.index.setbacks.iter().filter(repeats) {
            // A clock that has jumped into the future never showed the times in between.
            let next = || self.walk(moment, start..setback.entry).ok()?.1;
            let has_jumped = (start == 0 && is_future(first.time))
                || (is_future(setback.from) && matches!(next(), Some(NextEntry::Future(_))));
            if !has_jumped {
                return Err(occurred_twice(at, setback));
            }
            start = setback.entry;
        }
        Ok(start)
    }

    /// Finds the state at `moment`, and what follows it unless the archive ends there. Only the
    /// times of the `timed` entries count.
    fn walk(
        &self,
        moment: Moment,
        timed: Range<u64>,
    ) -> Result<(Point, Option<NextEntry>), ArchiveError> {
        let is_within = |entry: u64, time: Option<i64>| match moment {
            Moment::Latest => true,
            Moment::At(_) if !timed.contains(&entry) => entry < timed.start,
            Moment::At(at) => time.is_none_or(|time| time <= at),
            Moment::Before(before) => entry < before,
        };
        let bases = &self.index.bases;
        let Some(base) = bases.iter().rposition(|base| is_within(base.entry(), Some(base.time)))
        else {
            return Err(ArchiveError::Usage(format!(
                "that moment is before the first copy. The oldest state is {}",
                self.hint_for(self.first())
            )));
        };
        let (mut reached, has_later) = (point_of(&bases[base]), base + 1 < bases.len());
        let is_exact = |reached: Point| moment == Moment::Before(reached.entry + 1);
        let mut cursor = self.after(reached.entry)?;
        while !is_exact(reached) {
            let entries = match cursor.next()? {
                Some(Ok(entries)) => entries,
                Some(Err(why)) => return Err(self.broken_log_error(&why, reached)),
                None if has_later => {
                    return Err(self.broken_log_error(&cursor.why_missing(), reached));
                }
                None if matches!(moment, Moment::Before(_)) => {
                    return Err(ArchiveError::Usage(format!(
                        "the archive ends at {reached} so far. The leader sends newer entries at \
                         the interval of \"log\": try again after it. For an entry of an earlier \
                         cluster, add --timeline"
                    )));
                }
                None => return Ok((reached, None)),
            };
            for entry in entries {
                let time = time_of(&entry);
                if !is_within(entry.id.index, time) {
                    let is_wrong = matches!(moment, Moment::At(_)) && time.is_some_and(is_future);
                    let next =
                        if is_wrong { NextEntry::Future(entry.id.index) } else { NextEntry::Later };
                    return Ok((reached, Some(next)));
                }
                reached = Point { entry: entry.id.index, time: time.unwrap_or(reached.time) };
            }
        }
        Ok((reached, Some(NextEntry::Later)))
    }

    /// Explains that the log cannot be followed beyond `reached`, and names the nearest states.
    pub(super) fn broken_log_error(&self, why: &dyn Display, reached: Point) -> ArchiveError {
        let next = self.index.bases.iter().find(|base| base.entry() > reached.entry);
        let next = next.map(|base| format!(". The next one is {}", self.hint_for(point_of(base))));
        let (last, next) = (self.hint_for(reached), next.unwrap_or_default());
        ArchiveError::Damaged(format!("{why}. The last good moment is {last}{next}"))
    }

    /// Names a state and the options that give it.
    pub(super) fn hint_for(&self, point: Point) -> String {
        let timeline = self.others().map(|_| format!("--timeline={} ", self.timeline()));
        format!("{point}: get it with {}--before {}", timeline.unwrap_or_default(), point.entry + 1)
    }

    /// Returns a cursor over the entries behind `entry`.
    pub(super) fn after(&self, entry: u64) -> Result<LogCursor<'_>, ArchiveError> {
        // An unreadable file counts as too late. The cursor then starts earlier than it must, and
        // skips the entries up to `entry`.
        let position = self.bisect(&|first| first.is_some_and(|first| first <= entry + 1))?.start;
        Ok(LogCursor {
            archive: self,
            position,
            fetched: position..position,
            last: entry,
            damage: None,
        })
    }

    /// Narrows the files down to the last that `is_early`, given its first entry if it can be read.
    pub(super) fn bisect(
        &self,
        is_early: &dyn Fn(Option<u64>) -> bool,
    ) -> Result<Range<usize>, ArchiveError> {
        let mut files = 0..self.index.file_count();
        while files.len() > 1 {
            let middle = files.start.midpoint(files.end);
            let first = self.store.summary(&self.index, middle)?.ok().map(|file| file.first);
            files = if is_early(first) { middle..files.end } else { files.start..middle };
        }
        Ok(files)
    }

    /// The entry of the newest backup.
    pub(crate) fn last_copied(&self) -> u64 {
        self.index.bases.last().map_or(0, BaseBackup::entry)
    }

    pub(super) fn last_backup_time(&self) -> i64 {
        self.index.bases.last().map_or(0, |base| base.time)
    }

    /// The time of the newest state, as far as it can be read.
    pub(super) fn last_time(&self) -> Result<i64, ArchiveError> {
        let backed_up = self.last_backup_time();
        for position in (0..self.index.file_count()).rev() {
            let entries = match self.store.entries(&self.index, position) {
                Err(why) if why.is_locked() => break,
                found => found?.unwrap_or_default(),
            };
            if let Some(time) = entries.iter().rev().find_map(time_of) {
                return Ok(time.max(backed_up));
            }
        }
        Ok(backed_up)
    }
}

/// Adds the backups that an index lacks because it is older than they are.
pub(super) fn add_later_backups<'c>(
    index: &mut ArchiveIndex,
    backups: impl Iterator<Item = &'c catalogue::BackupRecord>,
    store: &ArchiveStore,
) -> Result<(), ArchiveError> {
    let mut bases: Vec<_> = backups.filter_map(catalogue::BackupRecord::base).collect();
    crate::util::sorting::by_key(&mut bases, |(_, base)| base.entry());
    for (timeline, base) in bases {
        let is_later = index.bases.last().is_none_or(|last| last.entry() < base.entry());
        if timeline == index.timeline && is_later && store.has(&base.name)? {
            index.bases.push(base);
        }
    }
    Ok(())
}

/// The entry behind a state.
enum NextEntry {
    Later,
    /// A wrong clock has dated this entry.
    Future(u64),
}

fn is_future(time: i64) -> bool {
    time > os::unix_milliseconds() + SKEW_MAX_MS
}

fn occurred_twice(at: i64, setback: &ClockSetback) -> ArchiveError {
    let ([at, from, to], entry) = ([at, setback.from, setback.to].map(local_time), setback.entry);
    ArchiveError::Usage(format!(
        "{at} occurred twice, because the clock went back from {from} to {to} before entry \
         {entry}. Find the entry with quorlite history, and use --before"
    ))
}

fn from_the_future(entry: u64) -> ArchiveError {
    ArchiveError::Usage(format!(
        "entry {entry} is dated in the future, so a clock was wrong and times do not tell the \
         moment. Use --before or --at latest"
    ))
}

pub(super) fn point_of(base: &BaseBackup) -> Point {
    Point { entry: base.entry(), time: base.time }
}

/// Reads entries in order, each once, a file at a time.
pub(super) struct LogCursor<'a> {
    archive: &'a Archive,
    position: usize,
    /// The files from the first one up to the last that was read ahead.
    fetched: Range<usize>,
    /// The last entry that was returned.
    last: u64,
    /// Why a file was skipped. It matters only if no later file has the next entry.
    damage: Option<ArchiveDamage>,
}

impl LogCursor<'_> {
    /// Returns the next entries, or why they are missing. `None` at the end of the archive.
    pub(super) fn next(&mut self) -> Result<Option<OrDamage<Vec<Entry>>>, ArchiveError> {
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
            let found = match store.entries(index, self.position - 1) {
                // The files before a change of keys must not be needed for the states after it.
                Err(why) if why.is_locked() && is_behind() => continue,
                found => found?,
            };
            match found {
                Err(ArchiveDamage::File(..)) if self.has_passed_loss(self.position - 1) => {}
                Err(why) => self.damage = self.damage.take().or(Some(why)),
                Ok(entries) if entries[0].id.index > self.last + 1 => {
                    return Ok(Some(Err(self.why_missing())));
                }
                Ok(mut entries) => {
                    self.damage = None;
                    entries.retain(|entry| entry.id.index > self.last);
                    if let Some(last) = entries.last() {
                        self.last = last.id.index;
                        return Ok(Some(Ok(entries)));
                    }
                }
            }
        }
        let is_cut =
            self.damage.is_some() || index.break_between(self.last, self.last + 1).is_some();
        Ok(is_cut.then(|| Err(self.why_missing())))
    }

    /// Whether the daily check has recorded that this lost file had no entry behind the cursor.
    fn has_passed_loss(&self, position: usize) -> bool {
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
        store.downloads.read_ahead(&store.place, names.map(|name| store.path(&name)).collect());
    }

    /// Says why the next entry is not there.
    pub(super) fn why_missing(&self) -> ArchiveDamage {
        let index = &self.archive.index;
        if self.last < index.expired {
            return ArchiveDamage::Expired;
        }
        match index.break_between(self.last, self.last + 1).filter(|found| !found.is_load) {
            Some(gap) => ArchiveDamage::Gap { first: gap.first, last: gap.last },
            None => self.damage.clone().unwrap_or(ArchiveDamage::MissingEntry(self.last + 1)),
        }
    }
}
