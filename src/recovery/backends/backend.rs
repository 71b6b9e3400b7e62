//! The trait that all storage backends implement, with its argument types and errors.
//!
//! `backup`, `archive` and `restore` use [`StorageBackend`] to store and fetch files at a target (a
//! configured destination of backups). The files are the backups, the catalogue (a JSON file that
//! lists the backups) and the archive (the Raft log between backups, for point-in-time recovery).
//! The names of the catalogue and the archive derive from the configured name of the backups,
//! through the suffixes below.

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use md5::{Digest as _, Md5};

use crate::common::os::SpaceSource;
use crate::common::util::compact_bytes::CompactBytes;

/// Appended to the configured name of backups to form the name of their catalogue.
pub(crate) const CATALOGUE: &str = ".catalogue.json";

/// Appended to the configured name of backups to form the name of the archive's directory.
pub(crate) const LOG: &str = ".log";
/// Likewise, for the directory with the numbered versions of the catalogue and indexes (see
/// `versions`). The suffix is not `.versions`, because SeaweedFS hides such directories.
pub(crate) const VERSIONS: &str = ".lists";

/// The name prefix of a pinned backup, which retention does not delete.
pub(crate) const PIN_PREFIX: &str = "pin-";

/// A store of named files. All names are relative to the directory of the backups.
pub trait StorageBackend: Send + Sync {
    fn kind(&self) -> BackendKind;

    /// The configured name of backups, without the timestamp prefix.
    fn name(&self) -> &str;

    /// The full path or URL of a file, for use in messages.
    fn locate(&self, name: &str) -> String;

    /// The backend's name in `/status` and the log: `dir:/x, file:y` or `s3://bucket/path`.
    fn describe(&self) -> String {
        self.locate(self.name())
    }

    /// The host and port of a bucket's service. Two services may have buckets of the same name.
    fn endpoint(&self) -> Option<&str> {
        None
    }

    fn can_remove(&self) -> bool {
        true
    }

    /// Tries to free `needed` bytes through the node's `space`, if the target is on its disk.
    fn reclaim_space(&self, _space: &SpaceSource, _needed: u64) {}

    /// Free space, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Creates and checks the backend's storage at startup. It must not block startup if a remote
    /// service is down.
    fn probe(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// Checks that the backend is usable, before anything is written.
    fn check(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError>;

    /// Whether a `stat` can show that a file is unchanged, and so save its download.
    fn reports_versions(&self) -> bool {
        true
    }

    /// Whether a directory of any size is listed with one request, and that costs about as much as
    /// a `stat`.
    fn lists_at_once(&self) -> bool {
        false
    }

    /// Returns only the [version](FileMetadata::version), which some backends can determine more
    /// cheaply than a full `stat`.
    fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        Ok(self.stat(name)?.version)
    }

    /// Computes the SHA-256 of a file as it is stored; `None` if that would need a download.
    fn digest(&self, _name: &str) -> Result<Option<String>, BackendError> {
        Ok(None)
    }

    /// Reports how the bucket's lifecycle rules affect the existing `backup`, whose size is
    /// `bytes`, and the catalogue and archive next to it.
    fn lifecycle(&self, _backup: &str, _bytes: u64) -> Result<BucketLifecycle, BackendError> {
        Ok(BucketLifecycle::default())
    }

    /// The number of days after which a lifecycle rule removes the existing file `name`, whose size
    /// is `bytes`.
    fn expiry_days(&self, _name: &str, _bytes: u64) -> Result<Option<u64>, BackendError> {
        Ok(None)
    }

    /// Opens a file. The stream fails if the transfer is truncated.
    fn get(&self, name: &str) -> Result<BoxedReader, BackendError>;

    /// Reads all of a small file into memory.
    fn read(&self, name: &str) -> Result<Vec<u8>, BackendError> {
        Ok(self.read_compact(name)?.to_vec())
    }

    /// Like [`Self::read`], for a file that may be large, such as a catalogue.
    fn read_compact(&self, name: &str) -> Result<CompactBytes, BackendError> {
        Ok(CompactBytes::read(self.get(name)?, u64::MAX)?)
    }

    /// Lists, in any order, the files whose names begin with `prefix` and have no further `/`.
    /// Returns `None` if the backend cannot list files. A missing directory counts as empty.
    fn list(&self, _prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        Ok(None)
    }

    /// Like [`Self::list`] for the directory `dir`, which is empty or ends with a slash. The result
    /// also has its subdirectories, whose names end with a slash.
    fn list_with_dirs(&self, dir: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        self.list(dir)
    }

    /// Like [`Self::list`], but only for the names that sort after `after`.
    fn list_after(
        &self,
        prefix: &str,
        after: &str,
    ) -> Result<Option<Vec<ListedFile>>, BackendError> {
        self.list_first(prefix, after, usize::MAX)
    }

    /// Like [`Self::list_after`], but it may stop once it has the `count` names that sort first.
    fn list_first(
        &self,
        prefix: &str,
        after: &str,
        _count: usize,
    ) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let mut files = self.list(prefix)?;
        files.iter_mut().for_each(|files| files.retain(|file| *file.name > *after));
        Ok(files)
    }

