//! The routes that check and repair this node's own database. None of them is forwarded.
//!
//! * `/scrub` checks the whole database for corruption, and `/repair` replaces it with the
//!   leader's. Both return 202 immediately, or with `wait` return 200 when done.
//! * `/repair/page` replaces one damaged page with bytes from the client.
//! * `/db/digest` returns a hash of the database content, which is identical on every node at the
//!   same log index. To compare nodes, stop writing and request the same index from each.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::messages::{
    LastScrub, PageOffer, PageOutcome, ScrubComparison, ScrubFinding, ScrubState, SkippedTable,
};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::dates::format_time;
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::params::QueryFlag;
use crate::api::{Api, body};
use crate::common::duration;
use crate::common::http::Reply;
use crate::engine::check::scrub::Finding;
use crate::node::{Comparison, DigestError, ScrubReport};

/// The body limit of `/repair/page`, which fits the largest page when encoded as base64 in JSON.
const OFFER_BYTES_MAX: u64 = 96 << 10;

pub(in crate::api) fn scrub(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.node
        .repairs()
        .scrub(call.has(QueryFlag::Wait))
        .map_err(|error| reply::text(409, &error))?;
    Ok(status_reply(call))
}

pub(in crate::api) fn repair(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.node
        .repairs()
        .repair(call.has(QueryFlag::Wait))
        .map_err(|error| reply::text(409, &error))?;
    Ok(status_reply(call))
}

/// Repairs one page with bytes that the client has taken from a backup.
pub(in crate::api) fn offer_page(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = body::read_up_to(call.request, OFFER_BYTES_MAX, "", |_| Ok(()))?;
    let offer = serde_json::from_slice::<PageOffer>(&body).ok();
    let offer = offer.and_then(|offer| Some((offer.page, STANDARD.decode(offer.bytes).ok()?)));
    let usage = "the body must have a number as page, and its bytes in base64";
    let (page, bytes) = offer.ok_or_else(|| reply::text(400, usage))?;
    let healed = call.node.readers().offer_page(page, &bytes, "a client");
    Ok(call.served(call.json(&json!(PageOutcome { healed }))))
}

fn status_reply(call: &RouteCall<'_, '_>) -> Reply {
    let status = if call.has(QueryFlag::Wait) { 200 } else { 202 };
    call.served(Reply { status, ..call.json(&describe(call.api)) })
}

/// Encodes the scrub status, as also shown by `/status`.
pub(in crate::api) fn describe(api: &Api) -> Value {
    let status = api.node.repairs().scrub_status();
    let (pages_read, pages) = status.running.unzip();
    json!(ScrubState {
        running: status.running.is_some(),
        repairing: status.is_repairing,
        finished: status.finished,
        damage: status.damage,
        pages_healed: Some(api.node.repairs().pages_healed()),
        pages_unhealed: Some(api.node.repairs().unhealed_pages()),
        applied: Some(api.node.raft().progress().1),
        interval: status.settings.interval.map(duration::print),
        rate: status.settings.rate,
        next_in: status.next.map(duration::print),
        last: status.last.map(describe_report),
        pages_read,
        pages,
        last_failure: status.failure,
        last_repair_failure: status.repair_failure,
    })
}

fn describe_report(report: ScrubReport) -> LastScrub {
    let finding = |Finding { page, table, what }| ScrubFinding { page, table, what };
    let skipped =
        report.skipped.into_iter().map(|(table, reason)| SkippedTable { table, why: reason });
    LastScrub {
        ended: format_time(report.ended),
        took: duration::print(report.took),
        pages: report.pages,
        bytes: report.bytes,
        findings: report.findings.into_iter().map(finding).collect(),
        skipped: skipped.collect(),
        comparison: describe_comparison(report.comparison),
    }
}

fn describe_comparison(comparison: Comparison) -> ScrubComparison {
    let (result, with, nodes, index, reason) = match comparison {
        Comparison::Alone => ("alone", None, None, None, None),
        Comparison::Same { with, index } => ("same", Some(with), None, Some(index), None),
        Comparison::Differ { nodes, index } => ("differ", None, Some(nodes), Some(index), None),
        Comparison::Split { nodes, index } => ("split", None, Some(nodes), Some(index), None),
        Comparison::Unknown(reason) => ("unknown", None, None, None, Some(reason)),
    };
    ScrubComparison { result: result.to_owned(), with, nodes, index, why: reason }
}

/// Returns the digest at the requested index or a later one.
pub(in crate::api) fn digest(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let digest = call.node.digests().current(call.params.index, call.params.timeout());
    let digest = digest.map_err(|error| digest_failure(error, call.params.index))?;
    let response = json!({
        "index": digest.id.index,
        "term": digest.id.term,
        "digest": digest.sha256,
        "bytes": digest.bytes,
    });
    Ok(call.served(call.json(&response)))
}

fn digest_failure(error: DigestError, index: u64) -> ApiError {
    match error {
        DigestError::TooEarly { applied } => {
            let text = format!(
                "entry {index} was not applied in time: this node has applied {applied}; ask again, or with a longer timeout"
            );
            ApiError::Text(503, text)
        }
        DigestError::Stopped => ApiError::Text(503, "node is stopping".to_owned()),
        DigestError::Backup(error) => error.into(),
    }
}
