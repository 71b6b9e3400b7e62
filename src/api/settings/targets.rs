//! `/backups/targets`: lists the backup targets (the destinations of scheduled backups), and adds
//! or removes those that are stored in the replicated cluster state.
//!
//! Any voter may become the leader and take the backups, so a new target is first tested on all
//! members (see `trial`). A target that comes from a node's own `-auto-backup` file is listed, but
//! cannot be changed here.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::members::SETTINGS_ANSWER_MAX;
use super::trial::try_on_members;
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::common::os;
use crate::common::settings::ClusterState;
use crate::common::util::hex;
use crate::node::Member;
use crate::recovery::backup::{
    self, BackupHandle, BackupsReport, TargetError, TargetSource, TargetSpec, TargetSummary,
};

/// The timeout for a member's response, which allows for the member rereading its file first.
const ANSWER_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddTargets {
    /// Parsed in a second step, because the error of an invalid body does not name the field.
    targets: Vec<Value>,
    /// Add the targets even if a voter cannot use them, or if their retention becomes shorter.
    #[serde(default)]
    force: bool,
    #[serde(default)]
    allow_cleartext: bool,
    /// The targets are those of a lost cluster, which this new one is about to restore.
    #[serde(default)]
    recover: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveTarget {
    label: String,
}

impl Api {
    /// Returns the state of the scheduled backups, if this node has at least one target.
    pub(in crate::api) fn backups(&self) -> Option<&BackupHandle> {
        self.settings.backups.as_ref().filter(|backups| backups.has_targets())
    }

    /// The targets that are in effect on this node.
    pub(crate) fn target_summaries(&self) -> Vec<TargetSummary> {
        self.settings.backups.as_ref().map_or_default(BackupHandle::tested_summaries)
    }

    /// Validates targets that are about to be added to the cluster, and tests them on all members.
    /// Returns warnings.
    pub(super) fn admit_targets(
        &self,
        targets: &[TargetSpec],
        is_forced: bool,
    ) -> Result<Vec<String>, ApiError> {
        let (in_effect, mut warnings) = (self.target_summaries(), Vec::new());
        let state = self.node.cluster_state().get();
        for target in targets {
            warnings.extend(target.review(&in_effect, &state, self.node.folder(), is_forced)?);
        }
        Ok([try_on_members(self, targets, is_forced)?, warnings].concat())
    }

    /// Makes the members put the cluster's targets into effect now. A member that misses the call
    /// does so at its next poll.
    pub(in crate::api) fn reload_targets(&self) {
        self.ask_about_backups(&json!({ "reload": true }), SETTINGS_ANSWER_MAX);
    }

    fn ask_about_backups(&self, request: &Value, timeout: Duration) -> Vec<(Member, Value)> {
        let local_response = || json!(backup::report(self.settings.backups.as_ref(), request));
        self.ask_all("backups", request, timeout, &local_response)
    }

    /// Adds this node's id and a random value to `request`, and passes it to `ask`. While `ask`
    /// runs, a receiver can call back to confirm that the request came from this node (see
    /// `confirm_sender`).
    pub(super) fn with_ticket<T>(&self, mut request: Value, ask: impl FnOnce(&Value) -> T) -> T {
        request["sender"] = json!(self.node.cluster().id);
        request["name"] = json!(os::random_name());
        let (tickets, ticket) = (&self.local_facts.tickets, ticket_for(&request));
        os::lock(tickets).extend([ticket.clone()]);
        let response = ask(&request);
        os::lock(tickets).retain(|other| *other != ticket);
        response
    }

    /// Calls back the member that `request` claims to come from. Returns `Some` if that member
    /// confirms it.
    pub(super) fn confirm_sender(&self, request: &Value) -> Option<()> {
        let sender = self.node.cluster().members.remove(request["sender"].as_str()?)?;
        self.ask_ticket(&sender, ticket_for(request), ANSWER_MAX).ok()?.then_some(())
    }
}

fn ticket_for(request: &Value) -> String {
    hex::encode(&Sha256::digest(request.to_string()))
}

impl From<TargetError> for ApiError {
    fn from(error: TargetError) -> Self {
        let status = match error {
            TargetError::Invalid(_) | TargetError::HostOnly(_) | TargetError::Twice(_) => 400,
            _ => 409,
        };
        Self::Text(status, format!("nothing was changed: {error}"))
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of a route")]
pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (mut targets, state) = (call.api.target_summaries(), call.node.cluster_state().get());
    let stored = TargetSpec::all_in(&state);
    for target in &mut targets {
        let spec = stored.iter().find(|spec| Some(spec.label()) == target.cluster_label.as_deref());
        target.config = spec.map(TargetSpec::without_secrets);
    }
    Ok(call.json(&json!({ "targets": targets })))
}

pub(in crate::api) fn add(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (AddTargets { targets, force, recover, .. }, is_private) =
        call.secret_settings_request(|request: &AddTargets| {
            let is_public =
                |target| TargetSpec::deserialize(target).is_ok_and(|spec| !spec.has_secret());
            !request.allow_cleartext && !request.targets.iter().all(is_public)
        })?;
    let targets: Result<Vec<_>, _> = targets.into_iter().map(TargetSpec::try_from).collect();
    let mut targets = targets.map_err(|error| ApiError::from(TargetError::Invalid(error)))?;
    check(call, &targets)?;
    let mut warnings = call.api.admit_targets(&targets, force)?;
    let before = call.api.target_summaries();
    for target in &mut targets {
        if recover {
            target.check_recovery(&call.api.node).map_err(ApiError::from)?;
        } else if !force {
            warnings.extend(target.check_no_other_writer(&call.api.node).map_err(ApiError::from)?);
        }
        if before.iter().all(|summary| summary.id != target.id()) {
            target.follow_stored_retention(&call.api.node, force).map_err(ApiError::from)?;
        }
    }
    let added = call.change_state(|state| {
        if is_private {
            call.protect_secret(state);
        }
        Ok(add_all(&targets, state)?)
    })?;
    call.api.reload_targets();
    warnings.extend(backup::shortfalls(&call.api.target_summaries(), &before).iter().map(
        |shortfall| {
            format!(
                "the cluster now {shortfall}. If you did not mean that, add the earlier file again"
            )
        },
    ));
    Ok(call.json(&json!({ "targets": added, "warnings": warnings })))
}

/// Runs the checks that need no trial, so that an invalid request is refused before a trial writes
/// files and before a secret leaves this node.
fn check(call: &RouteCall<'_, '_>, targets: &[TargetSpec]) -> Result<(), ApiError> {
    if targets.is_empty() {
        return Err(ApiError::Text(400, "nothing was changed: targets is empty".to_owned()));
    }
    add_all(targets, &mut ClusterState::clone(&call.node.cluster_state().get()))?;
    Ok(())
}

fn add_all(targets: &[TargetSpec], state: &mut ClusterState) -> Result<Vec<Value>, TargetError> {
    let mut added = Vec::new();
    for (position, target) in targets.iter().enumerate() {
        let (label, change) = target.add_to(state)?;
        if targets[..position].iter().any(|earlier| earlier.id() == target.id()) {
            return Err(TargetError::Twice(target.place()));
        }
        added.push(json!({ "label": label, "place": target.place(), "result": change.name() }));
    }
    Ok(added)
}

pub(in crate::api) fn remove(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let RemoveTarget { label } = call.settings_request()?;
    // Ask before the removal, because afterwards a member no longer knows which target in its own
    // file corresponded to this one.
    let reports = call.api.ask_about_backups(&json!({ "reload": true }), ANSWER_MAX);
    let removed = call.change_state(|state| Ok(TargetSpec::remove_from(state, &label)?))?;
    call.api.reload_targets();
    let is_in_file = |target: &TargetSummary| {
        target.source != TargetSource::Cluster && target.id == removed.id()
    };
    let warning = |(member, response): (Member, Value)| {
        let what = match BackupsReport::deserialize(response).ok().and_then(|report| report.targets)
        {
            Some(member_targets) if !member_targets.iter().any(is_in_file) => return None,
            Some(_) => "still backs up there when it leads: remove the target from its file",
            None => {
                "does not answer. It drops the target when it is back, unless it is in its file"
            }
        };
        Some(format!("node {} {what} of -auto-backup", member.id))
    };
    let warnings: Vec<_> = reports.into_iter().filter_map(warning).collect();
    let target = json!({ "label": removed.label(), "place": removed.place(), "result": "removed" });
    Ok(call.json(&json!({ "targets": [target], "warnings": warnings })))
}
