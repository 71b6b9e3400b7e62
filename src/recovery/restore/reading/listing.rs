//! Finds the backups at one target, for restores and for `quorlite backups`.
//!
//! The catalogue (the JSON list of backups) may be stale or lost, so it is only a hint, and the
//! files decide. Each backup is described by the first of these sources that has it:
//!
//! 1. The catalogue.
//! 2. The index of an archive (the archived Raft log).
//! 3. The backup's *label*: a copy of its catalogue record in its compression header.
//! 4. The timestamp in its file name.

use std::collections::BTreeSet;

use super::catalogue_file;
use super::lost_index::warn_once;
use super::open_target::OpenTarget;
use super::reader::Archive;
use super::stored_pins::StoredPin;
use crate::common::os;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::backends::{BackendError, BackendKind, ListedFile, versions};
use crate::recovery::restore::choosing::descent::StoredState;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::{
    BackupRecord, Catalogue, CatalogueError, ClusterStanding,
};
use crate::recovery::restore::format::label::{read_label, time_of};

/// Maximum number of unlisted files, newest first, whose labels are read. Each costs a request.
const LABELS_MAX: usize = 32;

/// A file, with the time and the number that are in its name.
type DatedFile<'f> = ((i64, u32), &'f ListedFile);

impl OpenTarget {
    /// Whether the target is a command whose catalogue is stored on the nodes.
    pub(super) fn is_plain_command(&self) -> bool {
        self.backend.kind() == BackendKind::Command && !versions::has_versions(&*self.backend)
    }

