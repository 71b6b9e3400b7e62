//! Reads targets into one immutable value, [`TargetContents`].
//!
//! A *state* is a backup, or the end of an archive (the archived Raft log of one timeline). Backups
//! come from the catalogue, the archives' indexes and a listing of the files. A target whose
//! catalogue cannot be read is recorded as a failure, so that the caller can decide whether to
//! continue with the other targets.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use super::backup_files::{BackupFiles, FileState, Found, find};
use super::closed::LogEnds;
use super::location::TargetLocation;
use super::open_target::OpenTarget;
use super::reader::{Archive, add_later_backups};
use super::store::ArchiveError;
use super::stored_pins::StoredPin;
use crate::common::util::stop::Stop;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::backends::{BackendKind, BoxedReader, ListedFile, optional};
use crate::recovery::restore::choosing::descent::StoredState;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};

/// What a set of targets held when they were read.
#[derive(Default)]
pub(crate) struct TargetContents {
    /// The states at all targets. Each has the position of its target.
    states: Vec<StoredState>,
    targets: Vec<StoredTarget>,
}

/// What one target held, apart from its states.
pub(in crate::recovery::restore) struct StoredTarget {
    pub(in crate::recovery::restore) source: OpenTarget,
    /// Why the catalogue cannot be read. The backups are then left out.
    pub(in crate::recovery::restore) failure: Option<FetchError>,
    pub(in crate::recovery::restore) archives: Vec<Archive>,
    /// Why no archive could be opened, if that was tried.
    pub(in crate::recovery::restore) log_failure: Option<ArchiveError>,
    /// See [`Extent::has_log_ends`].
    pub(in crate::recovery::restore) log_ends: Option<LogEnds>,
    /// The catalogue, if it has folded backups, which have no states.
    pub(in crate::recovery::restore) folded: Option<Catalogue>,
    /// The recorded retention of the cluster with the newest backup.
    pub(in crate::recovery::restore) retention: Option<serde_json::Value>,
    /// See [`Extent::has_details`].
    pub(in crate::recovery::restore) details: TargetDetails,
    /// Whether the target is a command that shows only a single backup: its catalogue was stored on
    /// the nodes, and no timestamped backups were found.
    is_single: bool,
}

#[derive(Default)]
pub(in crate::recovery::restore) struct TargetDetails {
    /// The files of all backups, including the folded ones.
    pub(in crate::recovery::restore) files: BackupFiles,
    pub(in crate::recovery::restore) pins: Vec<StoredPin>,
    /// The backups that were only assumed, such as the one with the plain configured name, and whose
    /// files the target does not show.
    pub(in crate::recovery::restore) unconfirmed: BTreeSet<String>,
}

/// How much of each target is read. A bucket bills every request, so callers ask for what they use.
#[derive(Default)]
pub(in crate::recovery::restore) struct Extent {
    pub(in crate::recovery::restore) logs: Logs,
    /// Whether the last file of each log is noted, so that a restore can close it; see `closed`.
    pub(in crate::recovery::restore) has_log_ends: bool,
    /// Whether the pins and the sizes of the files are read.
    pub(in crate::recovery::restore) has_details: bool,
}

/// Which archives are opened. If that gives none, those that the catalogue mentions are tried.
#[derive(Default)]
pub(in crate::recovery::restore) enum Logs {
    #[default]
    Catalogued,
    /// All that exist, unless the target is configured without a log. If there is none,
    /// [`TargetContents::whole`] fails.
    Configured,
    /// Like `Configured`, for a target that may be new.
    ConfiguredIfAny,
    /// All that exist, if the list of timelines has any.
    Listed,
    /// Those of each target that the caller has opened.
    Opened(Vec<Vec<Archive>>),
}

impl From<Logs> for Extent {
    fn from(logs: Logs) -> Self {
        Self { logs, ..Self::default() }
    }
}

impl Logs {
    fn open(
        &mut self,
        position: usize,
        location: &TargetLocation,
        stop: &Stop,
    ) -> Result<Vec<Archive>, ArchiveError> {
        match self {
            Self::Catalogued => Ok(Vec::new()),
            Self::Configured | Self::ConfiguredIfAny if location.has_no_log => Ok(Vec::new()),
            Self::Configured => open_timelines(location, None, stop),
            Self::ConfiguredIfAny => Archive::existing(&location.store(stop)?, None, stop),
            Self::Listed => {
                let store = location.store(stop)?;
                let has_log = !store.timelines()?.is_empty();
                if has_log { Archive::all(&store, None, stop) } else { Ok(Vec::new()) }
            }
            Self::Opened(all) => Ok(all.get_mut(position).map_or_default(std::mem::take)),
        }
    }
}

impl TargetContents {
    /// Reads the targets, and leaves out what cannot be read.
    pub(in crate::recovery::restore) fn read(
        sources: Vec<OpenTarget>,
        extent: impl Into<Extent>,
        stop: &Stop,
    ) -> Self {
        let tolerate = |_| Ok::<_, Infallible>(Vec::new());
        let Ok(contents) = Self::read_with(sources, extent.into(), tolerate, stop);
        contents
    }

