//! Checks that a default restore from the target would return this cluster's data.
//!
//! The target may also hold a diverged timeline: a history written by another cluster, or by this
//! one before its data was set back. If a restore would choose that timeline, or would ask the user
//! to choose, the leader reports a finding (a problem listed by `quorlite doctor`). The finding
//! stays until the user restores the other timeline or runs `quorlite backups claim`.
//!
//! A *claim* is a note in a backup's record that its cluster supersedes another timeline. A *sign
//! of life* is a later note by the superseded cluster that it still runs, which cancels the claim.

use std::sync::Arc;

use super::Problem;
use super::rollback;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::{Ancestor, Lineage};
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::status::BackupHandle;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::RestoreCheck;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::state::{Divergence, TargetEvent};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::{self, ArchiveError, LiveState, Point, TimelineDivergence};
use crate::recovery::source::{ClusterMember, Source};

impl TargetStatus {
    /// Reads the target, and returns the diverged timelines that would keep a default restore from
    /// returning this cluster's data. Any thread may call this.
    pub(in crate::recovery::backup) fn find_diverged(
        &self,
        host: &dyn Source,
        stop: &Stop,
    ) -> Result<Option<TimelineDivergence>, ArchiveError> {
        // Such a command may be unable to fetch files, and its catalogue holds no other cluster.
        if self.plan.address.kind == "exec" && self.plan.log.is_none() && !self.plan.is_append_only
        {
            return Ok(None);
        }
        restore::find_divergence(self.location(), &|| self.live_state(host), stop)
    }

    fn live_state(&self, host: &dyn Source) -> LiveState {
        LiveState { timeline: self.archive(ArchiveState::timeline), ..host.live_state() }
    }

    /// Reports the result of [`Self::find_diverged`], and logs a new problem. If the cluster has lost
    /// writes that its own archive has, `host` stops serving.
    pub(in crate::recovery::backup) fn report_diverged(
        &self,
        host: &dyn Source,
        diverged: Option<&TimelineDivergence>,
    ) {
        let reason = diverged.map(|diverged| {
            let (text, fix) = describe(diverged, &self.plan);
            Arc::new(format!("{}: {text}; {fix}", self.destination))
        });
        let (is_known, has_stopped) =
            self.read(|state| (state.divergence.is_some(), state.rollback.is_some()));
        if let Some(reason) = reason.as_ref().filter(|_| !is_known) {
            log::error!("{reason}");
        }
        let own_archive = diverged.filter(|diverged| diverged.is_rolled_back && diverged.has_log);
        // Without the key of an encrypted log, this check cannot confirm what a start has found.
        let earlier = has_stopped.then_some(u64::MAX);
        let stop = own_archive.zip(reason).and_then(|(diverged, reason)| {
            host.member()?
                .stop_for_lost_write(diverged.lost_term.or(earlier)?, &reason)
                .then_some((diverged.name.as_str(), reason))
        });
        let (timeline, rollback) = stop.unzip();
        rollback::store_marker(self, host, timeline);
        let divergence = diverged.cloned().map(Divergence::Found);
        self.report(TargetEvent::RestoreChecked { divergence, rollback });
    }
}

impl BackupHandle {
    /// Fails unless `state`, which is from the node's undo log, is the only state for `time`. After
    /// a rollback, the undo log shows no write for a period in which the archive has some.
    pub(crate) fn check_no_fork(
        &self,
        node: &dyn Source,
        state: Point,
        time: i64,
    ) -> Result<(), ArchiveError> {
        let own = format!(
            "This cluster's own state for that time is {state}: get it with --before {}",
            state.entry + 1
        );
        for target in self.archives() {
            let (location, place) = (target.plan.location(), &target.destination);
            let live = || target.live_state(node);
            let text = match restore::forked_timeline_at(&location, (state, time), &live) {
                Ok(None) => continue,
                Ok(Some(name)) => format!(
                    "two timelines cover that time: {place} has writes that this cluster has lost \
                     in a rollback or a takeover. To get them, give the client --timeline {name}"
                ),
                Err(error) => format!(
                    "the cluster was restarted or changed its leader after that time, and {place} \
                     cannot show whether writes were lost then ({error})"
                ),
            };
            return Err(ArchiveError::Usage(format!("{text}. {own}")));
        }
        Ok(())
    }
}

/// The finding for a target from which a default restore would not give this cluster's data.
pub(in crate::recovery::backup) fn problem(
    plan: &BackupPlan,
    divergence: Option<&Divergence>,
) -> Option<Problem> {
    let is_encrypted = plan.keys.recipients.is_some();
    Some(match divergence? {
        Divergence::Found(diverged) => describe(diverged, plan),
        Divergence::Marked(name) => (
            format!(
                "the data was rolled back, or a copy of this node has run: the timeline {name} has \
                 writes that this cluster lacks"
            ),
            describe_choice(name, true, is_encrypted, ""),
        ),
    })
}

