//! Records each cluster's retention at the target, and decides which retention is in force.
//!
//! A URL without `keep` does not ask for a shorter retention, although its default may be shorter.
//! That matters most on a new machine, which has nothing but the URL. The catalogue (the target's
//! list of backups) therefore has the retention of each cluster, and a protected file counts as one.
//! A stated retention replaces the cluster's record. Otherwise the first of these applies:
//!
//! 1. The cluster's own record. A restore drill that shares the target cannot change it.
//! 2. The longest retention among the clusters back to the one that this one was restored from, or
//!    among all of them if there is no such cluster.
//! 3. The default, if the target has no backups.
//!
//! Release 0.8.0 drops the records when it saves the catalogue, but it has put the retention into
//! a cluster's settings file, and into the data or state directory. If none of these has it either,
//! nothing is removed until the user states a retention.

use std::collections::BTreeSet;

use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::common::util::stop::Stop;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::recovery::backup::checks::Problem;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::safeguards::{RetentionInForce, Safeguards};
use crate::recovery::core::state::TargetEvent;
use crate::recovery::restore::TargetLocation;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue, share_retention};
use crate::recovery::restore::reading::retention;

/// What a target records about the retention of a cluster.
pub(in crate::recovery) enum RecordedRetention {
    Found(Safeguards),
    /// The target has no backups.
    NewTarget,
    Missing,
    Unreadable,
}

/// Reads the records at a target for the cluster in the state `position`.
pub(in crate::recovery) struct RetentionRecords<'a> {
    pub(in crate::recovery) catalogue: &'a Catalogue,
    pub(in crate::recovery) position: &'a DataVersion,
    pub(in crate::recovery) location: TargetLocation,
    pub(in crate::recovery) stop: &'a Stop,
}

impl RetentionRecords<'_> {
    /// The other clusters whose retention this one inherits.
    fn predecessors(&self) -> BTreeSet<&str> {
        let mut clusters = BTreeSet::new();
        for backup in self.catalogue.taken_by_others().rev() {
            clusters.insert(backup.cluster());
            if self.position.verdict_on(&backup.data_version()) == CopyVerdict::Ancestor {
                break;
            }
        }
        clusters
    }

    fn of_cluster(&self, cluster: &str) -> RecordedRetention {
        let record = retention::recorded(&self.location, self.catalogue, cluster, self.stop);
        match record.map(|record| record.map(Safeguards::deserialize)) {
            Ok(Some(Ok(safeguards))) => RecordedRetention::Found(safeguards),
            Ok(None) => RecordedRetention::Missing,
            Ok(Some(Err(_))) | Err(_) => RecordedRetention::Unreadable,
        }
    }

    pub(in crate::recovery) fn find(&self) -> RecordedRetention {
        let (own, others) = (self.of_cluster(&self.position.cluster), self.predecessors());
        let has_own_backup = self.catalogue.newest().is_some();
        match own {
            RecordedRetention::Found(_) => return own,
            // Credentials that cannot list are denied access to a file that does not exist yet.
            RecordedRetention::Unreadable if has_own_backup => return own,
            _ if others.is_empty()
                && !has_own_backup
                && !retention::has_archived_backups(&self.location, self.stop) =>
            {
                return RecordedRetention::NewTarget;
            }
            _ => {}
        }
        let mut longest = None::<Safeguards>;
        for cluster in others {
            let record = self.of_cluster(cluster);
            let RecordedRetention::Found(found) = record else { return record };
            longest = Some(longest.map_or(found, |so_far| so_far.longest(&found)));
        }
        longest.map_or(RecordedRetention::Missing, RecordedRetention::Found)
    }

    /// Whether the catalogue records the target as append-only.
    fn is_append_only(&self) -> bool {
        let recorded = |cluster: &str| {
            let record = self.catalogue.retention.get(cluster)?;
            Some(RetentionInForce::from_record(record).known()?.append_only == Some(true))
        };
        recorded(&self.position.cluster).unwrap_or_else(|| {
            self.predecessors().into_iter().any(|old| recorded(old) == Some(true))
        })
    }
}

/// Describes a record of the catalogue for the user.
pub(crate) fn describe_retention(record: &Value) -> String {
    RetentionInForce::from_record(record).describe()
}

/// The rules by which `quorlite prune` may remove backups. A default needs the record of the cluster
/// with the newest backup.
pub(super) fn for_pruning(stated: &Safeguards, catalogue: &Catalogue) -> Option<RetentionPolicy> {
    if !stated.is_default {
        return stated.keep;
    }
    let record = catalogue.retention.get(catalogue.newest()?.cluster())?;
    stated.following(&RetentionInForce::from_record(record).known()?)
}

