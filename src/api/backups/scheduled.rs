//! The routes for scheduled backups. The leader serves them, through the `BackupHandle` that holds
//! the state of all backup targets (the configured destinations).
//!
//! * `/backups` lists the backups at the targets (GET), or takes a backup immediately (POST).
//! * `/backups/sync` waits until the targets have all acknowledged writes.
//! * `/backups/claim` makes this cluster's timeline the one that a restore chooses by default.
//! * `/backups/pins` takes or deletes a pin (a named backup that retention never removes).

use serde_json::{Map, Value, json};

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::queue::FLUSH_MAX;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::{Method, Reply};
use crate::engine::files::verdict::DataVersion;
use crate::node::{Level, Member};
use crate::recovery::backup::{SyncAnswer, SyncRequest};
use crate::recovery::restore::PinName;

const NO_TARGET: &str =
    "start it with -auto-backup, or add a new target with quorlite backups add URL";

pub(in crate::api) fn backups(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if let Some(backups) = &call.api.settings.backups
        && call.request.method == Method::Post
    {
        let refusal = |reason| ApiError::Text(409, format!("no backup was taken: {reason}"));
        backups.prepare_on_demand().map_err(refusal)?;
    }
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let no_target_reply = || no_target(call);
    let backups = call.api.backups().ok_or_else(no_target_reply)?;
    let keep_waiting = || call.node.raft().is_leader() && !call.request.client.is_gone();
    let (is_empty, response) = if call.request.method == Method::Post {
        // Without this wait, an outdated database could be reported as unchanged since its last
        // backup.
        call.node.leadership().await_acknowledged(call.params.timeout())?;
        let taken = backups.take_now(&keep_waiting);
        (taken.targets.is_empty(), call.json(&json!(taken)))
    } else {
        let listed = backups.inventory(call.node, || {
            // A new leader that has not applied all entries yet would appear to have lost them.
            call.node.leadership().await_leader(Level::Weak, call.params.timeout() / 2).ok()?;
            DataVersion::from_tag(
                &call.node.backups().content_tag(),
                &call.node.database().lineage().1,
            )
        });
        // The list may be too long for a JSON tree.
        (listed.targets.is_empty(), call.json(&listed))
    };
    // The last target may have been removed meanwhile.
    if is_empty {
        return Err(no_target_reply().into());
    }
    Ok(call.served(response))
}

pub(in crate::api) fn claim(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let backups = call.api.backups().ok_or_else(|| no_target(call))?;
    let response =
        backups.claim(&|| call.node.raft().is_leader() && !call.request.client.is_gone());
    let has_failed = response.targets.iter().any(|target| target.error.is_some());
    Ok(call.served(Reply {
        status: if has_failed { 424 } else { 200 },
        ..call.json(&json!(response))
    }))
}

pub(in crate::api) fn pins(call: &mut RouteCall<'_, '_>) -> RouteResult {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        name: PinName,
    }
    let body = call.body()?;
    let Body { name } = serde_json::from_slice(&body.bytes).map_err(|error| {
        reply::text(400, &format!(r#"the body must be {{"name": "NAME"}}: {error}"#))
    })?;
    let is_new = call.request.method == Method::Post;
    if is_new && let Some(backups) = &call.api.settings.backups {
        let refusal = |reason| ApiError::Text(409, format!("no backup was taken: {reason}"));
        backups.prepare_on_demand().map_err(refusal)?;
    }
    call.forward_unless_leader(ForwardBody::AsSent(&body.bytes), ForwardKind::Backup)?;
    let backups = call.api.backups().ok_or_else(|| no_target(call))?;
    let response = if is_new {
        // Queued writes are acknowledged before they reach the database, so flush them into the
        // backup.
        let FlushedQueues { warnings, .. } = flush_queues(call)?;
        call.node.leadership().await_acknowledged(call.params.timeout())?;
        let mut response =
            backups.pin(&name, &|| call.node.raft().is_leader() && !call.request.client.is_gone());
        if let Ok(response) = &mut response
            && let Some(first) = response.targets.iter_mut().find(|target| target.error.is_none())
            && !warnings.is_empty()
        {
            first.warning = Some(
                warnings.into_iter().chain(first.warning.take()).collect::<Vec<_>>().join("; "),
            );
        }
        response
    } else {
        backups.unpin(&name)
    };
    let response = response.map_err(|refusal| reply::text(409, &refusal.to_string()))?;
    response.targets.first().ok_or_else(|| no_target(call))?;
    let has_failed = response.targets.iter().any(|target| target.error.is_some());
    let status = if has_failed { 424 } else { 200 };
    Ok(call.served(Reply { status, ..call.json(&json!(response)) }))
}

pub(super) fn no_target(call: &RouteCall<'_, '_>) -> Reply {
    let unusable = call
        .api
        .settings
        .backups
        .as_ref()
        .and_then(|backups| backups.not_run(None))
        .map(|finding| finding.text);
    let reason = unusable.as_deref().unwrap_or(NO_TARGET);
    reply::text(409, &format!("the leader takes no scheduled backups: {reason}"))
}

/// Lists the backups that are being sent or read back, each with its bytes so far.
pub(in crate::api) fn transfers(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Small)?;
    let backups = call.api.backups().ok_or_else(|| no_target(call))?;
    Ok(call.served(call.json(&json!(backups.transfers()))))
}

