//! `/scrub` verifies this node's database, and `/repair` replaces it with the leader's.
//!
//! Nothing here is forwarded. Both return 202 at once, or with `wait` return 200 when done.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::members::json_reply;
use crate::api::encode::dates::moment;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::api::{Api, body};
use crate::duration;
use crate::http::{Reply, Request};
use crate::node::{Comparison, ScrubReport};

/// The largest page, in base64 and JSON.
const OFFER_BYTES_MAX: u64 = 96 << 10;

pub(in crate::api) fn scrub(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let result = api.node.scrub(params.has(Flag::Wait));
    answer(api, result, params)
}

pub(in crate::api) fn repair(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let result = api.node.repair(params.has(Flag::Wait));
    answer(api, result, params)
}

/// Heals one page with bytes that the client has taken from a backup.
pub(in crate::api) fn offer_page(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let body = match body::read_up_to(request, OFFER_BYTES_MAX, "", |_| Ok(())) {
        Ok(body) => body,
        Err(refusal) => return refusal,
    };
    let offer: Value = serde_json::from_slice(&body).unwrap_or_default();
    let page = offer["page"].as_u64().and_then(|page| u32::try_from(page).ok());
    let bytes = offer["bytes"].as_str().and_then(|text| STANDARD.decode(text).ok());
    let Some((page, bytes)) = page.zip(bytes) else {
        return reply::text(400, "the body must have a number as page, and its bytes in base64");
    };
    let is_healed = api.node.offer_page(page, &bytes, "a client");
    api.served(json_reply(&json!({ "healed": is_healed }), params))
}

fn answer(api: &Api, result: Result<(), String>, params: &Params) -> Reply {
    if let Err(why) = result {
        return reply::text(409, &why);
    }
    let mut reply = json_reply(&describe(api), params);
    reply.status = if params.has(Flag::Wait) { 200 } else { 202 };
    api.served(reply)
}

/// Encodes the scrub status, as also shown by `/status`.
pub(in crate::api) fn describe(api: &Api) -> Value {
    let status = api.node.scrub_status();
    let mut value = json!({
        "running": status.running.is_some(),
        "repairing": status.is_repairing,
        "finished": status.finished,
        "damage": status.damage,
        "pages_healed": api.node.pages_healed(),
        "pages_unhealed": api.node.unhealed_pages(),
        "applied": api.node.progress().1,
        "interval": status.settings.interval.map(duration::print),
        "rate": status.settings.rate,
        "next_in": status.next.map(duration::print),
        "last": status.last.as_ref().map(describe_report),
    });
    if let Some((read, pages)) = status.running {
        value["pages_read"] = json!(read);
        value["pages"] = json!(pages);
    }
    if let Some(failure) = &status.repair_failure {
        value["last_repair_failure"] = json!(failure);
    }
    if let Some(failure) = &status.failure {
        value["last_failure"] = json!(failure);
    }
    value
}

fn describe_report(report: &ScrubReport) -> Value {
    let findings = report.findings.iter().map(
        |finding| json!({ "page": finding.page, "table": finding.table, "what": finding.what }),
    );
    let skipped = report.skipped.iter().map(|(table, why)| json!({ "table": table, "why": why }));
    json!({
        "ended": moment(report.ended),
        "took": duration::print(report.took),
        "pages": report.pages,
        "bytes": report.bytes,
        "findings": findings.collect::<Vec<_>>(),
        "skipped": skipped.collect::<Vec<_>>(),
        "comparison": describe_comparison(&report.comparison),
    })
}

fn describe_comparison(comparison: &Comparison) -> Value {
    match comparison {
        Comparison::Alone => json!({ "result": "alone" }),
        Comparison::Same { with, index } => {
            json!({ "result": "same", "with": with, "index": index })
        }
        Comparison::Differ { nodes, index } => {
            json!({ "result": "differ", "nodes": nodes, "index": index })
        }
        Comparison::Split { nodes, index } => {
            json!({ "result": "split", "nodes": nodes, "index": index })
        }
        Comparison::Unknown(why) => json!({ "result": "unknown", "why": why }),
    }
}
