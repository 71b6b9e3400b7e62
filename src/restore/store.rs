//! Reads and writes the files of an archive at a target.
//!
//! A late upload or a slow mirror can leave an old index, so a reader also looks for the log files
//! that the index lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::catalogue::Catalogue;
use super::index::{ArchiveIndex, LogRun, MERGED, PIECES_MAX, Proof, is_name};
use super::log_file::{self, BYTES_MAX, EnvelopeContent, FileDefect, LogFileSummary};
use crate::backends::{
    self, BackendConfig, BackendError, BackendKind, BackendPurpose, BoxedReader, CATALOGUE,
    FileRole, LOG, PutRequest, StorageBackend, versions,
};
use crate::encrypt::{DecryptionError, EncryptionKeys};
use crate::fields::ConfigError;
use crate::storage::Entry;
use crate::util::stop::Stop;
use crate::util::streams;

/// The file that lists the timelines. It is plain text, so that an operator can repair it.
pub(crate) const TIMELINES: &str = "timelines";

/// A run ends where this many files in a row are missing. So a lost file is not taken for the end.
const MISSING_MAX: u32 = 3;

/// An index is read this often at most while its leader merges the pieces that are being counted.
const INDEX_ATTEMPTS: u32 = 20;

/// Why an archive cannot give what was asked for. Each variant holds a sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArchiveError {
    /// A file is encrypted, and no identity opens it.
    #[error("{0}")]
    Locked(String),
    /// The configuration or the moment is wrong.
    #[error("{0}")]
    Usage(String),
    /// The target does not answer. The archive may be intact.
    #[error("{0}")]
    Target(String),
    /// A part of the archive is missing or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The local disk is full or has failed.
    #[error("{0}")]
    Local(String),
}

/// Why the archive lacks something, although the target answers. Other files may make up for it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArchiveDamage {
    #[error("{0} {1}")]
    File(String, FileDefect),
    #[error("the copy {0} is missing")]
    MissingBackup(String),
    #[error("the copy {name}: {why}")]
    BadBackup { name: String, why: String },
    #[error("\"keep\" has removed the log of that time")]
    Expired,
    #[error("entries {first} to {last} were never archived")]
    Gap { first: u64, last: u64 },
    #[error("entry {0} is missing")]
    MissingEntry(u64),
    #[error("it loads a database of which there is no copy yet")]
    Load,
}

pub(crate) type OrDamage<T> = Result<T, ArchiveDamage>;

/// The outer error ends the work. The inner one concerns only what was looked for.
pub(crate) type ArchiveLookup<T> = Result<OrDamage<T>, ArchiveError>;

/// The archive's folder at a target.
#[derive(Clone)]
pub(crate) struct ArchiveStore {
    place: Arc<dyn StorageBackend>,
    pub(crate) keys: EncryptionKeys,
    pub(crate) is_append_only: bool,
    /// Whether files are really removed. Otherwise a removal is only counted.
    pub(crate) removes: bool,
    removals: Arc<AtomicUsize>,
}

impl ArchiveStore {
    pub(crate) fn new(
        address: &BackendConfig,
        keys: EncryptionKeys,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let place: Arc<dyn StorageBackend> = address.open(BackendPurpose::Archive, stop)?.into();
        let (is_append_only, removes) = (address.is_append_only, place.can_remove());
        Ok(Self { place, keys, is_append_only, removes, removals: Arc::default() })
    }

    /// How often [`Self::remove`] has succeeded.
    pub(crate) fn removals(&self) -> usize {
        self.removals.load(Ordering::Relaxed)
    }

    pub(crate) fn describe(&self) -> String {
        self.place.describe()
    }

