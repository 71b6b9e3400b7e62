//! What the client has learned about an object store from its responses. The state is kept in
//! memory, and is shared by all threads that use the same backup target.
//!
//! * If the `Date` header of a rejected request is far from our clock, later requests are signed
//!   with the service's time. TLS still needs our clock to be within the certificate's validity.
//! * After a `Retry-After` header, all requests to the target pause.
//! * After a service has rejected a conditional write as unsupported, as Backblaze B2 does, the
//!   client checks the name with a separate request before each such upload. Two simultaneous
//!   writers can then overwrite each other's file.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use jiff::fmt::rfc2822::DateTimeParser;

use super::http_client::BucketResponse;
use crate::common::{duration, os};

/// A smaller difference between the clocks may be only the delay of the request.
const SKEW_SECONDS_MIN: u64 = 120;

/// The longest `Retry-After` that is obeyed, so that a wrong value cannot stop backups for days.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(1);

/// The clock offset that was seen last. It is global to avoid repeated warnings, because one
/// command may open a target several times.
static WARNED_SECONDS: AtomicI64 = AtomicI64::new(0);

pub(in crate::recovery::backends) const SET_CLOCK: &str = "set it (with NTP, for example)";

#[derive(Default)]
pub(in crate::recovery::backends) struct LearnedService {
    /// By how much the service's clock is ahead of ours.
    seconds_ahead: AtomicI64,
    /// No request is sent before this time.
    paused_until: Mutex<Option<Instant>>,
    /// The precondition headers, such as `if-match`, that the service does not support in a PUT.
    pub(in crate::recovery::backends) unsupported_conditions: Mutex<BTreeSet<String>>,
}

impl LearnedService {
    /// The service's time, in seconds since 1970. Use it only for dealings with the service, such
    /// as signing requests.
    pub(in crate::recovery::backends) fn now(&self) -> i64 {
        local_seconds().saturating_add(self.seconds_ahead.load(Relaxed))
    }

    /// Adopts the time in the `Date` header of `refusal` if it is far from `expected`, and returns
    /// whether it did, so that the caller can sign the request again. This also cancels an earlier
    /// correction once our own clock has been fixed.
    pub(in crate::recovery::backends) fn adjust_clock(
        &self,
        refusal: &BucketResponse,
        expected: i64,
        bucket: &str,
    ) -> bool {
        let service_time = refusal.header("date").and_then(http_seconds);
        let Some(service_time) =
            service_time.filter(|time| time.abs_diff(expected) >= SKEW_SECONDS_MIN)
        else {
            return false;
        };
        let ahead = service_time - local_seconds();
        self.seconds_ahead.store(ahead, Relaxed);
        let is_new = WARNED_SECONDS.swap(ahead, Relaxed).abs_diff(ahead) >= SKEW_SECONDS_MIN;
        if let Some(warning) = clock_skew_warning(service_time)
            && is_new
        {
            log::warn!(
                "requests to {bucket} are signed with the service's time, because {warning}"
            );
        }
        true
    }

    /// Records the `Retry-After` header of a failed request, if there is one.
    pub(super) fn record_retry_after(&self, response: &BucketResponse) {
        let Some(value) = response.header("retry-after") else { return };
        let now = response.header("date").and_then(http_seconds).unwrap_or_else(|| self.now());
        let mut until = os::lock(&self.paused_until);
        *until = (*until).max(retry_after(value, now).map(|pause| Instant::now() + pause));
    }

    pub(super) fn pause_left(&self) -> Duration {
        let until = *os::lock(&self.paused_until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// Converts the date in a header to seconds since 1970.
pub(in crate::recovery::backends) fn http_seconds(date: &str) -> Option<i64> {
    Some(DateTimeParser::new().parse_timestamp(date).ok()?.as_second())
}

/// Returns a message that describes how far our clock is from `service_time` (in seconds since
/// 1970), or `None` if the clocks are close.
pub(in crate::recovery::backends) fn clock_skew_warning(service_time: i64) -> Option<String> {
    let now = local_seconds();
    let skew = Some(now.abs_diff(service_time)).filter(|&skew| skew >= SKEW_SECONDS_MIN)?;
    let skew = duration::print(Duration::from_secs(skew));
    let side = if now > service_time { "ahead" } else { "behind" };
    Some(format!("the clock of this machine is {skew} {side}: {SET_CLOCK}"))
}

fn local_seconds() -> i64 {
    os::unix_milliseconds() / 1000
}

/// Parses a `Retry-After` value, which is either a number of seconds or a date.
fn retry_after(value: &str, now: i64) -> Option<Duration> {
    let until_date = || u64::try_from(http_seconds(value)?.saturating_sub(now)).ok();
    Some(Duration::from_secs(value.parse().ok().or_else(until_date)?).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_accepts_seconds_or_a_date_and_is_capped() {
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
