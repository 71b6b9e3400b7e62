//! The retention policy (`keep`): decides which backups to remove, using only the catalogue (the
//! target's list of backups). This module does no I/O.
//!
//! Only scheduled backups count towards the limits, so the *extra* backups caused by `backups now`
//! or a restore never displace them. The *recovery window* begins with the oldest backup that
//! `within`, `count` or `daily` keeps. The archive (the Raft log stored between backups) can
//! restore every point in time since then, whichever backups are removed within the window.
//!
//! Backups are ordered by sequence number, because a clock may have been wrong by years. Times only
//! group backups into days, weeks and months. A backup with a wrong time uses one such slot like
//! any other, and the newest backups are kept regardless of their times.
//!
//! `within` specifies a time span. It uses the ages that the leaders count up in the catalogue, not
//! the backups' times. Ages are updated once a day, and a backup is removed a day after it has left
//! the span. For a span of less than 8 days, an eighth of the span takes the place of the day.
//! Backups from before the span was configured are kept for one whole span.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::civil::{Date, DateTime};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::timetable::civil;
use crate::common::fields::{self, ConfigError, Fields};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::common::{duration, os};
use crate::recovery::restore::format::catalogue::{BackupOutline, BackupRecord, Catalogue};

/// Ages are updated this many times per span, within the bounds below. Each update writes the
/// catalogue.
const COUNTS_IN_SPAN: u32 = 8;
const COUNT_EVERY_MIN: Duration = Duration::from_secs(1);
const COUNT_EVERY_MAX: Duration = Duration::from_hours(24);

/// This many of the newest extra backups are kept within the recovery window, regardless of `keep`.
/// That is more than a person takes while dealing with a mistake. Without a limit, a cron job would
/// fill the target.
const EXTRA_BACKUPS_KEPT: u64 = 16;

/// What the removal of a backup means for the archive's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemovalKind {
    /// The log before the next backup expires with it.
    Expired,
    /// The log is kept. The backup may be removed only if the log can rebuild it from the previous
    /// backup.
    Redundant,
}

/// The backups to remove, by their sequence numbers and names.
#[derive(Default)]
pub(crate) struct Removals(BTreeMap<(u64, String), RemovalKind>);

