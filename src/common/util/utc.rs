//! Unix times as dates in UTC.

use jiff::SignedDuration;
use jiff::civil::DateTime;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Nanoseconds since 1970 as a date and time; `None` outside the years 0 to 9999.
pub(crate) fn civil(nanoseconds: i128) -> Option<DateTime> {
    // `Timestamp` is not used because its range ends a day too early, and tables often use
    // 9999-12-31 for "never".
    let since = SignedDuration::try_from_nanos_i128(nanoseconds)?;
    EPOCH.checked_add(since).ok().filter(|at| at.year() >= 0)
}

/// Like [`civil`], as RFC 3339 with as many decimals as it needs.
pub(crate) fn rfc3339(nanoseconds: i128) -> Option<String> {
    civil(nanoseconds).map(|at| format!("{at}Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_year_of_four_digits_is_written() {
        let second = 1_000_000_000;
        for (nanoseconds, expected) in [
            (-62_167_219_200 * second - 1, None),
            (-62_167_219_200 * second, Some("0000-01-01T00:00:00Z")),
            (-1, Some("1969-12-31T23:59:59.999999999Z")),
            (-86_400 * second - second / 4, Some("1969-12-30T23:59:59.75Z")),
            (1_000, Some("1970-01-01T00:00:00.000001Z")),
            (253_402_300_800 * second - 1, Some("9999-12-31T23:59:59.999999999Z")),
            (253_402_300_800 * second, None),
            (i128::from(i64::MAX) * second, None),
            (i128::from(i64::MIN) * second, None),
            (i128::MAX, None),
        ] {
            assert_eq!(rfc3339(nanoseconds).as_deref(), expected, "{nanoseconds}");
        }
    }
}
