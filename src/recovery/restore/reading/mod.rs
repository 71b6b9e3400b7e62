//! The only place that lists or looks up the files of a target, and parses its lists. Other code asks
//! this module, and uses a backend itself only to store, delete or download a file, and for the
//! lifecycle rules of a bucket.
//!
//! What is read becomes an immutable value, from which pure functions decide. `TargetContents` holds
//! the backups, archives, timelines, pins and recorded retention of a set of targets. A leader
//! already has the catalogue, and a bucket bills every request, so its jobs read only the smaller
//! values that they need. A log can be too large for any value, so `ArchiveStore` reads its files on
//! demand.
//!
//! | value | who decides from it |
//! |---|---|
//! | `TargetContents` | `choosing`, for restores and verification; `inventory` |
//! | `BackupFiles` | `core::removal`, for retention and `prune`; `core::losses`, for the daily check |
//! | `StoredPin` | `core::losses`, for the check of the pins |
//!
//! | file | purpose |
//! |---|---|
//! | `contents` | reading targets into `TargetContents` |
//! | `location`, `open_target` | the targets of a configuration; one with an open backend |
//! | `catalogue_file`, `listing` | the catalogue; the backups, including those that it lacks |
//! | `backup_files` | whether the files are the recorded backups |
//! | `stored_pins`, `retention`, `settings` | the pins, the recorded retention, a cluster's settings |
//! | `store`, `stored_files` | access to an archive's files; which of them exist |
//! | `timelines`, `lost_index` | which timelines exist; rebuilding a lost index |
//! | `coverage` | the end of an archive, and the spans of time that it can restore |
//! | `closed` | the old logs that need not be read |
//! | `downloads`, `recent_entries` | the caches of one command's downloads and decoded log files |
//! | `takeover` | opening the timeline from before a takeover |
//! | `reader`, `time_search` | the entries of an archive; the entry for a point in time |
//! | `fleet` | finding all databases below a prefix, from listings alone |
//! | `single_file` | the record and the target of a backup that the user names as a file |
//! | `presence` | whether a target was read, is new, or has files that are not ours |

pub(crate) mod backup_files;
pub(in crate::recovery) mod catalogue_file;
pub(super) mod closed;
pub(super) mod contents;
pub(super) mod coverage;
pub(super) mod downloads;
pub(super) mod fleet;
mod listing;
pub(super) mod location;
pub(super) mod lost_index;
pub(super) mod open_target;
pub(in crate::recovery) mod presence;
pub(in crate::recovery) mod reader;
mod recent_entries;
pub(in crate::recovery) mod retention;
mod settings;
pub(super) mod single_file;
pub(crate) mod store;
pub(super) mod stored_files;
pub(in crate::recovery) mod stored_pins;
pub(super) mod takeover;
pub(super) mod time_search;
pub(super) mod timelines;
