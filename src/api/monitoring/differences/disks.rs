//! Finds members whose backup directory is on an unexpected disk, compared with the other members.
//! That usually means that a disk is not mounted. This module does no I/O.

use std::collections::BTreeMap;

use crate::backup::{FolderDisk, TargetSummary};
use crate::findings::{Finding, FindingKind};

/// Returns a finding for each member with an unexpected disk. `members` yields each member's id and
/// backup targets.
pub(super) fn other_disks<'a>(
    members: impl Iterator<Item = (&'a str, &'a [TargetSummary])>,
) -> Vec<Finding> {
    let mut places = BTreeMap::<&str, Vec<(&str, &FolderDisk)>>::new();
    for (node, targets) in members {
        for target in targets.iter().filter(|it| it.error.is_none()) {
            places
                .entry(&target.place)
                .or_default()
                .extend(target.disk.iter().map(|it| (node, it)));
        }
    }
    let mut found = Vec::new();
    for (place, all) in &places {
        let disks: Vec<_> = all.iter().map(|(_, disk)| *disk).collect();
        for (node, _) in all.iter().filter(|(_, disk)| is_odd(disk, &disks)) {
            let text = format!(
                "node {node} has another disk at {place} than expected, so the backups would \
                 stay on its box while it leads"
            );
            let fix = format!("mount the disk on the box of node {node}; then: quorlite doctor");
            found.push(Finding::new(FindingKind::OtherDisk, &text, &fix));
        }
    }
    found
}

/// Whether `disk` is the odd one out among `all`. If several hosts share a disk, every other disk
/// is unexpected. Otherwise each host has its own, and a disk that also holds the node's data is
/// unexpected if another host uses a separate one.
fn is_odd(disk: &FolderDisk, all: &[&FolderDisk]) -> bool {
    let users =
        |disk: &FolderDisk| all.iter().filter(|it| it.id.is_some() && it.id == disk.id).count();
    match all.iter().filter(|it| users(it) > 1).max_by_key(|it| users(it)) {
        Some(shared) => disk.id != shared.id,
        None => disk.has_data && all.iter().any(|it| !it.has_data),
    }
}
