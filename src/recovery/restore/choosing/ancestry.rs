//! Computes the ancestry of a restored database: the states that it descends from, and the
//! timelines (sequences of states) that it replaces.
//!
//! A restore stores the result in the new database's lineage, and every later backup carries it.
//! `descent` uses it to rank the new cluster above the old ones.
//!
//! The *source* of the database is the state that is loaded, never a later state of the same
//! timeline. A user who names a timeline also abandons the timelines that diverged from it, so that
//! later restores do not ask about them again.

use std::collections::BTreeSet;

use super::descent::{self, StoredState, TimelineStates};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::{Ancestor, Lineage, SOURCES_MAX, TermRange};
use crate::recovery::restore::reading::contents::{Extent, Logs, TargetContents};
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::open_target::OpenTarget;

/// Maximum number of timelines that a restored database records as abandoned. Each of them has
/// recorded its own predecessors.
const HEADS_MAX: usize = 32;

/// Returns, as sources, the `loaded` state, then its own sources, and then its earlier term ranges.
fn sources(loaded: &StoredState) -> impl Iterator<Item = Ancestor> {
    let version = &loaded.data_version;
    let last = loaded.backup.index.max(version.changed.index);
    let source = Ancestor::source(&version.cluster, TermRange { last, ..version.term_range() });
    let earlier = version.as_sources().skip(usize::from(version.term_range().id != 0));
    (!version.cluster.is_empty()).then_some(source).into_iter().chain(earlier).take(SOURCES_MAX)
}

/// Reads the targets, and returns the ancestry of the state after `entry` of `timeline`. `is_named`
/// means that the user chose this timeline explicitly.
pub(crate) fn ancestry(
    locations: &[TargetLocation],
    timeline: &str,
    entry: u64,
    is_named: bool,
    stop: &Stop,
) -> Lineage {
    let extent = Extent { has_log_ends: true, ..Logs::Configured.into() };
    let contents = TargetContents::read(OpenTarget::all(locations, stop), extent, stop);
    let states = contents.states();
    let in_timeline = states.iter().filter(|state| state.timeline() == Some(timeline));
    let Some(end) = in_timeline.clone().find(|state| state.is_log) else {
        return Lineage::default();
    };
    let mut loaded = StoredState { data_version: end.data_version.back_to(entry), ..end.clone() };
    loaded.backup.index = entry;
    // A later load may have added ancestors to the end of the log. Each load is followed by a
    // backup, so use the ancestors of the last backup up to `entry`.
    let backups = in_timeline.filter(|state| !state.is_log && state.backup.index <= entry);
    if let Some(base) = backups.max_by_key(|state| state.backup.index) {
        loaded.data_version.lineage.ancestors.clone_from(&base.data_version.lineage.ancestors);
    }
    let mut ancestry = for_state(states, timeline, &loaded, is_named);
    ancestry.add_notes(contents.closing_notes(&ancestry.ancestors));
    ancestry
}

/// Returns the ancestry of the state `loaded`, which belongs to the timeline `name`.
pub(in crate::recovery::restore) fn for_state(
    states: &[StoredState],
    name: &str,
    loaded: &StoredState,
    is_named: bool,
) -> Lineage {
    let mut timelines = Vec::new();
    let mut heads = vec![loaded];
    if let Some(chosen) = TimelineStates::named(name, states) {
        timelines = abandoned_timelines(states, &chosen, loaded, is_named);
        for timeline in &timelines {
            // Record the newest state at each target, because a later restore may read only one
            // target.
            let mut targets = BTreeSet::new();
            heads.extend(timeline.0.iter().filter(|state| targets.insert(state.target)));
        }
        timelines.insert(0, chosen);
    }
    let ancestries: Vec<_> = heads.into_iter().map(StoredState::ancestry).collect();
    // The last term range of a timeline represents the whole timeline, as long as a target has that
    // state.
    let last_ranges = ancestries.iter().filter_map(|all| all.first()).take(HEADS_MAX);
    let mut ancestors: Vec<Ancestor> = last_ranges.cloned().collect();
    for timeline in timelines.iter().take(HEADS_MAX) {
        if let Some(time) =
            timeline.0.iter().filter_map(|state| state.backup.standing.alive_at).max()
        {
            ancestors.push(Ancestor::Alive(timeline.head().data_version.cluster.clone(), time));
        }
    }
    ancestors.extend(sources(loaded));
    ancestors
        .extend(ancestries.into_iter().flatten().filter(|ancestor| ancestor.as_source().is_none()));
    let mut ancestry = Lineage::default();
    ancestry.add_ancestors(ancestors);
    ancestry
}

/// Returns the other timelines that the restored database replaces.
fn abandoned_timelines<'s>(
    states: &'s [StoredState],
    chosen: &TimelineStates<'s>,
    loaded: &StoredState,
    is_named: bool,
) -> Vec<TimelineStates<'s>> {
    let mut others = TimelineStates::all(states);
    // Leave out timelines whose log was skipped (see `closed`): their end is unknown, and an
    // earlier claim covers it.
    others.retain(|other| {
        other.head() != chosen.head() && !other.0.iter().all(|state| state.has_skipped_log())
    });
    if is_named {
        return others;
    }
    let is_newest =
        matches!(&descent::top_ranked(states)[..], [only] if only.head() == chosen.head());
    // Otherwise the database only inherits, through the ancestors of `loaded`, the timelines that
    // `loaded` had already abandoned.
    let has_all = loaded.data_version.changed >= chosen.head().data_version.changed;
    if is_newest && has_all { others } else { Vec::new() }
}
