//! Computes the findings (the problems that `quorlite doctor` lists) of one backup target from its
//! plan and its state. Nothing sets or clears a finding.
//!
//! All health probes of the backups, such as `/readyz` and the heartbeat, use
//! [`TargetStatus::failure`].

use super::checks::{backup_check, lifecycle, local_checks, pin_check, restorable};
use super::removal::recorded_retention;
use super::target_status::TargetStatus;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::recovery::core::state::archive_alarms::{lost_moments, recent_gap, write_alarm};
use crate::recovery::core::state::{TargetEvent, TargetState};

const COLD: &str = "the newest backup is in cold storage, such as Glacier, so a restore fails until \
    you have retrieved it, which can take hours";

const OTHER_CLUSTER: &str = "another cluster writes to this target, or has backups there. A span \
    in keep removes them in time if this cluster was restored from that one, so a recovery needs \
    no action. Give each running cluster its own location";

/// The wording of [`OTHER_CLUSTER`] in release 0.6.0, which keeps the finding's id stable.
const OTHER_CLUSTER_ESSENCE: &str = "another cluster writes to this target, or has backups there. \
    A span in keep removes them only if this cluster has replaced that one. Give each cluster its \
    own location, and delete unneeded backups by hand";

const BROKEN_INDEX: &str = "the backup is stored, but it has a broken index: run REINDEX";

impl TargetStatus {
    /// Returns the finding of this kind that applies while this node leads.
    pub(super) fn finding(&self, kind: FindingKind) -> Option<Finding> {
        self.findings().into_iter().find(|finding| finding.kind == kind)
    }

    /// Reports an event, and returns the findings of these kinds that did not exist before it.
    pub(super) fn report_for_findings(
        &self,
        event: TargetEvent,
        kinds: &[FindingKind],
    ) -> Vec<Finding> {
        let before = self.findings();
        self.report(event);
        let mut after = self.findings();
        after.retain(|new| {
            kinds.contains(&new.kind) && before.iter().all(|old| old.kind != new.kind)
        });
        after
    }

    /// Returns the reason if this target fails `probe`.
    pub(super) fn failure(&self, probe: Probe) -> Option<String> {
        self.describe_findings(|kind| kind.fails(probe))
    }

    /// Like [`Self::failure`], but ignores which timeline a restore would choose. This is for
    /// commands that promise only to store a backup.
    pub(super) fn storage_failure(&self, probe: Probe) -> Option<String> {
        self.describe_findings(|kind| kind.fails(probe) && kind != FindingKind::NotRestorable)
    }

    pub(super) fn describe_findings(
        &self,
        is_selected: impl Fn(FindingKind) -> bool,
    ) -> Option<String> {
        let failing = self.findings().into_iter().filter(|finding| is_selected(finding.kind));
        let sentences = failing.map(|Finding { kind, text, fix, .. }| {
            // For the other kinds, the fix is to try again.
            if kind == FindingKind::NotRestorable { format!("{text}; {fix}") } else { text }
        });
        sentences.reduce(|all, next| format!("{all}. Also, {next}"))
    }

    /// The findings that apply while this node leads.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let (state, plan, place) = (self.state.get(), &*self.plan, &*self.destination);
        let texts = texts(self, &state).into_iter();
        let with_usual_fix = texts.filter_map(|(kind, text)| Some(target_finding(kind, &text?)));
        let (checks, keep) = (&state.checks, plan.keep_under(state.checks.retention));
        let problems = [
            (
                FindingKind::TargetWarning,
                recorded_retention::problem(plan, checks.retention, place),
            ),
            (FindingKind::NotRestorable, restorable::problem(plan, state.divergence.as_deref())),
            (FindingKind::DamagedBackup, backup_check::problem(&checks.damaged_files)),
            (FindingKind::LostPin, pin_check::loss_problem(&checks.lost_pins, place)),
            (
                FindingKind::PinExpires,
                pin_check::expiry_problem(checks.expiring_pin.as_ref(), place),
            ),
            (FindingKind::LifecycleRule, lifecycle::early_expiry(plan, keep, checks.rules, place)),
            (FindingKind::KeptVersions, lifecycle::kept_versions(plan, keep, checks.rules, place)),
        ];
        let with_own_fix = problems.into_iter().filter_map(|(kind, problem)| {
            problem.map(|(text, fix)| Finding::new(kind, &text, &fix))
        });
        let disk = local_checks::lost_disk_finding(&state.access);
        with_usual_fix.chain(disk).chain(with_own_fix).collect()
    }

    /// The findings about this host's access to the target, which apply whichever node leads.
    pub(super) fn local_findings(&self) -> Vec<Finding> {
        let findings = self.read(|state| local_checks::findings(&self.plan, &state.access));
        let prefix = format!("target {}: ", self.plan.label);
        findings.into_iter().map(|finding| finding.with_prefix(&prefix)).collect()
    }
}

