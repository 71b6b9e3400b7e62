//! Writes the archive: the log between the automatic backups. `restore` describes and reads it.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | who may write; the leader's clock; what the node must keep |
//! | `writer`, `expiry` | sending entries; removing them |
//! | `thread` | when to do so; the *proof* that a backup and the log give the next one |
//! | `timeline_lookup` | telling a target that is away from a new one |
//! | `drain` | completing the archive before the node stops |
//! | `error` | why the log is not archived now |
//! | `status` | the state that is shared with the backup thread and with `/status` |

mod cluster;
mod drain;
mod error;
mod expiry;
mod status;
mod thread;
mod timeline_lookup;
mod writer;

pub use cluster::Peers;
pub(crate) use cluster::{ArchiveProgress, NotLeading, confirm_lead, is_ready_leader};
pub(crate) use drain::ArchiverHandle;
pub(crate) use expiry::prune;
pub(crate) use status::{ArchiveSettings, ArchiveStatus, SharedArchiveStatus};
pub(crate) use thread::start;
