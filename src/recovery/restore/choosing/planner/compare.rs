//! The second stage of the restore planner: chooses among the archives of several targets.
//!
//! An archive that reaches the requested point in time is better than one that ends before it,
//! which is better than one that cannot be read. Within a class, the later state wins. The best
//! archive becomes the source of the restore, and the others become its fallbacks. The restore is
//! refused if archives of different timelines would give different states.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{ArchiveFacts, LogSearch, PlanRefusal, PlanWarning, RestorePlan, SearchOutcome, ids};
use crate::common::util::clock_record::ClockSetback;
use crate::recovery::restore::choosing::descent::TimelineStates;
use crate::recovery::restore::choosing::moment::{Moment, Point};
use crate::recovery::restore::reading::store::ArchiveError;

/// How suitable an archive is for the requested point in time. A later variant is better than any
/// earlier one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SourceRank {
    /// Among failing archives, the one that was written last ranks highest. It may soon reach the
    /// requested point in time, so its error is the most helpful.
    Fails {
        last_time: i64,
    },
    EndsAt(Recency),
    Reaches(Recency),
}

/// Orders states by time, and then by entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Recency {
    /// The time that the clock would show if it had never stepped back.
    monotonic_time: i64,
    entry: u64,
}

/// Makes the best of these archives the source, and the others its fallbacks.
pub(super) fn best_of<'a>(
    archives: &[&ArchiveFacts<'_>],
    moment: Moment,
) -> Result<RestorePlan, PlanRefusal<'a>> {
    let ends = archives.iter().map(|archive| &search_of(archive).end);
    let is_one_timeline = moment == Moment::Latest || TimelineStates::all(ends).len() == 1;
    let mut setbacks = BTreeSet::new();
    if is_one_timeline {
        // Combine the clock steps of all archives, because an archive that ends before a backward
        // step has no record of it. On its own, that archive would seem to be the newest, and its
        // times would seem unambiguous.
        for archive in archives {
            if let Some(error) = &search_of(archive).repeated_time {
                return Err(error.clone().into());
            }
            setbacks.extend(archive.index.clock.setbacks.iter().copied());
        }
    } else {
        refuse_disagreement(archives, moment)?;
    }
    let mut ranked = archives.to_vec();
    ranked.sort_by_cached_key(|archive| Reverse(SourceRank::new(archive, &setbacks)));
    let (best, others) = (ranked[0], &ranked[1..]);
    if moment == Moment::Latest
        && let Some(plan) = damaged_but_later(best, others)
    {
        return Ok(plan);
    }
    if matches!(search_of(best).outcome, SearchOutcome::EndsAt(_)) {
        // A target that has stopped responding may go further.
        for other in others {
            if let SearchOutcome::Fails { error: error @ ArchiveError::Target(_), .. } =
                &search_of(other).outcome
            {
                return Err(error.clone().into());
            }
        }
    }
    Ok(with_fallbacks(best, others))
}

/// Fails if archives of different timelines may resolve `moment` to different states.
fn refuse_disagreement<'a>(
    archives: &[&ArchiveFacts<'_>],
    moment: Moment,
) -> Result<(), PlanRefusal<'a>> {
    if matches!(moment, Moment::Before(_)) {
        return Err(PlanRefusal::AmbiguousEntry(ids(archives)));
    }
    let mut states = Vec::new();
    for archive in archives {
        if let SearchOutcome::Reaches(state) = search_of(archive).outcome {
            states.push(state);
        }
    }
    if states.iter().any(|state| *state != states[0]) {
        return Err(PlanRefusal::Overlapping(ids(archives)));
    }
    Ok(())
}

/// For the latest state, prefers a damaged or undecryptable archive that goes further than the
/// `best` readable one. The restore then fails and reports the last restorable state, instead of
/// silently losing those writes.
fn damaged_but_later(best: &ArchiveFacts<'_>, others: &[&ArchiveFacts<'_>]) -> Option<RestorePlan> {
    let SearchOutcome::EndsAt(end) = search_of(best).outcome else { return None };
    for other in others {
        if let SearchOutcome::Fails { intact_beyond, .. } = &search_of(other).outcome
            && (intact_beyond.contains(&end) || goes_beyond(other, end))
        {
            let warnings = vec![PlanWarning::IntactButEarlier { archive: best.id, end }];
            return Some(RestorePlan { warnings, ..RestorePlan::new(other.id) });
        }
    }
    None
}

/// Whether an archive has a write after `end`. In a log that cannot be decrypted, any request
/// counts as a write.
fn goes_beyond(archive: &ArchiveFacts<'_>, end: Point) -> bool {
    let state = &search_of(archive).end;
    // The time is that of a request only if the log continues after the newest backup.
    let ends_in_log = archive.index.bases.iter().all(|base| base.entry() < state.backup.index);
    let has_later_request =
        ends_in_log && state.backup.index > end.entry && state.backup.taken_at > end.time;
    state.data_version.changed.index > end.entry || state.may_be_later && has_later_request
}

fn with_fallbacks(best: &ArchiveFacts<'_>, others: &[&ArchiveFacts<'_>]) -> RestorePlan {
    let mut plan = RestorePlan::new(best.id);
    if matches!(search_of(best).outcome, SearchOutcome::Fails { .. }) {
        // If the best archive fails, all of them do, and one error is enough.
        return plan;
    }
    for other in others {
        match &search_of(other).outcome {
            SearchOutcome::Reaches(state) | SearchOutcome::EndsAt(state) => {
                plan.fallbacks.push((other.id, *state));
            }
            SearchOutcome::Fails { error, .. } => {
                plan.warnings
                    .push(PlanWarning::LeftOut { archive: other.id, error: error.clone() });
            }
        }
    }
    plan
}

fn search_of<'f>(archive: &'f ArchiveFacts<'_>) -> &'f LogSearch {
    archive.search.as_ref().expect("the logs on the shortlist were searched")
}

impl SourceRank {
    fn new(archive: &ArchiveFacts<'_>, setbacks: &BTreeSet<ClockSetback>) -> Self {
        match search_of(archive).outcome {
            SearchOutcome::Reaches(state) => Self::Reaches(Recency::new(state, setbacks)),
            SearchOutcome::EndsAt(state) => Self::EndsAt(Recency::new(state, setbacks)),
            SearchOutcome::Fails { .. } => {
                Self::Fails { last_time: archive.last_time.clone().unwrap_or(0) }
            }
        }
    }
}

impl Recency {
    fn new(state: Point, setbacks: &BTreeSet<ClockSetback>) -> Self {
        let mut monotonic_time = state.time;
        for step in setbacks.iter().filter(|step| step.entry <= state.entry) {
            monotonic_time = monotonic_time.saturating_add(step.from.saturating_sub(step.to));
        }
        Self { monotonic_time, entry: state.entry }
    }
}
