//! Moments of an archive, and times as people write them.

use std::fmt;

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};

use crate::os;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The last entry that is applied.
    pub entry: u64,
    /// The leader's time of the last request up to it, in milliseconds since 1970.
    pub time: i64,
}

impl Moment {
    /// Parses `latest` or a time.
    pub fn parse(text: &str) -> Result<Self, String> {
        if matches!(text, "latest" | "now") {
            Ok(Self::Latest)
        } else {
            parse_time(text).map(Self::At)
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of {}", self.entry, local_time(self.time))
    }
}

/// Formats a time in the local zone. [`parse_time`] reads the result.
pub fn local_time(unix_milliseconds: i64) -> String {
    let time = Timestamp::from_millisecond(unix_milliseconds).unwrap_or_default();
    time.to_zoned(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string()
}

/// Parses a past time into milliseconds since 1970. A time without a zone is local.
pub fn parse_time(text: &str) -> Result<i64, String> {
    let now = Timestamp::UNIX_EPOCH.saturating_add(os::wall_clock()).unwrap_or_default();
    parse_time_at(text.trim(), &now.to_zoned(TimeZone::system())).map(Timestamp::as_millisecond)
}

fn parse_time_at(text: &str, now: &Zoned) -> Result<Timestamp, String> {
    let wrong = || {
        format!(
            "\"{text}\" is no time: write it like '2026-12-18 10:42', '2026-12-18T10:42:00Z', \
             '10:42' or '1 hour ago'"
        )
    };
    // A bare number may be meant as an entry, and the parser would drop the zone of a time of day.
    let is_time_of_day = text.contains(':') && !text.contains(['+', '-', '[']);
    let today = || Some(now.date().to_datetime(text.parse::<Time>().ok()?));
    let dated = || text.parse::<DateTime>().ok().filter(|_| text.contains('-'));
    // `date` and logs put a space before the zone.
    let joined = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    let time = if let Ok(time) = joined.parse::<Timestamp>() {
        time
    } else if let Ok(zoned) = text.parse::<Zoned>() {
        zoned.timestamp()
    } else if let Some(civil) = if is_time_of_day { today() } else { dated() } {
        now.time_zone().to_ambiguous_timestamp(civil).unambiguous().map_err(|_| {
            format!("the clocks were changed at \"{text}\": add the offset, as in {civil}+01:00")
        })?
    } else {
        let span = text.parse::<Span>().ok().filter(|_| !text.contains(':')).ok_or_else(wrong)?;
        now.checked_sub(span.abs()).map_err(|_| wrong())?.timestamp()
    };
    if time > now.timestamp() {
        let now = now.strftime("%Y-%m-%d %H:%M:%S%:z");
        return Err(format!(
            "\"{text}\" is in the future: it is {now} here. Give an earlier time, or latest"
        ));
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_unless_they_name_a_zone() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-12-18T10:42:00Z".parse::<Timestamp>().unwrap().to_zoned(zone);
        let parse = |text| parse_time_at(text, &now).map(|time| time.to_string());
        let same =
            ["2026-12-18 10:42", "10:42", "10:42:00", "1 hour ago", "1h", "2026-12-18 09:42 UTC"];
        for text in same.into_iter().chain(["2026-12-18T09:42Z", "2026-12-18 11:42:00.000+02:00"]) {
            assert_eq!(parse(text).as_deref(), Ok("2026-12-18T09:42:00Z"), "{text}");
        }
        for text in ["", "1042", "20261218", "10:42+02:00", "25:00:00", "soon"] {
            assert!(parse(text).unwrap_err().contains("is no time"), "{text}");
        }
        assert!(parse("11:43").unwrap_err().contains("in the future"));
        assert!(parse("2026-10-25 02:30").unwrap_err().contains("add the offset"));
    }
}