    /// Reads the targets that can be opened, with all their timelines.
    pub(in crate::recovery::restore) fn at(locations: &[TargetLocation], stop: &Stop) -> Self {
        Self::read(OpenTarget::all(locations, stop), Logs::Configured, stop)
    }

    /// Reads one target, and fails if its catalogue or the requested logs cannot be read.
    pub(in crate::recovery::restore) fn whole(
        location: &TargetLocation,
        extent: impl Into<Extent>,
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let sources = vec![OpenTarget::for_location(location, stop)?];
        let contents = Self::read_with(sources, extent.into(), Err, stop)?;
        contents.require(|_| true).map_err(|error| ArchiveError::Target(error.to_string()))
    }

    fn read_with<E>(
        sources: Vec<OpenTarget>,
        mut extent: Extent,
        on_log_failure: impl Fn(ArchiveError) -> Result<Vec<Archive>, E>,
        stop: &Stop,
    ) -> Result<Self, E> {
        let (mut contents, has_others) = (Self::default(), sources.len() > 1);
        for (position, source) in sources.into_iter().enumerate() {
            let location = &source.location;
            let log_ends = extent.has_log_ends.then(|| LogEnds::list(location, stop)).flatten();
            let opened = extent.logs.open(position, location, stop);
            let log_failure = opened.as_ref().err().cloned();
            let archives = opened.or_else(&on_log_failure)?;
            let (mut target, catalogue) =
                StoredTarget::open(source, (archives, log_failure), log_ends, stop);
            let backups = target.read_backups(position, catalogue, &extent, has_others);
            if extent.has_details {
                target.explain_missing_log(&backups, stop);
            }
            contents.states.extend(target.read_ends(position, &backups));
            contents.states.extend(backups);
            contents.targets.push(target);
        }
        Ok(contents)
    }

    pub(in crate::recovery::restore) fn states(&self) -> &[StoredState] {
        &self.states
    }

    pub(in crate::recovery::restore) fn targets(&self) -> &[StoredTarget] {
        &self.targets
    }

    /// The archives at all targets.
    pub(in crate::recovery::restore) fn archives(&self) -> impl Iterator<Item = &Archive> {
        self.targets.iter().flat_map(|target| &target.archives)
    }

    /// Returns the archive whose last state is `end`.
    pub(in crate::recovery::restore) fn archive_of(&self, end: &StoredState) -> Option<&Archive> {
        let mut archives = self.targets.get(end.target)?.archives.iter();
        archives.find(|archive| archive.timeline() == end.backup.name)
    }

    /// Fails if the catalogue could not be read at a position that `is_needed`.
    pub(in crate::recovery::restore) fn require(
        mut self,
        is_needed: impl Fn(usize) -> bool,
    ) -> Result<Self, FetchError> {
        let mut needed = self.targets.iter_mut().enumerate().rev().filter(|(at, _)| is_needed(*at));
        needed.find_map(|(_, target)| target.failure.take()).map_or(Ok(self), Err)
    }

    /// Derives new contents, whose states reflect what only the caller knows: that a download has
    /// failed, or which states concern it.
    pub(in crate::recovery::restore) fn amended(
        mut self,
        amend: impl FnOnce(&mut Vec<StoredState>),
    ) -> Self {
        amend(&mut self.states);
        self
    }
}

impl StoredTarget {
    /// Opens a backup. Returns `None` if it is missing.
    pub(in crate::recovery::restore) fn open_backup(
        &self,
        name: &str,
    ) -> Result<Option<BoxedReader>, FetchError> {
        match optional(self.source.location.downloads.get(&*self.source.backend, name))? {
            None if self.is_single => Err(FetchError::NothingFetched(name.to_owned())),
            opened => Ok(opened),
        }
    }

    /// Reads the catalogue, and opens the archives that it mentions unless some are open.
    fn open(
        source: OpenTarget,
        (mut archives, mut log_failure): (Vec<Archive>, Option<ArchiveError>),
        log_ends: Option<LogEnds>,
        stop: &Stop,
    ) -> (Self, Catalogue) {
        let is_single = source.is_plain_command();
        let (catalogue, failure) = match source.catalogue(is_single) {
            Ok(catalogue) => (catalogue, None),
            Err(error) => (Catalogue::default(), Some(error)),
        };
        let has_lost_catalogue = is_single && !source.location.has_no_log;
        if archives.is_empty()
            && (has_lost_catalogue || catalogue.records.iter().any(|record| record.log.is_some()))
        {
            let opened = open_timelines(&source.location, None, stop);
            log_failure = opened.as_ref().err().cloned();
            archives = opened.unwrap_or_default();
        }
        let newest = catalogue.newest().map(BackupRecord::cluster);
        let retention = newest
            .and_then(|cluster| catalogue.retention.get(cluster))
            .map(|record| (**record).clone());
        let (folded, details) = Default::default();
        let target = Self {
            source,
            failure,
            archives,
            log_failure,
            log_ends,
            folded,
            retention,
            details,
            is_single,
        };
        (target, catalogue)
    }

