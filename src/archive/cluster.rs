//! The archive's view of its node: whether it leads, what its clock did, and which log it must
//! keep.
//!
//! The clock is watched because the entries show a step back only as far as the last one before it.
//! The idle time between that entry and the step occurs twice too.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::node::{Handle, ReadError};
use crate::os;
use crate::restore::index::ClockSetback;
use crate::util::clock_steps::ClockSteps;

/// Timeout for a majority to confirm this node's leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// The other nodes of the cluster, for targets that keep their catalogue with the nodes.
pub trait Peers: Send + Sync {
    /// The Raft addresses of the other nodes.
    fn others(&self) -> Vec<String>;

    /// Sends a request to one node and returns its response.
    fn ask(&self, address: &str, question: &Value) -> Result<Value, String>;
}

/// Why this node must not write to the target now.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NotLeading {
    #[error("timed out waiting for a majority to confirm this node as leader")]
    Unconfirmed,
    #[error("this node leads no longer")]
    Deposed,
    /// The node leads again, in a later term.
    #[error("leadership changed meanwhile: another node may have taken a newer copy")]
    Interrupted,
}

/// Whether this node is the one to write to the target now.
pub(crate) fn is_ready_leader(node: &Handle) -> bool {
    // A backup taken before a restore finishes could replace the backup that the restore needs.
    node.is_leader() && node.is_caught_up() && !node.is_restoring()
}

/// Confirms leadership with a majority and returns the term.
pub(crate) fn confirm_lead(node: &Handle) -> Result<u64, NotLeading> {
    node.confirm_lead(CONFIRM_MAX).map_err(|error| match error {
        ReadError::TimedOut => NotLeading::Unconfirmed,
        _ => NotLeading::Deposed,
    })
}

/// The readings of the clock, and the last entry at the latest one.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockWatch {
    steps: ClockSteps,
    entry: u64,
}

impl ClockWatch {
    pub(super) fn now(node: &Handle) -> Self {
        let time = os::unix_milliseconds();
        Self::new(time, os::now(), node.progress().1)
    }

    const fn new(time: i64, at: Instant, entry: u64) -> Self {
        Self { steps: ClockSteps::new(time, at), entry }
    }

    /// Records the next reading of the clock. Returns the times that it will show again.
    pub(super) fn observe(&mut self, now: Self) -> Option<ClockSetback> {
        let entry = std::mem::replace(&mut self.entry, now.entry) + 1;
        let times = self.steps.observe(now.steps).filter(|times| !times.is_empty())?;
        Some(ClockSetback { entry, from: times.end, to: times.start })
    }
}

/// The last entry of each archive. Clones share it.
#[derive(Clone)]
pub(crate) struct ArchiveProgress(Arc<Mutex<Vec<u64>>>);

impl ArchiveProgress {
    pub(crate) fn new(archives: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![0; archives])))
    }

    /// Lets the node drop the entries that all archives have.
    pub(super) fn note(&self, number: usize, archived: u64, node: &Handle) {
        let mut all = os::lock(&self.0);
        all[number] = archived;
        node.keep_log_after(all.iter().copied().fold(archived, u64::min));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_times_that_were_shown_occur_twice() {
        let (begin, hour) = (Instant::now(), 3_600_000);
        let look = |time, hours| ClockWatch::new(time, begin + Duration::from_hours(hours), 7);
        let mut clock_watch = look(0, 0);
        assert_eq!(clock_watch.observe(look(2 * hour, 2)), None);
        assert_eq!(
            clock_watch.observe(look(hour, 2)),
            Some(ClockSetback { entry: 8, from: 2 * hour, to: hour })
        );
        assert_eq!(clock_watch.observe(look(9000 * hour, 2)), None, "a step forward");
        let again = ClockSetback { entry: 8, from: 9001 * hour, to: 9000 * hour };
        assert_eq!(clock_watch.observe(look(2 * hour, 3)), Some(again));
    }
}
