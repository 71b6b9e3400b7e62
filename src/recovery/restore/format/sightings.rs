//! Records when a protected file was watched, so that a point in time resolves only to a state that
//! the file is known to have had.
//!
//! A cluster logs every write, so its state after an entry lasts until the next entry. A protected
//! file changes whether or not `quorlite protect` looks at it, and one entry may stand for days of
//! commits. The index of its timeline therefore has two more facts:
//!
//! * The last *sighting*: a time at which the file still had the state of a certain entry. It
//!   extends the restorable period beyond the last entry, while the application is idle.
//! * The *blind periods*, in which a running `protect` was stopped, cut off from the target or
//!   unable to read the file, and after which the file had changed. No state is known for them.
//!
//! The time between two runs of `protect --once` is not a blind period, because their schedule is
//! the granularity that the user has chosen.

use serde::{Deserialize, Serialize};

use crate::recovery::restore::choosing::moment::Point;

/// What the index of a protected file's timeline records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Sightings {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last: Option<Sighting>,
    /// Sorted by entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) blind: Vec<BlindPeriod>,
    /// Whether the timeline began with a restored file that no program had written to.
    #[serde(rename = "begins_as_restored", default)]
    pub(crate) has_unwritten_start: bool,
}

/// A time at which the file had the state after `entry`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Sighting {
    pub(crate) entry: u64,
    #[serde(rename = "unix_ms")]
    pub(crate) time: i64,
    /// Whether `protect` kept running, as opposed to `--once`.
    #[serde(rename = "running")]
    pub(crate) is_running: bool,
}

/// The time between the last sighting of the state after `entry`, and the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct BlindPeriod {
    pub(crate) entry: u64,
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// How a source has come from one entry to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Approach {
    /// It has followed the database all the time.
    Followed,
    /// It has lost sight of the file after this time.
    Interrupted(i64),
    /// The earlier state is from before the start of this process.
    Restarted { is_running: bool },
}

impl Sightings {
    /// The last time at which the file is known to have had this state.
    pub(in crate::recovery::restore) fn until(&self, state: Point) -> i64 {
        let last = self.last.filter(|last| last.entry == state.entry).map(|last| last.time);
        let blind = self.blind_after(state.entry).map(|period| period.from);
        blind.or(last).map_or(state.time, |time| time.max(state.time))
    }

    pub(in crate::recovery::restore) fn blind_after(&self, entry: u64) -> Option<&BlindPeriod> {
        self.blind.iter().find(|period| period.entry == entry)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.last.is_some_and(|last| last.is_running)
    }

    /// Records the time between `state` and the next entry, of the time `next`, if it was blind.
    pub(crate) fn record_approach(&mut self, state: Point, next: i64, approach: Approach) {
        let seen = match approach {
            Approach::Interrupted(time) => time,
            Approach::Restarted { is_running } if is_running || self.is_running() => state.time,
            Approach::Restarted { .. } | Approach::Followed => return,
        };
        let from = self.until(state).max(seen);
        // An entry is sent again after a failure, and possibly by the next process.
        self.blind.retain(|period| period.entry < state.entry);
        self.blind.push(BlindPeriod { entry: state.entry, from, to: next });
    }

    /// Divides a span of restorable states at its blind periods. Each part ends with the last
    /// sighting of its last state.
    pub(in crate::recovery::restore) fn divide(
        &self,
        [mut first, last]: [Point; 2],
    ) -> Vec<[Point; 2]> {
        let (entries, mut parts) = (first.entry..last.entry, Vec::new());
        for period in self.blind.iter().filter(|period| entries.contains(&period.entry)) {
            parts.push([first, Point { entry: period.entry, time: period.from }]);
            first = Point { entry: period.entry + 1, time: period.to };
        }
        parts.push([first, Point { time: self.until(last), ..last }]);
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(entry: u64, time: i64) -> Point {
        Point { entry, time }
    }

    #[test]
    fn only_the_time_between_two_single_runs_is_not_blind() {
        for (was_running, is_running) in [(false, false), (false, true), (true, false)] {
            let last = Some(Sighting { entry: 2, time: 30, is_running: was_running });
            let mut sightings = Sightings { last, ..Sightings::default() };
            sightings.record_approach(point(2, 20), 50, Approach::Restarted { is_running });
            let blind = BlindPeriod { entry: 2, from: 30, to: 50 };
            assert_eq!(
                sightings.blind,
                Vec::from_iter((was_running || is_running).then_some(blind))
            );
        }
    }

    #[test]
    fn spans_end_at_sightings_and_leave_out_blind_periods() {
        let mut sightings = Sightings::default();
        sightings.record_approach(point(3, 30), 60, Approach::Interrupted(40));
        sightings.record_approach(point(3, 30), 60, Approach::Restarted { is_running: true });
        sightings.record_approach(point(4, 60), 70, Approach::Followed);
        sightings.last = Some(Sighting { entry: 5, time: 90, is_running: true });
        assert_eq!(
            sightings.divide([point(2, 20), point(5, 70)]),
            [[point(2, 20), point(3, 40)], [point(4, 60), point(5, 90)]]
        );
    }
}
