//! `/takeover` and `/rejoin`: `GET` says what would happen, and `POST` orders it.
//!
//! Both concern the node that gets the request, so they are never forwarded.

use serde_json::json;

use super::members::json_reply;
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::Params;
use crate::http::{Method, Reply, Request};
use crate::node::{Progress, Step};

pub(in crate::api) fn takeover(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    answer(Step::Takeover, api, request, params)
}

pub(in crate::api) fn rejoin(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    answer(Step::Rejoin, api, request, params)
}

fn answer(step: Step, api: &Api, request: &Request<'_>, params: &Params) -> Reply {
    let orders = request.method == Method::Post;
    let mut plan = api.node.plan(step);
    if let (Ok(plan), queued @ 1..) = (&mut plan, api.queue.unwritten()) {
        plan.warning += &format!(" Statements that wait in its queue are written then: {queued}.");
    }
    if orders {
        plan = plan.and_then(|plan| api.node.order(&plan).map(|()| plan));
    }
    let mut fields = json!({ "id": api.node.cluster().id });
    match plan {
        Ok(plan) => {
            fields["warning"] = json!(plan.warning);
            if let Some(file) = plan.file {
                fields["file"] = json!(file.display().to_string());
            }
        }
        Err(why) if orders => return reply::text(409, &why.to_string()),
        Err(why) => fields["refusal"] = json!(why.to_string()),
    }
    match api.node.order_progress() {
        Some(Progress::Running) => fields["progress"] = json!("running"),
        Some(Progress::Done) => fields["progress"] = json!("done"),
        Some(Progress::Failed(why)) => {
            fields["progress"] = json!("failed");
            fields["failure"] = json!(why);
        }
        None => {}
    }
    Reply { status: if orders { 202 } else { 200 }, ..json_reply(&fields, params) }
}
