//! The part of the power cut simulation in `synced` that undoes creations, renames and removals
//! whose parent directory was not synced.
//!
//! File systems preserve the order of changes within a directory, so each directory loses a random
//! number of its latest changes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::Random;

/// A kind of change to a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameChangeKind {
    Created,
    Removed,
    Renamed,
}

impl NameChangeKind {
    /// Converts the kind field of a journal record. Returns `None` if the record is not a directory
    /// change.
    pub(super) fn from_code(kind: u64) -> Option<Self> {
        match kind {
            10 => Some(Self::Created),
            11 => Some(Self::Removed),
            12 => Some(Self::Renamed),
            _ => None,
        }
    }
}

/// An unsynced change to a directory entry.
pub(super) struct Change {
    pub(super) sequence: u64,
    pub(super) change_kind: NameChangeKind,
    pub(super) path: PathBuf,
    /// The previous path of a renamed file.
    pub(super) before: PathBuf,
    /// The number under which the replaced or removed file is preserved, or 0 for none.
    pub(super) kept: u64,
}

/// How many of the unsynced changes are lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Nothing,
    Everything,
    Some,
}

/// Undoes each directory's unsynced changes according to `loss`. `kept` is the directory that
/// preserves replaced and removed files. Returns how many changes were undone.
pub(super) fn undo_unsynced<Folder>(
    dirs: BTreeMap<Folder, Vec<Change>>,
    kept: &Path,
    loss: Loss,
    random: &mut Random,
) -> u64 {
    let mut lost: Vec<Change> = Vec::new();
    for mut changes in dirs.into_values() {
        let count = changes.len() as u64;
        let stays = match loss {
            Loss::Nothing => count,
            Loss::Everything => 0,
            Loss::Some => random.below(count + 1),
        };
        lost.extend(changes.drain(usize::try_from(stays).expect("a count of this memory")..));
    }
    lost.sort_by_key(|change| std::cmp::Reverse(change.sequence));
    for change in &lost {
        undo(change, kept);
    }
    lost.len() as u64
}

fn undo(change: &Change, kept: &Path) {
    let path = &change.path;
    if change.change_kind == NameChangeKind::Created {
        // The parent directory may have been removed already.
        if path.is_dir() {
            fs::remove_dir_all(path).ok()
        } else {
            fs::remove_file(path).ok()
        };
        return;
    }
    if change.change_kind == NameChangeKind::Renamed {
        fs::rename(path, &change.before)
            .unwrap_or_else(|error| panic!("{} back: {error}", path.display()));
    }
    if change.kept > 0 {
        let old = kept.join(change.kept.to_string());
        fs::rename(&old, path)
            .unwrap_or_else(|error| panic!("{} as before: {error}", path.display()));
    }
}