    /// Whether the target is or was append-only, so that files may expire by its own rules.
    pub(crate) fn has_versions(&self) -> bool {
        versions::has_versions(&*self.place)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}{LOG}/{name}", self.place.name())
    }

    pub(crate) fn body_path(&self, timeline: &str, entry: u64) -> String {
        self.path(&format!("{timeline}.{entry}"))
    }

    pub(crate) fn open(&self, path: &str) -> Result<Option<BoxedReader>, ArchiveError> {
        Ok(backends::optional(self.place.get(path))?)
    }

    pub(crate) fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        Ok(self.open(path)?.is_some())
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let path = self.path(name);
        let read = self.open(&path)?.map(|file| streams::start(file, BYTES_MAX)).transpose();
        read.map_err(|error| ArchiveError::Target(format!("cannot read {path}: {error}")))
    }

    fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(EnvelopeContent<'_>) -> Option<T>,
    ) -> ArchiveLookup<T> {
        let bytes = self.read(name)?;
        let content =
            bytes.as_deref().map_or(Err(FileDefect::Missing), |it| log_file::unseal(name, it));
        let parsed = content.and_then(|content| parse(content).ok_or(FileDefect::Content));
        Ok(parsed.map_err(|defect| ArchiveDamage::File(self.path(name), defect)))
    }

    /// Lists the timelines, the oldest first.
    pub(crate) fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let bytes = self.read(TIMELINES)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter(|line| is_name(line)).map(str::to_owned).collect())
    }

    /// Reads an index as it is stored.
    pub(crate) fn stored_index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        self.parse(&index_name(timeline), |content| match content {
            EnvelopeContent::Clear(bytes) => ArchiveIndex::parse(timeline, bytes),
            EnvelopeContent::Encrypted(..) => None,
        })
    }

    /// Reads an index, and adds the files that were written after it.
    pub(crate) fn index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        self.index_among(timeline, &self.listing()?)
    }

    pub(super) fn index_among(
        &self,
        timeline: &str,
        files: &ArchiveListing,
    ) -> ArchiveLookup<ArchiveIndex> {
        let mut index = self.probed_index(timeline)?;
        index.iter_mut().try_for_each(|index| files.extend(index, self))?;
        Ok(index)
    }

    /// Lists the archive's files, if the target allows that.
    pub(crate) fn listing(&self) -> Result<ArchiveListing, ArchiveError> {
        let mut listing = ArchiveListing::default();
        for folder in [self.path(""), versions::folder(&*self.place)] {
            let files = match self.place.list(&folder) {
                Err(error @ BackendError::Temporary(_)) => return Err(error.into()),
                files => files.ok().flatten().unwrap_or_default(),
            };
            let names = files.iter().filter_map(|it| it.name.strip_prefix(&folder));
            names.for_each(|name| listing.add(name));
        }
        Ok(listing)
    }

    /// Whether the target shows for sure that the archive has no index. A bare mount point has no
    /// folder of an archive, and a command without `list` may hide its errors.
    pub(crate) fn is_emptied(&self) -> Result<bool, ArchiveError> {
        let folder = self.path("");
        let is_mounted = || self.place.stat(folder.trim_end_matches('/')).is_ok();
        Ok(matches!(self.place.list(&folder), Ok(Some(_)))
            && (self.place.kind() != BackendKind::Folder || is_mounted())
            && self.listing()?.timelines.is_empty())
    }

    /// The catalogue, if it is at the target and can be read.
    pub(super) fn catalogue(&self) -> Option<Catalogue> {
        Catalogue::parse(&self.place.read(&format!("{}{CATALOGUE}", self.place.name())).ok()?).ok()
    }

    /// Finds the newest pieces by trying their names. That works at every target.
    fn probed_index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        let mut index = self.stored_index(timeline)?;
        for _ in 0..INDEX_ATTEMPTS {
            let Some(run) = index.as_mut().ok().and_then(|index| index.runs.last_mut()) else {
                return Ok(index);
            };
            let mut number = run.files.end;
            while number < run.files.end.saturating_add(MISSING_MAX) {
                if self.has(&self.path(&run.file(number)))? {
                    run.files.end = number + 1;
                }
                number += 1;
            }
            // Pieces that were merged meanwhile would look like the end of the log.
            let now = self.stored_index(timeline)?;
            let mut runs = now.iter().flat_map(|now| &now.runs);
            if runs.any(|now| now.name == run.name && now.files.start == run.files.start) {
                return Ok(index);
            }
            index = now;
        }
        Err(ArchiveError::Target(
            "the archive changes faster than it is read. Try again".to_owned(),
        ))
    }

    /// Whether the target has exactly this index.
    pub(crate) fn has_index(&self, index: &ArchiveIndex) -> Result<bool, ArchiveError> {
        Ok(self.stored_index(&index.timeline)?.as_ref() == Ok(index))
    }

    /// Reads the log file at this position. It has at least one entry. For a piece that has been
    /// merged since the index was read, it returns the entries around it too.
    pub(crate) fn entries(
        &self,
        index: &ArchiveIndex,
        position: usize,
    ) -> ArchiveLookup<Vec<Entry>> {
        let (run, number) = index.find(position).expect("callers count the files");
        let found = self.entries_in(&run.file(number))?;
        if let Err(ArchiveDamage::File(_, FileDefect::Missing)) = found
            && let Ok(merged) = self.entries_in(&run.merged_file(number))?
        {
            return Ok(Ok(merged));
        }
        Ok(found)
    }

    fn entries_in(&self, name: &str) -> ArchiveLookup<Vec<Entry>> {
        let mut locked = None;
        let entries = self.parse(name, |content| match content {
            EnvelopeContent::Clear(packed) => log_file::entries(packed),
            EnvelopeContent::Encrypted(_, bytes) => {
                let packed = self.keys.identities.open(bytes).map_err(|why| locked = Some(why));
                log_file::entries(packed.ok()?)
            }
        })?;
        match locked {
            Some(why @ (DecryptionError::NoIdentity | DecryptionError::WrongIdentity)) => {
                Err(ArchiveError::Locked(format!("{} {why}", self.path(name))))
            }
            _ => Ok(entries),
        }
    }

    /// Describes the log file at this position. That needs no key.
    pub(crate) fn summary(
        &self,
        index: &ArchiveIndex,
        position: usize,
    ) -> ArchiveLookup<LogFileSummary> {
        let name = index.file(position).expect("callers count the files");
        self.parse(&name, |content| match content {
            EnvelopeContent::Encrypted(summary, _) => Some(summary),
            EnvelopeContent::Clear(packed) => {
                let mut summary = LogFileSummary::default();
                log_file::entries(packed)?.iter().for_each(|entry| summary.push(entry));
                Some(summary)
            }
        })
    }

    /// Stores a log file, encrypted if there are recipients.
    pub(crate) fn put_entries(
        &self,
        name: &str,
        packed: &[u8],
        summary: &LogFileSummary,
    ) -> Result<(), ArchiveError> {
        let Some(recipients) = &self.keys.recipients else {
            return self.put(name, &EnvelopeContent::Clear(packed));
        };
        let bytes = streams::start(recipients.encrypt(packed)?, u64::MAX)?;
        self.put(name, &EnvelopeContent::Encrypted(summary.clone(), &bytes))
    }

    /// Stores a detached body, encrypted if there are recipients.
    pub(crate) fn put_body(&self, path: &str, mut packed: impl Read) -> Result<(), ArchiveError> {
        match &self.keys.recipients {
            Some(recipients) => self.upload(path, &mut recipients.encrypt(packed)?),
            None => self.upload(path, &mut packed),
        }
    }

    fn put(&self, name: &str, content: &EnvelopeContent<'_>) -> Result<(), ArchiveError> {
        self.upload(&self.path(name), &mut log_file::seal(name, content).as_slice())
    }

    /// `has_new_backup` also renews the list of timelines at an append-only target, or a rule that
    /// removes old files would remove it.
    pub(crate) fn put_index(
        &self,
        index: &ArchiveIndex,
        has_new_backup: bool,
    ) -> Result<(), ArchiveError> {
        let text = index.to_json().to_string();
        self.put(&index_name(&index.timeline), &EnvelopeContent::Clear(text.as_bytes()))?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(index.timeline.clone());
        } else if !(has_new_backup && self.is_append_only) {
            return Ok(());
        }
        self.upload(&self.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())
    }

    fn upload(&self, path: &str, source: &mut dyn Read) -> Result<(), ArchiveError> {
        let put =
            PutRequest { name: path, content: FileRole::Log, source, may_replace: &mut || Ok(()) };
        Ok(self.place.put(put)?)
    }

    /// Does nothing at a target where others do the removing.
    pub(crate) fn remove(&self, path: &str) -> Result<(), ArchiveError> {
        if self.removes {
            self.place.remove(path)?;
        }
        self.removals.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn index_name(timeline: &str) -> String {
    format!("{timeline}.index")
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        Self::Local(error.to_string())
    }
}

