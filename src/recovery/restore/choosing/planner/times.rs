//! Helps the restore planner to find the archives that may contain a wall-clock time, when several
//! clusters have followed or overlapped each other at a target.
//!
//! Times alone are unreliable, because a host may boot with a wrong clock and an idle cluster
//! writes nothing. They are therefore combined with the ranking from `descent`, which says which
//! timeline (a series of states of one cluster) descends from which.

use super::{ArchiveFacts, PlanInput};
use crate::common::os;
use crate::common::os::SET_SINCE;
use crate::recovery::restore::choosing::descent::{self, TimelineStates};
use crate::recovery::restore::format::sightings::Sightings;

/// The timelines of the planner's input. There are none if the catalogues were not read.
pub(super) struct RankedTimelines<'a> {
    pub(super) all: Vec<TimelineStates<'a>>,
    /// The timelines that no other outranks. If there are several, they have diverged.
    pub(super) top: Vec<TimelineStates<'a>>,
}

impl<'a> RankedTimelines<'a> {
    pub(super) fn new(input: &PlanInput<'a>) -> Self {
        Self { all: TimelineStates::all(input.states), top: descent::top_ranked(input.states) }
    }

    pub(super) fn timeline_of(&self, archive: &ArchiveFacts<'_>) -> Option<&TimelineStates<'a>> {
        self.all.iter().find(|timeline| archive.belongs_to(timeline))
    }

    /// Whether the archive's timeline is known to be neither the newest nor a diverged one.
    pub(super) fn is_earlier(&self, archive: &ArchiveFacts<'_>) -> bool {
        self.timeline_of(archive).is_some() && !self.top.iter().any(|top| archive.belongs_to(top))
    }

    /// Whether the timeline of `new` outranks that of `old`; `None` if either timeline is unknown.
    pub(super) fn outranks(&self, new: &ArchiveFacts<'_>, old: &ArchiveFacts<'_>) -> Option<bool> {
        Some(self.timeline_of(new)?.outranks(self.timeline_of(old)?))
    }

    /// Returns those `archives` of one target whose cluster may have been serving at this time.
    pub(super) fn running_at<'i>(
        &self,
        time: i64,
        archives: &[&'i ArchiveFacts<'a>],
    ) -> Vec<&'i ArchiveFacts<'a>> {
        let mut begun = Vec::new();
        for (position, new) in archives.iter().enumerate() {
            // A host without a real-time clock dates its start before the cluster that it replaces.
            let is_misdated = archives[..position].iter().any(|old| {
                new.first_time() < old.first_time().max(SET_SINCE)
                    && !old.has_ended(time)
                    && self.is_earlier(old)
            });
            if new.first_time() <= time && !is_misdated {
                begun.push(*new);
            }
        }
        let mut running = begun.clone();
        running.retain(|old| {
            !(old.has_ended(time) && begun.iter().any(|new| self.outlasts(new, old)))
        });
        running
    }

    /// Whether the cluster of `new` was still in use after that of `old` had ended.
    fn outlasts(&self, new: &ArchiveFacts<'_>, old: &ArchiveFacts<'_>) -> bool {
        let (Ok(new_end), Ok(old_end)) = (&new.last_time, &old.last_time) else { return false };
        // The newest cluster may be idle, and so may a cluster that has abandoned a later one.
        let has_abandoned = new.id < old.id && self.outranks(new, old) == Some(true);
        (has_abandoned
            || new_end > old_end
            || *new_end >= old.first_time() && !self.is_earlier(new))
            && self.is_earlier(old)
            && self.outranks(old, new) == Some(false)
    }

    /// Whether the end of `source` is still the state at the later `time`. That is known if a
    /// cluster that began after `time` continued from that end.
    pub(super) fn is_unchanged_until(
        &self,
        time: i64,
        source: &ArchiveFacts<'_>,
        all: &[ArchiveFacts<'_>],
    ) -> bool {
        if all.iter().any(|other| other.first_time() <= time && !other.has_ended(time)) {
            return false;
        }
        let is_last = |timeline: &&TimelineStates<'a>| {
            timeline.logs().any(|end| {
                source.ends_with(end)
                    && end.data_version.changed == timeline.head().data_version.changed
            })
        };
        // A host may boot several times without a write, so follow the chain of restores that wrote
        // nothing.
        let mut same_data = Vec::from_iter(self.timeline_of(source).filter(is_last));
        for (archive, new) in all.iter().filter_map(|other| Some((other, self.timeline_of(other)?)))
        {
            if same_data.iter().any(|old| new.begins_beyond(old)) {
                return false;
            }
            if archive.first_time() > time && same_data.iter().any(|old| new.continues(old)) {
                return has_plausible_start(archive, all)
                    && !may_follow_unseen_changes(archive, source)
                    && all.iter().all(|other| !other.belongs_to(new) || other.first_time() > time);
            }
            if same_data.iter().any(|old| new.is_idle_restore_of(old) && new.continues(old)) {
                same_data.push(new);
            }
        }
        false
    }
}

/// Whether a protected file may have changed between the end of `old` and the start of `new`. An
/// application can write to a restored file long before `protect` runs. As within a timeline, that
/// does not count between two runs of `protect --once`.
fn may_follow_unseen_changes(new: &ArchiveFacts<'_>, old: &ArchiveFacts<'_>) -> bool {
    new.index.sightings.as_ref().is_some_and(|sightings| {
        let was_running = old.index.sightings.as_ref().is_some_and(Sightings::is_running);
        !sightings.has_unwritten_start && (was_running || sightings.is_running())
    })
}

/// Whether the archive's start time is plausible. A fast clock may have given a late date to a
/// start that came before the requested time. That shows as later events with earlier dates.
fn has_plausible_start(archive: &ArchiveFacts<'_>, all: &[ArchiveFacts<'_>]) -> bool {
    let next = all.get(archive.id + 1).filter(|next| next.target == archive.target);
    let setbacks = archive.index.clock.setbacks.iter().map(|setback| setback.to);
    let mut later =
        setbacks.chain(next.map(ArchiveFacts::first_time)).chain([os::unix_milliseconds()]);
    later.all(|time| !(SET_SINCE..archive.first_time()).contains(&time))
}
