//! Implements `quorlite verify`, which shows from another machine that a restore would work.
//!
//! It restores the newest state into a temporary directory and checks the database. With an archive
//! (the Raft log at the target), it also checks that the previous backup plus the log reproduces
//! the newest backup. It asks the same planner as a restore, and fails whenever that refuses.

use std::path::Path;

use super::building::fetch::BackupCandidates;
use super::building::purpose::RestorePurpose;
use super::choosing::archive_set::ArchiveSet;
use super::choosing::choices::TimelineOptions;
use super::choosing::moment::{Moment, Point};
use super::error::FetchError;
use super::format::settings_file::StoredSettings;
use super::reading::location::TargetLocation;
use super::reading::open_target::OpenTarget;
use super::reading::reader::Archive;
use super::reading::store::ArchiveError;
use crate::common::util::stop::Stop;

/// What has passed the checks.
pub(crate) struct VerifiedBackup {
    /// The name of the newest backup.
    pub(crate) backup: String,
    /// The time of the newest state, in milliseconds since 1970, if the target records it.
    pub(crate) time: Option<i64>,
    /// The end of the log, if there is an archive.
    pub(crate) end: Option<Point>,
    /// The older backup from which the log was shown to reproduce the newest one.
    pub(crate) verified_from: Option<String>,
    /// The ranges of earlier entries whose states the archive cannot restore.
    pub(crate) gaps: Vec<[u64; 2]>,
}

/// Checks the newest backup, and the archive if the target holds one or `has_log` says that it
/// should. It works in the empty directory `temp_dir`. Unlike a restore, it never falls back to an
/// older backup. `command` is the start of the commands that a refusal suggests.
pub(crate) fn verify(
    location: &TargetLocation,
    has_log: bool,
    command: &str,
    temp_dir: &Path,
) -> Result<VerifiedBackup, ArchiveError> {
    let (stop, locations) = (Stop::default(), std::slice::from_ref(location));
    let verify = || -> Result<VerifiedBackup, FetchError> {
        let (verified, cluster) = match plan(locations, has_log, command, &stop)? {
            NewestState::Log(archive) => {
                let archive = archive.with_purpose(RestorePurpose::File);
                let (backup, end, verified_from) =
                    super::building::rebuild::verify(&archive, temp_dir)?;
                let (time, end) = (Some(end.time), Some(end));
                let cluster = archive.cluster().unwrap_or_default().to_owned();
                let gaps = archive.index.gaps_with_writes();
                (VerifiedBackup { backup, time, end, verified_from, gaps }, cluster)
            }
            NewestState::Backup(mut candidates) => {
                candidates.purpose = RestorePurpose::File;
                let (record, _) = candidates.newest(&temp_dir.join("copy"))?;
                let time = Some(record.taken_at).filter(|time| *time > 0);
                let cluster = record.cluster().to_owned();
                let (backup, gaps) = (record.name, Vec::new());
                (VerifiedBackup { backup, time, end: None, verified_from: None, gaps }, cluster)
            }
        };
        // A restore into a new cluster needs the settings too, unless its key is only for the data.
        match StoredSettings::read(locations, &cluster, &stop) {
            Err(error) if !error.is_locked() => Err(error.into()),
            Ok(_) | Err(_) => Ok(verified),
        }
    };
    Ok(match verify() {
        // Retention may have deleted a file during the first attempt.
        Err(FetchError::Archive(ArchiveError::Damaged(_))) => verify()?,
        first => first?,
    })
}

/// Fails if a restore from all these targets would be refused. Each of them may be valid by itself,
/// and yet hold another cluster than the others.
pub(crate) fn verify_together(
    locations: &[TargetLocation],
    has_log: bool,
    command: &str,
) -> Result<(), ArchiveError> {
    if let NewestState::Backup(mut candidates) =
        plan(locations, has_log, command, &Stop::default())?
    {
        candidates.choose()?;
    }
    Ok(())
}

/// Whether the newest state is a full backup, at targets whose configuration has no log. A plain
/// restore then takes that backup, just as `verify` checks it.
pub(crate) fn ends_with_backup(locations: &[TargetLocation]) -> Result<bool, ArchiveError> {
    match plan(locations, false, "", &Stop::default()).map_err(ArchiveError::from) {
        Ok(state) => Ok(matches!(state, NewestState::Backup(_))),
        // Another attempt would wait for the same outage again.
        Err(error @ ArchiveError::Target(_)) if locations.len() == 1 => Err(error),
        // The restore explains this in terms of its own options.
        Err(_) => Ok(false),
    }
}

/// Where the newest state at the targets is.
enum NewestState {
    Log(Box<Archive>),
    Backup(Box<BackupCandidates>),
}

fn plan(
    locations: &[TargetLocation],
    has_log: bool,
    command: &str,
    stop: &Stop,
) -> Result<NewestState, FetchError> {
    let options = |flag| TimelineOptions {
        command: format!("{command} {flag}"),
        ..TimelineOptions::default()
    };
    let mut has_archive = has_log;
    for location in locations {
        has_archive = has_archive || OpenTarget::for_location(location, stop)?.has_archive(stop)?;
    }
    if has_archive {
        let archives = ArchiveSet::open(locations, options("--at latest"), stop, &mut drop)?;
        match archives.pick(Moment::Latest, &mut drop) {
            // The log was turned off, and full backups have been taken since.
            Err(FetchError::BackupIsLater(_)) if !has_log => {}
            picked => return Ok(NewestState::Log(Box::new(picked?))),
        }
    }
    let candidates = BackupCandidates::from_locations(locations, options("--newest-copy"), stop)?;
    Ok(NewestState::Backup(Box::new(candidates)))
}
