//! Groups stored states into timelines, and decides which is the newest. It does no I/O.
//!
//! A *state* is a backup or the end of an archive. A state outranks only the states that it
//! descends from. A *timeline* is a series of states of one cluster, each of which descends from
//! those before. It may have several archives, each with a name of its own. Timelines have
//! *diverged* if none descends from all the others. Only the user can choose among them.
//!
//! A restored cluster descends only from the state that it has loaded. It does not outrank a
//! cluster that was seen alive afterwards. `ranking` compares all timelines with each other.

mod ranking;

use std::cmp::Reverse;

use super::catalogue::Entry;
use crate::db::lineage::{Ancestor, Lineage, TermRange};
use crate::raft::EntryId;

pub(crate) use ranking::{idle_restores, newest, unbeaten};

/// A takeover replaces a cluster however long that stays alive.
const FOR_EVER: u64 = i64::MAX.unsigned_abs();

/// Identifies the data of a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// Empty for a file that says nothing of itself.
    pub(crate) cluster: String,
    /// The last entry that changed the data.
    pub(crate) changed: EntryId,
    pub(crate) lineage: Lineage,
}

/// A state that a target holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The number of its target.
    pub(crate) target: usize,
    pub(crate) position: Position,
    /// Its `sequence` is 0 unless a catalogue lists it.
    pub(crate) copy: Entry,
    /// It is the end of the timeline that `backup` names.
    pub(crate) is_log: bool,
    /// A list names it, but the target does not show its file.
    pub(crate) is_missing: bool,
    /// A restore has tried it in vain.
    pub(crate) is_spent: bool,
    /// The last files of its log cannot be read, so it may have later changes than `position`.
    pub(crate) may_be_later: bool,
}

/// States of one cluster, the newest first.
#[derive(Clone, Debug)]
pub(crate) struct History<'s>(pub(crate) Vec<&'s Stored>);

/// Orders the states of a timeline, the oldest first. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StateOrder {
    last_change: EntryId,
    last_entry: u64,
    /// Of equal states, that at the first target is tried first.
    target: Reverse<usize>,
    sequence: u64,
}

impl Position {
    /// Parses a tag, which is `CLUSTER-TERM-INDEX.SEED`.
    pub(crate) fn of(tag: &str, lineage: &Lineage) -> Option<Self> {
        let mut parts = tag.rsplitn(3, '-');
        let index = parts.next()?.split('.').next()?.parse().ok()?;
        let changed = EntryId { term: parts.next()?.parse().ok()?, index };
        Some(Self::at(parts.next()?, changed, lineage))
    }

    pub(crate) fn at(cluster: &str, changed: EntryId, lineage: &Lineage) -> Self {
        Self { cluster: cluster.to_owned(), changed, lineage: lineage.clone().up_to(changed) }
    }

    /// The state of the same timeline after an entry, which need not have changed data.
    pub(crate) fn back_to(&self, entry: u64) -> Self {
        if entry >= self.changed.index {
            return self.clone();
        }
        let stretch = self.lineage.term_ranges.iter().find(|stretch| stretch.last >= entry);
        let term = stretch.map_or(self.changed.term, |stretch| stretch.term);
        Self::at(&self.cluster, EntryId { term, index: entry }, &self.lineage)
    }

    fn stretch(&self) -> TermRange {
        let unnamed = TermRange { term: self.changed.term, id: 0, last: self.changed.index };
        self.lineage.term_ranges.last().copied().unwrap_or(unnamed)
    }

    /// Its own term ranges, the newest first.
    fn stretches(&self) -> impl Iterator<Item = TermRange> {
        [self.stretch()].into_iter().chain(self.lineage.term_ranges.iter().rev().skip(1).copied())
    }

    /// Whether `old` is an earlier state of the same timeline, or has the same data. Without ids,
    /// the entry numbers decide. `needs_index_check` says that other evidence speaks against them.
    pub(crate) fn continues(&self, old: &Self, is_doubted: bool) -> bool {
        self.cluster == old.cluster && self.includes(old.stretch(), is_doubted)
    }

