//! Fetches the newest intact backup from a set of targets, for a restore that does not replay the
//! archived log.
//!
//! `descent` chooses the newest timeline (a series of states of one cluster), and its backups are
//! tried newest first. Each is downloaded, decompressed and checked. A missing or damaged backup is
//! skipped in favour of the next one. The search stops if a key or a choice of timeline is needed,
//! if a target is unread (see `presence`), or if the local disk fails, because an older backup
//! would then lose data needlessly.

use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::checksum::RecordedChecksum;
use super::download::{UnusableCause, download_checked};
use super::protected_file::RestoredFile;
use super::purpose::RestorePurpose;
use crate::common::disk::durable;
use crate::common::encrypt::Identities;
use crate::common::os::{self, SpaceSource};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::engine::export::start::Start;
use crate::engine::files::lineage::Lineage;
use crate::migrate;
use crate::recovery::backends::{BackendKind, BoxedReader};
use crate::recovery::restore::choosing::ancestry;
use crate::recovery::restore::choosing::choices::TimelineOptions;
use crate::recovery::restore::choosing::descent::{StoredState, TimelineStates};
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::format::source_settings::SourceSettings;
use crate::recovery::restore::reading::contents::{Logs, TargetContents};
use crate::recovery::restore::reading::location::TargetLocation;
use crate::recovery::restore::reading::open_target::OpenTarget;
use crate::recovery::restore::reading::presence::{UnreadTarget, check_access};
use crate::recovery::restore::reading::single_file::ScheduledFile;
use crate::recovery::restore::reading::store::ArchiveError;

/// Enough for the header of an encrypted backup, and the two chunks of 64 KiB that hold its label.
const HEAD_BYTES: usize = 192 << 10;

/// The backups that remain to be tried.
pub struct BackupCandidates {
    sources: Vec<OpenTarget>,
    options: TimelineOptions,
    stop: Stop,
    /// `None` until the targets are read.
    contents: Option<TargetContents>,
    /// The backup that was chosen last.
    chosen: Option<StoredState>,
    /// What the chosen backup descends from.
    ancestry: Lineage,
    /// Decides how a backup is checked.
    pub(crate) purpose: RestorePurpose,
    /// Where a download requests disk space.
    pub(in crate::recovery) space: SpaceSource,
}

/// A backup that has passed its checks.
pub(crate) struct FetchedBackup {
    pub(crate) bytes: u64,
    /// Where the backup is stored, for messages.
    pub(crate) location: String,
    pub(crate) ancestry: Lineage,
    pub(crate) taken_at: Option<i64>,
    /// What the backup itself shows, or its sidecar if the client has written it.
    pub(crate) settings: SourceSettings,
    /// Set if it is the backup of a protected file.
    pub(crate) protected: Option<RestoredFile>,
}

/// Returns the same stream, and a copy of its first bytes that grows as they are read.
fn keep_head(mut stream: BoxedReader) -> (BoxedReader, Arc<Mutex<Vec<u8>>>) {
    let head = Arc::<Mutex<Vec<u8>>>::default();
    let shared = Arc::clone(&head);
    let reader = streams::FnReader(move |buffer: &mut [u8]| {
        let count = stream.read(buffer)?;
        let mut kept = os::lock(&shared);
        let wanted = HEAD_BYTES.saturating_sub(kept.len());
        kept.extend_from_slice(&buffer[..count.min(wanted)]);
        Ok(count)
    });
    (Box::new(reader), head)
}

impl BackupCandidates {
    /// Prepares to try the backups of `sources`, which are read only when needed.
    pub fn new(sources: Vec<OpenTarget>, options: TimelineOptions, stop: &Stop) -> Self {
        let (stop, ancestry) = (stop.clone(), Lineage::default());
        Self {
            sources,
            options,
            stop,
            contents: None,
            chosen: None,
            ancestry,
            purpose: RestorePurpose::default(),
            space: SpaceSource::default(),
        }
    }

    /// Opens the targets of a configuration file for `-auto-backup`. Fails only if none can be
    /// opened.
    pub(crate) fn from_locations(
        locations: &[TargetLocation],
        mut options: TimelineOptions,
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let mut sources = Vec::new();
        for (number, location) in (1..).zip(locations) {
            match OpenTarget::for_location(location, stop) {
                Ok(source) => sources.push(source),
                Err(error) if sources.is_empty() && number == locations.len() => {
                    return Err(error);
                }
                Err(error) => options.unread.push(UnreadTarget::new(location, &error)),
            }
        }
        Ok(Self::new(sources, options, stop))
    }

