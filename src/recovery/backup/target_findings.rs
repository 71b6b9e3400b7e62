//! Derives the findings (the problems that `quorlite doctor` lists) of one backup target from its
//! status.
//!
//! All health probes of the backups, such as `/readyz` and the heartbeat, use
//! [`TargetStatus::failure`].

use super::local_checks::pinned_disk;
use super::target_status::{TargetState, TargetStatus};
use crate::common::findings::{Finding, FindingKind, Probe};

/// The kinds that concern one host's access to the target. Only the leader knows about the other
/// kinds.
const LOCAL_KINDS: [FindingKind; 3] =
    [FindingKind::OutOfReach, FindingKind::SameDisk, FindingKind::FolderNotSynced];

const OTHER_CLUSTER: &str = "another cluster writes to this target, or has backups there. A span \
    in keep removes them in time if this cluster was restored from that one, so a recovery needs \
    no action. Give each running cluster its own location";

/// The wording of [`OTHER_CLUSTER`] in release 0.6.0, which keeps the finding's id stable.
const OTHER_CLUSTER_ESSENCE: &str = "another cluster writes to this target, or has backups there. \
    A span in keep removes them only if this cluster has replaced that one. Give each cluster its \
    own location, and delete unneeded backups by hand";

const BROKEN_INDEX: &str = "the backup is stored, but it has a broken index: run REINDEX";

impl TargetStatus {
    /// Sets the text and the fix of this target's finding of the given kind, or clears it with
    /// `None`. The finding stays until the next call, even across a change of leader.
    pub(super) fn set_finding(&self, kind: FindingKind, problem: Option<(String, String)>) {
        self.replace_finding(kind, problem.map(|(text, fix)| Finding::new(kind, &text, &fix)));
    }

    /// Like [`Self::set_finding`], but takes a complete finding, which must be of the given kind.
    pub(super) fn replace_finding(&self, kind: FindingKind, finding: Option<Finding>) {
        self.with(|state| {
            state.findings.retain(|finding| finding.kind != kind);
            state.findings.extend(finding);
        });
    }

    /// Returns the finding that [`Self::set_finding`] has set.
    pub(super) fn finding(&self, kind: FindingKind) -> Option<Finding> {
        self.with(|state| state.findings.iter().find(|finding| finding.kind == kind).cloned())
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
        let (lost, unsent) = self.archive(|log| (log.lost_moments(), log.write_alarm()));
        let from_log = [(FindingKind::LostMoments, lost), (FindingKind::LogNotStored, unsent)];
        self.with(|state| {
            let texts = from_log.into_iter().chain(self.texts(state));
            let derived = texts.filter_map(|(kind, text)| Some(target_finding(kind, &text?)));
            let set = state.findings.iter().filter(|finding| !LOCAL_KINDS.contains(&finding.kind));
            derived.chain(set.cloned()).collect()
        })
    }

    fn texts(&self, state: &TargetState) -> [(FindingKind, Option<String>); 9] {
        let lookup = state.lookup_failure.as_ref().map(ToString::to_string);
        let failure = lookup.or_else(|| state.check_failure.clone());
        let is_broken =
            self.plan.verify && state.newest.as_ref().is_some_and(|backup| !backup.is_verified);
        let unencrypted = (state.unencrypted > 0 && self.plan.keys.recipients.is_some()).then(|| {
            format!(
                "{} older backups and their log are not encrypted: remove them, or wait until keep \
                 has removed them",
                state.unencrypted
            )
        });
        [
            (FindingKind::BackupInDoubt, failure),
            self.describe_cold(state),
            (FindingKind::NotVerified, is_broken.then(|| BROKEN_INDEX.to_owned())),
            (FindingKind::KeptForMinutes, self.plan.stated.minutes_warning()),
            (FindingKind::Shrunk, state.shrunk.clone()),
            (
                FindingKind::FormerCluster,
                (state.others > state.diverged).then(|| OTHER_CLUSTER.to_owned()),
            ),
            (FindingKind::NotEncrypted, unencrypted),
            (FindingKind::HeartbeatFailed, state.heartbeat_error.clone()),
            (FindingKind::SettingsNotStored, state.settings_error.clone()),
        ]
    }

    /// The findings about this host's access to the target, which apply whichever node leads.
    pub(super) fn local_findings(&self) -> Vec<Finding> {
        let mut findings: Vec<_> =
            LOCAL_KINDS.into_iter().filter_map(|kind| self.finding(kind)).collect();
        let dir = self.with(|state| state.real_dir.clone());
        findings.extend(dir.and_then(|dir| pinned_disk(&dir)));
        let prefix = format!("target {}: ", self.plan.label);
        findings.into_iter().map(|finding| finding.with_prefix(&prefix)).collect()
    }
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
