//! Backups, point-in-time recovery, and the revert of mistaken writes.
//!
//! A *target* is a configured destination, such as a directory or an S3 bucket. The leader stores
//! scheduled backups there, and an *archive* of the Raft log between them. A restore reads a
//! backup, and replays the archive up to the requested point in time.
//!
//! | module | purpose |
//! |---|---|
//! | `backends` | stores named files in a directory, a command, S3 or Google Cloud Storage |
//! | `core`, `driver` | decide when each job at a target runs; connect that with the world |
//! | `backup` | scheduled backups, their retention, and the restore at the first start |
//! | `archive` | uploads the log between the backups |
//! | `restore` | reads backups and archives, and decides which ones a restore uses |
//! | `revert` | undoes chosen writes, and keeps the later ones |
//!
//! Nothing here may delete the last copy of a write, unless a retention setting requires it. A
//! backup counts as successful only after it has been verified and stored.

pub(crate) mod archive;
pub mod backends;
pub mod backup;
pub(crate) mod core;
mod driver;
pub mod restore;
pub(crate) mod revert;
