//! Points in time for restores and time travel, and the parsing of times as people write them.
//!
//! A `Moment` is what the user requests: the latest state, a time, or the state just before a log
//! entry. A `Point` is the state that the request resolves to.
//!
//! The parser accepts forms such as `2026-12-18 10:42`, `yesterday 3pm`, `1 hour ago` and
//! `@1797586920`. It never guesses: input with two possible meanings, or a time in the future, is
//! an error that suggests what to write instead.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, Timestamp};
use serde::{Deserialize, Serialize};

use super::zones;
use crate::common::os;

/// Digits of a Unix time since 2001. A shorter number may be meant as an entry or a date.
const UNIX_DIGITS: usize = 10;

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The response header that identifies the state which was used. If it is absent, the node may have
/// ignored the requested point in time.
pub(crate) const MOMENT_HEADER: &str = "X-QUORLITE-MOMENT";

/// The response header that identifies the oldest available state when an older one is refused.
pub(crate) const OLDEST_HEADER: &str = "X-QUORLITE-OLDEST";

/// The state of the database that a user asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The end of the archive.
    Latest,
    /// This time, in milliseconds since 1970.
    At(i64),
    /// Just before this entry.
    Before(u64),
}

/// The state of the database after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("entry {entry} of {}", local_time(*time))]
pub struct Point {
    /// The last entry that is applied.
    pub entry: u64,
    /// The leader's time of the last entry up to it, in milliseconds since 1970.
    #[serde(rename = "unix_ms")]
    pub time: i64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TimeError {
    #[error(
        "\"{0}\" is not a valid time: write it like '2026-12-18 10:42', '2026-12-18T10:42:00Z', \
         '10:42 Europe/Paris', 'yesterday 10:42', '@1797586920' or '1 hour ago'"
    )]
    NoTime(String),
    #[error("\"{0}\" is a whole day: write '{1} 00:00' for its start, or another time of that day")]
    WholeDay(String, Date),
    /// The input, the two days that it may mean, and its time of day.
    #[error("\"{0}\" may mean two days: write '{1} {3}' or '{2} {3}'")]
    TwoDays(String, Date, Date, Time),
    #[error("the time zone {0} is not known: give an offset, as in {1}+01:00")]
    UnknownZone(String, DateTime),
    #[error("the clocks were changed at \"{0}\": add the offset, as in {1}+01:00")]
    Ambiguous(String, DateTime),
    #[error("\"{text}\" is in the future: it is {now} here. Give an earlier time, or latest")]
    Future { text: String, now: String },
}

impl Moment {
    /// Parses `latest` or a time.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|error| error.to_string())
    }

    /// Like [`Self::parse`], with a typed error.
    pub(crate) fn read(text: &str) -> Result<Self, TimeError> {
        if text == "latest" { Ok(Self::Latest) } else { read_time(text).map(Self::At) }
    }
}

impl Point {
    /// Whether `moment` refers to this state or a later one.
    pub(crate) fn reaches(self, moment: Moment) -> bool {
        match moment {
            Moment::Latest => true,
            Moment::At(time) => self.time <= time,
            Moment::Before(entry) => self.entry < entry,
        }
    }

    /// The name of this state in messages and in the history. `requested` is the time for which it
    /// was chosen, which the user recognises more easily than that of its last entry.
    pub(crate) fn state_name(self, requested: Option<i64>) -> String {
        let time = local_time(requested.unwrap_or(self.time));
        format!("the state of {time} (entry {})", self.entry)
    }

    pub(crate) fn to_header(self) -> String {
        format!("entry={}, unix_ms={}", self.entry, self.time)
    }

    /// Reads [`MOMENT_HEADER`] or [`OLDEST_HEADER`].
    pub(crate) fn from_header(value: &str) -> Option<Self> {
        let field = |name: &str| value.split(',').find_map(|part| part.trim().strip_prefix(name));
        Some(Self { entry: field("entry=")?.parse().ok()?, time: field("unix_ms=")?.parse().ok()? })
    }
}

/// Formats a time in the local zone, in a form that [`parse_time`] accepts.
pub fn local_time(unix_milliseconds: i64) -> String {
    let time = Timestamp::from_millisecond(unix_milliseconds).unwrap_or_default();
    let zone = zones::local().unwrap_or(TimeZone::UTC);
    time.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string()
}

/// Parses a time that is not in the future into milliseconds since 1970. A time without a zone is
/// local.
pub fn parse_time(text: &str) -> Result<i64, String> {
    read_time(text).map_err(|error| error.to_string())
}

fn read_time(text: &str) -> Result<i64, TimeError> {
    let now = Timestamp::UNIX_EPOCH.saturating_add(os::wall_clock()).unwrap_or_default();
    parse_time_at(text.trim(), now, zones::local()).map(Timestamp::as_millisecond)
}

