//! Checks, for a leader, whether a plain restore from its target would yield the leader's own
//! state.
//!
//! That is not so if the target also holds another timeline (a series of states of one cluster)
//! that outranks the leader's or has diverged from it, for example after a second cluster has
//! written there. The operator should learn this before a restore is needed.
//!
//! The check reads the target as a restore does, and uses the same ranking from `descent`. A leader
//! may not have the key to decrypt the logs. Any entry of another log then counts as a write,
//! unless a *claim* (a record that one timeline replaces another up to some entry) covers it.

use std::collections::{BTreeMap, BTreeSet};

use super::choices::describe_end;
use super::descent::{self, StoredState, TimelineStates};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::{Ancestor, Lineage};
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::recovery::restore::format::index::is_run_of;
use crate::recovery::restore::reading::catalogue_file;
use crate::recovery::restore::reading::closed::closed_logs;
use crate::recovery::restore::reading::contents::{Extent, Logs, TargetContents};
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::reader::Archive;
use crate::recovery::restore::reading::store::{ArchiveError, ArchiveStore};
use crate::replication::raft::EntryId;

/// What a leader knows about its own cluster.
pub(crate) struct LiveState {
    pub(crate) version: DataVersion,
    /// The name of the archive that the leader writes at the target.
    pub(crate) timeline: Option<String>,
    /// The clusters that this one has replaced by takeovers (manual failovers).
    pub(crate) replaces: Vec<String>,
}

/// Describes the timeline that keeps a plain restore from yielding the live state.
#[derive(Clone)]
pub(crate) struct TimelineDivergence {
    /// Whether the restore would ask the user to choose. Otherwise it would use the other timeline.
    pub(crate) would_ask: bool,
    /// Whether the user has made that choice, and only the first backup of its result is missing.
    is_settled: bool,
    /// The name of the other timeline. If there are several, it is the one that was stored last.
    pub(crate) name: String,
    pub(crate) has_log: bool,
    /// Whether the other timeline is the cluster's own, from before its data was rolled back.
    pub(crate) is_rolled_back: bool,
    /// The term of the other timeline's last write, if the live cluster is certain not to have it.
    pub(crate) lost_term: Option<u64>,
    /// A description of the other timeline's last write and size.
    pub(crate) end: String,
    /// A backup with these `claims` and this `alive_at` would rank as the newest.
    pub(crate) claims: Lineage,
    pub(crate) alive_at: Option<u64>,
}

/// A summary of what other writers have stored at a target, which costs a few small requests. While
/// it stays equal, so does the result of [`find_divergence`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ForeignActivity {
    catalogue_version: String,
    timelines: Vec<String>,
    /// The last file of each run of the other timelines.
    log_ends: BTreeMap<String, u32>,
}

impl ForeignActivity {
    /// Returns `None` if the target cannot report it. `own` is the caller's timeline.
    pub(crate) fn read(store: &ArchiveStore, own: &str) -> Result<Option<Self>, ArchiveError> {
        let Ok(Some(catalogue_version)) = catalogue_file::version(store.backend()) else {
            return Ok(None);
        };
        let timelines = store.timelines()?;
        let ends = if timelines == [own] { Some(BTreeMap::new()) } else { store.run_ends()? };
        Ok(ends.map(|mut log_ends| {
            log_ends.retain(|run, _| !is_run_of(run, own));
            Self { catalogue_version, timelines, log_ends }
        }))
    }
}

impl LiveState {
    fn is_own(&self, state: &StoredState) -> bool {
        self.version.continues(&state.data_version, state.backup.is_left)
    }

    /// Whether the live state claims `timeline` up to its last write and its last sign of life.
    fn has_claimed(&self, timeline: &TimelineStates<'_>) -> bool {
        let (ancestors, head) = (&self.version.lineage.ancestors, timeline.head());
        let seen_at = ancestors.iter().filter_map(|ancestor| match ancestor {
            Ancestor::Alive(name, time) if *name == head.data_version.cluster => Some(*time),
            _ => None,
        });
        head.is_claimed_by(ancestors) && seen_at.max().unwrap_or(0) >= timeline.alive_at()
    }

