//! Decides whether the newest copy at a target still serves.

use super::error::BackupError;
use super::run::{Runner, now};
use super::target::Found;
use crate::past::catalogue::{Catalogue, Entry};

/// An append-only target gets a new copy of an unchanged database after 23 hours. A rule of the
/// target that removes old files would otherwise remove the last one.
const RENEW_MS: i64 = 23 * 3_600_000;

impl Runner {
    /// Fails if the target has a copy of a cluster that has taken over from this one.
    pub(super) fn check_not_replaced(&self, catalogue: &Catalogue) -> Result<(), BackupError> {
        catalogue.successor_of(&self.origin.cluster_name()).map_or(Ok(()), |copy| {
            Err(BackupError::Replaced { target: self.target.describe(), copy: copy.name.clone() })
        })
    }

    /// Fails if this node would store in clear where copies were encrypted.
    pub(super) fn check_keys(&self, catalogue: &Catalogue) -> Result<(), BackupError> {
        let newest = catalogue.newest().or(catalogue.others.last());
        Ok(self.plan.keys.may_follow(newest.is_some_and(|copy| !copy.encrypted_to.is_empty()))?)
    }

    /// Whether the newest copy is current, still stored, and verified if the plan requires it.
    pub(super) fn is_unchanged(
        &mut self,
        catalogue: &Catalogue,
        tag: &str,
    ) -> Result<bool, BackupError> {
        match catalogue.newest().filter(|newest| newest.tag == tag) {
            Some(newest) => self.is_good(newest),
            None => Ok(false),
        }
    }

    pub(super) fn is_good(&mut self, copy: &Entry) -> Result<bool, BackupError> {
        let may_expire = self.plan.is_append_only && now().saturating_sub(copy.taken_at) > RENEW_MS;
        let suits = copy.encrypted_to == self.plan.keys.short_names() && !may_expire;
        // Another cluster has set it aside, and the configured name holds that cluster's data.
        let is_aside = !self.plan.timestamp && copy.name != self.target.name();
        // An older release drops the list when it saves the catalogue.
        let has_rank = copy.replaces == self.origin.replaced();
        let suits = suits && !is_aside && has_rank;
        Ok(suits && (copy.is_verified || !self.plan.verify) && self.is_stored(copy)?)
    }

    /// Whether the newest copy was made for other recipients, or for none.
    pub(super) fn has_new_keys(&self) -> bool {
        self.board.newest().is_some_and(|copy| copy.encrypted_to != self.plan.keys.short_names())
    }

    /// Whether the target still holds the very file that was uploaded. True if it cannot tell.
    pub(super) fn is_stored(&mut self, copy: &Entry) -> Result<bool, BackupError> {
        self.compare(copy).inspect(|is_stored| self.board.looked_up(copy, *is_stored))
    }

    /// Records which copies were found changed, so that the next leader knows it too. A missing
    /// file is not recorded, because its disk may come back.
    pub(super) fn record_broken(&mut self, catalogue: &mut Catalogue) -> Result<(), BackupError> {
        let mut broken = Vec::new();
        for copy in catalogue.taken().filter(|copy| !copy.is_broken) {
            if self.board.has_missed(copy)
                && !self.is_stored(copy)?
                && matches!(self.target.find(&copy.name)?, Found::Bytes(_))
            {
                broken.push(copy.clone());
            }
        }
        if broken.is_empty() {
            return Ok(());
        }
        self.update(catalogue, |now| {
            for copy in &mut now.entries {
                copy.is_broken |= broken.contains(copy);
            }
        })
    }

    fn compare(&mut self, copy: &Entry) -> Result<bool, BackupError> {
        let is_there = match self.target.find(&copy.name)? {
            Found::Unknown => return Ok(true),
            Found::Absent => false,
            Found::Bytes(bytes) => bytes == copy.stored_bytes,
        };
        if !is_there || copy.version.is_none() {
            return Ok(is_there);
        }
        let Some(version) = self.target.version(&copy.name)? else { return Ok(true) };
        if copy.version.as_ref() == Some(&version) || self.proven.get(&copy.name) == Some(&version)
        {
            return Ok(true);
        }
        // Some file systems shift modification times when the time zone changes.
        let found = self.target.place.digest(&copy.name)?;
        let is_it = found.is_some() && found == copy.stored_sha256;
        if is_it {
            self.proven.insert(copy.name.clone(), version);
        }
        Ok(is_it)
    }
}
