//! Writes the archive: the Raft log entries between scheduled backups, stored at a backup target so
//! that the database can be restored to any point in time. The module `restore` documents the
//! layout of the files and reads them.
//!
//! Only the leader uploads the log, and only after a write. New entries go into small log files.
//! After 64 small files or 1 MiB, the leader uploads their entries again as one merged file and
//! deletes the small ones. On S3, these 65 uploads need 13 to 15 further requests, however old the
//! archive is. On Google Cloud Storage, and without `DeleteObjects`, each deletion is a separate
//! request. An append-only target keeps the small files, but a restore reads the merged ones.
//!
//! An *index* file at the target lists the backups and the log files. Only the index lets a reader
//! notice that the very last log files are lost. The leader saves it when a user requests a sync,
//! when it stops, and after at most 18 idle minutes. Otherwise the index is up to 32 files behind.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | the other nodes; which entries the source must keep |
//! | `writer`, `expiry` | uploading entries; deleting expired ones |
//! | `jobs` | the jobs that `core::uploads` orders |
//! | `timeline_lookup` | distinguishing an unavailable target from a new one |
//! | `receipts`, `log_check` | recording what was stored; detecting lost files |
//! | `drain` | completing the archive before the node stops |
//! | `report` | the progress that the leader reports to its followers |
//! | `error` | the reasons why archiving can fail |
//! | `status` | the settings; the handle for the state, which `core::state` defines |

mod cluster;
mod drain;
mod error;
mod expiry;
mod jobs;
mod log_check;
mod receipts;
mod report;
mod status;
mod timeline_lookup;
mod writer;

pub use cluster::Peers;
pub(crate) use cluster::{ArchiveProgress, NoPeers};
pub(crate) use drain::ArchiverHandle;
pub(crate) use expiry::{prune, prune_ended};
pub(crate) use jobs::start;
pub(crate) use log_check::LogCheck;
pub(crate) use report::{ArchiveReport, ArchiveReportRequest, DrainState};
pub(crate) use status::{ArchiveSettings, TargetArchive};
pub(crate) use writer::is_rolled_back;
