//! Turns one stored backup into a local database file: decrypts and decompresses the stream, and
//! compares its SHA-256 with the recorded one.
//!
//! Every restore uses this. Each failure is classified by an `UnusableCause`, because the caller's
//! reaction depends on it: a damaged backup lets it try an older one, but a missing key or a full
//! local disk does not.

use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

use super::checksum::RecordedChecksum;
use super::protected_file::RestoredFile;
use super::purpose::RestorePurpose;
use crate::common::disk::durable;
use crate::common::encrypt::{DecryptionError, Identities};
use crate::common::os::SpaceSource;
use crate::common::os::fs::File;
use crate::common::stats::Stat;
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::engine::check::load::LoadError;
use crate::engine::check::upload::{Kind, Room, Upload};
use crate::recovery::backends::BoxedReader;
use crate::recovery::backends::hashing::MeteredReader;
use crate::recovery::restore::reading::store::ArchiveError;
use crate::replication::storage::checked_file::CheckedFile;

/// Bytes that stay free on the disk while the backup is staged.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Size of the buffer through which the unpacked database is written.
const COPY_BYTES: usize = 256 << 10;

/// The reason why a backup cannot be restored.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct UnusableBackup {
    pub(crate) reason: String,
    pub(crate) cause: UnusableCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnusableCause {
    /// The transfer failed. The backup may be intact.
    Reading,
    /// The backup is damaged, or is not a database.
    Content,
    /// The backup may be intact, but none of the secret keys decrypts it.
    Key,
    /// The backup is encrypted or compressed in an unsupported way, such as with a passphrase.
    Foreign,
    /// The local disk is full or has failed.
    LocalDisk,
}

impl UnusableBackup {
    /// Converts this into an error about the backup that messages call `name`.
    pub(crate) fn at(self, name: &str) -> ArchiveError {
        let text = format!("the backup {name}: {self}");
        match self.cause {
            UnusableCause::Reading => ArchiveError::Target(text),
            UnusableCause::Content => ArchiveError::Damaged(text),
            UnusableCause::Key => ArchiveError::Locked(text),
            UnusableCause::Foreign => ArchiveError::Usage(text),
            UnusableCause::LocalDisk => ArchiveError::Local(text),
        }
    }
}

/// Decrypts and decompresses a stored backup into `path`, and compares its SHA-256 with `recorded`.
pub(crate) fn download(
    stream: BoxedReader,
    path: &Path,
    recorded: Option<RecordedChecksum>,
    identities: &Identities,
    space: &SpaceSource,
    stop: &Stop,
) -> Result<CheckedFile, UnusableBackup> {
    let mut counted = MeteredReader::new(stream, stop.clone());
    counted.counter = Some(Stat::DownloadBytes);
    let unpacked = match identities.open(&mut counted) {
        Ok(plaintext) => Ok(unpack(plaintext, path, space)?),
        // A flipped bit in the header looks like a different key. Only the checksum distinguishes
        // the two.
        Err(error @ DecryptionError::WrongIdentity) if recorded.is_some() => Err(error),
        Err(error) => return Err(error.into()),
    };
    let actual = counted.drain().map_err(LoadError::from)?;
    if let Some(RecordedChecksum { sha256, origin, remedy, .. }) =
        recorded.filter(|checksum| checksum.sha256 != actual)
    {
        let remedy = remedy.map_or_default(|remedy| format!(" ({remedy})"));
        let reason = format!(
            "it has changed since it was stored: its SHA-256 is {actual}, and {sha256} in \
             {origin}{remedy}"
        );
        return Err(UnusableBackup { reason, cause: UnusableCause::Content });
    }
    Ok(unpacked?)
}

/// Like [`download`], and then checks the database. Returns its size.
pub(in crate::recovery::restore) fn download_checked(
    (stream, recorded): (BoxedReader, Option<RecordedChecksum>),
    path: &Path,
    identities: &Identities,
    (purpose, protected): (RestorePurpose, Option<&RestoredFile>),
    space: &SpaceSource,
    stop: &Stop,
) -> Result<u64, UnusableBackup> {
    let file = download(stream, path, recorded, identities, space, stop)?;
    let check = purpose.prepare_check(&file, protected);
    let check = check.and_then(|check| file.verify().map(|()| check)).map_err(|error| {
        UnusableBackup { reason: error.to_string(), cause: UnusableCause::LocalDisk }
    })?;
    for warning in check.run(path, stop)?.loadable()? {
        log::warn!("the database to restore is intact, but: {warning}");
    }
    Ok(file.length())
}

/// Decompresses a backup into `path` and syncs it. Fails unless it is a SQLite database.
fn unpack(
    packed: impl Read,
    path: &Path,
    space: &SpaceSource,
) -> Result<CheckedFile, UnusableBackup> {
    let local = |reason: String| UnusableBackup { reason, cause: UnusableCause::LocalDisk };
    let failed = |error: io::Error| local(durable::at(path, &error).to_string());
    let dir = path.parent().map_or_default(PathBuf::from);
    let reserve = crate::common::os::margin(&dir, FREE_BYTES_MIN);
    let mut upload = Upload::new(packed, Room { folder: dir, reserve, source: space.clone() })?;
    if upload.kind() != Kind::Database {
        let detail =
            if upload.kind() == Kind::Empty { ", but empty: nothing was loaded" } else { "" };
        let reason = format!("it is not a SQLite database{detail}");
        return Err(UnusableBackup { reason, cause: UnusableCause::Content });
    }
    // This may become the user's file, so the umask decides its mode.
    let plain = File::create(path).map_err(failed)?;
    let mut file = CheckedFile::rewrite(path).map_err(|error| local(error.to_string()))?;
    let mut buffer = vec![0; COPY_BYTES];
    while let count @ 1.. = streams::read(&mut upload, &mut buffer).map_err(LoadError::from)? {
        file.write_all(&buffer[..count]).map_err(failed)?;
    }
    durable::sync(&plain, path).map_err(|error| local(error.to_string()))?;
    Ok(file)
}

impl From<DecryptionError> for UnusableBackup {
    fn from(error: DecryptionError) -> Self {
        let cause = match error {
            DecryptionError::Unreadable(_) => UnusableCause::Reading,
            DecryptionError::Damaged => UnusableCause::Content,
            DecryptionError::NoIdentity | DecryptionError::WrongIdentity => UnusableCause::Key,
            DecryptionError::Foreign => UnusableCause::Foreign,
        };
        Self { reason: format!("it {error}"), cause }
    }
}

impl From<LoadError> for UnusableBackup {
    fn from(error: LoadError) -> Self {
        let cause = match error {
            LoadError::Read(error) if DecryptionError::is_damage(&error) => {
                return DecryptionError::Damaged.into();
            }
            LoadError::Read(_) => UnusableCause::Reading,
            LoadError::ZstdWindow => UnusableCause::Foreign,
            LoadError::NoSpace { .. } => UnusableCause::LocalDisk,
            _ => UnusableCause::Content,
        };
        Self { reason: error.to_string(), cause }
    }
}
