//! The last step of a point-in-time restore: builds the database as of one log entry.
//!
//! It downloads the newest intact backup up to that entry, applies the archived Raft log to it, and
//! checks the result (see `purpose`). A damaged backup is skipped in favour of an older one, with a
//! longer replay. The same code verifies an archive, by checking that one backup plus the log
//! reproduces the next backup.
//!
//! All work happens in a temporary directory. Failures of the local disk are reported as
//! `ArchiveError::Local`, so that they are never mistaken for damage of the archive.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::checksum::RecordedChecksum;
use super::download::{UnusableCause, download};
use super::protected_file::RestoredFile;
use super::purpose::RestorePurpose;
use super::replaying::ReplayedBackup;
use crate::common::disk::durable;
use crate::common::encrypt::DecryptionError;
use crate::common::os::fs::{self, File};
use crate::common::os::{self, SpaceSource};
use crate::common::util::stop::Stop;
use crate::engine::check::load::{self, IntegrityReport, LoadError};
use crate::engine::entries::body_of;
use crate::engine::replay::Unapplied;
use crate::recovery::backends::hashing::{MeteredReader, MeteredWriter};
use crate::recovery::restore::choosing::moment::{Moment, Point};
use crate::recovery::restore::format::index::BaseBackup;
use crate::recovery::restore::format::log_file::{FileDefect, is_load};
use crate::recovery::restore::reading::reader::Archive;
use crate::recovery::restore::reading::store::{ArchiveDamage, ArchiveError, ArchiveLookup};
use crate::replication::storage::Entry;
use crate::replication::storage::checked_file::CheckedFile;

/// The progress of a restore.
#[derive(Debug)]
pub enum Step {
    /// A backup is unusable for this reason, and an older one is tried.
    Skipped(String),
    /// The database has reached this state.
    Reached(Point),
}

/// A rebuilt database.
pub(crate) struct BuiltState {
    pub(crate) path: PathBuf,
    file: CheckedFile,
    /// Whether the cluster enforced foreign keys in that state.
    pub(crate) has_foreign_keys: bool,
    /// The checksum that the next entry's pages must start from, or 0 if there is none yet.
    pub(in crate::recovery::restore) chain: u64,
    /// Set if the state is that of a protected file.
    pub(crate) protected: Option<RestoredFile>,
    /// The SHA-256 that the file has after [`RestoredFile::write_header`], if it was computed.
    pub(crate) sha256: Option<String>,
}

impl Archive {
    /// Makes a rebuild fail before its entries leave fewer than `bytes` free on the disk,
    /// unless `space` can supply more.
    #[must_use]
    pub fn leaving(self, bytes: u64, space: &SpaceSource) -> Self {
        Self { reserve: Some(bytes), space: space.clone(), ..self }
    }

    /// Sets what the rebuilt states are for. By default they must suit a cluster.
    #[must_use]
    pub(crate) fn with_purpose(self, purpose: RestorePurpose) -> Self {
        Self { purpose, ..self }
    }

    /// Builds, checks and syncs the database as of `entry` in the empty directory `temp_dir`, and
    /// returns the path of its file. The caller removes that directory, even after an error.
    pub fn build(
        &self,
        entry: u64,
        temp_dir: &Path,
        on_step: &mut dyn FnMut(Step),
    ) -> Result<PathBuf, ArchiveError> {
        self.build_checked(entry, temp_dir, on_step).map(|(path, _)| path)
    }

    /// Like [`Self::build`], for a caller that keeps the checksums.
    pub(crate) fn build_checked(
        &self,
        entry: u64,
        temp_dir: &Path,
        on_step: &mut dyn FnMut(Step),
    ) -> Result<(PathBuf, CheckedFile), ArchiveError> {
        build_state(self, entry, temp_dir, on_step).map(|built| (built.path, built.file))
    }
}

pub(in crate::recovery::restore) fn build_state(
    archive: &Archive,
    entry: u64,
    temp_dir: &Path,
    on_step: &mut dyn FnMut(Step),
) -> Result<BuiltState, ArchiveError> {
    finish(archive, replay_to(archive, entry, temp_dir, on_step)?)
}

