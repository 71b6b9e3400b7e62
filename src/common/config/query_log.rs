//! Parses `-query-log`, which configures the logging of slow statements. Its value is `stderr`, a
//! minimum duration, or a JSON file with rqlite's fields.
//!
//! `min_duration` (default 1s) is a duration or a number of nanoseconds. A logged time excludes the
//! wait for other writes and for the commit, but includes sending the rows of a read.

use std::path::Path;
use std::time::Duration;

use super::arguments::{Failure, fatal};
use crate::common::duration::Span;
use crate::common::fields::{ConfigError, Fields};
use crate::common::text;

/// rqlite's threshold for a file that does not specify one.
const DURATION_DEFAULT: Duration = Duration::from_secs(1);

/// Which statements are logged, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueryLogConfig {
    pub(crate) duration_min: Duration,
    /// Whether the values of a statement's parameters are logged too.
    pub(crate) shows_values: bool,
}

impl QueryLogConfig {
    pub(super) fn read(flag: &str) -> Result<Self, Failure> {
        if let Some(duration_min) = threshold(if flag == "stderr" { "0s" } else { flag }) {
            return Ok(Self { duration_min, shows_values: false });
        }
        let parsed = text::read(Path::new(flag))
            .map_err(ConfigError::rule)
            .and_then(|json| Self::parse(&json));
        parsed.map_err(|error| {
            fatal(format!(
                "-query-log {flag}: {error}; specify a duration such as 200ms, the word stderr, or \
                 a JSON file with min_duration and no_expanded_sql"
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut fields =
            Fields::new("in the file", serde_json::from_str(text).map_err(ConfigError::rule)?)?;
        let wrong = || ConfigError::wrong("min_duration", "in the file", "a duration of 0 or more");
        let duration_min = fields.take("min_duration").map_or(Some(DURATION_DEFAULT), |value| {
            value.as_u64().map(Duration::from_nanos).or_else(|| threshold(value.as_str()?))
        });
        let duration_min = duration_min.ok_or_else(wrong)?;
        let shows_values = fields.flag("no_expanded_sql")? == Some(false);
        fields.finish().map(|()| Self { duration_min, shows_values })
    }
}

fn threshold(text: &str) -> Option<Duration> {
    u64::try_from(text.parse::<Span>().ok()?.nanoseconds).ok().map(Duration::from_nanos)
}
