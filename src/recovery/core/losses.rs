//! Decides what a target has lost, from what a check has read there and from the losses that earlier
//! checks have recorded.

use std::collections::BTreeSet;

use crate::recovery::restore::format::catalogue::BackupOutline;
use crate::recovery::restore::format::index::{ArchiveIndex, BaseBackup};
use crate::recovery::restore::format::loss::{ArchiveCheck, ArchiveLoss, EarlierLoss};
use crate::recovery::restore::format::pin_name::PinName;
use crate::recovery::restore::reading::backup_files::BackupFiles;
use crate::recovery::restore::reading::stored_pins::{PinFiles, StoredPin};

/// What the daily check has read of the current timeline.
pub(crate) struct Examined<'e> {
    /// The backups that were inspected, and the states of their files.
    pub(crate) backups: &'e [(&'e BackupOutline, &'e BaseBackup)],
    pub(crate) files: &'e BackupFiles,
    /// The entry after which the log was inspected, if any of it was.
    pub(crate) log_from: Option<u64>,
    pub(crate) lost_log: Vec<ArchiveLoss>,
    /// The index of the cluster's previous timeline, if it is lost.
    pub(crate) lost_timeline: Option<ArchiveLoss>,
    /// The entry up to which the log had expired at the end of the check.
    pub(crate) expired: u64,
    /// The last entry in the archive.
    pub(crate) archived: u64,
}

impl Examined<'_> {
    /// Returns the losses, given those that are `known` from the last check.
    pub(crate) fn losses(self, known: Vec<ArchiveLoss>) -> Vec<ArchiveLoss> {
        let (mut losses, mut intact) = (Vec::new(), BTreeSet::new());
        for (backup, base) in self.backups {
            if self.files.has_intact(backup) {
                intact.insert(&base.name);
            } else {
                losses.push(loss_of(base));
            }
        }
        losses.extend(self.lost_log.into_iter().filter(|loss| loss.last > self.expired));
        losses.extend(self.lost_timeline);
        date_losses(&mut losses, &known, self.archived);
        // An earlier loss that this check did not examine stays recorded until it expires.
        for old in known {
            let is_unseen = if old.is_backup {
                old.found_entry > self.expired && !intact.contains(&old.file)
            } else {
                old.last > self.expired && self.log_from.is_none_or(|from| old.first <= from)
            };
            if is_unseen
                && losses.iter().all(|other| (&other.file, other.first) != (&old.file, old.first))
            {
                losses.push(ArchiveLoss { is_recent: false, ..old });
            }
        }
        losses
    }
}

/// Describes those `losses` of an earlier timeline that its other files do not make up for. A loss is
/// recent unless it is `known`, or that timeline's leader has recorded it in the `index`.
pub(crate) fn in_earlier_timeline(
    timeline: &str,
    index: &ArchiveIndex,
    losses: Vec<ArchiveLoss>,
    known: &[ArchiveLoss],
) -> Vec<EarlierLoss> {
    let result = ArchiveCheck { losses, ..ArchiveCheck::default() };
    let describe = |loss: &ArchiveLoss| {
        let mut reported = known.iter().chain(index.check.iter().flat_map(|check| &check.losses));
        let is_recent =
            !reported.any(|other| other.file == loss.file && other.more_files >= loss.more_files);
        EarlierLoss {
            timeline: timeline.to_owned(),
            text: format!("in the earlier timeline {timeline}, {}", result.describe(loss, index)),
            loss: ArchiveLoss { is_recent, ..loss.clone() },
        }
    };
    result.losses.iter().filter(|loss| !result.is_covered(loss, index)).map(describe).collect()
}

/// Returns the names that the catalogue must record, and the pins among them that are lost. A name
/// is forgotten only if it `is_unpinned` and its files are gone.
pub(crate) fn of_pins(
    pins: &[StoredPin],
    is_unpinned: impl Fn(&PinName) -> bool,
) -> (BTreeSet<PinName>, Vec<PinName>) {
    let (mut names, mut lost) = (BTreeSet::new(), Vec::new());
    for pin in pins {
        match pin.files() {
            PinFiles::Absent if is_unpinned(&pin.name) => continue,
            PinFiles::Absent | PinFiles::Damaged => lost.push(pin.name.clone()),
            PinFiles::Intact(_) => {}
        }
        names.insert(pin.name.clone());
    }
    (names, lost)
}

/// Records at which entry each loss was first found. `archived` is that entry for a new loss.
fn date_losses(losses: &mut [ArchiveLoss], known: &[ArchiveLoss], archived: u64) {
    for loss in losses {
        let same = known.iter().find(|old| {
            old.is_backup == loss.is_backup
                && (old.file == loss.file || !old.is_backup)
                && old.first <= loss.first
                && loss.last <= old.last
        });
        loss.found_entry = same.map_or(archived, |old| old.found_entry);
        loss.is_recent = same.is_none();
    }
}

pub(crate) fn loss_of(base: &BaseBackup) -> ArchiveLoss {
    let (file, first, unix_ms) = (base.name.clone(), base.entry(), base.time);
    ArchiveLoss { file, is_backup: true, first, last: first, unix_ms, ..ArchiveLoss::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_loss(first: u64, last: u64) -> ArchiveLoss {
        ArchiveLoss { file: first.to_string(), first, last, ..ArchiveLoss::default() }
    }

    #[test]
    fn a_loss_ends_only_when_it_has_expired_or_its_file_was_seen_again() {
        let examined = Examined {
            backups: &[],
            files: &BackupFiles::default(),
            log_from: Some(50),
            lost_log: vec![log_loss(5, 9), log_loss(70, 79), log_loss(90, 99)],
            lost_timeline: None,
            expired: 10,
            archived: 100,
        };
        let known = [(1, 4), (20, 29), (60, 69), (70, 79)]
            .map(|(first, last)| ArchiveLoss { found_entry: 80, ..log_loss(first, last) });
        let losses = examined.losses(known.to_vec());
        let found = losses.iter().map(|loss| (loss.first, loss.found_entry, loss.is_recent));
        assert_eq!(Vec::from_iter(found), [(70, 80, false), (90, 100, true), (20, 80, false)]);
    }
}