impl Removals {
    /// `None` if the backup stays.
    pub(crate) fn kind(&self, backup: &BackupRecord) -> Option<RemovalKind> {
        self.0.get(&(backup.sequence, backup.name.clone())).copied()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

/// Maps a time to the first day of its period.
type PeriodStart = fn(DateTime) -> Date;

/// How many backups to keep. A backup stays if any of the rules keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Value", try_from = "Value")]
pub(crate) struct RetentionPolicy {
    /// Keeps the backups within this time span, and the last one before it.
    pub(crate) within: Option<Duration>,
    /// Number of newest backups to keep.
    pub(crate) count: u64,
    /// Number of days whose last backup is kept.
    pub(crate) daily: u64,
    /// Number of weeks whose last backup is kept. Weeks begin on Monday.
    pub(crate) weekly: u64,
    /// Number of months whose last backup is kept.
    pub(crate) monthly: u64,
}

impl From<RetentionPolicy> for Value {
    fn from(RetentionPolicy { within, count, daily, weekly, monthly }: RetentionPolicy) -> Self {
        let within = within.map(duration::print_days);
        json!({
            "within": within, "count": count, "daily": daily, "weekly": weekly, "monthly": monthly,
        })
    }
}

impl TryFrom<Value> for RetentionPolicy {
    type Error = ConfigError;

    fn try_from(value: Value) -> Result<Self, ConfigError> {
        Self::parse(value)
    }
}

impl RetentionPolicy {
    /// Parses a number, a duration, or an object with any of the rules.
    pub(crate) fn parse(value: Value) -> Result<Self, ConfigError> {
        let keep = if let Some(count) = fields::whole(&value) {
            Self { count, ..Self::default() }
        } else if let Some(span) = span_of(&value) {
            Self { within: Some(span), ..Self::default() }
        } else {
            let mut fields = Fields::new("in keep", value).map_err(|_| {
                ConfigError::rule(
                    "keep must be a number or an object, or a duration such as \"30d\"",
                )
            })?;
            let wrong = || ConfigError::wrong("within", "in keep", "a duration, such as \"30d\"");
            let within =
                fields.take("within").map(|span| span_of(&span).ok_or_else(wrong)).transpose()?;
            let mut number = |name| fields.count(name).map(Option::unwrap_or_default);
            let keep = Self {
                within,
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

    /// The backups to remove, oldest first. Never includes the newest or the newest verified
    /// backup.
    pub(crate) fn removable<'c>(
        &self,
        catalogue: &'c Catalogue,
    ) -> Vec<(&'c BackupRecord, RemovalKind)> {
        let removals = self.removals(catalogue);
        catalogue.taken().filter_map(|backup| Some((backup, removals.kind(backup)?))).collect()
    }

    /// Like [`Self::removable`], including the folded backups of a node's catalogue.
    pub(crate) fn removals(&self, catalogue: &Catalogue) -> Removals {
        let outlines = catalogue.outlines();
        let all = outlines.iter();
        let intact = all.clone().rev().filter(|backup| !backup.is_broken);
        let (extra, scheduled): (Vec<&BackupOutline>, Vec<&BackupOutline>) =
            intact.partition(|backup| backup.is_extra);
        let mut kept = self.retained(&scheduled);
        let log_start = self.log_start(&scheduled, &kept);
        let for_extra = Self { count: self.count.max(EXTRA_BACKUPS_KEPT), within: None, ..*self };
        // Without a log, no other file can restore the state of an extra backup.
        let without_log =
            extra.iter().filter(|backup| backup.base.is_none() && self.is_in_span(backup));
        kept.extend(without_log.map(|backup| backup.sequence));
        kept.extend(for_extra.retained(&extra).range(log_start..));
        let protected = [all.clone().next_back(), all.clone().rfind(|backup| backup.is_verified)];
        kept.extend(protected.into_iter().flatten().map(|backup| backup.sequence));

        let mut removable = Removals::default();
        let mut previous: Option<&BackupOutline> = None;
        for backup in all {
            let can_replay = previous
                .is_some_and(|previous| !previous.is_broken && previous.keys == backup.keys);
            previous = Some(backup);
            if kept.contains(&backup.sequence) {
                continue;
            }
            if backup.sequence < log_start || (backup.base.is_none() && !backup.is_broken) {
                removable.0.insert((backup.sequence, backup.name.clone()), RemovalKind::Expired);
            } else if can_replay && !backup.is_broken {
                removable.0.insert((backup.sequence, backup.name.clone()), RemovalKind::Redundant);
            }
        }
        removable
    }

    /// Whether the backup may be younger than the span. One update period is added, because a clock
    /// jump can add that much to the age.
    fn is_in_span(&self, backup: &BackupOutline) -> bool {
        let age = backup.age_ms.unwrap_or(0);
        self.within.is_some_and(|span| age < os::milliseconds(span + count_period(span)))
    }

    /// How many of the newest backups `count` and `within` keep. This may exceed the number of
    /// backups.
    fn newest_kept(&self, newest_first: &[&BackupOutline]) -> usize {
        let in_span = newest_first.iter().take_while(|backup| self.is_in_span(backup)).count();
        let count = self.count.saturating_sub(planted(InjectedBug::KeepsTooFewBackups).into());
        to_usize(count).max(in_span + usize::from(self.within.is_some()))
    }

    /// The sequence numbers of the backups that one of the rules keeps.
    fn retained(&self, newest_first: &[&BackupOutline]) -> BTreeSet<u64> {
        let newest = newest_first.iter().take(self.newest_kept(newest_first));
        let mut kept: BTreeSet<u64> = newest.map(|backup| backup.sequence).collect();
        let periods: [(u64, PeriodStart); 3] =
            [(self.daily, DateTime::date), (self.weekly, monday), (self.monthly, first_of_month)];
        for (number, period_start) in periods {
            kept.extend(last_of_each(newest_first, period_start).take(to_usize(number)));
        }
        kept
    }

    /// The sequence number with which the recovery window begins. It is 0 while the target has
    /// fewer backups or days than are to be kept.
    fn window_start(&self, newest_first: &[&BackupOutline]) -> u64 {
        let counted = newest_first.get(self.newest_kept(newest_first).saturating_sub(1));
        let by_count = counted.map_or(0, |backup| backup.sequence);
        if self.daily == 0 {
            return by_count;
        }
        let by_day = last_of_each(newest_first, DateTime::date).nth(to_usize(self.daily - 1));
        by_count.min(by_day.unwrap_or(0))
    }

    /// The sequence number before which the log and the extra backups expire. It belongs to the
    /// successor of the newest backup that is removed before the recovery window, and is 0 if there
    /// is no such backup.
    fn log_start(&self, newest_first: &[&BackupOutline], kept: &BTreeSet<u64>) -> u64 {
        let window_start = self.window_start(newest_first);
        for [newer, older] in newest_first.array_windows() {
            if older.sequence < window_start && !kept.contains(&older.sequence) {
                return newer.sequence;
            }
        }
        0
    }
}

/// The time between two updates of the backups' ages.
pub(crate) fn count_period(span: Duration) -> Duration {
    (span / COUNTS_IN_SPAN).clamp(COUNT_EVERY_MIN, COUNT_EVERY_MAX)
}

fn span_of(value: &Value) -> Option<Duration> {
    duration::positive(value.as_str()?)
}

/// The sequence number of the last backup of each period, the newest first.
fn last_of_each(
    newest_first: &[&BackupOutline],
    period_start: PeriodStart,
) -> impl Iterator<Item = u64> {
    let mut seen = BTreeSet::new();
    let period = move |backup: &BackupOutline| {
        civil(backup.scheduled_at.unwrap_or(backup.taken_at)).map(period_start)
    };
    newest_first
        .iter()
        .filter(move |backup| seen.insert(period(backup)))
        .map(|backup| backup.sequence)
}

fn monday(at: DateTime) -> Date {
    let back = at.weekday().to_monday_zero_offset();
    at.date().saturating_sub(jiff::Span::new().days(back))
}

fn first_of_month(at: DateTime) -> Date {
    at.date().first_of_month()
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;

    /// Builds a catalogue of backups with these times. `verified` lists sequence numbers.
    fn catalogue(times: &[i64], verified: &[u64]) -> Catalogue {
        let mut catalogue = Catalogue::default();
        for (sequence, taken_at) in (1..).zip(times) {
            catalogue.finish(BackupRecord {
                name: format!("c{sequence}"),
                sequence,
                is_taken: true,
                taken_at: *taken_at,
                is_verified: verified.contains(&sequence),
                ..BackupRecord::default()
            });
        }
        catalogue
    }

    fn kept(keep: Value, times: &[i64], verified: &[u64]) -> Vec<u64> {
        let catalogue = catalogue(times, verified);
        let removed = RetentionPolicy::parse(keep).unwrap().removable(&catalogue);
        let removed: Vec<u64> = removed.iter().map(|(entry, _)| entry.sequence).collect();
        catalogue.taken().map(|entry| entry.sequence).filter(|n| !removed.contains(n)).collect()
    }

    #[test]
    fn newest_backups_are_kept_regardless_of_their_times() {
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
    fn a_broken_backup_does_not_displace_a_good_one() {
        let mut listed = catalogue(&[1, 2, 3, 4], &[]);
        listed.records[2].is_broken = true;
        let removed = RetentionPolicy::parse(json!(2)).unwrap().removable(&listed);
        assert_eq!(removed.iter().map(|(entry, _)| entry.sequence).collect::<Vec<_>>(), [1]);
    }

    fn removed(keep: Value, catalogue: &Catalogue) -> Vec<(u64, RemovalKind)> {
        let removable = RetentionPolicy::parse(keep).unwrap().removable(catalogue);
        removable.into_iter().map(|(backup, removal)| (backup.sequence, removal)).collect()
    }

    #[test]
    fn extra_backups_displace_only_each_other() {
        let mut listed = catalogue(&[0; 20], &[]);
        listed.records[2..].iter_mut().for_each(|backup| backup.turn.is_extra = true);
        assert_eq!(
            removed(json!(2), &listed),
            [(3, RemovalKind::Expired), (4, RemovalKind::Expired)]
        );
    }

    #[test]
    fn an_extra_backup_reused_by_the_schedule_counts_for_that_day() {
        let mut listed = catalogue(&[3 * HOUR, 14 * HOUR], &[]);
        listed.records[1].turn.is_extra = true;
        listed.count_newest_as_scheduled(DAY + 3 * HOUR);
        assert_eq!(removed(json!({ "daily": 7 }), &listed), []);
    }

    #[test]
    fn the_log_expires_only_before_the_recovery_window() {
        use RemovalKind::{Expired, Redundant};
        let golden =
            Catalogue::parse(include_bytes!("../restore/format/catalogue/golden.json")).unwrap();
        let log = golden.records.into_iter().find_map(|backup| backup.log);
        let twice_a_day: Vec<i64> = (0..6).map(|half| half * 12 * HOUR).collect();
        let mut listed = catalogue(&twice_a_day, &[]);
        listed.records.iter_mut().for_each(|backup| backup.log.clone_from(&log));
        assert_eq!(removed(json!({ "daily": 7 }), &listed), [(3, Redundant), (5, Redundant)]);
        let two_days = [(1, Expired), (2, Expired), (3, Expired), (5, Redundant)];
        assert_eq!(removed(json!({ "daily": 2 }), &listed), two_days);
        listed.records[4].encrypted_to = vec!["a new key".to_owned()];
        assert_eq!(removed(json!({ "daily": 7 }), &listed), [(3, Redundant)]);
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
    fn backups_with_wrong_times_use_only_their_own_slots() {
        // A machine without a hardware clock boots in 1970, so all backups fall on one day.
        let stuck = [1, 2, 3, 1, 2, 3];
        assert_eq!(kept(json!({ "daily": 3 }), &stuck, &[]), [6]);
        // The clock jumps far ahead for one backup. The days around it are still kept.
        let ahead = [0, DAY, 9999 * DAY, 2 * DAY, 3 * DAY];
        assert_eq!(kept(json!({ "daily": 4 }), &ahead, &[]), [2, 3, 4, 5]);
        let back = [10 * DAY, 11 * DAY, 0, HOUR, 2 * HOUR];
        assert_eq!(kept(json!({ "daily": 2 }), &back, &[]), [2, 5]);
        let absurd = [i64::MIN, i64::MAX, 0];
        assert_eq!(kept(json!({ "daily": 2 }), &absurd, &[]), [2, 3]);
    }

    #[test]
    fn a_span_keeps_the_last_backup_before_it() {
        let mut listed = Catalogue::default();
        let mut taken = catalogue(&[0, 10 * DAY, 20 * DAY], &[]).records.into_iter().peekable();
        for day in 0..=39 {
            listed.records.extend(taken.next_if(|backup| backup.taken_at == day * DAY));
            listed.count_ages(day * DAY, DAY);
        }
        listed.count_ages(9999 * DAY, DAY);
        assert_eq!(removed(json!("30d"), &listed), [], "a jump counts as a day");
        (10_000..10_100).for_each(|day| listed.count_ages(day * DAY, DAY));
        assert_eq!(removed(json!("30d"), &listed).len(), 2, "an idle database keeps its last");
        listed.records[2].is_broken = true;
        assert_eq!(removed(json!({ "within": "29d24h" }), &listed), [(1, RemovalKind::Expired)]);
        let [days, hours] =
            ["1.5d", "36h"].map(|span| RetentionPolicy::parse(json!(span)).unwrap());
        assert_eq!(days, hours);
        for wrong in ["0d", "-1d", "d", "1d-1h", "1,5d", "30 days", "999999999999d"] {
            assert!(RetentionPolicy::parse(json!(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn empty_or_misspelt_policies_are_refused() {
        for value in
            [json!(0), json!({}), json!("three"), json!({ "dayly": 3 }), json!({ "daily": -1 })]
        {
            assert!(RetentionPolicy::parse(value.clone()).is_err(), "{value}");
        }
    }
}
