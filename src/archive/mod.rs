//! Writes the archive: the log between the automatic backups. `restore` describes and reads it.
//!
//! Only the leader sends the log, and only after a write. After 64 small files or 1 MiB, it uploads
//! their entries again as one file, and removes the small ones. At S3, 65 uploads take 13 to 15
//! further requests, however old the archive is. At Google, and without `DeleteObjects`, each
//! removal is a request. An append-only target keeps the small files, but a restore reads the large
//! ones.
//!
//! Only the index tells a reader of lost files at the very end. The leader saves it at a sync, when
//! it stops, and after at most 18 idle minutes. Otherwise it is up to 32 files behind.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | who may write; what the node must keep |
//! | `writer`, `expiry` | sending entries; removing them |
//! | `thread`, `proof` | when to do so; the *proof* that a backup and the log give the next one |
//! | `timeline_lookup` | telling a target that is away from a new one |
//! | `receipts`, `log_check` | what was stored; finding what the target has lost of it |
//! | `drain` | completing the archive before the node stops |
//! | `report` | what the leader tells its followers |
//! | `error` | why the log is not archived now |
//! | `status` | the state that is shared with the backup thread and with `/status` |

mod cluster;
mod drain;
mod error;
mod expiry;
mod log_check;
mod proof;
mod receipts;
mod report;
mod status;
mod thread;
mod timeline_lookup;
mod writer;

pub use cluster::Peers;
pub(crate) use cluster::{ArchiveProgress, NotLeading, confirm_lead, is_ready_leader};
pub(crate) use drain::ArchiverHandle;
pub(crate) use expiry::{prune, prune_ended};
pub(crate) use log_check::LogCheck;
pub(crate) use report::{ArchiveQuestion, ArchiveReport, DrainState};
pub(crate) use status::{ArchiveSettings, ArchiveStatus, SharedArchiveStatus};
pub(crate) use thread::start;
pub(crate) use timeline_lookup::Acceptance;