    /// The location of the chosen backup for messages, or else the locations of the targets.
    pub(crate) fn describe(&self) -> String {
        let plain = self.sources.iter().map(OpenTarget::place);
        let chosen = self
            .chosen
            .as_ref()
            .map(|state| self.sources[state.target].backend.locate(&state.backup.name));
        chosen.unwrap_or_else(|| plain.collect::<Vec<_>>().join(" or "))
    }

    /// Reads the targets, unless that is done. Fails if one is unread.
    fn read(&mut self) -> Result<(), FetchError> {
        if self.contents.is_some() {
            return Ok(());
        }
        let mut contents = TargetContents::read(self.sources.clone(), Logs::Catalogued, &self.stop);
        let mut unread = Vec::new();
        if self.sources.len() > 1 {
            for (target, source) in self.sources.iter().enumerate() {
                let error = contents.check_read(target).err();
                unread.extend(error.map(|error| UnreadTarget::new(&source.location, &error)));
            }
        }
        if self.sources.len() == 1 || unread.len() == self.sources.len() {
            // No target could be used instead, so the error is the target's own.
            contents = contents.require(|_| true)?;
            unread.clear();
        }
        self.options.require_read(&unread)?;
        self.options = self.options.resolve_name(&contents)?;
        self.contents = Some(contents);
        Ok(())
    }

    /// Chooses the best remaining backup, which may turn out to be missing.
    pub(in crate::recovery::restore) fn choose(
        &mut self,
    ) -> Result<Option<StoredState>, FetchError> {
        self.chosen = None;
        self.read()?;
        while let Some(contents) = &self.contents
            && let Some(timeline) = contents.choose(&self.options)?
        {
            if let Some(best) = timeline.backups().find(|backup| !backup.has_failed) {
                let is_named = self.options.abandons_others();
                self.ancestry =
                    ancestry::for_state(contents.states(), &timeline.name(), best, is_named);
                self.chosen = Some(best.clone());
                break;
            }
            let used: Vec<StoredState> = timeline.0.into_iter().cloned().collect();
            self.amend(|states| states.retain(|state| !used.contains(state)));
        }
        Ok(self.chosen.clone())
    }

    fn amend(&mut self, amend: impl FnOnce(&mut Vec<StoredState>)) {
        self.contents = self.contents.take().map(|contents| contents.amended(amend));
    }

    /// Returns `None` if the file of this backup is missing.
    fn open_backup(&self, state: &StoredState) -> Result<Option<BoxedReader>, FetchError> {
        let contents = self.contents.as_ref().expect("a state comes from the contents");
        contents.targets()[state.target].open_backup(&state.backup.name)
    }

    /// Opens the best backup that exists, and returns its stored bytes.
    pub fn open(&mut self) -> Result<Option<BoxedReader>, FetchError> {
        while let Some(best) = self.choose()? {
            if let Some(opened) = self.open_backup(&best)? {
                return Ok(Some(opened));
            }
            if best.backup.name != self.sources[best.target].backend.name() {
                log::warn!("{} is listed in the catalogue but missing", best.backup.name);
            }
            self.mark_failed();
        }
        Ok(None)
    }

    /// The expected SHA-256 of the stream that was opened last, if known.
    pub(crate) fn sha256(&self) -> Option<String> {
        self.chosen.as_ref()?.backup.file.stored_sha256.clone()
    }

    /// The recorded checksum of the chosen backup. A sidecar (the client's metadata file) is only
    /// used for a file that no leader has catalogued or labelled, because otherwise it may be left
    /// over from an earlier file of that name.
    fn checksum(&self) -> std::io::Result<Option<RecordedChecksum>> {
        let Some(StoredState { target, backup, .. }) = &self.chosen else { return Ok(None) };
        if backup.file.stored_sha256.is_none() && backup.sequence == 0 && backup.tag.is_empty() {
            return RecordedChecksum::in_sidecar(&*self.sources[*target].backend, &backup.name);
        }
        Ok(self.sha256().map(RecordedChecksum::from_catalogue))
    }