/// Like [`build_state`], but leaves the database open for further entries, and unchecked.
pub(super) fn replay_to(
    archive: &Archive,
    entry: u64,
    temp_dir: &Path,
    on_step: &mut dyn FnMut(Step),
) -> Result<ReplayedBackup, ArchiveError> {
    // Keep a copy of the archive without the failed backups, so that errors do not recommend
    // one of them.
    let (mut unusable, mut usable) = (None, archive.clone());
    for base in archive.index.bases.iter().rev().filter(|base| base.entry() <= entry) {
        if let Some(reason) = unusable.take() {
            on_step(Step::Skipped(reason));
        }
        match open_backup(archive, base, temp_dir)? {
            Ok(mut replay) => {
                apply_log(&usable, &mut replay, entry, temp_dir, on_step)?;
                check_disk_space(archive, &mut replay, None, temp_dir)?;
                return Ok(replay);
            }
            Err(damage) => {
                usable.index.bases.retain(|other| other != base);
                unusable = Some(damage.to_string());
            }
        }
    }
    let reason = unusable.unwrap_or_else(|| "there is no backup for that point in time".to_owned());
    Err(ArchiveError::Damaged(format!(
        "{reason}, and there is no older one. Try a later point in time"
    )))
}

/// Builds the newest state from the newest backup, and also verifies that backup if the log
/// leads to it from an older one. Returns the name of the newest backup, the newest state, and
/// the name of that older backup.
pub(crate) fn verify(
    archive: &Archive,
    temp_dir: &Path,
) -> Result<(String, Point, Option<String>), ArchiveError> {
    let newest = archive.index.bases.last().expect("an open archive has a backup");
    let (end, _) = archive.search(Moment::Latest)?;
    clear_dir(temp_dir)?;
    let mut replay = open_backup(archive, newest, temp_dir)?.map_err(ArchiveDamage::fatal)?;
    apply_log(archive, &mut replay, end.entry, temp_dir, &mut drop)?;
    finish(archive, replay)?;
    clear_dir(temp_dir)?;
    // The log that leads to the newest backup may not be uploaded yet.
    let archived = archived(archive)?;
    let pair = archive.index.verifiable(archived).next();
    let verified =
        pair.map(|pair| verify_replay(archive, pair, temp_dir).map(|()| pair[0].name.clone()));
    // After a change of keys, the older backup is not needed, and its key may be gone.
    let verified = verified.filter(|result| !result.as_ref().is_err_and(ArchiveError::is_locked));
    Ok((newest.name.clone(), end, verified.transpose()?))
}

/// Finds the newest state that passes the integrity check, given that the state at the end of
/// the archive does not. It bisects the log since the newest backup, which was checked before
/// its upload. Returns `None` if even that backup cannot be restored.
pub(crate) fn newest_intact(
    archive: &Archive,
    temp_dir: &Path,
) -> Result<Option<Point>, ArchiveError> {
    let archive = &archive.clone().with_purpose(RestorePurpose::File);
    let is_intact = |entry| {
        clear_dir(temp_dir)?;
        match build_state(archive, entry, temp_dir, &mut drop) {
            Err(ArchiveError::Damaged(_)) => Ok(false),
            built => built.map(|_| true),
        }
    };
    let (mut good, mut bad) =
        (archive.last_backup_entry(), archive.search(Moment::Latest)?.0.entry);
    if !is_intact(good)? {
        return Ok(None);
    }
    while good + 1 < bad {
        let middle = good.midpoint(bad);
        *(if is_intact(middle)? { &mut good } else { &mut bad }) = middle;
    }
    archive.search(Moment::Before(good + 1)).map(|(point, _)| Some(point))
}

/// The last entry of the log files.
fn archived(archive: &Archive) -> Result<u64, ArchiveError> {
    let Some(position) = archive.index.file_count().checked_sub(1) else { return Ok(0) };
    // A small file may have been merged meanwhile. Real damage would already have been
    // reported.
    Ok(archive.store.summary(&archive.index, position)?.map_or(u64::MAX, |file| file.last))
}

/// Checks that the backup `old` plus the log gives the pages of the backup `new`.
pub(crate) fn verify_replay(
    archive: &Archive,
    [old, new]: &[BaseBackup; 2],
    temp_dir: &Path,
) -> Result<(), ArchiveError> {
    let mut replay = open_backup(archive, old, temp_dir)?.map_err(ArchiveDamage::fatal)?;
    apply_log(archive, &mut replay, new.entry(), temp_dir, &mut drop)?;
    if replay.digest(&archive.stop).map_err(local_error)? == new.start.digest {
        return Ok(());
    }
    let (old, new) = (&old.name, &new.name);
    Err(ArchiveError::Damaged(format!("{old} and the log do not reproduce the database of {new}")))
}

