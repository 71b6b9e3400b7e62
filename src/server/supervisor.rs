//! Sends notifications to systemd: ready, watchdog, stopping, and requests for more time.
//!
//! The watchdog is fed only while the node's consensus and writer threads respond, so that systemd
//! restarts a node that hangs. Nothing is sent unless `NOTIFY_SOCKET` is set, or if the node is
//! embedded in another program through `Server`.

use std::io;
use std::time::{Duration, Instant};

use sd_notify::NotifyState;

use crate::common::config::Config;
use crate::common::os::{self, Worker};
use crate::node::{Dead, Handle};

/// Health checks per watchdog timeout, so that three may be late on a busy machine.
const CHECKS_PER_DEADLINE: u32 = 4;

/// The check interval divided by this is the time that each thread has to respond.
const WAITS_PER_CHECK: u32 = 3;

/// The extra time that a waiting node requests. Like the unit's own timeout, it covers the rest of
/// a shutdown.
const EXTENSION_MICROSECONDS: u32 = 90_000_000;

/// A waiting node repeats its request after this long.
const EXTEND_EVERY: Duration = Duration::from_secs(1);

/// Reports readiness, and starts the watchdog thread if the supervisor asks for it.
pub(super) fn notify_ready(node: &Handle, config: &Config) -> io::Result<Option<Worker>> {
    let status = format!("serving at {}://{}", config.http_tls.scheme(), config.http_advertised);
    notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
    node.health().stop_reason().inspect(|reason| notify_status(reason));
    // A `Pulse` checks whether the consensus and writer threads respond.
    let (mut pulse, mut is_healthy) = (node.pulse(), true);
    watchdog(move |every| {
        let health = pulse.feel(every / WAITS_PER_CHECK);
        match health {
            Ok(()) => notify(&[NotifyState::Watchdog]),
            Err(stalled) if is_healthy => report_stall(stalled, &status),
            Err(_) => {}
        }
        is_healthy = health.is_ok();
    })
}

/// Calls `check` at the interval that the supervisor asks for, until the result is dropped.
fn watchdog(mut check: impl FnMut(Duration) + Send + 'static) -> io::Result<Option<Worker>> {
    let deadline = sd_notify::watchdog_enabled().filter(|time| !time.is_zero());
    let Some(every) = deadline.map(|time| time / CHECKS_PER_DEADLINE) else { return Ok(None) };
    let worker = Worker::spawn("watchdog", Duration::ZERO, move |sleeper| {
        while sleeper.sleep(every) {
            check(every);
        }
    });
    worker.map(Some)
}

/// Reports shutdown and ends the watchdog. From then on only the supervisor's stop timeout applies.
pub(super) fn stopping(_watchdog: Option<Worker>) {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Sets the line that `systemctl status` shows.
pub(super) fn notify_status(line: &str) {
    notify(&[NotifyState::Status(line)]);
}

/// Extends the supervisor's stop timeout, unless the last extension was very recent.
pub(super) fn extend_timeout(extended_at: &mut Option<Instant>) {
    if extended_at.is_none_or(|time| time.elapsed() >= EXTEND_EVERY) {
        *extended_at = Some(Instant::now());
        notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_MICROSECONDS)]);
    }
}

/// Runs long `work` before the node starts, and feeds the watchdog meanwhile. After a restart in
/// the same process, the watchdog is already armed.
pub(super) fn with_watchdog<T>(work: impl FnOnce() -> T) -> T {
    let _keepalive = watchdog(|_| notify(&[NotifyState::Watchdog]));
    work()
}

/// Reports a stall, once per episode, so that the log explains the restart that may follow.
fn report_stall(stalled: Dead, status: &str) {
    let reason = match stalled {
        Dead::Consensus => "the consensus thread does not answer",
        Dead::Writer => "the writer thread is stalled and does not answer",
    };
    log::error!("{reason}; unless that ends soon, the supervisor will restart this process");
    notify(&[NotifyState::Status(&format!("{status}, but {reason}"))]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = os::notify_supervisor(states) {
        log::warn!("the supervisor cannot be told ({states:?}): {error}");
    }
}
