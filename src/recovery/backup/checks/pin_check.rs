//! Notices that a pin (a named backup that retention never removes) is lost, or will be.
//!
//! A person or a lifecycle rule can delete both files of a pin, which would leave no trace. The
//! catalogue (the target's list of backups) therefore records the names of the pins. The leader
//! compares them with the files each day, when it is elected, and after `backups now`. A name is
//! forgotten only by `backups unpin`.

use super::Problem;
use crate::common::findings::FindingKind;
use crate::common::util::advice::advice;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::core::losses;
use crate::recovery::core::state::TargetEvent;
use crate::recovery::core::state::stored::StoredEvent;
use crate::recovery::restore::PinName;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::reading::stored_pins::{PinFiles, StoredPin};

/// Updates the catalogue, and reports the lost pins. `added` is a pin that was just stored. After a
/// failure, the finding stays as it is, and the other checks report the target.
pub(in crate::recovery::backup) fn check_pins(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    added: Option<&PinName>,
) {
    let Some(catalogue) = keeper.cached().cloned() else { return };
    let (pins, lost) = match find_lost_pins(job, keeper, catalogue, added) {
        Ok(found) => found,
        Err(error) => return log::info!("cannot check the pinned backups: {error}"),
    };
    let event = TargetEvent::PinsChecked { lost };
    for finding in job.status.report_for_findings(event, &[FindingKind::LostPin]) {
        log::error!("{}", finding.text);
    }
    // A lifecycle rule may concern a new pin, or have concerned only a deleted one.
    check_pin_expiry(job, &pins);
}

/// Returns all pins, and the names of the lost ones.
fn find_lost_pins(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    mut catalogue: Catalogue,
    added: Option<&PinName>,
) -> Result<(Vec<StoredPin>, Vec<PinName>), BackupError> {
    let unpinned = job.status.read(|state| state.stored.unpinned.clone());
    let known = catalogue.pins.iter().chain(added).cloned().collect();
    let pins = StoredPin::look_up(&*job.target.backend, known)?;
    let (names, lost) = losses::of_pins(&pins, |name| unpinned.contains(name));
    if names != catalogue.pins {
        job.check_keys(&catalogue)?;
        keeper.update(job, &mut catalogue, |latest| latest.pins.clone_from(&names))?;
    }
    job.status.report(StoredEvent::PinsRecorded { pins: names, deleted: unpinned });
    Ok((pins, lost))
}

/// Reports a lifecycle rule of the bucket that will delete a pin. Reading the rules costs up to
/// three requests, and they rarely distinguish between pins, so only one pin is tested.
fn check_pin_expiry(job: Job<'_>, pins: &[StoredPin]) {
    let intact = pins.iter().filter(|_| job.plan.address.is_bucket()).find_map(|pin| {
        let PinFiles::Intact(Some(bytes)) = pin.files() else { return None };
        let days = job.target.backend.expiry_days(&pin.path, bytes);
        Some(days.map(|days| Some((&pin.name, days?))))
    });
    let Ok(days) = intact.unwrap_or(Ok(None)) else { return };
    job.status.report(TargetEvent::PinExpiryRead(days.map(|(name, days)| (name.clone(), days))));
}

pub(in crate::recovery::backup) fn loss_problem(lost: &[PinName], place: &str) -> Option<Problem> {
    let fix = format!(
        "Put the files back and run `quorlite backups now`. To give a pin up, run: {}",
        advice!("quorlite backups unpin {}", lost.first()?)
    );
    let names = Vec::from_iter(lost.iter().map(PinName::to_string)).join(", ");
    Some((format!("these pinned backups are missing or damaged at {place}: {names}"), fix))
}

pub(in crate::recovery::backup) fn expiry_problem(
    expiry: Option<&(PinName, u64)>,
    place: &str,
) -> Option<Problem> {
    let (name, days) = expiry?;
    let fix = format!(
        "Make the rule leave out the files whose names begin with pin-, and run `quorlite backups \
         now`. Or keep a copy: {}",
        advice!("quorlite restore --pin {} -o pinned.db", name)
    );
    Some((format!("a lifecycle rule removes the pinned backups at {place} after {days}d"), fix))
}
