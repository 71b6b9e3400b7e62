//! Maps a wall-clock time, as given to a restore or a historical query, to a state of the database.
//! This is the only implementation of that rule. Times are in milliseconds since 1970.
//!
//! Log entries are dated by the leader's clock, which can be wrong or can jump. A `ClockRecord`
//! lists the known irregularities: a *setback* is an entry that is dated before its predecessor,
//! and a *step* is a jump that a running leader has observed.
//!
//! A *crossing* is a position in the log where the dates pass the wanted time. A clock that only
//! runs forward produces one crossing, and each setback may add another. A crossing that a wrong
//! clock has produced is discarded. The time identifies a state only if exactly one crossing
//! remains and that crossing is certain.
//!
//! A leader that sees its clock step has two dates for each earlier entry of its term: the recorded
//! date, and the date corrected by the step. A crossing is certain only if it holds for both dates.
//!
//! | the clock | the times that are refused |
//! |---|---|
//! | is set after writes of this leader | between the date of such a write and its corrected date |
//! | goes back from 10:30 to 10:00 | 10:15, if the clock has shown that time twice |
//! | starts behind the last write | from that write to the next later date |
//! | dates a write in the future | the time just before that write |
//!
//! If a clock starts behind, earlier times stay exact provided that the clock is set while the node
//! leads, or is more than a week behind. A paused virtual machine looks like a slow clock, but a
//! suspended one does not. `history --since` lists every write that may be as recent as the given
//! time.

use serde::{Deserialize, Serialize};

use super::clock_steps::{SETBACK_MIN_MS, SKEW_MAX_MS, STEP_MIN_MS};

/// A clock that starts this far behind the log is assumed never to have been set. With a smaller
/// difference, the previous clock may have been the wrong one, for example because of a wrong time
/// zone or day.
const UNSET_BEHIND_MS: i64 = 7 * 86_400_000;

/// An entry that is dated before its predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct ClockSetback {
    pub(crate) entry: u64,
    /// The date of the preceding entry.
    pub(crate) from: i64,
    /// The date of `entry`.
    pub(crate) to: i64,
}

/// A jump of the clock in either direction, which a running leader has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct ClockStep {
    /// The entry that records the step.
    pub(crate) entry: u64,
    /// The first dated entry of the leader's term.
    pub(crate) first: u64,
    /// The clock had run without a step from this time up to `from`.
    pub(crate) since: i64,
    /// The clock's reading before the step. `to` is its reading afterwards.
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// The clock irregularities in one timeline (a series of database states). Both lists are sorted by
/// entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ClockRecord {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) setbacks: Vec<ClockSetback>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<ClockStep>,
}

/// A log index and its date. An entry that has no date inherits that of the entry before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatedEntry {
    pub(crate) entry: u64,
    pub(crate) time: i64,
}

/// A position in the log at which the dates pass the wanted time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeCrossing {
    /// The entry before the crossing, dated at or before the wanted time. `None` if the crossing is
    /// before the oldest state.
    pub(crate) last: Option<DatedEntry>,
    /// The entry after the crossing, dated after the wanted time. `None` at the end of the log.
    pub(crate) next: Option<DatedEntry>,
}

/// The error for a time that does not identify a single state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnclearTime {
    time: i64,
    cause: ClockAmbiguity,
    /// The last entries of the states to choose from.
    states: Vec<u64>,
}

/// Why a time is ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockAmbiguity {
    /// The clock showed the time twice, because it went back.
    Twice(ClockSetback),
    /// The clock was behind an earlier entry's date, and no recorded step explains that.
    Behind(ClockSetback),
    /// The entries were dated before this step corrected the clock.
    Corrected(ClockStep),
    /// This entry is dated in the future.
    Future(u64),
}

#[derive(Clone, Copy)]
enum CrossingVerdict {
    Certain,
    Uncertain(ClockAmbiguity),
    /// The crossing is an artefact of a wrong clock: the real time did not pass there.
    False(ClockAmbiguity),
}

/// A time to look up in a timeline. `now` is the current time on the clock of whoever looks it up.
#[derive(Clone, Copy)]
pub(crate) struct WantedTime<'r> {
    pub(crate) record: &'r ClockRecord,
    pub(crate) time: i64,
    pub(crate) now: i64,
}

impl ClockRecord {
    /// Records the setback or step of an entry, if it has any. `from` is the date of the preceding
    /// entry. Entries may be recorded in any order.
    pub(crate) fn record(&mut self, from: i64, dated: DatedEntry, step: Option<ClockStep>) {
        let setback = ClockSetback { entry: dated.entry, from, to: dated.time };
        if from.saturating_sub(dated.time) > SETBACK_MIN_MS
            && let Err(index) = self.setbacks.binary_search(&setback)
        {
            self.setbacks.insert(index, setback);
        }
        if let Some(step) = step
            && let Err(index) = self.steps.binary_search(&step)
        {
            self.steps.insert(index, step);
        }
    }

