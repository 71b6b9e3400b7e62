//! `/metrics/samples` and `/metrics/metadata`: this node's metrics over the last 30 minutes, in
//! rqlite's format, and their descriptions.
//!
//! A sample has the counters of `/debug/vars` and the state of Raft. It omits the gauges of
//! `/metrics` that need SQL, the disk or other nodes, so that an idle node stays idle. The samples
//! are kept only in memory, as bare numbers in the order of `read_metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::activity::STEP;
use super::metrics::{grouped_samples, resident_bytes};
use super::readings::Reading;
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::common::http::Reply;
use crate::common::stats::Sample;
use crate::common::{duration, os};

/// Takes a sample.
pub(crate) fn sample_metrics(api: &Api) {
    let values = read_metrics(api).iter().map(|metric| metric.value).collect();
    let (time, role) = (timestamp(os::wall_clock()), api.node.raft().role());
    api.measurements.recent_metrics.push(Reading { time, role, values });
}

fn timestamp(since_epoch: Duration) -> Timestamp {
    Timestamp::UNIX_EPOCH.checked_add(since_epoch).unwrap_or(Timestamp::MAX)
}

fn read_metrics(api: &Api) -> Vec<Sample> {
    let (commit, applied) = api.node.raft().progress();
    let gauges = [
        ("raft", "term", "Current term.", api.node.raft().term()),
        ("raft", "commit_index", "Last entry committed.", commit),
        ("raft", "applied_index", "Last entry applied.", applied),
        ("runtime", "resident_bytes", "Memory in use.", resident_bytes()),
    ];
    let gauge =
        |(group, key, help, value)| Sample { group: Some(group), key, help, is_gauge: true, value };
    grouped_samples(api).into_iter().chain(gauges.map(gauge)).collect()
}

/// Arranges a value for each metric and one for the role by group and key.
fn by_group(
    metrics: &[Sample],
    values: impl Iterator<Item = Value>,
    role: Value,
) -> BTreeMap<&'static str, BTreeMap<&'static str, Value>> {
    let mut groups = BTreeMap::from([("raft", BTreeMap::from([("role", role)]))]);
    for (metric, value) in metrics.iter().zip(values) {
        groups.entry(metric.group.unwrap_or_default()).or_default().insert(metric.key, value);
    }
    groups
}

#[derive(Serialize)]
struct SamplesResponse<'a> {
    id: String,
    start_time: String,
    time: String,
    collection_interval: String,
    cdc_enabled: bool,
    #[serde(serialize_with = "serialize_readings")]
    values: (&'a [Sample], &'a [Reading]),
}

/// Builds the JSON tree of one reading at a time, because all of them would take megabytes.
fn serialize_readings<S: Serializer>(
    (metrics, readings): &(&[Sample], &[Reading]),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(readings.iter().map(|reading| {
        let values = reading.values.iter().map(|value| json!(value));
        let values = by_group(metrics, values, json!(reading.role));
        json!({ "timestamp": reading.time.to_string(), "values": values })
    }))
}

/// Returns all samples, those after `since`, or the one that was current `at` a time.
pub(in crate::api) fn samples(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let now = timestamp(os::wall_clock());
    let mut readings = call.api.measurements.recent_metrics.up_to(now);
    match (&call.params.at, &call.params.since) {
        (None, None) => {}
        (Some(_), Some(_)) => return Ok(reply::text(400, "give either at or since, not both")),
        (None, Some(since)) => {
            let since = parse_time("since", since)?;
            readings.retain(|reading| reading.time > since);
        }
        (Some(at), None) => {
            let at = parse_time("at", at)?;
            readings = Vec::from_iter(readings.into_iter().rfind(|reading| reading.time <= at));
            if readings.is_empty() {
                return Ok(reply::text(404, "this node has no sample from that time or earlier"));
            }
        }
    }
    let response = SamplesResponse {
        id: call.node.raft().cluster().id,
        start_time: timestamp(call.api.process.start_time()).to_string(),
        time: now.to_string(),
        collection_interval: duration::print(STEP),
        cdc_enabled: call.node.entries().outbox().is_some(),
        values: (&read_metrics(call.api), &readings),
    };
    Ok(call.json(&response).with("Cache-Control", "no-store"))
}

fn parse_time(name: &str, text: &str) -> Result<Timestamp, Reply> {
    let rule = "must be a time such as 2026-01-31T12:00:00Z; write a + as %2B";
    text.parse().map_err(|_| reply::text(400, &format!("{name} {rule}")))
}

/// Describes each value of a sample.
#[expect(clippy::unnecessary_wraps, reason = "the signature of a route")]
pub(in crate::api) fn metadata(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let describe = |kind, unit, help| json!({ "type": kind, "unit": unit, "description": help });
    let metrics = read_metrics(call.api);
    let descriptions = metrics.iter().map(|metric| {
        describe(if metric.is_gauge { "gauge" } else { "counter" }, unit(metric.key), metric.help)
    });
    let role = describe("info", "", "The node's role in Raft.");
    Ok(call.json(&by_group(&metrics, descriptions, role)))
}

/// The UCUM code of a metric's unit, which is empty for a count.
fn unit(key: &str) -> &'static str {
    match key.rsplit('_').next() {
        Some("ms" | "duration") => "ms",
        Some("us") => "us",
        _ if key.contains("bytes") || key.ends_with("_size") => "By",
        _ => "",
    }
}
