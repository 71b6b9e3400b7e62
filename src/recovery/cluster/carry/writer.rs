//! The task that stores the cluster's users and settings at a backup target so that a restore can
//! bring them back.
//!
//! It is separate from the task for full backups, because that one may be busy for hours. The
//! leader writes the settings file after each change, and again after each full backup, so that a
//! rule which removes old files never removes the settings before the newest backup.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::authority;
use crate::common::auth::{ClusterUser, Users};
use crate::common::os::{self, Gate};
use crate::common::settings::{Setting, SettingValues};
use crate::common::util::stop::Stop;
use crate::node::Handle;
use crate::recovery::backends::{BackendError, BackendKind, BackendPurpose, StorageBackend};
use crate::recovery::backup::requests::stored_settings::{
    NOT_STORED_YET, SettingsRequests, TargetSettings,
};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::safeguards::Safeguards;
use crate::recovery::core::state::TargetEvent;
use crate::recovery::driver::{Task, TaskHandle};
use crate::recovery::restore::{
    ArchiveError, ArchiveStore, SETTINGS_FORMAT, SourceSettings, StoredSettings,
};
use crate::recovery::source::{NotLeading, Source};

/// How often the settings are compared with those last stored. This needs no request to the target.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The pause after a failure doubles up to this limit, because the credentials may never permit
/// writing the file.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);

/// How long a shutdown waits for the last change to be stored. It is only one small file.
const DRAIN_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum SettingsWriteError {
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    #[error(transparent)]
    Target(#[from] ArchiveError),
}

/// Dropping this ends the task.
pub(in crate::recovery::cluster) struct SettingsTask {
    settings: TargetSettings,
    stop: Stop,
    _task: TaskHandle,
}

struct SettingsWriter {
    requests: SettingsRequests,
    pause: Duration,
    node: Handle,
    users: Arc<Users>,
    status: TargetStatus,
    store: ArchiveStore,
    /// Used only to check that the disk of a directory target is mounted.
    disk: Box<dyn StorageBackend>,
    /// Identifies the settings that this leader last stored; `None` if they must be stored again.
    stored: Option<SettingsStamp>,
    /// The checksum of the stored settings file, to detect its loss or replacement.
    checksum: Option<u32>,
    /// The time of the archive's last daily check. After each such check, and on request, this
    /// task checks that the settings file is still there.
    checked_at: Option<i64>,
    /// The version of the users file, and its users with hashed passwords.
    file_users: Option<(Duration, BTreeMap<String, Value>)>,
}

/// The settings file is rewritten whenever one of these values changes.
#[derive(PartialEq, Eq)]
struct SettingsStamp {
    cluster: String,
    settings_version: u64,
    foreign_keys: bool,
    /// The version of the users file.
    users_file: Duration,
    /// The sequence number of the newest backup, and when it was taken.
    newest_backup: (u64, i64),
    retention: Option<Safeguards>,
}

impl SettingsTask {
    /// Starts the task. Returns `None` for a target that does not store settings.
    pub(in crate::recovery::cluster) fn start(
        status: &TargetStatus,
        node: &Handle,
        users: Arc<Users>,
        probed: Gate,
    ) -> io::Result<Option<Self>> {
        let plan = &status.plan;
        // A command target without an archive may ignore the file name, and would then overwrite
        // the backup.
        if plan.address.kind == "exec" && plan.log.is_none() {
            return Ok(None);
        }
        let stop = Stop::default();
        let requests = status.settings.open(status.state.driver());
        let address = plan.writing_address();
        let disk = address.open(BackendPurpose::Backup(node.folder().to_owned()), &stop);
        let store = ArchiveStore::new(&address, plan.keys.clone(), &stop);
        let writer = SettingsWriter {
            requests: requests.clone(),
            pause: POLL_EVERY,
            node: node.clone(),
            users,
            status: status.clone(),
            store: store.map_err(io::Error::other)?,
            disk: disk.map_err(io::Error::other)?,
            stored: None,
            checksum: None,
            checked_at: None,
            file_users: None,
        };
        let task = requests.start_task(Duration::MAX, move || {
            probed.wait();
            writer
        });
        Ok(Some(Self { settings: status.settings.clone(), stop, _task: task }))
    }

    /// On shutdown, waits up to `DRAIN_MAX` for the last change to be stored.
    pub(in crate::recovery::cluster) fn drain(&self) {
        let began = Instant::now();
        // The task logs a failure.
        self.settings.await_stored(false, &|| began.elapsed() < DRAIN_MAX);
    }
}

impl Drop for SettingsTask {
    fn drop(&mut self) {
        self.stop.set();
    }
}

impl Task for SettingsWriter {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        let (reads_back, reply) = self.requests.next().unzip();
        let is_leading = self.node.may_write();
        self.stored.take_if(|_| !is_leading);
        let stored = if is_leading { self.store_if_due(reads_back == Some(true)) } else { Ok(()) };
        let error = stored.err().map(|cause| {
            format!(
                "the target does not have the newest users and settings of the cluster: {cause}"
            )
        });
        if let Some(message) = error.as_ref().filter(|_| self.pause == POLL_EVERY) {
            log::warn!("{message}");
        }
        self.pause = if error.is_some() { RETRY_AFTER_MAX.min(self.pause * 2) } else { POLL_EVERY };
        if self.status.read(|state| state.settings_error != error) {
            self.status.report(TargetEvent::SettingsStored(error.clone()));
        }
        if let Some(reply) = reply {
            reply.send(if is_leading { error } else { Some(NOT_STORED_YET.to_owned()) }).ok();
        }
        if self.requests.is_backed_up() { Duration::ZERO } else { self.pause }
    }
}

