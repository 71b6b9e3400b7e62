//! Flags for scrubbing, the periodic check of the database for corruption.

use std::time::Duration;

use super::arguments::Values;

/// The scrub schedule and rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrub {
    /// Time between scrubs; `None` is never.
    pub interval: Option<Duration>,
    /// Bytes read per second; `None` is no limit.
    pub rate: Option<u64>,
}

impl Scrub {
    pub(super) fn new(values: &Values) -> Self {
        Self {
            interval: values.span("scrub-interval").if_positive(),
            rate: Some(values.count("scrub-rate")).filter(|rate| *rate > 0),
        }
    }
}
