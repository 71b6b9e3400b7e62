//! Relates a live cluster to the other timelines (series of states of one cluster) at a target.
//!
//! Two decisions need this: whether the cluster may add a target that another cluster has written
//! to, and whether its own undo log is the only account of a point in time.

use super::descent::{self, StoredState};
use super::divergence::LiveState;
use super::moment::{Moment, Point};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Ancestor;
use crate::engine::files::verdict::CopyVerdict;
use crate::recovery::restore::reading::contents::TargetContents;
use crate::recovery::restore::reading::coverage::POSSIBLE_WRITE;
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::presence::read_target;
use crate::recovery::restore::reading::store::ArchiveError;

/// Another cluster that has written to a target.
pub(crate) struct OtherWriter {
    /// The time of its last backup or archived entry.
    pub(crate) last_write: i64,
    /// Whether the live cluster claims to replace a timeline at the target, because it was restored
    /// from that timeline or has taken over from it.
    pub(crate) is_claimed: bool,
}

impl LiveState {
    /// Whether this cluster's data came from the cluster of `state`.
    fn claims(&self, state: &StoredState) -> bool {
        let cluster = &state.data_version.cluster;
        let names_it = |ancestor: &Ancestor| match ancestor {
            Ancestor::TermRange(name, _) | Ancestor::Alive(name, _) => {
                ancestor.as_source().map_or(name.as_str(), |(source, _)| source) == cluster
            }
            Ancestor::File(name, _) => {
                name == cluster || state.backup.file.sha256.iter().any(|sum| sum.starts_with(name))
            }
        };
        self.replaces.contains(cluster) || self.version.lineage.ancestors.iter().any(names_it)
    }
}

/// Returns `None` if no other cluster has written to the target, or if the live one has already.
/// Files that record no cluster, such as rqlite's backups, do not count.
pub(crate) fn other_writer(location: TargetLocation, live: &LiveState) -> Option<OtherWriter> {
    let (location, stop, own) = (location.folding(), Stop::default(), &live.version.cluster);
    let catalogue = location.store(&stop).ok()?.catalogue();
    if catalogue.is_some_and(|all| all.records.iter().any(|record| record.cluster() == own)) {
        return None;
    }
    let contents = TargetContents::at(&[location], &stop)
        .amended(|states| states.retain(|state| !state.data_version.cluster.is_empty()));
    let states = contents.states();
    if states.iter().any(|state| state.data_version.cluster == *own) {
        return None;
    }
    let newest = descent::top_ranked(states).into_iter().flat_map(|timeline| timeline.0);
    Some(OtherWriter {
        last_write: newest.map(|state| state.backup.taken_at).max()?,
        is_claimed: states.iter().any(|state| live.claims(state)),
    })
}

/// Returns a timeline that has forked from the live one, by a rollback or a takeover, and was being
/// written between the live cluster's `state` and `time`. `live` is called after the target has
/// been read, so that the target cannot hold a later write of this cluster.
pub(crate) fn forked_timeline_at(
    location: &TargetLocation,
    (state, time): (Point, i64),
    live: &dyn Fn() -> LiveState,
) -> Result<Option<String>, ArchiveError> {
    let archives = read_target(&location.clone().folding(), &Stop::default())?;
    let begun = archives.iter().filter(|archive| archive.first().time <= time);
    let ends: Vec<_> = begun.map(|archive| (archive, archive.end(0))).collect();
    let live = live();
    let known = Vec::from_iter(live.version.term_ranges());
    let forked = ends.into_iter().find(|(archive, end)| {
        let version = &end.data_version;
        (version.cluster == live.version.cluster || live.replaces.contains(&version.cluster))
            && version.changed.index > POSSIBLE_WRITE
            && CopyVerdict::evaluate(version.term_range(), &known, true) == CopyVerdict::Ahead
            && end.backup.taken_at > state.time
            // A log that cannot be searched may have such a write.
            && !archive.search(Moment::At(time)).is_ok_and(|(other, _)| other.time <= state.time)
    });
    Ok(forked.map(|(archive, _)| archive.timeline().to_owned()))
}
