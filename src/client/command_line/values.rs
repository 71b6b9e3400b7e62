//! `clap` parsers for option values that several commands share.

use std::time::Duration;

use crate::common::duration::Span;
use crate::common::size;

/// The reason why a value is invalid. `clap` prints the option and the value before this message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadValue {
    /// The text describes what is expected.
    #[error("not {0}")]
    Not(&'static str),
    #[error("a duration is never negative")]
    Negative,
    /// A backup's maximum age is zero.
    #[error("the maximum age must be greater than zero")]
    NoAge,
    /// `backup --keep` was not given a count. In the command `backups`, it is a duration.
    #[error(
        "not a positive number of backups. To keep scheduled backups for a duration, use \
         `quorlite backups add URL --keep 30d`"
    )]
    NoCount,
    #[error("unsupported encoding; try windows-1252, macintosh or shift_jis")]
    Encoding,
}

/// Parses a duration such as `1m30s` or `7d`.
pub(crate) fn read_duration(text: &str) -> Result<Duration, BadValue> {
    let span: Span = text.parse().map_err(|_| BadValue::Not("a duration such as 90s or 1m30s"))?;
    if span.nanoseconds < 0 {
        return Err(BadValue::Negative);
    }
    Ok(span.or_zero())
}

/// Parses a size such as `500M`.
pub(crate) fn read_size(text: &str) -> Result<u64, BadValue> {
    size::parse(text).ok_or(BadValue::Not("a number of bytes such as 4096, 500M or 2G"))
}

/// Returns the spelling of an enum value on the command line.
pub(crate) fn name_of(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// The id under which `clap` stores the parameters of an SQL statement.
pub(crate) const PARAMETERS: &str = "parameters";

/// Prefixed to a negative number so that `clap` does not parse it as an option. No real argument
/// can contain a NUL.
pub(crate) const NUMBER_MARKER: char = '\0';

pub(crate) fn read_parameter(text: &str) -> Result<String, &'static str> {
    Ok(text.trim_start_matches(NUMBER_MARKER).to_owned())
}
