//! Determines what a node must know about its backup targets before it runs: how much memory to set
//! aside for them, and which archives (Raft logs stored at a target) exist.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::fingerprint::ConfigFingerprint;
use super::tail::ConfiguredArchives;
use crate::common::settings::ClusterState;
use crate::engine::files::mark::Mark;
use crate::recovery::backup::BackupHandle;
use crate::recovery::backup::checks::rollback::marker_path;
use crate::recovery::backup::settings::config::{self, BackupPlan, ConfigFileError};
use crate::recovery::backup::settings::needs::BackupNeeds;
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::backup::shared::combination::CombinedTargets;

/// The `-auto-backup` file as it was read. The default value represents a host without one.
#[derive(Clone, Default)]
pub(super) struct BackupFile {
    pub(super) fingerprint: Option<ConfigFingerprint>,
    pub(super) plans: Vec<BackupPlan>,
}

impl BackupFile {
    pub(super) fn read(path: &Path, data_dir: &Path) -> Result<Self, ConfigFileError> {
        // Take the fingerprint first, so that an edit between the two reads is detected as a
        // change.
        let fingerprint = Some(ConfigFingerprint::read(path));
        let plans = config::read(path, data_dir)?.into_iter().map(|(plan, _)| plan).collect();
        Ok(Self { fingerprint, plans })
    }
}

/// The backup configuration of a node that is starting.
pub(crate) struct StartingBackups {
    data_dir: PathBuf,
    pub(super) file: BackupFile,
    /// The memory that is set aside for backups, once `budget` has decided it.
    pub(super) budgeted: OnceLock<BackupNeeds>,
    pub(crate) handle: BackupHandle,
}

impl StartingBackups {
    pub(crate) fn read(path: Option<&Path>, data_dir: &Path) -> Result<Self, ConfigFileError> {
        let file =
            path.map(|path| BackupFile::read(path, data_dir)).transpose()?.unwrap_or_default();
        let handle = BackupHandle::new([].into());
        Ok(Self { data_dir: data_dir.to_owned(), file, budgeted: OnceLock::new(), handle })
    }

    /// Decides how much memory the budget sets aside for backups. The cluster's targets, as of the
    /// last checkpoint, are included only if they `fit`, because they must not keep a node from
    /// starting.
    pub(crate) fn budget(&self, fit: impl FnOnce(BackupNeeds) -> bool) -> BackupNeeds {
        *self.budgeted.get_or_init(|| {
            // The checkpoint record (`Mark`) holds the `AppliedState`, which includes
            // the cluster state.
            let state = Mark::read(&self.data_dir.join("db"))
                .map(|record| record.applied_state.cluster_state());
            let needs = BackupNeeds::for_plans(&self.plans_with(&state.unwrap_or_default()));
            if fit(needs) { needs } else { BackupNeeds::for_plans(&self.file.plans) }
        })
    }

    /// The archives from which a sole voter can recover the lost end of its log.
    pub(crate) fn archives(&self) -> ConfiguredArchives<'_> {
        ConfiguredArchives(Box::new(|state| {
            let name = |plan: &BackupPlan| match &self.file.fingerprint {
                Some(file) if !plan.is_from_cluster => file.path.clone(),
                Some(_) | None => "URL_OR_FILE_OF_BACKUPS_ADD".into(),
            };
            let archives = self.plans_with(state).into_iter().filter(|plan| plan.log.is_some());
            let marker = |plan: &BackupPlan| marker_path(&self.data_dir, plan);
            archives.map(|plan| (plan.location().folding(), name(&plan), marker(&plan))).collect()
        }))
    }

    fn plans_with(&self, state: &ClusterState) -> Vec<BackupPlan> {
        let cluster = TargetSpec::all_in(state);
        CombinedTargets::new(&self.file.plans, &cluster, &self.data_dir, None).plans
    }
}
