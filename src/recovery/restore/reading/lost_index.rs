//! Rebuilds the index of an archive in memory from its backups and log files, when the stored index
//! is lost or damaged. It writes nothing to the target.
//!
//! The index lists the backups and the *runs* (each leader's series of log files) of one timeline.
//! Both can be recovered from a listing: a backup's embedded label names its timeline, and the name
//! of a run contains the last part of the timeline's name. The log files are then read to find
//! loads, gaps and steps of the clock.
//!
//! Only the results of verifications and daily checks, and the exact position of a takeover, cannot
//! be recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::sync::Mutex;

use super::store::{ArchiveDamage, ArchiveError, ArchiveLookup, ArchiveStore};
use super::stored_files::names;
use crate::common::encrypt::DecryptionError;
use crate::common::os;
use crate::common::util::clock_record::DatedEntry;
use crate::common::util::streams;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::restore::format::index::{
    ArchiveIndex, BaseBackup, LogBreak, LogRun, MERGED, SMALL_FILES_MAX, TakeoverRecord, is_name,
    is_run_of,
};
use crate::recovery::restore::format::log_file::{self, FileDefect, is_load};
use crate::recovery::restore::format::loss::ArchiveLoss;
use crate::recovery::restore::format::{label, zstd_label};

/// Enough bytes for a gzip header with the longest label.
pub(super) const HEAD_BYTES: u64 = 65 << 10;

/// The backups and log files at a target. It is empty if the target cannot be listed.
#[derive(Default)]
pub(crate) struct DataFiles {
    backups: Vec<BackupRecord>,
    /// The names of the backups without a readable label, each with the error if a key is missing.
    pub(super) unlabelled: Vec<(String, Option<ArchiveError>)>,
    /// The files of each run, grouped by the number of their merged file.
    runs: BTreeMap<String, BTreeMap<u32, MergeGroup>>,
}

/// One merged log file and the small files that it replaces, as far as they exist.
#[derive(Default)]
struct MergeGroup {
    is_merged: bool,
    small_files: Vec<u32>,
}

/// An index to which log files are added in order.
struct IndexBuilder<'s> {
    store: &'s ArchiveStore,
    index: ArchiveIndex,
    /// The last entry of the files added so far, and the last time seen in them.
    reached: DatedEntry,
}

impl DataFiles {
    /// Lists the target, and reads the label of each backup that neither the catalogue nor
    /// `is_indexed` knows.
    pub(super) fn read(
        store: &ArchiveStore,
        catalogue: Option<&Catalogue>,
        is_indexed: &dyn Fn(&str) -> bool,
    ) -> Result<Self, ArchiveError> {
        let Some(files) = names(store.storage.list(""))? else { return Ok(Self::default()) };
        let mut data = Self::default();
        let records = catalogue.map_or_default(Catalogue::files);
        for name in files {
            if let Some(record) = records.iter().find(|record| record.name == name) {
                data.backups.push(record.clone());
            } else if label::time_of(&name, store.storage.name()).is_some() && !is_indexed(&name) {
                match fetch_label(store, &name) {
                    Ok(Some(record)) => data.backups.push(BackupRecord { name, ..record }),
                    Err(error) if !error.is_locked() => return Err(error),
                    other => data.unlabelled.push((name, other.err())),
                }
            }
        }
        data.backups.sort_by_key(|backup| backup.index);
        let dir = store.path("");
        for path in names(store.storage.list(&dir))?.unwrap_or_default() {
            let name = path.strip_prefix(&dir).filter(|name| is_name(name));
            let Some((run, number)) = name.and_then(|name| name.rsplit_once('-')) else { continue };
            let Ok(number) = number.parse::<u32>() else { continue };
            let merged = run.strip_suffix(MERGED);
            let groups = data.runs.entry(merged.unwrap_or(run).to_owned()).or_default();
            match merged {
                Some(_) => groups.entry(number).or_default().is_merged = true,
                None => {
                    groups.entry(number / SMALL_FILES_MAX).or_default().small_files.push(number);
                }
            }
        }
        Ok(data)
    }