impl SettingsWriter {
    fn store_if_due(&mut self, reads_back: bool) -> Result<(), SettingsWriteError> {
        // Wait for the first backup, which shows that this cluster may use the target.
        let Some(newest) = self.status.newest() else { return Ok(()) };
        let Some(retention) = self.status.retention() else { return Ok(()) };
        let stamp = SettingsStamp {
            retention: retention.known(),
            cluster: self.node.raft().cluster_name(),
            settings_version: self.node.cluster_state().get().settings_version(),
            foreign_keys: SourceSettings::in_effect(&self.node, &self.users).foreign_keys,
            users_file: self.users.file_version(),
            newest_backup: (newest.sequence, newest.taken_at),
        };
        let checked_at = self.status.archive(|log| log.check().map(|check| check.unix_ms));
        let is_check_due = std::mem::replace(&mut self.checked_at, checked_at) != checked_at;
        let is_lost = || StoredSettings::checksum(&self.store, &stamp.cluster) != self.checksum;
        if self.stored.as_ref() != Some(&stamp) || (reads_back || is_check_due) && is_lost() {
            // A write that reports an error may still have reached the target.
            self.stored = None;
            if let Err(error) = self.check_directory(&newest.name) {
                // The full backups report this, and the next poll tries again.
                return if reads_back { Err(ArchiveError::from(error).into()) } else { Ok(()) };
            }
            let settings = self.collect(&stamp);
            Source::confirm_lead(&self.node)?;
            self.checksum = Some(settings.write(&self.store)?);
            self.stored = Some(stamp);
        }
        Ok(())
    }

    /// Fails if the target is a directory that lacks the `newest` backup. A settings file would
    /// make an emptied directory, or the mount point of a missing disk, look like the target.
    fn check_directory(&self, newest: &str) -> Result<(), BackendError> {
        self.disk.check()?;
        if self.disk.kind() == BackendKind::Folder {
            self.disk.stat(newest)?;
        }
        Ok(())
    }

    fn collect(&mut self, stamp: &SettingsStamp) -> StoredSettings {
        self.file_users.take_if(|(version, _)| *version != stamp.users_file);
        let hash = || (stamp.users_file, self.users.stored_file_users());
        // Hashing is slow, and an unencrypted target does not get the result.
        let is_encrypted = self.store.keys.recipients.is_some();
        let file_users = is_encrypted.then(|| self.file_users.get_or_insert_with(hash).1.clone());
        let (state, local) =
            (self.node.cluster_state().get(), self.node.cluster_state().setting_values());
        let values = SettingValues::new(&local.flags, local.is_founder, &state);
        let changed =
            Setting::ALL.iter().filter(|setting| values.get(**setting) != setting.default_value());
        let users = state.all::<ClusterUser>().into_iter();
        StoredSettings {
            version: SETTINGS_FORMAT,
            cluster: stamp.cluster.clone(),
            entry: self.node.raft().progress().1,
            unix_ms: os::unix_milliseconds(),
            foreign_keys: stamp.foreign_keys,
            anonymous: self.users.anonymous_access(&state),
            safeguards: stamp.retention.map(|retention| json!(retention)),
            authorities: authority::all_keys(self.node.folder(), &state),
            users: users.map(|(name, user)| (name, json!(user))).collect(),
            file_users: file_users.unwrap_or_default(),
            values: changed
                .map(|setting| (setting.name.to_owned(), values.get(*setting)))
                .collect(),
            targets: TargetSpec::all_in(&state).iter().map(|target| json!(target)).collect(),
            ..StoredSettings::default()
        }
    }
}
