//! Computes when the next automatic backup is due. The backup core passes in both clocks.
//!
//! An interval uses the monotonic clock. A schedule has the five fields of cron, in UTC, and uses
//! the wall clock, which may jump by years. After a jump forward, one backup makes up for all
//! missed ones. After a jump back, the next time is recomputed. A schedule starts at most about one
//! backup per minute.
//!
//! Failed backups are retried with exponential backoff. An *extra* backup is one outside the
//! timetable, such as an on-demand backup, and does not move the next due time.

use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::common::fields::{ConfigError, Fields};
use crate::common::{duration, os};

/// Initial and maximum retry delay.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Minimum gap between scheduled starts. Only a clock jump brings them closer than a minute.
const GAP_MIN: Duration = Duration::from_secs(50);

/// Maximum wait for the first backup if none of known age exists. Without it, a node that
/// restarts more often than the interval would never take one.
const FIRST_MAX: Duration = Duration::from_secs(60);

/// The number of gaps that `mean_gap` averages. It covers whole weeks for a schedule with up to six
/// days a week.
const GAPS_SAMPLED: i64 = 60;

/// The number of days that `longest_gap` examines. A year includes every gap of a schedule.
const DAYS_SAMPLED: u32 = 366;

pub(crate) const DAY_MS: i64 = 86_400_000;

/// Zero-based positions of the two day fields in a cron expression.
const DAY_OF_MONTH: usize = 2;
const WEEKDAY: usize = 4;

/// Without an interval or schedule, a full backup is due after this time however short the archived
/// log is, so that old log files can expire.
pub(crate) const AGE_MAX: Duration = Duration::from_hours(30 * 24);

/// When backups are due.
#[derive(Clone, Debug)]
pub(crate) enum BackupFrequency {
    Every(Duration),
    At(CronSchedule),
    /// When the archived log has grown enough (see `chain`), or after [`AGE_MAX`].
    ByLog,
}

impl BackupFrequency {
    /// Removes and parses the field `interval` or `schedule`, if there is one.
    pub(crate) fn take(fields: &mut Fields) -> Result<Option<Self>, ConfigError> {
        match (fields.duration("interval")?, fields.text("schedule")?) {
            (Some(_), Some(_)) => {
                Err(ConfigError::rule("interval and schedule exclude each other"))
            }
            (interval, None) => Ok(interval.map(Self::Every)),
            (None, Some(text)) => Ok(Some(Self::At(CronSchedule::parse(&text)?))),
        }
    }

    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Every(interval) => duration::print(*interval),
            Self::At(schedule) => schedule.text.clone(),
            Self::ByLog => format!("{} or sooner", duration::print_days(AGE_MAX)),
        }
    }
}

/// A reading of both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockTimes {
    /// Monotonic time since an arbitrary start.
    pub(crate) monotonic: Duration,
    /// Milliseconds since 1970; may jump in either direction.
    pub(crate) wall: i64,
}

/// When backups are due, and how the last one went.
#[derive(Debug)]
pub(crate) struct Timetable {
    frequency: BackupFrequency,
    /// The next due time of an interval, on the monotonic clock.
    next_monotonic: Duration,
    /// The next due time of a schedule, on the wall clock, if there is one.
    next_wall: Option<i64>,
    /// When a failed backup is retried, on the monotonic clock.
    retry: Option<Duration>,
    /// Whether only extra backups have failed, so that the retry is an extra backup too.
    is_retry_extra: bool,
    failures: u32,
    last_start: Option<Duration>,
}

impl Timetable {
    pub(crate) fn new(frequency: BackupFrequency, now: ClockTimes) -> Self {
        let mut table = Self {
            frequency,
            next_monotonic: Duration::MAX,
            next_wall: None,
            retry: None,
            is_retry_extra: false,
            failures: 0,
            last_start: None,
        };
        table.next_monotonic = now.monotonic.saturating_add(table.interval());
        table.next_wall = table.scheduled_after(now.wall);
        table
    }

    pub(crate) fn interval(&self) -> Duration {
        match &self.frequency {
            BackupFrequency::Every(interval) => *interval,
            BackupFrequency::At(_) => Duration::MAX,
            BackupFrequency::ByLog => AGE_MAX,
        }
    }

    fn scheduled_after(&self, wall: i64) -> Option<i64> {
        match &self.frequency {
            BackupFrequency::Every(_) | BackupFrequency::ByLog => None,
            BackupFrequency::At(schedule) => schedule.next(wall),
        }
    }

