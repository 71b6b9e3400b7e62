//! Creates and removes pins, which are named backups that retention never removes. This runs on the
//! leader. `restore::pins` describes their files.
//!
//! A job of each target takes the pinned backup, but leaves the scheduled backups, the timetable
//! and the target's status unchanged. An existing pin is never replaced.
//!
//! If each voter has its own backup disk, only the leader's disk gets the pin. At an append-only
//! target, only a client with credentials that may delete can remove one (`unpin --from`).

use std::time::Duration;

use super::answers::{OnDemandAnswer, TargetOutcome};
use super::on_demand;
use crate::common::findings::FindingKind;
use crate::common::os;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::recovery::backends::hashing::MeteredReader;
use crate::recovery::backends::{
    BackendError, BackendKind, BackendPurpose, FileRole, FileVersion, PutRequest,
};
use crate::recovery::backup::checks::pin_check::check_pins;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::{Job, may_replace};
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::stage;
use crate::recovery::backup::jobs::upload::check_target_space;
use crate::recovery::backup::jobs::upload::prepare_upload;
use crate::recovery::backup::jobs::upload::waiter;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::{BackupAnswer, BackupOutcome, BackupRequest, PinOrder};
use crate::recovery::core::state::stored::StoredEvent;
use crate::recovery::driver::{Mailbox, StateHandle};
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::{PinName, PinRecord, TargetLocation};

/// How long `unpin` waits for the catalogue to forget a name. A running backup delays that.
const FORGET_WAIT_MAX: Duration = Duration::from_secs(10);

/// The reason why a pin or unpin command changed no target.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PinRefusal {
    #[error(
        "target {label} already has the pin {name}. Choose another name, or delete that backup \
         first: {}",
        advice!("quorlite backups unpin {}", name.to_string())
    )]
    Taken { name: PinName, label: String },
    #[error("no target has a pin named {0}")]
    Unknown(PinName),
}

