//! Computes the ancestry of a restored database: the states that it descends from.
//!
//! That is the state which is loaded, and never a later one of the same timeline. Whoever names a
//! timeline also gives up those that diverged from it, so nobody is asked about them again.

use std::collections::BTreeSet;

use super::location::Location;
use super::plan::{self, History, Stored};
use super::shelf::Shelf;
use super::survey::Survey;
use crate::db::lineage::{Ancestor, Lineage};
use crate::stop::Stop;

/// The timelines that a restored database names as given up. Each has named those before it.
const HEADS_MAX: usize = 32;

/// The ancestry of the state after an entry of a timeline.
pub(crate) fn origin(
    locations: &[Location],
    timeline: &str,
    entry: u64,
    is_named: bool,
    stop: &Stop,
) -> Lineage {
    let shelves = locations.iter().filter_map(|location| Shelf::of(location, stop).ok());
    let states = Survey::with_logs(&mut shelves.collect::<Vec<_>>(), stop).states;
    let own = states.iter().filter(|state| state.timeline() == Some(timeline));
    let Some(end) = own.clone().find(|state| state.is_log) else { return Lineage::default() };
    let mut loaded = Stored { position: end.position.back_to(entry), ..end.clone() };
    // A later load may have added ancestors. Each load is followed by a backup.
    let copies = own.filter(|state| !state.is_log && state.copy.index <= entry);
    if let Some(base) = copies.max_by_key(|state| state.copy.index) {
        loaded.position.lineage.ancestors.clone_from(&base.position.lineage.ancestors);
    }
    of_state(&states, timeline, &loaded, is_named)
}

/// The ancestry of the state `loaded`, which belongs to the timeline with this name.
pub(super) fn of_state(states: &[Stored], name: &str, loaded: &Stored, is_named: bool) -> Lineage {
    let mut histories = Vec::new();
    let mut heads = vec![loaded];
    if let Some(own) = History::named(name, states) {
        histories = given_up(states, &own, loaded, is_named);
        for history in &histories {
            // A restore may later read one target alone.
            let mut targets = BTreeSet::new();
            heads.extend(history.0.iter().filter(|state| targets.insert(state.target)));
        }
        histories.insert(0, own);
    }
    let bequests: Vec<_> = heads.into_iter().map(Stored::bequest).collect();
    // The last term range of a timeline stands for all of it, as long as a target has that state.
    let last_stretches = bequests.iter().filter_map(|all| all.first()).take(HEADS_MAX);
    let mut forebears: Vec<Ancestor> = last_stretches.cloned().collect();
    for history in histories.iter().take(HEADS_MAX) {
        if let Some(time) = history.0.iter().filter_map(|state| state.copy.alive_at).max() {
            forebears.push(Ancestor::Alive(history.head().position.cluster.clone(), time));
        }
    }
    forebears.extend(bequests.into_iter().flatten());
    let mut origin = Lineage::default();
    origin.add_ancestors(forebears);
    origin
}

/// The other timelines whose place the restored database takes.
fn given_up<'s>(
    states: &'s [Stored],
    own: &History<'s>,
    loaded: &Stored,
    is_named: bool,
) -> Vec<History<'s>> {
    let mut others = History::all(states);
    others.retain(|other| other.head() != own.head());
    if is_named {
        if let Some(later) = others.iter().find(|other| other.outranks(own)) {
            log::warn!(
                "the history {} has taken the place of {}, and its writes are left out. To get \
                 them, give that name as the timeline",
                later.name(),
                own.name()
            );
        }
        return others;
    }
    let is_newest = matches!(&plan::unbeaten(states)[..], [only] if only.head() == own.head());
    // Otherwise `loaded` keeps what it has given up itself, through its ancestors.
    let has_all = loaded.position.changed >= own.head().position.changed;
    if is_newest && has_all { others } else { Vec::new() }
}
