//! Finds members whose backup directory is on an unexpected disk, compared with the other members.
//! That usually means that a disk is not mounted. This module does no I/O.

use std::collections::BTreeMap;

use crate::common::findings::{Finding, FindingKind};
use crate::recovery::backup::{BackupDisk, TargetSummary};

/// Returns a finding for each member with an unexpected disk. `members` yields each member's id and
/// backup targets.
pub(super) fn unexpected_disks<'a>(
    members: impl Iterator<Item = (&'a str, &'a [TargetSummary])>,
) -> Vec<Finding> {
    let mut by_location = BTreeMap::<&str, Vec<(&str, &BackupDisk)>>::new();
    for (node, targets) in members {
        for target in targets.iter().filter(|target| target.error.is_none()) {
            by_location
                .entry(&target.place)
                .or_default()
                .extend(target.disk.iter().map(|disk| (node, disk)));
        }
    }
    let mut findings = Vec::new();
    for (location, all) in &by_location {
        let disks: Vec<_> = all.iter().map(|(_, disk)| *disk).collect();
        for (node, _) in all.iter().filter(|(_, disk)| is_unexpected(disk, &disks)) {
            let text = format!(
                "node {node} has an unexpected disk at {location}, so the backups would stay on \
                 its own machine while it is the leader"
            );
            // The text of release 0.6.0, which keeps the id stable.
            let essence = format!(
                "node {node} has another disk at {location} than expected, so the backups would \
                 stay on its box while it leads"
            );
            let fix =
                format!("mount the disk on the machine of node {node}; then: quorlite doctor");
            findings.push(Finding::new(FindingKind::OtherDisk, &text, &fix).identified_by(essence));
        }
    }
    findings
}

/// Whether `disk` is the odd one out among `all`. If several hosts share a disk, every other disk
/// is unexpected. Otherwise each host has its own, and a disk that also holds the node's data is
/// unexpected if another host uses a separate one.
fn is_unexpected(disk: &BackupDisk, all: &[&BackupDisk]) -> bool {
    let share_count = |disk: &BackupDisk| {
        all.iter().filter(|other| other.id.is_some() && other.id == disk.id).count()
    };
    match all.iter().filter(|other| share_count(other) > 1).max_by_key(|other| share_count(other)) {
        Some(shared) => disk.id != shared.id,
        None => disk.has_data && all.iter().any(|other| !other.has_data),
    }
}
