//! The thread that waits until the copy can be loaded, or is not needed.

use std::fs::File;
use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{Restore, remove};
use crate::backup::target::Stop;
use crate::node::{Handle, LoadError, ProposeError, Restored};
use crate::os;
use crate::stats::{self, Stat};

/// Interval between leadership checks.
const LOOK_EVERY: Duration = Duration::from_millis(100);

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Timeout for applying the log entry that loads the copy, and for the entries before it.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long to wait for another node's restore before logging a warning.
const PATIENCE: Duration = Duration::from_secs(60);

/// A restore in progress. Dropping it stops and joins its thread.
pub struct Installing {
    stop: Stop,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Installing {
    fn drop(&mut self) {
        self.stop.set();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::error!("the thread of the restore had panicked");
        }
    }
}

/// The result of one attempt.
enum Look {
    /// The database is still empty, and this node cannot load the copy yet.
    Waits,
    /// The restore is over.
    Done(Restored),
    /// The attempt failed and will be retried.
    Failed(String),
}

pub(super) fn start(restore: Restore, node: Handle, stop: Stop) -> io::Result<Installing> {
    let seen = stop.clone();
    let thread = os::spawn("restore", move || run(&restore, &node, &seen))?;
    Ok(Installing { stop, thread: Some(thread) })
}

fn run(restore: &Restore, node: &Handle, stop: &Stop) {
    let (mut said, mut began) = (String::new(), Some(Instant::now()));
    while !stop.is_set() {
        match look(restore, node) {
            Look::Done(outcome) => return finish(restore, node, outcome),
            Look::Failed(why) => {
                stats::add(Stat::AutoRestoresFailed, 1);
                if why != said {
                    log::error!("auto-restore: {why}; it is tried again until it works");
                    said = why;
                }
                pause(RETRY_AFTER, stop);
            }
            Look::Waits => {
                if node.has_leader()
                    && !node.is_leader()
                    && began.is_some_and(|began| began.elapsed() > PATIENCE)
                {
                    began = None;
                    log::warn!(
                        "auto-restore waits for the leader to restore its copy; if the \
                         leader has none, start this node without -auto-restore"
                    );
                }
                pause(LOOK_EVERY, stop);
            }
        }
    }
}

fn look(restore: &Restore, node: &Handle) -> Look {
    let is_leader = node.is_leader();
    if is_leader && node.wait_applied(WAIT_MAX).is_err() {
        return Look::Waits;
    }
    match node.is_empty() {
        Ok(false) => return Look::Done(Restored::NotEmpty),
        Ok(true) if !is_leader => return Look::Waits,
        Ok(true) => {}
        Err(why) => return Look::Failed(why),
    }
    let path = restore.copy();
    let mut copy = match File::open(&path) {
        Ok(copy) => copy,
        Err(error) => return Look::Failed(format!("cannot read {}: {error}", path.display())),
    };
    match node.restore(&mut copy, WAIT_MAX) {
        Ok(outcome) => Look::Done(outcome),
        // The current leader takes over. If our entry is applied after all, the data shows it.
        Err(LoadError::Propose(
            ProposeError::NotLeader | ProposeError::OutcomeUnknown(_) | ProposeError::Stopped,
        )) => Look::Waits,
        Err(
            LoadError::Propose(
                ProposeError::Refused(why)
                | ProposeError::NoRoom(why)
                | ProposeError::NotReady(why),
            )
            | LoadError::Failed(why)
            | LoadError::Upload(why)
            | LoadError::BadFile(why)
            | LoadError::NoSpace(why),
        ) => Look::Failed(why),
    }
}

fn finish(restore: &Restore, node: &Handle, outcome: Restored) {
    // Not fatal: the next start finds that the copy is not needed.
    if let Err(error) = remove(&restore.folder) {
        log::warn!("auto-restore: cannot remove the fetched copy: {error}");
    }
    match outcome {
        Restored::Loaded => {
            stats::add(Stat::AutoRestores, 1);
            log::info!("auto-restore: the database was restored from the copy");
        }
        Restored::NotEmpty => {
            stats::add(Stat::AutoRestoresSkipped, 1);
            log::info!("auto-restore is skipped: the cluster has data");
        }
    }
    node.end_restoring();
}

fn pause(time: Duration, stop: &Stop) {
    let until = Instant::now() + time;
    while !stop.is_set() && Instant::now() < until {
        std::thread::sleep(LOOK_EVERY);
    }
}