    fn read_backups(
        &mut self,
        position: usize,
        catalogue: Catalogue,
        extent: &Extent,
        has_others: bool,
    ) -> Vec<StoredState> {
        let (is_read, mut backups) = (self.failure.is_none(), Vec::new());
        let files = if is_read || extent.has_details { self.source.list() } else { Vec::new() };
        if is_read {
            let has_several;
            (backups, has_several) =
                self.source.backups(position, (&catalogue, &self.archives, &files), has_others);
            self.is_single &= !has_several;
        }
        let skipped = &self.source.location.skipped;
        for backup in &mut backups {
            backup.may_be_later = backup.timeline().is_some_and(|name| skipped.contains(name));
        }
        if extent.has_details {
            self.details = TargetDetails::read(&self.source, &backups, &catalogue, &files);
        }
        self.folded = (!catalogue.folded.is_empty()).then_some(catalogue);
        backups
    }

    /// Finds out why there is no archive, although the label of a backup mentions one.
    fn explain_missing_log(&mut self, backups: &[StoredState], stop: &Stop) {
        let is_untried = self.archives.is_empty() && self.log_failure.is_none();
        if is_untried && backups.iter().any(|state| state.backup.log.is_some()) {
            self.log_failure = open_timelines(&self.source.location, None, stop).err();
        }
    }

    /// Returns the last state of each archive.
    fn read_ends(&mut self, position: usize, backups: &[StoredState]) -> Vec<StoredState> {
        let read_end = |archive: &mut Archive| {
            // An error is ignored, because without these backups the log leads to the same states or
            // fails.
            let records = backups.iter().map(|state| &state.backup);
            add_later_backups(&mut archive.index, records, &archive.store).ok();
            let mut own =
                backups.iter().filter(|state| state.timeline() == Some(archive.timeline()));
            let mut end = archive.end(position);
            end.backup.is_left = own.clone().any(|state| state.backup.is_left);
            let last = own.clone().max_by_key(|state| (state.backup.index, state.backup.sequence));
            if let Some(last) = last {
                end.backup.standing.claims.clone_from(&last.backup.standing.claims);
            }
            end.is_missing = self.failure.is_none() && own.all(|state| state.is_missing);
            end
        };
        self.archives.iter_mut().map(read_end).collect()
    }
}

impl TargetDetails {
    /// `listed` is empty if the target cannot be listed.
    fn read(
        source: &OpenTarget,
        backups: &[StoredState],
        catalogue: &Catalogue,
        listed: &[ListedFile],
    ) -> Self {
        let backend = &*source.backend;
        let sizes: BTreeMap<&str, _> =
            listed.iter().map(|file| (&*file.name, file.bytes)).collect();
        let inspect = |backup: &BackupRecord| {
            let recorded = backup.file.stored_bytes;
            let bytes = match sizes.get(&*backup.name) {
                None if !sizes.is_empty() => return Ok::<_, Infallible>(FileState::Absent),
                _ if backend.kind() == BackendKind::Folder => match find(backend, &backup.name) {
                    Ok(Found::Bytes(bytes)) => Some(bytes),
                    _ => None,
                },
                bytes => bytes.copied().flatten().filter(|_| recorded > 0),
            };
            Ok(bytes
                .filter(|bytes| *bytes != recorded)
                .map_or(FileState::Intact, FileState::Resized))
        };
        let records = backups
            .iter()
            .flat_map(|state| catalogue.folded_before(&state.backup).chain([state.backup.clone()]));
        let Ok(files) = BackupFiles::read(records, inspect);
        // The other backups can still be used.
        let pins = StoredPin::in_listing(backend, listed, catalogue.pins.clone())
            .inspect_err(|error| log::warn!("cannot look for pinned backups: {error}"))
            .unwrap_or_default();
        let assumed =
            backups.iter().map(|state| &state.backup).filter(|backup| backup.taken_at <= 0);
        let unconfirmed =
            assumed.map(|backup| backup.name.clone()).filter(|name| !source.shows(name));
        Self { files, pins, unconfirmed: unconfirmed.collect() }
    }
}

/// Whether the timeline may have a change that is missing from the state `current`.
pub(crate) fn may_be_ahead_of(
    location: &TargetLocation,
    timeline: &str,
    current: &DataVersion,
    stop: &Stop,
) -> bool {
    let is_ahead = |archive: &Archive| {
        let (end, files) = (archive.end(0), archive.index.file_count());
        // Without the decryption key, only the first change of each term is known.
        let is_hidden = files > 0 && archive.store.entries(&archive.index, files - 1).is_err();
        is_hidden || !current.continues(&end.data_version, true)
    };
    match open_timelines(location, Some(timeline), stop) {
        Ok(all) => all.iter().any(is_ahead),
        Err(error) => matches!(error, ArchiveError::Target(_)),
    }
}

pub(in crate::recovery::restore) fn open_timelines(
    location: &TargetLocation,
    timeline: Option<&str>,
    stop: &Stop,
) -> Result<Vec<Archive>, ArchiveError> {
    Archive::all(&location.store(stop)?, timeline, stop)
}
