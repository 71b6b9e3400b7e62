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
use crate::backends::{Link, LinkState};
use crate::util::stop::Stop;
use crate::{duration, os};

/// Maximum attempts per request if the link has no waiter.
pub(in crate::backends) const ATTEMPTS_MAX: u32 = 5;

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

const TOO_SHORT: &str = "the connection breaks again and again before a part has arrived. See \
    \"Slow links\" in quorlite help targets";

/// Tracks the progress of one client's requests.
#[derive(Default)]
pub(super) struct RequestProgress {
    /// The total of body bytes handed to the operating system.
    pub(super) sent: AtomicU64,
    /// Whether any request has had a successful response.
    pub(super) has_answered: AtomicBool,
    /// How many attempts of the current request have sent at least `LARGE_BYTES` and then failed.
    costly: AtomicU32,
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
        self.costly.store(0, Relaxed);
        for count in 1.. {
            let before = self.sent.load(Relaxed);
            let failure = match attempt() {
                Err(failure) if failure.is_transient() => failure,
                answered => {
                    link.report(LinkState::Moving);
                    return answered.map_err(|failure| failure.after(count, began.elapsed()));
                }
            };
            let mut time = backoff(count - 1);
            if self.sent.load(Relaxed) - before >= LARGE_BYTES {
                let earlier = self.costly.fetch_add(1, Relaxed);
                time = time.max(os::backoff(PAUSE, COSTLY_PAUSE_MAX, earlier));
            }
            if count < ATTEMPTS_MAX {
                log::debug!("{}; trying again", failure.text);
                pause(time, stop, &|| true)?;
                continue;
            }
            let hint = (self.is_futile() && failure.code.is_empty()).then_some(TOO_SHORT);
            let failure = failure.after(count, began.elapsed()).advise(hint);
            let waits = || link.report(LinkState::Broken(&failure.text));
            if !self.has_answered.load(Relaxed) || began.elapsed() >= OUTAGE_MAX || !waits() {
                return Err(failure);
            }
            if count == ATTEMPTS_MAX {
                let most = duration::print(OUTAGE_MAX);
                log::warn!("{}; waiting up to {most} to go on from there", failure.text);
            }
            if !pause(time, stop, &waits)? {
                return Err(failure);
            }
        }
        unreachable!("attempts end with their time")
    }

    /// Whether so many attempts have failed midway that sending bytes no longer suggests that the
    /// request will succeed.
    fn is_futile(&self) -> bool {
        self.costly.load(Relaxed) >= ATTEMPTS_MAX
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
        let (mut seen, mut moved) = (self.sent.load(Relaxed), Instant::now());
        while sleeper.sleep(STOP_POLL_EVERY) {
            let sent = self.sent.load(Relaxed);
            if sent != seen {
                (seen, moved) = (sent, Instant::now());
                if !self.is_futile() {
                    link.report(LinkState::Moving);
                }
            } else if stop.is_set() && moved.elapsed() >= STOP_GRACE {
                return true;
            } else if moved.elapsed() >= SILENCE_MAX {
                link.report(LinkState::Silent(&format!(
                    "{context}: the connection shows no progress"
                )));
            }
        }
        false
    }
}

/// The delay before the next retry, after `earlier_retries` retries.
pub(super) fn backoff(earlier: u32) -> Duration {
    os::backoff(PAUSE, PAUSE_MAX, earlier)
}

/// Sleeps for `time`, or until `keep_waiting` returns `false`, and returns the last result of
/// `keep_waiting`. Fails early on shutdown.
pub(super) fn pause(
    time: Duration,
    stop: &Stop,
    waits: &dyn Fn() -> bool,
) -> Result<bool, BucketError> {
    let until = Instant::now() + time;
    while Instant::now() < until && waits() {
        stop.check().map_err(BucketError::local)?;
        std::thread::sleep(STOP_POLL_EVERY);
    }
    Ok(waits())
}
