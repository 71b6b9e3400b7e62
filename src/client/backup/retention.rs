//! Lists the backups in a directory, and implements `backup --keep N` by removing the oldest.
//!
//! Only regular files that match the file name pattern and have a sidecar (the metadata file
//! `FILE.json`) count as backups. They are ordered by the sequence numbers in their sidecars, so
//! clock changes do not matter.
//!
//! A file is removed only if it still matches its sidecar and is an ancestor of a backup that
//! stays, meaning that the other backup has all its writes. If the cluster has gone back to an
//! earlier state, the last backup with the lost writes is therefore kept. The newest verified
//! backup is always kept.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::destination::{DirLock, FileDestination};
use crate::client::failure::Failure;
use crate::client::input::sidecar::{self, Sidecar};
use crate::client::terminal::Terminal;
use crate::common::os::fs;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::replication::storage::copies;

/// The backups in a directory that match the destination's pattern.
pub(super) struct BackupDir<'a> {
    destination: &'a FileDestination,
    backups: Vec<BackupInDir>,
    /// Sidecars whose backups no longer exist.
    orphans: Vec<PathBuf>,
}

struct BackupInDir {
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
    sidecar: Sidecar,
    version: DataVersion,
}

/// The result of pruning.
#[derive(Default)]
pub(super) struct PrunedFiles {
    pub(super) removed: Vec<PathBuf>,
    /// Backups beyond `--keep` that were kept because no other backup has all their writes.
    pub(super) spared: Vec<PathBuf>,
    /// The number of backups that were kept because they belong to another cluster.
    pub(super) others: usize,
}

impl PrunedFiles {
    /// Converts the paths lossily to UTF-8 for JSON.
    pub(super) fn removed_as_text(&self) -> Vec<Cow<'_, str>> {
        self.removed.iter().map(|path| path.to_string_lossy()).collect()
    }
}

impl BackupInDir {
    /// Whether another intact backup in `all` has all writes of this one. A backup of the state
    /// `new` has just been checked, so it is not hashed again.
    fn is_covered(&self, new: &DataVersion, all: &[&Self], terminal: Terminal) -> bool {
        let is_lost = |backup: &Self| new.verdict_on(&backup.version) == CopyVerdict::Ahead;
        let mut descendants = all.iter().filter(|other| {
            other.path != self.path
                && other.version.verdict_on(&self.version) == CopyVerdict::Ancestor
                // Writes that the cluster has lost are covered only by a backup that also has lost
                // writes, because two sidecars without lineages (random ids of the Raft terms)
                // cannot show that the backups have diverged.
                && (!is_lost(self) || is_lost(other))
        });
        descendants.clone().any(|other| other.version == *new)
            || descendants.any(|other| other.matches_sidecar(terminal))
    }

    /// Whether the file matches its sidecar. Reads the whole file. False if it is unreadable.
    fn matches_sidecar(&self, terminal: Terminal) -> bool {
        sidecar::is_intact(&self.sidecar, &self.path, terminal)
    }
}

