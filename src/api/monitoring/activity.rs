//! Records the write count, write latency and database size over the last hour, for the charts in
//! the web console.
//!
//! The thread `activity` takes one sample per `STEP`, and keeps the samples only in memory. Writes
//! are counted on the leader, so the figures for the cluster are the sums of those of its members.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::Api;
use crate::common::os::{self, Sleeper, Worker};
use crate::common::stats;

/// The sampling interval. It gives about one pixel per sample in a small chart, and rarely wakes an
/// idle node.
pub(super) const STEP: Duration = Duration::from_secs(15);

/// The number of samples in one hour.
const STEPS_MAX: usize = 240;

/// How long a shutdown waits for a sample in progress, which may itself be waiting for a read
/// connection.
const STOP_MAX: Duration = Duration::from_millis(100);

/// One node's figures for one sampling interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct ActivitySample {
    /// `None` if the node was not the leader, and so did not count writes.
    writes: Option<u64>,
    /// The total duration of these writes, in microseconds.
    micros: u64,
    /// The size of the database.
    bytes: Option<u64>,
}

/// This node's samples, oldest first.
#[derive(Default)]
pub(super) struct ActivityLog(Mutex<VecDeque<ActivitySample>>);

impl ActivityLog {
    pub(super) fn steps(&self) -> Vec<ActivitySample> {
        os::lock(&self.0).iter().copied().collect()
    }

    /// Spreads a sample evenly over `count` intervals. `count` exceeds 1 if the thread was delayed.
    fn push(&self, sample: ActivitySample, count: u64) {
        let share = |total: u64, at: u64| total / count + u64::from(at < total % count);
        let shares = (0..count).take(STEPS_MAX).map(|at| ActivitySample {
            writes: sample.writes.map(|writes| share(writes, at)),
            micros: share(sample.micros, at),
            bytes: sample.bytes,
        });
        let mut steps = os::lock(&self.0);
        for step in shares {
            if steps.len() == STEPS_MAX {
                steps.pop_front();
            }
            steps.push_back(step);
        }
    }
}

/// Starts the sampling thread, which stops when the returned `Worker` is dropped. It also calls
/// `each_step` at the start and after each sample, so that other samplers need no thread.
pub(crate) fn record_activity(api: &Arc<Api>, each_step: fn(&Api)) -> io::Result<Worker> {
    let api = Arc::clone(api);
    // On a busy machine, the first write may arrive before the new thread runs.
    let baseline = stats::writes();
    Worker::spawn("activity", STOP_MAX, move |sleeper| record(&api, sleeper, baseline, each_step))
}

fn record(api: &Api, sleeper: &Sleeper, baseline: [u64; 2], each_step: fn(&Api)) {
    let (mut due, mut before) = (Instant::now() + STEP, baseline);
    let (mut measured_at, mut bytes) = (None, None);
    each_step(api);
    while sleeper.sleep(due.saturating_duration_since(Instant::now())) {
        // Measure the size only after a change, so that an idle node runs no SQL.
        let applied = Some(api.node.raft().progress().1);
        if applied != measured_at || bytes.is_none() {
            (measured_at, bytes) = (applied, api.node.database().bytes());
        }
        let (now, mut count) = (stats::writes(), 0);
        while due <= Instant::now() {
            (due, count) = (due + STEP, count + 1);
        }
        let (writes, micros) = (now[0] - before[0], now[1] - before[1]);
        let writes = (writes > 0 || api.node.raft().is_leader()).then_some(writes);
        api.measurements.activity.push(ActivitySample { writes, micros, bytes }, count);
        each_step(api);
        before = now;
    }
}

/// Sums the members' samples, aligned at the newest sample, since those are at most one interval
/// apart. The size is taken from the first member that has one. A figure is null if no member has
/// it.
pub(super) fn last_hour(members: &[Vec<ActivitySample>]) -> Value {
    let length = members.iter().map(Vec::len).max().unwrap_or(0).min(STEPS_MAX);
    let sums = (0..length).rev().map(|age| {
        let steps = members.iter().filter_map(|steps| steps.iter().rev().nth(age));
        steps.fold(ActivitySample::default(), |sum, step| ActivitySample {
            writes: sum.writes.into_iter().chain(step.writes).reduce(u64::saturating_add),
            micros: sum.micros.saturating_add(step.micros),
            bytes: sum.bytes.or(step.bytes),
        })
    });
    let sums: Vec<ActivitySample> = sums.collect();
    let each =
        |figure: fn(&ActivitySample) -> Option<u64>| sums.iter().map(figure).collect::<Vec<_>>();
    json!({
        "step_seconds": STEP.as_secs(),
        "writes": each(|step| step.writes),
        "mean_write_us": each(|step| step.micros.checked_div(step.writes?)),
        "database_bytes": each(|step| step.bytes),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(writes: Option<u64>, micros: u64, bytes: u64) -> ActivitySample {
        ActivitySample { writes, micros, bytes: Some(bytes) }
    }

    #[test]
    fn a_node_keeps_one_hour_and_spreads_a_late_sample() {
        let activity = ActivityLog::default();
        activity.push(step(None, 0, 1), 100_000);
        activity.push(step(Some(5), 50, 2), 2);
        let steps = activity.steps();
        assert_eq!(STEP * u32::try_from(steps.len()).unwrap(), Duration::from_hours(1));
        let last = [step(None, 0, 1), step(Some(3), 25, 2), step(Some(2), 25, 2)];
        assert!(steps.ends_with(&last));
    }

    #[test]
    fn last_hour_sums_leaders_and_has_a_gap_without_one() {
        let restarted = vec![step(Some(1), 50, 7), step(Some(0), 0, 8)];
        let former = [None, Some(2), Some(3), None].map(|writes| step(writes, 30, 5)).to_vec();
        let hour = last_hour(&[restarted, former]);
        assert_eq!(hour["writes"], json!([null, 2, 4, 0]));
        assert_eq!(hour["mean_write_us"], json!([null, 15, 20, null]));
        assert_eq!(hour["database_bytes"], json!([5, 5, 7, 8]));
    }
}
