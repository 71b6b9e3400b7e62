//! The results of the leader's daily check, which looks for backups and log files that a target has
//! lost. They are stored in the archive's index.
//!
//! A recorded loss raises an alarm and removes its span from the points in time that are reported
//! as restorable. It never prevents a restore, because the file may have reappeared.

use serde::{Deserialize, Serialize};

use super::index::{ArchiveIndex, BaseBackup};
use crate::recovery::restore::choosing::moment::Point;

/// The result of the last check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ArchiveCheck {
    /// When the check ran, in milliseconds since 1970.
    pub(crate) unix_ms: i64,
    pub(crate) losses: Vec<ArchiveLoss>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier: Vec<EarlierLoss>,
}

/// A loss in an earlier timeline at the target. No new backup can compensate for it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct EarlierLoss {
    pub(crate) timeline: String,
    pub(crate) loss: ArchiveLoss,
    /// The description of the loss. It is stored because building it needs that timeline's index.
    pub(crate) text: String,
}

/// A file, or a series of log files, that is missing or changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ArchiveLoss {
    /// The lost file, or the first file of a series.
    pub(crate) file: String,
    /// The number of lost files that follow `file`.
    pub(crate) more_files: usize,
    pub(crate) is_backup: bool,
    /// The lost entries, or the entry of the backup.
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// A time that is not after the first lost point in time, in milliseconds since 1970, or 0.
    pub(crate) unix_ms: i64,
    /// The last archived entry when the loss was found. A backup of at least this entry is due.
    pub(crate) found_entry: u64,
    /// Whether the alarm continues even after that backup has been taken.
    pub(crate) is_recent: bool,
}

impl ArchiveCheck {
    pub(crate) fn has_lost(&self, backup: &str) -> bool {
        self.losses.iter().any(|loss| loss.file == backup)
    }

    /// Whether a loss prevents replaying the log from this backup up to the entry `to`.
    pub(crate) fn interrupts(&self, base: &BaseBackup, to: u64) -> bool {
        let from = base.entry();
        let is_between = |loss: &ArchiveLoss| from < to && loss.last > from && loss.first <= to;
        self.has_lost(&base.name)
            || self.losses.iter().any(|loss| !loss.is_backup && is_between(loss))
    }

    /// Whether other files can restore every point in time that the lost file covered.
    pub(crate) fn is_covered(&self, loss: &ArchiveLoss, index: &ArchiveIndex) -> bool {
        let leads_there = |base: &BaseBackup| {
            (index.expired..=loss.first).contains(&base.entry())
                && index.break_between(base.entry(), loss.last).is_none()
                && !self.interrupts(base, loss.last)
        };
        index.bases.iter().any(leads_there)
    }

    /// Describes the lost file, and the points in time that cannot be restored without it.
    pub(crate) fn describe(&self, loss: &ArchiveLoss, index: &ArchiveIndex) -> String {
        let cause = format!("{} is missing or changed", loss.file);
        if self.is_covered(loss, index) {
            return format!("{cause}, but other files cover the same period");
        }
        let is_next = |base: &&BaseBackup| base.entry() >= loss.last && !self.has_lost(&base.name);
        let end = index.bases.iter().find(is_next).map_or_else(
            || "the next full backup".to_owned(),
            |base| Point { entry: base.entry(), time: base.time }.to_string(),
        );
        let start = match loss.unix_ms {
            0 => "the start of the log".to_owned(),
            time => Point { entry: loss.first, time }.to_string(),
        };
        format!("{cause}, so the states from {start} until before {end} cannot be restored")
    }
}
