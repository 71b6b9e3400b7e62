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
use crate::findings::AcceptedFinding;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FindingRequest {
    id: String,
}

pub(in crate::api) fn accept(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let FindingRequest { id } = call.settings_request()?;
    let Some(found) = overview::findings(call.api).into_iter().find(|it| it.id == id) else {
        return Err(refusal(409, "no finding has that id now: quorlite doctor lists them").into());
    };
    if !found.kind.can_be_accepted() {
        let why = format!("this finding cannot be accepted. To mend it: {}", found.fix);
        return Err(refusal(409, why).into());
    }
    let record = AcceptedFinding { check: found.check, text: found.text };
    call.change_state(|state| {
        state.put(&id, &record);
        Ok(())
    })?;
    Ok(call.json(&json!(record)))
}

pub(in crate::api) fn take_back(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let FindingRequest { id } = call.settings_request()?;
    let record = call.change_state(|state| {
        let record = state.get::<AcceptedFinding>(&id);
        state.remove::<AcceptedFinding>(&id);
        let why = "no accepted finding has that id: quorlite doctor lists them";
        record.ok_or_else(|| refusal(409, why))
    })?;
    Ok(call.json(&json!(record)))
}