fn describe(diverged: &TimelineDivergence, plan: &BackupPlan) -> Problem {
    let (TimelineDivergence { name, end, .. }, is_encrypted) =
        (diverged, plan.keys.recipients.is_some());
    let outcome = if diverged.would_ask { "would ask whether to use" } else { "would use" };
    if plan.is_for_file {
        let text = format!(
            "another machine or file has written to the target, so a restore {outcome} the timeline \
             {name} ({end}) instead of this file"
        );
        return (text, "Stop the other writer, and start again to choose".to_owned());
    }
    let (cause, first) = if diverged.is_rolled_back {
        ("the data was rolled back", "")
    } else {
        ("another cluster has written to the target", " and no other cluster backs up there now")
    };
    (
        format!(
            "{cause}, so a restore {outcome} the timeline {name} ({end}) instead of this cluster's"
        ),
        describe_choice(name, diverged.has_log, is_encrypted, first),
    )
}

/// Offers to restore the timeline `name`, or to claim the target if the condition `first` holds.
fn describe_choice(name: &str, has_log: bool, is_encrypted: bool, first: &str) -> String {
    let restore = if has_log {
        advice!("quorlite restore --at latest --timeline={}", name)
    } else {
        advice!("quorlite restore --newest-copy --timeline={}", name)
    };
    let restore = restore.and(is_encrypted.then(|| advice!("--identity KEY_FILE")));
    format!(
        "`{restore}` REPLACES this cluster's rows with that timeline's, or only saves them to a \
         file with -o FILE; if this cluster has the right rows{first}: quorlite backups claim"
    )
}

/// Remembers the last check, so that the next one can end early.
#[derive(Default)]
pub(in crate::recovery::backup) struct RestoreWatch {
    /// The sequence numbers and signs of life of the other timelines' backups, as of the last check
    /// that found no problem.
    harmless: Option<Vec<(u64, Option<u64>)>>,
}

impl RestoreWatch {
    pub(in crate::recovery::backup) fn check(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
        check: RestoreCheck,
    ) {
        let status = job.status;
        self.harmless.take_if(|_| check != RestoreCheck::Periodic);
        let known = (check == RestoreCheck::AfterRead).then(|| keeper.cached().cloned()).flatten();
        if let Some(catalogue) = known.or_else(|| keeper.look_for_claims(job))
            && self.may_have_diverged(&catalogue, status)
        {
            match status.find_diverged(&**job.host, job.stop) {
                Ok(diverged) => {
                    self.harmless = diverged.is_none().then(|| fingerprint(&catalogue));
                    status.report_diverged(&**job.host, diverged.as_ref());
                }
                Err(error) => log::warn!(
                    "cannot tell what a restore from {} would give: {error}",
                    status.destination
                ),
            }
        }
    }

    fn may_have_diverged(&self, catalogue: &Catalogue, status: &TargetStatus) -> bool {
        let timeline = status.archive(ArchiveState::timeline);
        let mut logs = catalogue.taken().filter_map(|backup| backup.log.as_ref());
        let is_alone =
            catalogue.others.is_empty() && logs.all(|log| timeline.as_ref() == Some(&log.timeline));
        // An earlier cluster records a sign of life when it starts, which changes the fingerprint.
        // A later cluster may be running already.
        let first = catalogue.taken().next().map_or(0, |backup| backup.sequence);
        let is_unchanged = self.harmless == Some(fingerprint(catalogue))
            && catalogue.others.iter().all(|other| other.sequence < first);
        !is_alone && !is_unchanged || status.read(|state| state.divergence.is_some())
    }
}

fn fingerprint(catalogue: &Catalogue) -> Vec<(u64, Option<u64>)> {
    catalogue.others.iter().map(|backup| (backup.sequence, backup.standing.alive_at)).collect()
}

/// Fails while a backup or a sign of life could undo a takeover by accident.
pub(in crate::recovery::backup) fn check_not_replaced(
    job: Job<'_>,
    catalogue: &Catalogue,
) -> Result<(), BackupError> {
    if !job.defers_to_takeover {
        return Ok(());
    }
    let Some(newest) = catalogue.newest() else { return Ok(()) };
    let takeover =
        catalogue.others.iter().rfind(|other| newest.is_before(&other.standing.replaces));
    match takeover
        .filter(|other| restore::next_alive_at(newest, std::slice::from_ref(other), 0).is_some())
    {
        Some(backup) => {
            Err(BackupError::Replaced { target: job.target.describe(), copy: backup.name.clone() })
        }
        None => Ok(()),
    }
}

/// Returns the claims for the next backup: those of the previous backup plus any new ones.
pub(in crate::recovery::backup) fn claims(
    job: Job<'_>,
    catalogue: &Catalogue,
    claimed: Option<&TimelineDivergence>,
) -> Lineage {
    let takeover = job.host.member().and_then(ClusterMember::takeover);
    let (replaced, time) =
        (job.host.replaced(), takeover.map_or(0, |fork| fork.unix_ms.unsigned_abs()));
    let before = catalogue
        .newest()
        .or_else(|| catalogue.taken_by_others().rfind(|other| other.is_before(&replaced)));
    let mut claims = before.map_or_default(|backup| backup.standing.claims.clone());
    // A sign of life from before a takeover does not cancel that takeover.
    let known = replaced.into_iter().map(|cluster| Ancestor::Alive(cluster, time));
    let new = claimed.iter().flat_map(|diverged| diverged.claims.ancestors.iter().cloned());
    claims.add_ancestors(new.chain(known).collect());
    claims
}
