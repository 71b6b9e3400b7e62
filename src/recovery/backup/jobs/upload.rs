//! Uploads a staged (copied and verified) backup to its target, and records it in the catalogue
//! (the target's list of backups) before and after the upload.
//!
//! Without `timestamp`, every backup has the same file name. A new backup then replaces the
//! existing file only if the database is known to descend from it. Any other file is renamed first,
//! because it may be the last backup of a lost database.

use std::io::Read;
use std::sync::Arc;

use super::job::{Job, check_leads, may_replace, stamp};
use super::reconcile::CatalogueKeeper;
use super::stage::{self, StagedBackup};
use crate::common::os;
use crate::engine::files::lineage::Lineage;
use crate::engine::running;
use crate::recovery::backends::hashing::{self, MeteredReader};
use crate::recovery::backends::{BackendError, BoxedReader, Copy, FileVersion, LinkState, Waiter};
use crate::recovery::backup::checks::restorable::claims;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::settings::config::BackupCompression;
use crate::recovery::backup::target::Found;
use crate::recovery::core::state::AttemptEvent;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::state::stored::StoredEvent;
use crate::recovery::restore::format::catalogue::{
    BackupRecord, BackupTurn, Catalogue, ClusterStanding, LogAnchor, rfc3339,
};
use crate::recovery::restore::format::{label, zstd_label};
use crate::recovery::restore::{TimelineDivergence, next_alive_at};

/// Maximum number of catalogue entries when `keep` is not set.
const REMEMBERED_MAX: usize = 100;

/// What the record of a new backup needs from the run that uploads it.
#[derive(Clone, Copy)]
pub(super) struct UploadOrder<'o> {
    /// Whether the timetable has caused the run. Otherwise the backup is *extra*, and does not count
    /// towards the retention limits.
    pub(super) is_scheduled: bool,
    /// The diverged timelines that the backup supersedes.
    pub(super) claimed: Option<&'o TimelineDivergence>,
    /// Whether this leader has uploaded a backup before.
    pub(super) has_sent: bool,
}

/// Uploads a backup and records it in the catalogue.
pub(super) fn send(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    staged: &mut StagedBackup,
    catalogue: &mut Catalogue,
    order: UploadOrder<'_>,
) -> Result<BackupRecord, BackupError> {
    let (source, packed_bytes) = staged.source(job.plan.compression)?;
    check_target_space(job, catalogue, packed_bytes, staged.backup.file.bytes)?;
    check_leads(&**job.host, keeper.term())?;
    let seen = if job.plan.timestamp {
        FileVersion::Absent
    } else {
        set_foreign_backup_aside(job, keeper, catalogue, order.has_sent)?
    };
    let stored_bytes = if job.plan.keys.recipients.is_some() { None } else { packed_bytes };
    let mut begun = new_entry(job, staged, catalogue, order)?;
    begun.file.stored_bytes = stored_bytes.unwrap_or(0);
    let (backup, mut source) = prepare_upload(job, &begun, source, packed_bytes)?;
    keeper.update(job, catalogue, |latest| latest.begin(begun.clone()))?;
    let mut metered = MeteredReader::new(&mut source, job.stop.clone());
    let sha256 = Arc::clone(&metered.sha256);
    let mut before_rename = || {
        keeper.record_digest(job, &begun, sha256.get())?;
        may_replace(&**job.host, keeper.term())
    };
    let waiting = job.target.link.wait_during(waiter(job, keeper.term()));
    let sent = job.target.put(&backup, &seen, &mut metered, &mut before_rename);
    let sent = sent.and_then(|()| Ok(metered.finish()?));
    let (stored_bytes, stored_sha256) = match sent {
        Ok(stored) => stored,
        Err(error) => {
            drop(waiting);
            abort_upload(job, keeper, catalogue, &begun);
            return Err(error.into());
        }
    };
    let version = job.target.version(&begun.name).unwrap_or_else(|error| {
        log::debug!("the backup will be identified only by its length: {error}");
        None
    });
    let taken = begun.taken(stored_bytes, Some(stored_sha256), version);
    warn_if_shrunk(job, catalogue, &taken);
    let is_kept = job.keep().is_some() || job.plan.is_append_only;
    keeper.update(job, catalogue, |latest| {
        latest.finish(taken.clone());
        if !is_kept {
            // Old entries are needed only for removing their backups.
            latest.shorten(REMEMBERED_MAX);
        }
    })?;
    Ok(taken)
}

