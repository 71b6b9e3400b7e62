//! The `restore` thread, which finishes an `-auto-restore` after the node has started.
//!
//! The backup has already been fetched. The thread waits until either this node leads an empty
//! cluster and can load the backup, or the cluster has data and the backup is not needed. Failed
//! attempts are retried.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::settings::NEEDS_LOGIN;
use super::{ADOPTED, Restore, remove};
use crate::common::auth::Users;
use crate::common::os::fs::{self, File};
use crate::common::os::{Sleeper, Worker};
use crate::common::stats::{self, Stat};
use crate::common::util::error_code::ErrorCode;
use crate::common::util::stop::Stop;
use crate::node::{Handle, LoadError, ProposeError, Restored};
use crate::recovery::restore::FOREIGN_KEYS_ARE_OFF;

/// Interval between leadership checks.
const POLL_EVERY: Duration = Duration::from_millis(100);

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Timeout for applying the log entry that loads the backup, and for the entries before it.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long to wait for another node's restore before logging a warning.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// A restore in progress. Dropping it stops and joins its thread.
pub struct Installing {
    stop: Stop,
    worker: Worker<Option<String>>,
}

impl Installing {
    /// Stops the thread. If the thread has shut the node down, returns the reason.
    pub(crate) fn end(mut self) -> Option<String> {
        self.stop.set();
        self.worker.stop()?.unwrap_or_else(|_| Some("its thread panicked".to_owned()))
    }
}

impl Drop for Installing {
    fn drop(&mut self) {
        self.stop.set();
        if let Some(Err(_)) = self.worker.stop() {
            log::error!("the thread of the restore had panicked");
        }
    }
}

/// The result of one attempt.
enum InstallAttempt {
    /// The database is still empty, and this node cannot load the backup yet.
    TooEarly,
    /// The restore is over.
    Done(Restored),
    /// The attempt failed and will be retried.
    Failed(String),
    /// The cluster needs the backup, but this node could not fetch it or can never load it.
    NoBackup(String),
}

impl Restore {
    /// Starts a thread that loads the backup once this node leads, unless the cluster has data by
    /// then. `users` are those of this node.
    pub(crate) fn install(
        self,
        node: Handle,
        users: Arc<Users>,
        stop: Stop,
    ) -> io::Result<Installing> {
        let thread_stop = stop.clone();
        let work = move |sleeper: &Sleeper| run(&self, &node, &users, &thread_stop, sleeper);
        Ok(Installing { stop, worker: Worker::spawn("restore", Duration::MAX, work)? })
    }
}

/// The body of the thread. Returns the reason if it has asked the node to shut down.
fn run(
    restore: &Restore,
    node: &Handle,
    users: &Users,
    stop: &Stop,
    sleeper: &Sleeper,
) -> Option<String> {
    let (mut last_logged, mut began) = (String::new(), Some(Instant::now()));
    while !stop.is_set() {
        match attempt(restore, node, users) {
            InstallAttempt::Done(outcome) => {
                finish(restore, node, outcome);
                break;
            }
            InstallAttempt::NoBackup(reason) => {
                // Stop, because another node may have the backup, and a supervisor may restart this
                // one.
                log::error!("auto-restore: the cluster has no data, so this node stops");
                crate::common::os::ask_to_stop();
                return Some(reason);
            }
            InstallAttempt::Failed(reason) => {
                stats::add(Stat::AutoRestoresFailed, 1);
                if reason != last_logged {
                    log::error!("auto-restore: {reason}; it is tried again until it works");
                    last_logged = reason;
                }
                sleeper.sleep(RETRY_AFTER);
            }
            InstallAttempt::TooEarly => {
                let follows = node.raft().has_leader() && !node.raft().is_leader();
                if follows && began.take_if(|began| began.elapsed() > WARN_AFTER).is_some() {
                    log::warn!(
                        "auto-restore waits for the leader to restore its backup; if the \
                         leader has none, start this node without -auto-restore"
                    );
                }
                sleeper.sleep(POLL_EVERY);
            }
        }
    }
    None
}

fn attempt(restore: &Restore, node: &Handle, users: &Users) -> InstallAttempt {
    use ProposeError::{NotLeader, OutcomeUnknown, RefusedBecause, Stopped};
    let is_leader = node.raft().is_leader();
    if is_leader && node.raft().wait_applied(WAIT_MAX).is_err() {
        return InstallAttempt::TooEarly;
    }
    match node.database().is_empty() {
        Ok(false) => return InstallAttempt::Done(Restored::NotEmpty),
        Ok(true) if !is_leader => return InstallAttempt::TooEarly,
        Ok(true) => {}
        Err(reason) => return InstallAttempt::Failed(reason),
    }
    if let Some(reason) = &restore.failure {
        return InstallAttempt::NoBackup(reason.clone());
    }
    match restore.apply_settings(node, users) {
        Ok(true) => {}
        Ok(false) => return InstallAttempt::NoBackup(NEEDS_LOGIN.to_owned()),
        Err(NotLeader | OutcomeUnknown(_) | Stopped) => return InstallAttempt::TooEarly,
        Err(error) => return InstallAttempt::Failed(error.to_string()),
    }
    let path = restore.backup_path();
    let mut file = match File::open(&path) {
        Ok(file) => file,
        Err(error) => {
            return InstallAttempt::Failed(format!("cannot read {}: {error}", path.display()));
        }
    };
    match node.loads().restore_from(node.request(), &mut file, WAIT_MAX, &restore.origin()) {
        Ok(outcome) => InstallAttempt::Done(outcome),
        Err(LoadError::Overtaken) => InstallAttempt::TooEarly,
        Err(LoadError::Propose(error)) => match error {
            // Leave it to the current leader. If our entry is applied after all, the next attempt
            // finds data.
            NotLeader | OutcomeUnknown(_) | Stopped => InstallAttempt::TooEarly,
            RefusedBecause(ErrorCode::MemoryLimit, reason) => InstallAttempt::NoBackup(reason),
            error => InstallAttempt::Failed(error.to_string()),
        },
        Err(
            LoadError::Failed(reason)
            | LoadError::Upload(reason)
            | LoadError::BadFile(reason)
            | LoadError::NoSpace(reason),
        ) => InstallAttempt::Failed(reason),
    }
}

/// Removes the fetched backup, logs the outcome, and ends the node's restoring state.
fn finish(restore: &Restore, node: &Handle, outcome: Restored) {
    // Do not mark a database from `quorlited adopt` as a replaceable backup, because it may be the
    // only copy.
    if !fs::is_present(&restore.dir.join(ADOPTED)) {
        node.monitor().record_restored();
    }
    // Not fatal: the next start finds that the backup is not needed.
    if let Err(error) = remove(&restore.dir) {
        log::warn!("auto-restore: cannot remove the fetched backup: {error}");
    }
    match outcome {
        Restored::Loaded => {
            stats::add(Stat::AutoRestores, 1);
            log::info!("auto-restore: the database was restored from the backup");
            if node.foreign_keys().are_ignored() {
                log::warn!("auto-restore: {FOREIGN_KEYS_ARE_OFF}");
            }
        }
        Restored::NotEmpty => {
            stats::add(Stat::AutoRestoresSkipped, 1);
            log::info!("auto-restore is skipped: the cluster has data");
        }
    }
    node.health().end_restoring();
}
