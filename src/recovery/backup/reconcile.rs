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

use super::error::BackupError;
use super::run::{BackupRunner, may_replace, stamp};
use super::target::Found;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::common::util::compact_bytes::CompactBytes;
use crate::recovery::backends::{self, BackendError, BackendKind};
use crate::recovery::restore;
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue, CatalogueError};

/// An append-only target gets a new backup of an unchanged database after 23 hours. Otherwise a
/// rule at the target that removes old files could remove the last backup.
const RENEW_MS: i64 = 23 * 3_600_000;

/// How long to wait for a new leader to apply the entries of its predecessor.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(10);

impl BackupRunner {
    /// Reads the current catalogue.
    fn read(&mut self) -> Result<Catalogue, BackupError> {
        if !self.target.is_shared()
            && let Some(known) = &self.cached_catalogue
        {
            return Ok(known.clone());
        }
        let read =
            self.target.catalogue().inspect_err(|_| stats::add(Stat::UploadSumsFailed, 1))?;
        let Some(bytes) = read else { return self.without_catalogue() };
        match self.parse(&bytes) {
            Ok(catalogue) => Ok(catalogue.for_timeline(&self.host.position())),
            Err(CatalogueError::Newer) => {
                Err(BackupError::NewerCatalogue { target: self.target.describe() })
            }
            Err(CatalogueError::Damaged(reason)) => self.replace_damaged(reason),
        }
    }

    /// The catalogue of a command is not folded, because the nodes hand it to readers as a whole.
    fn parse(&self, bytes: &CompactBytes) -> Result<Catalogue, CatalogueError> {
        let mut catalogue = Catalogue::read(bytes, self.plan.address.kind != "exec")?;
        // A changed digit must not shorten a retention.
        if !Catalogue::has_valid_sum(bytes) {
            catalogue.retention.clear();
        }
        Ok(catalogue)
    }

    /// Handles a missing catalogue. Uses the cached one if the credentials may not read the
    /// catalogue, or if the target still has the newest backup. Otherwise starts an empty one.
    fn without_catalogue(&mut self) -> Result<Catalogue, BackupError> {
        let Some(known) = self.cached_catalogue.clone() else { return Ok(Catalogue::default()) };
        if self.target.hides_catalogue {
            return Ok(known);
        }
        let is_there = match known.newest() {
            Some(newest) => self.is_stored(newest)?,
            None => false,
        };
        Ok(if is_there { known } else { Catalogue::default() })
    }

    /// Sets a damaged catalogue aside. The backups that it lists are never overwritten or removed.
    fn replace_damaged(&mut self, reason: String) -> Result<Catalogue, BackupError> {
        let destination = self.target.describe();
        let name = self.target.catalogue_name();
        let kept_as = format!("{name}.damaged-{}", stamp(os::unix_milliseconds()));
        match self.target.backend.set_aside(&name, &kept_as) {
            Ok(()) => log::warn!(
                "the catalogue at {destination} is damaged ({reason}): it is kept as {kept_as}, and a new one begins"
            ),
            Err(error) if self.target.is_shared() => {
                return Err(BackupError::DamagedCatalogue { target: destination, reason, error });
            }
            Err(_) => log::warn!("the list of backups is damaged, and a new one begins: {reason}"),
        }
        Ok(Catalogue::default())
    }

    /// Re-reads the catalogue, applies `change` and saves the result.
    pub(super) fn update(
        &mut self,
        catalogue: &mut Catalogue,
        change: impl FnOnce(&mut Catalogue),
    ) -> Result<(), BackupError> {
        let read = self.read()?;
        // An empty catalogue must not overwrite one that was only temporarily invisible.
        if read == Catalogue::default() && catalogue.newest().is_some() {
            return Err(BackupError::VanishedCatalogue { target: self.target.describe() });
        }
        *catalogue = read;
        change(catalogue);
        self.record_retention(catalogue);
        let (origin, term) = (&*self.host, self.term);
        self.target.save_catalogue(catalogue.summed(), &mut || may_replace(origin, term))?;
        self.cached_catalogue = Some(catalogue.clone());
        Ok(())
    }

