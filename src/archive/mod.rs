//! The archive: the log between the automatic backups, from which any moment can be restored.
//!
//! ```text
//! 20261218100000_NAME        a copy
//! NAME.log/timelines         the timelines at this place, one a line
//! NAME.log/TIMELINE.index    its copies, runs and breaks
//! NAME.log/RUN-00000000      a piece: the entries of one interval
//! NAME.log/RUN-m-00000000    the entries of up to 64 pieces, which are then removed
//! NAME.log/TIMELINE.12345    the detached body of entry 12345
//! ```
//!
//! A *timeline* is one sequence of entries. A cluster has one, until a takeover or until its data
//! is set back by hand. A *run* is the series of files that one leader writes. No other node writes
//! to it, so a leader that was deposed without knowing it cannot overwrite its successor's entries.
//! A *break* is a load or a gap: the log cannot be replayed across it, so it makes a copy due.
//!
//! | file | purpose |
//! |---|---|
//! | `index`, `log_file` | the two formats |
//! | `store` | reading and writing them at a target |
//! | `moment` | times as people write them |
//! | `location`, `choice` | the targets of a configuration; choosing among them |
//! | `reader`, `rebuild` | finding entries; making the database of a moment |
//! | `takeover` | which timeline counts before and after a takeover |
//! | `download` | unpacking a stored copy |
//! | `requests` | what a revert must know of the log |
//! | `settings`, `cluster` | the configuration; who may write |
//! | `own` | opening the archive on the node that writes it |
//! | `writer`, `expiry` | sending entries; removing them |
//! | `thread`, `progress` | when to do so, and the proof; what the node must keep |
//! | `clock` | noticing that the leader's clock goes back |
//! | `presence` | telling a target that is away from a new one |
//! | `drain` | completing the archive before the node stops |
//! | `status` | the state that is shared with the backup thread and with `/status` |

mod choice;
mod clock;
mod cluster;
pub(crate) mod download;
mod drain;
mod expiry;
mod index;
mod location;
mod log_file;
mod moment;
mod own;
mod presence;
mod progress;
mod reader;
mod rebuild;
pub(crate) mod requests;
mod settings;
mod status;
mod store;
mod takeover;
mod thread;
mod writer;

pub(crate) use choice::Choice;
pub use cluster::Peers;
pub(crate) use cluster::{NotLeading, confirm_lead, is_on_duty};
pub(crate) use expiry::prune;
pub(crate) use index::{Base, stored_start};
pub(crate) use location::{Location, parse_targets};
pub(crate) use moment::TimeError;
pub use moment::{Moment, Point, local_time, parse_time};
pub(crate) use progress::Progress;
pub use reader::Archive;
pub use rebuild::Step;
pub(crate) use settings::Settings;
pub(crate) use status::{SharedStatus, Status};
pub use store::ArchiveError;
pub(crate) use store::Store;
pub(crate) use thread::{Archiving, start};
