//! The route behind `quorlite settings import`: copies one host's users, backup targets and flags
//! into the replicated cluster state, with one log entry.
//!
//! The node that the client calls reads its own files and sends their content to the leader, so
//! there is no call with which a member would serve them. Existing records of the cluster state are
//! never overwritten, because an old file must not undo an operator's command. If such a record
//! differs from the host's version, the import adds everything else and then reports an error.
//!
//! If only another voter has a flag, the host's default is imported, except that change data
//! capture is never turned off. Users and targets that exist only on another node stay there. If
//! the host's file has no user `*`, that user is removed, so that all nodes require a login.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::change::parse_request;
use super::members::check_secret_transit;
use super::values::{redacted, refusal, validate};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::monitoring::differences::compare::{
    MemberSettings, SettingsInEffect, differences, lagging,
};
use crate::api::params::{QueryFlag, RequestOrigin};
use crate::common::auth::UsersImport;
use crate::common::settings::routes::{ImportReport, ImportRequest, ImportedRecord};
use crate::common::settings::{CDC_OFF, ClusterState, ClusterValue, NamedValues, Setting};
use crate::common::util::advice::advice;
use crate::integrations::cdc;
use crate::node::StateStore;
use crate::recovery::backup::{
    BackupHandle, FileTargets, InheritedTargets, TargetChange, TargetError, TargetSpec,
};

const MOVED_USERS: &str = "imported users are changed and removed only with quorlite users, so \
    delete them from the -auth file of every node after the import";

/// The part of a host's configuration that can be stored in the cluster state.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct HostConfig {
    users: UsersImport,
    pub(super) targets: Vec<TargetSpec>,
    pub(super) values: NamedValues,
    /// One sentence for each item that stays local to the host.
    pub(super) warnings: Vec<String>,
}

impl HostConfig {
    /// Reads this host's backup targets and flags. Also makes the node reload its `-auto-backup`
    /// file.
    pub(super) fn without_users(
        store: &StateStore,
        folder: &Path,
        backups: Option<&BackupHandle>,
    ) -> Result<Self, ApiError> {
        let file = backups.and_then(BackupHandle::file);
        let FileTargets { shared, mut unshared, notices, .. } =
            file.as_deref().map(FileTargets::read).transpose()?.unwrap_or_default();
        if let Some(backups) = backups {
            // The cluster must not get a change that this host has not put into effect. A reload
            // error can be ignored here, because `/status` shows it.
            backups.reload().ok();
            backups.held().map_or(Ok(()), |error| Err(TargetError::Held(error)))?;
        }
        let mut files = Self { values: store.setting_values().flags.clone(), ..Self::default() };
        for target in shared {
            match target.check(folder) {
                Ok(()) => files.targets.push(target),
                Err(error) => {
                    unshared.push(format!("{} stays local to this node: {error}", target.place()));
                }
            }
        }
        // Never import `off`, because that would stop the change data capture of another host.
        if let Some(raw_value) =
            files.values.remove(Setting::CDC.name).filter(|value| value != CDC_OFF)
        {
            match cdc::for_cluster(raw_value).and_then(|value| cdc::CdcConfig::from_setting(&value))
            {
                Ok(config) => drop(files.values.insert(Setting::CDC.name.into(), config.json)),
                Err(error) => {
                    unshared.push(format!("-cdc-config stays local to this node: {error}"));
                }
            }
        }
        Ok(Self { warnings: [unshared, notices].concat(), ..files })
    }

    /// Adds this host's effective value for each setting on which another voter differs, even if
    /// this host has no flag for it.
    fn add_contested_values(&mut self, api: &Api, members: &[MemberSettings]) {
        let values = api.node.cluster_state().setting_values();
        for setting in Setting::ALL.iter().filter(|setting| **setting != Setting::CDC) {
            let local_value = values.get(*setting);
            let text = local_value.to_string();
            let voters = members.iter().filter(|member| member.is_voter);
            let mut all = voters.filter_map(|member| member.in_effect.values.get(setting.name));
            if all.any(|other| *other != text) {
                self.values.entry(setting.name.to_owned()).or_insert(local_value);
            }
        }
    }

    fn has_secret(&self) -> bool {
        self.targets.iter().any(TargetSpec::has_secret) || self.values.values().any(cdc::has_secret)
    }

    /// Adds a warning for each value in the cluster state that stays in effect although this host
    /// would use the default.
    fn warn_about_kept_values(&mut self, state: &ClusterState) {
        for setting in Setting::ALL.iter().filter(|setting| !self.values.contains_key(setting.name))
        {
            let name = setting.name;
            if state
                .get::<ClusterValue>(name)
                .is_some_and(|record| record.value != setting.default_value())
            {
                self.warnings.push(format!(
                    "the cluster's {name} stays, although this node has no such flag. For the \
                     default, run {}",
                    advice!("quorlite settings unset {}", name)
                ));
            }
        }
    }