    /// Whether the live cluster has all writes of `state`.
    pub(in crate::recovery::restore) fn holds(&self, state: &StoredState) -> bool {
        let version = &state.data_version;
        self.is_own(state)
            || version.changed.index == 0
            || self.version.verdict_on(version) == CopyVerdict::Ancestor
            || self.replaces.contains(&version.cluster)
                && self.version.includes(version.term_range(), true)
    }
}

/// Returns `None` if a plain restore would yield the live state. `live` is called after the target
/// has been read, so that the target cannot hold a later write of this cluster.
pub(crate) fn find_divergence(
    location: TargetLocation,
    live: &dyn Fn() -> LiveState,
    stop: &Stop,
) -> Result<Option<TimelineDivergence>, ArchiveError> {
    compare(location, live, || Logs::Configured, stop)
}

/// Like [`find_divergence`], for a writer that may have stored nothing yet. A target without an
/// archive is then no error, and neither are diverged timelines among which its restore has chosen.
pub(crate) fn find_divergence_at_start(
    location: TargetLocation,
    live: &dyn Fn() -> LiveState,
    stop: &Stop,
) -> Result<Option<TimelineDivergence>, ArchiveError> {
    let divergence = compare(location, live, || Logs::ConfiguredIfAny, stop)?;
    Ok(divergence.filter(|divergence| !divergence.is_settled))
}

fn compare(
    location: TargetLocation,
    live: &dyn Fn() -> LiveState,
    logs: fn() -> Logs,
    stop: &Stop,
) -> Result<Option<TimelineDivergence>, ArchiveError> {
    let mut location = location.folding();
    let mut closed = closed_logs(&location, &location.catalogue(stop).unwrap_or_default(), stop);
    closed.remove(&live().timeline.unwrap_or_default());
    location.skipped.clone_from(&closed);
    let (contents, state) = (TargetContents::whole(&location, logs(), stop)?, live());
    let contents = with_true_ends(contents, &state, &closed)?;
    if (closed.is_empty() || contents.is_decided()) && evaluate(&contents, &state).is_none() {
        return Ok(None);
    }
    // Read again without skipping any log. This also corrects for a backup that was stored during
    // the first read.
    location.skipped.clear();
    let extent = Extent { has_log_ends: true, ..logs().into() };
    let (contents, state) = (TargetContents::whole(&location, extent, stop)?, live());
    let contents = with_true_ends(contents, &state, &closed)?;
    let Some(mut divergence) = evaluate(&contents, &state) else { return Ok(None) };
    // The claims cover the entries that could not be read too.
    let contents =
        contents.amended(|states| states.iter_mut().for_each(|end| end.may_be_later = false));
    divergence.claims.add_notes(contents.closing_notes(&divergence.claims.ancestors));
    Ok(Some(divergence))
}

/// Replaces the end of the leader's own log by the live state. In another log that cannot be
/// decrypted, the last request counts as a write, unless that log is `closed` or a restore or
/// takeover has received it.
fn with_true_ends(
    contents: TargetContents,
    live: &LiveState,
    closed: &BTreeSet<String>,
) -> Result<TargetContents, ArchiveError> {
    let mut ends = Vec::new();
    for (at, end) in contents.states().iter().enumerate().filter(|(_, state)| state.is_log) {
        if live.timeline.as_ref() == Some(&end.backup.name) {
            let data_version = live.version.clone();
            ends.push((at, StoredState { data_version, may_be_later: false, ..end.clone() }));
        } else if end.may_be_later && !closed.contains(&end.backup.name) {
            let index = contents.archive_of(end).map_or(Ok(0), last_request)?;
            if index > end.data_version.changed.index && !is_inherited(&contents, end, index) {
                let DataVersion { cluster, changed, lineage, .. } = &end.data_version;
                let data_version = DataVersion::at(cluster, EntryId { index, ..*changed }, lineage);
                ends.push((at, StoredState { data_version, ..end.clone() }));
            }
        }
    }
    Ok(contents.amended(|states| ends.into_iter().for_each(|(at, end)| states[at] = end)))
}

