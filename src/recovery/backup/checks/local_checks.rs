//! Checks this host's access to a backup target, and reports problems as findings (the problems
//! that `quorlite doctor` lists).
//!
//! `backups add` tests a target only once. These checks keep a problem visible for as long as it
//! exists, on followers too, and also cover the targets of an `-auto-backup` file.
//!
//! Any call to a target may hang, so the checks are jobs of the target's core, and no HTTP request
//! depends on their completion.

use std::path::{Path, PathBuf};

use crate::common::findings::{Finding, FindingKind};
use crate::common::os::MountTable;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backends::{BackupDisk, is_on_data_disk};
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::shared::access;
use crate::recovery::backup::shared::destination::{TargetDestination, real_path};
use crate::recovery::core::state::{AttemptEvent, DiskCheck, Durability, HostAccess, TargetEvent};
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

/// Tests the target before its first use, and checks the file system of a directory target.
pub(in crate::recovery::backup) fn probe_target(job: Job<'_>) {
    if let Err(error) = job.target.backend.probe() {
        log::warn!("automatic backups have nowhere to go yet: {error}");
        job.status.report(AttemptEvent::Failed(error.to_string()));
        job.status.report(TargetEvent::DirectoryTested(Some(error.to_string())));
    }
    access::warn_of_other_owner(&job.plan.address);
    let real_dir = target_dir(job.plan).map(|dir| real_path(&dir));
    job.status.report(TargetEvent::DirectoryResolved(real_dir));
    check_disk(job);
    check_durability(job);
}

/// Repeats the checks, so that a health probe sees what has been fixed. This costs no sync and no
/// request while the target is healthy.
pub(in crate::recovery::backup) fn repeat_local_checks(job: Job<'_>) {
    check_disk(job);
    if job.status.read(|state| state.access.durability) != Durability::Durable
        || target_dir(job.plan).is_some_and(|dir| copies::is_in_memory(&dir))
    {
        check_durability(job);
    }
    if job.status.read(|state| state.access.bucket_error.is_some()) {
        check_reach(job);
    }
}

/// Reads a bucket's catalogue, which shows whether this node could back up as the leader.
pub(in crate::recovery::backup) fn check_reach(job: Job<'_>) {
    let error = job.target.catalogue().err().map(|error| error.to_string());
    job.status.report(TargetEvent::BucketTested(error));
}

fn check_disk(job: Job<'_>) {
    let (address, data_dir) = (&job.plan.address, &job.target.context.folder);
    let disk = BackupDisk::for_target(address, data_dir);
    // This relies on the node's records, because after a takeover (a manual failover to one node)
    // there is no other member to compare with.
    let has_lost_own_disk = disk.as_ref().is_some_and(|disk| disk.has_data && disk.id.is_none())
        && TargetFacts::new(data_dir, job.status.archive.key().to_owned())
            .get(TargetFact::OwnDisk)
            .is_some();
    let is_misplaced = address.same_disk != Some(true)
        && target_dir(job.plan).is_some_and(|dir| is_on_data_disk(&dir, data_dir));
    job.status.report(TargetEvent::DiskChecked(DiskCheck {
        disk,
        is_misplaced,
        has_lost_own_disk,
    }));
}

fn check_durability(job: Job<'_>) {
    job.status.report(TargetEvent::DurabilityChecked(match target_dir(job.plan) {
        Some(dir) if copies::is_in_memory(&dir) => Durability::InMemory,
        Some(dir) if !copies::can_sync(&dir) => Durability::NotSynced,
        Some(_) | None => Durability::Durable,
    }));
}

fn target_dir(plan: &BackupPlan) -> Option<PathBuf> {
    let TargetDestination::Directory { dir, .. } = TargetDestination::from_address(&plan.address)
    else {
        return None;
    };
    Some(dir)
}

/// The findings that apply whichever node leads.
pub(in crate::recovery::backup) fn findings(
    plan: &BackupPlan,
    access: &HostAccess,
) -> Vec<Finding> {
    let out_of_reach = access.bucket_error.as_ref().map(|error| {
        let text = format!("this node could not back up there as the leader: {error}");
        let fix = "fix the cause on that machine; then: quorlite doctor";
        Finding::new(FindingKind::OutOfReach, &text, fix)
    });
    let dir = target_dir(plan).unwrap_or_default();
    let same_disk = access.disk.is_misplaced.then(|| {
        let text = format!(
            "{} is on the same disk as the data, so one failure destroys both",
            dir.display()
        );
        let fix = if plan.is_from_cluster { SAME_DISK_FIX } else { SAME_DISK_FILE_FIX };
        Finding::new(FindingKind::SameDisk, &text, fix)
    });
    let not_synced = |text| Finding::new(FindingKind::FolderNotSynced, text, OTHER_DISK_FIX);
    // The text of release 0.6.0, which keeps the id stable.
    let essence = "its file system cannot sync folders: after a power cut the newest backup may be \
                   missing there, and a deleted one may reappear";
    let in_memory = format!("{} is {}", dir.display(), copies::IN_MEMORY);
    let durability = match access.durability {
        Durability::Durable => None,
        Durability::InMemory => Some(not_synced(in_memory.as_str())),
        Durability::NotSynced => Some(not_synced(copies::NOT_SYNCED).identified_by(essence)),
    };
    let pinned = access.real_dir.as_deref().and_then(pinned_disk);
    [out_of_reach, same_disk, durability, pinned].into_iter().flatten().collect()
}

/// The finding for a directory that had its own disk under earlier leaders. Only the leader shows it.
pub(in crate::recovery::backup) fn lost_disk_finding(access: &HostAccess) -> Option<Finding> {
    let text = "earlier leaders had a separate disk mounted at that directory, but the backups now \
                go to the same disk as the data";
    // The text of release 0.6.0, which keeps the id stable.
    let essence = "earlier leaders had a disk of its own at that folder, but the backups now go to \
                   the disk of the data";
    let fix = "mount that disk on the leader's machine; then: quorlite backups now";
    let finding = || Finding::new(FindingKind::OtherDisk, text, fix).identified_by(essence);
    access.disk.has_lost_own_disk.then(finding)
}

/// Reports a systemd bind mount that keeps `dir` on a disk which has been unmounted. This reads
/// only the mount table, so a request handler may call it.
fn pinned_disk(dir: &Path) -> Option<Finding> {
    let text = format!(
        "its disk has been unmounted, but the service still writes to it, because systemd has a \
         bind mount at {}",
        MountTable::read().pinning_bind(dir)?.display()
    );
    Some(Finding::new(FindingKind::PinnedDisk, &text, BIND_MOUNT_FIX))
}