    /// Removes the records that are irrelevant to the state `oldest` and to all later states.
    pub(crate) fn forget_before(&mut self, oldest: DatedEntry) {
        self.setbacks.retain(|setback| setback.entry > oldest.entry || setback.from > oldest.time);
        let setbacks = &self.setbacks;
        self.steps.retain(|step| {
            step.entry > oldest.entry || setbacks.iter().any(|setback| step.caused(setback))
        });
    }
}

impl ClockStep {
    /// Whether `dated` got its date from the clock before this step. The index alone does not
    /// decide that, because a write can occur between the step and the entry that records it.
    fn follows(&self, dated: DatedEntry) -> bool {
        let has_old_date = if self.to > self.from {
            dated.time < self.from.midpoint(self.to)
        } else {
            dated.time >= self.since.saturating_sub(STEP_MIN_MS)
        };
        has_old_date && (self.first..self.entry).contains(&dated.entry)
    }

    fn caused(&self, setback: &ClockSetback) -> bool {
        self.to < self.from
            && (self.first..=self.entry).contains(&setback.entry)
            && self.to.abs_diff(setback.to) <= STEP_MIN_MS.unsigned_abs()
    }
}

impl WantedTime<'_> {
    /// The setbacks after which the dates pass the wanted time again.
    pub(crate) fn setbacks(&self) -> impl Iterator<Item = &ClockSetback> {
        self.record
            .setbacks
            .iter()
            .filter(|setback| (setback.to..setback.from).contains(&self.time))
    }

    /// Chooses the crossing that the time identifies. `crossings` must list all of them, oldest
    /// first, and must not be empty.
    pub(crate) fn choose(&self, crossings: &[TimeCrossing]) -> Result<TimeCrossing, UnclearTime> {
        let mut remaining: Vec<_> =
            crossings.iter().map(|crossing| (*crossing, self.evaluate(*crossing))).collect();
        let counts = |(_, verdict): &(_, _)| !matches!(verdict, CrossingVerdict::False(_));
        if remaining.iter().any(counts) {
            remaining.retain(counts);
        }
        let repeated = if remaining.len() > 1 { self.setbacks().last().copied() } else { None };
        let cause = match (self.shown_twice().or(repeated), remaining[0]) {
            (Some(setback), _) => ClockAmbiguity::Twice(setback),
            (None, (crossing, CrossingVerdict::Certain)) => return Ok(crossing),
            (None, (_, CrossingVerdict::Uncertain(cause) | CrossingVerdict::False(cause))) => cause,
        };
        let other = match cause {
            ClockAmbiguity::Twice(setback) | ClockAmbiguity::Behind(setback) => {
                setback.entry.saturating_sub(1)
            }
            ClockAmbiguity::Corrected(step) if step.to > step.from => step.first.saturating_sub(1),
            ClockAmbiguity::Corrected(ClockStep { entry, .. }) | ClockAmbiguity::Future(entry) => {
                entry
            }
        };
        let states =
            remaining.iter().filter_map(|(crossing, _)| Some(crossing.last?.entry)).chain([other]);
        Err(UnclearTime { time: self.time, cause, states: states.collect() })
    }

    /// Whether this entry may have been written at or after the wanted time, whatever its date.
    pub(crate) fn may_precede(&self, dated: DatedEntry) -> bool {
        let is_repeated = |setback: &ClockSetback| {
            let before = DatedEntry { entry: setback.entry.saturating_sub(1), time: setback.from };
            let is_skipped = self
                .corrected(before)
                .is_some_and(|(step, time)| time < self.time && self.time < step.since);
            setback.entry <= dated.entry && !self.is_future(setback.from) && !is_skipped
        };
        dated.time >= self.time
            || match self.corrected(dated) {
                Some((_, time)) if time > dated.time => time >= self.time,
                _ => self.behind(dated).is_some() || self.setbacks().any(is_repeated),
            }
    }

    /// The date of an entry, corrected to the last clock setting of its leader.
    pub(crate) fn date_of(&self, dated: DatedEntry) -> i64 {
        self.corrected(dated).map_or(dated.time, |(_, time)| time)
    }

    /// Returns the step that caused this setback, if the clock that was ahead before the step never
    /// showed the wanted time.
    pub(crate) fn skipped_by(&self, setback: &ClockSetback) -> Option<&ClockStep> {
        self.record.steps.iter().find(|step| step.caused(setback) && self.time < step.since)
    }

    /// Whether this entry was written after the wanted time according to its corrected date,
    /// because a slow clock dated it.
    pub(crate) fn is_before_corrected(&self, dated: DatedEntry) -> bool {
        self.corrected(dated).is_some_and(|(_, time)| time > self.time)
    }

    fn evaluate(&self, TimeCrossing { last, next }: TimeCrossing) -> CrossingVerdict {
        use CrossingVerdict::{Certain, False, Uncertain};
        if let Some(last) = last {
            match (self.corrected(last), self.behind(last)) {
                (Some((step, time)), _) if time > self.time => {
                    return False(ClockAmbiguity::Corrected(step));
                }
                (None, Some(setback)) => {
                    let was_unset = setback.from.saturating_sub(last.time) > UNSET_BEHIND_MS
                        && next.is_none_or(|next| next.time >= setback.from);
                    let cause = ClockAmbiguity::Behind(setback);
                    return if was_unset { False(cause) } else { Uncertain(cause) };
                }
                (Some(_), _) | (None, None) => {}
            }
        }
        let Some(next) = next else { return Certain };
        match self.corrected(next) {
            Some((step, time)) if time <= self.time => {
                // If the correction would put an entry before its predecessor, the step itself is
                // the mistake.
                let fits = last.is_none_or(|last| last.time.saturating_sub(time) <= STEP_MIN_MS);
                let cause = ClockAmbiguity::Corrected(step);
                if fits && self.time < step.since { False(cause) } else { Uncertain(cause) }
            }
            None if self.is_future(next.time) => False(ClockAmbiguity::Future(next.entry)),
            Some(_) | None => Certain,
        }
    }

    /// Returns the step that followed an entry, and the entry's corrected date. Returns `None` if
    /// the date needs no correction.
    fn corrected(&self, dated: DatedEntry) -> Option<(ClockStep, i64)> {
        let step = self.record.steps.iter().find(|step| step.follows(dated))?;
        Some((*step, dated.time.saturating_add(self.correction(step)?)))
    }

    /// Sums this step and the later steps of the same term. Final steps into the future are
    /// ignored, because they correct nothing. Returns `None` if the sum is negligible.
    fn correction(&self, step: &ClockStep) -> Option<i64> {
        let later = self.record.steps.iter().rev().take_while(|other| other.entry >= step.entry);
        let same_term = later
            .filter(|other| other.first == step.first)
            .skip_while(|other| self.is_future(other.to));
        let sum =
            same_term.map(|other| other.to.saturating_sub(other.from)).fold(0, i64::saturating_add);
        (sum.saturating_abs() > STEP_MIN_MS).then_some(sum)
    }

    /// Returns the setback that leaves this entry dated before an earlier one, if no step or future
    /// date explains it.
    fn behind(&self, dated: DatedEntry) -> Option<ClockSetback> {
        let ClockRecord { setbacks, steps } = self.record;
        let is_explained = |setback: &ClockSetback| {
            self.is_future(setback.from) || steps.iter().any(|step| step.caused(setback))
        };
        let earlier = setbacks
            .iter()
            .filter(|setback| setback.entry <= dated.entry && setback.from > dated.time);
        earlier.filter(|setback| !is_explained(setback)).max_by_key(|setback| setback.from).copied()
    }

    /// Returns a backward step that made the clock show the wanted time twice. The entries' dates
    /// cannot reveal this if the time fell into the idle period between the last entry and the
    /// step.
    fn shown_twice(&self) -> Option<ClockSetback> {
        let repeats = |step: &&ClockStep| {
            (step.to.max(step.since)..step.from).contains(&self.time)
                && self.correction(step).is_some_and(i64::is_negative)
        };
        let ClockStep { entry, from, to, .. } = *self.record.steps.iter().find(repeats)?;
        Some(ClockSetback { entry, from, to })
    }

    fn is_future(&self, time: i64) -> bool {
        time > self.now.max(self.time).saturating_add(SKEW_MAX_MS)
    }
}

