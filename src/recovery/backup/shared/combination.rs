//! Decides which backup targets a node runs, by combining its `-auto-backup` file with the targets
//! stored in the cluster state.
//!
//! All targets of the file run as written. Each target of the cluster is added unless the file has
//! a target with the same destination, so that no two targets share a destination.
//!
//! If a target of the file has the same label as a target of the cluster, the cluster's target is
//! shown as `cluster:LABEL` on this node.

use std::path::Path;

use super::destination::TargetDestination;
use super::record::{LABEL_PREFIX, TargetError};
use super::summary::{TargetSource, TargetSummary};
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::settings::needs::BackupNeeds;
use crate::recovery::backup::settings::spec::TargetSpec;

pub(in crate::recovery) struct CombinedTargets {
    /// The settings of the targets to run. The file's targets come first.
    pub(in crate::recovery) plans: Vec<BackupPlan>,
    /// The cluster's targets that affect the plans.
    pub(in crate::recovery) added: Vec<TargetSpec>,
    /// One for each plan, and then one for each target that this node cannot run.
    pub(in crate::recovery) summaries: Vec<TargetSummary>,
}

impl CombinedTargets {
    /// `budgeted` is the memory that was set aside at startup, or `None` before that is decided.
    pub(in crate::recovery) fn new(
        file: &[BackupPlan],
        cluster: &[TargetSpec],
        data_dir: &Path,
        budgeted: Option<BackupNeeds>,
    ) -> Self {
        let summaries = file.iter().map(TargetSummary::from_plan).collect();
        let mut combined = Self { plans: file.to_vec(), added: Vec::new(), summaries };
        for target in cluster {
            if let Err(error) = combined.add(target, data_dir, budgeted) {
                // Keep the retention in the summary, because the next `backups add` compares with
                // it.
                let known =
                    target.plan(data_dir).map_or_default(|plan| TargetSummary::from_plan(&plan));
                combined.summaries.push(TargetSummary {
                    keep_ms: known.keep_ms,
                    keep: known.keep,
                    append_only: known.append_only,
                    label: combined.free_label(target),
                    cluster_label: Some(target.label().to_owned()),
                    place: target.place(),
                    id: target.id(),
                    error: Some(error.to_string()),
                    ..TargetSummary::default()
                });
            }
        }
        combined
    }

    fn add(
        &mut self,
        target: &TargetSpec,
        data_dir: &Path,
        budgeted: Option<BackupNeeds>,
    ) -> Result<(), TargetError> {
        let destination = TargetDestination::resolved(&target.location.address);
        let is_same = |plan: &BackupPlan| TargetDestination::resolved(&plan.address) == destination;
        let cluster_label = Some(target.label().to_owned());
        if let Some(position) = self.plans.iter().position(is_same) {
            let same = &mut self.summaries[position];
            if same.source != TargetSource::File {
                return Err(TargetError::Twice(destination.describe()));
            }
            (same.source, same.id) = (TargetSource::Both, target.id());
            same.cluster_label = cluster_label;
            // A file that is silent about the disk must not undo what the cluster has recorded.
            let (plan, same_disk) = (&mut self.plans[position], target.location.address.same_disk);
            if plan.address.same_disk.is_none() && same_disk.is_some() {
                plan.address.same_disk = same_disk;
                plan.log.iter_mut().for_each(|log| log.address.same_disk = same_disk);
                self.added.push(target.clone());
            }
            return Ok(());
        }
        let plan = BackupPlan { label: self.free_label(target), ..target.plan(data_dir)? };
        let needs = BackupNeeds::for_plans(self.plans.iter().chain([&plan]));
        if budgeted.is_some_and(|budgeted| !needs.fits(budgeted)) {
            return Err(TargetError::NeedsMemory);
        }
        let summary = TargetSummary { cluster_label, ..TargetSummary::from_plan(&plan) };
        self.summaries.insert(self.plans.len(), summary);
        self.plans.push(plan);
        self.added.push(target.clone());
        Ok(())
    }

    /// The target's label, prefixed with `cluster:` as often as needed to make it unique on this
    /// node.
    fn free_label(&self, target: &TargetSpec) -> String {
        let mut label = target.label().to_owned();
        while self.summaries.iter().any(|summary| summary.label == label) {
            label.insert_str(0, LABEL_PREFIX);
        }
        label
    }
}
