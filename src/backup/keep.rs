//! The retention policy: decides from the catalogue alone which copies to remove.
//!
//! Copies are ordered by sequence number, because a clock may have been wrong by years. Times only
//! group copies into days, weeks and months. A copy with a wrong time uses one such slot like any
//! other, and the newest copies are kept regardless of their times.

use std::collections::BTreeSet;

use jiff::civil::{Date, DateTime};
use serde_json::Value;

use super::timetable::civil;
use crate::fields::{self, ConfigError, Fields};
use crate::past::catalogue::{Catalogue, Entry};

/// Maps a time to the first day of its period.
type Span = fn(DateTime) -> Date;

/// How many copies to keep. A copy stays if any of the rules keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Keep {
    /// Number of newest copies to keep.
    pub(super) count: u64,
    /// Number of days whose last copy is kept.
    pub(super) daily: u64,
    /// Number of weeks whose last copy is kept. Weeks begin on Monday.
    pub(super) weekly: u64,
    /// Number of months whose last copy is kept.
    pub(super) monthly: u64,
}

impl Keep {
    /// Parses a number, or an object with any of `count`, `daily`, `weekly`, `monthly`.
    pub(super) fn parse(value: Value) -> Result<Self, ConfigError> {
        let keep = if let Some(count) = fields::whole(&value) {
            Self { count, ..Self::default() }
        } else {
            let mut fields = Fields::new("in keep", value)
                .map_err(|_| ConfigError::rule("keep must be a number or an object"))?;
            let mut number = |name| fields.count(name).map(Option::unwrap_or_default);
            let keep = Self {
                count: number("count")?,
                daily: number("daily")?,
                weekly: number("weekly")?,
                monthly: number("monthly")?,
            };
            fields.finish()?;
            keep
        };
        if keep == Self::default() {
            return Err(ConfigError::rule(
                "keep must keep something: leave it out to keep everything",
            ));
        }
        Ok(keep)
    }

    /// The copies to remove, oldest first. Never includes the newest or the newest verified copy.
    pub(super) fn removable<'c>(&self, catalogue: &'c Catalogue) -> Vec<&'c Entry> {
        let counts = |entry: &&Entry| !entry.is_extra && !entry.is_broken;
        let newest_first: Vec<&Entry> = catalogue.taken().rev().filter(counts).collect();
        let mut kept = BTreeSet::new();
        let spared = [catalogue.newest(), catalogue.newest_verified()];
        kept.extend(spared.into_iter().flatten().map(|entry| entry.sequence));
        kept.extend(newest_first.iter().take(wide(self.count)).map(|entry| entry.sequence));
        let spans: [(u64, Span); 3] =
            [(self.daily, DateTime::date), (self.weekly, monday), (self.monthly, first)];
        for (number, span) in spans {
            let mut seen = BTreeSet::new();
            for entry in &newest_first {
                if seen.len() >= wide(number) {
                    break;
                }
                if seen.insert(civil(entry.taken_at).map(span)) {
                    kept.insert(entry.sequence);
                }
            }
        }
        // An extra or broken copy stays as long as the log around it: up to the first expired copy.
        let is_old = |entry: &&Entry| !kept.contains(&entry.sequence);
        let unbroken = newest_first.iter().position(is_old).and_then(|at| at.checked_sub(1));
        let log_from = unbroken.map_or(0, |at| newest_first[at].sequence);
        catalogue.taken().filter(is_old).filter(|it| counts(it) || it.sequence < log_from).collect()
    }
}

fn monday(at: DateTime) -> Date {
    let back = at.weekday().to_monday_zero_offset();
    at.date().saturating_sub(jiff::Span::new().days(back))
}

fn first(at: DateTime) -> Date {
    at.date().first_of_month()
}