    pub(super) fn timelines(&self) -> impl Iterator<Item = &String> {
        self.backups.iter().filter_map(|backup| Some(&backup.log.as_ref()?.timeline))
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &String> {
        self.runs.keys()
    }

    /// The backups of a timeline, oldest first.
    pub(crate) fn backups_of(&self, timeline: &str) -> Vec<&BackupRecord> {
        let is_own = |backup: &&BackupRecord| backup.log.iter().any(|log| log.timeline == timeline);
        self.backups.iter().filter(is_own).collect()
    }

    /// The names of all log files of a timeline.
    pub(crate) fn log_of(&self, timeline: &str) -> Vec<String> {
        let mut files = Vec::new();
        for (run, groups) in self.runs.iter().filter(|(run, _)| is_run_of(run, timeline)) {
            for (number, group) in groups {
                files.extend(
                    group.small_files.iter().map(|small| one_file(run, *small).file(*small)),
                );
                let merged = one_file(&format!("{run}{MERGED}"), *number);
                files.extend(group.is_merged.then(|| merged.file(*number)));
            }
        }
        files
    }

    /// Builds the index of a timeline by reading its whole log. Returns `None` if it has no backup.
    pub(super) fn index(
        &self,
        store: &ArchiveStore,
        timeline: &str,
    ) -> Result<Option<ArchiveIndex>, ArchiveError> {
        let Some(index) = index_of_backups(timeline, &self.backups_of(timeline)) else {
            return Ok(None);
        };
        let mut builder = IndexBuilder { store, index, reached: DatedEntry { entry: 0, time: 0 } };
        for (run, groups) in self.runs.iter().filter(|(run, _)| is_run_of(run, timeline)) {
            let merged = |number: &u32| one_file(&format!("{run}{MERGED}"), *number);
            let paths = groups.keys().map(|number| store.path(&merged(number).file(*number)));
            store.downloads.read_ahead(&store.storage, paths.collect());
            for (number, group) in groups {
                let is_whole = group.is_merged && builder.add(&merged(number))?;
                // After a failed merge, the last small files have later entries than their merged
                // file.
                if is_whole && groups.keys().next_back() != Some(number) {
                    continue;
                }
                // Keep a damaged file in the index, or the log would seem to end before it.
                for small in group.small_files.iter().map(|small| one_file(run, *small)) {
                    if !builder.add(&small)? && !is_whole {
                        builder.push(&small);
                    }
                }
                if group.is_merged && !is_whole {
                    builder.push(&merged(number));
                }
            }
        }
        Ok(Some(builder.index))
    }
}

impl IndexBuilder<'_> {
    /// Adds a file if it has new entries. Returns false if it is damaged.
    fn add(&mut self, file: &LogRun) -> Result<bool, ArchiveError> {
        let name = file.file(file.files.start);
        let Ok(summary) = self.store.summary_of(&name)? else { return Ok(false) };
        let before = self.reached;
        if summary.last <= before.entry {
            return Ok(true);
        }
        let last = summary.first.saturating_sub(1);
        if before.entry == 0 {
            self.index.expired = last;
            let base = self.index.bases.iter().rfind(|base| base.entry() <= last);
            self.reached.time = base.map_or(0, |base| base.start.applied_state.clock);
        } else if last > before.entry {
            let loss = ArchiveLoss { first: before.entry + 1, last, ..ArchiveLoss::default() };
            self.index.check.get_or_insert_default().losses.push(loss);
        }
        let entries = match self.store.entries_in(&name) {
            Err(error) if error.is_locked() => Vec::new(),
            result => result?.unwrap_or_default(),
        };
        for entry in entries.iter().filter(|entry| entry.id.index > before.entry) {
            log_file::record_time(&mut self.index.clock, &mut self.reached, entry);
            if is_load(entry) {
                let at = entry.id.index;
                let load = LogBreak { first: at, last: at, is_load: true, time_before: None };
                self.index.breaks.push(load);
            }
        }
        self.reached.entry = summary.last;
        self.push(file);
        Ok(true)
    }

    fn push(&mut self, file: &LogRun) {
        match self.index.runs.last_mut() {
            Some(run) if run.name == file.name && run.files.end == file.files.start => {
                run.files.end = file.files.end;
            }
            Some(_) | None => self.index.runs.push(file.clone()),
        }
    }
}

impl ArchiveStore {
    pub(crate) fn data_files(&self) -> Result<DataFiles, ArchiveError> {
        DataFiles::read(self, self.catalogue().as_ref(), &|_| false)
    }

