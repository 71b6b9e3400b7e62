//! `/ps` and `/kill`: list and cancel running work anywhere in the cluster.
//!
//! The node that receives the request queries all members in parallel, so no leader is needed. The
//! requests are not forwarded to the leader, because blocked writes may occupy all slots for
//! forwarded requests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use serde_json::json;

use super::listing::parse_tag;
use super::local::{WorkAccess, WorkRequest, WorkResponse};
use super::messages::{KilledWork, WorkList};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::cleartext::{REMEDY, must_not_send_to};
use crate::api::encode::reply;
use crate::api::forward::{LeaderClient, NodeCallError};
use crate::common::http::Request;
use crate::common::os;
use crate::engine::running::{KillOutcome, WorkId};

/// The longest time for which an unresponsive member delays the list.
const LIST_WAIT_MAX: Duration = Duration::from_secs(2);
/// The timeout for a kill. It is reached only if none of the responding members has the work.
const KILL_WAIT_MAX: Duration = Duration::from_secs(10);

const NO_ID: &str =
    "nothing was killed: specify an id such as 3fa9c41e-17. To list them, run: quorlite ps";

/// The timeout for asking what blocks a write. A leader that is merely busy responds immediately,
/// and a frozen leader must not delay the error for long.
const BLOCKER_WAIT_MAX: Duration = Duration::from_millis(500);

/// The id of a member, and its response.
type MemberWork = (String, Result<WorkResponse, NodeCallError>);

pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let access = WorkAccess::new(&call.api.all_users, call.request);
    let others = ask_others(call.request, &call.api.remote, &WorkRequest::List, LIST_WAIT_MAX);
    let (mut all, mut unknown) = (WorkRequest::List.run(&call.api.node, &access), BTreeMap::new());
    for (member, response) in others {
        match response {
            Ok(response) => {
                all.work.extend(response.work);
                all.in_the_way = all.in_the_way.or(response.in_the_way);
            }
            Err(error) => drop(unknown.insert(member, explain(&error))),
        }
    }
    all.work.sort_by_key(|work| Reverse(work.age_ms));
    let (WorkResponse { work, in_the_way, .. }, leader) = (all, call.node.raft().cluster().leader);
    Ok(call.json(&json!(WorkList { work, in_the_way, leader, unknown })))
}

pub(in crate::api) fn kill(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (name, query) = match (&call.params.work_id, &call.params.work_tag) {
        (Some(id), None) if WorkId::parse(id).is_some() => (id, WorkRequest::Kill(id.clone())),
        (None, Some(text)) if let Some(tag) = parse_tag(text) => (text, WorkRequest::KillTag(tag)),
        _ => return Ok(reply::text(400, NO_ID)),
    };
    let access = WorkAccess::new(&call.api.all_users, call.request);
    let (mut result, mut unreachable) = (query.run(&call.api.node, &access), Vec::new());
    if result.outcome.is_none() {
        for (member, response) in ask_others(call.request, &call.api.remote, &query, KILL_WAIT_MAX)
        {
            match response {
                Ok(response) if response.outcome.is_some() => {
                    result = response;
                    break;
                }
                Err(error) => {
                    unreachable.push(format!("node {member}: {}", explain(&error)));
                }
                Ok(_) => {}
            }
        }
    }
    let (status, reason) = match result.outcome {
        Some(KillOutcome::Killed) => {
            return Ok(call.json(&json!(KilledWork { killed: result.work })));
        }
        Some(KillOutcome::Committing) => {
            (409, "is already committing; its client gets the outcome")
        }
        Some(KillOutcome::Forbidden) => {
            (403, "belongs to another user, which requires the permission kill")
        }
        None if !unreachable.is_empty() => {
            let silent = unreachable.join("; ");
            let text =
                format!("{name} runs on no node that has answered; nothing is known of {silent}");
            return Ok(reply::text(503, &text));
        }
        Some(KillOutcome::Over) | None => {
            (410, "is not running: it has already ended or committed, or has never existed")
        }
    };
    Ok(reply::text(status, &format!("nothing was killed, because {name} {reason}")))
}

/// Appends a description of the blocking work to the `error` of a request that the leader did not
/// answer in time.
pub(in crate::api) fn with_blocker(
    mut error: String,
    request: &Request<'_>,
    remote: &Arc<LeaderClient>,
) -> String {
    let responses = ask_others(request, remote, &WorkRequest::List, BLOCKER_WAIT_MAX);
    let blocker = responses.iter().find_map(|(_, response)| response.ok()?.in_the_way);
    error.extend(blocker.map(|sentence| format!("; {sentence}")));
    error
}

/// Sends `query` to all other members in parallel. The channel yields the responses as they arrive,
/// so the caller need not wait for a dead member.
fn ask_others(
    request: &Request<'_>,
    remote: &Arc<LeaderClient>,
    query: &WorkRequest,
    wait_max: Duration,
) -> Receiver<MemberWork> {
    let cluster = remote.node.raft().cluster();
    let (sender, responses) = bounded(cluster.members.len());
    for (id, member) in cluster.members.into_iter().filter(|(id, _)| *id != cluster.id) {
        let (remote, thread_sender) = (Arc::clone(remote), sender.clone());
        let (query, user) = (json!(query), request.header("Authorization").map(str::to_owned));
        if user.is_some() && must_not_send_to(request, &remote.node, &member.raft_address) {
            let reason =
                format!("the login is not sent there unencrypted; ask that node, or {REMEDY}");
            sender.send((id, Err(NodeCallError::Connection(reason)))).ok();
            continue;
        }
        let ask = move || {
            let response = remote.forwarder.ask(
                &member.raft_address,
                "work",
                &query,
                wait_max,
                user.as_deref(),
            );
            let read =
                |response| serde_json::from_value(response).map_err(|_| NodeCallError::Foreign);
            thread_sender.send((member.id, response.and_then(read))).ok();
        };
        if let Err(error) = os::spawn("work", ask) {
            sender.send((id, Err(NodeCallError::Connection(error.to_string())))).ok();
        }
    }
    responses
}

fn explain(error: &NodeCallError) -> String {
    match error {
        NodeCallError::Status(401) => "it does not accept this user".to_owned(),
        _ => error.to_string(),
    }
}
