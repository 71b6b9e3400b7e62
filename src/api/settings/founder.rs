//! Copies the backup targets and flags of the *founder* (the host on which `init` was run) into the
//! replicated cluster state, and keeps those copies up to date.
//!
//! The other members use the copies. The founder never does, so a change to its file or flags takes
//! effect there immediately. The founder then sends the change to the leader with the node-to-node
//! call `founder`. A target or setting that an operator's command has changed since is no longer
//! treated as a copy, and is left alone.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::import::HostConfig;
use super::members::await_state;
use super::values::validate;
use crate::api::cluster::peers::{Peers, SETTINGS_ANSWER_MAX};
use crate::api::cluster::tickets::MemberTickets;
use crate::api::encode::errors::ApiError;
use crate::common::os;
use crate::common::settings::{ClusterState, ClusterValue, Record};
use crate::common::util::advice::advice;
use crate::node::{Handle, Health, Patience, RaftStatus, RequestContext, StateError, StateStore};
use crate::recovery::backup::{BackupHandle, InheritedTargets, TargetSpec};

/// A record in the cluster state which shows that `init` has copied the founder's configuration, so
/// that a restart after a crash does not copy it again.
#[derive(Serialize, Deserialize)]
struct InitDone(bool);

impl Record for InitDone {
    const KIND: &'static str = "init";
}

/// Keeps the cluster's copies of the founder's targets and flags up to date.
pub(crate) struct FounderCopies {
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    cluster_state: Arc<StateStore>,
    folder: PathBuf,
    context: RequestContext,
    peers: Arc<Peers>,
    tickets: Arc<MemberTickets>,
    backups: Option<BackupHandle>,
    progress: Mutex<FounderProgress>,
    /// A warning that lists the outdated copies and the commands that would fix them.
    warning: Mutex<Option<String>>,
}

#[derive(Default)]
struct FounderProgress {
    /// The versions of this host's targets and of the cluster's settings at the time when the
    /// copies were last found to be current.
    compared: Option<(u64, u64)>,
    /// The configuration that a leader last accepted. It is not sent again, so that a clone of this
    /// host cannot cause an endless series of changes.
    sent: Value,
}

impl HostConfig {
    /// Copies this host's targets and values into `state`, unless `init` has already done so.
    fn make_copies(&self, state: &mut ClusterState) {
        let is_empty = self.targets.is_empty() && self.values.is_empty();
        if is_empty || state.get::<InitDone>("done").is_some() {
            return;
        }
        state.put("done", &InitDone(true));
        InheritedTargets::default().replace(&self.targets, state);
        for name in self.values.keys() {
            if state.get::<ClusterValue>(name).is_none() {
                self.copy_value(name, state);
            }
        }
    }

    fn update_copies(&self, state: &mut ClusterState) {
        let inherited = InheritedTargets::from_state(state);
        if !inherited.is_empty() {
            inherited.replace(&self.targets, state);
        }
        for name in inherited_values(state) {
            self.copy_value(&name, state);
        }
    }

    fn copy_value(&self, name: &str, state: &mut ClusterState) {
        state.remove::<ClusterValue>(name);
        if let Some(Ok(value)) = self.values.get(name).map(|raw_value| validate(name, raw_value)) {
            state.put(name, &ClusterValue { value, is_from_init: true });
        }
    }

    /// Returns the commands with which an operator could correct the outdated copies.
    fn fixes(&self, state: &ClusterState) -> Vec<String> {
        let (mut wanted, mut fixes) = (state.clone(), Vec::new());
        self.update_copies(&mut wanted);
        let (old, new) = (TargetSpec::all_in(state), TargetSpec::all_in(&wanted));
        for gone in old.iter().filter(|old| new.iter().all(|target| target.id() != old.id())) {
            fixes.push(advice!("quorlite backups remove {}", gone.label()));
        }
        if new.iter().any(|target| !old.contains(target)) {
            fixes.push(advice!("quorlite backups add FILE"));
        }
        for name in inherited_values(state) {
            match wanted.get::<ClusterValue>(&name) {
                None => fixes.push(advice!("quorlite settings unset {}", name)),
                same if same == state.get(&name) => {}
                Some(_) => fixes.push(advice!("quorlite settings set {} VALUE", name)),
            }
        }
        fixes.iter().map(ToString::to_string).collect()
    }
}

/// Returns the names of the settings whose values are still copies of the founder's flags.
fn inherited_values(state: &ClusterState) -> Vec<String> {
    let all = state.all::<ClusterValue>().into_iter();
    all.filter(|(_, value)| value.is_from_init).map(|(name, _)| name).collect()
}

impl FounderCopies {
    pub(in crate::api) fn new(
        node: &Handle,
        peers: Arc<Peers>,
        tickets: Arc<MemberTickets>,
        backups: Option<BackupHandle>,
    ) -> Self {
        let (progress, warning) = (Mutex::default(), Mutex::default());
        Self {
            raft: Arc::clone(node.raft()),
            health: Arc::clone(node.health()),
            cluster_state: Arc::clone(node.cluster_state()),
            folder: node.folder().to_owned(),
            context: RequestContext::default(),
            peers,
            tickets,
            backups,
            progress,
            warning,
        }
    }

