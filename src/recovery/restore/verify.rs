//! Implements `quorlite verify`, which shows from another machine that a restore would work.
//!
//! It restores the newest state into a temporary directory and checks the database. With an archive
//! (the Raft log at the target), it also checks that the previous backup plus the log reproduces
//! the newest backup.

use std::path::Path;

use super::archive_set::ArchiveSet;
use super::choices::TimelineOptions;
use super::error::FetchError;
use super::fetch::BackupCandidates;
use super::location::TargetLocation;
use super::moment::{Moment, Point};
use super::store::ArchiveError;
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
    /// If timelines have diverged, the message with which a restore would ask the user to choose.
    /// The timeline that was stored last is verified in that case.
    pub(crate) question: Option<String>,
}

/// Checks the newest backup, and the archive if the target has a log. It works in the empty
/// directory `temp_dir`. Unlike a restore, it never falls back to an older backup. `command` is the
/// start of the commands that are suggested for diverged timelines.
pub(crate) fn verify(
    location: &TargetLocation,
    has_log: bool,
    command: &str,
    temp_dir: &Path,
) -> Result<VerifiedBackup, ArchiveError> {
    let (stop, locations) = (Stop::default(), std::slice::from_ref(location));
    let verify = |accepts_any| -> Result<VerifiedBackup, FetchError> {
        let flag = if has_log { "--at latest" } else { "--newest-copy" };
        let options = TimelineOptions {
            command: format!("{command} {flag}"),
            accepts_any,
            ..TimelineOptions::default()
        };
        if has_log {
            let archive = ArchiveSet::open(locations, options, &stop, &mut drop)?
                .pick(Moment::Latest, &mut drop)?;
            let (backup, end, verified_from) = archive.verify(temp_dir)?;
            let (time, end) = (Some(end.time), Some(end));
            return Ok(VerifiedBackup { backup, time, end, verified_from, question: None });
        }
        let backup = BackupCandidates::from_locations(locations, options, &stop)?
            .newest(&temp_dir.join("copy"))?
            .backup;
        let time = Some(backup.taken_at).filter(|time| *time > 0);
        Ok(VerifiedBackup {
            backup: backup.name,
            time,
            end: None,
            verified_from: None,
            question: None,
        })
    };
    Ok(match verify(false) {
        Err(FetchError::Diverged(question)) => {
            VerifiedBackup { question: Some(question), ..verify(true)? }
        }
        // Retention may have deleted a file during the first attempt.
        Err(FetchError::Archive(ArchiveError::Damaged(_))) => verify(true)?,
        first => first?,
    })
}
