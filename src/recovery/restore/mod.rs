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
//! NAME.log/CLUSTER.settings  the settings, and the users if the target is encrypted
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
//! | `format/` | the formats of the stored files, for their writers and their readers |
//! | `reading/` | the only place that reads a target, into immutable values |
//! | `choosing/` | decides which state a restore uses, among all timelines and targets |
//! | `building/` | turns the chosen state into a checked database file |
//! | `pins` | named backups that retention never deletes |
//! | `history`, `verify` | the commands of these names |
//! | `history_answers` | the responses of the routes that list writes |
//! | `inventory` | the list that `quorlite backups` prints |
//! | `selection` | fetching one item of that list |
//! | `following` | polling a target for its newest entries, for a mirror |
//! | `editor` | storing and removing the files of an archive, for its writers |
//! | `error` | the errors of choosing and fetching a state |

pub(crate) mod building;
pub(crate) mod choosing;
mod editor;
mod error;
mod following;
pub(crate) mod format;
mod history;
mod history_answers;
mod inventory;
mod pins;
pub(crate) mod reading;
mod selection;
mod verify;

pub(crate) use building::checksum::RecordedChecksum;
pub use building::fetch::BackupCandidates;
pub(crate) use building::fetch::FetchedBackup;
pub(crate) use building::protected_file::{CHANGE_COMMENT, RestoredFile};
pub(crate) use building::purpose::RestorePurpose;
pub use building::rebuild::Step;
pub(crate) use building::stepping::StateSteps;
pub(crate) use choosing::ancestry::ancestry;
pub use choosing::archive_set::ArchiveSet;
pub use choosing::choices::TimelineOptions;
pub(crate) use choosing::descent::next_alive_at;
pub(crate) use choosing::divergence::{
    ForeignActivity, LiveState, TimelineDivergence, find_divergence, find_divergence_at_start,
};
pub(crate) use choosing::moment::{MOMENT_HEADER, OLDEST_HEADER, TimeError};
pub use choosing::moment::{Moment, Point, local_time, parse_time};
pub(crate) use choosing::planner::source::{SourceChoice, SourceFacts, choose_source};
pub(crate) use choosing::strangers::{OtherWriter, forked_timeline_at, other_writer};
pub(crate) use choosing::succession::{Succession, TargetTimelines};
pub(crate) use choosing::zones::local as local_zone;
pub(crate) use error::FetchError;
pub(crate) use following::{FollowedTarget, LogOutcome};
pub(crate) use format::pin_name::PinName;
pub(crate) use format::settings_file::{
    FOREIGN_KEYS_ARE_OFF, NO_SETTINGS, SETTINGS_FORMAT, StoredSecrets, StoredSettings,
};
pub(crate) use format::source_settings::SourceSettings;
pub(crate) use history::{ArchiveHistory, newest_record};
pub(crate) use history_answers::{ArchiveAnswer, ClusterOrigin, HistoryAnswer, LockedEntries};
pub(crate) use inventory::{
    BackupInventory, ListedTarget, ListedTimeline, backups_hint, inventory,
};
pub(crate) use pins::{fetch_pin, note_unpinned, verify_pins};
pub(crate) use reading::closed::closed_logs;
pub(crate) use reading::contents::may_be_ahead_of;
pub(crate) use reading::downloads::Downloads;
pub(crate) use reading::fleet::{FoundDatabase, files_of_unpinned, find_databases};
pub(crate) use reading::location::TARGETS_MAX;
pub use reading::location::TargetLocation;
pub use reading::open_target::OpenTarget;
pub(crate) use reading::presence::{UnreadTarget, new_target_marker, remove_new_target_marker};
pub use reading::reader::Archive;
pub(crate) use reading::single_file::ScheduledFile;
pub(crate) use reading::store::{ArchiveError, ArchiveStore};
pub(crate) use reading::stored_pins::PinRecord;
pub(crate) use selection::{ClusterTargets, Selection};
pub(crate) use verify::{VerifiedBackup, ends_with_backup, verify, verify_together};
