//! Prepares a snapshot of the database for an automatic backup's upload: copies, vacuums, verifies
//! and compresses it.
//!
//! Verifying or vacuuming needs a temporary file in the data directory, which is unlinked before
//! the upload. Otherwise the pages are streamed straight from the snapshot.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Mutex;

use super::job::Job;
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::encrypt::{CHUNK_BYTES, EncryptionKeys};
use crate::common::os::{self, SpaceSource};
use crate::common::stats::{self, Stat};
use crate::common::util::stop::Stop;
use crate::engine::check::{inventory, load};
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::pipe::Pipe;
use crate::engine::export::snapshot::{Content, Snapshot};
use crate::engine::export::start::Start;
use crate::engine::export::{compress, copy, vacuum};
use crate::engine::files::mark::AppliedState;
use crate::recovery::backends::BoxedReader;
use crate::recovery::backends::hashing::digest;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::settings::config::{BackupCompression, BackupPlan};
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::source::{BackupSource, CheckedCopy};
use crate::replication::storage::checked_file::CheckedFile;

/// zstd's default compression level.
const ZSTD_LEVEL: i32 = 3;

/// Makes the targets copy one at a time, because each would otherwise rely on the same free space.
static COPYING: Mutex<()> = Mutex::new(());

/// A backup that is ready to be sent.
pub(in crate::recovery::backup) struct StagedBackup {
    database: StagedData,
    /// The backup's record for the catalogue (the target's list of backups), as far as it is known
    /// before the upload.
    pub(in crate::recovery::backup) backup: BackupRecord,
    /// The position from which the archived Raft log continues this backup, if the target has an
    /// archive.
    pub(super) start: Option<Start>,
}

/// Where the backup comes from.
enum StagedData {
    /// An unlinked temporary file.
    File(CheckedFile),
    /// A snapshot of the live database, which can be read only once.
    Pinned(Option<Pages>),
}

/// A stream, and its length where that is known.
type UploadStream = (BoxedReader, Option<u64>);

impl StagedBackup {
    /// Whether it can be sent more than once.
    pub(super) fn can_resend(&self) -> bool {
        matches!(self.database, StagedData::File(_))
    }

    /// Opens the stream to upload, from the start of the backup.
    pub(in crate::recovery::backup) fn source(
        &mut self,
        packed: BackupCompression,
    ) -> io::Result<UploadStream> {
        match &mut self.database {
            StagedData::File(file) => pack(file.reader(), self.backup.file.bytes, packed),
            StagedData::Pinned(pages) => {
                let pages =
                    pages.take().ok_or_else(|| io::Error::other("the backup was sent before"))?;
                pack(pages, self.backup.file.bytes, packed)
            }
        }
    }
}

/// Returns the path for a temporary file, and removes any file that a crash left there.
fn temporary(data_dir: &Path, name: &str, plan: &BackupPlan) -> io::Result<TemporaryPath> {
    // Hash the label, because it may not be a valid file name.
    let target = crc32c::crc32c(plan.label.as_bytes());
    let path = data_dir.join(format!("{name}-{target:08x}.{}", durable::TEMPORARY));
    durable::unlink(&path)?;
    Ok(TemporaryPath::with_warning(path, "cannot remove a temporary backup file"))
}

/// Prepares a snapshot for upload, with temporary files in `data_dir`. A failure leaves none
/// behind.
pub(in crate::recovery::backup) fn stage(
    source: BackupSource,
    Job { plan, target, host, stop, .. }: Job<'_>,
    data_dir: &Path,
) -> Result<StagedBackup, BackupError> {
    let Content { snapshot, tag } = match source {
        BackupSource::Snapshot(content) => content,
        BackupSource::File { copy, .. } => {
            let CheckedCopy { file, sha256, tag, applied_state, mut start, rows } = copy()?;
            if let Some((record, recipients)) =
                start.file.as_mut().zip(plan.keys.recipients.as_ref())
            {
                record.encrypt(recipients)?;
            }
            let backup = new_record(tag, &applied_state, plan);
            return Ok(from_file(file, sha256, (backup, Some(start)), Some(rows)));
        }
    };
    let mut backup = new_record(tag, snapshot.applied_state(), plan);
    backup.file.bytes = snapshot.bytes();
    backup.standing.settings = (target.settings)();
    let start = if plan.log.is_some() {
        Some(Start::of(&snapshot, &stop.should_continue())?)
    } else {
        None
    };
    if !plan.verify && !plan.vacuum {
        let database = StagedData::Pinned(Some(Pages::new(snapshot, Journal::Delete)?));
        return Ok(StagedBackup { database, backup, start });
    }
    let turn = os::lock(&COPYING);
    check_local_space(&snapshot, plan, data_dir, &host.space_source())?;
    let (temp_path, file) = write(snapshot, plan, data_dir, stop)?;
    drop(turn);
    let verified = if plan.verify { verify(&temp_path, stop)? } else { None };
    drop(temp_path);
    let sha256 = digest(&mut file.reader(), stop)?;
    Ok(from_file(file, sha256, (backup, start), verified))
}