    /// Returns the latest warning of [`Self::update`].
    pub(in crate::api) fn warning(&self) -> Option<String> {
        os::lock(&self.warning).clone()
    }

    /// Initialises the cluster state with this host's targets and flags. Returns false if the
    /// caller must try again later. The users are not copied, so that editing their file continues
    /// to work.
    pub(crate) fn import_at_init(&self) -> bool {
        if !self.raft.is_leader() || self.health.check_ready().is_err() {
            return false;
        }
        let Ok(files) = self.host_config() else {
            return false;
        };
        let changed = self.edit_copies(&|state| files.make_copies(state));
        let begin = || self.cluster_state.begin(&self.context, &Patience::default());
        match changed.and_then(|()| begin().map_err(StateError::Propose)) {
            Ok(()) => files.warnings.iter().for_each(|warning| log::warn!("{warning}")),
            Err(StateError::Propose(_)) => return false,
            Err(StateError::Refused(_) | StateError::TooLarge) => log::warn!(
                "other nodes will not inherit the targets and flags of this one: quorlite settings \
                 import --dry-run says why"
            ),
        }
        true
    }

    fn host_config(&self) -> Result<HostConfig, ApiError> {
        HostConfig::without_users(&self.cluster_state, &self.folder, self.backups.as_ref())
    }

    fn edit_copies(&self, edit: &dyn Fn(&mut ClusterState)) -> Result<(), StateError<ApiError>> {
        self.cluster_state.change(
            &self.context,
            "the host of init",
            &Patience::default(),
            |state| {
                edit(state);
                Ok(())
            },
        )
    }

    /// On the founder, brings the copies up to date. Returns a warning for as long as that fails.
    pub(crate) fn update(&self) -> Option<String> {
        if !self.cluster_state.setting_values().is_founder {
            return None;
        }
        let mut progress = os::lock(&self.progress);
        let fixes = self.fixes_after_update(&mut progress)?;
        let warning = (!fixes.is_empty() && self.raft.cluster().members.len() > 1).then(|| {
            format!(
                "the other nodes still have the earlier targets or flags of this node, on which \
                 init was run. They are updated once a leader accepts the change. If this \
                 persists, run: {}",
                fixes.join("; ")
            )
        });
        let before = std::mem::replace(&mut *os::lock(&self.warning), warning.clone());
        if let Some(text) = warning.as_ref().filter(|text| before.as_ref() != Some(text)) {
            log::warn!("{text}");
        }
        warning
    }

    /// Sends the founder's configuration if the copies are outdated, and returns the manual fixes
    /// that remain necessary. Returns `None` while the backup configuration file has an error; the
    /// backup subsystem reports that error and continues unchanged.
    fn fixes_after_update(&self, progress: &mut FounderProgress) -> Option<Vec<String>> {
        let (backups, state) = (self.backups.as_ref()?, self.cluster_state.get());
        let versions = Some((backups.version(), state.settings_version()));
        if progress.compared == versions {
            return Some(Vec::new());
        }
        let mut fixes = Vec::new();
        if !InheritedTargets::from_state(&state).is_empty() || !inherited_values(&state).is_empty()
        {
            let files = self.host_config().ok()?;
            backups.reload().ok()?;
            fixes = files.fixes(&state);
            let copy = json!(files);
            if !fixes.is_empty() && progress.sent != copy && self.send_copy(&copy).is_some() {
                log::info!("the cluster now follows the changed targets or flags of this node");
                files.warnings.iter().for_each(|warning| log::warn!("{warning}"));
                progress.sent = copy;
                return Some(Vec::new());
            }
        }
        if fixes.is_empty() {
            progress.compared = versions;
        }
        Some(fixes)
    }

    /// Sends the founder's configuration to the leader, and returns `None` on failure. It may
    /// contain secrets, which is safe because the nodes of a cluster created by `init` use TLS.
    fn send_copy(&self, files: &Value) -> Option<()> {
        let applied = if self.raft.is_leader() {
            self.apply_copy(files)?
        } else {
            let address = self.raft.cluster().leader()?.raft_address.clone();
            self.tickets.with_ticket(json!({ "files": files }), |request| {
                self.peers.ask_within(&address, "founder", request, SETTINGS_ANSWER_MAX).ok()
            })?
        };
        // Wait until this node has applied the change, so that the next comparison sees it.
        await_state(&self.cluster_state, applied.as_u64()?);
        Some(())
    }

    /// Handles the call `founder`. Returns the new version of the cluster state, or `None` on
    /// failure.
    pub(in crate::api) fn answer(&self, request: &Value) -> Option<Value> {
        self.tickets.confirm_sender(request)?;
        self.apply_copy(&request["files"])
    }

    fn apply_copy(&self, files: &Value) -> Option<Value> {
        let files = HostConfig::deserialize(files).ok()?;
        self.health.check_ready().ok()?;
        self.edit_copies(&|state| files.update_copies(state)).ok()?;
        Some(json!(self.cluster_state.get().version()))
    }
}
