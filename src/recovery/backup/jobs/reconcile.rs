//! Keeps the catalogue (a target's list of backups) consistent with the files that are actually at
//! the target.
//!
//! A backup is recorded as *begun* before its upload and as *taken* afterwards. After a crash, the
//! next leader completes or cleans up the begun records. A listed backup may also no longer match the
//! configuration, so this module checks it before the leader relies on it.
//!
//! Several clusters may share a catalogue. A cluster restored from this one *claims* to be its
//! successor. If this cluster is in fact still running, it cancels the claim by recording a *sign
//! of life* (`alive_at`) on its newest backup.

use std::time::Duration;

use super::job::{Job, may_replace, stamp};
use super::stored_backups::BackupInspector;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::common::util::compact_bytes::CompactBytes;
use crate::recovery::backends::{self, BackendError, BackendKind};
use crate::recovery::backup::checks::restorable::check_not_replaced;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::removal::recorded_retention::record_retention;
use crate::recovery::backup::removal::recorded_retention::settle_retention;
use crate::recovery::backup::removal::recorded_retention::unsaved_retention;
use crate::recovery::core::safeguards::Safeguards;
use crate::recovery::restore;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue, CatalogueError};
use crate::recovery::restore::reading::{backup_files, catalogue_file};

/// How long to wait for a new leader to apply the entries of its predecessor.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Reads and changes the catalogue for the jobs of one target.
pub(in crate::recovery::backup) struct CatalogueKeeper {
    /// The catalogue as last read or saved, for targets that cannot return it.
    cached: Option<Catalogue>,
    /// The term in which leadership was confirmed when the catalogue was last loaded.
    term: u64,
    /// The retention that was last in force on this host.
    remembered: Option<Safeguards>,
    /// Compares the records with their files.
    pub(in crate::recovery::backup) files: BackupInspector,
}

impl CatalogueKeeper {
    pub(in crate::recovery::backup) fn new(remembered: Option<Safeguards>) -> Self {
        Self { cached: None, term: 0, remembered, files: BackupInspector::default() }
    }

    pub(in crate::recovery::backup) fn cached(&self) -> Option<&Catalogue> {
        self.cached.as_ref()
    }

    pub(in crate::recovery::backup) fn term(&self) -> u64 {
        self.term
    }

    /// Drops the cached catalogue, because another leader may change the stored one.
    pub(super) fn forget(&mut self) {
        self.cached = None;
    }

    /// Reads the current catalogue.
    fn read(&mut self, job: Job<'_>) -> Result<Catalogue, BackupError> {
        if !job.target.is_shared()
            && let Some(known) = &self.cached
        {
            return Ok(known.clone());
        }
        let read = job.target.catalogue().inspect_err(|_| stats::add(Stat::UploadSumsFailed, 1))?;
        let Some(bytes) = read else { return self.without_catalogue(job) };
        match parse(job, &bytes) {
            Ok(catalogue) => Ok(catalogue.for_timeline(&job.host.position())),
            Err(CatalogueError::Newer) => {
                Err(BackupError::NewerCatalogue { target: job.target.describe() })
            }
            Err(CatalogueError::Damaged(reason)) => replace_damaged(job, reason),
        }
    }

    /// Handles a missing catalogue. Uses the cached one if the credentials may not read the
    /// catalogue, or if the target still has the newest backup. Otherwise starts an empty one.
    fn without_catalogue(&mut self, job: Job<'_>) -> Result<Catalogue, BackupError> {
        let Some(known) = self.cached.clone() else { return Ok(Catalogue::default()) };
        if job.target.hides_catalogue() {
            return Ok(known);
        }
        let is_there = match known.newest() {
            Some(newest) => self.files.is_stored(job, newest)?,
            None => false,
        };
        Ok(if is_there { known } else { Catalogue::default() })
    }

    /// Re-reads the catalogue, applies `change` and saves the result.
    pub(in crate::recovery::backup) fn update(
        &mut self,
        job: Job<'_>,
        catalogue: &mut Catalogue,
        change: impl FnOnce(&mut Catalogue),
    ) -> Result<(), BackupError> {
        let read = self.read(job)?;
        // An empty catalogue must not overwrite one that was only temporarily invisible.
        if read == Catalogue::default() && catalogue.newest().is_some() {
            return Err(BackupError::VanishedCatalogue { target: job.target.describe() });
        }
        *catalogue = read;
        change(catalogue);
        record_retention(job, catalogue);
        let (origin, term) = (&**job.host, self.term);
        job.target.save_catalogue(catalogue.summed(), &mut || may_replace(origin, term))?;
        self.cached = Some(catalogue.clone());
        Ok(())
    }

