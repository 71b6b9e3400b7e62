//! Groups the states at the backup targets into timelines, and decides which timeline is the
//! newest. Restores, `verify`, the list of backups and retention all use this ranking. It does no
//! I/O.
//!
//! Neither clocks nor Raft indexes can order states reliably, because clocks can be wrong and
//! indexes repeat after a data directory is rolled back. The order is therefore based on each
//! state's *lineage*: a random id for each term with a write (a *term range*), and the ancestors
//! that restores have brought in.
//!
//! * A *state* is a backup, or the end of an archived log. A state outranks only the states that it
//!   descends from.
//! * A *timeline* is a series of states of one cluster, each of which descends from the earlier
//!   ones. It may have several archives, each with a different name.
//! * Timelines have *diverged* if none descends from all the others. Only the user can choose among
//!   them.
//!
//! For example, if cluster B is restored from the last state of A, B outranks A. If A then writes
//! again, and B has written too, the two have diverged.
//!
//! `claims` decides whether one timeline has replaced another. `ranking` compares all timelines.

mod claims;
mod ranking;

use std::cmp::Reverse;

use crate::engine::files::lineage::{Ancestor, TermRange};
use crate::engine::files::verdict::DataVersion;
use crate::migrate;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::replication::raft::EntryId;

pub(crate) use claims::next_alive_at;
pub(crate) use ranking::{continuations, idle_restores, newest, top_ranked};

/// A state that a target holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredState {
    /// The position of its target in the configuration.
    pub(crate) target: usize,
    pub(crate) data_version: DataVersion,
    /// The backup's record. Its `sequence` is 0 unless a catalogue lists the backup.
    pub(crate) backup: BackupRecord,
    /// Whether the state is the end of a log. `backup.name` is then the name of the timeline.
    pub(crate) is_log: bool,
    /// Whether a catalogue or an index lists the state, but its file is not at the target.
    pub(crate) is_missing: bool,
    /// Whether a restore has tried this state and failed.
    pub(crate) has_failed: bool,
    /// Whether the last files of its log were not read, so that the log may have later changes than
    /// `data_version`.
    pub(crate) may_be_later: bool,
}

/// The states of one timeline, newest first.
#[derive(Clone, Debug)]
pub(crate) struct TimelineStates<'s>(pub(crate) Vec<&'s StoredState>);

/// Orders the states of a timeline, the oldest first. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StateOrder {
    last_change: EntryId,
    last_entry: u64,
    /// Among equal states, the one at the first target is tried first.
    target: Reverse<usize>,
    sequence: u64,
}

impl StoredState {
    pub(crate) fn new(target: usize, backup: BackupRecord) -> Self {
        let data_version = backup.data_version();
        Self {
            target,
            data_version,
            backup,
            is_log: false,
            is_missing: false,
            has_failed: false,
            may_be_later: false,
        }
    }

    /// The name of the archive that ends with this state, or that continues this backup.
    pub(crate) fn timeline(&self) -> Option<&str> {
        let log_name = self.is_log.then_some(&self.backup.name);
        log_name.or(self.backup.log.as_ref().map(|log| &log.timeline)).map(String::as_str)
    }

    /// The ancestors of a database that is restored from this state. The last term range comes
    /// first.
    pub(crate) fn ancestry(&self) -> Vec<Ancestor> {
        let cluster = &self.data_version.cluster;
        let mut term_ranges = Vec::new();
        if !cluster.is_empty() {
            term_ranges.extend(self.data_version.term_ranges());
        }
        let mut ranges = term_ranges
            .into_iter()
            .map(|term_range| Ancestor::TermRange(cluster.clone(), term_range));
        let replaced =
            self.backup.standing.replaces.iter().map(|cluster| Ancestor::takeover(cluster));
        // A lineage that is too long is truncated at its end. Takeovers (manual failovers) go near
        // the front, because they matter more than old term ranges.
        let first = ranges.next().into_iter().chain(replaced);
        first
            .chain(ranges)
            .chain(self.ancestors().filter(|ancestor| !ancestor.is_note()).cloned())
            .collect()
    }

