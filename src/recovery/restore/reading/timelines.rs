//! Finds which timelines (sequences of archived Raft entries) a target has, and reads their
//! indexes. Every reader of an archive starts here.
//!
//! The list of timelines, the indexes and the catalogue of backups are treated as caches. As long
//! as they agree, nothing else is read. Otherwise the data files (the backups and the log files)
//! decide, and `lost_index` rebuilds the missing indexes.
//!
//! A timeline that may hold data is never skipped silently, because an older timeline would then
//! appear to be the newest.

use std::collections::BTreeSet;

use super::lost_index::{DataFiles, warn_once};
use super::reader::add_later_backups;
use super::store::{ArchiveDamage, ArchiveError, ArchiveStore, TIMELINES, index_name};
use crate::recovery::backends::BackendKind;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::index::{ArchiveIndex, is_name, is_run_of};
use crate::recovery::restore::format::log_file::FileDefect;

/// The timelines according to the caches. Reading this costs no request per timeline.
pub(super) struct KnownTimelines<'s> {
    store: &'s ArchiveStore,
    /// Set if only this timeline is requested.
    named: Option<&'s str>,
    /// The requested timeline, or else the lines of the list of timelines.
    lines: Vec<String>,
    /// The timelines whose index appears in a listing of the target.
    indexed: BTreeSet<String>,
    pub(super) catalogue: Option<Catalogue>,
}

/// The name of a timeline, and the reason why its index cannot be read.
type LostIndex = (String, ArchiveDamage);

impl<'s> KnownTimelines<'s> {
    pub(super) fn read(
        store: &'s ArchiveStore,
        named: Option<&'s str>,
    ) -> Result<Self, ArchiveError> {
        let lines = match named {
            Some(name) if is_name(name) => vec![name.to_owned()],
            Some(name) => {
                return Err(ArchiveError::Usage(format!("{name} is not the name of a timeline")));
            }
            None => store.timelines()?,
        };
        let (indexed, catalogue) = (store.listed_timelines()?, store.catalogue());
        Ok(Self { store, named, lines, indexed, catalogue })
    }

    /// Returns each timeline that any cache names, beginning with those in the list.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = self.lines.clone();
        for name in self.indexed.iter().chain(self.catalogued()) {
            if self.named.is_none() && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }

    fn catalogued(&self) -> impl Iterator<Item = &String> {
        let backups = self.catalogue.iter().flat_map(Catalogue::taken);
        backups
            .filter_map(|backup| Some(&backup.log.as_ref()?.timeline))
            .filter(|name| is_name(name))
    }

    /// Opens the given subset of its [names](Self::names), and the timelines that only the data
    /// files reveal. Returns the indexes that have a backup, oldest first.
    pub(super) fn open(&self, names: &[String]) -> Result<Vec<ArchiveIndex>, ArchiveError> {
        let (mut all, mut lost) = (Vec::new(), Vec::new());
        for name in names {
            match self.store.index(name)? {
                Ok(mut index) => {
                    let backups = self.catalogue.iter().flat_map(Catalogue::taken);
                    add_later_backups(&mut index, backups, self.store)?;
                    all.push(index);
                }
                Err(damage) if !damage.is_loss() => return Err(self.unreadable(&damage)),
                Err(damage) if self.has_expired(name, &damage) => {}
                Err(damage) => lost.push((name.clone(), damage)),
            }
        }
        // For a command backend, the catalogue is stored on the nodes, so its absence here is
        // normal.
        let is_at_nodes =
            self.store.storage.kind() == BackendKind::Command && !self.lines.is_empty();
        if !lost.is_empty() || self.catalogue.is_none() && self.named.is_none() && !is_at_nodes {
            self.rebuild(&mut all, lost)?;
        }
        all.retain(|index| !index.bases.is_empty());
        let line =
            |index: &ArchiveIndex| self.lines.iter().position(|line| *line == index.timeline);
        let unlisted: Vec<_> = all.extract_if(.., |index| line(index).is_none()).collect();
        all.sort_by_cached_key(line);
        for index in unlisted {
            let later = all.iter().position(|other| other.bases[0].time > index.bases[0].time);
            all.insert(later.unwrap_or(all.len()), index);
        }
        Ok(all)
    }

