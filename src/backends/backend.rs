//! The interface of all storage backends, and its errors.

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use md5::{Digest as _, Md5};

/// Appended to the configured name of backups to form the name of their catalogue.
pub(crate) const CATALOGUE: &str = ".catalogue.json";

/// Appended to it to form the folders of the log, and of the versions of lists.
pub(crate) const LOG: &str = ".log";
/// SeaweedFS hides a folder that ends in `.versions`.
pub(crate) const VERSIONS: &str = ".lists";

/// Begins the name of a pinned backup.
pub(crate) const PIN_PREFIX: &str = "pin-";

/// Named files. A name is relative to the folder of the backups.
pub(crate) trait StorageBackend: Send + Sync {
    fn kind(&self) -> BackendKind;

    /// The configured name of backups, without the timestamp prefix.
    fn name(&self) -> &str;

    /// How messages name a file.
    fn locate(&self, name: &str) -> String;

    /// The backend's name in `/status` and the log: `dir:/x, file:y` or `s3://bucket/path`.
    fn describe(&self) -> String {
        self.locate(self.name())
    }

    fn can_remove(&self) -> bool {
        true
    }

    /// Lets the local past give way, if the target is on the node's own disk.
    fn make_room(&self, _needed: u64) {}

    /// Free space, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Creates and checks the backend at startup. A service that is down must not delay it.
    fn probe(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// Checks that the backend is usable, before anything is written.
    fn check(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError>;

    /// The [version](FileMetadata::version) alone, for a backend that can tell it with less work.
    fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        Ok(self.stat(name)?.version)
    }

    /// Computes the SHA-256 of a file as it is stored; `None` if that would need a download.
    fn digest(&self, _name: &str) -> Result<Option<String>, BackendError> {
        Ok(None)
    }

    /// What the service does by itself to the `backup` of `bytes`, and to the files beside it.
    fn lifecycle(&self, _backup: &str, _bytes: u64) -> Result<BucketLifecycle, BackendError> {
        Ok(BucketLifecycle::default())
    }

    /// Opens a file. The stream fails if the transfer is truncated.
    fn get(&self, name: &str) -> Result<BoxedReader, BackendError>;

    /// Reads a small file whole, as for a catalogue.
    fn read(&self, name: &str) -> Result<Vec<u8>, BackendError> {
        Ok(crate::util::streams::start(self.get(name)?, u64::MAX)?)
    }

    /// Lists the files whose names begin with `prefix` and have no `/` behind it, in any order.
    /// `None` if the backend has no way to list. A folder that does not exist has no files.
    fn list(&self, _prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        Ok(None)
    }

    /// Like [`Self::list`], for the names that sort behind `after`.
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

    /// Preserves a file under the unused name `kept_as`. A bucket also leaves the original.
    fn set_aside(&self, name: &str, _kept_as: &str) -> Result<(), BackendError> {
        Err(BackendError::Permanent(format!("{name} cannot be renamed at {}", self.describe())))
    }

    /// Removes the leftovers of an interrupted upload of this name, but never a complete file.
    fn discard(&self, _name: &str) -> Result<(), BackendError> {
        Ok(())
    }

    /// Removes a file. Succeeds if it is missing, and fails if a reader has locked a backup.
    fn remove(&self, name: &str) -> Result<(), BackendError>;

    /// Removes files in their order. A bucket takes many at once, so a failure may leave any.
    fn remove_all(&self, names: &[String]) -> Result<(), BackendError> {
        names.iter().try_for_each(|name| self.remove(name))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendKind {
    Folder,
    Command,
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

/// The final check before a write takes effect. If it fails, the old file stays.
pub(crate) type MayReplace<'a> = &'a mut dyn FnMut() -> Result<(), BackendError>;

/// What a backend tells about a file.
#[derive(Default)]
pub(crate) struct FileMetadata {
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
    pub(crate) fn confirms(&self, content: &[u8]) -> bool {
        let md5 = crate::util::hex::encode(&Md5::digest(content));
        self.version.as_ref().is_some_and(|version| version.trim_matches('"') == md5)
            || self.crc32c == Some(crc32c::crc32c(content))
    }
}

/// The effect of a bucket's rules, as far as the keys may see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketLifecycle {
    /// The age at which the first files are removed.
    pub(crate) expiry_days: Option<u64>,
    /// Removed and replaced files stay for ever, as old versions.
    pub(crate) keeps_versions: bool,
}

/// A file in a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedFile {
    /// The whole name, as [`StorageBackend::get`] takes it.
    pub(crate) name: String,
    /// When the backend received the file, by its own clock, in milliseconds since 1970.
    pub(crate) stored_at: Option<i64>,
    pub(crate) bytes: Option<u64>,
    /// The service's own: an ETag without its quotes, or Google's CRC32C in Base64.
    pub(crate) checksum: Option<String>,
    /// Its storage class suggests cold storage. [`FileMetadata::is_cold`] decides.
    pub(crate) may_be_cold: bool,
}

/// One file to store.
pub(crate) struct PutRequest<'a> {
    pub(crate) name: &'a str,
    pub(crate) content: FileRole<'a>,
    pub(crate) source: &'a mut dyn Read,
    /// Called after all of `source` is read, as late as the backend allows.
    pub(crate) may_replace: MayReplace<'a>,
}

/// What a file holds.
#[derive(Clone, Copy)]
pub(crate) enum FileRole<'a> {
    /// A backup. The write fails if its name no longer holds what was seen, as far as the backend
    /// can tell.
    Backup(&'a Copy, &'a Seen),
    /// A JSON document that describes the backups.
    Catalogue,
    /// A file of the archive. Its name begins with the archive's folder.
    Log,
    /// A file in a subfolder, like `Log`. The write fails with [`BackendError::Changed`] if the
    /// name is taken, as far as the backend can tell.
    Appended,
}

impl<'a> FileRole<'a> {
    /// What the name must still hold when the file takes it.
    pub(super) fn seen(self) -> &'a Seen {
        match self {
            Self::Backup(_, seen) => seen,
            Self::Appended => &Seen::Absent,
            Self::Catalogue | Self::Log => &Seen::Unknown,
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
    /// When it was taken, milliseconds since 1970.
    pub taken_at: i64,
    /// SHA-256 of the uncompressed database, if known.
    pub sha256: Option<String>,
}

/// What a name held at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The target cannot tell.
    Unknown,
    /// The name was free.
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

/// Why an operation at a backend has failed.
///
/// Each variant holds a sentence for the log and `/status`, without a final period. It names the
/// operation, its object and the remote error, and never contains a password or key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackendError {
    /// The backend answers, and has no such file.
    #[error("{0}")]
    Missing(String),
    /// The credentials do not allow it. The file may or may not exist.
    #[error("{0}")]
    Denied(String),
    /// The condition of a write no longer holds. Look again before the next attempt.
    #[error("{0}")]
    Changed(String),
    /// A later attempt may succeed. A bucket has already used up its quick retries.
    #[error("{0}")]
    Temporary(String),
    /// The same attempt would fail again.
    #[error("{0}")]
    Permanent(String),
}

/// Never `Missing`: a file that is not found may be on a disk that is not mounted.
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