    /// Confirms leadership, reads the catalogue and resolves this cluster's unfinished uploads.
    /// Uploads by other clusters are left alone, because they may still be running.
    pub(in crate::recovery::backup) fn load(
        &mut self,
        job: Job<'_>,
    ) -> Result<Catalogue, BackupError> {
        self.term = job.host.confirm_lead()?;
        // Ignore a timeout: a damaged database applies no entries, and needs a backup all the more.
        job.host.wait_applied(APPLY_WAIT_MAX).ok();
        job.target.backend.check()?;
        let mut catalogue = self.read(job)?;
        self.remembered = settle_retention(job, &catalogue, self.remembered);
        // Record now that this cluster's history has diverged from those backups. After more
        // writes, the log indexes would no longer show it.
        if self.cached.is_none()
            && catalogue.others.iter().any(|backup| backup.is_left)
            && job.check_keys(&catalogue).is_ok()
        {
            self.update(job, &mut catalogue, |_| ())?;
        }
        let destination = job.target.describe();
        let begun: Vec<BackupRecord> =
            catalogue.records.iter().filter(|entry| !entry.is_taken).cloned().collect();
        for entry in begun {
            let name = &entry.name;
            let mut cleared = job.target.backend.discard(name);
            if let Some(taken) = find_completed_upload(job, &catalogue, &entry)? {
                log::info!("found a complete backup from before a crash at {destination}: {name}");
                self.update(job, &mut catalogue, |latest| latest.finish(taken))?;
                continue;
            }
            let is_claimed =
                catalogue.taken().chain(&catalogue.others).any(|other| other.name == entry.name)
                    || catalogue.folded_names().contains(&**name);
            if job.plan.timestamp && !is_claimed {
                cleared = cleared.and(job.target.backend.remove(&entry.name));
            }
            // A cleanup may fail permanently, and must not prevent all later backups.
            match cleared {
                Ok(()) => {
                    log::info!(
                        "removed the leftovers of an unfinished backup at {destination}: {name}"
                    );
                }
                Err(error) => log::warn!(
                    "if the unfinished backup {name} has left a file at {destination}, remove it: {error}"
                ),
            }
            self.update(job, &mut catalogue, |latest| latest.forget_begun(entry.sequence))?;
        }
        self.record_sign_of_life(job, &mut catalogue);
        if catalogue.newest().is_some()
            && unsaved_retention(job, &catalogue).is_some()
            && job.check_keys(&catalogue).is_ok()
            && let Err(error) = self.update(job, &mut catalogue, |_| ())
        {
            log::warn!("the catalogue does not record the retention yet: {error}");
        }
        self.cached = Some(catalogue.clone());
        job.report_catalogue(&catalogue);
        Ok(catalogue)
    }

    /// Reads the catalogue between two backups, and records a sign of life if one is needed.
    pub(in crate::recovery::backup) fn look_for_claims(
        &mut self,
        job: Job<'_>,
    ) -> Option<Catalogue> {
        if !job.target.is_shared() {
            return self.cached.clone();
        }
        self.term = job.host.confirm_lead().ok()?;
        let Some(bytes) = job.target.catalogue().ok()? else {
            return self.store_lost_catalogue(job);
        };
        let mut catalogue = parse(job, &bytes).ok()?.for_timeline(&job.host.position());
        self.record_sign_of_life(job, &mut catalogue);
        Some(catalogue)
    }

    /// Stores the cached catalogue again after it has disappeared, because it may be the only
    /// record of a sign of life.
    fn store_lost_catalogue(&mut self, job: Job<'_>) -> Option<Catalogue> {
        let mut known = self.cached.clone().filter(|cached| !cached.others.is_empty())?;
        known.newest()?;
        job.check_keys(&known).and_then(|()| self.update(job, &mut known, |_| ())).ok()?;
        Some(known)
    }