    fn includes(&self, stretch: TermRange, is_doubted: bool) -> bool {
        is_within(stretch, &self.stretches().collect::<Vec<_>>(), is_doubted)
    }
}

/// Whether a database with the `known` term ranges has all changes of `own`.
fn is_within(own: TermRange, known: &[TermRange], is_doubted: bool) -> bool {
    if known.iter().all(|range| range.term > own.term) {
        // The lineage does not go back that far, so only the entry numbers tell.
        return !is_doubted && known.iter().any(|range| own.last <= range.last);
    }
    known.iter().filter(|range| range.has(&own)).any(|range| {
        let have_ids = range.id != 0 && own.id != 0;
        have_ids || range.last == own.last || !is_doubted
    })
}

impl Stored {
    pub(crate) fn of(target: usize, copy: Entry) -> Self {
        let position = copy.position();
        Self {
            target,
            position,
            copy,
            is_log: false,
            is_missing: false,
            is_spent: false,
            may_be_later: false,
        }
    }

    /// The timeline whose log it ends, or whose log continues it.
    pub(crate) fn timeline(&self) -> Option<&str> {
        let own = self.is_log.then_some(&self.copy.name);
        own.or(self.copy.log.as_ref().map(|log| &log.timeline)).map(String::as_str)
    }

    /// What a database that is restored from it descends from. The last term range comes first.
    pub(crate) fn bequest(&self) -> Vec<Ancestor> {
        let Position { cluster, lineage, .. } = &self.position;
        let mut stretches = Vec::new();
        if !cluster.is_empty() {
            stretches.extend(self.position.stretches());
        }
        let mut own =
            stretches.into_iter().map(|stretch| Ancestor::TermRange(cluster.clone(), stretch));
        let replaced = self.copy.replaces.iter().map(|it| Ancestor::File(it.clone(), i64::MAX));
        // A lineage is cut at its end, and a takeover stands for more than an old term range does.
        let first = own.next().into_iter().chain(replaced);
        first.chain(own).chain(lineage.ancestors.iter().cloned()).collect()
    }

    fn order(&self) -> StateOrder {
        StateOrder {
            last_change: self.position.changed,
            last_entry: self.copy.index,
            target: Reverse(self.target),
            sequence: self.copy.sequence,
        }
    }

    /// A cluster that has never changed its data holds nothing.
    fn has_data(&self) -> bool {
        self.position.changed.index > 0
    }

    /// Compares by the clock, and within one millisecond by the catalogue.
    fn is_taken_after(&self, other: &Self) -> bool {
        if self.copy.taken_at == other.copy.taken_at {
            return self.copy.sequence > other.copy.sequence;
        }
        self.copy.taken_at > other.copy.taken_at
    }

    /// The time of its last entry if that is known, or else when it was taken.
    fn entry_time(&self) -> i64 {
        match &self.copy.log {
            Some(log) if log.start.standing.clock > 0 => log.start.standing.clock,
            Some(_) | None => self.copy.taken_at,
        }
    }

    /// A catalogue knows the order without a clock.
    fn is_stored_after(&self, other: &Self) -> bool {
        if self.target == other.target && self.copy.sequence > 0 && other.copy.sequence > 0 {
            return self.copy.sequence > other.copy.sequence;
        }
        // A log has the times of its entries, and a backup is taken some time after its last one.
        if self.is_log || other.is_log {
            return self.entry_time() > other.entry_time();
        }
        self.copy.taken_at > other.copy.taken_at
    }

    fn continues(&self, old: &Self) -> bool {
        let is_one_log = self.target == old.target
            && self.timeline().is_some_and(|it| old.timeline() == Some(it));
        let is_doubted = old.copy.is_left && !self.copy.is_left || old.is_stored_after(self);
        self.position.continues(&old.position, is_doubted) || is_one_log
    }