/// Embeds the backup's *label* (metadata that describes it) in the compressed stream and
/// encrypts it. Returns the description for the backend, and the stream to upload.
pub(in crate::recovery::backup) fn prepare_upload(
    job: Job<'_>,
    backup: &BackupRecord,
    mut source: BoxedReader,
    packed_bytes: Option<u64>,
) -> Result<(Copy, impl Read + use<>), BackupError> {
    if job.plan.compression == BackupCompression::Gzip {
        source = Box::new(label::attach_label(source, backup)?);
    } else if job.plan.compression == BackupCompression::Zstd && backup.log.is_some() {
        source = Box::new(zstd_label::attach(source, backup)?);
    }
    let description = Copy {
        name: backup.name.clone(),
        bytes: if job.plan.keys.recipients.is_some() { None } else { packed_bytes },
        index: backup.index,
        tag: backup.tag.clone(),
        taken_at: backup.taken_at,
        sha256: backup.file.sha256.clone(),
    };
    job.target.link.set_database_bytes(backup.file.bytes);
    let source = stage::encrypt(source, &job.plan.keys)?;
    Ok((description, job.status.transfer.counting("sending", source)))
}

/// Returns a callback that lets an upload wait for the end of an outage, and shows the outage
/// in the status.
///
/// Waiting is safe because a staged file holds no snapshot, and a pinned snapshot is released
/// at its usual limits.
pub(in crate::recovery::backup) fn waiter(job: Job<'_>, term: u64) -> Waiter {
    let (status, host) = (job.status.clone(), Arc::clone(job.host));
    let leads = move || host.is_leader() && host.term() == term;
    let is_wanted = running::not_killed_check();
    Arc::new(move |link| {
        status.report(match link {
            LinkState::Moving => AttemptEvent::Resumed,
            LinkState::Silent(reason) | LinkState::Broken(reason) => AttemptEvent::Stalled {
                reason: reason.to_owned(),
                is_broken: matches!(link, LinkState::Broken(_)),
            },
        });
        leads() && is_wanted()
    })
}

/// Builds the catalogue record of a backup whose upload is about to begin.
fn new_entry(
    job: Job<'_>,
    staged: &StagedBackup,
    catalogue: &Catalogue,
    order: UploadOrder<'_>,
) -> Result<BackupRecord, BackupError> {
    let mut backup = staged.backup.clone();
    backup.name = if job.plan.timestamp {
        unused_name(job, catalogue, backup.taken_at)?
    } else {
        job.target.name().to_owned()
    };
    let log = job.status.archive(ArchiveState::timeline).zip(staged.start.clone());
    let same_data = catalogue.newest().filter(|newest| newest.tag == backup.tag);
    backup.standing.alive_at = same_data
        .and_then(|newest| newest.standing.alive_at)
        .max(order.claimed.and_then(|diverged| diverged.alive_at));
    let now = os::unix_milliseconds().unsigned_abs();
    Ok(BackupRecord {
        sequence: catalogue.sequence + 1,
        log: log.map(|(timeline, start)| LogAnchor { timeline, start }),
        log_cost: job.status.archive(ArchiveState::log_cost),
        turn: BackupTurn {
            is_extra: job.plan.timestamp && !order.is_scheduled,
            scheduled_at: None,
        },
        standing: ClusterStanding {
            alive_at: next_alive_at(&backup, &catalogue.others, now).or(backup.standing.alive_at),
            replaces: job.host.replaced(),
            claims: claims(job, catalogue, order.claimed),
            settings: backup.standing.settings,
        },
        ..backup
    })
}

/// Renames the file that the upload would replace, unless the database descends from it.
/// Returns the file version that the upload is allowed to replace.
fn set_foreign_backup_aside(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    catalogue: &mut Catalogue,
    has_sent: bool,
) -> Result<FileVersion, BackupError> {
    let name = job.target.name().to_owned();
    // Look up the file before checking whose it is, so that any later change makes the upload
    // fail.
    let lookup = job.target.find(&name)?;
    if lookup == Found::Absent {
        return Ok(FileVersion::Absent);
    }
    let seen = job.target.version(&name)?.map_or(FileVersion::Unknown, FileVersion::Marked);
    let record = catalogue.taken().find(|entry| entry.name == name).cloned();
    let is_own = match lookup {
        Found::Unknown => descends_from_stored(job, &name, record.as_ref(), has_sent)?,
        _ => record.is_some_and(|record| keeper.files.is_stored(job, &record).unwrap_or(false)),
    };
    if is_own {
        return Ok(seen);
    }
    let other = catalogue.others.iter().rfind(|entry| entry.name == name);
    let taken_at = other.map_or_else(os::unix_milliseconds, |other| other.taken_at);
    let kept_as = unused_name(job, catalogue, taken_at)?;
    let destination = job.target.describe();
    let Lineage { is_kept_from_start, ancestors, .. } = job.host.position().lineage;
    let may_descend =
        !is_kept_from_start || !ancestors.is_empty() || !job.host.replaced().is_empty();
    match job.target.backend.set_aside(&name, &kept_as) {
        // Commands that support only one file name must keep working after a restore from them.
        Err(BackendError::Permanent(_)) if lookup == Found::Unknown && may_descend => {
            return Ok(seen);
        }
        kept => {
            kept.map_err(|error| BackupError::ForeignBackup {
                target: destination.clone(),
                error,
            })?;
        }
    }
    let what = if other.is_some_and(|other| other.is_left) {
        "later than this cluster's data was when it was rolled back"
    } else {
        "not known to belong to this cluster"
    };
    log::warn!("{destination} held a backup that is {what}: it is kept as {kept_as}");
    keeper.update(job, catalogue, |latest| latest.rename_other(&name, &kept_as))?;
    // A target that cannot rename leaves the original in place.
    Ok(if job.target.find(&name)? == Found::Absent { FileVersion::Absent } else { seen })
}

