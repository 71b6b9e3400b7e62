//! Starts and stops the threads of a node's backup targets.

use std::io;
use std::sync::Arc;

use super::carry::writer::SettingsThread;
use crate::common::auth::Users;
use crate::common::os::Gate;
use crate::node::Handle;
use crate::recovery::archive::{self, ArchiveProgress, Peers};
use crate::recovery::backup::BackupHandle;
use crate::recovery::backup::config::BackupPlan;
use crate::recovery::backup::run::BackupRunner;
use crate::recovery::backup::target::BackupTarget;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::backup::thread::{TargetThreads, Thread};
use crate::recovery::source::Source;

/// The running threads; dropping this ends them.
pub(crate) struct BackupThreads {
    targets: Thread,
    settings: Vec<SettingsThread>,
}

impl BackupThreads {
    /// Ends the threads without archiving the pending log entries.
    pub(super) fn cancel(self) {
        // They must not write with the old keys while an archive is slow to end.
        drop(self.settings);
        self.targets.cancel();
    }

    /// Like [`Thread::drain`], and also waits for the last change of the settings to be stored.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) {
        if self.targets.drain(is_cancelled) {
            self.settings.iter().for_each(SettingsThread::drain);
        }
    }
}

/// Automatic backups that are configured but not started.
pub(super) struct Configured {
    pub(super) targets: Vec<(BackupPlan, BackupTarget)>,
    /// The shared status of all targets.
    pub(super) backups: BackupHandle,
    pub(super) users: Arc<Users>,
}

impl Configured {
    pub(super) fn new(targets: Vec<(BackupPlan, BackupTarget)>) -> Self {
        let statuses =
            targets.iter().map(|(plan, target)| TargetStatus::new(target.describe(), plan));
        Self {
            backups: BackupHandle::new(statuses.collect()),
            targets,
            users: Arc::new(Users::without_file()),
        }
    }

    pub(super) fn archive_count(&self) -> usize {
        self.backups.archives().len()
    }

    /// Starts the threads of the targets. Fails only if a thread cannot be spawned.
    ///
    /// Any call to a target may hang, so only these threads access it. The `backup` thread probes
    /// the target first, which creates a missing directory, and the other threads wait for that
    /// probe.
    pub(super) fn start(self, node: &Handle, peers: &Arc<dyn Peers>) -> io::Result<BackupThreads> {
        let (progress, mut threads) = (
            ArchiveProgress::new(self.archive_count()),
            BackupThreads { targets: Thread(Vec::new()), settings: Vec::new() },
        );
        for ((plan, mut target), status) in
            self.targets.into_iter().zip(self.backups.targets().iter())
        {
            target.attach(Arc::clone(peers));
            let (data_dir, peers) = (&target.context.folder, Arc::clone(peers));
            let (probing, probed) = Gate::closed();
            let log: Arc<dyn Source> = Arc::new(node.clone());
            let archiving =
                archive::start(&status.archive, data_dir, &log, peers, &progress, probed.clone())?;
            let runner = BackupRunner::new(plan, target, log, status.clone());
            threads.settings.extend(SettingsThread::start(
                status,
                node,
                Arc::clone(&self.users),
                probed,
            )?);
            threads.targets.0.push(TargetThreads::start(runner, archiving, probing)?);
        }
        Ok(threads)
    }
}