/// The last entry of the last log file that contains a request. Other entries change no data.
fn last_request(archive: &Archive) -> Result<u64, ArchiveError> {
    for position in (0..archive.index.file_count()).rev() {
        let summary = match archive.store.summary(&archive.index, position) {
            // The index and the backups are then all that is known of this timeline.
            Err(_) if archive.store.is_cold(&archive.index, position) => break,
            summary => summary?,
        };
        if let Ok(file) = summary
            && file.time.is_some()
        {
            return Ok(file.last);
        }
    }
    Ok(0)
}

/// Whether a restore or a takeover has received the log that ends with `end`, up to `entry`.
fn is_inherited(contents: &TargetContents, end: &StoredState, entry: u64) -> bool {
    let version = &end.data_version;
    let mut range = version.term_range();
    range.last = entry;
    let mut takeovers = contents.archives().filter_map(|archive| archive.index.takeover.as_ref());
    takeovers.any(|takeover| {
        takeover.parent.as_ref() == Some(&end.backup.name) && takeover.last.1 >= entry
    }) || contents
        .states()
        .iter()
        .any(|state| state.data_version.has_loaded(&version.cluster, range))
}

/// The state that a restore of this timeline would yield.
fn restored<'s>(timeline: &TimelineStates<'s>) -> &'s StoredState {
    timeline.0.iter().copied().find(|state| !state.is_missing).unwrap_or(timeline.head())
}

/// Ranks the timelines as a restore would. Returns `None` if that restore would yield the live
/// state.
fn evaluate(contents: &TargetContents, live: &LiveState) -> Option<TimelineDivergence> {
    let top = descent::top_ranked(contents.states());
    let (own, others): (Vec<_>, Vec<_>) = TimelineStates::all(contents.states())
        .into_iter()
        .partition(|timeline| live.is_own(restored(timeline)));
    if let [only] = &top[..] && live.holds(restored(only))
        // An older state of another cluster is equivalent only if this cluster has written nothing.
        && own.iter().all(|timeline| live.is_own(restored(only)) || timeline.is_idle_restore_of(only) || timeline.head().data_version.changed.index == 0)
    {
        return None;
    }
    let other = top.iter().find(|timeline| !live.is_own(restored(timeline))).or(top.last())?;
    let mut abandoned = Vec::new();
    for timeline in [other].into_iter().chain(&top).chain(&others) {
        let version = &timeline.head().data_version;
        if timeline.head() == other.head() || !live.is_own(restored(timeline)) {
            abandoned.push(Ancestor::TermRange(version.cluster.clone(), version.term_range()));
            abandoned.push(Ancestor::Alive(version.cluster.clone(), timeline.alive_at()));
        }
    }
    let mut claims = Lineage::default();
    claims.add_ancestors(abandoned);
    let others = TimelineStates(others.into_iter().flat_map(|timeline| timeline.0).collect());
    let now = os::unix_milliseconds().unsigned_abs();
    Some(TimelineDivergence {
        would_ask: top.len() > 1,
        is_settled: own.is_empty()
            && top.iter().any(|timeline| live.holds(restored(timeline)))
            && top.iter().all(|timeline| live.has_claimed(timeline)),
        name: other.name(),
        has_log: other.logs().next().is_some(),
        is_rolled_back: other.head().data_version.cluster == live.version.cluster,
        lost_term: (other.0.iter())
            .filter(|state| !(live.holds(state) || state.is_log && state.may_be_later))
            .map(|state| state.data_version.changed.term)
            .max(),
        end: describe_end(other, &Vec::from_iter(contents.archives())),
        claims,
        alive_at: own
            .iter()
            .map(|timeline| timeline.next_alive_at(&others, now).unwrap_or(timeline.alive_at()))
            .max()
            .filter(|at| *at > 0),
    })
}
