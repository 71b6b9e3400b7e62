//! Reads and writes the files of an archive at a target.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::catalogue::Catalogue;
use super::downloads::Downloads;
use super::file_mark::{FileMark, MarkingReader};
use super::index::{ArchiveIndex, PIECES_MAX, Proof, is_name};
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
    #[error("the backup {0} is missing")]
    MissingBackup(String),
    #[error("the backup {name}: {why}")]
    BadBackup { name: String, why: String },
    #[error("\"keep\" has removed the log of that time")]
    Expired,
    #[error("entries {first} to {last} were never archived")]
    Gap { first: u64, last: u64 },
    #[error("entry {0} is missing")]
    MissingEntry(u64),
    #[error("it loads a database of which there is no backup yet")]
    Load,
}

pub(crate) type OrDamage<T> = Result<T, ArchiveDamage>;

/// The outer error ends the work. The inner one concerns only what was looked for.
pub(crate) type ArchiveLookup<T> = Result<OrDamage<T>, ArchiveError>;

/// The archive's folder at a target.
#[derive(Clone)]
pub(crate) struct ArchiveStore {
    pub(super) place: Arc<dyn StorageBackend>,
    pub(super) downloads: Downloads,
    /// The timelines that are not opened; see `closed`.
    pub(super) skipped: BTreeSet<String>,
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
        let (downloads, skipped, removals) = Default::default();
        Ok(Self { place, downloads, skipped, keys, is_append_only, removes, removals })
    }

    /// How often [`Self::remove`] has succeeded.
    pub(crate) fn removals(&self) -> usize {
        self.removals.load(Ordering::Relaxed)
    }

    /// Whether each request may be billed, and files can be inspected without a download.
    pub(crate) fn is_bucket(&self) -> bool {
        self.place.kind() == BackendKind::Bucket
    }

    pub(crate) fn backend(&self) -> &dyn StorageBackend {
        &*self.place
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
        Ok(backends::optional(self.downloads.get(&*self.place, path))?)
    }

    pub(crate) fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        if self.is_bucket() {
            match self.place.stat(path) {
                // The answer to a HEAD request has no body that could tell the reason.
                Err(BackendError::Denied(_) | BackendError::Permanent(_)) => {}
                found => return Ok(backends::optional(found)?.is_some()),
            }
        }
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

    /// The catalogue, if it is at the target and can be read.
    pub(super) fn catalogue(&self) -> Option<Catalogue> {
        let name = format!("{}{CATALOGUE}", self.place.name());
        Catalogue::parse_summed(&self.downloads.read(&*self.place, &name).ok()?).ok()
    }

    /// Finds the newest pieces by trying their names. That works at every target.
    pub(super) fn probed_index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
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
                // An append-only target keeps merged pieces. A listing finds their end sooner.
                if number == run.files.start.saturating_add(PIECES_MAX + MISSING_MAX + 1)
                    && self.has_versions()
                {
                    break;
                }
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
        if self.is_bucket() {
            match self.place.stat(&self.path(&index_name(&index.timeline))) {
                Ok(file) if file.confirms(&seal_index(index)) => return Ok(true),
                Err(error @ BackendError::Temporary(_)) => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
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

    pub(super) fn entries_in(&self, name: &str) -> ArchiveLookup<Vec<Entry>> {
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
        self.summary_of(&index.file(position).expect("callers count the files"))
    }

    pub(crate) fn summary_of(&self, name: &str) -> ArchiveLookup<LogFileSummary> {
        self.parse(name, |content| match content {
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
    ) -> Result<FileMark, ArchiveError> {
        let Some(recipients) = &self.keys.recipients else {
            return self.put(name, &EnvelopeContent::Clear(packed));
        };
        let bytes = streams::start(recipients.encrypt(packed)?, u64::MAX)?;
        self.put(name, &EnvelopeContent::Encrypted(summary.clone(), &bytes))
    }

    /// Stores a detached body, encrypted if there are recipients.
    pub(crate) fn put_body(
        &self,
        path: &str,
        mut packed: impl Read,
    ) -> Result<FileMark, ArchiveError> {
        let mut mark = FileMark::default();
        let mut upload =
            |body: &mut dyn Read| self.upload(path, &mut MarkingReader(body, &mut mark));
        match &self.keys.recipients {
            Some(recipients) => upload(&mut recipients.encrypt(packed)?)?,
            None => upload(&mut packed)?,
        }
        // The ETag of an upload in parts is not the MD5 of the file.
        let version = self.place.version(path).ok().flatten().unwrap_or_default();
        Ok(FileMark { tag: version.trim_matches('"').to_owned(), ..mark })
    }

    fn put(&self, name: &str, content: &EnvelopeContent<'_>) -> Result<FileMark, ArchiveError> {
        let bytes = log_file::seal(name, content);
        self.upload(&self.path(name), &mut bytes.as_slice())?;
        Ok(FileMark::of(&bytes))
    }

    /// `has_new_backup` also renews the list of timelines at an append-only target, or a rule that
    /// removes old files would remove it.
    pub(crate) fn put_index(
        &self,
        index: &ArchiveIndex,
        has_new_backup: bool,
    ) -> Result<(), ArchiveError> {
        self.upload(&self.path(&index_name(&index.timeline)), &mut seal_index(index).as_slice())?;
        // Checked every time, because another cluster may have replaced the list.
        let mut timelines = self.timelines()?;
        if !timelines.contains(&index.timeline) {
            timelines.push(index.timeline.clone());
        } else if !(has_new_backup && self.is_append_only) {
            return Ok(());
        }
        self.upload(&self.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())
    }

    /// Takes a timeline off the list. Readers that can list the files still find its index.
    pub(crate) fn unlist(&self, timeline: &str) -> Result<(), ArchiveError> {
        let mut timelines = self.timelines()?;
        timelines.retain(|other| other != timeline);
        self.upload(&self.path(TIMELINES), &mut (timelines.join("\n") + "\n").as_bytes())?;
        Ok(())
    }

    /// Removes a list of the archive with all its versions.
    pub(crate) fn remove_list(&self, name: &str) -> Result<(), ArchiveError> {
        let mut paths = vec![self.path(name)];
        if self.has_versions() {
            let prefix = format!("{}{name}.", versions::folder(&*self.place));
            paths.extend(self.place.list(&prefix)?.into_iter().flatten().map(|file| file.name));
        }
        self.remove_all(&paths)
    }

    fn upload(&self, path: &str, source: &mut dyn Read) -> Result<(), ArchiveError> {
        let put =
            PutRequest { name: path, content: FileRole::Log, source, may_replace: &mut || Ok(()) };
        Ok(self.place.put(put)?)
    }

    /// Does nothing at a target where others do the removing.
    pub(crate) fn remove(&self, path: &str) -> Result<(), ArchiveError> {
        self.remove_all(&[path.to_owned()])
    }

    /// Like [`Self::remove`], in batches where the target has them.
    pub(crate) fn remove_all(&self, paths: &[String]) -> Result<(), ArchiveError> {
        if self.removes {
            self.place.remove_all(paths)?;
        }
        self.removals.fetch_add(paths.len(), Ordering::Relaxed);
        Ok(())
    }
}

fn seal_index(index: &ArchiveIndex) -> Vec<u8> {
    let text = index.to_json().to_string();
    log_file::seal(&index_name(&index.timeline), &EnvelopeContent::Clear(text.as_bytes()))
}

pub(crate) fn index_name(timeline: &str) -> String {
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
