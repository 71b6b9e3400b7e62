//! The `maintenance` thread runs VACUUM and PRAGMA optimize on a schedule.
//!
//! Both statements change the database, so they are proposed like any other write. The thread runs
//! on every node, but only the leader's proposals take effect.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::handle::Handle;
use super::handle::writes::Writes;
use super::request_context::RequestContext;
use super::requests::{Allowance, ProposeError};
use super::settings::Settings;
use super::write_request::{Patience, Statements, WriteKind};
use crate::common::os::Worker;
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::engine::run::outcome::StatementResult;
use crate::replication::command::{Batch, Statement};

/// About how many rows of each index ANALYZE examines by default, as in rqlite.
pub(crate) const ANALYSIS_LIMIT_DEFAULT: u64 = 1000;

/// How long a maintenance write waits while a fault, such as a full disk, stalls the writer.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How often the thread checks for a changed interval setting. This is slow because the intervals
/// are hours long, and an idle node should rarely wake up.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// A periodic statement.
struct MaintenanceJob {
    name: &'static str,
    request: fn() -> Statements,
    interval: Setting,
    /// The counter of successful runs.
    done: Stat,
    /// The counter of failed runs.
    failed: Stat,
    /// The duration of the last successful run.
    spent: Stat,
}

const VACUUM: MaintenanceJob = MaintenanceJob {
    name: "VACUUM",
    request: || Statements::plain(&["VACUUM"]),
    interval: Setting::VACUUM_INTERVAL,
    done: Stat::AutoVacuums,
    failed: Stat::AutoVacuumsFailed,
    spent: Stat::AutoVacuumDuration,
};

const OPTIMIZE: MaintenanceJob = MaintenanceJob {
    name: "PRAGMA optimize",
    request: || {
        let (batch, payload) = optimize_request(ANALYSIS_LIMIT_DEFAULT);
        Statements::new(batch, &payload)
    },
    interval: Setting::OPTIMIZE_INTERVAL,
    done: Stat::AutoOptimizes,
    failed: Stat::AutoOptimizesFailed,
    spent: Stat::AutoOptimizeDuration,
};

/// Returns the write that analyzes the tables with missing or outdated statistics, and its JSON.
/// The result of its second statement has one row for each of those tables.
pub(crate) fn optimize_request(analysis_limit: u64) -> (Batch, Vec<u8>) {
    // 0x10000 includes the tables that the write connection has not queried, because queries run on
    // other connections. 0x2 analyzes them, and 0x1 only lists them.
    let limit = format!("PRAGMA analysis_limit={analysis_limit}");
    let texts = [limit.as_str(), "PRAGMA optimize(0x10003)", "PRAGMA optimize(0x10002)"];
    let statements = texts.map(Statement::plain).into();
    let batch = Batch { statements, returns_rows: true, ..Batch::default() };
    (batch, serde_json::json!(texts).to_string().into_bytes())
}

pub(super) fn start(handle: &Handle, settings: &Settings) -> io::Result<Worker> {
    let jobs = [(VACUUM, settings.vacuum_interval), (OPTIMIZE, settings.optimize_interval)];
    let (state, writes) = (Arc::clone(handle.cluster_state()), Arc::clone(handle.writes()));
    Worker::spawn("maintenance", Duration::MAX, move |sleeper| {
        // For each job, its current interval and when that interval began.
        let mut schedule = [(None, Instant::now()); 2];
        let mut wake_at = Instant::now();
        while sleeper.sleep(wake_at.saturating_duration_since(Instant::now())) {
            let (values, now) = (state.setting_values(), Instant::now());
            wake_at = now + CHECK_EVERY;
            for ((job, configured), (every, since)) in jobs.iter().zip(&mut schedule) {
                let wanted = values.time_or(
                    job.interval,
                    Some(*configured).filter(|interval| !interval.is_zero()),
                );
                if wanted != *every {
                    (*every, *since) = (wanted, now);
                } else if every.is_some_and(|every| *since + every <= now) {
                    *since = now;
                    perform(&writes, job);
                }
                wake_at = every.map_or(wake_at, |every| wake_at.min(*since + every));
            }
        }
    })
}

fn perform(writes: &Writes, job: &MaintenanceJob) {
    let kind = WriteKind::internal((job.request)());
    let began = Instant::now();
    let request = RequestContext::default();
    request.keep_undo_log();
    let result = writes.execute(&request, &kind, WAIT_MAX, Allowance::Usual, &Patience::default());
    let failure = match result {
        Ok(answer) => answer.outcomes.into_iter().find_map(|outcome| match outcome.result {
            StatementResult::Failed(text) => Some(text),
            StatementResult::Written { .. } | StatementResult::Rows(_) => None,
        }),
        // Not a failure: only a leader that is ready does maintenance.
        Err(ProposeError::NotLeader | ProposeError::NotReady(_) | ProposeError::Stopped) => {
            return;
        }
        Err(error) => Some(error.to_string()),
    };
    match failure {
        None => {
            stats::add(job.done, 1);
            stats::set_duration(job.spent, began.elapsed());
        }
        Some(text) => {
            stats::add(job.failed, 1);
            log::warn!("{} failed: {text}", job.name);
        }
    }
}
