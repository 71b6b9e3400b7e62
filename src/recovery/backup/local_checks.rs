//! Checks this host's access to a backup target, and reports problems as findings (the problems
//! that `quorlite doctor` lists).
//!
//! `backups add` tests a target only once. These checks keep a problem visible for as long as it
//! exists, on followers too, and also cover the targets of an `-auto-backup` file.
//!
//! Any call to a target may hang, so the checks run on the target's `backup` thread, and no HTTP
//! request depends on their completion.

use std::path::{Path, PathBuf};

use super::run::BackupRunner;
use super::shared::access;
use super::shared::destination::{TargetDestination, real_path};
use crate::common::findings::{Finding, FindingKind};
use crate::common::os::MountTable;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backends::{BackupDisk, is_on_data_disk};
use crate::replication::storage::copies;

const OTHER_DISK_FIX: &str =
    "mount another disk there, or replace this target: quorlite help backups";

const SAME_DISK_FIX: &str = "mount another disk there. To keep the backups on this disk, repeat the \
    target's URL with same_disk=true: quorlite backups add URL";

const SAME_DISK_FILE_FIX: &str = "mount another disk there. To keep the backups on this disk, give \
    -auto-backup same_disk=true in its URL, or \"same_disk\": true in its file";

const BIND_MOUNT_FIX: &str = "delete the lines with ReadWritePaths=, BindPaths= or ProtectSystem= from the \
    drop-ins in /etc/systemd/system/quorlite.service.d; then: sudo systemctl daemon-reload && \
    sudo systemctl restart quorlite";

impl BackupRunner {
    /// Tests the target before its first use, and checks the file system of a directory target.
    pub(super) fn probe_target(&self) {
        if let Err(error) = self.target.backend.probe() {
            log::warn!("automatic backups have nowhere to go yet: {error}");
            self.status.record_failure(&error);
            self.status.with(|state| state.dir_error = Some(error.to_string()));
        }
        access::warn_of_other_owner(&self.plan.address);
        let real_dir = self.target_dir().map(|dir| real_path(&dir));
        self.status.with(|state| state.real_dir = real_dir);
        self.check_same_disk();
        self.check_folder_sync();
    }

    /// Repeats the checks, so that a health probe sees what has been fixed. This costs no sync and
    /// no request while the target is healthy.
    pub(super) fn repeat_local_checks(&mut self) {
        self.check_same_disk();
        if self.status.finding(FindingKind::FolderNotSynced).is_some()
            || self.target_dir().is_some_and(|dir| copies::is_in_memory(&dir))
        {
            self.check_folder_sync();
        }
        if self.status.finding(FindingKind::OutOfReach).is_some() {
            self.check_reach();
        }
    }

    /// Reads a bucket's catalogue, which shows whether this node could back up as the leader.
    pub(super) fn check_reach(&mut self) {
        let problem = self.target.catalogue().err().map(|error| {
            let text = format!("this node could not back up there as the leader: {error}");
            (text, "fix the cause on that machine; then: quorlite doctor".to_owned())
        });
        self.status.set_finding(FindingKind::OutOfReach, problem);
    }

    /// Records the directory's disk in the status, and reports a directory that is on the data
    /// disk without `same_disk`.
    fn check_same_disk(&self) {
        let (address, data_dir) = (&self.plan.address, &self.target.context.folder);
        let disk = BackupDisk::for_target(address, data_dir);
        self.check_known_disk(disk.as_ref());
        self.status.with(|state| state.disk = disk);
        let is_misplaced =
            |dir: &PathBuf| address.same_disk != Some(true) && is_on_data_disk(dir, data_dir);
        let finding = self.target_dir().filter(is_misplaced).map(|dir| {
            let shown = dir.display();
            let text =
                format!("{shown} is on the same disk as the data, so one failure destroys both");
            let fix = if self.plan.is_from_cluster { SAME_DISK_FIX } else { SAME_DISK_FILE_FIX };
            Finding::new(FindingKind::SameDisk, &text, fix)
        });
        self.status.replace_finding(FindingKind::SameDisk, finding);
    }

    /// Reports a directory that had its own disk under earlier leaders but is now on the data disk.
    /// This relies on the node's records, because after a takeover (a manual failover to one node)
    /// there is no other member to compare with.
    fn check_known_disk(&self, disk: Option<&BackupDisk>) {
        let (data_dir, key) =
            (&self.target.context.folder, self.status.archive(|log| log.key.clone()));
        let is_missing = disk.is_some_and(|disk| disk.has_data && disk.id.is_none())
            && TargetFacts::new(data_dir, key).get(TargetFact::OwnDisk).is_some();
        let text = "earlier leaders had a separate disk mounted at that directory, but the backups \
                    now go to the same disk as the data";
        // The text of release 0.6.0, which keeps the id stable.
        let essence = "earlier leaders had a disk of its own at that folder, but the backups now \
                       go to the disk of the data";
        let fix = "mount that disk on the leader's machine; then: quorlite backups now";
        let finding = Finding::new(FindingKind::OtherDisk, text, fix).identified_by(essence);
        self.status.replace_finding(FindingKind::OtherDisk, is_missing.then_some(finding));
    }

    /// Reports a directory in which backups are not durable, because it is in memory or cannot be
    /// synced.
    fn check_folder_sync(&self) {
        let kind = FindingKind::FolderNotSynced;
        // The text of release 0.6.0, which keeps the id stable.
        let essence = "its file system cannot sync folders: after a power cut the newest backup \
                       may be missing there, and a deleted one may reappear";
        let finding = self.target_dir().and_then(|dir| {
            if copies::is_in_memory(&dir) {
                let text = format!("{} is {}", dir.display(), copies::IN_MEMORY);
                return Some(Finding::new(kind, &text, OTHER_DISK_FIX));
            }
            let finding = Finding::new(kind, copies::NOT_SYNCED, OTHER_DISK_FIX);
            (!copies::can_sync(&dir)).then(|| finding.identified_by(essence))
        });
        self.status.replace_finding(kind, finding);
    }

    fn target_dir(&self) -> Option<PathBuf> {
        let TargetDestination::Directory { dir, .. } =
            TargetDestination::from_address(&self.plan.address)
        else {
            return None;
        };
        Some(dir)
    }
}

/// Reports a systemd bind mount that keeps `dir` on a disk which has been unmounted. This reads
/// only the mount table, so a request handler may call it.
pub(super) fn pinned_disk(dir: &Path) -> Option<Finding> {
    let text = format!(
        "its disk has been unmounted, but the service still writes to it, because systemd has a \
         bind mount at {}",
        MountTable::read().pinning_bind(dir)?.display()
    );
    Some(Finding::new(FindingKind::PinnedDisk, &text, BIND_MOUNT_FIX))
}
