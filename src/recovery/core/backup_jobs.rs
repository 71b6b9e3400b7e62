//! What goes into and comes out of the core for a target's full backups.
//!
//! The *catalogue* is the target's list of backups, and the *archive* is the log between them.

use std::time::Duration;

use super::timetable::BackupFrequency;
use crate::recovery::backends::BackendKind;
use crate::recovery::restore::PinName;
use crate::replication::raft::EntryId;

/// What does not change while a target runs.
pub(crate) struct BackupRules {
    pub(crate) frequency: BackupFrequency,
    pub(crate) kind: BackendKind,
    /// The period of the signs of life, unless they are off or the archive sends them.
    pub(crate) alive_every: Option<Duration>,
    /// When this node first ran a cron schedule for the target. It shows whether the first backup
    /// was missed.
    pub(crate) first_scheduled: Option<i64>,
    /// Whether the target has passed its first write test.
    pub(crate) is_writable: bool,
}

#[derive(Clone, Default)]
pub(crate) struct ScheduleFacts {
    /// Whether each change of these facts begins a round, so that the core need not poll them.
    pub(crate) is_notified: bool,
    /// Whether the source may write to the target.
    pub(crate) is_leading: bool,
    /// Whether the archive is being opened. A backup taken now could not be continued by its log.
    pub(crate) is_archive_opening: bool,
    /// Whether the last backup has failed.
    pub(crate) is_failing: bool,
    /// Whether a bucket's catalogue has never been read.
    pub(crate) is_unread: bool,
    pub(crate) stored: StoredFacts,
    pub(crate) needs: BackupReasons,
    pub(crate) check: CheckFacts,
    /// The last entry that has changed the source.
    pub(crate) changed: EntryId,
    /// The entry of the source's last restore, or 0.
    pub(crate) last_restore: u64,
    /// How often backups leave the time span of `keep`, if there is one.
    pub(crate) expiry_period: Option<Duration>,
}

/// What the leader knows of the target's backups.
#[derive(Clone, Default)]
pub(crate) struct StoredFacts {
    pub(crate) has_catalogue: bool,
    /// The last change that the newest backup contains.
    pub(crate) newest: Option<EntryId>,
    /// The time of the newest backup that the timetable has caused.
    pub(crate) newest_scheduled: Option<i64>,
    pub(crate) has_pins: bool,
    /// Whether the archive is open and has a backup to start from.
    pub(crate) is_restorable: bool,
    /// Whether a restore is known to prefer another timeline.
    pub(crate) has_diverged: bool,
}

/// The reasons for a backup, apart from the timetable.
#[derive(Clone, Default)]
pub(crate) struct BackupReasons {
    /// The archive cannot restore the newest writes without one, and none has failed.
    pub(crate) for_archive: bool,
    /// The newest backup is lost, in cold storage, or encrypted to other keys.
    pub(crate) as_replacement: bool,
    /// The log has grown long, or the newest backup old; see `backup::jobs::chain`.
    pub(crate) for_chain: bool,
    /// The time until a changed database makes `for_chain` true, if that is known.
    pub(crate) chain_wait: Option<Duration>,
}

/// What decides about the daily check of the target's files.
#[derive(Clone, Default)]
pub(crate) struct CheckFacts {
    pub(crate) is_possible: bool,
    /// Whether the last check is a day old, or a loss is suspected.
    pub(crate) is_due: bool,
    /// Whether a check could clear an alarm, or find files that have reappeared.
    pub(crate) is_worth_repeating: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum BackupRequest {
    /// Takes a backup that contains all writes so far.
    BackUp,
    /// The same, and declares this cluster the successor of any diverged timelines.
    Claim,
    Pin(PinOrder),
    /// Looks for the newest backup at the target.
    LookUp,
    /// Like `LookUp`, unless the last probe was too recent.
    Probe,
    /// Like `LookUp`, but first waits for the archive to open, and for any backup that is then due.
    Settle,
    /// Like `LookUp`, and records that this cluster still runs if another claims to succeed it.
    ContestClaims,
    /// Like `LookUp`, and makes the catalogue forget the pins that were deleted on purpose.
    ForgetPins,
    /// Makes the daily check due, because a listing has shown damage.
    Check,
}

/// Describes a pinned backup, which has a name and is never removed by retention.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PinOrder {
    pub(crate) name: PinName,
    /// Identifies the command that creates the pin. It is the same at all targets.
    pub(crate) id: String,
}

