//! Reads and updates the catalogue at a target, and recovers from interrupted uploads.

use super::catalogue::{CATALOGUE, Catalogue, Entry, Unreadable};
use super::run::{Runner, check_leads, now, stamp};
use super::target::Found;
use crate::stats::{self, Stat};

impl Runner {
    /// Reads the current catalogue.
    fn read(&mut self) -> Result<Catalogue, String> {
        if !self.target.is_shared()
            && let Some(known) = &self.known
        {
            return Ok(known.clone());
        }
        let read =
            self.target.catalogue().inspect_err(|_| stats::add(Stat::UploadSumsFailed, 1))?;
        let Some(bytes) = read else { return self.without_catalogue() };
        match Catalogue::parse(&bytes) {
            Ok(catalogue) => Ok(catalogue.of_cluster(&self.origin.cluster_name())),
            Err(Unreadable::Newer) => {
                let place = self.target.describe();
                Err(format!(
                    "the catalogue at {place} was written by a newer version of this program"
                ))
            }
            Err(Unreadable::Damaged(why)) => self.replace_damaged(&why),
        }
    }

    /// Handles a missing catalogue. Uses the cached one if the target hides its catalogue or still
    /// has the newest copy. Otherwise starts an empty one.
    fn without_catalogue(&mut self) -> Result<Catalogue, String> {
        let Some(known) = self.known.clone() else { return Ok(Catalogue::default()) };
        let is_there = match known.newest() {
            _ if self.target.hides_catalogue() => true,
            Some(newest) => self.is_stored(newest)?,
            None => false,
        };
        Ok(if is_there { known } else { Catalogue::default() })
    }

    /// Sets a damaged catalogue aside. The copies that it lists are never overwritten or removed.
    fn replace_damaged(&mut self, why: &str) -> Result<Catalogue, String> {
        let place = self.target.describe();
        let name = format!("{}{CATALOGUE}", self.target.name());
        let kept_as = format!("{name}.damaged-{}", stamp(now()));
        match self.target.set_aside(&name, &kept_as) {
            Ok(()) => log::warn!(
                "the catalogue at {place} is damaged ({why}): it is kept as {kept_as}, and a new one begins"
            ),
            Err(error) if self.target.is_shared() => {
                return Err(format!(
                    "the catalogue at {place} is damaged ({why}), and cannot be set aside: {error}"
                ));
            }
            Err(_) => log::warn!("the list of backups is damaged, and a new one begins: {why}"),
        }
        Ok(Catalogue::default())
    }

    /// Re-reads the catalogue, applies `change` and saves the result.
    pub(super) fn update(
        &mut self,
        catalogue: &mut Catalogue,
        change: impl FnOnce(&mut Catalogue),
    ) -> Result<(), String> {
        *catalogue = self.read()?;
        change(catalogue);
        let (origin, term) = (&*self.origin, self.term);
        let mut may_replace = || check_leads(origin, term);
        self.target.save_catalogue_if(&catalogue.to_bytes(), &mut may_replace)?;
        self.known = Some(catalogue.clone());
        Ok(())
    }

    /// Reads the catalogue and resolves this cluster's unfinished uploads. Those of other clusters
    /// may still be running.
    pub(super) fn load(&mut self) -> Result<Catalogue, String> {
        self.term = self.origin.confirm_lead()?;
        self.target.check()?;
        let mut catalogue = self.read()?;
        let place = self.target.describe();
        let begun: Vec<Entry> =
            catalogue.entries.iter().filter(|entry| !entry.is_taken).cloned().collect();
        for entry in begun {
            self.target.discard(&entry.name)?;
            if let Some(taken) = self.found_whole(&catalogue, &entry)? {
                log::info!(
                    "found a complete backup from before a crash at {place}: {}",
                    entry.name
                );
                self.update(&mut catalogue, |now| now.finish(taken))?;
                continue;
            }
            let is_claimed =
                catalogue.taken().chain(&catalogue.others).any(|other| other.name == entry.name);
            if self.plan.timestamp && !is_claimed {
                self.target.remove(&entry.name)?;
            }
            log::info!("removed the leftovers of an unfinished backup at {place}: {}", entry.name);
            self.update(&mut catalogue, |now| now.forget_begun(entry.sequence))?;
        }
        self.known = Some(catalogue.clone());
        self.board.read(&catalogue);
        Ok(catalogue)
    }

    /// Completes a begun entry if a file has its name and matches no other entry.
    fn found_whole(
        &mut self,
        catalogue: &Catalogue,
        begun: &Entry,
    ) -> Result<Option<Entry>, String> {
        let Found::Bytes(stored_bytes) = self.target.find(&begun.name)? else { return Ok(None) };
        let Some(mark) = self.target.mark(&begun.name)? else { return Ok(None) };
        let all = catalogue.taken().chain(&catalogue.others);
        // Another cluster's begun entry has no mark, so the file may be that cluster's.
        let mut of_name = all.filter(|entry| entry.name == begun.name);
        let is_new = |entry: &Entry| entry.mark.as_ref().is_some_and(|known| *known != mark);
        if !of_name.all(is_new) {
            return Ok(None);
        }
        let (stored_sha256, mark) = (self.target.digest(&begun.name)?, Some(mark));
        Ok(Some(Entry { is_taken: true, stored_bytes, stored_sha256, mark, ..begun.clone() }))
    }

    /// Corrects the time of the newest copy, which this process took while the clock was wrong.
    pub(super) fn restamp(&mut self, taken_at: i64) {
        let Some(mut catalogue) = self.known.clone() else { return };
        let noted = self.update(&mut catalogue, |now| now.restamp(taken_at));
        if let Err(why) = noted {
            log::warn!("the newest backup has a wrong time in the catalogue: {why}");
        }
    }
}
