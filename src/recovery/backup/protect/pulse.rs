//! Calls the heartbeat URL of a running `protect`, while all its files are protected.

use std::time::{Duration, Instant};

use super::error::ProtectError;
use super::overview::Overview;
use crate::common::findings::Probe;
use crate::common::os;
use crate::recovery::backup::heartbeat::{HeartbeatHandle, MonitorHeartbeat};
use crate::recovery::driver::Driver;

/// The URL is called after this many intervals of the log: each minute by default.
const INTERVALS: u32 = 6;

/// Before each call, this many of the files' targets are read, in turn. The others count as they were
/// last seen.
const CONFIRMED_MAX: usize = 16;

pub(super) struct Pulse {
    heartbeat: MonitorHeartbeat,
    task: Option<HeartbeatHandle>,
    due: Instant,
}

impl Pulse {
    pub(super) fn parse(url: &str) -> Result<MonitorHeartbeat, ProtectError> {
        MonitorHeartbeat::new(url).map_err(|error| ProtectError::Usage(error.to_string()))
    }

    pub(super) fn new(heartbeat: MonitorHeartbeat) -> Self {
        Self { heartbeat, task: None, due: os::now() }
    }

    /// Has `driver` make a call if one is due. Returns when to ask again.
    pub(super) fn beat(
        &mut self,
        overview: &Overview,
        driver: &Driver,
        every: Duration,
    ) -> Instant {
        if os::now() >= self.due {
            let is_protected = overview.is_protected();
            if is_protected {
                let start =
                    || self.heartbeat.clone().start(driver, confirmer(overview.clone()), drop);
                self.task.get_or_insert_with(start).call_soon();
            }
            self.due = os::now()
                + if is_protected {
                    every * INTERVALS
                } else {
                    (every / 10).min(Duration::from_secs(1))
                };
        }
        self.due
    }

    pub(super) fn stop(self) -> MonitorHeartbeat {
        self.heartbeat
    }
}

/// Returns the test that precedes each call.
fn confirmer(overview: Overview) -> impl FnMut() -> bool + Send {
    let (mut next, mut had_failed) = (0, false);
    move || {
        let all = overview.running_targets();
        let count = all.len().min(CONFIRMED_MAX);
        next %= all.len().max(1);
        let mut turn = all.iter().cycle().skip(next).take(count);
        let failure = turn.find_map(|target| target.confirm(Probe::Heartbeat).err());
        if let Some(error) = failure.as_ref().filter(|_| !had_failed) {
            log::warn!("the heartbeat is left out: {error}");
        }
        had_failed = failure.is_some();
        next += if had_failed { 0 } else { count };
        !had_failed
    }
}
