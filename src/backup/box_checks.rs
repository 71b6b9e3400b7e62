//! Checks this host's access to a backup target, and reports problems as findings (the problems
//! that `quorlite doctor` lists).
//!
//! `backups add` warns once about such problems, for example a backup directory on the same disk as
//! the data. These checks keep the warning visible for as long as it is true, on followers too.
//!
//! Any call to a target may hang, so the checks run on the target's `backup` thread, and no HTTP
//! request depends on their completion.

use std::path::{Path, PathBuf};

use super::run::BackupRunner;
use super::shared::access;
use super::shared::destination::{TargetDestination, real_path};
use crate::backends::FolderDisk;
use crate::backends::facts::{TargetFact, TargetFacts};
use crate::findings::{Finding, FindingKind};
use crate::os::MountTable;
use crate::storage::copies;

const OTHER_PLACE: &str = "mount another disk there, or replace this target: quorlite help targets";

const UNPIN: &str = "delete the lines with ReadWritePaths=, BindPaths= or ProtectSystem= from the \
    drop-ins in /etc/systemd/system/quorlite.service.d; then: sudo systemctl daemon-reload && \
    sudo systemctl restart quorlite";

impl BackupRunner {
    /// Tests the target before its first use, and checks the file system of a directory target.
    pub(super) fn probe_target(&self) {
        if let Err(why) = self.target.backend.probe() {
            log::warn!("automatic backups have nowhere to go yet: {why}");
            self.status.record_failure(&why);
            self.status.with(|state| state.folder_error = Some(why.to_string()));
        }
        access::warn_of_other_owner(&self.plan.address);
        let real_folder = self.target_folder().map(|folder| real_path(&folder));
        self.status.with(|state| state.real_folder = real_folder);
        self.check_same_disk();
        self.check_folder_sync();
    }

    /// Repeats the checks, so that a health probe sees what has been fixed. This costs no sync and
    /// no request while the target is healthy.
    pub(super) fn recheck_box(&mut self) {
        self.check_same_disk();
        if self.status.finding(FindingKind::FolderNotSynced).is_some()
            || self.target_folder().is_some_and(|folder| copies::is_in_memory(&folder))
        {
            self.check_folder_sync();
        }
        if self.status.finding(FindingKind::OutOfReach).is_some() {
            self.check_reach();
        }
    }

    /// Reads a bucket's catalogue, which shows whether this node could back up as the leader.
    pub(super) fn check_reach(&mut self) {
        let found = self.target.catalogue().err().map(|why| {
            let text = format!("this node could not back up there as the leader: {why}");
            (text, "mend that cause on that box; then: quorlite doctor".to_owned())
        });
        self.status.set_finding(FindingKind::OutOfReach, found);
    }

    fn check_same_disk(&self) {
        let disk = FolderDisk::of(&self.plan.address, &self.target.context.folder);
        let beside_data =
            if disk.as_ref().is_some_and(|it| it.has_data) { self.target_folder() } else { None };
        self.check_known_disk(disk.as_ref());
        self.status.with(|it| it.disk = disk);
        let found = beside_data.map(|folder| {
            let shown = folder.display();
            let text = format!("{shown} is on the disk of the data, so one failure destroys both");
            (text, OTHER_PLACE.to_owned())
        });
        self.status.set_finding(FindingKind::SameDisk, found);
    }

    /// Reports a directory that had its own disk under earlier leaders but is now on the data disk.
    /// This relies on the node's records, because after a takeover (a manual failover to one node)
    /// there is no other member to compare with.
    fn check_known_disk(&self, disk: Option<&FolderDisk>) {
        let (data, key) = (&self.target.context.folder, self.status.archive(|log| log.key.clone()));
        let is_missing = disk.is_some_and(|it| it.has_data && it.id.is_none())
            && TargetFacts::new(data, key).get(TargetFact::OwnDisk).is_some();
        let text = "earlier leaders had a disk of its own at that folder, but the backups now go to the \
                    disk of the data";
        let fix = "mount that disk on the leader's box; then: quorlite backups now";
        self.status.set_finding(
            FindingKind::OtherDisk,
            is_missing.then(|| (text.to_owned(), fix.to_owned())),
        );
    }

    fn check_folder_sync(&self) {
        let text = self.target_folder().and_then(|folder| {
            if copies::is_in_memory(&folder) {
                return Some(format!("{} is {}", folder.display(), copies::IN_MEMORY));
            }
            (!copies::can_sync(&folder)).then(|| copies::NOT_SYNCED.to_owned())
        });
        let found = text.map(|text| (text, OTHER_PLACE.to_owned()));
        self.status.set_finding(FindingKind::FolderNotSynced, found);
    }

    fn target_folder(&self) -> Option<PathBuf> {
        let TargetDestination::Folder { folder, .. } = TargetDestination::of(&self.plan.address)
        else {
            return None;
        };
        Some(folder)
    }
}

/// Reports a systemd bind mount that keeps `dir` on a disk which has been unmounted. This reads
/// only the mount table, so a request handler may call it.
pub(super) fn pinned_disk(folder: &Path) -> Option<Finding> {
    let text = format!(
        "its disk has been unmounted, but the service still writes to it, because systemd has a \
         bind mount at {}",
        MountTable::read().pin(folder)?.display()
    );
    Some(Finding::new(FindingKind::PinnedDisk, &text, UNPIN))
}
