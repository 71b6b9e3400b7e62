//! The first stage of the restore planner: finds, at each target, the archive of the timeline that
//! contains the requested point in time.
//!
//! A target may hold the archives of several clusters, which followed or overlapped each other.
//! They are narrowed down in three steps:
//!
//! 1. Unless a timeline was named, keep the newest timeline (for the latest state), or else leave
//!    out *drills*. A drill is a cluster that was restored while the original kept running.
//! 2. Apply *takeovers* (manual failovers), each of which ends the timelines that it replaced.
//! 3. Choose by time among the remaining archives of each target, and refuse if they overlap.

use std::collections::BTreeSet;

use super::times::RankedTimelines;
use super::{ArchiveFacts, NamedBy, PlanInput, PlanRefusal, ids};
use crate::recovery::restore::choosing::descent::{self, StoredState, TimelineStates};
use crate::recovery::restore::choosing::moment::Moment;
use crate::recovery::restore::reading::store::ArchiveError;

/// Returns at least one archive, and at most one for each target. This needs no search of a log, so
/// the caller also uses it to learn which logs are worth searching.
pub(in crate::recovery::restore::choosing) fn shortlist<'i, 'a>(
    input: &'i PlanInput<'a>,
) -> Result<Vec<&'i ArchiveFacts<'a>>, PlanRefusal<'a>> {
    let mut archives: Vec<_> = input.archives.iter().collect();
    let ranked = RankedTimelines::new(input);
    match input.named_by {
        NamedBy::Nobody if input.moment == Moment::Latest => keep_newest(&mut archives, input)?,
        NamedBy::Nobody => leave_out_drills(&mut archives, input, &ranked)?,
        NamedBy::User(name) if input.moment == Moment::Latest => {
            // A user who names an earlier archive of a timeline means the end of that archive.
            if let Some(timeline) = TimelineStates::named(name, input.states)
                && timeline.name() == name
            {
                refuse_later_backup(&timeline, input)?;
            }
        }
        NamedBy::User(_) | NamedBy::Cluster => {}
    }
    // Apply this across all targets, because a replaced cluster may write to a target that its
    // successor never reached.
    apply_takeovers(&mut archives, input.moment, &ranked)?;
    let by_target = archives.chunk_by(|previous, next| previous.target == next.target);
    by_target.map(|at_target| pick_by_time(at_target, input.moment, &ranked)).collect()
}

/// Keeps only the wanted archives. If none is wanted, all are kept.
fn prefer(archives: &mut Vec<&ArchiveFacts<'_>>, is_wanted: impl Fn(&ArchiveFacts<'_>) -> bool) {
    if archives.iter().any(|archive| is_wanted(archive)) {
        archives.retain(|archive| is_wanted(archive));
    }
}

/// Keeps at each target the last archive of the newest timeline.
fn keep_newest<'a>(
    archives: &mut Vec<&ArchiveFacts<'_>>,
    input: &PlanInput<'a>,
) -> Result<(), PlanRefusal<'a>> {
    let newest = descent::newest(input.states, input.accepts_any).map_err(PlanRefusal::Diverged)?;
    let Some(newest) = newest else { return Ok(()) };
    refuse_later_backup(&newest, input)?;
    let mut targets = BTreeSet::new();
    let last_ends: Vec<&StoredState> =
        newest.logs().filter(|end| targets.insert(end.target)).collect();
    prefer(archives, |archive| last_ends.iter().any(|end| archive.ends_with(end)));
    Ok(())
}

/// Fails if the end of the log is not the latest state of the timeline.
fn refuse_later_backup<'a>(
    timeline: &TimelineStates<'a>,
    input: &PlanInput<'a>,
) -> Result<(), PlanRefusal<'a>> {
    if input.accepts_any {
        return Ok(());
    }
    let head = timeline.head();
    let earlier_end = match timeline.logs().next() {
        Some(end) if end.data_version.changed < head.data_version.changed && !head.is_missing => {
            Some(end)
        }
        Some(_) => None,
        // The timeline has only backups, so any log is that of another timeline.
        None => input.states.iter().rfind(|state| state.is_log),
    };
    match earlier_end {
        Some(log_end) => Err(PlanRefusal::BackupIsLater { backup: head, log_end }),
        None => Ok(()),
    }
}

