//! Finds the newest of several timelines (series of states of one cluster), or the timelines that
//! have diverged.
//!
//! Each pair is compared with `TimelineStates::outranks`. The result is the set of timelines that
//! no other outranks; if there are several, they have diverged.
//!
//! An *idle restore* is a cluster that has loaded a state or taken over from another cluster, and
//! has written nothing since. The timeline that its data came from is its *source*. Because an idle
//! restore holds nothing beyond its source, it has not diverged from the source, nor from a
//! timeline that outranks the source. This keeps a restore drill from forcing the user to choose a
//! timeline.

use super::{StoredState, TimelineStates};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::files::lineage::Ancestor;

struct TimelineRanking<'s> {
    /// All timelines, the most recently stored first.
    all: Vec<TimelineStates<'s>>,
    /// `beats[new][old]` is true if the timeline `new` ranks above `old`.
    beats: Vec<Vec<bool>>,
    /// The position in `all` of each idle restore, and that of its source.
    idle: Vec<(usize, usize)>,
}

impl<'s> TimelineRanking<'s> {
    fn new(states: impl IntoIterator<Item = &'s StoredState>) -> Self {
        let all = TimelineStates::all(states);
        let (mut beats, mut idle) = (Vec::new(), Vec::new());
        for (number, new) in all.iter().enumerate() {
            beats
                .push(all.iter().map(|old| !std::ptr::eq(new, old) && new.outranks(old)).collect());
            if let Some(source) = all.iter().position(|old| is_idle_restore(new, old)) {
                idle.push((number, source));
            }
        }
        let mut ranking = Self { all, beats, idle };
        // Repeat until nothing changes, because the source of one idle restore may be another.
        while ranking.lower_idle_restores() {}
        ranking
    }

    /// Ranks idle restores below the timelines from which they only seem to have diverged. Returns
    /// whether anything has changed.
    fn lower_idle_restores(&mut self) -> bool {
        let mut has_changed = false;
        for &(idle, source) in self.idle.iter().rev() {
            for other in 0..self.all.len() {
                if other == idle || self.beats[idle][other] || self.beats[other][idle] {
                    continue;
                }
                // If so, `idle` is a cluster in use that only serves reads, and `other` is a
                // restore drill from it.
                let is_outlived = self.all[other].is_outlived_by(&self.all[idle]);
                if other == source || (self.beats[other][source] && !is_outlived) {
                    self.beats[other][idle] = true;
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    fn is_beaten(&self, old: usize) -> bool {
        self.beats.iter().any(|new| new[old])
    }

    /// The timelines that no other beats, and those that only beat each other in a cycle.
    fn best(&self) -> Vec<TimelineStates<'s>> {
        let count = self.all.len();
        let mut is_below = vec![false; count];
        let mut open: Vec<usize> = (0..count).filter(|old| !self.is_beaten(*old)).collect();
        while let Some(new) = open.pop() {
            for old in (0..count).filter(|old| self.beats[new][*old]) {
                if !std::mem::replace(&mut is_below[old], true) {
                    open.push(old);
                }
            }
        }
        (0..count)
            .filter(|number| !is_below[*number])
            .map(|number| self.all[number].clone())
            .collect()
    }
}

/// Whether `new` has written nothing, and `source` can still restore everything that `new` has
/// loaded.
fn is_idle_restore(new: &TimelineStates<'_>, source: &TimelineStates<'_>) -> bool {
    let head = &new.head().data_version;
    let cluster = &source.head().data_version.cluster;
    if *cluster == head.cluster || new.0.iter().any(|state| state.may_be_later) {
        return false;
    }
    let mut lineages = new.0.iter().map(|state| &state.data_version.lineage);
    let unwritten = lineages.find(|lineage| lineage.only_loaded == Some(head.changed.index));
    let usable = source.0.iter().filter(|state| !state.is_missing && !state.has_failed);
    let mut positions = usable.map(|state| &state.data_version);
    if new.head().backup.standing.replaces.contains(cluster) {
        return positions.any(|position| position.includes(head.term_range(), true));
    }
    match unwritten.and_then(|lineage| lineage.ancestors.first()) {
        Some(Ancestor::TermRange(name, loaded)) => {
            name == cluster && positions.any(|position| position.includes(*loaded, false))
        }
        Some(Ancestor::File(name, _)) => source.backup_by_sha256(name).is_some_and(|file| {
            positions.any(|version| version.changed >= file.data_version.changed)
        }),
        Some(Ancestor::Alive(..)) | None => false,
    }
}

/// Returns the timelines that no other outranks, the most recently stored first. If there are
/// several, they have diverged.
pub(crate) fn top_ranked(states: &[StoredState]) -> Vec<TimelineStates<'_>> {
    let mut listed = TimelineRanking::new(states).best();
    if planted(InjectedBug::RestoreDoesNotAsk) {
        listed.truncate(1);
    }
    if listed.len() <= 1 {
        return listed;
    }
    // A user who has deleted the backups of a diverged timeline has chosen against it.
    let present = TimelineRanking::new(states.iter().filter(|state| !state.is_missing)).best();
    if present.is_empty() { listed } else { present }
}

/// Returns the newest timeline, or `None` if there is no state. If timelines have diverged, returns
/// them as the error, unless `accepts_any` is set.
pub(crate) fn newest(
    states: &[StoredState],
    accepts_any: bool,
) -> Result<Option<TimelineStates<'_>>, Vec<TimelineStates<'_>>> {
    let best = top_ranked(states);
    if best.len() > 1 && !accepts_any {
        return Err(best);
    }
    Ok(best.into_iter().next())
}

/// Returns the idle restores that another timeline ranks above.
pub(crate) fn idle_restores(states: &[StoredState]) -> Vec<TimelineStates<'_>> {
    let ranking = TimelineRanking::new(states);
    let beaten = ranking.idle.iter().filter(|(idle, _)| ranking.is_beaten(*idle));
    beaten.map(|(idle, _)| ranking.all[*idle].clone()).collect()
}

/// Like [`top_ranked`], among the timeline with this name and the timelines that continue it. For a
/// node's start (`is_start`), a cluster whose start was configured with the same name counts even
/// if its claim to replace that timeline is void.
pub(crate) fn continuations<'s>(
    name: &str,
    is_start: bool,
    states: &'s [StoredState],
) -> Vec<TimelineStates<'s>> {
    let (named_head, choice) = (
        TimelineStates::named(name, states).map(|timeline| timeline.head()),
        Ancestor::choice(name),
    );
    let (mut chain, mut rest): (Vec<_>, Vec<_>) =
        TimelineStates::all(states).into_iter().partition(|timeline| {
            Some(timeline.head()) == named_head
                || is_start
                    && timeline
                        .0
                        .iter()
                        .flat_map(|state| state.ancestors())
                        .any(|ancestor| *ancestor == choice)
        });
    while let Some(at) = rest.iter().position(|new| chain.iter().any(|old| new.continues(old))) {
        chain.push(rest.remove(at));
    }
    TimelineRanking::new(chain.into_iter().flat_map(|timeline| timeline.0)).best()
}

impl TimelineStates<'_> {
    /// Whether this timeline has loaded a state of `source`, and has written nothing since.
    pub(crate) fn is_idle_restore_of(&self, source: &Self) -> bool {
        is_idle_restore(self, source)
    }
}