fn wide(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;

    /// Builds a catalogue of copies with these times. `verified` lists sequence numbers.
    fn catalogue(times: &[i64], verified: &[u64]) -> Catalogue {
        let mut catalogue = Catalogue::default();
        for (sequence, taken_at) in (1..).zip(times) {
            catalogue.finish(Entry {
                name: format!("c{sequence}"),
                sequence,
                is_taken: true,
                taken_at: *taken_at,
                is_verified: verified.contains(&sequence),
                ..Entry::default()
            });
        }
        catalogue
    }

    fn kept(keep: Value, times: &[i64], verified: &[u64]) -> Vec<u64> {
        let catalogue = catalogue(times, verified);
        let removed = Keep::parse(keep).unwrap().removable(&catalogue);
        let removed: Vec<u64> = removed.iter().map(|entry| entry.sequence).collect();
        catalogue.taken().map(|entry| entry.sequence).filter(|n| !removed.contains(n)).collect()
    }

    #[test]
    fn the_newest_are_kept_whatever_the_clock_said() {
        let years = 20 * 365 * DAY;
        for times in [[1, 2, 3, 4], [4, 3, 2, 1], [years, 0, -years, 7], [5, 5, 5, 5]] {
            for two in [json!(2), json!("2"), json!(2.0)] {
                assert_eq!(kept(two, &times, &[1, 2, 3, 4]), [3, 4], "{times:?}");
            }
        }
        assert_eq!(kept(json!(1), &[1, 2, 3], &[1]), [1, 3], "the newest verified one stays");
        assert_eq!(kept(json!(9), &[1, 2], &[]), [1, 2]);
        assert_eq!(kept(json!(1), &[], &[]), [0; 0]);
    }

    #[test]
    fn a_broken_copy_pushes_out_no_good_one() {
        let mut all = catalogue(&[1, 2, 3, 4], &[]);
        all.entries[2].is_broken = true;
        let removed = Keep::parse(json!(2)).unwrap().removable(&all);
        assert_eq!(removed.iter().map(|entry| entry.sequence).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn days_weeks_and_months_keep_their_last() {
        let hourly: Vec<i64> = (0..72).map(|hour| hour * HOUR).collect();
        assert_eq!(kept(json!({ "daily": 2 }), &hourly, &[]), [48, 72]);
        assert_eq!(kept(json!({ "daily": 9, "count": 2 }), &hourly, &[]), [24, 48, 71, 72]);
        // 1970-01-01 was a Thursday: the first Monday is day 4.
        let daily: Vec<i64> = (0..70).map(|day| day * DAY).collect();
        assert_eq!(kept(json!({ "weekly": 3 }), &daily, &[]), [60, 67, 70]);
        assert_eq!(kept(json!({ "monthly": 2 }), &daily, &[]), [59, 70]);
    }

    #[test]
    fn clocks_that_jumped_take_no_more_than_their_places() {
        // A machine without a hardware clock boots in 1970, so all copies fall on one day.
        let stuck = [1, 2, 3, 1, 2, 3];
        assert_eq!(kept(json!({ "daily": 3 }), &stuck, &[]), [6]);
        // The clock jumps far ahead for one copy. The days around it are still kept.
        let ahead = [0, DAY, 9999 * DAY, 2 * DAY, 3 * DAY];
        assert_eq!(kept(json!({ "daily": 4 }), &ahead, &[]), [2, 3, 4, 5]);
        let back = [10 * DAY, 11 * DAY, 0, HOUR, 2 * HOUR];
        assert_eq!(kept(json!({ "daily": 2 }), &back, &[]), [2, 5]);
        let absurd = [i64::MIN, i64::MAX, 0];
        assert_eq!(kept(json!({ "daily": 2 }), &absurd, &[]), [2, 3]);
    }

    #[test]
    fn what_keeps_nothing_or_is_misspelt_is_refused() {
        for value in
            [json!(0), json!({}), json!("three"), json!({ "dayly": 3 }), json!({ "daily": -1 })]
        {
            assert!(Keep::parse(value.clone()).is_err(), "{value}");
        }
    }
}
