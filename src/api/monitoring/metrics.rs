//! `/debug/vars` (counters in Go's expvar format), `/metrics` (Prometheus format) and `/licenses`.
//!
//! `samples` is the single source for both formats and for the push over OTLP. Counters come from
//! `stats` and from the listeners. Gauges are read from the node on each request. The findings
//! (diagnosed problems and notes) are those of `/doctor`, so they describe the whole cluster as
//! this node sees it.
//!
//! The alert rules in `scripts/quorlite-alerts.yml` depend on the metric names.

use std::fmt::Write;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::overview::examine_for_scrape;
use super::prometheus::{label, push_counts, push_findings, push_gauge, push_header};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::guards::memory;
use crate::common::findings::check::{DoctorReport, FindingLevel, ListedFinding};
use crate::common::http::{Count, Counters};
use crate::common::os::fs;
use crate::common::stats::latency::{self, LatencySnapshot, RequestClass};
use crate::common::stats::{self, Sample};
use crate::common::util::packed::PackedText;
use crate::node::{Cluster, Status};

/// The licences of this program and of its dependencies, as collected by
/// `scripts/packaging/licenses`.
const LICENSES: PackedText = PackedText(include_bytes!("../licenses.txt.gz"));

/// Group name of the listener's counters.
const LISTENER: &str = "listener";

/// Reads all counters and gauges.
pub(crate) fn samples(api: &Api) -> Vec<Sample> {
    samples_with(api, &examine_for_scrape(api).1)
}

fn samples_with(api: &Api, findings: &[ListedFinding]) -> Vec<Sample> {
    let problems = findings.iter().filter(|finding| finding.level == FindingLevel::Problem).count();
    let problems =
        ("problems", "Problems of the cluster, as /doctor reports them.", problems as u64);
    let gauges = gauges(&api.node.status().gather(), api)
        .into_iter()
        .chain(backups(api))
        .chain(undo_log_gauges(api));
    let gauge = |(key, help, value)| Sample { group: None, key, help, is_gauge: true, value };
    let [held, waits] = memory::metrics(&api.requests);
    let counters = waits.into_iter().map(|row| Sample { is_gauge: false, ..gauge(row) });
    let gauges = gauges.chain([problems]).chain(held).map(gauge);
    grouped_samples(api).into_iter().chain(gauges).chain(counters).collect()
}

/// Returns the samples that belong to a group, and so appear in a map of `/debug/vars`.
pub(super) fn grouped_samples(api: &Api) -> Vec<Sample> {
    let (clients, nodes) = api.process.listeners();
    let mut all = counters(&clients.snapshot(), &nodes.snapshot());
    all.push(Sample {
        group: Some("uploader"),
        key: "last_upload_bytes",
        help: "Bytes of the last automatic backup of this process.",
        is_gauge: true,
        value: api
            .settings
            .backups
            .as_ref()
            .map_or(0, |all| all.metrics().gauges().last_upload_bytes),
    });
    all
}

/// Returns all counters in the layout of Go's expvar package.
pub(in crate::api) fn vars(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let mut maps = maps(&grouped_samples(call.api));
    let arguments = std::env::args_os().map(|argument| without_secret(&argument.to_string_lossy()));
    maps.insert("cmdline".to_owned(), arguments.collect());
    maps.insert("memstats".to_owned(), json!({ "resident_bytes": resident_bytes() }));
    let lines: Vec<String> = maps
        .iter()
        .filter(|(name, _)| call.params.key.as_ref().is_none_or(|key| key == *name))
        .map(|(name, map)| format!("{}: {map}", json!(name)))
        .collect();
    Ok(reply::bytes(format!("{{\n{}\n}}\n", lines.join(",\n")).into_bytes()))
}

/// Hides inline JSON and URLs, because they may hold a token or a password.
fn without_secret(argument: &str) -> String {
    if !argument.contains('{') && !argument.contains("://") {
        return argument.to_owned();
    }
    match argument.split_once('=') {
        Some((flag, _)) if flag.starts_with('-') => format!("{flag}=(hidden)"),
        _ => "(hidden)".to_owned(),
    }
}

