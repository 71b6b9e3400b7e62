//! Reads the files of an archive (the Raft log at a backup target). `ArchiveStore` adds file names,
//! checksums and encryption to a storage backend, and its `editor` writes. The module comment of
//! `restore` shows the layout.
//!
//! Failures are reported on two levels. An `ArchiveError` ends the operation, for example because
//! the target does not respond. An `ArchiveDamage` concerns one missing or damaged file, for which
//! other files may compensate.
//!
//! Reading does not require the target to list its files. The index of a timeline may be behind, so
//! later log files are found by trying their names.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::catalogue_file;
use super::downloads::Downloads;
use super::stored_files::names;
use crate::common::encrypt::{DecryptionError, EncryptionKeys};
use crate::common::fields::ConfigError;
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::backends::{
    self, BackendConfig, BackendError, BackendKind, BackendPurpose, BoxedReader, LOG,
    StorageBackend, versions,
};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::index::{
    ArchiveIndex, ReplayCheck, SMALL_FILES_MAX, is_name,
};
use crate::recovery::restore::format::last_sign::LastSign;
use crate::recovery::restore::format::log_file::{
    self, BYTES_MAX, EnvelopeContent, FileDefect, LogFileSummary,
};
use crate::replication::storage::Entry;

/// The target of a protected directory has no backups of its own, so it looks empty.
pub(in crate::recovery::restore) const DIRECTORY_HINT: &str = "If it is the target of a protected directory, add the \
    path of one database to the URL, or use restore --all or verify --all";

/// The file that lists the timelines. It is plain text, so that an operator can repair it.
pub(crate) const TIMELINES: &str = "timelines";

/// The file with the time of the last sign of life; see `core::sign_of_life`.
pub(in crate::recovery::restore) const ALIVE: &str = "alive";

/// A run (one leader's series of log files) ends where this many consecutive files are missing, so
/// that a single lost file is not mistaken for the end.
const MISSING_MAX: u32 = 3;

/// Maximum number of times that an index is read again because the leader merged the small files
/// that were being counted.
const INDEX_ATTEMPTS: u32 = 20;

/// The reason why a request to an archive failed. Each variant holds the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// A file is encrypted, and none of the secret keys decrypts it.
    #[error("{0}")]
    Locked(String),
    /// The configuration or the requested point in time is invalid.
    #[error("{0}")]
    Usage(String),
    /// The target does not respond. The archive may be intact.
    #[error("{0}")]
    Target(String),
    /// A part of the archive is missing or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The local disk is full or has failed.
    #[error("{0}")]
    Local(String),
}

/// The reason why a part of the archive is unavailable although the target responds. Other files
/// may compensate for it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArchiveDamage {
    #[error("{0} {1}")]
    File(String, FileDefect),
    #[error("the backup {0} is missing")]
    MissingBackup(String),
    #[error("the backup {name}: {reason}")]
    BadBackup { name: String, reason: String },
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

/// The outer error ends the operation. The inner error concerns only the file that was requested.
pub(crate) type ArchiveLookup<T> = Result<OrDamage<T>, ArchiveError>;

/// The archive's directory at a target.
#[derive(Clone)]
pub(crate) struct ArchiveStore {
    pub(in crate::recovery::restore) storage: Arc<dyn StorageBackend>,
    pub(in crate::recovery::restore) downloads: Downloads,
    /// The timelines that are not opened, because they cannot be the newest; see `closed`.
    pub(super) skipped: BTreeSet<String>,
    pub(crate) keys: EncryptionKeys,
    pub(crate) is_append_only: bool,
    /// Whether files are really removed. Otherwise a removal is only counted.
    pub(crate) removes: bool,
    pub(in crate::recovery::restore) removals: Arc<AtomicUsize>,
}

impl ArchiveStore {
    pub(crate) fn new(
        address: &BackendConfig,
        keys: EncryptionKeys,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let storage: Arc<dyn StorageBackend> = address.open(BackendPurpose::Archive, stop)?.into();
        let (is_append_only, removes) = (address.is_append_only, storage.can_remove());
        let (downloads, skipped, removals) = Default::default();
        Ok(Self { storage, downloads, skipped, keys, is_append_only, removes, removals })
    }

    /// The number of files that its editor has removed or counted.
    pub(crate) fn removals(&self) -> usize {
        self.removals.load(Ordering::Relaxed)
    }