    /// Reads the catalogue. A denied read is treated like a missing catalogue, because the
    /// credentials may only allow reading the backup.
    pub(super) fn catalogue(&self, is_plain_command: bool) -> Result<Catalogue, FetchError> {
        let known = || self.location.known_catalogue.as_deref().cloned().unwrap_or_default();
        if is_plain_command {
            return Ok(known());
        }
        let (name, file) = (self.backend.name().to_owned(), catalogue_file::name(&*self.backend));
        match self.location.downloads.read_compact(&*self.backend, &file) {
            Ok(bytes) => {
                Catalogue::read_summed(&bytes, self.location.downloads.folds).or_else(|error| {
                    let place = self.backend.locate(&file);
                    if error == CatalogueError::Newer || !self.can_do_without_catalogue() {
                        return Err(FetchError::Catalogue { place, reason: error, name });
                    }
                    warn_once(&format!("{place} is not understood ({error})"));
                    Ok(Catalogue::default())
                })
            }
            Err(BackendError::Missing(_) | BackendError::Denied(_)) => Ok(known()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the pins that the catalogue or a listing shows.
    pub(in crate::recovery::restore) fn pins(&self) -> Result<Vec<StoredPin>, BackendError> {
        // Whoever reads the backups reports a catalogue that cannot be read.
        let known = self.catalogue(self.is_plain_command()).unwrap_or_default().pins;
        StoredPin::in_listing(&*self.backend, &self.list(), known)
    }

    /// Whether the backups can be used without a catalogue. If the newest backup has no label
    /// although the previous one has, it may have been altered, and only its checksum in the
    /// catalogue could tell.
    fn can_do_without_catalogue(&self) -> bool {
        let (plain, mut files) = (self.backend.name(), self.list());
        files.retain(|file| file.name == plain || time_of(&file.name, plain).is_some());
        files.sort_by_cached_key(|file| time_of(&file.name, plain));
        match &files[..] {
            [.., older, newest] => {
                self.label(&newest.name).is_some() || self.label(&older.name).is_none()
            }
            few => !few.is_empty(),
        }
    }

    /// Returns the states of all backups: those in the catalogue or an index, and those that only
    /// the listed `files` show. The file with the plain configured name is always included, and the
    /// second result says whether there is any other. `has_others` means that there are other targets,
    /// against which this one is ranked.
    pub(super) fn backups(
        &self,
        target: usize,
        (catalogue, archives, files): (&Catalogue, &[Archive], &[ListedFile]),
        has_others: bool,
    ) -> (Vec<StoredState>, bool) {
        let plain = self.backend.name().to_owned();
        let shown: BTreeSet<&str> = files.iter().map(|file| &*file.name).collect();
        let is_shown = |name: &str| shown.is_empty() || shown.contains(name);
        let (mut backups, folded) = (catalogue.files(), catalogue.folded_names());
        backups.retain(|backup| backup.is_taken || is_shown(&backup.name));
        let is_new =
            |backups: &[BackupRecord], name: &str| backups.iter().all(|backup| backup.name != name);
        let mut known: BTreeSet<String> =
            backups.iter().map(|backup| backup.name.clone()).collect();
        for archive in archives {
            for backup in archive.backups() {
                if !folded.contains(&*backup.name) && known.insert(backup.name.clone()) {
                    let is_ranked =
                        archives.len() > 1 && backup.index == archive.last_backup_entry();
                    backups.push(if is_ranked { self.with_standing(backup) } else { backup });
                }
            }
        }
        let unknown = files
            .iter()
            .filter(|file| !known.contains(&file.name) && !folded.contains(&*file.name));
        let mut unknown: Vec<_> = unknown
            .filter_map(|file| Some((file.stored_at, time_of(&file.name, &plain)?, file)))
            .collect();
        unknown.sort_by_cached_key(|(stored_at, time, _)| (*stored_at, *time));
        let mut unlabelled = Vec::new();
        for (count, (_, time, file)) in unknown.into_iter().rev().enumerate() {
            let label = if count < LABELS_MAX { self.label(&file.name) } else { None };
            match label {
                Some(backup) => backups.push(backup),
                None => unlabelled.push((time, file)),
            }
        }
        let has_several = !backups.is_empty() || !unlabelled.is_empty();
        let may_exist = is_shown(&plain);
        let is_compared = has_others || !backups.is_empty();
        if may_exist
            && is_compared
            && let Some(label) = self.label(&plain)
        {
            relabel(&mut backups, label);
        }
        let has_plain = !is_new(&backups, &plain);
        let mut all: Vec<StoredState> =
            backups.into_iter().map(|backup| StoredState::new(target, backup)).collect();
        let now = os::unix_milliseconds();
        let guessed = states_from_names(target, &all, (files, unlabelled), (&plain, now));
        all.extend(guessed);
        if !has_plain {
            let mut last = StoredState::new(
                target,
                BackupRecord { name: plain.clone(), ..BackupRecord::default() },
            );
            // Without a catalogue, an index or a label, the configured name counts as the newest.
            let has_no_list = all.iter().all(|state| state.data_version.cluster.is_empty());
            if has_no_list
                && may_exist
                && let Some(newest) = all.last()
            {
                (last.data_version, last.backup.taken_at) =
                    (newest.data_version.clone(), newest.backup.taken_at);
                // The highest possible index ranks this file above the others of the same data
                // version.
                last.backup.index = u64::MAX;
            }
            all.push(last);
        }
        all.iter_mut().for_each(|state| state.is_missing = !is_shown(&state.backup.name));
        (all, has_several)
    }

    /// Adds `claims` and `alive_at` from the label. The ranking needs them, and an index lacks them.
    fn with_standing(&self, backup: BackupRecord) -> BackupRecord {
        let labelled = self.label(&backup.name).unwrap_or_default().standing;
        let standing = ClusterStanding { replaces: backup.standing.replaces, ..labelled };
        BackupRecord { standing, ..backup }
    }

    /// Reads the label of a backup.
    fn label(&self, name: &str) -> Option<BackupRecord> {
        let (keys, file) = (self.location.identities().ok()?, self.backend.get(name).ok()?);
        let backup = read_label(keys.open(file).ok()?)?;
        Some(BackupRecord { name: name.to_owned(), is_taken: true, ..backup })
    }
}

/// Corrects the record of a file name that successive backups overwrite, using the `label` of the
/// file that is there now.
fn relabel(backups: &mut Vec<BackupRecord>, label: BackupRecord) {
    let Some(listed) = backups.iter_mut().find(|backup| backup.name == label.name) else {
        return backups.push(label);
    };
    let (new, old) = (label.data_version(), listed.data_version());
    if new.continues(&old, false) {
        if (label.index, label.taken_at) != (listed.index, listed.taken_at) {
            *listed = label;
        }
    } else if listed.file.stored_sha256.is_none() || !old.continues(&new, false) {
        // The listed backup may have been renamed or lost, so keep both records. An older file
        // under that name counts as damage instead.
        backups.push(label);
    }
}

/// Builds states for the `unlabelled` files, which are described only by their names. Files that
/// are later than all `known` backups are ranked after the last of those, in the same timeline.
/// Files that are older than all known backups belong to no known cluster. The rest are ignored.
fn states_from_names(
    target: usize,
    known: &[StoredState],
    (files, mut unlabelled): (&[ListedFile], Vec<DatedFile<'_>>),
    (plain, now): (&str, i64),
) -> Vec<StoredState> {
    let last = known.iter().max_by_key(|state| (state.backup.sequence, state.backup.taken_at));
    let last_taken = known.iter().map(|state| state.backup.taken_at).max();
    let names: BTreeSet<&String> = known.iter().map(|state| &state.backup.name).collect();
    let stored = files.iter().filter(|file| names.contains(&file.name));
    let last_stored = stored.filter_map(|file| file.stored_at).max();
    let first_taken = known.iter().map(|state| state.backup.taken_at).min().unwrap_or(0);
    let older: Vec<_> = unlabelled
        .extract_if(.., |((time, _), _)| *time < first_taken - first_taken % 1000)
        .collect();
    unlabelled.retain(|((time, _), file)| {
        // A name has only whole seconds. A time in the future comes from a wrong clock.
        last_taken.is_none_or(|last| (last - last % 1000..=now).contains(time))
            && file.stored_at.is_none_or(|stored| Some(stored) > last_stored)
            // If backups use the plain name, a timestamped file is an old one that was set aside.
            && last.is_none_or(|last| last.backup.name != plain)
    });
    unlabelled.sort_by_cached_key(|(time, _)| *time);
    let to_state = |((taken_at, number), file): DatedFile<'_>, last: Option<&StoredState>| {
        let mut state = StoredState::new(
            target,
            BackupRecord { name: file.name.clone(), taken_at, ..BackupRecord::default() },
        );
        let rank = taken_at.unsigned_abs() + u64::from(number);
        state.data_version.changed.index = rank;
        if let Some(last) = last {
            (state.data_version, state.backup.standing.replaces) =
                (last.data_version.clone(), last.backup.standing.replaces.clone());
        }
        state.backup.index = rank;
        state
    };
    // Give the older files no data version, so that they outrank nothing even if a wrong clock has
    // dated another timeline.
    let older = older
        .into_iter()
        .map(|file| StoredState { data_version: DataVersion::default(), ..to_state(file, None) });
    older.chain(unlabelled.into_iter().map(|file| to_state(file, last))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_missing_from_a_stale_catalogue_are_found_by_name() {
        let files = [
            ("20260101000000_b", 9, "it is older"),
            ("20260102000000_b", 5, "it is listed"),
            ("20260103000000_b", 7, "later"),
            ("20260102000000_2_b", 6, "later"),
            ("20260103000000_other", 7, "it is of another name"),
            ("20260104000000_b", 4, "it was stored earlier"),
            ("20990101000000_b", 9, "its clock was wrong"),
        ];
        let listed = files.map(|(name, at, _)| ListedFile {
            name: name.into(),
            stored_at: Some(at),
            ..ListedFile::default()
        });
        let unlabelled = listed.iter().filter(|file| file.name != files[1].0);
        let unlabelled =
            unlabelled.filter_map(|file| Some((time_of(&file.name, "b")?, file))).collect();
        let known = BackupRecord {
            name: files[1].0.into(),
            taken_at: 1_767_312_000_500,
            ..BackupRecord::default()
        };
        let states = states_from_names(
            0,
            &[StoredState::new(0, known)],
            (&listed, unlabelled),
            ("b", 1_800_000_000_000),
        );
        let names: Vec<&str> = states.iter().map(|state| state.backup.name.as_str()).collect();
        assert_eq!(states[0].data_version, DataVersion::default());
        assert_eq!(names, [files[0].0, files[3].0, files[2].0]);
    }
}