    /// If a takeover or a restore has put it in the place of all that `old` holds, returns the time
    /// up to which that took the signs of life of `old` into account.
    fn succeeds_as_of(&self, old: &History<'_>) -> Option<u64> {
        let head = old.head();
        let cluster = &head.position.cluster;
        if self.copy.replaces.contains(cluster) {
            return Some(FOR_EVER);
        }
        let (mut stretches, mut alive_at, mut loaded_at) = (Vec::new(), 0, None);
        for forebear in &self.position.lineage.ancestors {
            match forebear {
                Ancestor::TermRange(name, stretch) if name == cluster => stretches.push(*stretch),
                Ancestor::Alive(name, time) if name == cluster => alive_at = alive_at.max(*time),
                Ancestor::File(name, time) if self.has_loaded_all(old, name, *time) => {
                    loaded_at = loaded_at.max(Some(time.unsigned_abs()));
                }
                Ancestor::TermRange(..) | Ancestor::Alive(..) | Ancestor::File(..) => {}
            }
        }
        let is_doubted = head.copy.is_left || head.is_stored_after(self);
        if is_within(head.position.stretch(), &stretches, is_doubted) {
            return loaded_at.max(Some(alive_at));
        }
        loaded_at
    }

    /// Whether the file that was loaded under this name at this time had all changes of `old`.
    fn has_loaded_all(&self, old: &History<'_>, name: &str, time: i64) -> bool {
        let head = old.head();
        if let Some(file) = old.file(name) {
            return file.position.changed >= head.position.changed;
        }
        // Takeovers name only the cluster, and so does a client of release 0.4.0 for its backups.
        name == head.position.cluster && name != self.position.cluster && head.copy.taken_at <= time
    }
}

impl<'s> History<'s> {
    /// Groups states into timelines.
    pub(crate) fn all(states: impl IntoIterator<Item = &'s Stored>) -> Vec<Self> {
        let mut states: Vec<&Stored> = states.into_iter().collect();
        crate::sorting::by_key(&mut states, |state| Reverse(state.order()));
        let mut all: Vec<Self> = Vec::new();
        for state in states {
            match all.iter_mut().find(|history| history.leads_back_to(state)) {
                Some(history) => history.0.push(state),
                None => all.push(Self(vec![state])),
            }
        }
        crate::sorting::by_key(&mut all, |history| Reverse(history.head().copy.taken_at));
        all
    }

    /// A lineage is short, so the state that is closest to `old` knows best.
    fn leads_back_to(&self, old: &Stored) -> bool {
        let is_later = |it: &&&Stored| it.position.changed >= old.position.changed;
        self.0.iter().rfind(is_later).is_some_and(|closest| closest.continues(old))
    }