/// Downloads a backup and opens it so that entries can be applied.
fn open_backup(
    archive: &Archive,
    base: &BaseBackup,
    temp_dir: &Path,
) -> ArchiveLookup<ReplayedBackup> {
    let Some(stream) = archive.store.open(&base.name)? else {
        return Ok(Err(ArchiveDamage::MissingBackup(base.name.clone())));
    };
    let copy = temp_dir.join("copy");
    let (sha256, keys) = (base.sha256.clone(), &archive.store.keys.identities);
    let recorded = sha256.map(RecordedChecksum::from_catalogue);
    match download(stream, &copy, recorded, keys, &archive.space, &archive.stop) {
        Ok(file) => {
            let protected =
                archive.is_protected_file().then(|| RestoredFile::in_backup(&base.start, keys));
            Ok(Ok(ReplayedBackup::open(&copy, file, &base.start, base.time, protected)?))
        }
        Err(unusable) if unusable.cause != UnusableCause::Content => Err(unusable.at(&base.name)),
        Err(unusable) => {
            Ok(Err(ArchiveDamage::BadBackup { name: base.name.clone(), reason: unusable.reason }))
        }
    }
}

/// Applies the log up to entry `last`.
pub(super) fn apply_log(
    archive: &Archive,
    replay: &mut ReplayedBackup,
    last: u64,
    temp_dir: &Path,
    on_step: &mut dyn FnMut(Step),
) -> Result<(), ArchiveError> {
    let mut cursor = archive.after(replay.reached().entry)?;
    while replay.reached().entry < last {
        let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.missing_reason()));
        let mut entries =
            entries.map_err(|damage| archive.broken_log_error(&damage, replay.reached()))?;
        entries.retain(|entry| entry.id.index <= last);
        // Split after each entry with a detached body, so that only one body at a time is on
        // the disk.
        for part in entries.split_inclusive(|entry| body_of(entry).is_some() || is_load(entry)) {
            let body = fetch_body(archive, &part[part.len() - 1], temp_dir)?;
            check_disk_space(archive, replay, body.as_deref().ok(), temp_dir)?;
            let applied =
                replay.apply(part, &|_| body.clone().map_err(|damage| damage.to_string()));
            applied.map_err(|unapplied| match unapplied {
                Unapplied::Disk(reason) => local_error(reason),
                Unapplied::Entry(reason) => {
                    let reached = replay.reached();
                    let next = reached.entry + 1;
                    archive.broken_log_error(
                        &format!("entry {next} cannot be applied: {reason}"),
                        reached,
                    )
                }
            })?;
        }
        on_step(Step::Reached(replay.reached()));
    }
    Ok(())
}

/// Checks the free space in advance, because an entry or a checkpoint cannot be stopped once it
/// has begun.
fn check_disk_space(
    archive: &Archive,
    replay: &mut ReplayedBackup,
    body: Option<&Path>,
    temp_dir: &Path,
) -> Result<(), ArchiveError> {
    let Some(reserve) = archive.reserve else { return Ok(()) };
    let body = body.and_then(|path| fs::metadata(path).ok()).map_or(0, |metadata| metadata.len());
    // A body may be written twice: into the WAL, and from there into the database.
    let needed = reserve.saturating_add(2 * body + replay.pending_bytes().map_err(local_error)?);
    let free = archive.space.reclaim(temp_dir, needed, os::SpaceNeed::Optional)?;
    if free < needed { Err(local_error(LoadError::NoSpace { free, needed })) } else { Ok(()) }
}

/// Downloads and checks the detached body of an entry (its content, stored as a separate file),
/// and returns its path. For an entry without one, the inner result is `ArchiveDamage::Load`.
pub(in crate::recovery) fn fetch_body(
    archive: &Archive,
    entry: &Entry,
    temp_dir: &Path,
) -> ArchiveLookup<PathBuf> {
    let Some(sha256) = body_of(entry) else { return Ok(Err(ArchiveDamage::Load)) };
    let name = archive.store.body_path(archive.timeline(), entry.id.index);
    let Some(mut stream) = archive.store.open(&name)? else {
        return Ok(Err(ArchiveDamage::File(name, FileDefect::Missing)));
    };
    // Download first and decompress afterwards, so that a broken connection is not mistaken for
    // damage.
    let (packed, path) = (temp_dir.join("packed"), temp_dir.join("body"));
    io::copy(&mut stream, &mut File::create(&packed)?).map_err(|error| {
        let reason = format!("cannot fetch {name}: {error}");
        if os::is_no_room(&error) { local_error(reason) } else { ArchiveError::Target(reason) }
    })?;
    let plaintext = match archive.store.keys.identities.open(File::open(&packed)?) {
        Ok(plaintext) => plaintext,
        Err(DecryptionError::Unreadable(error)) => return Err(local_error(error)),
        Err(DecryptionError::Damaged | DecryptionError::Foreign) => {
            return Ok(Err(ArchiveDamage::File(name, FileDefect::Content)));
        }
        Err(error) => return Err(ArchiveError::Locked(format!("{name} {error}"))),
    };
    let unpacked = zstd::Decoder::new(plaintext)?;
    let mut body = MeteredReader::new(unpacked, archive.stop.clone());
    match io::copy(&mut body, &mut File::create(&path)?) {
        Err(error) if error.raw_os_error().is_some() || archive.stop.is_set() => {
            Err(local_error(error))
        }
        Ok(_) if body.finish().is_ok_and(|(_, actual)| actual == sha256) => Ok(Ok(path)),
        Ok(_) | Err(_) => Ok(Err(ArchiveDamage::File(name, FileDefect::Content))),
    }
}

