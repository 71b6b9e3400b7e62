//! `/db/history`: the statements in this node's log, newest first. It is never forwarded.

use serde_json::json;

use crate::api::Api;
use crate::api::cluster::members;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::http::{Reply, Request};

/// Returns one page, from the entry `index` or the newest one backwards.
pub(in crate::api) fn history(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    // A follower's log may lack the newest entries.
    if params.has(Flag::Leader)
        && let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&[]), Task::Small)
    {
        return answer;
    }
    match api.node.history(if params.index == 0 { u64::MAX } else { params.index }) {
        Ok((changes, next, has_more)) => {
            let page = json!({ "changes": changes, "next": next, "more": has_more && next > 0 });
            api.served(members::json_reply(&page, params))
        }
        Err(why) => reply::text(500, &why),
    }
}
