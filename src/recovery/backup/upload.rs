//! Uploads a staged (copied and verified) backup to its target, and records it in the catalogue
//! (the target's list of backups) before and after the upload.
//!
//! Without `timestamp`, every backup has the same file name. A new backup then replaces the
//! existing file only if the database is known to descend from it. Any other file is renamed first,
//! because it may be the last backup of a lost database.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use super::config::BackupCompression;
use super::error::BackupError;
use super::run::{BackupRunner, check_leads, may_replace, stamp};
use super::stage::{self, StagedBackup};
use super::target::Found;
use super::target_status::TargetStatus;
use crate::common::os;
use crate::engine::files::lineage::Lineage;
use crate::engine::running;
use crate::recovery::backends::hashing::{self, MeteredReader};
use crate::recovery::backends::{BackendError, BoxedReader, Copy, FileVersion, LinkState, Waiter};
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue, LogAnchor, rfc3339};
use crate::recovery::restore::{label, next_alive_at, zstd_label};

/// Maximum number of catalogue entries when `keep` is not set.
const REMEMBERED_MAX: usize = 100;

/// A client that waits for a backup is told of an outage after this time. Most outages are shorter.
const REPORT_OUTAGE_AFTER: Duration = Duration::from_mins(1);

impl BackupRunner {
    /// Uploads a backup and records it in the catalogue.
    pub(super) fn send(
        &mut self,
        staged: &mut StagedBackup,
        catalogue: &mut Catalogue,
    ) -> Result<BackupRecord, BackupError> {
        let (source, packed_bytes) = staged.source(self.plan.compression)?;
        self.check_target_space(catalogue, packed_bytes, staged.backup.bytes)?;
        check_leads(&*self.host, self.term)?;
        let seen = if self.plan.timestamp {
            FileVersion::Absent
        } else {
            self.set_foreign_backup_aside(catalogue)?
        };
        let stored_bytes = if self.plan.keys.recipients.is_some() { None } else { packed_bytes };
        let begun = BackupRecord {
            stored_bytes: stored_bytes.unwrap_or(0),
            ..self.new_entry(staged, catalogue)?
        };
        let (backup, mut source) = self.prepare_upload(&begun, source, packed_bytes)?;
        self.update(catalogue, |latest| latest.begin(begun.clone()))?;
        let mut metered = MeteredReader::new(&mut source, self.stop.clone());
        let sha256 = Arc::clone(&metered.sha256);
        let mut before_rename = || {
            self.record_digest(&begun, sha256.get())?;
            may_replace(&*self.host, self.term)
        };
        let waiting = self.target.link.wait_during(self.waiter());
        let sent = self.target.put(&backup, &seen, &mut metered, &mut before_rename);
        let sent = sent.and_then(|()| Ok(metered.finish()?));
        let (stored_bytes, stored_sha256) = match sent {
            Ok(stored) => stored,
            Err(error) => {
                drop(waiting);
                self.abort_upload(catalogue, &begun);
                return Err(error.into());
            }
        };
        let version = self.target.version(&begun.name).unwrap_or_else(|error| {
            log::debug!("the backup will be identified only by its length: {error}");
            None
        });
        let stored_sha256 = Some(stored_sha256);
        let taken = BackupRecord { is_taken: true, stored_bytes, stored_sha256, version, ..begun };
        self.warn_if_shrunk(catalogue, &taken);
        let is_kept = self.plan.keep.is_some() || self.plan.is_append_only;
        self.update(catalogue, |latest| {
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
    pub(super) fn prepare_upload(
        &self,
        backup: &BackupRecord,
        mut source: BoxedReader,
        packed_bytes: Option<u64>,
    ) -> Result<(Copy, impl Read + use<>), BackupError> {
        if self.plan.compression == BackupCompression::Gzip {
            source = Box::new(label::attach_label(source, backup)?);
        } else if self.plan.compression == BackupCompression::Zstd && backup.log.is_some() {
            source = Box::new(zstd_label::attach(source, backup)?);
        }
        let description = Copy {
            name: backup.name.clone(),
            bytes: if self.plan.keys.recipients.is_some() { None } else { packed_bytes },
            index: backup.index,
            tag: backup.tag.clone(),
            taken_at: backup.taken_at,
            sha256: backup.sha256.clone(),
        };
        self.target.link.set_database_bytes(backup.bytes);
        let source = stage::encrypt(source, &self.plan.keys)?;
        Ok((description, self.status.transfer.counting("sending", source)))
    }

    /// Returns a callback that lets an upload wait for the end of an outage, and shows the outage
    /// in the status.
    ///
    /// Waiting is safe because a staged file holds no snapshot, and a pinned snapshot is released
    /// at its usual limits.
    pub(super) fn waiter(&self) -> Waiter {
        let (status, host, term) = (self.status.clone(), Arc::clone(&self.host), self.term);
        let leads = move || host.is_leader() && host.term() == term;
        let before = status.with(|state| (state.failures, state.last_error.clone()));
        let is_wanted = running::not_killed_check();
        Arc::new(move |link| {
            // Count the outage as a failure, so that a shutdown does not wait for this backup.
            status.archive(|log| log.has_backup_failed = !matches!(link, LinkState::Moving));
            status.with(|state| match link {
                LinkState::Moving => {
                    ((state.failures, state.last_error), state.outage) = (before.clone(), None);
                }
                LinkState::Silent(reason) | LinkState::Broken(reason) => {
                    state.failures = before.0.saturating_add(1);
                    state.last_error =
                        Some(format!("{reason}; the upload goes on when the link is back"));
                    state.outage =
                        state.outage.or(matches!(link, LinkState::Broken(_)).then(os::now));
                }
            });
            leads() && is_wanted()
        })
    }

    /// Builds the catalogue record of a backup whose upload is about to begin.
    fn new_entry(
        &mut self,
        staged: &StagedBackup,
        catalogue: &Catalogue,
    ) -> Result<BackupRecord, BackupError> {
        let mut backup = staged.backup.clone();
        backup.name = if self.plan.timestamp {
            self.unused_name(catalogue, backup.taken_at)?
        } else {
            self.target.name().to_owned()
        };
        let log = self.status.archive(|log| log.timeline()).zip(staged.start.clone());
        let same_data = catalogue.newest().filter(|newest| newest.tag == backup.tag);
        backup.alive_at = same_data
            .and_then(|newest| newest.alive_at)
            .max(self.claimed.as_ref().and_then(|diverged| diverged.alive_at));
        let now = os::unix_milliseconds().unsigned_abs();
        Ok(BackupRecord {
            sequence: catalogue.sequence + 1,
            log: log.map(|(timeline, start)| LogAnchor { timeline, start }),
            log_cost: self.status.archive(|log| log.log_cost()),
            is_extra: self.plan.timestamp && !self.is_scheduled,
            alive_at: next_alive_at(&backup, &catalogue.others, now).or(backup.alive_at),
            replaces: self.host.replaced(),
            claims: self.claims(catalogue),
            ..backup
        })
    }

    /// Renames the file that the upload would replace, unless the database descends from it.
    /// Returns the file version that the upload is allowed to replace.
    fn set_foreign_backup_aside(
        &mut self,
        catalogue: &mut Catalogue,
    ) -> Result<FileVersion, BackupError> {
        let name = self.target.name().to_owned();
        // Look up the file before checking whose it is, so that any later change makes the upload
        // fail.
        let lookup = self.target.find(&name)?;
        if lookup == Found::Absent {
            return Ok(FileVersion::Absent);
        }
        let seen = self.target.version(&name)?.map_or(FileVersion::Unknown, FileVersion::Marked);
        let record = catalogue.taken().find(|entry| entry.name == name).cloned();
        let is_own = match lookup {
            Found::Unknown => self.descends_from_stored(&name, record.as_ref())?,
            _ => record.is_some_and(|record| self.is_stored(&record).unwrap_or(false)),
        };
        if is_own {
            return Ok(seen);
        }
        let other = catalogue.others.iter().rfind(|entry| entry.name == name);
        let taken_at = other.map_or_else(os::unix_milliseconds, |other| other.taken_at);
        let kept_as = self.unused_name(catalogue, taken_at)?;
        let destination = self.target.describe();
        let Lineage { is_kept_from_start, ancestors, .. } = self.host.position().lineage;
        let may_descend =
            !is_kept_from_start || !ancestors.is_empty() || !self.host.replaced().is_empty();
        match self.target.backend.set_aside(&name, &kept_as) {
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
        self.update(catalogue, |latest| latest.rename_other(&name, &kept_as))?;
        // A target that cannot rename leaves the original in place.
        Ok(if self.target.find(&name)? == Found::Absent { FileVersion::Absent } else { seen })
    }

    /// Whether the database descends from the file that a command target prints. Also true if the
    /// target has no such command. A file without a label must be downloaded in full, so it is
    /// checked only for a leader's first upload.
    fn descends_from_stored(
        &self,
        name: &str,
        record: Option<&BackupRecord>,
    ) -> Result<bool, BackupError> {
        let Some(file) = self.target.fetch(name) else { return Ok(true) };
        if let Some(label) = label::read_label(file) {
            return Ok(self.host.position().continues(&label.data_version(), false));
        }
        let Some(digest) = record.and_then(|record| record.stored_sha256.as_ref()) else {
            return Ok(false);
        };
        if self.sent_tag.is_some() {
            return Ok(true);
        }
        Ok(hashing::digest(&mut self.target.backend.get(name)?, &self.stop)? == *digest)
    }

    /// Cleans up after a failed upload. If that fails too, a later run does it.
    fn abort_upload(&mut self, catalogue: &mut Catalogue, begun: &BackupRecord) {
        let undone = self.target.backend.discard(&begun.name).map_err(BackupError::from);
        let undone = undone
            .and_then(|()| self.update(catalogue, |latest| latest.forget_begun(begun.sequence)));
        if let Err(error) = undone {
            log::debug!("the leftovers of a failed backup will be removed later: {error}");
        }
    }

    /// Checks the free space at the target. `bytes` is the size of the uncompressed database.
    pub(super) fn check_target_space(
        &self,
        catalogue: &Catalogue,
        stored_bytes: Option<u64>,
        bytes: u64,
    ) -> Result<(), BackupError> {
        // Estimate the size from the previous backup, if that used the same compression.
        let alike =
            catalogue.newest().filter(|newest| newest.packed == self.plan.compression.name());
        let guess = alike.map_or(0, |newest| newest.stored_bytes.min(bytes));
        let needed = stored_bytes.unwrap_or(guess).saturating_add(self.plan.min_free.bytes());
        self.target.backend.reclaim_space(needed);
        let Some(free) = self.target.backend.free_bytes() else { return Ok(()) };
        if free < needed {
            let target = self.target.backend.describe();
            return Err(BackupError::NoSpaceAtTarget { target, needed, free });
        }
        Ok(())
    }

    /// Returns an unused name with a timestamp prefix, even if the clock was set back.
    fn unused_name(&mut self, catalogue: &Catalogue, taken_at: i64) -> Result<String, BackupError> {
        let plain = self.target.name().to_owned();
        let time = stamp(taken_at);
        let mut name = format!("{time}_{plain}");
        let mut number = 1;
        // If the clock was set back, a removed backup may have had this name, and a stale catalogue
        // would mistake the new backup for it.
        let mut listed = catalogue.records.iter().chain(&catalogue.others);
        if self.plan.timestamp && listed.any(|backup| stamp(backup.taken_at) > time) {
            number = catalogue.sequence + 1;
            name = format!("{time}_{number}_{plain}");
        }
        while catalogue.is_known(&name) || matches!(self.target.find(&name)?, Found::Bytes(_)) {
            number += 1;
            name = format!("{time}_{number}_{plain}");
        }
        Ok(name)
    }

    /// Warns if the database is less than half as large as in the previous backup.
    fn warn_if_shrunk(&self, catalogue: &Catalogue, taken: &BackupRecord) {
        let before = catalogue.newest().filter(|before| taken.bytes < before.bytes / 2);
        let warning = before.map(|before| {
            format!(
                "the database has shrunk by more than half: {} bytes, {} in the backup before ({})",
                taken.bytes,
                before.bytes,
                rfc3339(before.taken_at)
            )
        });
        if let Some(warning) = &warning {
            log::warn!("{warning}");
        }
        self.status.with(|state| state.shrunk = warning);
    }
}

impl TargetStatus {
    /// Returns the error if the running upload has been waiting for a connection for a long time.
    pub(super) fn long_outage(&self) -> Option<String> {
        let is_long = |since| os::since(since) >= REPORT_OUTAGE_AFTER;
        self.with(|state| state.outage.is_some_and(is_long).then(|| state.last_error.clone()))?
    }
}