/// Leaves out the drills that wrote nothing or were abandoned. Fails for a time at which any other
/// drill had already begun.
fn leave_out_drills<'a>(
    archives: &mut Vec<&ArchiveFacts<'_>>,
    input: &PlanInput<'a>,
    ranked: &RankedTimelines<'a>,
) -> Result<(), PlanRefusal<'a>> {
    let mut idle = descent::idle_restores(input.states);
    if matches!(input.moment, Moment::At(_)) {
        // A cluster that only passed the data from one cluster on to the next was in use at its
        // time, so it is not a drill.
        idle.retain(|timeline| {
            !(ranked.all.iter().any(|old| timeline.continues(old))
                && ranked.all.iter().any(|new| new.continues(timeline)))
        });
    }
    prefer(archives, |archive| !idle.iter().any(|drill| archive.belongs_to(drill)));
    let Moment::At(time) = input.moment else { return Ok(()) };
    for archive in archives.clone().into_iter().filter(|archive| archive.first_time() <= time) {
        let Some(timeline) = ranked.timeline_of(archive) else { continue };
        if !ranked.is_earlier(archive) {
            if ranked.top.iter().any(|original| {
                original.head() != timeline.head() && timeline.is_outlived_by(original)
            }) {
                return Err(PlanRefusal::Diverged(ranked.top.clone()));
            }
        } else if ranked.all.iter().any(|original| timeline.is_outlived_by(original))
            && !ranked.all.iter().any(|later| later.continues(timeline))
        {
            prefer(archives, |other| other.id != archive.id);
        }
    }
    Ok(())
}

/// Leaves out the timelines whose takeover comes after `moment`, and those that were replaced by
/// then. Does nothing if an entry was requested, or if no timeline would remain.
fn apply_takeovers(
    archives: &mut Vec<&ArchiveFacts<'_>>,
    moment: Moment,
    ranked: &RankedTimelines<'_>,
) -> Result<(), ArchiveError> {
    let mut begun = Vec::new();
    match moment {
        // Both sides of a takeover use the same entry numbers, so a number rules out neither.
        Moment::Before(_) => return Ok(()),
        Moment::Latest => begun.clone_from(archives),
        Moment::At(time) => {
            for archive in &*archives {
                if has_begun(archive, time, archives)? {
                    begun.push(*archive);
                }
            }
        }
    }
    prefer(archives, |old| {
        let is_replaced = begun
            .iter()
            .any(|new| new.index.replaces(old.index) && ranked.outranks(new, old) != Some(false));
        !is_replaced && begun.iter().any(|archive| archive.id == old.id)
    });
    Ok(())
}

/// Whether the archive is a candidate for this time. Before its takeover, it is a candidate only if
/// its first backup has everything that the replaced archives have. That backup may hold writes
/// that never reached those archives.
fn has_begun(
    archive: &ArchiveFacts<'_>,
    time: i64,
    all: &[&ArchiveFacts<'_>],
) -> Result<bool, ArchiveError> {
    if archive.index.takeover.as_ref().is_none_or(|takeover| takeover.unix_ms <= time) {
        return Ok(true);
    }
    for replaced in all.iter().filter(|other| archive.index.replaces(other.index)) {
        if time < archive.first_time() || replaced.last_time.clone()? > archive.first_time() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Chooses among the archives of one target. Fails unless those that may contain `moment` follow
/// one another in time.
fn pick_by_time<'i, 'a>(
    archives: &[&'i ArchiveFacts<'a>],
    moment: Moment,
    ranked: &RankedTimelines<'a>,
) -> Result<&'i ArchiveFacts<'a>, PlanRefusal<'a>> {
    let running = match moment {
        Moment::Before(_) if archives.len() > 1 => {
            return Err(PlanRefusal::AmbiguousEntry(ids(archives)));
        }
        Moment::At(time) => ranked.running_at(time, archives),
        Moment::Latest | Moment::Before(_) => archives.to_vec(),
    };
    for [old, new] in running.array_windows() {
        if old.last_time.clone()? > new.first_time() || ranked.outranks(old, new) == Some(true) {
            return Err(PlanRefusal::Overlapping(ids(&running)));
        }
    }
    // For a time before all archives, return the oldest one, whose error reports the oldest state.
    Ok(running.last().copied().unwrap_or(archives[0]))
}