    /// Reschedules from `newest`, the time of the last backup by any leader.
    pub(crate) fn resume(&mut self, newest: Option<i64>, now: ClockTimes) {
        let is_interval = !matches!(self.frequency, BackupFrequency::At(_));
        let Some(newest) = newest else {
            if is_interval {
                self.begin_soon(now);
            }
            return;
        };
        match u64::try_from(now.wall.saturating_sub(newest)) {
            Ok(age) if is_interval => {
                let wait = self.interval().saturating_sub(Duration::from_millis(age));
                self.next_monotonic = now.monotonic.saturating_add(wait);
            }
            // A backup that was missed while there was no leader is due now.
            Ok(_) => self.next_wall = self.scheduled_after(newest),
            // The newest backup is dated in the future, so one may have been missed.
            Err(_) => self.begin_soon(now),
        }
    }

    fn begin_soon(&mut self, now: ClockTimes) {
        self.next_monotonic = self.next_monotonic.min(now.monotonic.saturating_add(FIRST_MAX));
    }

    /// Whether to start a backup now.
    pub(crate) fn is_due(&mut self, now: ClockTimes) -> bool {
        let next = self.scheduled_after(now.wall);
        self.next_wall = self.next_wall.into_iter().chain(next).min();
        if let Some(retry) = self.retry {
            return retry <= now.monotonic;
        }
        self.has_reached_next(now)
    }

    pub(crate) fn is_retrying(&self) -> bool {
        self.retry.is_some()
    }

    /// Whether the backup that is due is only the retry of an extra backup.
    pub(crate) fn retries_only_extra(&self, now: ClockTimes) -> bool {
        self.is_retry_extra && !self.has_reached_next(now)
    }

    fn has_reached_next(&self, now: ClockTimes) -> bool {
        let is_early = self.last_start.is_some_and(|last| now.monotonic < last + GAP_MIN);
        self.next_monotonic <= now.monotonic
            || !is_early && self.next_wall.is_some_and(|next| next <= now.wall)
    }

    /// Records the start of a backup.
    pub(crate) fn start(&mut self, now: ClockTimes) {
        if matches!(self.frequency, BackupFrequency::ByLog) {
            self.next_monotonic = now.monotonic;
        }
        self.last_start = Some(now.monotonic);
        self.retry = None;
        self.is_retry_extra = false;
        self.advance(now);
    }

    pub(crate) fn succeeded(&mut self, now: ClockTimes) {
        self.failures = 0;
        self.advance(now);
    }

    /// Schedules a retry with exponential backoff.
    pub(crate) fn failed(&mut self, now: ClockTimes) {
        let wait = os::backoff(RETRY_MIN, RETRY_MAX, self.failures);
        self.failures = self.failures.saturating_add(1);
        self.retry = Some(now.monotonic.saturating_add(wait).min(self.next_monotonic));
        self.is_retry_extra = false;
    }

    /// Makes a backup due at once, and forgets the earlier failures.
    pub(crate) fn try_now(&mut self, now: ClockTimes) {
        (self.retry, self.failures) = (Some(now.monotonic), 0);
    }

    /// Like [`Self::failed`], for a backup outside the timetable.
    pub(crate) fn extra_failed(&mut self, now: ClockTimes) {
        let is_retry_extra = self.retry.is_none() || self.is_retry_extra;
        self.failed(now);
        self.is_retry_extra = is_retry_extra;
    }

    /// Ends the retries of a backup outside the timetable. A scheduled one is still retried.
    pub(crate) fn extra_succeeded(&mut self) {
        if std::mem::take(&mut self.is_retry_extra) {
            (self.retry, self.failures) = (None, 0);
        }
    }

    /// Skips all due times up to `now`.
    fn advance(&mut self, now: ClockTimes) {
        if self.next_monotonic <= now.monotonic {
            let interval = self.interval().max(Duration::from_nanos(1));
            let late = (now.monotonic - self.next_monotonic).as_nanos() / interval.as_nanos() + 1;
            let late = u32::try_from(late).unwrap_or(u32::MAX);
            let next = self.next_monotonic.saturating_add(interval.saturating_mul(late));
            // With a tiny interval, `late` may have saturated.
            self.next_monotonic = next.max(now.monotonic);
        }
        if self.next_wall.is_none_or(|next| next <= now.wall) {
            self.next_wall = self.scheduled_after(now.wall);
        }
    }

    /// Time until the next backup is due, if no clock jumps.
    pub(crate) fn wait(&self, now: ClockTimes) -> Duration {
        if let Some(retry) = self.retry {
            return retry.saturating_sub(now.monotonic);
        }
        let monotonic = self.next_monotonic.saturating_sub(now.monotonic);
        let Some(next_wall) = self.next_wall else { return monotonic };
        let wall = u64::try_from(next_wall.saturating_sub(now.wall)).unwrap_or(0);
        monotonic.min(Duration::from_millis(wall))
    }
}

/// A parsed cron expression.
#[derive(Clone, Debug)]
pub(crate) struct CronSchedule {
    pattern: Box<Cron>,
    pub(crate) text: String,
}

