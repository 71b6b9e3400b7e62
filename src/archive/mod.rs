//! Writes the archive: the log between the automatic backups. `past` describes and reads it.
//!
//! | file | purpose |
//! |---|---|
//! | `settings`, `cluster` | the configuration; who may write |
//! | `own` | opening the archive on the node that writes it |
//! | `writer`, `expiry` | sending entries; removing them |
//! | `thread`, `progress` | when to do so, and the proof; what the node must keep |
//! | `clock` | noticing that the leader's clock goes back |
//! | `presence` | telling a target that is away from a new one |
//! | `drain` | completing the archive before the node stops |
//! | `status` | the state that is shared with the backup thread and with `/status` |

mod clock;
mod cluster;
mod drain;
mod expiry;
mod own;
mod presence;
mod progress;
mod settings;
mod status;
mod thread;
mod writer;

pub use cluster::Peers;
pub(crate) use cluster::{NotLeading, confirm_lead, is_on_duty};
pub(crate) use expiry::prune;
pub(crate) use progress::Progress;
pub(crate) use settings::Settings;
pub(crate) use status::{SharedStatus, Status};
pub(crate) use thread::{Archiving, start};
