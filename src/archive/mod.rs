//! Writes the archive: the log between the automatic backups. `past` describes and reads it.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | the configuration; who may write; noticing that the leader's clock goes back |
//! | `writer`, `expiry` | sending entries; removing them |
//! | `thread` | when to do so, and the proof; what the node must keep |
//! | `presence` | telling a target that is away from a new one; opening the archive on the node that writes it |
//! | `drain` | completing the archive before the node stops |
//! | `status` | the state that is shared with the backup thread and with `/status` |

mod cluster;
mod drain;
mod expiry;
mod presence;
mod status;
mod thread;
mod writer;

pub use cluster::Peers;
pub(crate) use cluster::Progress;
pub(crate) use cluster::{NotLeading, confirm_lead, is_on_duty};
pub(crate) use expiry::prune;
pub(crate) use status::Settings;
pub(crate) use status::{SharedStatus, Status};
pub(crate) use thread::{Archiving, start};