    /// Creates or replaces a file. On success it is complete and as durable as the backend allows.
    /// A failure leaves no partial file under its name.
    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError>;

    /// Preserves a file under the unused name `kept_as`. A directory backend renames the file; the
    /// other backends copy it and leave the original.
    fn set_aside(&self, name: &str, _kept_as: &str) -> Result<(), BackendError> {
        Err(BackendError::Permanent(format!("{name} cannot be renamed at {}", self.describe())))
    }

    /// Removes the leftovers of an interrupted upload of this name, but never a complete file.
    fn discard(&self, _name: &str) -> Result<(), BackendError> {
        Ok(())
    }

    /// Removes the temporary files that killed processes have left. Only a leader may call this,
    /// because a follower cannot always tell them from the leader's running uploads.
    fn discard_abandoned(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// Removes a file. Succeeds if it is missing, and fails if a reader has locked a backup.
    fn remove(&self, name: &str) -> Result<(), BackendError>;

    /// Removes files in the given order. A bucket deletes in batches, so after a failure any subset
    /// of the files may remain.
    fn remove_all(&self, names: &[String]) -> Result<(), BackendError> {
        names.iter().try_for_each(|name| self.remove(name))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendKind {
    /// The directory backend.
    Folder,
    Command,
    /// S3 or Google Cloud Storage.
    Bucket,
}

/// What a backend is opened for. It decides which settings are needed, and how careful reads and
/// removals are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackendPurpose {
    /// Storing the backups of the node with this data directory.
    Backup(PathBuf),
    /// Writing or reading an archive.
    Archive,
    /// Fetching a backup, with this idle timeout.
    Restore(Duration),
}

pub(crate) type BoxedReader = Box<dyn Read + Send>;

/// A callback that runs just before a write takes effect. If it fails, the old file is kept.
pub type MayReplace<'a> = &'a mut dyn FnMut() -> Result<(), BackendError>;

/// The properties of a stored file, as far as the backend reports them.
#[derive(Default)]
pub struct FileMetadata {
    pub(crate) bytes: Option<u64>,
    /// Changes when the file is replaced: a modification time, an ETag or a generation.
    pub(crate) version: Option<String>,
    /// The checksum that a download must have.
    pub(super) crc32c: Option<u32>,
    /// The file is in cold storage, such as Glacier, and the service refuses to read it.
    pub(crate) is_cold: bool,
}

impl FileMetadata {
    /// Whether a checksum shows that the file has this content. An ETag is usually the MD5.
    pub(crate) fn confirms(&self, content: &CompactBytes) -> bool {
        let md5 = content.pieces().fold(Md5::new(), Md5::chain_update).finalize();
        let md5 = crate::common::util::hex::encode(&md5);
        self.version.as_ref().is_some_and(|version| version.trim_matches('"') == md5)
            || self.crc32c == Some(content.crc32c(0, content.length()))
    }
}

/// The effect of a bucket's lifecycle rules on our files, as far as the credentials may read the
/// rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketLifecycle {
    /// The age at which the service starts to delete our files; `None` if no rule does so.
    pub(crate) expiry_days: Option<u64>,
    /// Whether deleted and replaced files are kept forever as old versions.
    pub(crate) keeps_versions: bool,
}

/// A file in a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedFile {
    /// The full name, as [`StorageBackend::get`] accepts it.
    pub(crate) name: String,
    /// When the backend received the file, by its own clock, in milliseconds since 1970.
    pub(crate) stored_at: Option<i64>,
    pub(crate) bytes: Option<u64>,
    /// The service's checksum: an ETag without its quotes, or Google's CRC32C in Base64.
    pub(crate) checksum: Option<String>,
    /// The file's storage class suggests cold storage. Only [`FileMetadata::is_cold`] is certain.
    pub(crate) may_be_cold: bool,
}