    /// Marks the chosen backup as failed. Returns whether anything remains to be tried.
    fn mark_failed(&mut self) -> bool {
        if let Some(chosen) = self.chosen.clone() {
            self.amend(|states| {
                for state in states.iter_mut().filter(|state| state.target == chosen.target) {
                    state.has_failed |= state.backup == chosen.backup;
                }
            });
        }
        let mut states = self.contents.iter().flat_map(TargetContents::states);
        states.any(|state| !state.is_log && !state.has_failed)
    }

    /// Fetches the newest intact backup into `path`, in bounded memory. On failure `path` is not
    /// created.
    pub(crate) fn fetch(mut self, path: &Path) -> Result<FetchedBackup, FetchError> {
        let (locations, staged, mut first_error) =
            (self.describe(), durable::temporary_path(path), None);
        self.read()?;
        loop {
            let error = match self
                .open()
                .and_then(|opened| opened.map(|stream| self.check(stream, &staged)).transpose())
            {
                Ok(None) => break,
                Ok(Some(fetched)) => {
                    log::info!("the backup at {} passed its checks", fetched.location);
                    self.warn_of_omissions();
                    durable::rename(&staged, path)?;
                    return Ok(fetched);
                }
                Err(error) => error,
            };
            // Do not fall back to an older backup, which would hide that only the key of the newest
            // one is missing.
            if error.needs_user() {
                return Err(error);
            }
            let fault = if let FetchError::Unusable { unusable, .. } = &error {
                Some(unusable.cause)
            } else {
                None
            };
            let source = self.chosen.as_ref().map(|chosen| &self.sources[chosen.target]);
            let is_bucket =
                source.is_some_and(|source| source.backend.kind() == BackendKind::Bucket);
            // The newest backup may well be intact, and only its target has stopped responding.
            if fault.is_none() || fault == Some(UnusableCause::Reading) && is_bucket {
                if let Some(source) = source
                    && self.sources.len() > 1
                {
                    self.options.require_read(&[UnreadTarget::new(&source.location, &error)])?;
                }
                return Err(first_error.unwrap_or(error));
            }
            let has_more = self.mark_failed();
            if fault == Some(UnusableCause::LocalDisk) || self.stop.is_set() || !has_more {
                return Err(first_error.unwrap_or(error));
            }
            log::error!("{error}; an older one is tried");
            first_error.get_or_insert(error);
        }
        Err(first_error.unwrap_or_else(|| self.not_found_error(locations)))
    }

    /// The error for a search that has found no backup.
    fn not_found_error(&self, locations: String) -> FetchError {
        let answers = self.sources.iter().try_for_each(check_access);
        match (answers, &self.options.timeline) {
            (Err(refusal), _) => refusal.into(),
            (Ok(()), Some(name)) => FetchError::NoTimeline(name.clone()),
            (Ok(()), None) => FetchError::NoBackup(locations),
        }
    }

    /// Fetches the best backup into `path`, without falling back to an older one.
    pub(crate) fn newest(
        &mut self,
        path: &Path,
    ) -> Result<(BackupRecord, FetchedBackup), FetchError> {
        let best = self.choose()?.ok_or_else(|| self.not_found_error(self.describe()))?;
        let opened = self.open_backup(&best)?;
        let opened = opened.ok_or_else(|| self.not_found_error(self.describe()))?;
        Ok((best.backup, self.check(opened, path)?))
    }

    /// Fetches the backup `state` into `path`, and no other one.
    pub(in crate::recovery::restore) fn fetch_exactly(
        state: StoredState,
        contents: TargetContents,
        path: &Path,
        space: &SpaceSource,
        stop: &Stop,
    ) -> Result<FetchedBackup, FetchError> {
        let opened = contents.targets()[state.target].open_backup(&state.backup.name)?;
        let sources = contents.targets().iter().map(|target| target.source.clone()).collect();
        let mut only = Self::new(sources, TimelineOptions::default(), stop);
        (only.chosen, only.contents, only.space) = (Some(state), Some(contents), space.clone());
        let missing = || ArchiveError::Damaged(format!("{} is missing", only.describe()));
        only.check(opened.ok_or_else(missing)?, path)
    }

