//! Decides which archive a point-in-time restore uses. `archive_set` reads the targets and calls
//! [`plan_restore`], which does no I/O.
//!
//! A *target* is a location that stores backups. An *archive* is one index with its Raft log, at
//! one target. A *timeline* is a series of states of one cluster, and can have several archives,
//! one after the other. The decision has three stages:
//!
//! 1. `shortlist` keeps one archive at each target: that of the timeline which contains the
//!    requested point in time. `times` helps it when the request is a wall-clock time.
//! 2. `compare` orders these archives by how well they reach that point.
//! 3. If only the timeline from before a takeover (a manual failover) has the requested entry, that
//!    timeline is used instead. For a wall-clock time, stage 1 has already decided this.
//!
//! Before all of this, a node uses `source` to choose between its undo log and the archives.
//!
//! Failed reads are part of the input. They make the restore fail only if the decision depends on
//! them.

mod compare;
mod shortlist;
pub(in crate::recovery::restore) mod source;
mod times;

use super::descent::{StoredState, TimelineStates};
use super::moment::{Moment, Point};
use crate::recovery::restore::format::index::ArchiveIndex;
use crate::recovery::restore::reading::store::ArchiveError;

pub(super) use shortlist::shortlist;

/// What the user asks for, and what the targets hold.
pub(super) struct PlanInput<'a> {
    pub(in crate::recovery::restore) moment: Moment,
    pub(super) named_by: NamedBy<'a>,
    /// If timelines have diverged, use the one that was stored last. Also use the end of its log
    /// even if a backup is newer.
    pub(in crate::recovery::restore) accepts_any: bool,
    /// The backups and the ends of the logs. Empty if the catalogues were not read.
    pub(in crate::recovery::restore) states: &'a [StoredState],
    /// Sorted by target, and within a target by age, oldest timeline first. There is at least one.
    pub(in crate::recovery::restore) archives: Vec<ArchiveFacts<'a>>,
}

/// Who has specified the timeline. If it is specified, the input has only that timeline's archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamedBy<'a> {
    Nobody,
    /// With `--timeline`.
    User(&'a str),
    /// The running cluster has named the timeline that it writes.
    Cluster,
}

/// What is known about one archive.
pub(super) struct ArchiveFacts<'a> {
    /// The archive's position in [`PlanInput::archives`]. A plan refers to archives by this id.
    pub(in crate::recovery::restore) id: usize,
    /// The position of the archive's target in the configuration.
    pub(in crate::recovery::restore) target: usize,
    /// The archive's index, which has at least one backup.
    pub(in crate::recovery::restore) index: &'a ArchiveIndex,
    /// The time of the archive's newest state. If there is only one archive, the time of its newest
    /// backup is enough.
    pub(in crate::recovery::restore) last_time: Result<i64, ArchiveError>,
    /// Needed only if the archive is on the [`shortlist()`] together with others.
    pub(in crate::recovery::restore) search: Option<LogSearch>,
    /// Set if only a timeline from before the archive's takeover has the requested entry. The value
    /// is the last entry that both timelines are known to share.
    pub(super) shared_with_parent: Result<Option<u64>, ArchiveError>,
}

/// The result of searching an archive's log for the requested point in time.
pub(super) struct LogSearch {
    /// The newest state of the archive.
    pub(in crate::recovery::restore) end: StoredState,
    /// Set if the requested time does not identify a single state, because the clock has stepped.
    pub(super) repeated_time: Option<ArchiveError>,
    pub(super) outcome: SearchOutcome,
}

pub(super) enum SearchOutcome {
    /// This is the state at the requested point in time.
    Reaches(Point),
    /// The log ends with this state, so writes from before the requested point in time may be
    /// missing.
    EndsAt(Point),
    Fails {
        error: ArchiveError,
        /// The ends of other archives beyond which this one is still intact.
        intact_beyond: Vec<Point>,
    },
}

/// The steps of a restore: print the warnings, rebuild from the source, else try the fallbacks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RestorePlan {
    pub(in crate::recovery::restore) warnings: Vec<PlanWarning>,
    /// The id of the archive to rebuild from.
    pub(in crate::recovery::restore) source: usize,
    /// Whether the timeline from before the source's takeover is used in place of the source.
    pub(super) uses_parent: bool,
    /// Whether it is known that nothing was written between the end of the source and the requested
    /// time.
    pub(in crate::recovery::restore) is_complete: bool,
    /// The archives at other targets, best first, each with its state for the requested point in
    /// time.
    pub(in crate::recovery::restore) fallbacks: Vec<(usize, Point)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PlanWarning {
    /// This archive cannot restore the requested point in time.
    LeftOut { archive: usize, error: ArchiveError },
    /// The source is damaged. This archive is intact, but ends before the damage.
    IntactButEarlier { archive: usize, end: Point },
}

/// The reason why no restore can be planned.
#[derive(Debug, derive_more::From)]
pub(super) enum PlanRefusal<'a> {
    /// None of these timelines descends from all the others.
    Diverged(Vec<TimelineStates<'a>>),
    /// The latest state is wanted, and a backup is later than the end of the log.
    BackupIsLater { backup: &'a StoredState, log_end: &'a StoredState },
    /// An entry was requested, but each of these archives numbers its entries independently.
    AmbiguousEntry(Vec<usize>),
    /// These archives were written at the same time by different clusters.
    Overlapping(Vec<usize>),
    /// The parent timeline of this archive has the entry's number, but perhaps for another entry.
    NotSharedWithParent(usize),
    #[from]
    Archive(ArchiveError),
}

/// Turns catalogues, indexes and a point in time into the steps of a restore, or into a refusal.
pub(super) fn plan_restore<'a>(input: &PlanInput<'a>) -> Result<RestorePlan, PlanRefusal<'a>> {
    let mut plan = match &shortlist(input)?[..] {
        [only] => RestorePlan::new(only.id),
        several => compare::best_of(several, input.moment)?,
    };
    if let Moment::Before(entry) = input.moment
        && let Some(shared) = input.archives[plan.source].shared_with_parent.clone()?
    {
        if entry.saturating_sub(1) > shared {
            return Err(PlanRefusal::NotSharedWithParent(plan.source));
        }
        plan.uses_parent = true;
        plan.fallbacks.clear();
    }
    if let Moment::At(time) = input.moment {
        let source = &input.archives[plan.source];
        plan.is_complete =
            times::RankedTimelines::new(input).is_unchanged_until(time, source, &input.archives);
    }
    Ok(plan)
}

impl RestorePlan {
    fn new(source: usize) -> Self {
        Self {
            warnings: Vec::new(),
            source,
            uses_parent: false,
            is_complete: false,
            fallbacks: Vec::new(),
        }
    }
}

impl ArchiveFacts<'_> {
    /// The time of the archive's oldest state.
    fn first_time(&self) -> i64 {
        self.index.date_of(&self.index.bases[0])
    }

    /// Whether the archive is known to have no state after this time.
    fn has_ended(&self, time: i64) -> bool {
        self.last_time.as_ref().is_ok_and(|last| *last <= time)
    }

    fn belongs_to(&self, timeline: &TimelineStates<'_>) -> bool {
        timeline.logs().any(|end| self.ends_with(end))
    }

    fn ends_with(&self, end: &StoredState) -> bool {
        end.timeline() == Some(self.index.timeline.as_str())
    }
}

fn ids(archives: &[&ArchiveFacts<'_>]) -> Vec<usize> {
    archives.iter().map(|archive| archive.id).collect()
}

#[cfg(test)]
mod tests;
