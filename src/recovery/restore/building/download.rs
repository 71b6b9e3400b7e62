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
use crate::common::disk::pacing::WriteBehind;
use crate::common::encrypt::{DecryptionError, Identities};
use crate::common::os::fs::File;
use crate::common::os::{BackgroundQueue, SpaceSource};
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

/// Size of each of the two buffers through which the unpacked database is written.
const COPY_BYTES: usize = 128 << 10;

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

/// The file into which a backup is unpacked, with the next bytes for it.
struct UnpackedFile {
    checked: CheckedFile,
    plain: File,
    behind: WriteBehind,
    chunk: Vec<u8>,
}

impl UnpackedFile {
    fn append_chunk(mut self) -> io::Result<Self> {
        self.checked.write_all(&self.chunk)?;
        self.behind.catch_up(&self.plain)?;
        Ok(self)
    }
}

/// Decompresses a backup into `path` and syncs it. Fails unless it is a SQLite database. Another
/// thread writes each chunk while this one decompresses the next.
fn unpack(
    packed: impl Read,
    path: &Path,
    space: &SpaceSource,
) -> Result<CheckedFile, UnusableBackup> {
    let local = |reason: String| UnusableBackup { reason, cause: UnusableCause::LocalDisk };
    let failed = |error: io::Error| local(durable::at(path, &error).to_string());
    let dir = path.parent().map_or_default(PathBuf::from);
    let reserve = crate::common::os::margin(&dir, FREE_BYTES_MIN);
    let room = Room { folder: dir, reserve, source: space.clone() };
    let mut upload = Upload::from_stored(packed, room)?;
    if upload.kind() != Kind::Database {
        let detail =
            if upload.kind() == Kind::Empty { ", but empty: nothing was loaded" } else { "" };
        let reason = format!("it is not a SQLite database{detail}");
        return Err(UnusableBackup { reason, cause: UnusableCause::Content });
    }
    // This may become the user's file, so the umask decides its mode.
    let plain = File::create(path).map_err(failed)?;
    let checked = CheckedFile::rewrite(path).map_err(|error| local(error.to_string()))?;
    let file =
        UnpackedFile { checked, plain, behind: WriteBehind::before_sync(), chunk: Vec::new() };
    let (mut writer, mut chunk, mut is_at_end) = (BackgroundQueue::default(), Vec::new(), false);
    let mut writing = writer.start("unpack", move || io::Result::Ok(file));
    while !is_at_end {
        chunk.resize(COPY_BYTES, 0);
        let count = streams::fill(&mut upload, &mut chunk);
        // A failure of the local disk comes first, so that no older backup is tried in vain.
        let mut file = writing.wait().map_err(failed)?;
        chunk.truncate(count.map_err(LoadError::from)?);
        is_at_end = chunk.len() < COPY_BYTES;
        std::mem::swap(&mut chunk, &mut file.chunk);
        writing = writer.start("unpack", move || file.append_chunk());
    }
    let file = writing.wait().map_err(failed)?;
    durable::sync(&file.plain, path).map_err(|error| local(error.to_string()))?;
    Ok(file.checked)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::os::fs;
    use crate::engine::export::compress::compress;

    const PAGE_BYTES: usize = 4096;

    /// A header in WAL mode, followed by bytes that differ from chunk to chunk.
    fn database(length: usize) -> Vec<u8> {
        let mut header = b"SQLite format 3\0\x10\0\x02\x02\0\x40\x20\x20".to_vec();
        header.resize(100, 0);
        header[28..32].copy_from_slice(&u32::try_from(length / PAGE_BYTES).unwrap().to_be_bytes());
        // The schema format and the text encoding.
        (header[47], header[59]) = (4, 1);
        header.into_iter().chain((0..=250).cycle()).take(length).collect()
    }

    #[test]
    fn all_chunks_are_written_in_order_and_a_damaged_end_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, space) = (dir.path().join("copy"), SpaceSource::default());
        for length in [PAGE_BYTES, COPY_BYTES, 9 * COPY_BYTES + PAGE_BYTES] {
            let (content, mut packed) = (database(length), Vec::new());
            compress(io::Cursor::new(content.clone())).unwrap().read_to_end(&mut packed).unwrap();
            unpack(&packed[..], &path, &space).unwrap().verify().unwrap();
            assert!(fs::read(&path).unwrap() == content, "{length}");
            let error = unpack(&packed[..packed.len() - 1], &path, &space).unwrap_err();
            assert_eq!(error.cause, UnusableCause::Content, "{length}: {error}");
        }
    }
}
