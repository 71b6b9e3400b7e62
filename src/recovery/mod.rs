//! Backups, point-in-time recovery, and the revert of mistaken writes.
//!
//! A *target* is a configured destination, such as a directory or an S3 bucket. The leader stores
//! scheduled backups there, and an *archive* of the Raft log between them. A restore reads a
//! backup, and replays the archive up to the requested point in time.
//!
//! | module | purpose |
//! |---|---|
//! | `cluster` | connects a node with the modules below; the restore at its first start |
//! | `source` | what those modules need from a node or from a protected file |
//! | `core` | the state of a target, and pure state machines that decide when each job runs |
//! | `driver` | one thread that owns all targets, and the workers that run their jobs |
//! | `backup` | the jobs for full backups: taking, checking and removing them |
//! | `archive` | the jobs for the log between the backups |
//! | `restore` | reads backups and archives, and decides which ones a restore uses |
//! | `backends` | stores named files in a directory, a command, S3 or Google Cloud Storage |
//! | `revert` | undoes chosen writes, and keeps the later ones |
//!
//! Only `cluster` and `revert` know of nodes. The other modules are the *backup library*.
//!
//! ```text
//! sync, pin, probe --requests--> driver --state--> status, findings
//!                                 |  ^
//!                            jobs |  | events
//!                                 v  |
//! node or protected file ------> workers <--> target
//! ```
//!
//! Only the driver changes a target's state, when a job reports an event. Two workers run the jobs
//! of all targets, and while slow targets occupy both, extra workers serve the rest. `core` decides
//! when a job is retried, and `backends/bucket/retry.rs` retries a single request to a bucket.
//!
//! Only `restore/reading` finds out what a target holds. From its immutable values,
//! `restore/choosing` picks the state to restore, `core/removal.rs` the backups to delete, and
//! `core/losses.rs` the lost files. Old backups are then deleted in `backup/removal`, their log in
//! `archive/expiry.rs`, and unfinished uploads in `backup/jobs/reconcile.rs`. Only `unpin` deletes
//! a pin.
//!
//! Nothing here may delete the last copy of a write, unless a retention setting requires it. A
//! backup counts as successful only after it has been verified and stored.

pub(crate) mod archive;
pub mod backends;
pub mod backup;
pub mod cluster;
pub(crate) mod core;
mod driver;
pub mod restore;
pub(crate) mod revert;
pub(crate) mod source;