impl CronSchedule {
    pub(crate) fn parse(text: &str) -> Result<Self, ConfigError> {
        // As in cron: if a day field starts with `*`, both must match; otherwise either is enough.
        let is_open = |at| text.split_whitespace().nth(at).is_some_and(|day| day.starts_with('*'));
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .dom_and_dow(is_open(DAY_OF_MONTH) || is_open(WEEKDAY))
            .build();
        let wrong = |reason: String| {
            ConfigError::Rule(format!("schedule \"{text}\" is not five fields of cron: {reason}"))
        };
        let pattern = parser.parse(text).map_err(|error| wrong(error.to_string()))?;
        let schedule = Self { pattern: Box::new(pattern), text: text.to_owned() };
        if schedule.next(0).is_none() {
            return Err(wrong("there is no such day".to_owned()));
        }
        Ok(schedule)
    }

    /// The mean time in milliseconds between two occurrences, for comparing schedules.
    pub(crate) fn mean_gap(&self) -> Option<i64> {
        let first = self.next(0)?;
        let last = (0..GAPS_SAMPLED).try_fold(first, |at, _| self.next(at))?;
        Some((last - first) / GAPS_SAMPLED)
    }

    /// The longest time in milliseconds between two days with an occurrence.
    pub(crate) fn longest_gap(&self) -> Option<i64> {
        let (mut at, mut longest) = (self.next(0)?, 0);
        for _ in 0..DAYS_SAMPLED {
            let next = self.next(at + DAY_MS - 1)?;
            (at, longest) = (next, longest.max(next - at));
        }
        Some(longest)
    }

    /// The first occurrence after `now`. Both are in milliseconds since 1970.
    pub(crate) fn next(&self, now: i64) -> Option<i64> {
        // `false`: an occurrence exactly at `now` does not count.
        let next = self.pattern.find_next_occurrence(&civil(now)?, false).ok()?;
        Some(TimeZone::UTC.to_timestamp(next).ok()?.as_millisecond())
    }
}