fn maps(samples: &[Sample]) -> Map<String, Value> {
    let mut maps = Map::new();
    for sample in samples {
        if let Some(group) = sample.group {
            maps.entry(group).or_insert_with(|| json!({}))[sample.key] = json!(sample.value);
        }
    }
    maps
}

fn counters(clients: &Counters, nodes: &Counters) -> Vec<Sample> {
    let handshakes = |counters: &Counters| {
        counters.get(Count::Handshakes) + counters.get(Count::FailedHandshakes)
    };
    let (accepted, refused) = (nodes.get(Count::Accepted), nodes.get(Count::Refused));
    // Each row is group, key, help text, whether it is a gauge, and value.
    let derived = [
        // Tools for rqlite read this key. It is always 0, because the database file is itself the
        // Raft snapshot.
        ("store", "num_restores_start", "Startups that had to copy a snapshot.", false, 0),
        (
            "http",
            "tls_cert_fetched",
            "TLS handshakes that clients began.",
            false,
            handshakes(clients),
        ),
        (
            "mux",
            "num_tls_cert_fetched",
            "TLS handshakes that nodes began.",
            false,
            handshakes(nodes),
        ),
        ("mux", "num_connections_handled", "Connections of nodes accepted.", false, accepted),
        ("cluster", "num_conn_rejected", "Connections of nodes over the limit.", false, refused),
    ];
    let listener = clients
        .iter()
        .map(|(row, value)| (LISTENER, row.name, row.help, row.count.is_gauge(), value));
    stats::snapshot()
        .map(|(row, value)| (row.group, row.key, row.help, row.is_gauge(), value))
        .chain(derived)
        .chain(listener)
        .map(|(group, key, help, is_gauge, value)| (Some(group), key, help, is_gauge, value))
        .map(|(group, key, help, is_gauge, value)| Sample { group, key, help, is_gauge, value })
        .collect()
}

/// Returns counters and gauges in the Prometheus text format.
pub(in crate::api) fn metrics(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (mut text, (judgement, findings)) = (String::new(), examine_for_scrape(call.api));
    for sample in samples_with(call.api, &findings) {
        push_metric(&mut text, sample);
    }
    push_findings(&mut text, &findings);
    push_member_problems(&mut text, &judgement);
    push_latencies(&mut text);
    for (name, help, values) in
        call.api.backups().into_iter().flat_map(|all| all.metrics().target_gauges())
    {
        let series = values.into_iter().map(|(target, value)| (label("target", &target), value));
        push_gauge(&mut text, name, help, series);
    }
    Ok(reply::bytes(text.into_bytes()))
}

fn push_member_problems(text: &mut String, judgement: &DoctorReport) {
    let series = judgement.members.iter().flat_map(|(id, check)| {
        let member = label("member", id);
        let kinds = check.problems.iter().map(|problem| problem.kind.row().name);
        kinds.map(move |kind| format!("kind=\"{kind}\",{member}"))
    });
    push_counts(text, "member_problems", "Problems that concern one member.", series);
}

fn push_latencies(text: &mut String) {
    let name = "quorlite_request_duration_seconds";
    push_header(text, name, "Time to answer a client's HTTP request.", "histogram");
    for class in RequestClass::ALL {
        let label = format!("class=\"{}\"", class.name());
        push_histogram(text, name, Some(&label), &class.histogram().snapshot());
    }
    let name = "quorlite_log_sync_duration_seconds";
    push_header(text, name, "Time to write and sync one batch of the Raft log.", "histogram");
    push_histogram(text, name, None, &latency::LOG_SYNCS.snapshot());
}

fn push_histogram(text: &mut String, name: &str, label: Option<&str>, values: &LatencySnapshot) {
    let prefix = label.map_or_default(|label| format!("{label},"));
    for (bound, count) in &values.buckets {
        *text += &format!("{name}_bucket{{{prefix}le=\"{}\"}} {count}\n", bound.as_secs_f64());
    }
    let labels = label.map_or_default(|label| format!("{{{label}}}"));
    let (sum, count) = (values.sum.as_secs_f64(), values.count);
    *text += &format!("{name}_bucket{{{prefix}le=\"+Inf\"}} {count}\n");
    *text += &format!("{name}_sum{labels} {sum}\n{name}_count{labels} {count}\n");
}