    /// The states that the cluster has loaded or declared abandoned.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = &Ancestor> {
        self.backup.standing.claims.ancestors.iter().chain(&self.data_version.lineage.ancestors)
    }

    /// Whether the state is a backup whose log was skipped; see `restore::reading::closed`.
    pub(crate) fn has_skipped_log(&self) -> bool {
        self.may_be_later && !self.is_log
    }

    fn order(&self) -> StateOrder {
        StateOrder {
            last_change: self.data_version.changed,
            last_entry: self.backup.index,
            target: Reverse(self.target),
            sequence: self.backup.sequence,
        }
    }

    /// Whether the cluster has ever changed its data.
    fn has_data(&self) -> bool {
        self.data_version.changed.index > 0
    }

    /// Compares by wall-clock time, and within one millisecond by the catalogue's sequence numbers.
    fn is_taken_after(&self, other: &Self) -> bool {
        if self.backup.taken_at == other.backup.taken_at {
            return self.backup.sequence > other.backup.sequence;
        }
        self.backup.taken_at > other.backup.taken_at
    }

    /// The time of the state's last entry if that is known, or else the time at which it was taken.
    fn entry_time(&self) -> i64 {
        match &self.backup.log {
            Some(log) if log.start.applied_state.clock > 0 => log.start.applied_state.clock,
            Some(_) | None => self.backup.taken_at,
        }
    }

    /// Whether this state was stored after `other`. The sequence numbers of a catalogue are
    /// preferred, because they do not depend on a clock.
    pub(crate) fn is_stored_after(&self, other: &Self) -> bool {
        if self.target == other.target && self.backup.sequence > 0 && other.backup.sequence > 0 {
            return self.backup.sequence > other.backup.sequence;
        }
        // A log only has the times of its entries, and a backup is taken some time after its last
        // entry, so compare the times of the entries.
        if self.is_log || other.is_log {
            return self.entry_time() > other.entry_time();
        }
        self.backup.taken_at > other.backup.taken_at
    }

    /// Whether this state descends from `old` within one cluster, or both belong to the same
    /// archive.
    fn continues(&self, old: &Self) -> bool {
        let is_one_log = self.target == old.target
            && self.timeline().is_some_and(|name| old.timeline() == Some(name));
        // If `old` may lie on a branch that a rollback has abandoned, entry numbers that merely fit
        // are not enough evidence: the random ids of the terms must match.
        let needs_ids = old.backup.is_left && !self.backup.is_left || old.is_stored_after(self);
        self.data_version.continues(&old.data_version, needs_ids) || is_one_log
    }
}

impl<'s> TimelineStates<'s> {
    /// Groups states into timelines.
    pub(crate) fn all(states: impl IntoIterator<Item = &'s StoredState>) -> Vec<Self> {
        let mut states: Vec<&StoredState> = states.into_iter().collect();
        states.sort_by_cached_key(|state| Reverse(state.order()));
        let mut all: Vec<Self> = Vec::new();
        for state in states {
            match all.iter_mut().find(|timeline| {
                timeline.descends_from(state) && !state.has_abandoned(timeline.head())
            }) {
                Some(timeline) => timeline.0.push(state),
                None => all.push(Self(vec![state])),
            }
        }
        all.sort_by_cached_key(|timeline| Reverse(timeline.head().backup.taken_at));
        all
    }

    /// Whether this timeline descends from `old`. It asks the state closest to `old`, because a
    /// lineage has a limited length and later states may no longer record `old`.
    fn descends_from(&self, old: &StoredState) -> bool {
        let is_later =
            |state: &&&StoredState| state.data_version.changed >= old.data_version.changed;
        self.0.iter().rfind(is_later).is_some_and(|closest| closest.continues(old))
    }

    /// The newest state.
    pub(crate) fn head(&self) -> &'s StoredState {
        self.0[0]
    }

    pub(crate) fn backups(&self) -> impl DoubleEndedIterator<Item = &'s StoredState> {
        self.0.iter().copied().filter(|state| !state.is_log)
    }

    /// The ends of the timeline's archives, latest first.
    pub(crate) fn logs(&self) -> impl Iterator<Item = &'s StoredState> {
        self.0.iter().copied().filter(|state| state.is_log)
    }

    /// The name that the user passes to `--timeline`.
    pub(crate) fn name(&self) -> String {
        let log = self.logs().next().and_then(StoredState::timeline);
        log.map_or_else(|| short_name(self.head()), str::to_owned)
    }

    /// Returns the states of the timeline with this name, including those that it shares with
    /// diverged timelines.
    pub(crate) fn named(name: &str, states: &'s [StoredState]) -> Option<Self> {
        let all = Self::all(states);
        let had_name =
            |state: &&StoredState| state.timeline() == Some(name) || short_name(state) == name;
        let exact = all.iter().find(|timeline| timeline.name() == name);
        // Diverged timelines share the earlier states that had this name, so the last such state
        // decides.
        let last = states.iter().filter(had_name).max_by_key(|state| state.order());
        let matching = exact.or_else(|| {
            all.iter().find(|timeline| last.is_some_and(|state| timeline.0.contains(&state)))
        })?;
        let members = states
            .iter()
            .filter(|state| matching.0.contains(state) || matching.descends_from(state));
        Self::all(members).into_iter().find(|timeline| timeline.head() == matching.head())
    }

    /// Whether this timeline contains all writes of `old`, or `old` was abandoned in its favour.
    pub(crate) fn outranks(&self, old: &Self) -> bool {
        let (head, new) = (old.head(), self.head());
        if new.has_data() != head.has_data() {
            return new.has_data();
        }
        // Without data or without a cluster name, descent is unknown, so compare the times.
        if !new.has_data()
            || new.data_version.cluster.is_empty()
            || head.data_version.cluster.is_empty()
        {
            return new.is_taken_after(head);
        }
        match self.claim_on(old) {
            Some(time) => time >= old.alive_at(),
            None => migrate::restores::may_be_restored_from(self, old),
        }
    }

    /// Returns the timeline's backup whose SHA-256 has this prefix.
    fn backup_by_sha256(&self, sha256: &str) -> Option<&'s StoredState> {
        self.backups()
            .find(|state| state.backup.file.sha256.iter().any(|digest| digest.starts_with(sha256)))
    }
}

/// The name of a timeline that has no archive: its cluster, and the id of its last term range.
fn short_name(state: &StoredState) -> String {
    let TermRange { id, last, .. } = state.data_version.term_range();
    format!("{}-{:06x}", state.data_version.cluster, if id == 0 { last } else { id.into() })
}

#[cfg(test)]
mod tests;
