//! Starts and stops the tasks of a node's backup targets.

use std::io;
use std::sync::Arc;

use super::carry::writer::SettingsTask;
use crate::common::auth::Users;
use crate::node::Handle;
use crate::recovery::archive::{ArchiveProgress, Peers};
use crate::recovery::backup::BackupHandle;
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::target::BackupTarget;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::backup::tasks::{RunningTargets, TargetTasks};
use crate::recovery::driver::Driver;
use crate::recovery::restore::SourceSettings;

/// The running tasks; dropping this ends them.
pub(crate) struct BackupTasks {
    targets: RunningTargets,
    settings: Vec<SettingsTask>,
}

impl BackupTasks {
    /// Ends the tasks without archiving the pending log entries.
    pub(super) fn cancel(self) {
        // They must not write with the old keys while an archive is slow to end.
        drop(self.settings);
        self.targets.cancel();
    }

    /// Like [`RunningTargets::drain`], and also waits for the last change of the settings to be stored.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) {
        if self.targets.drain(is_cancelled) {
            self.settings.iter().for_each(SettingsTask::drain);
        }
    }
}

/// Automatic backups that are configured but not started.
pub(super) struct Configured {
    pub(super) targets: Vec<BackupTarget>,
    /// The shared status of all targets.
    pub(super) backups: BackupHandle,
    pub(super) users: Arc<Users>,
}

impl Configured {
    /// Starts the driver, unless there is no target. Fails only if its thread cannot be spawned.
    pub(super) fn new(targets: Vec<(BackupPlan, BackupTarget)>) -> io::Result<Self> {
        let mut statuses = Vec::new();
        if !targets.is_empty() {
            let driver = Driver::start()?;
            let all = targets.iter();
            statuses.extend(
                all.map(|(plan, target)| TargetStatus::new(target.describe(), plan, &driver)),
            );
        }
        Ok(Self {
            backups: BackupHandle::new(statuses.into()),
            targets: targets.into_iter().map(|(_, target)| target).collect(),
            users: Arc::new(Users::without_file()),
        })
    }

    pub(super) fn archive_count(&self) -> usize {
        self.backups.archives().len()
    }

    pub(super) fn start(self, node: &Handle, peers: &Arc<dyn Peers>) -> io::Result<BackupTasks> {
        let progress = ArchiveProgress::new(self.archive_count());
        let mut tasks = BackupTasks { targets: RunningTargets(Vec::new()), settings: Vec::new() };
        for (mut target, status) in self.targets.into_iter().zip(self.backups.targets().iter()) {
            target.attach(Arc::clone(peers));
            let (source, users) = (node.clone(), Arc::clone(&self.users));
            target.settings = Box::new(move || SourceSettings::in_effect(&source, &users));
            let link = TargetLink { target, host: Arc::new(node.clone()), status: status.clone() };
            let (started, probed) = TargetTasks::start(link, Arc::clone(peers), &progress)?;
            tasks.targets.0.push(started);
            let users = Arc::clone(&self.users);
            tasks.settings.extend(SettingsTask::start(status, node, users, probed)?);
        }
        Ok(tasks)
    }
}