    pub(crate) fn head(&self) -> &'s Stored {
        self.0[0]
    }

    pub(crate) fn copies(&self) -> impl DoubleEndedIterator<Item = &'s Stored> {
        self.0.iter().copied().filter(|state| !state.is_log)
    }

    /// The ends of its archives, the latest first.
    pub(crate) fn logs(&self) -> impl Iterator<Item = &'s Stored> {
        self.0.iter().copied().filter(|state| state.is_log)
    }

    /// What the user gives to `--timeline`.
    pub(crate) fn name(&self) -> String {
        let log = self.logs().next().and_then(Stored::timeline);
        log.map_or_else(|| short_name(self.head()), str::to_owned)
    }

    /// The states of the timeline with this name, among them those that it shares with diverged
    /// timelines.
    pub(crate) fn named(name: &str, states: &'s [Stored]) -> Option<Self> {
        let all = Self::all(states);
        let had_name = |it: &&Stored| it.timeline() == Some(name) || short_name(it) == name;
        let exact = all.iter().find(|history| history.name() == name);
        let found = exact.or_else(|| all.iter().find(|history| history.0.iter().any(had_name)))?;
        let own = states.iter().filter(|it| found.0.contains(it) || found.leads_back_to(it));
        Self::all(own).into_iter().find(|history| history.head() == found.head())
    }

    /// Whether all that `old` holds is part of it, or was given up for it.
    pub(crate) fn outranks(&self, old: &Self) -> bool {
        let (head, own) = (old.head(), self.head());
        if own.has_data() != head.has_data() {
            return own.has_data();
        }
        // Without data or without a cluster's name there is no descent to go by.
        if !own.has_data() || own.position.cluster.is_empty() || head.position.cluster.is_empty() {
            return own.is_taken_after(head);
        }
        match self.succeeds_as_of(old) {
            Some(time) => time >= old.alive_at(),
            None => self.may_be_restored_from(old),
        }
    }

    /// See [`Stored::succeeds_as_of`].
    fn succeeds_as_of(&self, old: &Self) -> Option<u64> {
        self.0.iter().filter_map(|state| state.succeeds_as_of(old)).max()
    }

    /// Whether it was restored from all of `old`, which was seen alive afterwards.
    pub(crate) fn is_outlived_by(&self, old: &Self) -> bool {
        self.succeeds_as_of(old).is_some_and(|time| time < old.alive_at())
    }

    /// The last sign of life of its cluster, or 0. One from before its newest backup's data is left
    /// out, because whoever has that data came later.
    pub(crate) fn alive_at(&self) -> u64 {
        let newest = self.copies().next().map(|copy| copy.position.changed);
        let current = self.copies().filter(|copy| Some(copy.position.changed) == newest);
        current.filter_map(|state| state.copy.alive_at).max().unwrap_or(0)
    }

    /// Its backup whose SHA-256 begins like this.
    fn file(&self, sha256: &str) -> Option<&'s Stored> {
        self.copies().find(|state| state.copy.sha256.iter().any(|own| own.starts_with(sha256)))
    }

    /// Releases up to 0.3.0 did not record a restore. Their cluster counts as restored from an
    /// earlier one, unless its oldest backup shows that it began without that data.
    pub(crate) fn may_be_restored_from(&self, old: &Self) -> bool {
        let Some(first) = self.copies().next_back() else { return false };
        if self.0.iter().chain(&old.0).any(|state| state.position.lineage.is_kept_from_start) {
            // A later release has begun one of them.
            return false;
        }
        let (cluster, old_cluster) = (&first.position.cluster, &old.head().position.cluster);
        if cluster == old_cluster || old_cluster.is_empty() {
            return false;
        }
        let is_replaced = old.0.iter().any(|state| state.copy.replaces.contains(cluster));
        if is_replaced || !first.is_stored_after(old.head()) {
            return false;
        }
        let old_bytes = old.copies().next().map_or(0, |last| last.copy.bytes);
        let is_much_smaller = first.copy.bytes > 0 && first.copy.bytes < old_bytes / 2;
        first.copy.rows() != Some(0) && !is_much_smaller
    }
}

fn short_name(state: &Stored) -> String {
    let TermRange { id, last, .. } = state.position.stretch();
    format!("{}-{:06x}", state.position.cluster, if id == 0 { last } else { id.into() })
}

/// The sign of life that a running cluster must add to its newest backup, if a cluster that was
/// restored from it would outrank it otherwise.
pub(crate) fn sign_of_life(newest: &Entry, others: &[Entry], now: u64) -> Option<u64> {
    let newest = Stored::of(0, newest.clone());
    let own = History(vec![&newest]);
    let foreign = others.iter().filter(|copy| copy.cluster() != newest.copy.cluster());
    let known =
        foreign.filter_map(|copy| Stored::of(0, copy.clone()).succeeds_as_of(&own)).max()?;
    if known < own.alive_at() || known >= FOR_EVER {
        return None;
    }
    Some(now.max(known + 1))
}

#[cfg(test)]
mod tests;
