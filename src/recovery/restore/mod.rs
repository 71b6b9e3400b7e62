//! Restores a database from the files that the modules `backup` and `archive` have stored at a
//! target (a directory, a bucket or a command). It serves the client's commands, such as `restore`
//! and `verify`, and the restore at a node's start. The writers use its file formats too.
//!
//! A target holds these files:
//!
//! ```text
//! 20261218100000_NAME        a backup
//! NAME.catalogue.json        the catalogue: the list of the backups
//! NAME.log/timelines         the timelines at this target, one per line
//! NAME.log/TIMELINE.index    the index: a timeline's backups, runs and breaks
//! NAME.log/CLUSTER.settings  the users and settings, if the target is encrypted
//! NAME.log/alive             when the source last showed that it runs
//! NAME.log/RUN-00000000      a small log file: the entries of one upload interval
//! NAME.log/RUN-m-00000000    a merged log file, which replaces up to 64 small ones
//! NAME.log/TIMELINE.12345    the detached body (large content) of entry 12345
//! ```
//!
//! The files in `NAME.log` are the *archive*: the Raft log between the backups. Its terms are:
//!
//! * A *timeline* is one sequence of entries. A cluster keeps its timeline until a takeover (a
//!   manual failover), or until its data is rolled back by hand, for example from a disk image.
//! * A *run* is the series of files that one leader writes. No other node writes to it, so a leader
//!   that was deposed without knowing it cannot overwrite its successor's entries.
//! * A *break* is a load (which replaces the database) or a gap. The log cannot be replayed across
//!   it, so it makes a new backup due.
//!
//! A point-in-time restore has three steps. `archive_set` reads the targets, `planner` chooses an
//! archive without any I/O, and `rebuild` applies its log to a backup.
//!
//! | file | purpose |
//! |---|---|
//! | `backup_list` | reading and writing a long list of backups piece by piece |
//! | `catalogue`, `index`, `log_file` | the file formats |
//! | `location`, `store` | the targets of a configuration; access to an archive's files |
//! | `file_fingerprint`, `loss` | how the daily check recognises a file; the losses it found |
//! | `settings_file` | the cluster's settings at a target |
//! | `label`, `zstd_label` | the metadata that is embedded in a gzip or zstd backup |
//! | `listing` | the backups at a target, including those missing from its catalogue |
//! | `stored_files` | which files of an archive exist at the target |
//! | `timelines`, `lost_index` | which timelines exist; rebuilding a lost index |
//! | `catalogue_sum` | the catalogue's checksum |
//! | `coverage` | the end of an archive, and the spans of time that it can restore |
//! | `sightings` | when a protected file was seen unchanged, and when it was not watched |
//! | `contents` | the backups and the ends of the archives at all targets |
//! | `descent` | which of these states descends from which; no I/O |
//! | `choices` | asking the user to choose among diverged timelines |
//! | `named` | which timeline a name means, once other timelines have followed it |
//! | `strangers` | how another cluster at a target is related to a live one |
//! | `divergence` | whether a plain restore would yield the leader's state |
//! | `closed` | the old logs that need not be read |
//! | `ancestry` | what a restored database descends from |
//! | `succession` | which timelines a restore or a takeover has replaced |
//! | `fetch`, `download` | fetching the newest intact backup; unpacking one |
//! | `checksum` | finding a backup's checksum in a sidecar or a local catalogue |
//! | `sidecar` | `FILE.json`, the record of a backup that the client has written |
//! | `source_settings` | the settings that such a record holds |
//! | `downloads` | the cache of one command's downloads |
//! | `moment`, `zones` | parsing points in time; time zones |
//! | `pin_name` | the name of a pinned backup |
//! | `pins` | named backups that retention never deletes |
//! | `archive_set`, `planner` | reading the archives; choosing one for a point in time |
//! | `takeover` | opening the timeline from before a takeover |
//! | `reader`, `rebuild` | finding entries; building the database as of an entry |
//! | `replaying` | applying entries to a downloaded backup |
//! | `protected_file` | the header, owner and mode of a protected file's state |
//! | `purpose` | which check a restored state must pass |
//! | `history`, `verify` | the commands of these names |
//! | `history_answers` | the responses of the routes that list writes |
//! | `inventory` | the list that `quorlite backups` prints |
//! | `selection` | fetching one item of that list |
//! | `fleet` | finding all databases below a prefix, from listings alone |
//! | `following` | polling a target for its newest entries, for a mirror |
//! | `presence` | what a target holds, and whether it was read |
//! | `error` | the errors of choosing and fetching a state |

