//! Finds out what a target holds, and reads its files.
//!
//! | file | purpose |
//! |---|---|
//! | `location`, `store` | the targets of a configuration; access to an archive's files |
//! | `listing` | the backups at a target, including those missing from its catalogue |
//! | `stored_files` | which files of an archive exist at the target |
//! | `timelines`, `lost_index` | which timelines exist; rebuilding a lost index |
//! | `coverage` | the end of an archive, and the spans of time that it can restore |
//! | `contents` | the backups and the ends of the archives at all targets |
//! | `closed` | the old logs that need not be read |
//! | `downloads` | the cache of one command's downloads |
//! | `takeover` | opening the timeline from before a takeover |
//! | `reader`, `time_search` | the entries of an archive; the entry for a point in time |
//! | `fleet` | finding all databases below a prefix, from listings alone |
//! | `presence` | what a target holds, and whether it was read |

pub(super) mod closed;
pub(super) mod contents;
pub(super) mod coverage;
pub(super) mod downloads;
pub(super) mod fleet;
pub(crate) mod listing;
pub(super) mod location;
pub(super) mod lost_index;
pub(super) mod presence;
pub(in crate::recovery) mod reader;
pub(crate) mod store;
pub(super) mod stored_files;
pub(super) mod takeover;
pub(super) mod time_search;
pub(super) mod timelines;
