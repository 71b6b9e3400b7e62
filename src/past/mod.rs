//! Reads what `backup` and `archive` have stored, and decides which state a user gets.
//!
//! ```text
//! 20261218100000_NAME        a copy
//! NAME.catalogue.json        the list of the copies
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
//! | `catalogue`, `index`, `log_file` | the formats |
//! | `location`, `store` | the targets of a configuration; the files of an archive |
//! | `shelf` | the copies at a target and their labels, whatever the lists say |
//! | `survey` | what all targets hold |
//! | `plan` | which state is the newest; pure |
//! | `origin` | what a restored database descends from |
//! | `fetch`, `download` | getting the newest sound copy; unpacking one |
//! | `moment`, `choice` | times as people write them; the timeline of a moment |
//! | `takeover` | which timeline counts before and after a takeover |
//! | `reader`, `rebuild` | finding entries; making the database of a moment |
//! | `revert` | the steps of a revert; what a revert must know of the log |
//! | `tail` | the end of the archives, for a node that may have lost the end of its log |
//! | `inventory` | listing a target; what a timeline holds |
//! | `error` | why no state is fetched |

pub(crate) mod catalogue;
mod choice;
mod download;
mod error;
mod fetch;
pub(crate) mod index;
mod inventory;
mod location;
pub(crate) mod log_file;
mod moment;
mod origin;
mod plan;
mod reader;
mod rebuild;
pub(crate) mod revert;
pub(crate) mod shelf;
pub(crate) mod store;
mod survey;
mod tail;
mod takeover;

pub(crate) use choice::Choice;
pub(crate) use error::FetchError;
pub(crate) use fetch::{Copies, Fetched, Verified, verify};
pub(crate) use inventory::{inventory, pointer};
pub(crate) use location::{Location, parse_targets};
pub(crate) use moment::TimeError;
pub use moment::{Moment, Point, local_time, parse_time};
pub(crate) use origin::origin;
pub(crate) use plan::{Position, sign_of_life};
pub use reader::Archive;
pub use rebuild::Step;
pub(crate) use shelf::Shelf;
pub(crate) use store::{ArchiveError, Store};
pub(crate) use survey::{Wish, may_outrun};
pub(crate) use tail::BackupFile;