/// The texts of the findings whose fix follows from their kind.
fn texts(status: &TargetStatus, state: &TargetState) -> [(FindingKind, Option<String>); 12] {
    let (plan, stored, log) = (&status.plan, &state.stored, state.archive.as_ref());
    let lookup = state.checks.lookup_failure.as_ref().map(ToString::to_string);
    let is_broken = plan.verify && stored.newest.as_ref().is_some_and(|backup| !backup.is_verified);
    let unencrypted = (stored.summary.unencrypted > 0 && plan.keys.recipients.is_some()).then(|| {
        format!(
            "{} older backups and their log are not encrypted: remove them, or wait until keep has \
             removed them",
            stored.summary.unencrypted
        )
    });
    // With a cold `storage_class`, a new backup would not help, so that is only a note.
    let cold = if plan.address.stores_cold() {
        FindingKind::ColdStorage
    } else {
        FindingKind::BackupInDoubt
    };
    let has_others = stored.summary.others > stored.summary.diverged;
    [
        (FindingKind::LostMoments, log.and_then(lost_moments)),
        (FindingKind::LogNotStored, log.and_then(|log| write_alarm(log, status.archive.now()))),
        (FindingKind::ArchiveGap, log.and_then(recent_gap)),
        (FindingKind::BackupInDoubt, lookup.or_else(|| state.checks.check_failure.clone())),
        (cold, stored.is_newest_cold().then(|| COLD.to_owned())),
        (FindingKind::NotVerified, is_broken.then(|| BROKEN_INDEX.to_owned())),
        (FindingKind::KeptForMinutes, plan.stated.minutes_warning()),
        (FindingKind::Shrunk, stored.shrunk.clone()),
        (FindingKind::FormerCluster, has_others.then(|| OTHER_CLUSTER.to_owned())),
        (FindingKind::NotEncrypted, unencrypted),
        (FindingKind::HeartbeatFailed, state.heartbeat_error.clone()),
        (FindingKind::SettingsNotStored, state.settings_error.clone()),
    ]
}

/// Builds a finding from a text in a target's status, and adds the fix for its kind.
pub(crate) fn target_finding(kind: FindingKind, text: &str) -> Finding {
    let fix = match kind {
        FindingKind::NoBackupYet | FindingKind::ArchiveStarting | FindingKind::Unknown => {
            "quorlite backups now"
        }
        FindingKind::NotVerified => {
            "if the leader's log names a broken index, run REINDEX; after that or any other write: \
             quorlite backups now"
        }
        FindingKind::VerifyOff => {
            "remove \"verify\": false from the target's file; then: quorlite backups add FILE"
        }
        FindingKind::KeptForMinutes => {
            "edit the target's file; if the target is the cluster's: quorlite backups add FILE"
        }
        FindingKind::ColdStorage => {
            "choose a storage_class that can be read at once, such as GLACIER_IR: quorlite help \
             backups"
        }
        FindingKind::NotProven => "fix the cause; until then: quorlite verify --from URL",
        // The daily check would report files that were deleted by hand as lost.
        FindingKind::FormerCluster => {
            "to remove them now, if that cluster has stopped and nobody needs its backups, find \
             its timeline with `quorlite backups`; then: quorlite prune --timeline NAME"
        }
        FindingKind::ArchiveGap => {
            "wait for the next full backup; to see what can be restored: quorlite backups"
        }
        FindingKind::Shrunk | FindingKind::NotEncrypted | FindingKind::TargetWarning => {
            "see what the target holds: quorlite backups"
        }
        _ => "fix the cause; then: quorlite backups now",
    };
    let finding = Finding::new(kind, text, fix);
    match kind {
        // Keep the id stable, although the count in the text falls with each backup that expires.
        FindingKind::NotEncrypted => finding.identified_by(""),
        FindingKind::FormerCluster => finding.identified_by(OTHER_CLUSTER_ESSENCE),
        _ => finding,
    }
}