impl ArchiveError {
    pub(crate) fn is_locked(&self) -> bool {
        matches!(self, Self::Locked(_))
    }
}

impl From<BackendError> for ArchiveError {
    fn from(error: BackendError) -> Self {
        Self::Target(error.to_string())
    }
}

impl ArchiveDamage {
    /// Whether a proof has failed because this backup is damaged. An index stores only the
    /// sentence.
    pub(crate) fn has_failed_proof(index: &ArchiveIndex, backup: &str) -> bool {
        let start = Self::BadBackup { name: backup.to_owned(), why: String::new() }.to_string();
        let mut bases = index.bases.iter();
        bases.any(|it| matches!(&it.proof, Proof::Failed(why) if why.starts_with(&start)))
    }

    /// The error for a caller that cannot do without the missing part.
    pub(crate) fn fatal(self) -> ArchiveError {
        ArchiveError::Damaged(self.to_string())
    }
}

/// The files in the folder of an archive. It is empty if the target cannot be listed.
#[derive(Default)]
pub(crate) struct ArchiveListing {
    /// The numbers of the files of each run.
    runs: BTreeMap<String, BTreeSet<u32>>,
    /// The timelines that have an index.
    pub(super) timelines: BTreeSet<String>,
}

impl ArchiveListing {
    /// The `name` has no folder.
    fn add(&mut self, name: &str) {
        if let Some((timeline, _)) = name.split_once(".index").filter(|it| is_name(it.0)) {
            self.timelines.insert(timeline.to_owned());
        } else if is_name(name)
            && let Some((run, number)) = name.rsplit_once('-')
            && let Ok(number) = number.parse()
        {
            self.runs.entry(run.to_owned()).or_default().insert(number);
        }
    }