    /// Unpacks the chosen backup into `path` and checks it.
    fn check(&self, stream: BoxedReader, path: &Path) -> Result<FetchedBackup, FetchError> {
        let target = self.chosen.as_ref().map_or(0, |chosen| chosen.target);
        let identities = self.sources[target].location.identities()?;
        let checksum = self.checksum()?;
        let protected =
            self.protected_start().map(|start| RestoredFile::in_backup(start, &identities));
        let in_sidecar = checksum.as_ref().and_then(|recorded| recorded.settings);
        let (stream, head) = keep_head(stream);
        let check = (self.purpose, protected.as_ref());
        let bytes =
            download_checked((stream, checksum), path, &identities, check, &self.space, &self.stop)
                .map_err(|unusable| FetchError::Unusable { place: self.describe(), unusable })?;
        let settings = in_sidecar.or_else(|| self.own_settings(&os::lock(&head), &identities));
        let settings = settings.unwrap_or_default().with_source(protected.as_ref());
        let taken_at =
            self.chosen.as_ref().map(|chosen| chosen.backup.taken_at).filter(|time| *time > 0);
        let (location, ancestry) = (self.describe(), self.ancestry.clone());
        Ok(FetchedBackup { bytes, location, ancestry, taken_at, settings, protected })
    }

    /// The settings that the chosen backup records. A URL that names one scheduled backup finds no
    /// catalogue, so they then come from the `head` of the stored file.
    fn own_settings(&self, head: &[u8], identities: &Identities) -> Option<SourceSettings> {
        let StoredState { target, backup, .. } = self.chosen.as_ref()?;
        if !backup.tag.is_empty() {
            return Some(backup.standing.settings);
        }
        let start = streams::read_prefix(identities.open(head).ok()?, ScheduledFile::START_BYTES);
        let dir = self.sources[*target].location.address.directory();
        let file = dir.map(|dir| dir.join(&backup.name));
        let found = ScheduledFile::recognise(file.as_deref(), file.as_deref(), &start.ok()?)?;
        Some(found.settings(identities).1)
    }

    /// The metadata of the chosen backup, if it or another backup of its source shows that this
    /// source is a protected file.
    fn protected_start(&self) -> Option<&Start> {
        let chosen = &self.chosen.as_ref()?.backup;
        let all = self.contents.iter().flat_map(TargetContents::states);
        let mut own =
            all.map(|state| &state.backup).filter(|other| other.cluster() == chosen.cluster());
        let is_protected = chosen.is_protected_file() || own.any(BackupRecord::is_protected_file);
        chosen.log.as_ref().filter(|_| is_protected).map(|log| &log.start)
    }

    /// Warns about writes that the restored backup may not have, and about guesses made in choosing
    /// it.
    fn warn_of_omissions(&self) {
        let Some((contents, StoredState { backup, .. })) =
            self.contents.as_ref().zip(self.chosen.as_ref())
        else {
            return;
        };
        if self.options.accepts_any {
            return;
        }
        // An index of `u64::MAX` marks the file with the plain configured name; see `listing`.
        if backup.tag.is_empty()
            && backup.sequence == 0
            && backup.index != u64::MAX
            && backup.taken_at > 0
        {
            log::warn!(
                "no catalogue lists {}, so it counts as the newest backup by its name",
                backup.name
            );
        }
        let all = TimelineStates::all(contents.states());
        let chosen =
            all.iter().find(|timeline| timeline.0.iter().any(|state| state.backup == *backup));
        if chosen.is_some_and(|chosen| {
            all.iter().any(|old| migrate::restores::may_be_restored_from(chosen, old))
        }) {
            log::warn!(
                "the backups are of several clusters, and an older release has not recorded whether \
                 the last one was restored. quorlite backups lists the others"
            );
        }
        let is_unknown = |state: &StoredState| {
            state.data_version.cluster.is_empty() && state.backup.taken_at > 0
        };
        if backup.lineage.is_kept_from_start
            && backup.lineage.ancestors.is_empty()
            && contents.states().iter().any(is_unknown)
        {
            log::warn!(
                "this cluster began empty, and older files at the target do not say whose backups \
                 they are. quorlite backups lists them"
            );
        }
        if let Some(timeline) = backup.log.as_ref().map(|log| &log.timeline) {
            // Suggest `--timeline`, because a cluster that has data only accepts another cluster's
            // state if it is named.
            log::warn!(
                "the archive may have later writes than the backup that is restored. To get them, \
                 give the client --at latest --timeline={timeline} before anything is written"
            );
        }
    }
}
