//! `/scrub` verifies this node's database, and `/repair` replaces it with the leader's.
//!
//! Neither is forwarded. Both return 202 at once, or with `wait` return 200 when done.

use serde_json::{Value, json};

use super::members::json_reply;
use crate::api::Api;
use crate::api::encode::dates::moment;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::duration;
use crate::http::{Reply, Request};
use crate::node::{Comparison, ScrubReport, ScrubStatus};

pub(in crate::api) fn scrub(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let result = api.node.scrub(params.has(Flag::Wait));
    answer(api, result, params)
}

pub(in crate::api) fn repair(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let result = api.node.repair(params.has(Flag::Wait));
    answer(api, result, params)
}

fn answer(api: &Api, result: Result<(), String>, params: &Params) -> Reply {
    if let Err(why) = result {
        return reply::text(409, &why);
    }
    let mut reply = json_reply(&describe(&api.node.scrub_status()), params);
    reply.status = if params.has(Flag::Wait) { 200 } else { 202 };
    api.served(reply)
}

/// Encodes the scrub status, as also shown by `/status`.
pub(in crate::api) fn describe(status: &ScrubStatus) -> Value {
    let mut value = json!({
        "running": status.running.is_some(),
        "repairing": status.is_repairing,
        "finished": status.finished,
        "damage": status.damage,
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