mod ancestry;
mod archive_set;
mod backup_list;
pub(crate) mod catalogue;
mod catalogue_sum;
mod checksum;
mod choices;
mod closed;
mod contents;
mod coverage;
pub(crate) mod descent;
mod divergence;
mod download;
mod downloads;
mod error;
mod fetch;
pub(crate) mod file_fingerprint;
mod fleet;
mod following;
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
mod named;
mod pin_name;
mod pins;
mod planner;
mod presence;
mod protected_file;
mod purpose;
pub(super) mod reader;
mod rebuild;
mod replaying;
mod selection;
mod settings_file;
pub(crate) mod sidecar;
pub(crate) mod sightings;
mod source_settings;
pub(crate) mod store;
mod stored_files;
mod strangers;
mod succession;
mod takeover;
mod timelines;
mod verify;
mod zones;
pub(crate) mod zstd_label;

pub(crate) use ancestry::ancestry;
pub use archive_set::ArchiveSet;
pub(crate) use checksum::RecordedChecksum;
pub use choices::TimelineOptions;
pub(crate) use closed::closed_logs;
pub(crate) use contents::may_be_ahead_of;
pub(crate) use descent::next_alive_at;
pub(crate) use divergence::{
    ForeignActivity, LiveState, TimelineDivergence, find_divergence, find_divergence_at_start,
};
pub(crate) use downloads::Downloads;
pub(crate) use error::FetchError;
pub use fetch::BackupCandidates;
pub(crate) use fetch::FetchedBackup;
pub(crate) use fleet::{FoundDatabase, find_databases};
pub(crate) use following::{FollowedTarget, LogOutcome};
pub(crate) use history_answers::{ArchiveAnswer, ClusterOrigin, HistoryAnswer, LockedEntries};
pub(crate) use inventory::{
    BackupInventory, ListedTarget, ListedTimeline, backups_hint, inventory,
};
pub use listing::BackupListing;
pub(crate) use location::TARGETS_MAX;
pub use location::TargetLocation;
pub(crate) use moment::{MOMENT_HEADER, OLDEST_HEADER, TimeError};
pub use moment::{Moment, Point, local_time, parse_time};
pub(crate) use pin_name::PinName;
pub(crate) use pins::{PinFiles, PinRecord, fetch_pin, pins_at, verify_pins};
pub(crate) use planner::source::{SourceChoice, SourceFacts, choose_source};
pub(crate) use presence::{UnreadTarget, new_target_marker, remove_new_target_marker};
pub(crate) use protected_file::{CHANGE_COMMENT, RestoredFile};
pub(crate) use purpose::RestorePurpose;
pub use reader::Archive;
pub use rebuild::Step;
pub(crate) use selection::{ClusterTargets, Selection};
pub(crate) use settings_file::{
    FOREIGN_KEYS_ARE_OFF, NO_SETTINGS, SETTINGS_FORMAT, StoredSecrets, StoredSettings,
};
pub(crate) use source_settings::SourceSettings;
pub(crate) use store::{ArchiveError, ArchiveStore};
pub(crate) use strangers::{OtherWriter, forked_timeline_at, other_writer};
pub(crate) use succession::{Succession, TargetTimelines};
pub(crate) use verify::{VerifiedBackup, ends_with_backup, verify, verify_together};
pub(crate) use zones::local as local_zone;