    /// Adds the configuration to `state`, and returns the outcome for each user, target and value.
    fn add_to(&self, state: &mut ClusterState) -> Result<Vec<ImportedRecord>, ApiError> {
        let mut changes = Vec::new();
        let mut record_outcome = |kind: &str, name: &str, value: Value, result: &str, fix: &str| {
            let conflict = (result == "differs").then(|| {
                format!(
                    "the cluster keeps its {kind} {name}, which differs from this node's. If the \
                     node is right, run {fix}"
                )
            });
            let [kind, name, result] = [kind, name, result].map(str::to_owned);
            changes.push(ImportedRecord { kind, name, value, result, conflict });
        };
        let kept = |is_same| if is_same { "kept" } else { "differs" };
        for (name, result) in self.users.add_to(state)? {
            let fix = "quorlite users password, perms, token, add or remove";
            record_outcome("user", &name, Value::Null, result, fix);
        }
        for target in &self.targets {
            let (label, result) = match known_target(state, target) {
                Some(known) => {
                    let change = target.add_to(&mut state.clone());
                    (
                        known.label().to_owned(),
                        kept(matches!(change, Ok((_, TargetChange::Unchanged)))),
                    )
                }
                None => (target.add_to(state)?.0, "added"),
            };
            record_outcome(
                "target",
                &label,
                target.place().into(),
                result,
                "quorlite backups add FILE",
            );
        }
        for (name, raw_value) in &self.values {
            let value = validate(name, raw_value)?;
            let word = if value.is_object() { "FILE".to_owned() } else { value.to_string() };
            let fix =
                advice!("quorlite settings set {} {}", name, word.trim_matches('"')).to_string();
            if let Some(known) =
                state.get::<ClusterValue>(name).filter(|record| !record.is_from_init)
            {
                record_outcome(
                    "setting",
                    name,
                    redacted(&known.value),
                    kept(known.value == value),
                    &fix,
                );
            } else {
                state.put(name, &ClusterValue { value, is_from_init: false });
                record_outcome("setting", name, redacted(raw_value), "added", &fix);
            }
        }
        Ok(changes)
    }
}

/// Returns the target at the same destination as `like`, if an operator's command has added one.
/// Targets inherited from the host that ran `init` do not count.
fn known_target(state: &ClusterState, like: &TargetSpec) -> Option<TargetSpec> {
    let inherited = InheritedTargets::from_state(state);
    TargetSpec::all_in(state)
        .into_iter()
        .find(|target| target.id() == like.id() && !inherited.has(target))
}

/// Fetches the members' settings. Returns them, with one sentence for each actual or possible
/// difference.
fn compare_members(api: &Api) -> (Vec<MemberSettings>, Vec<String>) {
    let members = api.node.raft().cluster().members;
    let settings = api.differences.fetch(&Vec::from_iter(members.values()));
    let mut messages: Vec<_> =
        differences(&settings).into_iter().map(|finding| finding.text).collect();
    let behind = lagging(&settings);
    for id in members.keys() {
        if behind.contains(&id.as_str()) || settings.iter().all(|member| member.id != *id) {
            messages.push(format!("node {id} is unreachable or behind, so its files may differ"));
        }
    }
    let mut reported = settings.iter().map(|member| &member.in_effect);
    if members.len() > 1 && reported.any(SettingsInEffect::withholds_passwords) {
        messages.push("plain passwords were not compared, so they may differ".to_owned());
    }
    (settings, messages)
}

pub(in crate::api) fn import(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (api, body) = (call.api, call.body()?);
    let mut request: ImportRequest<HostConfig> = parse_request(&body.bytes)?;
    if call.params.origin != RequestOrigin::Client {
        call.forward_settings(&body.bytes)?;
        return import_as_leader(call, request);
    }
    let id = call.node.raft().cluster().id;
    let is_for_another = request.node.as_ref().is_some_and(|chosen| *chosen != id);
    if is_for_another || request.files.is_some() || call.has(QueryFlag::Redirect) {
        let message = format!("node {id} imports only its own files: call the chosen node itself");
        return Err(refusal(400, message).into());
    }
    let (store, backups) = (api.node.cluster_state(), api.settings.backups.as_ref());
    let mut files = HostConfig {
        users: api.all_users.file_import()?,
        ..HostConfig::without_users(store, api.node.folder(), backups)?
    };
    if api.all_users.listing().users.iter().any(|user| user.source == "file") {
        files.warnings.push(MOVED_USERS.to_owned());
    }
    let (members, differences) = compare_members(api);
    files.add_contested_values(api, &members);
    files.warn_about_kept_values(&call.node.cluster_state().get());
    if files.has_secret() && !request.allow_cleartext {
        check_secret_transit(api.node.network(), api.node.raft())?;
    }
    if request.dry_run {
        let mut state = ClusterState::clone(&call.node.cluster_state().get());
        let changes = files.add_to(&mut state)?;
        let report = ImportReport { node: id, changes, differences, warnings: files.warnings };
        return Ok(call.json(&json!(report)));
    }
    if request.node.is_none() && !differences.is_empty() {
        let summary = differences.join("; ");
        let message = format!("{summary}. If this node is right, send \"node\": {}", json!(id));
        return Err(refusal(409, message).into());
    }
    (request.node, request.files) = (Some(id), Some(files));
    call.forward_settings(json!(request).to_string().as_bytes())?;
    import_as_leader(call, request)
}

fn import_as_leader(call: &RouteCall<'_, '_>, request: ImportRequest<HostConfig>) -> RouteResult {
    let ImportRequest { node: Some(id), files: Some(files), force, .. } = request else {
        return Err(refusal(400, "an import goes to the HTTP address of the chosen node").into());
    };
    let (mut new, mut warnings) = (files.targets.clone(), files.warnings.clone());
    new.retain(|target| known_target(&call.node.cluster_state().get(), target).is_none());
    if !new.is_empty() {
        warnings.extend(call.api.rollout.admit(&new, force)?);
    }
    let changes = call.change_state(|state| files.add_to(state))?;
    call.api.rollout.reload();
    let mut conflicts: Vec<_> =
        changes.iter().filter_map(|change| change.conflict.as_deref()).collect();
    if !conflicts.is_empty() {
        conflicts.extend(warnings[files.warnings.len()..].iter().map(String::as_str));
        let message =
            format!("the import is incomplete: {}. The rest is imported", conflicts.join("; "));
        return Err(ApiError::Text(409, message).into());
    }
    let (_, differences) = compare_members(call.api);
    Ok(call.json(&json!(ImportReport { node: id, changes, differences, warnings })))
}