impl<'a> BackupDir<'a> {
    /// Lists the destination's directory.
    pub(super) fn read(destination: &'a FileDestination) -> Result<BackupDir<'a>, Failure> {
        let mut listing = BackupDir { destination, backups: Vec::new(), orphans: Vec::new() };
        let add_entry = |entry: io::Result<fs::DirEntry>| listing.add_entry(&entry?.file_name());
        let read =
            fs::read_dir(destination.dir()).and_then(|mut entries| entries.try_for_each(add_entry));
        read.map(|()| listing)
            .map_err(|error| Failure::unreadable(destination.dir().display(), &error))
    }

    /// Records the directory entry `name` if it is a backup or an orphaned sidecar.
    fn add_entry(&mut self, name: &OsStr) -> io::Result<()> {
        let path = self.destination.path_for(name);
        if self.destination.pattern.matches(name) {
            // The file may have been removed since the listing.
            let Ok(metadata) = fs::symlink_metadata(&path) else { return Ok(()) };
            if metadata.is_file()
                && let Some(sidecar) = Sidecar::read(&path)
                && sidecar.facts.sequence != Some(0)
            {
                let (bytes, modified) = (metadata.len(), metadata.modified()?);
                let version = sidecar.data_version();
                self.backups.push(BackupInDir { path, bytes, modified, sidecar, version });
            }
        } else if let Some(backup) = path.to_str().and_then(|path| path.strip_suffix(".json")) {
            let backup = PathBuf::from(backup);
            let is_ours =
                backup.file_name().is_some_and(|name| self.destination.pattern.matches(name));
            if is_ours && !backup.exists() && Sidecar::read(&backup).is_some() {
                self.orphans.push(path);
            }
        }
        Ok(())
    }

    /// Returns the sequence number for the next backup, which is higher than all in the directory.
    pub(super) fn next_sequence(&self) -> u64 {
        let used = self.backups.iter().filter_map(|backup| backup.sidecar.facts.sequence);
        used.max().unwrap_or(0).saturating_add(1)
    }

    /// Returns the path of the newest backup, which may be damaged.
    pub(super) fn newest_path(&self) -> Option<PathBuf> {
        self.newest().map(|backup| backup.path.clone())
    }

    fn newest(&self) -> Option<&BackupInDir> {
        self.backups.iter().max_by_key(|backup| (backup.sidecar.facts.sequence, backup.modified))
    }

    /// Returns the path and sidecar of the newest backup if it is intact. With `verify`, it must
    /// have been verified and must match its hash; otherwise only its size is checked.
    pub(super) fn newest_intact(
        &self,
        verify: bool,
        terminal: Terminal,
    ) -> Option<(PathBuf, Sidecar)> {
        let newest = self.newest()?;
        let is_intact = if verify {
            newest.sidecar.facts.is_verified && newest.matches_sidecar(terminal)
        } else {
            newest.sidecar.has_size(newest.bytes)
        };
        is_intact.then(|| (newest.path.clone(), newest.sidecar.clone()))
    }

    /// Removes this cluster's backups beyond the newest `keep`, and records the outcome in
    /// `pruning`. `new` identifies the data of the newest backup.
    pub(super) fn prune(
        self,
        keep: usize,
        new: &DataVersion,
        terminal: Terminal,
        pruning: &mut PrunedFiles,
    ) -> Result<(), Failure> {
        let fitting = self.backups.iter().filter(|backup| backup.sidecar.has_size(backup.bytes));
        let (mut ours, others): (Vec<_>, Vec<_>) =
            fitting.partition(|backup| backup.version.cluster == new.cluster);
        pruning.others = others.len();
        let mut old = Vec::new();
        // Hash the files before taking the lock.
        for backup in surplus(ours.clone(), keep) {
            if !backup.is_covered(new, &ours, terminal) {
                pruning.spared.push(backup.path.clone());
            } else if backup.matches_sidecar(terminal) {
                ours.retain(|other| other.path != backup.path);
                old.push(backup);
            }
        }
        let _dir_lock = DirLock::lock(self.destination.dir());
        let remove = |path: &Path| {
            copies::remove(path)
                .map_err(|error| Failure::local("cannot remove an old backup", &error))
        };
        for backup in old {
            // Another run may have replaced the file with a new backup in the meantime.
            if Sidecar::read(&backup.path).as_ref() != Some(&backup.sidecar) {
                continue;
            }
            // Remove the sidecar last: a backup without one would never be pruned.
            let sidecar_path = sidecar::path_of(&backup.path);
            remove(&backup.path)?;
            // A sidecar in an extended attribute was removed together with its backup.
            if Sidecar::read_at(&sidecar_path).is_some() {
                remove(&sidecar_path)?;
            }
            pruning.removed.push(backup.path.clone());
        }
        for orphan in self.orphans.iter().filter(|orphan| !orphan.with_extension("").exists()) {
            remove(orphan)?;
        }
        Ok(())
    }
}

/// Returns the backups to remove when the newest `keep` are kept, oldest first.
fn surplus(mut backups: Vec<&BackupInDir>, keep: usize) -> Vec<&BackupInDir> {
    // The name breaks ties.
    backups.sort_by_cached_key(|backup| {
        (backup.sidecar.facts.sequence, backup.modified, backup.path.clone())
    });
    let newest_verified = backups.iter().rposition(|backup| backup.sidecar.facts.is_verified);
    let old = backups.len().saturating_sub(keep);
    backups.truncate(old);
    let numbered = backups.into_iter().enumerate();
    numbered
        .filter(|(index, _)| Some(*index) != newest_verified)
        .map(|(_, backup)| backup)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::input::sidecar::BackupFacts;

    fn backup(name: &str, sequence: Option<u64>, is_verified: bool, seconds: u64) -> BackupInDir {
        let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let sidecar = Sidecar::new(BackupFacts { sequence, is_verified, ..BackupFacts::default() });
        BackupInDir {
            path: name.into(),
            bytes: 0,
            modified,
            sidecar,
            version: DataVersion::default(),
        }
    }

    fn removed(backups: &[BackupInDir], keep: usize) -> Vec<&OsStr> {
        surplus(backups.iter().collect(), keep)
            .iter()
            .map(|backup| backup.path.as_os_str())
            .collect()
    }

    #[test]
    fn backups_are_ordered_by_sequence_not_by_time() {
        let backups = [
            backup("2030", Some(1), true, 900),
            backup("1970", Some(3), true, 1),
            backup("2029", Some(2), true, 800),
        ];
        assert_eq!(removed(&backups, 1), ["2030", "2029"]);
        assert_eq!(removed(&backups, 2), ["2030"]);
        assert!(removed(&backups, 3).is_empty());
    }

    #[test]
    fn the_newest_verified_backup_is_kept() {
        let backups = [
            backup("a", Some(1), true, 1),
            backup("b", Some(2), true, 2),
            backup("c", Some(3), false, 3),
            backup("d", Some(4), false, 4),
        ];
        assert_eq!(removed(&backups, 1), ["a", "c"]);
    }
}