    /// Whether the index is missing because the timeline has expired. At an append-only target, a
    /// timeline stays in the list when its files are deleted.
    fn has_expired(&self, name: &String, damage: &ArchiveDamage) -> bool {
        matches!(damage, ArchiveDamage::File(_, FileDefect::Missing))
            && self.lines.last() != Some(name)
            && self.catalogued().all(|other| other != name)
            && self.catalogue.is_some()
            && self.store.has_versions()
    }

    /// Rebuilds the timelines without an index, and adds them to `all`. Fails if one remains
    /// unreadable, because an older timeline would then appear to be the newest.
    fn rebuild(
        &self,
        all: &mut Vec<ArchiveIndex>,
        mut lost: Vec<LostIndex>,
    ) -> Result<(), ArchiveError> {
        let (store, mut known) = (self.store, self.names());
        let is_indexed =
            |name: &str| all.iter().flat_map(|index| &index.bases).any(|base| base.name == name);
        let data = DataFiles::read(store, self.catalogue.as_ref(), &is_indexed)?;
        for name in data.timelines().chain(&self.indexed).filter(|name| is_name(name)) {
            if !known.contains(name) {
                known.push(name.clone());
                let damage =
                    ArchiveDamage::File(store.path(&index_name(name)), FileDefect::Missing);
                lost.extend(self.named.is_none().then(|| (name.clone(), damage)));
            }
        }
        // Up to release 0.3.0, the name of a run of log files did not identify its timeline.
        let has_stray_log = data.runs().any(|run| {
            !known.iter().any(|name| is_run_of(run, name))
                && !all
                    .iter()
                    .flat_map(|index| &index.runs)
                    .any(|listed| listed.name.starts_with(run))
        });
        let (lines, mut unread) = (store.timelines()?, Vec::new());
        for (name, damage) in lost {
            // A timeline that was deleted may have left a backup that it shares with another.
            let exists = self.indexed.contains(&name)
                || lines.contains(&name) && (lines.last() == Some(&name) || !store.has_versions())
                || lines.is_empty() && data.runs().next().is_some();
            let has_log = data.runs().any(|run| is_run_of(run, &name));
            if (has_log || exists && !has_stray_log)
                && let Some(index) = data.index(store, &name)?
            {
                warn_once(&damage.to_string());
                all.push(index);
            } else if exists {
                unread.push((name, damage));
            } else if self.named.is_some() {
                let text = format!("{} has no timeline {name}", store.describe());
                return Err(ArchiveError::Usage(text));
            }
        }
        unread.retain(|(name, _)| self.may_hold_data(name, &data, all));
        let locked = data.unlabelled.iter().find_map(|(_, error)| error.clone());
        let error = match (unread.first(), data.unlabelled.last()) {
            (Some((_, damage)), _) => self.unreadable(damage),
            (None, Some((backup, _))) if has_stray_log && self.named.is_none() => {
                ArchiveError::Damaged(format!(
                    "{} has log files without an index, and {backup} does not say whether they \
                     continue it. For the newest full backup, use restore --newest-copy",
                    store.path("")
                ))
            }
            (None, _) => return Ok(()),
        };
        Err(locked.unwrap_or(error))
    }

    /// Whether a name that cannot be opened may belong to a timeline with a backup. It need not,
    /// because a leader may have stopped before its first backup, and a corrupted byte in the list
    /// creates a bogus name.
    fn may_hold_data(&self, name: &String, data: &DataFiles, opened: &[ArchiveIndex]) -> bool {
        let is_listed = self.lines.contains(name);
        if data.timelines().any(|other| other == name)
            || is_listed && self.catalogued().any(|other| other == name)
        {
            return true;
        }
        let mut runs = data.runs().filter(|run| is_run_of(run, name));
        let has_log = runs.any(|run| !opened.iter().any(|index| index.owns_run(run)));
        let is_list_whole = opened.iter().all(|index| self.lines.contains(&index.timeline));
        let knows_all_backups =
            self.catalogue.is_some() && data.unlabelled.is_empty() && !self.indexed.is_empty();
        !knows_all_backups && (has_log || is_listed && is_list_whole)
    }

    fn unreadable(&self, damage: &ArchiveDamage) -> ArchiveError {
        ArchiveError::Damaged(format!(
            "{damage}. Name another timeline of {} with --timeline and --exact, or give one of the \
             backups to quorlite restore",
            self.store.path(TIMELINES)
        ))
    }
}
