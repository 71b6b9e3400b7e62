//! `/backups/targets`: lists the backup targets (the destinations of scheduled backups), and adds
//! or removes those that are stored in the replicated cluster state.
//!
//! Any voter may become the leader and take the backups, so a new target is first tested on all
//! members (see `rollout`). A target that comes from a node's own `-auto-backup` file is listed,
//! but cannot be changed here.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::call::{RouteCall, RouteResult};
use crate::api::cleartext;
use crate::api::encode::errors::ApiError;
use crate::common::settings::ClusterState;
use crate::node::Member;
use crate::recovery::backup::{
    self, BackupsReport, TargetError, TargetSource, TargetSpec, TargetSummary,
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
    let mut warnings = call.api.rollout.admit(&targets, force)?;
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
            cleartext::protect_secret(call.request, state);
        }
        Ok(add_all(&targets, state)?)
    })?;
    call.api.rollout.reload();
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
    let reports = call.api.rollout.reload_within(ANSWER_MAX);
    let removed = call.change_state(|state| Ok(TargetSpec::remove_from(state, &label)?))?;
    call.api.rollout.reload();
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