/// The result of a backup that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupOutcome {
    Taken,
    /// Nothing has changed since the newest backup.
    Unchanged,
    /// Skipped: the database is empty, and the target cannot show whether it holds a backup.
    Empty,
}

/// The result of a backup, or the message of its failure. A request that takes none gets `Unchanged`.
pub(crate) type BackupAnswer = Result<BackupOutcome, String>;

#[derive(Debug, PartialEq)]
pub(crate) struct BackupJob {
    pub(crate) work: BackupWork,
    /// Whether the job must not write over a takeover (a manual failover) that it finds at the target.
    pub(crate) defers_to_takeover: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) enum BackupWork {
    /// Forgets what is known of the target, and reads its catalogue. Ends with `Loaded`.
    BeginLeading,
    /// Forgets what is known of the target.
    EndLeading,
    /// Tests a directory, and writes a file if `writes`. Ends with `Succeeded`.
    TestDirectory {
        writes: bool,
    },
    /// Shows whether a follower could read the bucket as the leader.
    TestBucket,
    /// Repeats the checks of this host's access to the target.
    CheckLocally,
    /// Runs the daily check. Ends with `FilesChecked`.
    CheckFiles,
    /// Reads the backup of the present state, if that is cheap. Ends with `NewestRead`.
    ReadNewest,
    /// Looks for the newest backup. Ends with `Succeeded`.
    FindNewest {
        downloads_catalogue: bool,
    },
    /// Compares the catalogue's pins with the files.
    CheckPins,
    /// Asks the planner whether a default restore would give this cluster's data.
    CheckRestore(RestoreCheck),
    ContestClaims,
    ReadLifecycleRules,
    /// Finds the timelines that the next backup claims. Ends with `Done`, or a failed `BackedUp`.
    PrepareClaim,
    /// Takes a backup and applies retention. Ends with `BackedUp` or `Cancelled`. A backup that is
    /// not scheduled is *extra*, and does not count towards the retention limits.
    BackUp {
        is_scheduled: bool,
    },
    /// Ends with `BackedUp`.
    Pin(PinOrder),
    /// Removes the backups that have left the time span of `keep`.
    Expire,
    /// Records that the newest backup was really taken at this time.
    CorrectTime(i64),
    /// Ends with `Succeeded`, or with `Done` if the target lacks the newest backup.
    SendSignOfLife,
    /// Calls the heartbeat URL, unless the target has a problem.
    CallHeartbeat,
    /// Shows this time as that of the next backup.
    Announce(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreCheck {
    /// A full check with the catalogue that another job has just read.
    AfterRead,
    /// A full check.
    ForProbe,
    /// Ends early if the catalogue shows nothing new of other timelines.
    Periodic,
}

#[derive(Debug)]
pub(crate) enum BackupJobEnd {
    Done,
    Succeeded(bool),
    FilesChecked {
        has_failed: bool,
    },
    NewestRead {
        is_damaged: bool,
    },
    /// `None` if the catalogue cannot be read.
    Loaded(Option<LoadedCatalogue>),
    BackedUp(BackupAnswer),
    /// The backup has failed with this message because the target is being stopped.
    Cancelled(String),
}

#[derive(Debug)]
pub(crate) struct LoadedCatalogue {
    pub(crate) newest_scheduled: Option<i64>,
    /// Whether a backup that is known to be broken is still at the target.
    pub(crate) has_broken_backup: bool,
}