impl crate::recovery::backup::BackupHandle {
    /// Takes a pinned backup at each target, and waits for as long as `keep_waiting` returns true.
    pub(crate) fn pin(
        &self,
        name: &PinName,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Result<OnDemandAnswer, PinRefusal> {
        let targets = self.targets();
        for target in targets.iter() {
            // Ignore errors here: an unreachable target fails its own backup, and the others still
            // get theirs.
            let backend = target.location().address.open(BackendPurpose::Archive, &Stop::default());
            if backend.is_ok_and(|backend| name.exists_at(&*backend) == Ok(true)) {
                return Err(PinRefusal::Taken { name: name.clone(), label: target.label() });
            }
        }
        let id = os::random_name();
        let request = |target: &TargetStatus| {
            target
                .requests
                .send(BackupRequest::Pin(PinOrder { name: name.clone(), id: id.clone() }))
        };
        let reports: Vec<_> = targets.iter().map(request).collect();
        // Stop waiting if a reload replaces the targets, because that ends their tasks.
        let keep_waiting = || keep_waiting() && std::sync::Arc::ptr_eq(&targets, &self.targets());
        let outcomes = targets.iter().zip(reports).map(|(target, report)| {
            let taken = on_demand::wait(&report, target, &keep_waiting);
            let pinned = taken.map(|_| ("pinned", Some(name))).map_err(|error| error.to_string());
            let outcome = outcome(target, pinned);
            let expiry = target.describe_findings(|kind| kind == FindingKind::PinExpires);
            TargetOutcome { warning: outcome.warning.or(expiry), ..outcome }
        });
        let summaries = self.summaries();
        let not_run = summaries.iter().filter_map(on_demand::not_run);
        Ok(OnDemandAnswer { targets: outcomes.chain(not_run).collect() })
    }

    /// Deletes a pinned backup at each target.
    pub(crate) fn unpin(&self, name: &PinName) -> Result<OnDemandAnswer, PinRefusal> {
        let remove = |target: &TargetStatus| {
            let was_there = remove_pin(&target.location(), name, target.plan.is_append_only);
            let forget = || forget_pin(&target.state, &target.requests, name);
            let result = was_there.map(|was_there| match (was_there, forget()) {
                (true, _) => ("deleted", Some(name)),
                (false, true) => ("forgotten", Some(name)),
                (false, false) => ("absent", None),
            });
            outcome(target, result)
        };
        let mut targets: Vec<_> = self.targets().iter().map(remove).collect();
        targets.extend(self.summaries().iter().filter_map(on_demand::not_run));
        if targets.iter().all(|target| target.result == "absent") {
            return Err(PinRefusal::Unknown(name.clone()));
        }
        Ok(OnDemandAnswer { targets })
    }
}

/// Removes the name of a deleted pin from a target's catalogue. Returns whether it was there.
fn forget_pin(
    state: &StateHandle,
    requests: &Mailbox<BackupRequest, BackupAnswer>,
    name: &PinName,
) -> bool {
    let is_known = state.get().stored.pins.contains(name);
    if is_known {
        state.report(StoredEvent::PinDeleted(name.clone()));
        let (reply, began) = (requests.send(BackupRequest::ForgetPins), os::now());
        reply.wait(&|| os::since(began) < FORGET_WAIT_MAX);
    }
    is_known
}

fn outcome(
    target: &TargetStatus,
    result: Result<(&str, Option<&PinName>), String>,
) -> TargetOutcome {
    match result {
        Ok((word, name)) => target.outcome(word, name.map(PinName::to_string), None),
        Err(error) => target.outcome("failed", None, Some(error)),
    }
}

/// Deletes a pinned backup at one target. Returns whether the target had it.
pub(crate) fn remove_pin(
    location: &TargetLocation,
    name: &PinName,
    is_append_only: bool,
) -> Result<bool, String> {
    let backend = location.address.open(BackendPurpose::Archive, &Stop::default());
    let backend = backend.map_err(|error| error.to_string())?;
    let failed = |error: BackendError| error.to_string();
    if !name.find_at(&*backend).map_err(failed)? {
        return Ok(false);
    }
    if is_append_only {
        return Err("the target is append-only, so its writer cannot delete the pin. Add --from \
                    with credentials that may delete"
            .to_owned());
    }
    if !backend.can_remove() {
        return Err("the pin cannot be deleted: give sub a \"remove\" command".to_owned());
    }
    name.remove_from(&*backend).map(|()| true).map_err(failed)
}

/// Takes a pinned backup of the current data.
pub(in crate::recovery::backup) fn pin(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    name: &PinName,
    id: String,
) -> Result<BackupOutcome, BackupError> {
    let catalogue = keeper.load(job)?;
    job.check_keys(&catalogue)?;
    check_name_is_free(job, name)?;
    let content = job.snapshot(None)?;
    check_target_space(job, &catalogue, None, content.bytes())?;
    let mut staged = stage::stage(content, job, &job.target.context.folder)?;
    let (source, packed_bytes) = staged.source(job.plan.compression)?;
    let backend = &*job.target.backend;
    let begun = BackupRecord { name: name.backup_file(backend), ..staged.backup.clone() };
    let (description, mut source) = prepare_upload(job, &begun, source, packed_bytes)?;
    let mut metered = MeteredReader::new(&mut source, job.stop.clone());
    let mut still_leads = || may_replace(&**job.host, keeper.term());
    let waiting = job.target.link.wait_during(waiter(job, keeper.term()));
    let sent = job.target.put(&description, &FileVersion::Absent, &mut metered, &mut still_leads);
    let (stored_bytes, sha256) = sent.and_then(|()| Ok(metered.finish()?)).inspect_err(|_| {
        backend.discard(&begun.name).ok();
    })?;
    let backup = begun.taken(stored_bytes, Some(sha256), None);
    let record = format!("{:#}\n", serde_json::json!(PinRecord { id, backup }));
    backend.put(PutRequest {
        name: &name.record_file(backend),
        content: FileRole::Catalogue,
        source: &mut record.as_bytes(),
        may_replace: &mut || Ok(()),
    })?;
    // The note about an earlier pin of this name would hide the loss of this one from `verify`.
    if !job.plan.is_append_only && name.has_note(backend) == Ok(true) {
        backend.remove(&name.note_file(backend)).ok();
    }
    log::info!("stored the pinned backup {name} ({stored_bytes} bytes) at {}", backend.describe());
    drop(waiting);
    check_pins(job, keeper, Some(name));
    Ok(BackupOutcome::Taken)
}

fn check_name_is_free(job: Job<'_>, name: &PinName) -> Result<(), BackendError> {
    let backend = &*job.target.backend;
    // Without timestamps, a command may store every backup under one name.
    if backend.kind() == BackendKind::Command && !job.plan.timestamp {
        let error = "a target of the type exec needs \"timestamp\": true for a pin";
        return Err(BackendError::Permanent(error.to_owned()));
    }
    match name.exists_at(backend) {
        Ok(true) => Err(BackendError::Changed(format!("it already has the pin {name}"))),
        Ok(false) => Ok(()),
        Err(error) => Err(BackendError::Permanent(format!(
            "cannot check whether it already has the pin {name}: {error}"
        ))),
    }
}
