//! Remembers when this process has seen the file, and when it has lost sight of it.
//!
//! The archiver stores these facts in the index; see `restore::format::sightings`. They need no place in the
//! state directory, because the next process treats all entries that the target lacks as unwatched.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::common::os;
use crate::engine::follow::rest::Rest;
use crate::recovery::restore::format::sightings::{Approach, Sighting};

/// An event that may be older than this has waited for a frozen process.
const EVENT_AGE_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Vigil {
    is_running: bool,
    /// The entry of the first state that this process has seen.
    first: Option<u64>,
    last: Option<Sighting>,
    /// While this lasts, the file is in sight without any look.
    rest: Option<Rest>,
    /// For the states after which the file was out of sight, the time of their last sighting.
    interruptions: BTreeMap<u64, i64>,
    /// Whether a look at the file has failed or was left out since the last sighting.
    pub(super) is_interrupted: bool,
    /// A look that begins later than this has missed its turn, as in a frozen process.
    pub(super) deadline: Option<Instant>,
    /// Whether the first state is that of a restore.
    pub(super) has_unwritten_start: bool,
}

impl Vigil {
    pub(super) fn new(is_running: bool) -> Self {
        Self { is_running, ..Self::default() }
    }

    pub(super) fn last_sighting(&self) -> Option<Sighting> {
        let until = self.rest.as_ref().map_or(0, Rest::unchanged_until);
        self.last.map(|last| Sighting { time: last.time.max(until), ..last })
    }

    pub(super) fn begin_rest(&mut self, rest: Rest) {
        (self.rest, self.deadline) = (Some(rest), None);
    }

    pub(super) fn is_resting(&self) -> bool {
        self.rest.as_ref().is_some_and(|rest| !rest.has_ended())
    }

    pub(super) fn end_rest(&mut self) {
        self.last = self.last_sighting();
        if let Some(last) = self.rest.take().and(self.last) {
            self.is_interrupted |=
                os::unix_milliseconds() - last.time > os::milliseconds(EVENT_AGE_MAX);
        }
    }

    /// Call this before a look at the file that may add an entry after `applied`, because the
    /// archiver may take that entry at once. Returns the present time.
    pub(super) fn begin_look(&mut self, applied: u64) -> i64 {
        self.end_rest();
        self.is_interrupted |= self.deadline.take().is_some_and(|deadline| os::now() > deadline);
        if self.is_interrupted {
            let last = self.last.filter(|last| last.entry == applied);
            self.interruptions.insert(applied, last.map_or(0, |last| last.time));
        }
        os::unix_milliseconds()
    }

    /// Records that the look which began at `time` has found the state after `entry`.
    pub(super) fn record_sighting(&mut self, entry: u64, time: i64) {
        self.interruptions.remove(&entry);
        self.first.get_or_insert(entry);
        self.last = Some(Sighting { entry, time, is_running: self.is_running });
        (self.is_interrupted, self.deadline) = (false, None);
    }

    /// How this process has come to `entry` from the one before.
    pub(super) fn approach(&self, entry: u64) -> Approach {
        if self.first.is_none_or(|first| entry <= first) {
            return Approach::Restarted { is_running: self.is_running };
        }
        let interruption = self.interruptions.get(&(entry - 1));
        interruption.map_or(Approach::Followed, |time| Approach::Interrupted(*time))
    }

    /// Frees the memory for the entries that the target has.
    pub(super) fn forget_before(&mut self, archived: u64) {
        self.interruptions.retain(|entry, _| *entry >= archived);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruption_counts_only_if_the_file_has_changed() {
        let mut vigil = Vigil::new(true);
        vigil.record_sighting(2, 10);
        for (before, after, time) in [(2, 2, 20), (2, 3, 30), (3, 4, 40)] {
            vigil.is_interrupted = time == 20;
            vigil.deadline = (time == 40).then(|| os::now() - Duration::from_millis(1));
            vigil.begin_look(before);
            vigil.record_sighting(after, time);
        }
        let restarted = Approach::Restarted { is_running: true };
        assert_eq!(
            [2, 3, 4].map(|entry| vigil.approach(entry)),
            [restarted, Approach::Followed, Approach::Interrupted(30)]
        );
    }
}