    /// Whether each request may be billed, and files can be inspected without a download.
    pub(crate) fn is_bucket(&self) -> bool {
        self.storage.kind() == BackendKind::Bucket
    }

    pub(crate) fn backend(&self) -> &dyn StorageBackend {
        &*self.storage
    }

    pub(crate) fn describe(&self) -> String {
        self.storage.describe()
    }

    /// Whether the target is or was append-only, so that files may expire by its own rules.
    pub(crate) fn has_versions(&self) -> bool {
        versions::has_versions(&*self.storage)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}{LOG}/{name}", self.storage.name())
    }

    pub(crate) fn body_path(&self, timeline: &str, entry: u64) -> String {
        self.path(&format!("{timeline}.{entry}"))
    }

    pub(crate) fn open(&self, path: &str) -> Result<Option<BoxedReader>, ArchiveError> {
        Ok(backends::optional(self.downloads.get(&*self.storage, path))?)
    }

    pub(crate) fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        if self.is_bucket() {
            match self.storage.stat(path) {
                // The response to a HEAD request has no body with the reason, so try a GET.
                Err(BackendError::Denied(_) | BackendError::Permanent(_)) => {}
                result => return Ok(backends::optional(result)?.is_some()),
            }
        }
        Ok(self.open(path)?.is_some())
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let path = self.path(name);
        let read = self.open(&path)?.map(|file| streams::read_prefix(file, BYTES_MAX)).transpose();
        read.map_err(|error| ArchiveError::Target(format!("cannot read {path}: {error}")))
    }

    fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(EnvelopeContent<'_>) -> Option<T>,
    ) -> ArchiveLookup<T> {
        let bytes = self.read(name)?;
        let content = bytes
            .as_deref()
            .map_or(Err(FileDefect::Missing), |sealed| log_file::unseal(name, sealed));
        let parsed = content.and_then(|content| parse(content).ok_or(FileDefect::Content));
        Ok(parsed.map_err(|defect| ArchiveDamage::File(self.path(name), defect)))
    }

    /// Lists the timelines, the oldest first.
    pub(crate) fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let bytes = self.read(TIMELINES)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter(|line| is_name(line)).map(str::to_owned).collect())
    }

    /// Whether the list of timelines exists, even if it is empty.
    pub(crate) fn has_timeline_list(&self) -> Result<bool, ArchiveError> {
        Ok(self.open(&self.path(TIMELINES))?.is_some())
    }

    /// The ETag or the like of a file, without quotes, if the target reports one.
    pub(crate) fn tag(&self, path: &str) -> Option<String> {
        Some(self.storage.version(path).ok()??.trim_matches('"').to_owned())
    }

    pub(crate) fn sign_of_life(&self) -> Result<Option<LastSign>, ArchiveError> {
        Ok(LastSign::parse(&String::from_utf8_lossy(&self.read(ALIVE)?.unwrap_or_default())))
    }

    /// Reads an index as it is stored.
    pub(crate) fn stored_index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        let name = index_name(timeline);
        let path = self.path(&name);
        let bytes = self.open(&path)?.map(|file| CompactBytes::read(file, BYTES_MAX)).transpose();
        let bytes =
            bytes.map_err(|error| ArchiveError::Target(format!("cannot read {path}: {error}")))?;
        let content = bytes
            .ok_or(FileDefect::Missing)
            .and_then(|bytes| log_file::unseal_compact(&name, &bytes));
        let index =
            content.and_then(|json| ArchiveIndex::read(timeline, json).ok_or(FileDefect::Content));
        Ok(index.map_err(|defect| ArchiveDamage::File(path, defect)))
    }

    /// Makes this store fold a long catalogue, as a node must; see `catalogue::folding`.
    pub(crate) fn folding(mut self) -> Self {
        self.downloads.folds = true;
        self
    }

    /// The catalogue, if it is at the target and can be read.
    pub(crate) fn catalogue(&self) -> Option<Catalogue> {
        let name = catalogue_file::name(&*self.storage);
        let bytes = self.downloads.read_compact(&*self.storage, &name).ok()?;
        Catalogue::read_summed(&bytes, self.downloads.folds).ok()
    }

    /// Reads an index, and finds the newest small log files by trying their names. This works at
    /// every target. If one listing is cheaper, the names are looked up in that.
    pub(super) fn probed_index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        let mut index = self.stored_index(timeline)?;
        for _ in 0..INDEX_ATTEMPTS {
            let Some(run) = index.as_mut().ok().and_then(|index| index.runs.last_mut()) else {
                return Ok(index);
            };
            let listing = self.storage.lists_at_once().then(|| self.storage.list(&self.path("")));
            let listed = listing.map(names).transpose()?.flatten();
            // A listing omits symbolic links, so it cannot prove that the next file is missing.
            let has = |path: &str, is_next: bool| match &listed {
                Some(all) if all.contains(path) || !is_next => Ok(all.contains(path)),
                Some(_) | None => self.has(path),
            };
            let mut number = run.files.end;
            while number < run.files.end.saturating_add(MISSING_MAX) {
                if has(&self.path(&run.file(number)), number == run.files.end)? {
                    run.files.end = number + 1;
                }
                number += 1;
                // An append-only target keeps the small files after a merge. A listing finds their
                // end faster.
                if number == run.files.start.saturating_add(SMALL_FILES_MAX + MISSING_MAX + 1)
                    && self.has_versions()
                {
                    break;
                }
            }
            // Read the index again, because small files that were merged meanwhile would look like
            // the end of the log.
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
        if self.is_bucket() && self.storage.reports_versions() {
            match self.storage.stat(&self.path(&index_name(&index.timeline))) {
                Ok(file) if file.confirms(&seal_index(index)) => return Ok(true),
                Err(error @ BackendError::Temporary(_)) => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(self.stored_index(&index.timeline)?.as_ref() == Ok(index))
    }

    /// Reads the log file at this position, which has at least one entry. For a small file that has
    /// been merged since the index was read, returns all entries of the merged file.
    pub(crate) fn entries(
        &self,
        index: &ArchiveIndex,
        position: usize,
    ) -> ArchiveLookup<Vec<Entry>> {
        let (run, number) = index.find(position).expect("callers count the files");
        let result = self.entries_in(&run.file(number))?;
        if let Err(ArchiveDamage::File(_, FileDefect::Missing)) = result
            && let Ok(merged) = self.entries_in(&run.merged_file(number))?
        {
            return Ok(Ok(merged));
        }
        Ok(result)
    }

    pub(super) fn entries_in(&self, name: &str) -> ArchiveLookup<Vec<Entry>> {
        let mut locked = None;
        let entries = self.parse(name, |content| match content {
            EnvelopeContent::Unencrypted(packed) => self.downloads.entries(packed, packed),
            EnvelopeContent::Encrypted(_, bytes) => {
                let packed = self.keys.identities.open(bytes).map_err(|error| locked = Some(error));
                self.downloads.entries(bytes, packed.ok()?)
            }
        })?;
        match locked {
            Some(error @ (DecryptionError::NoIdentity | DecryptionError::WrongIdentity)) => {
                Err(ArchiveError::Locked(format!("{} {error}", self.path(name))))
            }
            _ => Ok(entries),
        }
    }

    /// Returns the summary of the log file at this position. This needs no decryption key.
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
            EnvelopeContent::Unencrypted(packed) => {
                let mut summary = LogFileSummary::default();
                self.downloads
                    .entries(packed, packed)?
                    .iter()
                    .for_each(|entry| summary.push(entry));
                Some(summary)
            }
        })
    }
}

pub(in crate::recovery::restore) fn seal_index(index: &ArchiveIndex) -> CompactBytes {
    log_file::seal_compact(&index_name(&index.timeline), |bytes| index.write(bytes))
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
    /// Whether a verification has failed because this backup is damaged. The message is matched,
    /// because the index stores nothing else.
    pub(crate) fn has_failed_verification(index: &ArchiveIndex, backup: &str) -> bool {
        let start = Self::BadBackup { name: backup.to_owned(), reason: String::new() }.to_string();
        let mut bases = index.bases.iter();
        bases.any(
            |base| matches!(&base.proof, ReplayCheck::Failed(reason) if reason.starts_with(&start)),
        )
    }

    /// Converts the damage into an error, for a caller that requires the missing part.
    pub(crate) fn fatal(self) -> ArchiveError {
        ArchiveError::Damaged(self.to_string())
    }
}
