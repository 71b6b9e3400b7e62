//! `/readyz?leader`: the node is ready, and a majority confirms that it leads.

use super::health;
use crate::api::Api;
use crate::api::params::{Flag, Params};
use crate::http::{Content, Reply, Request};

/// The last line of the leader's report. An older server ignores the parameter, and omits it.
pub(crate) const LEADS: &str = "[+]this node is the leader";

const FOLLOWS: &str = "[+]this node is not the leader";

/// Like [`health::readyz`], with one more check if the request asks for it.
pub(in crate::api) fn readyz(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let mut reply = health::readyz(api, request, params);
    if params.has(Flag::Leader)
        && reply.status == 200
        && let Content::Bytes(report) = &mut reply.content
    {
        // A leader that was paused or cut off may not know yet that it has a successor.
        let leads = api.node.is_leader() && api.node.confirm_lead(params.timeout).is_ok();
        report.push(b'\n');
        report.extend(if leads { LEADS } else { FOLLOWS }.as_bytes());
        reply.status = if leads { 200 } else { 503 };
    }
    reply
}
