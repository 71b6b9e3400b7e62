//! The `backup-settings` thread of an encrypted target. The `backup` thread may be busy for hours.
//!
//! The leader stores the settings after each change, and after each full backup. So a rule that
//! removes old files never takes them before the newest backup.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select, unbounded};
use serde_json::{Value, json};

use crate::archive::{self, NotLeading};
use crate::auth::{ClusterUser, Users};
use crate::backends::{BackendPurpose, StorageBackend};
use crate::backup::shared::record::ClusterTarget;
use crate::backup::target_status::TargetStatus;
use crate::node::Handle;
use crate::os::{self, Gate, Sleeper, Worker};
use crate::restore::{ArchiveError, ArchiveStore, SETTINGS_FORMAT, StoredSettings};
use crate::settings::{Setting, SettingValues};
use crate::util::stop::Stop;

/// How often the settings are compared with the stored ones. That takes no request.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The pause after a failure doubles up to this, because the keys may never allow the file.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);

/// How long a stop waits for a last change to arrive. It is one small file.
const DRAIN_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum SettingsWriteError {
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    #[error(transparent)]
    Target(#[from] ArchiveError),
}

/// Dropping this ends the thread.
pub(in crate::backup) struct SettingsThread {
    status: TargetStatus,
    stop: Stop,
    _worker: Worker,
}

struct SettingsWriter {
    node: Handle,
    users: Arc<Users>,
    status: TargetStatus,
    store: ArchiveStore,
    /// Tells whether a folder's disk is mounted.
    disk: Box<dyn StorageBackend>,
    stored: Option<SettingsStamp>,
    checksum: Option<u32>,
    /// When the archive had its last daily check. That is the time to look for a lost file.
    checked_at: Option<i64>,
    /// The hashed users of the file, with its version.
    file_users: Option<(Duration, BTreeMap<String, Value>)>,
}

/// The file is due when any of this changes.
#[derive(PartialEq, Eq)]
struct SettingsStamp {
    cluster: String,
    settings_version: u64,
    foreign_keys: bool,
    users_file: Duration,
    newest_backup: (u64, i64),
}

impl SettingsThread {
    /// `None` for a target that carries no settings.
    pub(in crate::backup) fn start(
        status: &TargetStatus,
        node: &Handle,
        users: Arc<Users>,
        probed: Gate,
    ) -> io::Result<Option<Self>> {
        let plan = &status.plan;
        // A command without an archive may ignore the name, and would overwrite the backup.
        if plan.keys.recipients.is_none() || plan.address.kind == "exec" && plan.log.is_none() {
            return Ok(None);
        }
        let (stop, (request, requests)) = (Stop::default(), unbounded());
        let address = plan.writing_address();
        let disk = address.open(BackendPurpose::Backup(node.folder().to_owned()), &stop);
        let store = ArchiveStore::new(&address, plan.keys.clone(), &stop);
        let mut writer = SettingsWriter {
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
        status.with(|it| it.request_settings = Some(request));
        let work = move |sleeper: &Sleeper| {
            probed.wait();
            writer.run(&requests, sleeper);
        };
        let worker = Worker::spawn("backup-settings", Duration::MAX, work)?;
        Ok(Some(Self { status: status.clone(), stop, _worker: worker }))
    }

    pub(in crate::backup) fn drain(&self) {
        let began = Instant::now();
        // The thread logs a failure.
        self.status.await_settings(&|| began.elapsed() < DRAIN_MAX);
    }
}

impl Drop for SettingsThread {
    fn drop(&mut self) {
        self.stop.set();
    }
}

impl TargetStatus {
    /// Waits for the settings while `waits` says yes. Returns why the target lacks them.
    pub(in crate::backup) fn await_settings(&self, waits: &dyn Fn() -> bool) -> Option<String> {
        let (reply, done) = bounded(1);
        self.with(|it| it.request_settings.clone())?.send(reply).ok();
        loop {
            match done.recv_timeout(POLL_EVERY) {
                Ok(()) => return self.with(|it| it.settings_error.clone()),
                Err(RecvTimeoutError::Timeout) if waits() => {}
                Err(_) => return Some("the settings are not stored yet. Try again".to_owned()),
            }
        }
    }
}

impl SettingsWriter {
    fn run(&mut self, requests: &Receiver<Sender<()>>, sleeper: &Sleeper) {
        let mut pause = POLL_EVERY;
        loop {
            let reply = select! {
                recv(requests) -> reply => reply.ok(),
                recv(sleeper.0) -> _ => return,
                default(pause) => None,
            };
            if !archive::is_ready_leader(&self.node) {
                (self.stored, pause) = (None, POLL_EVERY);
                self.status.with(|it| it.settings_error = None);
                continue;
            }
            let error = self.store_if_due().err().map(|why| {
                format!("the target lacks the newest users and settings of the cluster: {why}")
            });
            if let Some(why) = error.as_ref()
                && pause == POLL_EVERY
            {
                log::warn!("{why}");
            }
            pause = if error.is_some() { RETRY_AFTER_MAX.min(pause * 2) } else { POLL_EVERY };
            self.status.with(|it| it.settings_error = error);
            if let Some(reply) = reply {
                reply.send(()).ok();
            }
        }
    }

    fn store_if_due(&mut self) -> Result<(), SettingsWriteError> {
        // A backup shows that this cluster may use the target.
        let Some(newest) = self.status.newest() else { return Ok(()) };
        let stamp = SettingsStamp {
            cluster: self.node.cluster_name(),
            settings_version: self.node.cluster_state().get().settings_version(),
            foreign_keys: self.node.has_foreign_keys(),
            users_file: self.users.file_version(),
            newest_backup: (newest.sequence, newest.taken_at),
        };
        let checked_at = self.status.archive(|log| log.check().map(|it| it.unix_ms));
        let is_check_due = std::mem::replace(&mut self.checked_at, checked_at) != checked_at;
        let is_lost = || StoredSettings::checksum(&self.store, &stamp.cluster) != self.checksum;
        if self.stored.as_ref() != Some(&stamp) || is_check_due && is_lost() {
            // A write that seems to fail may still arrive.
            self.stored = None;
            let settings = self.collect(&stamp);
            self.disk.check().map_err(ArchiveError::from)?;
            archive::confirm_lead(&self.node)?;
            self.checksum = settings.write(&self.store)?;
            self.stored = Some(stamp);
        }
        Ok(())
    }

    fn collect(&mut self, stamp: &SettingsStamp) -> StoredSettings {
        self.file_users.take_if(|(version, _)| *version != stamp.users_file);
        let hash = || (stamp.users_file, self.users.stored_file_users());
        let file_users = self.file_users.get_or_insert_with(hash).1.clone();
        let (state, own) = (self.node.cluster_state().get(), self.node.setting_values());
        let values = SettingValues::new(&own.flags, own.is_founder, &state);
        let changed = Setting::ALL.iter().filter(|it| values.get(**it) != it.default_value());
        let users = state.all::<ClusterUser>().into_iter();
        StoredSettings {
            version: SETTINGS_FORMAT,
            cluster: stamp.cluster.clone(),
            entry: self.node.progress().1,
            unix_ms: os::unix_milliseconds(),
            foreign_keys: stamp.foreign_keys,
            users: users.map(|(name, user)| (name, json!(user))).collect(),
            file_users,
            values: changed.map(|it| (it.name.to_owned(), values.get(*it))).collect(),
            targets: ClusterTarget::all_in(&state).iter().map(|it| json!(it)).collect(),
        }
    }
}