fn push_metric(text: &mut String, sample: Sample) {
    let Sample { group, key, help, is_gauge, value } = sample;
    let mut forms = vec![(in_base_unit(key, value), help.to_owned())];
    // These values are in milliseconds although their names have no unit. Keep the old form too,
    // because dashboards may use it.
    if key.ends_with("_duration") {
        let help = help.replace("Milliseconds", "Seconds");
        forms.push((in_base_unit(&format!("{key}_ms"), value), help));
    }
    let group = group.map_or_default(|group| group.replace('.', "_") + "_");
    let (kind, suffix) = if is_gauge { ("gauge", "") } else { ("counter", "_total") };
    for ((key, value), help) in forms {
        let name = format!("quorlite_{group}{}{suffix}", key.trim_suffix(suffix));
        push_header(text, &name, &help, kind);
        writeln!(text, "{name} {value}").expect("a String takes everything");
    }
}

/// Converts the units in rqlite's names to seconds, as Prometheus expects.
fn in_base_unit(key: &str, value: u64) -> (String, String) {
    let (stem, time) = match key.rsplit_once('_') {
        Some((stem, "ms")) => (stem, Duration::from_millis(value)),
        Some((stem, "us")) => (stem, Duration::from_micros(value)),
        _ => return (key.to_owned(), value.to_string()),
    };
    (format!("{stem}_seconds"), time.as_secs_f64().to_string())
}

fn undo_log_gauges(api: &Api) -> [(&'static str, &'static str, u64); 2] {
    let age = api
        .node
        .time_travel()
        .oldest_undo_point()
        .map_or(0, |oldest| api.node.database().sql_time().0.saturating_sub(oldest.time));
    [
        ("past_bytes", "Bytes of the undo log.", api.node.time_travel().undo_log().bytes()),
        ("past_seconds", "How far the undo log reaches back.", age.max(0).cast_unsigned() / 1000),
    ]
}

fn gauges(status: &Status, api: &Api) -> Vec<(&'static str, &'static str, u64)> {
    let scrub = api.node.repairs().scrub_status();
    let last = scrub.last.as_ref();
    let findings = last.map_or(0, |last| last.findings.len());
    let is_short = u64::from(status.disk.is_short);
    let Cluster { id, leader, members } = &status.cluster;
    let leads = leader.as_ref() == Some(id);
    vec![
        ("up_seconds", "Seconds since the start.", api.process.uptime().as_secs()),
        ("resident_bytes", "Memory in use.", resident_bytes()),
        ("raft_is_leader", "1 when this node leads.", u64::from(leads)),
        ("raft_has_leader", "1 when a leader is known.", u64::from(leader.is_some())),
        ("raft_term", "Current term.", status.term),
        ("raft_members", "Members of the cluster.", members.len() as u64),
        ("raft_last_index", "Last entry in the log.", status.last.index),
        ("raft_commit_index", "Last entry committed.", status.commit_index),
        ("raft_applied_index", "Last entry applied.", status.applied.index),
        ("raft_checkpoint_index", "Last entry in the checkpoint.", status.checkpoint.index),
        ("raft_log_bytes", "Bytes of the log.", status.log_bytes),
        ("node_fault", "1 when entries cannot be applied.", u64::from(status.fault.is_some())),
        ("read_faults", "Reads that hit a disk error.", status.read_faults.count),
        ("disk_free_bytes", "Bytes free on the disk.", status.disk.free_bytes),
        ("disk_short", "1 when writes are rejected for lack of disk space.", is_short),
        ("directory_bytes", "Bytes in the data directory.", status.directory_bytes),
        ("database_bytes", "Bytes of the database file.", status.database.bytes),
        ("database_wal_bytes", "Bytes of the WAL.", status.database.wal_bytes),
        ("readers_open", "Read connections.", status.database.readers_open as u64),
        ("readers_busy", "Read connections in use.", status.database.readers_busy as u64),
        ("database_damaged", "1 when the database is damaged.", u64::from(scrub.damage.is_some())),
        (
            "lost_writes",
            "1 while a file keeps writes that the cluster has lost.",
            api.node.monitor().lost_writes().is_some().into(),
        ),
        (
            "pages_healed",
            "Damaged pages healed since the start.",
            api.node.repairs().pages_healed(),
        ),
        ("scrubs_finished", "Scrubs finished since the start.", scrub.finished),
        (
            "scrub_last_timestamp_seconds",
            "End of the last scrub since the start, seconds since 1970; 0: none.",
            last.map_or(0, |last| last.ended.as_secs()),
        ),
        ("scrub_last_findings", "Findings of the last scrub.", findings as u64),
        ("backups_running", "Backups being sent.", status.backups.running as u64),
    ]
}