/// Reports the retention that follows from the configuration and this catalogue. `remembered` is the
/// one that was last in force on this host, and the result takes its place.
pub(in crate::recovery::backup) fn settle_retention(
    job: Job<'_>,
    catalogue: &Catalogue,
    remembered: Option<Safeguards>,
) -> Option<Safeguards> {
    let retention = decide_retention(job.plan, read_options(job, catalogue), remembered);
    if job.status.retention() != Some(retention) {
        job.status.report(TargetEvent::RetentionSettled(retention));
        if let Some((text, fix)) = problem(job.plan, Some(retention), &job.status.destination) {
            log::warn!("{text}: {fix}");
        }
    }
    retention.known().or(remembered)
}

/// The finding for a retention under which no backup is removed, although the plan would remove some.
pub(in crate::recovery::backup) fn problem(
    plan: &BackupPlan,
    retention: Option<RetentionInForce>,
    place: &str,
) -> Option<Problem> {
    match retention?.known() {
        None => Some((
            format!("the retention of {place} is not recorded there, so no backup is removed"),
            "state it in the URL, such as ?keep=30d".to_owned(),
        )),
        Some(known) if known.append_only == Some(true) && !plan.is_append_only => Some((
            format!("{place} is recorded as append-only, so no backup is removed"),
            "set append_only to true again, or to false".to_owned(),
        )),
        Some(_) => None,
    }
}

/// What a target records about the options of this cluster.
struct RecordedOptions {
    is_append_only: bool,
    /// Whether the catalogue has this cluster's own retention.
    is_own: bool,
    /// `None` if it was not read, because the plan states a retention or keeps everything.
    retention: Option<RecordedRetention>,
}

/// Whether the plan's retention may be a mistake for a longer one, such as `6m` for six months.
fn is_in_doubt(plan: &BackupPlan) -> bool {
    plan.stated.minutes_warning().is_some()
}

fn read_options(job: Job<'_>, catalogue: &Catalogue) -> RecordedOptions {
    let (plan, position) = (job.plan, &job.host.position());
    let records =
        RetentionRecords { catalogue, position, location: plan.location(), stop: job.stop };
    let is_needed = plan.keep.is_some() && (plan.stated.is_default || is_in_doubt(plan));
    RecordedOptions {
        is_append_only: records.is_append_only(),
        is_own: catalogue.retention.contains_key(&position.cluster),
        retention: is_needed.then(|| records.find()),
    }
}

fn decide_retention(
    plan: &BackupPlan,
    recorded: RecordedOptions,
    remembered: Option<Safeguards>,
) -> RetentionInForce {
    let is_append_only =
        plan.is_append_only || plan.stated.append_only.is_none() && recorded.is_append_only;
    let in_force = |keep| {
        let mut known = Safeguards::keeping(keep);
        known.append_only = is_append_only.then_some(true);
        RetentionInForce::Known(known)
    };
    let Some(retention) = recorded.retention else { return in_force(plan.keep) };
    let earlier = match (retention, remembered.filter(|_| !recorded.is_own)) {
        (RecordedRetention::Found(found), remembered) => {
            remembered.map_or(found, |remembered| found.longest(&remembered))
        }
        (RecordedRetention::NewTarget | RecordedRetention::Missing, Some(known)) => known,
        (RecordedRetention::NewTarget, None) => return in_force(plan.keep),
        _ if is_in_doubt(plan) => return in_force(plan.keep),
        _ => return RetentionInForce::Unknown,
    };
    in_force(plan.stated.following(&earlier))
}

/// The rules by which this leader may remove backups now.
pub(super) fn removal_policy(job: Job<'_>) -> Option<RetentionPolicy> {
    let known = job.status.retention()?.known()?;
    known.keep.filter(|_| known.append_only != Some(true))
}

/// This cluster's record, if `catalogue` lacks it or has another one.
pub(in crate::recovery::backup) fn unsaved_retention(
    job: Job<'_>,
    catalogue: &Catalogue,
) -> Option<(String, Value)> {
    let record = json!(job.status.retention()?.known()?);
    let cluster = job.host.position().cluster;
    catalogue
        .retention
        .get(&cluster)
        .is_none_or(|saved| **saved != record)
        .then_some((cluster, record))
}

/// Updates this cluster's record, and drops those of the clusters that have no backup left.
pub(in crate::recovery::backup) fn record_retention(job: Job<'_>, catalogue: &mut Catalogue) {
    catalogue.retention.extend(unsaved_retention(job, catalogue).map(share_retention));
    let listed = catalogue.records.iter().chain(&catalogue.others).map(BackupRecord::cluster);
    let mut clusters: BTreeSet<String> = listed.map(str::to_owned).collect();
    clusters.extend(catalogue.folded_others().map(|(_, cluster, _)| cluster.to_owned()));
    catalogue.retention.retain(|cluster, _| clusters.contains(cluster));
}