    /// Confirms leadership, reads the catalogue and resolves this cluster's unfinished uploads.
    /// Uploads by other clusters are left alone, because they may still be running.
    pub(super) fn load(&mut self) -> Result<Catalogue, BackupError> {
        self.term = self.host.confirm_lead()?;
        // Ignore a timeout: a damaged database applies no entries, and needs a backup all the more.
        self.host.wait_applied(APPLY_WAIT_MAX).ok();
        self.target.backend.check()?;
        let mut catalogue = self.read()?;
        self.settle_retention(&catalogue);
        // Record now that this cluster's history has diverged from those backups. After more
        // writes, the log indexes would no longer show it.
        if self.cached_catalogue.is_none()
            && catalogue.others.iter().any(|backup| backup.is_left)
            && self.check_keys(&catalogue).is_ok()
        {
            self.update(&mut catalogue, |_| ())?;
        }
        let destination = self.target.describe();
        let begun: Vec<BackupRecord> =
            catalogue.records.iter().filter(|entry| !entry.is_taken).cloned().collect();
        for entry in begun {
            let name = &entry.name;
            let mut cleared = self.target.backend.discard(name);
            if let Some(taken) = self.find_completed_upload(&catalogue, &entry)? {
                log::info!("found a complete backup from before a crash at {destination}: {name}");
                self.update(&mut catalogue, |latest| latest.finish(taken))?;
                continue;
            }
            let is_claimed =
                catalogue.taken().chain(&catalogue.others).any(|other| other.name == entry.name)
                    || catalogue.folded_names().contains(&**name);
            if self.plan.timestamp && !is_claimed {
                cleared = cleared.and(self.target.backend.remove(&entry.name));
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
            self.update(&mut catalogue, |latest| latest.forget_begun(entry.sequence))?;
        }
        self.record_sign_of_life(&mut catalogue);
        if catalogue.newest().is_some()
            && self.unsaved_retention(&catalogue).is_some()
            && self.check_keys(&catalogue).is_ok()
            && let Err(error) = self.update(&mut catalogue, |_| ())
        {
            log::warn!("the catalogue does not record the retention yet: {error}");
        }
        self.cached_catalogue = Some(catalogue.clone());
        let replaced = self.host.replaced();
        self.status.with(|state| state.replaced = replaced);
        self.status.record_catalogue(&catalogue);
        Ok(catalogue)
    }

    /// Reads the catalogue between two backups, and records a sign of life if one is needed.
    pub(super) fn look_for_claims(&mut self) -> Option<Catalogue> {
        if !self.target.is_shared() {
            return self.cached_catalogue.clone();
        }
        self.term = self.host.confirm_lead().ok()?;
        let Some(bytes) = self.target.catalogue().ok()? else { return self.store_lost_catalogue() };
        let mut catalogue = self.parse(&bytes).ok()?.for_timeline(&self.host.position());
        self.record_sign_of_life(&mut catalogue);
        Some(catalogue)
    }

    /// Stores the cached catalogue again after it has disappeared, because it may be the only
    /// record of a sign of life.
    fn store_lost_catalogue(&mut self) -> Option<Catalogue> {
        let mut known = self.cached_catalogue.clone().filter(|cached| !cached.others.is_empty())?;
        known.newest()?;
        self.check_keys(&known).and_then(|()| self.update(&mut known, |_| ())).ok()?;
        Some(known)
    }

    /// Records that this cluster still runs, if another cluster claims to be its successor, as
    /// after a restore drill.
    fn record_sign_of_life(&mut self, catalogue: &mut Catalogue) {
        let now = os::unix_milliseconds().unsigned_abs();
        let Some(newest) = catalogue.newest() else { return };
        let Some(alive_at) = restore::next_alive_at(newest, &catalogue.others, now) else { return };
        if self.check_keys(catalogue).and(self.check_not_replaced(catalogue)).is_err() {
            return;
        }
        let mut changed = catalogue.clone();
        let saved = self.update(&mut changed, |latest| {
            if let Some(newest) = latest.newest_mut() {
                newest.alive_at = Some(alive_at);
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
        begun: &BackupRecord,
        sha256: Option<&String>,
    ) -> Result<(), BackendError> {
        if self.plan.timestamp || self.target.backend.kind() != BackendKind::Folder {
            return Ok(());
        }
        let bytes =
            backends::optional(self.target.backend.read_compact(&self.target.catalogue_name()))?;
        // A lost catalogue has no entry that could be completed.
        let Some(Ok(mut catalogue)) = bytes.map(|bytes| self.parse(&bytes)) else { return Ok(()) };
        for entry in &mut catalogue.records {
            if !entry.is_taken && entry.sequence == begun.sequence && entry.tag == begun.tag {
                entry.stored_sha256 = sha256.cloned();
            }
        }
        self.target.save_catalogue(catalogue.summed(), &mut || may_replace(&*self.host, self.term))
    }

    /// Returns the completed record for `begun` if a file has its name and matches no other record.
    /// A file that replaces another in a directory must also have the recorded digest.
    fn find_completed_upload(
        &mut self,
        catalogue: &Catalogue,
        begun: &BackupRecord,
    ) -> Result<Option<BackupRecord>, BackupError> {
        let Found::Bytes(stored_bytes) = self.target.find(&begun.name)? else { return Ok(None) };
        let Some(version) = self.target.version(&begun.name)? else { return Ok(None) };
        let records = catalogue.taken().chain(&catalogue.others);
        // Another cluster's begun entry has no version, so the file may be that cluster's.
        let mut same_name = records.filter(|entry| entry.name == begun.name).peekable();
        let needs_digest = same_name.peek().is_some() || begun.stored_sha256.is_some();
        let is_new =
            |entry: &BackupRecord| entry.version.as_ref().is_some_and(|known| *known != version);
        if !same_name.all(is_new) {
            return Ok(None);
        }
        let (stored_sha256, version) = (self.target.backend.digest(&begun.name)?, Some(version));
        if needs_digest && stored_sha256 != begun.stored_sha256 {
            return Ok(None);
        }
        Ok(Some(BackupRecord {
            is_taken: true,
            stored_bytes,
            stored_sha256,
            version,
            ..begun.clone()
        }))
    }

    /// Corrects the time of the newest backup, which this process took while the clock was wrong.
    pub(super) fn correct_newest_time(&mut self, taken_at: i64) {
        let Some(mut catalogue) = self.cached_catalogue.clone() else { return };
        let noted = self.update(&mut catalogue, |latest| latest.restamp(taken_at));
        if let Err(error) = noted {
            log::warn!("the newest backup has a wrong time in the catalogue: {error}");
        }
    }

    /// Fails if this node would store an unencrypted backup where the last one was encrypted.
    pub(super) fn check_keys(&self, catalogue: &Catalogue) -> Result<(), BackupError> {
        let newest = catalogue.newest().or(catalogue.others.last());
        Ok(self
            .plan
            .keys
            .may_follow(newest.is_some_and(|backup| !backup.encrypted_to.is_empty()))?)
    }

    /// Whether a backup suits the plan, is still stored, and is verified if the plan requires it.
    pub(super) fn is_usable(&mut self, backup: &BackupRecord) -> Result<bool, BackupError> {
        let age_ms = os::unix_milliseconds().saturating_sub(backup.taken_at);
        if self.plan.is_append_only && age_ms > RENEW_MS {
            return Ok(false);
        }
        if backup.encrypted_to != self.plan.keys.short_names() {
            return Ok(false);
        }
        // Another cluster has renamed this backup, and the configured name now holds that cluster's
        // data.
        if !self.plan.timestamp && backup.name != self.target.name() {
            return Ok(false);
        }
        // An older release drops this list when it saves the catalogue.
        if backup.replaces != self.host.replaced() {
            return Ok(false);
        }
        if self.plan.verify && !backup.is_verified {
            return Ok(false);
        }
        Ok(self.is_stored(backup)? && !self.status.must_replace_cold())
    }

    /// Whether the newest backup was made for other recipients, or for none.
    pub(super) fn has_new_keys(&self) -> bool {
        self.status
            .newest()
            .is_some_and(|backup| backup.encrypted_to != self.plan.keys.short_names())
    }
}