/// Whether the database descends from the file that a command target prints. Also true if the
/// target has no such command. A file without a label must be downloaded in full, so it is
/// checked only for a leader's first upload.
fn descends_from_stored(
    job: Job<'_>,
    name: &str,
    record: Option<&BackupRecord>,
    has_sent: bool,
) -> Result<bool, BackupError> {
    let Some(file) = job.target.fetch(name) else { return Ok(true) };
    if let Some(label) = label::read_label(file) {
        return Ok(job.host.position().continues(&label.data_version(), false));
    }
    let Some(digest) = record.and_then(|record| record.file.stored_sha256.as_ref()) else {
        return Ok(false);
    };
    if has_sent {
        return Ok(true);
    }
    Ok(hashing::digest(&mut job.target.backend.get(name)?, job.stop)? == *digest)
}

/// Cleans up after a failed upload. If that fails too, a later run does it.
fn abort_upload(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    catalogue: &mut Catalogue,
    begun: &BackupRecord,
) {
    let undone = job.target.backend.discard(&begun.name).map_err(BackupError::from);
    let undone = undone
        .and_then(|()| keeper.update(job, catalogue, |latest| latest.forget_begun(begun.sequence)));
    if let Err(error) = undone {
        log::debug!("the leftovers of a failed backup will be removed later: {error}");
    }
}

/// Checks the free space at the target. `bytes` is the size of the uncompressed database.
pub(in crate::recovery::backup) fn check_target_space(
    job: Job<'_>,
    catalogue: &Catalogue,
    stored_bytes: Option<u64>,
    bytes: u64,
) -> Result<(), BackupError> {
    // Estimate the size from the previous backup, if that used the same compression.
    let alike = catalogue.newest().filter(|newest| newest.packed == job.plan.compression.name());
    let guess = alike.map_or(0, |newest| newest.file.stored_bytes.min(bytes));
    let needed = stored_bytes.unwrap_or(guess).saturating_add(job.plan.min_free.bytes());
    job.target.backend.reclaim_space(&job.host.space_source(), needed);
    let Some(free) = job.target.backend.free_bytes() else { return Ok(()) };
    if free < needed {
        let target = job.target.backend.describe();
        return Err(BackupError::NoSpaceAtTarget { target, needed, free });
    }
    Ok(())
}

/// Returns an unused name with a timestamp prefix, even if the clock was set back.
fn unused_name(job: Job<'_>, catalogue: &Catalogue, taken_at: i64) -> Result<String, BackupError> {
    let plain = job.target.name().to_owned();
    let time = stamp(taken_at);
    let mut name = format!("{time}_{plain}");
    let mut number = 1;
    // If the clock was set back, a removed backup may have had this name, and a stale catalogue
    // would mistake the new backup for it.
    let mut listed = catalogue.records.iter().chain(&catalogue.others);
    if job.plan.timestamp && listed.any(|backup| stamp(backup.taken_at) > time) {
        number = catalogue.sequence + 1;
        name = format!("{time}_{number}_{plain}");
    }
    while catalogue.is_known(&name) || matches!(job.target.find(&name)?, Found::Bytes(_)) {
        number += 1;
        name = format!("{time}_{number}_{plain}");
    }
    Ok(name)
}

/// Warns if the database is less than half as large as in the previous backup.
fn warn_if_shrunk(job: Job<'_>, catalogue: &Catalogue, taken: &BackupRecord) {
    let before = catalogue.newest().filter(|before| taken.file.bytes < before.file.bytes / 2);
    let warning = before.map(|before| {
        format!(
            "the database has shrunk by more than half: {} bytes, {} in the backup before ({})",
            taken.file.bytes,
            before.file.bytes,
            rfc3339(before.taken_at)
        )
    });
    if let Some(warning) = &warning {
        log::warn!("{warning}");
    }
    job.status.report(StoredEvent::SizeCompared { warning });
}
