//! `/accepted`: lets the operator accept a finding (a problem or note) of `doctor`, which silences
//! it, or withdraw that acceptance.
//!
//! Only a finding that currently exists can be accepted, so that a risk cannot be silenced before
//! anyone has seen it.

use serde::Deserialize;
use serde_json::json;

use super::values::refusal;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::monitoring::overview;
use crate::common::findings::AcceptedFinding;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FindingRequest {
    id: String,
}

pub(in crate::api) fn accept(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let FindingRequest { id } = call.settings_request()?;
    let Some(finding) = overview::findings(call.api).into_iter().find(|finding| finding.id == id)
    else {
        return Err(refusal(409, "no finding has that id now: quorlite doctor lists them").into());
    };
    if !finding.kind.can_be_accepted() {
        let message = format!("this finding cannot be accepted. To fix it: {}", finding.fix);
        return Err(refusal(409, message).into());
    }
    let record = AcceptedFinding { check: finding.check, text: finding.text };
    call.change_state(|state| {
        state.put(&id, &record);
        Ok(())
    })?;
    Ok(call.json(&json!(record)))
}

pub(in crate::api) fn withdraw(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let FindingRequest { id } = call.settings_request()?;
    let record = call.change_state(|state| {
        let record = state.get::<AcceptedFinding>(&id);
        state.remove::<AcceptedFinding>(&id);
        let message = "no accepted finding has that id: quorlite doctor lists them";
        record.ok_or_else(|| refusal(409, message))
    })?;
    Ok(call.json(&json!(record)))
}
