//! What the answers of a service have shown. All threads of a target share it until they end.
//!
//! * If a refusal's `Date` is far from our clock, requests are signed with the service's time. TLS
//!   still needs a clock within the life of the certificate.
//! * After `Retry-After`, all requests to the target pause.
//! * After a service has refused a conditional write, as Backblaze B2 does, the name is looked up
//!   before each such upload. Two writers in the same moment can then replace each other's file.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use jiff::fmt::rfc2822::DateTimeParser;

use super::http_client::BucketResponse;
use crate::{duration, os};

/// A smaller difference between the clocks may be only the delay of the request.
const SKEW_SECONDS_MIN: u64 = 120;

/// The longest pause that `Retry-After` gets. A wrong value must not end the backups for days.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(1);

/// The difference that was reported last. One command may open a target several times.
static WARNED_SECONDS: AtomicI64 = AtomicI64::new(0);

pub(in crate::backends) const SET_CLOCK: &str = "set it (with NTP, for example)";

#[derive(Default)]
pub(in crate::backends) struct LearnedService {
    /// By how much the service's clock is ahead of ours.
    seconds_ahead: AtomicI64,
    /// No request is sent before this.
    paused_until: Mutex<Option<Instant>>,
    /// The headers of conditions that a PUT must not have.
    pub(in crate::backends) lacking_conditions: Mutex<BTreeSet<String>>,
}

impl LearnedService {
    /// The service's time, in seconds since 1970. It serves only to sign requests.
    pub(in crate::backends) fn now(&self) -> i64 {
        own_seconds().saturating_add(self.seconds_ahead.load(Relaxed))
    }

    /// Takes the time of a `refusal` if it is far from the `expected`, and returns whether it is.
    /// That also ends a correction once our clock has been set.
    pub(in crate::backends) fn corrects_time(
        &self,
        refusal: &BucketResponse,
        expected: i64,
        bucket: &str,
    ) -> bool {
        let theirs = refusal.header("date").and_then(http_seconds);
        let Some(theirs) = theirs.filter(|it| it.abs_diff(expected) >= SKEW_SECONDS_MIN) else {
            return false;
        };
        let ahead = theirs - own_seconds();
        self.seconds_ahead.store(ahead, Relaxed);
        let is_new = WARNED_SECONDS.swap(ahead, Relaxed).abs_diff(ahead) >= SKEW_SECONDS_MIN;
        if let Some(why) = wrong_clock(theirs).filter(|_| is_new) {
            log::warn!("requests to {bucket} are signed with the service's time, because {why}");
        }
        true
    }

    /// Notes the `Retry-After` of a failure.
    pub(super) fn note_pause(&self, answer: &BucketResponse) {
        let Some(value) = answer.header("retry-after") else { return };
        let now = answer.header("date").and_then(http_seconds).unwrap_or_else(|| self.now());
        let mut until = os::lock(&self.paused_until);
        *until = (*until).max(retry_after(value, now).map(|pause| Instant::now() + pause));
    }

    pub(super) fn pause_left(&self) -> Duration {
        let until = *os::lock(&self.paused_until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// Converts the date in a header to seconds since 1970.
pub(in crate::backends) fn http_seconds(date: &str) -> Option<i64> {
    Some(DateTimeParser::new().parse_timestamp(date).ok()?.as_second())
}

/// Says how far our clock is from `theirs`, in seconds since 1970; `None` if it is close.
pub(in crate::backends) fn wrong_clock(theirs: i64) -> Option<String> {
    let now = own_seconds();
    let skew = Some(now.abs_diff(theirs)).filter(|&skew| skew >= SKEW_SECONDS_MIN)?;
    let skew = duration::print(Duration::from_secs(skew));
    let side = if now > theirs { "ahead" } else { "behind" };
    Some(format!("the clock of this machine is {skew} {side}: {SET_CLOCK}"))
}

fn own_seconds() -> i64 {
    os::unix_milliseconds() / 1000
}

/// The header holds seconds or a date.
fn retry_after(value: &str, now: i64) -> Option<Duration> {
    let until_date = || u64::try_from(http_seconds(value)?.saturating_sub(now)).ok();
    Some(Duration::from_secs(value.parse().ok().or_else(until_date)?).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_seconds_or_a_date_and_has_a_limit() {
        for (value, seconds) in [
            ("7", Some(7)),
            ("18446744073709551615", Some(60)),
            ("Thu, 01 Jan 1970 00:00:30 GMT", Some(20)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", None),
            ("-1", None),
        ] {
            assert_eq!(retry_after(value, 10), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
