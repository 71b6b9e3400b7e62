//! `/accepted`: the owner accepts a finding of `doctor`, or takes that back.
//!
//! Only a finding that is true now can be accepted, so nobody silences a risk unseen.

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