    /// Records that this cluster still runs, if another cluster claims to be its successor, as
    /// after a restore drill.
    fn record_sign_of_life(&mut self, job: Job<'_>, catalogue: &mut Catalogue) {
        let now = os::unix_milliseconds().unsigned_abs();
        let Some(newest) = catalogue.newest() else { return };
        let Some(alive_at) = restore::next_alive_at(newest, &catalogue.others, now) else { return };
        if job.check_keys(catalogue).and(check_not_replaced(job, catalogue)).is_err() {
            return;
        }
        let mut changed = catalogue.clone();
        let saved = self.update(job, &mut changed, |latest| {
            if let Some(newest) = latest.newest_mut() {
                newest.standing.alive_at = Some(alive_at);
            }
        });
        match saved {
            Ok(()) => *catalogue = changed,
            Err(error) => log::warn!(
                "another cluster was restored from this one, and the catalogue does not say yet \
                 that this one still runs: {error}"
            ),
        }
    }

    /// Records the digest of an upload before it replaces a file in a directory. After a crash,
    /// nothing else distinguishes the new file from an old one that was touched or damaged.
    pub(super) fn record_digest(
        &self,
        job: Job<'_>,
        begun: &BackupRecord,
        sha256: Option<&String>,
    ) -> Result<(), BackendError> {
        if job.plan.timestamp || job.target.backend.kind() != BackendKind::Folder {
            return Ok(());
        }
        let bytes = backends::optional(catalogue_file::fetch(&*job.target.backend))?;
        // A lost catalogue has no entry that could be completed.
        let Some(Ok(mut catalogue)) = bytes.map(|bytes| parse(job, &bytes)) else { return Ok(()) };
        for entry in &mut catalogue.records {
            if !entry.is_taken && entry.sequence == begun.sequence && entry.tag == begun.tag {
                entry.file.stored_sha256 = sha256.cloned();
            }
        }
        job.target.save_catalogue(catalogue.summed(), &mut || may_replace(&**job.host, self.term))
    }

    /// Corrects the time of the newest backup, which this process took while the clock was wrong.
    pub(super) fn correct_newest_time(&mut self, job: Job<'_>, taken_at: i64) {
        let Some(mut catalogue) = self.cached.clone() else { return };
        let noted = self.update(job, &mut catalogue, |latest| latest.restamp(taken_at));
        if let Err(error) = noted {
            log::warn!("the newest backup has a wrong time in the catalogue: {error}");
        }
    }
}

/// The catalogue of a command is not folded, because the nodes hand it to readers as a whole.
fn parse(job: Job<'_>, bytes: &CompactBytes) -> Result<Catalogue, CatalogueError> {
    catalogue_file::parse_for_change(bytes, job.plan.address.kind != "exec")
}

/// Sets a damaged catalogue aside. The backups that it lists are never overwritten or removed.
fn replace_damaged(job: Job<'_>, reason: String) -> Result<Catalogue, BackupError> {
    let destination = job.target.describe();
    let name = job.target.catalogue_name();
    let kept_as = format!("{name}.damaged-{}", stamp(os::unix_milliseconds()));
    match job.target.backend.set_aside(&name, &kept_as) {
        Ok(()) => log::warn!(
            "the catalogue at {destination} is damaged ({reason}): it is kept as {kept_as}, and a new one begins"
        ),
        Err(error) if job.target.is_shared() => {
            return Err(BackupError::DamagedCatalogue { target: destination, reason, error });
        }
        Err(_) => log::warn!("the list of backups is damaged, and a new one begins: {reason}"),
    }
    Ok(Catalogue::default())
}

/// Returns the completed record for `begun` if a file has its name and matches no other record.
/// A file that replaces another in a directory must also have the recorded digest.
fn find_completed_upload(
    job: Job<'_>,
    catalogue: &Catalogue,
    begun: &BackupRecord,
) -> Result<Option<BackupRecord>, BackupError> {
    let records = catalogue.taken().chain(&catalogue.others);
    let mut same_name = records.filter(|entry| entry.name == begun.name).peekable();
    let needs_digest = same_name.peek().is_some() || begun.file.stored_sha256.is_some();
    // Another cluster's begun entry has no version, so the file may be that cluster's.
    let is_new = |version: &String| {
        same_name.all(|entry| entry.file.version.as_ref().is_some_and(|known| known != version))
    };
    let stored = backup_files::as_stored(&*job.target.backend, begun, is_new)?;
    Ok(stored
        .filter(|stored| !needs_digest || stored.file.stored_sha256 == begun.file.stored_sha256))
}
