//! Notices that a pin (a named backup that retention never removes) is lost, or will be.
//!
//! A person or a lifecycle rule can delete both files of a pin, which would leave no trace. The
//! catalogue (the target's list of backups) therefore records the names of the pins. The leader
//! compares them with the files each day, when it is elected, and after `backups now`. A name is
//! forgotten only by `backups unpin`.

use super::error::BackupError;
use super::run::BackupRunner;
use crate::common::findings::FindingKind;
use crate::common::util::advice::advice;
use crate::recovery::restore::{PinFiles, PinName, pins_at};

impl BackupRunner {
    /// Updates the catalogue and the finding. `added` is a pin that was just stored. After a
    /// failure, the finding stays as it is, and the other checks report the target.
    pub(super) fn check_pins(&mut self, added: Option<&PinName>) {
        let lost = match self.find_lost_pins(added) {
            Ok(lost) => lost,
            Err(error) => return log::info!("cannot check the pinned backups: {error}"),
        };
        let problem = lost.first().map(|first| {
            let names = Vec::from_iter(lost.iter().map(PinName::to_string)).join(", ");
            let place = self.target.describe();
            let fix = format!(
                "Put the files back and run `quorlite backups now`. To give a pin up, run: {}",
                advice!("quorlite backups unpin {}", first)
            );
            (format!("these pinned backups are missing or damaged at {place}: {names}"), fix)
        });
        if let (Some((text, _)), None) = (&problem, self.status.finding(FindingKind::LostPin)) {
            log::error!("{text}");
        }
        self.status.set_finding(FindingKind::LostPin, problem);
        // A lifecycle rule may concern a new pin, or have concerned only a deleted one.
        self.check_pin_expiry();
    }

    fn find_lost_pins(&mut self, added: Option<&PinName>) -> Result<Vec<PinName>, BackupError> {
        let Some(mut catalogue) = self.cached_catalogue.clone() else { return Ok(Vec::new()) };
        let (backend, unpinned) =
            (&*self.target.backend, self.status.with(|state| state.unpinned.clone()));
        // The listing adds the pins of an earlier release, and those of a lost catalogue.
        let mut names = pins_at(backend);
        names.extend(catalogue.pins.iter().chain(added).cloned());
        if !names.is_empty() {
            backend.check()?;
        }
        let mut lost = Vec::new();
        for name in names.clone() {
            match name.files_at(backend)? {
                PinFiles::Intact(_) => {}
                PinFiles::Absent if unpinned.contains(&name) => drop(names.remove(&name)),
                PinFiles::Absent | PinFiles::Damaged => lost.push(name),
            }
        }
        if names != catalogue.pins {
            self.check_keys(&catalogue)?;
            self.update(&mut catalogue, |latest| latest.pins.clone_from(&names))?;
        }
        self.status.with(|state| {
            state.unpinned.retain(|name| !unpinned.contains(name));
            state.pins = names;
        });
        Ok(lost)
    }

    /// Reports a lifecycle rule of the bucket that will delete a pin. Reading the rules costs up to
    /// three requests, and they rarely distinguish between pins, so only one pin is tested.
    fn check_pin_expiry(&self) {
        let (backend, pins) = (&*self.target.backend, self.status.with(|state| state.pins.clone()));
        let intact = pins.iter().filter(|_| self.plan.address.is_bucket()).find_map(|name| {
            let Ok(PinFiles::Intact(Some(bytes))) = name.files_at(backend) else { return None };
            let days = backend.expiry_days(&name.backup_file(backend), bytes);
            Some(days.map(|days| Some((name, days?))))
        });
        let Ok(days) = intact.unwrap_or(Ok(None)) else { return };
        let problem = days.map(|(name, days)| {
            let place = self.target.describe();
            let text =
                format!("a lifecycle rule removes the pinned backups at {place} after {days}d");
            let fix = format!(
                "Make the rule leave out the files whose names begin with pin-, and run `quorlite \
                 backups now`. Or keep a copy: {}",
                advice!("quorlite restore --pin {} -o pinned.db", name)
            );
            (text, fix)
        });
        self.status.set_finding(FindingKind::PinExpires, problem);
    }
}
