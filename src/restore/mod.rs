//! Restores a database from what `backup` and `archive` have stored at a target:
//!
//! ```text
//! 20261218100000_NAME        a backup
//! NAME.catalogue.json        the list of the backups
//! NAME.log/timelines         the timelines at this target, one a line
//! NAME.log/TIMELINE.index    its backups, runs and breaks
//! NAME.log/CLUSTER.settings  the users and settings, if the target is encrypted
//! NAME.log/RUN-00000000      a piece: the entries of one interval
//! NAME.log/RUN-m-00000000    the entries of up to 64 pieces, which are then removed
//! NAME.log/TIMELINE.12345    the detached body of entry 12345
//! ```
//!
//! A *timeline* is one sequence of entries. A cluster has one, until a takeover or until its data
//! is set back by hand. A *run* is the series of files that one leader writes. No other node writes
//! to it, so a leader that was deposed without knowing it cannot overwrite its successor's entries.
//! A *break* is a load or a gap: the log cannot be replayed across it, so it makes a backup due.
//!
//! A point-in-time restore has three steps. `archive_set` reads the targets, `planner` chooses an
//! archive without any I/O, and `rebuild` applies its log to a backup.
//!
//! | file | purpose |
//! |---|---|
//! | `catalogue`, `index`, `log_file` | the formats |
//! | `location`, `store` | the targets of a configuration; the files of an archive |
//! | `file_mark`, `loss` | how the daily check knows a file; what it has found lost |
//! | `settings_file` | the cluster's settings at an encrypted target |
//! | `label` | what a backup says of itself |
//! | `listing` | the backups at a target, also those that its catalogue lacks |
//! | `stored_files` | which files of an archive the target has |
//! | `timelines`, `lost_index` | which timelines exist; an index from the data files alone |
//! | `catalogue_sum`, `zstd_label` | the catalogue's checksum; the label of a backup in zstd |
//! | `coverage` | the end of an archive, and the spans of time that it can restore |
//! | `contents` | the backups and the ends of the archives at all targets |
//! | `descent` | which of these states descends from which; pure |
//! | `choices`, `start_choice` | the question about diverged timelines; what a name means at a start |
//! | `rivals` | whether a plain restore would give the leader's state |
//! | `closed` | the old logs that need not be read |
//! | `ancestry` | what a restored database descends from |
//! | `succession` | which timelines a restore or a takeover has replaced |
//! | `fetch`, `download` | getting the newest intact backup; unpacking one |
//! | `checksum` | a sidecar at a target; a catalogue beside a local file |
//! | `edits` | tells an edited backup from a damaged one |
//! | `sidecar_attribute` | the sidecar of a backup that a script for `sqlite3` has made |
//! | `hidden_sidecar` | the same on a file system without extended attributes |
//! | `downloads` | the cache of one command's downloads |
//! | `moment`, `zones` | times as people write them; time zones |
//! | `pins` | named backups that no catalogue lists |
//! | `archive_set`, `planner` | reading the archives; choosing one for a moment |
//! | `takeover` | opening the timeline from before a takeover |
//! | `reader`, `rebuild` | finding entries; making the database of a moment |
//! | `replaying` | applying entries to a downloaded backup |
//! | `tail` | the end of the archives, for a node that may have lost the end of its log |
//! | `history`, `verify` | the commands of these names |
//! | `history_answers` | the pages of the history that a node sends |
//! | `inventory` | the list that `quorlite backups` prints |
//! | `emptiness` | telling an empty bucket from one that refuses |
//! | `error` | why no state is fetched |

mod ancestry;
mod archive_set;
pub(crate) mod catalogue;
mod catalogue_sum;
mod checksum;
mod choices;
mod closed;
mod contents;
mod coverage;
mod descent;
mod download;
mod downloads;
pub(crate) mod edits;
mod emptiness;
mod error;
mod fetch;
pub(crate) mod file_mark;
pub(crate) mod hidden_sidecar;
mod history;
mod history_answers;
pub(crate) mod index;
mod inventory;
pub(crate) mod label;
pub(crate) mod listing;
mod location;
pub(crate) mod log_file;
pub(crate) mod loss;
mod lost_index;
mod moment;
mod pins;
mod planner;
mod reader;
mod rebuild;
mod replaying;
mod rivals;
mod settings_file;
pub(crate) mod sidecar_attribute;
mod start_choice;
pub(crate) mod store;
mod stored_files;
mod succession;
mod tail;
mod takeover;
mod timelines;
mod verify;
mod zones;
pub(crate) mod zstd_label;

pub(crate) use ancestry::ancestry;
pub(crate) use archive_set::ArchiveSet;
pub(crate) use checksum::RecordedChecksum;
pub(crate) use choices::TimelineOptions;
pub(crate) use closed::closed_logs;
pub(crate) use contents::may_be_ahead_of;
pub(crate) use descent::next_alive_at;
pub(crate) use downloads::Downloads;
pub(crate) use error::FetchError;
pub(crate) use fetch::{BackupCandidates, FetchedBackup};
pub(crate) use history_answers::{ArchiveAnswer, ClusterOrigin, HistoryAnswer, LockedEntries};
pub(crate) use inventory::{
    BackupInventory, ListedTarget, ListedTimeline, backups_hint, inventory,
};
pub(crate) use listing::BackupListing;
pub(crate) use location::{TARGETS_MAX, TargetLocation, parse_targets};
pub(crate) use moment::{MOMENT_HEADER, OLDEST_HEADER, TimeError, is_day, time_of_day};
pub use moment::{Moment, Point, local_time, parse_time};
pub(crate) use pins::{PinName, PinRecord, fetch_pin, verify_pins};
pub(crate) use planner::source::{SourceChoice, SourceFacts, choose_source};
pub use reader::Archive;
pub(crate) use rebuild::BuiltState;
pub use rebuild::Step;
pub(crate) use rivals::{LiveState, Rivals, find_rivals};
pub(crate) use settings_file::{
    FOREIGN_KEYS_ARE_OFF, NO_SETTINGS, SETTINGS_FORMAT, StoredSettings, last_foreign_write,
};
pub(crate) use store::{ArchiveError, ArchiveStore};
pub(crate) use succession::{Succession, TargetTimelines};
pub(crate) use tail::ConfiguredArchives;
pub(crate) use verify::{VerifiedBackup, verify};
