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
use super::local::{WorkAnswer, WorkQuestion};
use super::messages::{KilledWork, WorkList};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::forward::NodeCallError;
use crate::db::running::{KillOutcome, WorkId};
use crate::os;
use crate::util::sort;

/// The longest time for which an unresponsive member delays the list.
const LIST_WAIT_MAX: Duration = Duration::from_secs(2);
/// The timeout for a kill. It is reached only if none of the responding members has the work.
const KILL_WAIT_MAX: Duration = Duration::from_secs(10);

const NO_ID: &str =
    "nothing was ended: give an id such as 3fa9c41e-17. To list them, run: quorlite ps";

/// The timeout for asking what blocks a write. A leader that is merely busy responds immediately,
/// and a frozen leader must not delay the error for long.
const BLOCKER_WAIT_MAX: Duration = Duration::from_millis(500);

/// The id of a member, and its response.
type MemberWork = (String, Result<WorkAnswer, NodeCallError>);

pub(in crate::api) fn list(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let access = call.api.work_access(call.request)?;
    let others = ask_others(call, &WorkQuestion::List, LIST_WAIT_MAX);
    let (mut all, mut unknown) = (call.api.own_work(&WorkQuestion::List, &access), BTreeMap::new());
    for (member, answer) in others {
        match answer {
            Ok(answer) => {
                all.work.extend(answer.work);
                all.in_the_way = all.in_the_way.or(answer.in_the_way);
            }
            Err(why) => drop(unknown.insert(member, explain(&why))),
        }
    }
    sort::by_key(&mut all.work, |work| Reverse(work.age_ms));
    let (WorkAnswer { work, in_the_way, .. }, leader) = (all, call.node.cluster().leader);
    Ok(call.json(&json!(WorkList { work, in_the_way, leader, unknown })))
}

pub(in crate::api) fn kill(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (name, question) = match (&call.params.work_id, &call.params.work_tag) {
        (Some(id), None) if WorkId::parse(id).is_some() => (id, WorkQuestion::Kill(id.clone())),
        (None, Some(text)) if let Some(tag) = parse_tag(text) => (text, WorkQuestion::KillTag(tag)),
        _ => return Ok(reply::text(400, NO_ID)),
    };
    let access = call.api.work_access(call.request)?;
    let (mut found, mut silent) = (call.api.own_work(&question, &access), Vec::new());
    if found.outcome.is_none() {
        for (member, answer) in ask_others(call, &question, KILL_WAIT_MAX) {
            match answer {
                Ok(answer) if answer.outcome.is_some() => {
                    found = answer;
                    break;
                }
                Err(why) if !is_too_old(&why) => {
                    silent.push(format!("node {member}: {}", explain(&why)));
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    let (status, why) = match found.outcome {
        Some(KillOutcome::Killed) => {
            return Ok(call.json(&json!(KilledWork { killed: found.work })));
        }
        Some(KillOutcome::Committing) => {
            (409, "is already committing; its client gets the outcome")
        }
        Some(KillOutcome::Forbidden) => {
            (403, "is not this user's, so it takes the permission kill")
        }
        None if !silent.is_empty() => {
            let silent = silent.join("; ");
            let text =
                format!("{name} runs on no node that has answered; nothing is known of {silent}");
            return Ok(reply::text(503, &text));
        }
        Some(KillOutcome::Over) | None => {
            (410, "is not running: it has already ended or committed, or has never existed")
        }
    };
    Ok(reply::text(status, &format!("nothing was ended, because {name} {why}")))
}

impl RouteCall<'_, '_> {
    /// Appends a description of the blocking work to the error of a request that the leader did not
    /// answer in time.
    pub(in crate::api) fn with_blocker(&self, mut error: String) -> String {
        let answers = ask_others(self, &WorkQuestion::List, BLOCKER_WAIT_MAX);
        let found = answers.iter().find_map(|(_, answer)| answer.ok()?.in_the_way);
        error.extend(found.map(|sentence| format!("; {sentence}")));
        error
    }
}

/// Sends `query` to all other members in parallel. The channel yields the responses as they arrive,
/// so the caller need not wait for a dead member.
fn ask_others(
    call: &RouteCall<'_, '_>,
    question: &WorkQuestion,
    wait_max: Duration,
) -> Receiver<MemberWork> {
    let cluster = call.node.cluster();
    let (sender, answers) = bounded(cluster.members.len());
    for (id, member) in cluster.members.into_iter().filter(|(id, _)| *id != cluster.id) {
        let (remote, own_sender) = (Arc::clone(&call.api.remote), sender.clone());
        let (question, user) =
            (json!(question), call.request.header("Authorization").map(str::to_owned));
        let ask = move || {
            let answer = remote.forwarder.ask(
                &member.raft_address,
                "work",
                &question,
                wait_max,
                user.as_deref(),
            );
            let read = |answer| serde_json::from_value(answer).map_err(|_| NodeCallError::Foreign);
            own_sender.send((member.id, answer.and_then(read))).ok();
        };
        if let Err(why) = os::spawn("work", ask) {
            sender.send((id, Err(NodeCallError::Connection(why.to_string())))).ok();
        }
    }
    answers
}

/// Whether the member runs an older release, which refuses a call that it does not know.
fn is_too_old(error: &NodeCallError) -> bool {
    matches!(error, NodeCallError::Status(404 | 409))
}

fn explain(error: &NodeCallError) -> String {
    match error {
        _ if is_too_old(error) => "its release cannot list or end work, so upgrade it".to_owned(),
        NodeCallError::Status(401) => "it does not accept this user".to_owned(),
        _ => error.to_string(),
    }
}
