//! The `maintenance` thread runs VACUUM and PRAGMA optimize on a schedule.
//!
//! Both change the database, so they are proposed like any write, and only the leader's take
//! effect.

use std::io;
use std::time::{Duration, Instant};

use super::handle::Handle;
use super::proposals::own_statement;
use super::requests::ProposeError;
use super::settings::Settings;
use crate::db::outcome::StatementResult;
use crate::os::Worker;
use crate::stats::{self, Stat};

/// How long a maintenance write waits while a fault, such as a full disk, stalls the writer.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A periodic statement.
struct MaintenanceJob {
    sql: &'static str,
    done: Stat,
    failed: Stat,
    spent: Stat,
}

const VACUUM: MaintenanceJob = MaintenanceJob {
    sql: "VACUUM",
    done: Stat::AutoVacuums,
    failed: Stat::AutoVacuumsFailed,
    spent: Stat::AutoVacuumDuration,
};

const OPTIMIZE: MaintenanceJob = MaintenanceJob {
    sql: "PRAGMA optimize",
    done: Stat::AutoOptimizes,
    failed: Stat::AutoOptimizesFailed,
    spent: Stat::AutoOptimizeDuration,
};

/// Starts the thread if any interval is set.
pub(super) fn start(handle: &Handle, settings: &Settings) -> io::Result<Option<Worker>> {
    let now = Instant::now();
    let all = [(VACUUM, settings.vacuum_interval), (OPTIMIZE, settings.optimize_interval)];
    let wanted = all.into_iter().filter(|(_, every)| !every.is_zero());
    let mut jobs: Vec<_> = wanted.map(|(job, every)| (job, every, now + every)).collect();
    if jobs.is_empty() {
        return Ok(None);
    }
    let handle = handle.clone();
    let worker = Worker::spawn("maintenance", Duration::MAX, move |sleeper| {
        loop {
            let now = Instant::now();
            for (job, every, due) in jobs.iter_mut().filter(|(.., due)| *due <= now) {
                *due = now + *every;
                perform(&handle, job);
            }
            let next = jobs.iter().map(|(.., due)| *due).min().unwrap_or(now);
            if !sleeper.sleep(next.saturating_duration_since(Instant::now())) {
                return;
            }
        }
    })?;
    Ok(Some(worker))
}

fn perform(handle: &Handle, job: &MaintenanceJob) {
    let (batch, payload) = own_statement(job.sql);
    let began = Instant::now();
    let failure = match handle.execute(batch, &payload, WAIT_MAX) {
        Ok(answer) => answer.outcomes.into_iter().find_map(|outcome| match outcome.result {
            StatementResult::Failed(text) => Some(text),
            StatementResult::Written { .. } | StatementResult::Rows(_) => None,
        }),
        // Not a failure: only a leader that is ready does maintenance.
        Err(ProposeError::NotLeader | ProposeError::NotReady(_) | ProposeError::Stopped) => {
            return;
        }
        Err(
            ProposeError::OutcomeUnknown(text)
            | ProposeError::Refused(text)
            | ProposeError::NoRoom(text),
        ) => Some(text),
    };
    match failure {
        None => {
            stats::add(job.done, 1);
            stats::set_duration(job.spent, began.elapsed());
        }
        Some(text) => {
            stats::add(job.failed, 1);
            log::warn!("{} failed: {text}", job.sql);
        }
    }
}