impl ListedFile {
    /// A file or a directory of which only the name is known.
    pub(super) fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// One file to store.
pub struct PutRequest<'a> {
    pub(crate) name: &'a str,
    pub(crate) content: FileRole<'a>,
    pub(crate) source: &'a mut dyn Read,
    /// Called after all of `source` is read, as late as the backend allows.
    pub(crate) may_replace: MayReplace<'a>,
}

/// The kind of file being stored, which determines the preconditions of the write.
#[derive(Clone, Copy)]
pub(crate) enum FileRole<'a> {
    /// A backup, with the state in which the caller last saw its name. The write fails if that
    /// state has changed, as far as the backend can detect it.
    Backup(&'a Copy, &'a FileVersion),
    /// A JSON document that describes the backups.
    Catalogue,
    /// A file of the archive. Its name begins with the archive's directory.
    Log,
    /// A file in a subdirectory, like `Log`, that must not replace another. The write fails with
    /// [`BackendError::Changed`] if the name already exists, as far as the backend can detect it.
    Appended,
}

impl<'a> FileRole<'a> {
    /// The precondition of the write: the state that the file's name must still be in.
    pub(super) fn expected_state(self) -> &'a FileVersion {
        match self {
            Self::Backup(_, seen) => seen,
            Self::Appended => &FileVersion::Absent,
            Self::Catalogue | Self::Log => &FileVersion::Unknown,
        }
    }
}

/// Describes a backup to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// A plain file name. An existing backup of this name is replaced once the new one is complete.
    pub name: String,
    /// The stored length, if known in advance.
    pub bytes: Option<u64>,
    /// Index of the last log entry in the backup.
    pub index: u64,
    /// Equal tags mean equal content of the database.
    pub tag: String,
    /// When the backup was taken, in milliseconds since 1970.
    pub taken_at: i64,
    /// SHA-256 of the uncompressed database, if known.
    pub sha256: Option<String>,
}

/// The state of a file name when it was last checked. It is the precondition of a later write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileVersion {
    /// The target cannot report the state, so the write is unconditional.
    Unknown,
    /// No file had this name.
    Absent,
    /// A file with this modification time, ETag or generation.
    Marked(String),
}

/// A reader that calls `may_replace` at EOF and fails if that does.
pub(crate) struct GuardedReader<'a> {
    pub(crate) source: &'a mut dyn Read,
    pub(crate) may_replace: MayReplace<'a>,
}

impl Read for GuardedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            (self.may_replace)().map_err(io::Error::other)?;
        }
        Ok(count)
    }
}

/// The failure of a backend operation.
///
/// Each variant holds a message for the log and `/status`, without a final period. The message
/// includes the operation, the file and the remote error, and never contains a password or key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// The backend is reachable, and the file does not exist.
    #[error("{0}")]
    Missing(String),
    /// The credentials do not permit the operation. The file may or may not exist.
    #[error("{0}")]
    Denied(String),
    /// The precondition of a write no longer holds. Check the file again before the next attempt.
    #[error("{0}")]
    Changed(String),
    /// A later attempt may succeed. A bucket has already used up its quick retries.
    #[error("{0}")]
    Temporary(String),
    /// The same attempt would fail again.
    #[error("{0}")]
    Permanent(String),
}

/// Never produces `Missing`, because a file that is not found may be on an unmounted disk.
impl From<io::Error> for BackendError {
    fn from(error: io::Error) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// Turns a missing file into `None`.
pub(crate) fn optional<T>(result: Result<T, BackendError>) -> Result<Option<T>, BackendError> {
    match result {
        Err(BackendError::Missing(_)) => Ok(None),
        result => result.map(Some),
    }
}