impl UnclearTime {
    /// The last entry of the oldest state to choose from.
    fn earliest(&self) -> u64 {
        self.states.iter().copied().min().unwrap_or(0)
    }

    /// Formats the error message. `oldest` is the last entry of the oldest available state, and
    /// `show` formats a time.
    pub(crate) fn describe(&self, oldest: u64, show: fn(i64) -> String) -> String {
        let moved =
            |from, to, entry| format!("from {} to {} at entry {entry}", show(from), show(to));
        let reason = match self.cause {
            ClockAmbiguity::Twice(ClockSetback { entry, from, to }) => {
                format!("occurred twice, because the clock went back {}", moved(from, to, entry))
            }
            ClockAmbiguity::Behind(ClockSetback { entry, from, to }) => {
                format!("is unclear, because the clock went back {}", moved(from, to, entry))
            }
            ClockAmbiguity::Corrected(ClockStep { entry, from, to, .. }) => format!(
                "is unclear, because writes were dated before the clock was set {}",
                moved(from, to, entry)
            ),
            ClockAmbiguity::Future(entry) => {
                format!("is unclear, because entry {entry} is dated in the future")
            }
        };
        let latest = self.states.iter().copied().fold(oldest, u64::max);
        format!(
            "{} {reason}. Choose an entry in quorlite history. The choice begins with --before {} \
             and ends with --before {}",
            show(self.time),
            self.earliest().max(oldest).saturating_add(1),
            latest.saturating_add(1)
        )
    }
}