    /// Whether it shows that a file is missing.
    pub(super) fn lacks(&self, run: &LogRun, number: u32) -> bool {
        !self.timelines.is_empty()
            && !self.runs.get(&run.name).is_some_and(|it| it.contains(&number))
    }

    /// Adds the later files of the last run, and then the later runs of the timeline.
    pub(super) fn extend(
        &self,
        index: &mut ArchiveIndex,
        store: &ArchiveStore,
    ) -> Result<(), ArchiveError> {
        let Some(last) = index.runs.last().map(|run| run.name.clone()) else { return Ok(()) };
        self.extend_run(index, store)?;
        let first = |run: &str| run.split('-').next().and_then(|it| it.parse::<u64>().ok());
        let names = self.runs.keys().map(|name| name.strip_suffix(MERGED).unwrap_or(name));
        for name in names.filter(|name| first(name) >= first(&last)).collect::<BTreeSet<_>>() {
            let is_known =
                |run: &LogRun| run.name.strip_suffix(MERGED).unwrap_or(&run.name) == name;
            // Up to 0.3.0, the name of a run did not tell its timeline.
            let may_be_own = !index.has_named(&last) && self.timelines.len() == 1;
            if index.runs.iter().any(is_known) || !(index.has_named(name) || may_be_own) {
                continue;
            }
            let (end, mut longer) = (last_entry(index, store)?, index.clone());
            longer.runs.push(LogRun { name: name.to_owned(), files: 0..0 });
            self.extend_run(&mut longer, store)?;
            // The late files of a deposed leader add nothing.
            let fits = index.has_named(name) || first(name) <= Some(end + 1);
            if fits && last_entry(&longer, store)? > end {
                *index = longer;
            }
        }
        Ok(())
    }

    fn extend_run(
        &self,
        index: &mut ArchiveIndex,
        store: &ArchiveStore,
    ) -> Result<(), ArchiveError> {
        let last = |name: &str| self.runs.get(name).and_then(BTreeSet::last).copied();
        let run = index.runs.last().expect("the caller has seen it");
        let (piece, merged) = (last(&run.name), last(&format!("{}{MERGED}", run.name)));
        let group =
            |index: &ArchiveIndex| index.runs.last().map(|run| run.files.start / PIECES_MAX);
        // A stray number must not make a run of millions of files.
        let reach = group(index).unwrap_or(0).saturating_add(u16::MAX.into());
        let newest = piece.map(|piece| piece / PIECES_MAX).max(merged).filter(|it| *it < reach);
        while group(index) < newest {
            index.merge_pieces();
        }
        if newest.is_some()
            && let Some(piece) = piece
            && let Some(run) = index.runs.last_mut()
        {
            run.files.end = run.files.end.max(piece.saturating_add(1));
        }
        if merged == group(index) {
            // After a merge that failed, the pieces go further than their merged file.
            let mut whole = index.clone();
            whole.merge_pieces();
            if last_entry(&whole, store)? >= last_entry(index, store)? {
                *index = whole;
            }
        }
        Ok(())
    }
}

/// The last entry in the last file that can be read.
fn last_entry(index: &ArchiveIndex, store: &ArchiveStore) -> Result<u64, ArchiveError> {
    for position in (0..index.file_count()).rev() {
        if let Ok(file) = store.summary(index, position)? {
            return Ok(file.last);
        }
    }
    Ok(index.expired)
}
