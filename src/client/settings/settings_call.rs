//! Helpers that call the API routes for the cluster's users, backup targets and named settings.

use std::time::Duration;

use serde::Deserialize as _;
use serde_json::Value;

use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::recovery::backup::TargetSummary;

/// The timeout of a change. It is long because the members first test a new backup target, and the
/// leader then waits for its running backup to finish.
const ANSWER_MAX: Duration = Duration::from_mins(2);

pub(crate) fn get(route: &str, session: &mut Session) -> Result<Value, Failure> {
    send(ClientCall::get(route), session)
}

/// Returns the backup targets that the contacted node uses.
pub(crate) fn targets_in_effect(session: &mut Session) -> Result<Vec<TargetSummary>, Failure> {
    let answer = get("backups/targets", session)?;
    Vec::deserialize(&answer["targets"]).map_err(|_| Failure::not_of_this_api())
}

pub(crate) fn change(
    method: &'static str,
    route: &str,
    body: &Value,
    session: &mut Session,
) -> Result<Value, Failure> {
    let body = body.to_string();
    let call = ClientCall::post(route, CallBody::Json(body.as_bytes()), SideEffect::Some);
    send(ClientCall { method, ..call.with_timeout(TimeoutPolicy::Within(ANSWER_MAX)) }, session)
}

fn send(call: ClientCall<'_>, session: &mut Session) -> Result<Value, Failure> {
    let response = session.client.send(call)?;
    response.json()
}