    /// Returns the index of a timeline that has ended, rebuilding it if necessary. Returns `None`
    /// if it is lost together with the log.
    pub(crate) fn index_of_ended(
        &self,
        timeline: &str,
    ) -> Result<Option<ArchiveIndex>, ArchiveError> {
        if let Ok(index) = self.index(timeline)? {
            return Ok(Some(index));
        }
        if self.catalogue().is_some_and(|all| {
            all.taken().all(|backup| backup.log.iter().all(|log| log.timeline != timeline))
        }) {
            return Ok(None);
        }
        Ok(self.data_files()?.index(self, timeline)?.filter(|index| index.file_count() > 0))
    }

    /// Like [`Self::index`], but rebuilds a lost index. The caller must know that the timeline
    /// exists.
    pub(in crate::recovery) fn index_or_rebuilt(
        &self,
        timeline: &str,
    ) -> ArchiveLookup<ArchiveIndex> {
        match self.index(timeline)? {
            Err(error) if error.is_loss() => {
                Ok(self.data_files()?.index(self, timeline)?.ok_or(error))
            }
            result => Ok(result),
        }
    }
}

impl ArchiveDamage {
    /// Whether the file is missing or damaged. A file from a newer release is not lost, and must
    /// not be replaced by a rebuilt one.
    pub(crate) fn is_loss(&self) -> bool {
        !matches!(self, Self::File(_, FileDefect::Newer))
    }
}

/// Warns that the data files are used in place of a catalogue or an index.
pub(super) fn warn_once(reason: &str) {
    log_once(&format!("{reason}; the files that the target shows are used in its place"));
}

/// Logs a warning only once, because a command opens a target several times.
pub(in crate::recovery::restore) fn log_once(text: &str) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if os::lock(&WARNED).insert(text.to_owned()) {
        log::warn!("{text}");
    }
}

fn one_file(run: &str, number: u32) -> LogRun {
    LogRun { name: run.to_owned(), files: number..number.saturating_add(1) }
}

/// Builds the index of a timeline from its backups alone, without any log files.
fn index_of_backups(timeline: &str, backups: &[&BackupRecord]) -> Option<ArchiveIndex> {
    let (oldest, newest) = (backups.first()?, backups.last()?);
    let bases: Vec<BaseBackup> =
        backups.iter().filter_map(|backup| Some(backup.base()?.1)).collect();
    let mut lineage = newest.lineage.clone();
    // If no backup has a change, the first change is in the log, and the lineage begins with it.
    lineage.is_kept_from_start |= newest.data_version().changed.index == 0;
    let takeover = (!newest.standing.replaces.is_empty()).then(|| TakeoverRecord {
        unix_ms: oldest.taken_at,
        replaces: newest.standing.replaces.clone(),
        parent: None,
        last: (0, 0),
    });
    Some(ArchiveIndex {
        timeline: timeline.to_owned(),
        expired: newest.index,
        is_encrypted: !newest.encrypted_to.is_empty(),
        bases,
        takeover,
        lineage,
        ..ArchiveIndex::default()
    })
}

/// Reads the label of a backup. A broken connection is an error and not a missing label, because
/// that could hide a timeline.
fn fetch_label(store: &ArchiveStore, name: &str) -> Result<Option<BackupRecord>, ArchiveError> {
    let Some(file) = store.open(name)? else { return Ok(None) };
    let read = match store.keys.identities.open(file) {
        Ok(mut plaintext) => streams::read_prefix(&mut plaintext, HEAD_BYTES).and_then(|head| {
            if head.starts_with(&zstd_label::ZSTD_START) {
                return zstd_label::read(io::Cursor::new(head).chain(plaintext));
            }
            Ok(label::read_label(&head[..]))
        }),
        Err(DecryptionError::Unreadable(error)) => Err(error),
        Err(DecryptionError::Damaged | DecryptionError::Foreign) => Ok(None),
        Err(error) => return Err(ArchiveError::Locked(format!("{name} {error}"))),
    };
    match read {
        Err(error) if DecryptionError::is_damage(&error) => Ok(None),
        read => read.map_err(|error| ArchiveError::Target(format!("cannot read {name}: {error}"))),
    }
}
