//! Performs the jobs that `recovery::core` orders, and has the steps of one backup.
//!
//! | file | purpose |
//! |---|---|
//! | `performer`, `job` | performing each job; what a job is given |
//! | `chain` | when a plan without an interval or schedule takes a full backup |
//! | `run` | the steps of one backup |
//! | `stage`, `upload` | copying, verifying and compressing the database; storing the result |
//! | `reconcile` | keeping the catalogue consistent with the files; deleting unfinished uploads |
//! | `stored_backups` | deciding whether a stored backup is intact |

pub(super) mod chain;
pub(in crate::recovery) mod job;
pub(super) mod performer;
pub(super) mod reconcile;
pub(super) mod run;
pub(super) mod stage;
pub(super) mod stored_backups;
pub(super) mod upload;
