//! Retries failed requests to an object store, and detects network outages.
//!
//! A transient failure is normally retried with backoff, for up to `ATTEMPTS_MAX` attempts. A
//! caller with a long transfer can register a *waiter* on the `Link`: a callback that receives the
//! state of the connection and decides whether to keep waiting. The request is then retried for up
//! to `OUTAGE_MAX`, so that the parts already sent are not lost.
//!
//! The client waits only for a service that has responded successfully before, so that a wrong
//! endpoint fails quickly.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use super::failure::BucketError;
use crate::common::util::stop::Stop;
use crate::common::{duration, os};
use crate::recovery::backends::{Link, LinkState};

/// Maximum attempts per request if the link has no waiter.
pub(in crate::recovery::backends) const ATTEMPTS_MAX: u32 = 5;

/// The longest wait for one request. After this time, starting a newer backup is worth more than
/// keeping the parts already sent.
const OUTAGE_MAX: Duration = Duration::from_hours(3);

/// Delay before the first retry. It doubles for each further retry.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The longest delay between attempts that send at least `LARGE_BYTES` and then fail. It is long
/// because the link may be metered.
const COSTLY_PAUSE_MAX: Duration = Duration::from_mins(5);

/// A body of at least this size takes seconds on a slow link.
pub(super) const LARGE_BYTES: u64 = 64 << 10;

/// An upload without progress for this long is reported to the waiter. Over shorter periods,
/// network buffers can hide progress.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// Interval between checks for shutdown.
pub(super) const STOP_POLL_EVERY: Duration = Duration::from_millis(100);

/// On shutdown, a request that is making progress fails by itself. A request that has been stalled
/// for this long is aborted.
const STOP_GRACE: Duration = Duration::from_secs(2);

const UNSTABLE_LINK_HINT: &str = "the connection breaks again and again before a part has arrived. \
    For slow links, see quorlite help backups";

/// Tracks the progress of one client's requests.
#[derive(Default)]
pub(super) struct RequestProgress {
    /// The total of body bytes handed to the operating system.
    pub(super) sent: AtomicU64,
    /// Whether any request has had a successful response.
    pub(super) has_answered: AtomicBool,
    /// How many attempts of the current request have sent at least `LARGE_BYTES` and then failed.
    costly_attempts: AtomicU32,
}

impl RequestProgress {
    /// Runs `attempt`, retrying transient failures with backoff. Returns the last result.
    pub(super) fn retry(
        &self,
        link: &Link,
        stop: &Stop,
        attempt: &mut dyn FnMut() -> Result<(), BucketError>,
    ) -> Result<(), BucketError> {
        let began = Instant::now();
        self.costly_attempts.store(0, Relaxed);
        for count in 1.. {
            let before = self.sent.load(Relaxed);
            let failure = match attempt() {
                Err(failure) if failure.is_transient() => failure,
                result => {
                    link.report(LinkState::Moving);
                    return result.map_err(|failure| failure.with_attempts(count, began.elapsed()));
                }
            };
            let mut delay = backoff(count - 1);
            if self.sent.load(Relaxed) - before >= LARGE_BYTES {
                let earlier = self.costly_attempts.fetch_add(1, Relaxed);
                delay = delay.max(os::backoff(PAUSE, COSTLY_PAUSE_MAX, earlier));
            }
            if count < ATTEMPTS_MAX {
                log::debug!("{}; trying again", failure.text);
                pause(delay, stop, &|| true)?;
                continue;
            }
            let hint = (self.is_futile() && failure.code.is_empty()).then_some(UNSTABLE_LINK_HINT);
            let failure = failure.with_attempts(count, began.elapsed()).with_hint(hint);
            let keep_waiting = || link.report(LinkState::Broken(&failure.text));
            if !self.has_answered.load(Relaxed) || began.elapsed() >= OUTAGE_MAX || !keep_waiting()
            {
                return Err(failure);
            }
            if count == ATTEMPTS_MAX {
                let limit = duration::print(OUTAGE_MAX);
                log::warn!("{}; waiting up to {limit} to go on from there", failure.text);
            }
            if !pause(delay, stop, &keep_waiting)? {
                return Err(failure);
            }
        }
        unreachable!("attempts end with their time")
    }

    /// Whether so many attempts have failed midway that sending bytes no longer suggests that the
    /// request will succeed.
    fn is_futile(&self) -> bool {
        self.costly_attempts.load(Relaxed) >= ATTEMPTS_MAX
    }

    /// Reports the progress of a request in flight to the link's waiter, until the request ends.
    /// Returns `true` if the request has stalled during shutdown and must be aborted.
    pub(super) fn watch(
        &self,
        link: &Link,
        stop: &Stop,
        context: &str,
        sleeper: &os::Sleeper,
    ) -> bool {
        let (mut last_sent, mut moved_at) = (self.sent.load(Relaxed), Instant::now());
        while sleeper.sleep(STOP_POLL_EVERY) {
            let sent = self.sent.load(Relaxed);
            if sent != last_sent {
                (last_sent, moved_at) = (sent, Instant::now());
                if !self.is_futile() {
                    link.report(LinkState::Moving);
                }
            } else if stop.is_set() && moved_at.elapsed() >= STOP_GRACE {
                return true;
            } else if moved_at.elapsed() >= SILENCE_MAX {
                link.report(LinkState::Silent(&format!(
                    "{context}: the connection shows no progress"
                )));
            }
        }
        false
    }
}

/// The delay before the next retry, after `earlier_retries` retries.
pub(super) fn backoff(earlier_retries: u32) -> Duration {
    os::backoff(PAUSE, PAUSE_MAX, earlier_retries)
}

/// Sleeps for `time`, or until `keep_waiting` returns `false`, and returns the last result of
/// `keep_waiting`. Fails early on shutdown.
pub(super) fn pause(
    time: Duration,
    stop: &Stop,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<bool, BucketError> {
    let until = Instant::now() + time;
    while Instant::now() < until && keep_waiting() {
        stop.check().map_err(BucketError::local)?;
        std::thread::sleep(STOP_POLL_EVERY);
    }
    Ok(keep_waiting())
}
