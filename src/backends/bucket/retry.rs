//! Repeats a request that has failed, and tells the link's waiter about an outage.
//!
//! Only a service that has answered before is waited for, so a wrong endpoint fails quickly.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use super::failure::BucketError;
use crate::backends::{Link, LinkState};
use crate::util::stop::Stop;
use crate::{duration, os};

/// Maximum attempts per request while nobody waits for the link.
pub(in crate::backends) const ATTEMPTS_MAX: u32 = 5;

/// The longest wait for one request. After it, a newer backup is worth more than the parts sent.
const OUTAGE_MAX: Duration = Duration::from_hours(3);

/// Delay before the first retry. It doubles for each further retry.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The longest delay between attempts that send much in vain. The link may be metered.
const COSTLY_PAUSE_MAX: Duration = Duration::from_mins(5);

/// From this size on, a body takes seconds on a slow link.
pub(super) const LARGE_BYTES: u64 = 64 << 10;

/// An upload without progress for this long is reported. Buffers hide the progress of less time.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// Interval between checks for shutdown.
pub(super) const STOP_POLL_EVERY: Duration = Duration::from_millis(100);

/// A request that moves ends by itself on shutdown. One that stands still for this long is cut.
const STOP_GRACE: Duration = Duration::from_secs(2);

const TOO_SHORT: &str = "the connection breaks again and again before a part has arrived. See \
    \"Slow links\" in quorlite help targets";

/// What the requests of one client have achieved.
#[derive(Default)]
pub(super) struct RequestProgress {
    /// Bytes of bodies that were handed to the system.
    pub(super) sent: AtomicU64,
    pub(super) has_answered: AtomicBool,
    /// The attempts of the current request that have sent much in vain.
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

    /// Whether moving bytes are no longer a sign that the request will arrive.
    fn is_futile(&self) -> bool {
        self.costly.load(Relaxed) >= ATTEMPTS_MAX
    }

    /// Reports on a request in flight until it ends. Returns whether a shutdown must cut it.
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

/// The delay before a retry that follows `earlier` ones.
pub(super) fn backoff(earlier: u32) -> Duration {
    os::backoff(PAUSE, PAUSE_MAX, earlier)
}

/// Sleeps while `waits` says yes, and returns its last answer. Fails early on shutdown.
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
