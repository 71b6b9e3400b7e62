//! The planner's first stage: finds at each target the timeline that the moment is in.
//!
//! A *drill* is a cluster that was restored while the original went on running.

use std::collections::BTreeSet;

use super::{ArchiveFacts, NamedBy, PlanInput, PlanRefusal, ids};
use crate::restore::descent::{self, StoredState, TimelineStates};
use crate::restore::moment::Moment;
use crate::restore::store::ArchiveError;
use crate::util::trees::CollectTree as _;

/// Returns at least one archive, and at most one for each target. It needs no search of a log, so
/// it also tells the reader which logs are worth searching.
pub(in crate::restore) fn shortlist<'i, 'a>(
    input: &'i PlanInput<'a>,
) -> Result<Vec<&'i ArchiveFacts<'a>>, PlanRefusal<'a>> {
    let mut archives: Vec<_> = input.archives.iter().collect();
    match input.named_by {
        NamedBy::Nobody if input.moment == Moment::Latest => keep_newest(&mut archives, input)?,
        NamedBy::Nobody => leave_out_drills(&mut archives, input)?,
        NamedBy::User(name) if input.moment == Moment::Latest => {
            // Whoever names an earlier archive of a timeline means the end of that archive.
            if let Some(timeline) = TimelineStates::named(name, input.states)
                && timeline.name() == name
            {
                refuse_later_backup(&timeline, input)?;
            }
        }
        NamedBy::User(_) | NamedBy::Cluster => {}
    }
    // This spans all targets: a replaced cluster may write to one that its successor never reached.
    apply_takeovers(&mut archives, input.moment)?;
    let by_target = archives.chunk_by(|one, next| one.target == next.target);
    by_target.map(|at_target| pick_by_time(at_target, input.moment)).collect()
}

/// Keeps the wanted archives. If there is none, all stay.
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
    let newest = descent::newest(input.states, input.takes_any).map_err(PlanRefusal::Diverged)?;
    let Some(newest) = newest else { return Ok(()) };
    refuse_later_backup(&newest, input)?;
    let mut targets = BTreeSet::new();
    let last_ends: Vec<&StoredState> =
        newest.logs().filter(|end| targets.insert(end.target)).collect();
    prefer(archives, |archive| last_ends.iter().any(|end| is_end_of(end, archive)));
    Ok(())
}

/// Fails if the end of the log is not the latest state of the timeline.
fn refuse_later_backup<'a>(
    timeline: &TimelineStates<'a>,
    input: &PlanInput<'a>,
) -> Result<(), PlanRefusal<'a>> {
    if input.takes_any {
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

/// Leaves out the drills that wrote nothing. Fails for a time at which a drill with writes had
/// begun.
fn leave_out_drills<'a>(
    archives: &mut Vec<&ArchiveFacts<'_>>,
    input: &PlanInput<'a>,
) -> Result<(), PlanRefusal<'a>> {
    let idle = descent::idle_restores(input.states);
    prefer(archives, |archive| !idle.iter().any(|drill| belongs_to(archive, drill)));
    let Moment::At(time) = input.moment else { return Ok(()) };
    let diverged = descent::top_ranked(input.states);
    for timeline in &diverged {
        let is_drill = diverged.iter().any(|original| timeline.is_outlived_by(original));
        let mut own = archives.iter().filter(|archive| belongs_to(archive, timeline));
        if is_drill && own.any(|archive| archive.first_time() <= time) {
            return Err(PlanRefusal::Diverged(diverged));
        }
    }
    Ok(())
}

fn belongs_to(archive: &ArchiveFacts<'_>, timeline: &TimelineStates<'_>) -> bool {
    timeline.logs().any(|end| is_end_of(end, archive))
}

fn is_end_of(end: &StoredState, archive: &ArchiveFacts<'_>) -> bool {
    end.timeline() == Some(archive.index.timeline.as_str())
}

/// Leaves out the timelines whose takeover comes after `moment`, and those replaced by then. Does
/// nothing for an entry, or if none would remain.
fn apply_takeovers(
    archives: &mut Vec<&ArchiveFacts<'_>>,
    moment: Moment,
) -> Result<(), ArchiveError> {
    let mut begun = Vec::new();
    match moment {
        // Both sides of a takeover use the same entry numbers, so a number rules out neither.
        Moment::Before(_) => return Ok(()),
        Moment::Latest => begun.extend(archives.iter().map(|archive| archive.index)),
        Moment::At(time) => {
            for archive in &*archives {
                if has_begun(archive, time, archives)? {
                    begun.push(archive.index);
                }
            }
        }
    }
    let current = begun.iter().filter(|old| !begun.iter().any(|new| new.replaces(old)));
    let names: BTreeSet<&String> = current.map(|index| &index.timeline).collect_tree();
    prefer(archives, |archive| names.contains(&archive.index.timeline));
    Ok(())
}

/// Whether the archive counts at this time. Before its takeover, it does only if its first backup
/// has all that the replaced archives have. That backup may hold writes that they never got.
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

/// Chooses among the archives of one target. They must follow one another in time.
fn pick_by_time<'i, 'a>(
    archives: &[&'i ArchiveFacts<'a>],
    moment: Moment,
) -> Result<&'i ArchiveFacts<'a>, PlanRefusal<'a>> {
    if archives.len() > 1 && matches!(moment, Moment::Before(_)) {
        return Err(PlanRefusal::AmbiguousEntry(ids(archives)));
    }
    for [old, new] in archives.array_windows() {
        if old.last_time.clone()? > new.first_time() {
            return Err(PlanRefusal::Overlapping(ids(archives)));
        }
    }
    let last_begun = match moment {
        Moment::At(time) => archives.iter().rfind(|archive| archive.first_time() <= time),
        Moment::Latest | Moment::Before(_) => archives.last(),
    };
    // For a time before all of them, the error of the oldest archive names the oldest state.
    Ok(last_begun.unwrap_or(&archives[0]))
}