/// `local` is `None` if `TZ` names a zone that is not known.
fn parse_time_at(
    text: &str,
    now: Timestamp,
    local: Option<TimeZone>,
) -> Result<Timestamp, TimeError> {
    let wrong = || TimeError::NoTime(text.to_owned());
    let here = now.to_zoned_datetime(local.clone().unwrap_or(TimeZone::UTC));
    // `date` and logs put a space before the zone.
    let joined = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    let (clock, name) = split_zone(text);
    let time = if let Some(time) = joined.parse().ok().or_else(|| unix_time(text)) {
        time
    } else if text == "now" {
        now
    } else if !text.contains(':')
        && let Some(span) = read_span(text)
    {
        here.checked_sub(span.abs()).map_err(|_| wrong())?.timestamp()
    } else {
        let zone = name.map_or(local, zones::named);
        let today = now.to_zoned_datetime(zone.clone().unwrap_or(TimeZone::UTC)).date();
        // A bare number may be meant as an entry, and the parsers would drop an offset or a zone.
        let civil = if clock.contains(['+', '[']) {
            None
        } else if let Some(result) = on_named_day(clock, today) {
            Some(result?)
        } else if clock.contains('-') {
            clock.parse::<DateTime>().ok()
        } else {
            time_of_day(clock).map(|time| today.to_datetime(time))
        };
        let civil = civil.ok_or_else(wrong)?;
        let zone = zone.ok_or_else(|| {
            TimeError::UnknownZone(name.unwrap_or("in the variable TZ").to_owned(), civil)
        })?;
        zone.to_ambiguous_timestamp(civil)
            .unambiguous()
            .map_err(|_| TimeError::Ambiguous(text.to_owned(), civil))?
    };
    if time > now {
        let now = here.strftime("%Y-%m-%d %H:%M:%S%:z").to_string();
        return Err(TimeError::Future { text: text.to_owned(), now });
    }
    Ok(time)
}

/// Parses `2h`, `2 hours ago` or `an hour ago`.
fn read_span(text: &str) -> Option<Span> {
    let after_article = ["a ", "an ", "one "].iter().find_map(|word| text.strip_prefix(word));
    after_article.map_or_else(|| text.parse(), |rest| format!("1 {rest}").parse()).ok()
}

/// Parses a text that begins with the name of a day, or returns `None` for any other text. A text
/// with two possible meanings is an error.
fn on_named_day(text: &str, today: Date) -> Option<Result<DateTime, TimeError>> {
    let lower = text.to_ascii_lowercase();
    let ([day, other], clock) = named_days(&lower, today)?;
    let time = time_of_day(clock.trim_prefix("at "));
    if time.is_none() && clock.contains(':') {
        return None;
    }
    Some(match time {
        _ if day != other => {
            Err(TimeError::TwoDays(text.to_owned(), day, other, time.unwrap_or_default()))
        }
        Some(time) => Ok(day.to_datetime(time)),
        None => Err(TimeError::WholeDay(text.to_owned(), day)),
    })
}

/// Returns the two days that the first words may mean, and the rest of the text. The two days are
/// equal if the words are unambiguous.
fn named_days(text: &str, today: Date) -> Option<([Date; 2], &str)> {
    let (is_last, text) = text.strip_prefix("last ").map_or((false, text), |rest| (true, rest));
    let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
    let days_back = match name {
        "today" if !is_last => [0, 0],
        "yesterday" if !is_last => [1, 1],
        "night" if is_last => [1, 0],
        _ => {
            let weekday = (0..).zip(WEEKDAYS).find(|(_, day)| *day == name || day[..3] == *name)?.0;
            let since_monday = today.weekday().to_monday_zero_offset();
            let back = (since_monday - weekday).rem_euclid(7);
            // On a Friday, "last Monday" may be in this week or in the one before.
            match back {
                0 if is_last => [7, 7],
                _ if back == 0 || (is_last && back <= since_monday) => [back, back + 7],
                _ => [back, back],
            }
        }
    };
    Some((days_back.map(|days| today.saturating_sub(Span::new().days(days))), rest.trim()))
}

/// Parses `10:42`, `9:05:30`, `3pm` or `noon`. A bare number is rejected, because it may be meant
/// as a log entry.
fn time_of_day(text: &str) -> Option<Time> {
    let text = text.to_ascii_lowercase().replace("noon", "12pm");
    if text.contains(['+', '-', '[']) {
        return None;
    }
    let half = [("am", 0), ("pm", 12)]
        .iter()
        .find_map(|suffix| Some((text.strip_suffix(suffix.0)?.trim_end(), suffix.1)));
    let Some((clock, added)) = half else {
        let (hour, rest) = text.split_once(':')?;
        return format!("{hour:0>2}:{rest}").parse().ok();
    };
    let (hour, rest) = clock.split_once(':').unwrap_or((clock, "00"));
    let hour = hour.parse::<u8>().ok().filter(|hour| (1..=12).contains(hour))?;
    format!("{:02}:{rest}", hour % 12 + added).parse().ok()
}