fn new_record(tag: String, applied_state: &AppliedState, plan: &BackupPlan) -> BackupRecord {
    BackupRecord {
        tag,
        lineage: applied_state.lineage(),
        index: applied_state.applied.index,
        term: applied_state.applied.term,
        taken_at: os::unix_milliseconds(),
        packed: plan.compression.name().to_owned(),
        encrypted_to: plan.keys.short_names(),
        ..BackupRecord::default()
    }
}

/// Completes the record of a backup in an unlinked file. `verified` has the row count of each
/// table, if the file has passed its check.
fn from_file(
    file: CheckedFile,
    sha256: String,
    (mut backup, start): (BackupRecord, Option<Start>),
    verified: Option<BTreeMap<String, u64>>,
) -> StagedBackup {
    backup.is_verified = verified.is_some();
    // The catalogue is unencrypted, so it must not reveal the tables of an encrypted backup.
    if backup.encrypted_to.is_empty() {
        backup.tables = verified.unwrap_or_default();
    }
    (backup.file.bytes, backup.file.sha256) = (file.length(), Some(sha256));
    StagedBackup { database: StagedData::File(file), backup, start }
}

/// Copies or vacuums the snapshot into a temporary file. The snapshot ends here, so that SQLite can
/// reset the WAL during the upload.
fn write(
    snapshot: Snapshot,
    plan: &BackupPlan,
    data_dir: &Path,
    stop: &Stop,
) -> io::Result<(TemporaryPath, CheckedFile)> {
    let temp_path = temporary(data_dir, "auto-backup", plan)?;
    let file = if plan.vacuum {
        vacuum::write(snapshot, &temp_path, stop.should_continue())?
    } else {
        copy::copy(&snapshot, &temp_path, stop.should_continue())?
    };
    stats::add(Stat::WrittenBackups, file.length());
    Ok((temp_path, file))
}

/// Checks the backup and returns the row count of each table. Returns `None` if an index is broken.
/// Such a backup is worth keeping, because it has all rows.
fn verify(path: &Path, stop: &Stop) -> Result<Option<BTreeMap<String, u64>>, BackupError> {
    let report = load::examine(path, stop.should_continue()).map_err(BackupError::Corrupt)?;
    if let Some(damage) = report.index_damage {
        log::error!(
            "the automatic backup is kept, but not verified: {}",
            load::broken_live_index_message(&damage)
        );
        return Ok(None);
    }
    for warning in report.warnings {
        log::warn!("the automatic backup is intact, but: {warning}");
    }
    inventory::row_counts(path).map(Some).map_err(BackupError::Corrupt)
}

fn check_local_space(
    snapshot: &Snapshot,
    plan: &BackupPlan,
    data_dir: &Path,
    space: &SpaceSource,
) -> Result<(), BackupError> {
    let needed = snapshot.bytes().saturating_add(plan.min_free.bytes());
    let free = space
        .reclaim(data_dir, needed, os::SpaceNeed::Backup)
        .map_err(|error| durable::at(data_dir, &error))?;
    if free < needed {
        let (folder, advice) = (data_dir.to_owned(), space.manager_advice(data_dir));
        return Err(BackupError::NoLocalSpace { folder, needed, free, advice });
    }
    Ok(())
}

fn pack(
    source: impl Read + Send + 'static,
    bytes: u64,
    pack: BackupCompression,
) -> io::Result<UploadStream> {
    Ok(match pack {
        BackupCompression::None => (Box::new(source), Some(bytes)),
        BackupCompression::Gzip => (Box::new(compress::compress(source)?), None),
        BackupCompression::Zstd => {
            let mut packed = zstd::stream::read::Encoder::new(source, ZSTD_LEVEL)?;
            // Without this checksum, only the catalogue could reveal a corrupted byte.
            packed.include_checksum(true)?;
            (Box::new(packed), None)
        }
    })
}

/// Encrypts the stream on its own thread, concurrently with the upload.
pub(super) fn encrypt(mut source: BoxedReader, keys: &EncryptionKeys) -> io::Result<BoxedReader> {
    let Some(recipients) = keys.recipients.clone() else { return Ok(source) };
    Ok(Box::new(Pipe::start("encrypt", move |sink| {
        let mut writer = recipients.encrypt_into(sink)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut source), &mut writer)?;
        writer.finish().map(drop)
    })?))
}
