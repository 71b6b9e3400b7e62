//! The `maintenance` thread runs VACUUM and PRAGMA optimize on a schedule.
//!
//! Both change the database, so they are proposed like any write, and only the leader's take
//! effect.

use std::io;
use std::time::{Duration, Instant};

use super::handle::Handle;
use super::requests::ProposeError;
use super::settings::Settings;
use crate::command::{Batch, Statement};
use crate::db::outcome::StatementResult;
use crate::os::Worker;
use crate::stats::{self, Stat};

/// How long a maintenance write waits while a fault, such as a full disk, stalls the writer.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A periodic statement.
struct Duty {
    sql: &'static str,
    every: Duration,
    due: Instant,
    done: Stat,
    failed: Stat,
    spent: Stat,
}

/// Starts the thread if any interval is set.
pub(super) fn start(handle: &Handle, settings: &Settings) -> io::Result<Option<Worker>> {
    let now = Instant::now();
    let duty = |sql, every, done, failed, spent| Duty {
        sql,
        every,
        due: now + every,
        done,
        failed,
        spent,
    };
    let mut duties = vec![
        duty(
            "VACUUM",
            settings.vacuum_interval,
            Stat::AutoVacuums,
            Stat::AutoVacuumsFailed,
            Stat::AutoVacuumDuration,
        ),
        duty(
            "PRAGMA optimize",
            settings.optimize_interval,
            Stat::AutoOptimizes,
            Stat::AutoOptimizesFailed,
            Stat::AutoOptimizeDuration,
        ),
    ];
    duties.retain(|duty| !duty.every.is_zero());
    if duties.is_empty() {
        return Ok(None);
    }
    let handle = handle.clone();
    let worker = Worker::spawn("maintenance", Duration::MAX, move |sleeper| {
        loop {
            let now = Instant::now();
            for duty in duties.iter_mut().filter(|duty| duty.due <= now) {
                duty.due = now + duty.every;
                perform(&handle, duty);
            }
            let next = duties.iter().map(|duty| duty.due).min().unwrap_or(now);
            if !sleeper.sleep(next.saturating_duration_since(Instant::now())) {
                return;
            }
        }
    })?;
    Ok(Some(worker))
}

fn perform(handle: &Handle, duty: &Duty) {
    let batch = Batch {
        statements: vec![Statement::plain(duty.sql)],
        transaction: false,
        returns_rows: false,
        qualify_columns: false,
        instructions_max: 0,
    };
    let payload = format!("[\"{}\"]", duty.sql);
    let began = Instant::now();
    let failure = match handle.execute(batch, payload.as_bytes(), WAIT_MAX) {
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
            stats::add(duty.done, 1);
            stats::set_duration(duty.spent, began.elapsed());
        }
        Some(text) => {
            stats::add(duty.failed, 1);
            log::warn!("{} failed: {text}", duty.sql);
        }
    }
}