/// Closes the database, and checks it while it is synced and read back. If `reindexes` is set,
/// damaged SQLite indexes are recreated.
fn finish(archive: &Archive, mut replay: ReplayedBackup) -> Result<BuiltState, ArchiveError> {
    let (has_foreign_keys, chain) = (replay.has_foreign_keys(), replay.chain());
    let mut protected = replay.protected.take();
    let (database, mut file) = replay.finish().map_err(local_error)?;
    let check = archive.purpose.prepare_check(&file, protected.as_ref()).map_err(local_error)?;
    let sync = || durable::sync_file(&database);
    let secure = || {
        sync()?;
        read_back(&file, archive.purpose, protected.as_ref(), &archive.stop).map_err(local_error)
    };
    let (report, secured) = os::join("sync", || check.run(&database, &archive.stop), secure);
    // A failure of this disk must not be blamed on the archive, even if it began during the check.
    let mut sha256 = secured?;
    if !matches!(report, Ok(IntegrityReport { index_damage: None, .. })) {
        file.verify().map_err(local_error)?;
    }
    let repaired = if archive.reindexes {
        check.repair(&database, report, &archive.stop)
    } else {
        report.and_then(IntegrityReport::loadable).map(|_| false)
    };
    if repaired.map_err(|error| refusal(archive, error, &database, protected.is_some()))? {
        (file, sha256) = (CheckedFile::adopt(&database)?, None);
        protected.iter_mut().for_each(RestoredFile::forget_header);
        sync()?;
    }
    Ok(BuiltState { path: database, file, has_foreign_keys, chain, protected, sha256 })
}

/// Verifies the checksums of the local file. If `purpose` needs [`BuiltState::sha256`], the same
/// pass computes that.
fn read_back(
    file: &CheckedFile,
    purpose: RestorePurpose,
    protected: Option<&RestoredFile>,
    stop: &Stop,
) -> io::Result<Option<String>> {
    if purpose != RestorePurpose::Output {
        return file.verify().map(|()| None);
    }
    let mut hashed = MeteredWriter::new(io::sink());
    file.verify_with(|at, chunk| {
        stop.check()?;
        if let (0, Some(protected), Some(header)) = (at, protected, chunk.first_chunk_mut()) {
            protected.restore_header(header);
        }
        hashed.write_all(chunk)
    })?;
    Ok(Some(hashed.finish().2))
}

/// Explains why the state at `path` has failed its check.
fn refusal(archive: &Archive, error: LoadError, path: &Path, is_protected: bool) -> ArchiveError {
    if matches!(error, LoadError::Read(_) | LoadError::Stopped) {
        return local_error(error);
    }
    let is_only_foreign = is_protected
        && archive.purpose == RestorePurpose::Cluster
        && load::check_structure(path, archive.stop.should_continue()).is_ok();
    ArchiveError::Damaged(if is_only_foreign {
        let reason =
            if let LoadError::Damaged(reason) = error { reason } else { error.to_string() };
        format!(
            "this state is intact, and restore with -o writes it to a file. A server cannot \
             use it as it is, because its SQLite lacks the application's collations, functions \
             or modules, and reports: {reason}"
        )
    } else {
        format!(
            "at that point in time {error}. Try an earlier one. To get this one as it is, use \
             restore with -o and --no-verify"
        )
    })
}

pub(in crate::recovery::restore) fn clear_dir(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| {
        let path = entry?.path();
        if fs::is_dir(&path) { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    })
}

pub(super) fn local_error(error: impl Display) -> ArchiveError {
    ArchiveError::Local(error.to_string())
}