/// Splits off the name of a time zone. Abbreviations are not accepted, because `IST` means three
/// zones and people write `EST` in summer too.
fn split_zone(text: &str) -> (&str, Option<&str>) {
    let bracketed = text.strip_suffix(']').and_then(|text| text.split_once('['));
    let word = || text.rsplit_once(' ').filter(|(_, name)| name.contains('/') || *name == "UTC");
    bracketed.or_else(word).map_or((text, None), |(clock, name)| (clock.trim_end(), Some(name)))
}

/// Parses seconds since 1970, which may have a fraction and a leading `@`.
fn unix_time(text: &str) -> Option<Timestamp> {
    let is_long =
        |text: &&str| text.split('.').next().is_some_and(|seconds| seconds.len() == UNIX_DIGITS);
    let seconds = text.strip_prefix('@').or(Some(text).filter(is_long))?;
    let is_number = seconds.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if !is_number {
        return None;
    }
    let since = format!("{seconds}s").parse::<SignedDuration>().ok()?;
    Timestamp::from_duration(since).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, local: Option<TimeZone>) -> Result<String, String> {
        parse_time_at(text, "2026-12-18T10:42:00Z".parse().unwrap(), local)
            .map(|time| time.to_string())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_named_day_needs_a_time_and_one_meaning() {
        // The current day in these tests is a Friday.
        for (text, expected) in [
            ("yesterday 9:05", Ok("2026-12-17T09:05:00Z")),
            ("Yesterday at 3 pm", Ok("2026-12-17T15:00:00Z")),
            ("today 12:30am", Ok("2026-12-18T00:30:00Z")),
            ("mon noon", Ok("2026-12-14T12:00:00Z")),
            ("last friday 10:00", Ok("2026-12-11T10:00:00Z")),
            ("last sunday 10:00 Europe/Paris", Ok("2026-12-13T09:00:00Z")),
            ("an hour ago", Ok("2026-12-18T09:42:00Z")),
            ("2 days ago", Ok("2026-12-16T10:42:00Z")),
            ("yesterday", Err("write '2026-12-17 00:00' for its start")),
            ("friday 9:00", Err("'2026-12-18 09:00:00' or '2026-12-11 09:00:00'")),
            ("last monday", Err("'2026-12-14 00:00:00' or '2026-12-07 00:00:00'")),
            ("today 11:00", Err("in the future")),
            ("13pm", Err("is not a valid time")),
            ("1 2:30", Err("is not a valid time")),
            ("yesterday 25:00", Err("is not a valid time")),
        ] {
            match (parse(text, Some(TimeZone::UTC)), expected) {
                (Ok(time), Ok(expected)) => assert_eq!(time, expected, "{text}"),
                (Err(error), Err(part)) => assert!(error.contains(part), "{text}: {error}"),
                (other, _) => panic!("{text}: {other:?}"),
            }
        }
    }

    #[test]
    fn times_are_local_unless_they_name_a_zone() {
        let paris = |text| parse(text, TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").ok());
        for text in ["2026-12-18 10:42", "10:42", "10:42:00"] {
            assert_eq!(paris(text).as_deref(), Ok("2026-12-18T09:42:00Z"), "{text}");
            assert!(parse(text, None).unwrap_err().contains("TZ is not known"), "{text}");
        }
        for text in [
            "1 hour ago",
            "1h",
            "2026-12-18 09:42 UTC",
            "09:42 UTC",
            "2026-12-18T09:42Z",
            "2026-12-18 11:42:00.000+02:00",
            "1797586920",
            "@1797586920.000",
            "2026-12-18 04:42 America/New_York",
            "2026-12-18T04:42[America/New_York]",
            "22:42 Pacific/Pago_Pago",
        ] {
            assert_eq!(paris(text).as_deref(), Ok("2026-12-18T09:42:00Z"), "{text}");
            assert_eq!(parse(text, None), paris(text), "{text}");
        }
        assert_eq!(paris("now").as_deref(), Ok("2026-12-18T10:42:00Z"));
        let wrong = ["", "@", "1042", "20261218", "1797586920000", "25:00:00", "soon", "9:42 EST"];
        for text in wrong.into_iter().chain(["10:42+02:00", "10:42-02:00", "10:42 +02 Asia/Baku"]) {
            assert!(paris(text).unwrap_err().contains("is not a valid time"), "{text}");
        }
        for text in ["10:42 Europe/Pari", "2026-12-18T10:42[Europe/Pari]"] {
            assert!(paris(text).unwrap_err().contains("Europe/Pari is not known"), "{text}");
        }
        assert!(paris("11:43").unwrap_err().contains("in the future"));
        for text in ["2026-10-25 02:30", "2026-10-25T02:30[Europe/Paris]"] {
            assert!(paris(text).unwrap_err().contains("add the offset"), "{text}");
        }
    }
}