/// Converts Unix time to a date and time in UTC.
pub(crate) fn civil(unix_milliseconds: i64) -> Option<DateTime> {
    let at = Timestamp::from_millisecond(unix_milliseconds).ok()?;
    Some(TimeZone::UTC.to_datetime(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::core::timetable::CronSchedule;

    const YEAR: i64 = 365 * 24 * 3_600_000;
    const MINUTE: u64 = 60;

    fn at(seconds: u64, wall: i64) -> ClockTimes {
        ClockTimes { monotonic: Duration::from_secs(seconds), wall }
    }

    fn hourly() -> Timetable {
        Timetable::new(
            BackupFrequency::At(CronSchedule::parse("0 * * * *").unwrap()),
            at(0, 10 * YEAR),
        )
    }

    fn every(seconds: u64) -> Timetable {
        Timetable::new(BackupFrequency::Every(Duration::from_secs(seconds)), at(0, 0))
    }

    /// Counts the backups started during `seconds`, all successful. `wall` returns the wall clock.
    fn starts(
        table: &mut Timetable,
        seconds: std::ops::Range<u64>,
        wall: impl Fn(u64) -> i64,
    ) -> u64 {
        let mut count = 0;
        for second in seconds {
            let now = at(second, wall(second));
            if table.is_due(now) {
                count += 1;
                table.start(now);
                table.succeeded(now);
            }
        }
        count
    }

    fn milliseconds(seconds: u64) -> i64 {
        i64::try_from(seconds).unwrap() * 1000
    }

    #[test]
    fn intervals_ignore_the_wall_clock() {
        let wild = |second: u64| if second.is_multiple_of(2) { 50 * YEAR } else { -50 * YEAR };
        assert_eq!(starts(&mut every(60), 0..3600, wild), 59);
        let mut table = every(60);
        table.start(at(1000, 0));
        table.succeeded(at(1300, 0));
        assert!(!table.is_due(at(1319, 0)), "missed ones are not made up for");
        assert!(table.is_due(at(1320, 0)));
    }

    #[test]
    fn schedules_survive_clocks_that_jump() {
        let monotonic = |second| 10 * YEAR + milliseconds(second);
        assert_eq!(starts(&mut hourly(), 0..7201, monotonic), 2);
        let mut table = hourly();
        assert_eq!(starts(&mut table, 0..7200, monotonic), 1);
        let ahead = |second| monotonic(second) + 30 * YEAR;
        assert_eq!(starts(&mut table, 7200..7300, ahead), 1, "what was missed, once");
        assert_eq!(starts(&mut table, 7300..10_900, ahead), 1, "and then each hour");
        let back = |second| monotonic(second) - 9 * YEAR;
        assert_eq!(starts(&mut table, 10_900..18_100, back), 2, "also after a jump back");
        let mut table = hourly();
        let wild =
            |second: u64| monotonic(second) + if second.is_multiple_of(2) { YEAR } else { 0 };
        let count = starts(&mut table, 0..3600, wild);
        assert!(count <= 3600 / GAP_MIN.as_secs() + 1, "{count}: no storm");
    }

    #[test]
    fn retries_back_off_but_never_past_the_next_due_time() {
        let mut table = every(10 * MINUTE);
        let mut now = at(10 * MINUTE, 0);
        assert!(table.is_due(now));
        let mut waits = Vec::new();
        for _ in 0..11 {
            table.start(now);
            table.failed(now);
            let wait = table.wait(now).as_secs();
            assert!(!table.is_due(now));
            waits.push(wait);
            now.monotonic += Duration::from_secs(wait);
            assert!(table.is_due(now));
        }
        assert_eq!(waits[..9], [1, 2, 4, 8, 16, 32, 64, 128, 256]);
        assert_eq!(waits[9], 600 - 511, "the next is due");
        assert_eq!(waits[10], 300);
        assert_eq!(table.failures, 11);
        table.succeeded(now);
        assert_eq!(table.failures, 0);
    }

    #[test]
    fn a_new_leader_makes_up_for_a_missed_backup() {
        let day = Duration::from_secs(86_400);
        let fresh = || Timetable::new(BackupFrequency::Every(day), at(0, YEAR));
        let waits = |newest: Option<i64>| {
            let mut table = fresh();
            table.resume(newest, at(5, YEAR));
            table.wait(at(5, YEAR)).as_secs()
        };
        assert_eq!(waits(None), 60, "there is none at all");
        assert_eq!(waits(Some(YEAR - 2 * 86_400_000)), 0);
        assert_eq!(waits(Some(YEAR - 86_400_000 / 2)), 43_200);
        assert_eq!(waits(Some(2 * YEAR)), 60, "a clock was wrong, and nobody knows by how much");
        let mut table = every(10);
        table.resume(None, at(5, 0));
        assert_eq!(table.wait(at(5, 0)).as_secs(), 5);

        let mut table = hourly();
        table.resume(Some(10 * YEAR - 2 * 3_600_000), at(1, 10 * YEAR + 1000));
        assert!(table.is_due(at(1, 10 * YEAR + 1000)));
        let mut table = hourly();
        table.resume(Some(10 * YEAR), at(1, 10 * YEAR + 1000));
        assert!(!table.is_due(at(1, 10 * YEAR + 1000)));
        assert!(table.is_due(at(3600, 10 * YEAR + 3_600_000)));
        let mut table = hourly();
        table.resume(Some(99 * YEAR), at(1, 10 * YEAR + 1000));
        assert!(!table.is_due(at(60, 10 * YEAR + 60_000)));
        assert!(table.is_due(at(61, 10 * YEAR + 61_000)), "one may have been missed");
        table.start(at(61, 10 * YEAR + 61_000));
        assert!(!table.is_due(at(3599, 10 * YEAR + 3_599_000)));
        assert!(table.is_due(at(3600, 10 * YEAR + 3_600_000)));
    }

    #[test]
    fn times_of_the_day_are_in_utc() {
        let minute = 60_000;
        let day = 24 * 60 * minute;
        let nightly = CronSchedule::parse("30 3 * * *").unwrap();
        assert_eq!(nightly.next(0), Some(210 * minute));
        assert_eq!(nightly.next(210 * minute), Some(day + 210 * minute));
        assert_eq!(nightly.next(-1), Some(210 * minute));
        let quarters = CronSchedule::parse("*/15 * * * *").unwrap();
        assert_eq!(quarters.next(1), Some(15 * minute));
        // The epoch was a Thursday, and January 5 the first Monday.
        for (text, expected) in [
            ("0 0 */2 * 1", [5, 19]),
            ("0 0 1-14 * */7", [4, 11]),
            ("0 0 3 * 1", [3, 5]),
            ("0 0 1-31/2 * 1", [3, 5]),
            ("0 0 * * 1", [5, 12]),
            ("0 0 * * SUN-SUN", [4, 11]),
        ] {
            let schedule = CronSchedule::parse(text).unwrap();
            let first = schedule.next(0).unwrap();
            let days = [first, schedule.next(first).unwrap()].map(|at| at / day + 1);
            assert_eq!(days, expected, "{text}");
        }
        let malformed = ["", "* * * *", "* * * * * *", "nightly", "0 0 * * JAN", "0 0 5, * *"];
        for text in malformed.into_iter().chain(["61 * * * *", "0 0 31 2 *"]) {
            let error = CronSchedule::parse(text).unwrap_err().to_string();
            assert!(error.contains("five fields"), "{text}: {error}");
        }
    }
}
