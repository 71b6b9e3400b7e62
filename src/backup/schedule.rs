//! Cron schedules: five fields, in UTC.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::fields::ConfigError;

/// Zero-based positions of the two day fields.
const DAY_OF_MONTH: usize = 2;
const WEEKDAY: usize = 4;

/// A parsed cron expression.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    pattern: Box<Cron>,
    text: String,
}

impl Schedule {
    pub(super) fn parse(text: &str) -> Result<Self, ConfigError> {
        // As in cron: if a day field starts with `*`, both must match; otherwise either is enough.
        let is_open = |at| text.split_whitespace().nth(at).is_some_and(|day| day.starts_with('*'));
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .dom_and_dow(is_open(DAY_OF_MONTH) || is_open(WEEKDAY))
            .build();
        let wrong = |why: String| {
            ConfigError::Rule(format!("schedule \"{text}\" is not five fields of cron: {why}"))
        };
        let pattern = parser.parse(text).map_err(|error| wrong(error.to_string()))?;
        let schedule = Self { pattern: Box::new(pattern), text: text.to_owned() };
        match schedule.next(0) {
            Some(_) => Ok(schedule),
            None => Err(wrong("there is no such day".to_owned())),
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// The first occurrence after `now`. Both are in milliseconds since 1970.
    pub(super) fn next(&self, now: i64) -> Option<i64> {
        let next = self.pattern.find_next_occurrence(&civil(now)?, false).ok()?;
        Some(TimeZone::UTC.to_timestamp(next).ok()?.as_millisecond())
    }
}

/// Converts Unix time to a date and time in UTC.
pub(super) fn civil(unix_milliseconds: i64) -> Option<DateTime> {
    let at = Timestamp::from_millisecond(unix_milliseconds).ok()?;
    Some(TimeZone::UTC.to_datetime(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_the_day_are_in_utc() {
        let minute = 60_000;
        let day = 24 * 60 * minute;
        let nightly = Schedule::parse("30 3 * * *").unwrap();
        assert_eq!(nightly.next(0), Some(210 * minute));
        assert_eq!(nightly.next(210 * minute), Some(day + 210 * minute));
        assert_eq!(nightly.next(-1), Some(210 * minute));
        let quarters = Schedule::parse("*/15 * * * *").unwrap();
        assert_eq!(quarters.next(1), Some(15 * minute));
        // The epoch was a Thursday, and January 5 the first Monday.
        for (text, expected) in [
            ("0 0 */2 * 1", [5, 19]),
            ("0 0 1-14 * */7", [4, 11]),
            ("0 0 3 * 1", [3, 5]),
            ("0 0 1-31/2 * 1", [3, 5]),
            ("0 0 * * 1", [5, 12]),
        ] {
            let schedule = Schedule::parse(text).unwrap();
            let first = schedule.next(0).unwrap();
            let days = [first, schedule.next(first).unwrap()].map(|at| at / day + 1);
            assert_eq!(days, expected, "{text}");
        }
        for text in ["", "* * * *", "* * * * * *", "61 * * * *", "0 0 31 2 *", "nightly"] {
            let error = Schedule::parse(text).unwrap_err().to_string();
            assert!(error.contains("five fields"), "{text}: {error}");
        }
    }
}