fn backups(api: &Api) -> Vec<(&'static str, &'static str, u64)> {
    api.backups().map_or_default(|all| all.metrics().summary_gauges())
}

pub(in crate::api) fn licenses(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::bytes(license_text().into_bytes()))
}

fn license_text() -> String {
    LICENSES.unpack()
}

/// Returns the process's resident memory, or 0 if it is unavailable.
pub(in crate::api) fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    let page_size = u64::try_from(rustix::param::page_size()).unwrap_or(0);
    pages.unwrap_or(0).saturating_mul(page_size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::http::Tally;

    #[test]
    fn resident_memory_is_reported() {
        assert!(resident_bytes() > 1 << 16);
    }

    #[test]
    fn counters_are_grouped_by_map() {
        let idle = Tally::default().snapshot();
        let maps = maps(&counters(&idle, &idle));
        assert_eq!(maps[LISTENER]["connections_open"], 0);
        assert!(maps["http"]["executions"].is_u64());
        assert!(maps["store"]["num_backups"].is_u64());
    }

    #[test]
    fn a_metric_is_three_lines() {
        let mut text = String::new();
        let sample =
            Sample { group: Some("a.b"), key: "c", help: "Counts.", is_gauge: false, value: 3 };
        push_metric(&mut text, sample);
        let name = "quorlite_a_b_c_total";
        assert_eq!(text, format!("# HELP {name} Counts.\n# TYPE {name} counter\n{name} 3\n"));
    }

    #[test]
    fn a_duration_is_also_exported_in_seconds() {
        let (mut text, help) = (String::new(), "Milliseconds of it.");
        let sample = Sample { group: None, key: "a_duration", help, is_gauge: true, value: 1500 };
        push_metric(&mut text, sample);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[2], "quorlite_a_duration 1500");
        assert_eq!(lines[3], "# HELP quorlite_a_duration_seconds Seconds of it.");
        assert_eq!(lines[5], "quorlite_a_duration_seconds 1.5");
    }

    #[test]
    fn time_units_are_converted_to_seconds() {
        assert_eq!(in_base_unit("open_ms", 1500), ("open_seconds".to_owned(), "1.5".to_owned()));
        assert_eq!(in_base_unit("apply_us", 250).1, "0.00025");
        assert_eq!(in_base_unit("num_items", 7), ("num_items".to_owned(), "7".to_owned()));
    }

    #[test]
    fn the_command_line_shows_no_secret() {
        for (argument, shown) in [
            (r#"{"token":"c2VjcmV0="}"#, "(hidden)"),
            (r#"-disco-config={"password":"a=b"}"#, "-disco-config=(hidden)"),
            ("https://me:secret@host/?token=t", "(hidden)"),
            ("--cdc-config=https://host/secret", "--cdc-config=(hidden)"),
            ("-http-addr=[::1]:4001", "-http-addr=[::1]:4001"),
        ] {
            assert_eq!(without_secret(argument), shown);
        }
    }

    #[test]
    fn licenses_begin_with_our_own() {
        let text = license_text();
        assert!(text.starts_with("Quorlite"));
        assert!(text.is_ascii());
        for name in ["rusqlite", "serde_json", "tiny_http"] {
            assert!(text.contains(name), "{name}");
        }
    }
}