/// Flushes the write queues of all members, and waits until the targets have all acknowledged
/// writes. Responds with 424 if a target failed or queued writes may have been lost.
pub(in crate::api) fn sync(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.body()?;
    let malformed = || reply::text(400, r#"the body must be empty, or {"read_back": ["LABEL"]}"#);
    let request = parse_sync_request(&body.bytes).ok_or_else(malformed)?;
    let labels = &request.read_back;
    call.forward_unless_leader(ForwardBody::AsSent(&body.bytes), ForwardKind::Backup)?;
    let backups = call.api.settings.backups.as_ref().ok_or_else(|| no_target(call))?;
    let FlushedQueues { warnings, losses } =
        if labels.is_empty() { flush_queues(call)? } else { FlushedQueues::default() };
    let changed = || reply::text(503, "the leader or its targets have changed: ask again");
    // A deposed leader that has not noticed yet would miss the writes of its successor.
    let term = call.node.leadership().confirm_lead(call.params.timeout()).map_err(|_| changed())?;
    call.node
        .raft()
        .wait_applied(call.params.timeout())
        .map_err(|error| reply::text(503, &error))?;
    // An invalid configuration file may define further targets, so it fails a sync of all targets.
    // It does not affect targets that are stored in the cluster state and requested by label.
    if let (Err(error), []) = (backups.reload(), &labels[..]) {
        return Ok(reply::text(409, &error.to_string()));
    }
    let keep_waiting = || {
        call.node.raft().is_leader()
            && call.node.raft().term() == term
            && !call.request.client.is_gone()
    };
    let targets = backups.sync(call.node, &request, &keep_waiting).ok_or_else(changed)?;
    if targets.len() < labels.len() {
        let message = "the cluster has no target with such a label: see quorlite backups targets";
        return Ok(reply::text(409, message));
    }
    targets.first().ok_or_else(|| no_target(call))?;
    let has_failed = targets.iter().any(|target| target.error.is_some());
    let lost_queues = losses.keys().cloned().collect();
    let mut reply = call.json(&json!(SyncAnswer { targets, warnings, lost_queues }));
    // Mark the losses as reported only if all targets succeeded, because a failure could hide them
    // from the user.
    if !losses.is_empty() && !has_failed && keep_waiting() {
        ask_queues(call, &json!({ "reported": losses }));
    }
    if has_failed || !losses.is_empty() {
        // A script that checks only the status must not conclude that it is safe to switch off the
        // host.
        reply.status = 424;
    }
    Ok(call.served(reply))
}

/// Parses the body of `/backups/sync`. Returns `None` if it is malformed.
fn parse_sync_request(body: &[u8]) -> Option<SyncRequest> {
    if matches!(body.trim_ascii(), b"" | b"{}") {
        return Some(SyncRequest::default());
    }
    // Parse an object first, because serde would also accept a JSON array for a struct.
    let object: Map<_, _> = serde_json::from_slice(body).ok()?;
    let request: SyncRequest = serde_json::from_value(object.into()).ok()?;
    (!request.accept || !request.read_back.is_empty()).then_some(request)
}

#[derive(Default)]
struct FlushedQueues {
    warnings: Vec<String>,
    /// For each node id, the number that identifies a possible loss of queued writes that no sync
    /// has reported yet.
    losses: Map<String, Value>,
}

/// Sends the call `flush` to all members, including this node, and returns their responses.
fn ask_queues(call: &RouteCall<'_, '_>, request: &Value) -> Vec<(Member, Value)> {
    let api = call.api;
    let local_response = || api.queue.answer_flush(request, &api.node.raft().cluster().id);
    api.peers.ask_all("flush", request, FLUSH_MAX * 2, &local_response)
}

/// Makes all members flush their write queues. A member acknowledges queued writes before they
/// reach the leader, so a backup would otherwise miss them.
fn flush_queues(call: &RouteCall<'_, '_>) -> Result<FlushedQueues, Reply> {
    let (mut warnings, mut losses) = (Vec::new(), Map::new());
    for (Member { id, .. }, response) in ask_queues(call, &json!({})) {
        match response["flushed"].as_bool() {
            Some(true) if response["loss"].is_u64() => {
                warnings.push(format!(
                    "node {id} may have lost queued writes since the last sync, by a crash or as \
                     its log says"
                ));
                losses.insert(id, response["loss"].clone());
            }
            Some(true) => {}
            Some(false) => {
                return Err(reply::text(
                    503,
                    &format!("node {id} still has queued writes: ask again"),
                ));
            }
            None => {
                warnings.push(format!("node {id} is down: any writes in its queue are left out"));
            }
        }
    }
    Ok(FlushedQueues { warnings, losses })
}
