//! `/promote` and `/demote`: make a member a voter or a read replica.

use serde_json::{Value, json};

use super::members::only_id;
use super::peers::ASK_MAX;
use crate::api::encode::reply;
use crate::api::params::Params;
use crate::api::remote::{Carried, Task};
use crate::api::{Api, body};
use crate::http::{Reply, Request};

pub(in crate::api) fn promote(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    assign(api, request, params, true)
}

pub(in crate::api) fn demote(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    assign(api, request, params, false)
}

fn assign(api: &Api, request: &mut Request<'_>, params: &Params, is_voter: bool) -> Reply {
    let body = match body::read_small(request) {
        Ok(body) => body,
        Err(refusal) => return refusal,
    };
    let Some(id) = only_id(&body) else {
        return reply::text(400, r#"the body must name one node, such as {"id":"2"}"#);
    };
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&body), Task::Small) {
        return answer;
    }
    let replica = api.node.cluster().members.remove(&id).filter(|it| is_voter && !it.is_voter);
    // The node itself refuses a replica that does not answer.
    let info =
        replica.and_then(|it| api.ask_within(&it.raft_address, "info", &json!({}), ASK_MAX).ok());
    if let Some(why) = info.and_then(|info| obstacle(&info, api.node.outbox().is_some())) {
        return reply::text(500, &format!("node {id} stays a read replica: {why}"));
    }
    match api.node.assign(&id, is_voter) {
        Ok(()) => api.served(reply::empty(200)),
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// What speaks against a vote for the node that gave this `info`. Older releases say nothing.
fn obstacle(info: &Value, has_cdc: bool) -> Option<String> {
    if let Some(trouble) = info["trouble"].as_str() {
        return Some(format!("it cannot write now: {trouble}"));
    }
    (has_cdc && info["cdc"] == false).then(|| {
        "as a leader it would lose change events; first restart it with -cdc-config and without \
         -raft-non-voter"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_needs_a_sound_disk_and_the_change_capture_of_its_leader() {
        let info = |trouble, cdc| json!({ "trouble": trouble, "cdc": cdc });
        assert_eq!(obstacle(&info(None, false), false), None);
        assert_eq!(obstacle(&info(None, true), true), None);
        assert_eq!(obstacle(&json!({}), true), None);
        assert!(obstacle(&info(None, false), true).unwrap().contains("-cdc-config"));
        assert!(obstacle(&info(Some("no room"), true), true).unwrap().ends_with("no room"));
    }
}
