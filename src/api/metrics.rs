//! `/debug/vars`, `/metrics` and `/licenses`.
//!
//! Counters come from `stats` and from the listener, and have the same names in both formats.
//! Gauges are read from the node on each request.

use std::fmt::Write;

use serde_json::{Map, Value, json};

use super::params::Params;
use super::{Api, reply};
use crate::backup::Board;
use crate::http::{Count, Counters, Reply, Request};
use crate::node::{Cluster, Status};
use crate::stats;

/// Content type of the Prometheus text format.
pub(super) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// This program's licence and those of the crates in it, as `scripts/licenses` collects them.
const LICENSES: &[u8] = include_bytes!("licenses.txt.gz");

/// Group name of the listener's counters.
const LISTENER: &str = "listener";

/// Returns all counters in the layout of Go's expvar package.
pub(super) fn vars(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let mut maps = counters(&api.listener.snapshot());
    if let Some(backups) = &api.settings.backups {
        maps["uploader"]["last_upload_bytes"] = json!(backups.gauges().last_upload_bytes);
    }
    maps.insert("cmdline".to_owned(), json!(std::env::args().collect::<Vec<_>>()));
    maps.insert("memstats".to_owned(), json!({ "resident_bytes": resident_bytes() }));
    let lines: Vec<String> = maps
        .iter()
        .filter(|(name, _)| params.key.as_ref().is_none_or(|key| key == *name))
        .map(|(name, map)| format!("{}: {map}", json!(name)))
        .collect();
    reply::bytes(format!("{{\n{}\n}}\n", lines.join(",\n")).into_bytes())
}

fn counters(listener: &Counters) -> Map<String, Value> {
    let mut maps = Map::new();
    for (row, value) in stats::snapshot() {
        let map = maps.entry(row.group).or_insert_with(|| json!({}));
        map[row.key] = json!(value);
    }
    // rqlite counts how often it presents its certificate.
    let shown = listener.get(Count::Handshakes) + listener.get(Count::FailedHandshakes);
    maps.entry("http").or_insert_with(|| json!({}))["tls_cert_fetched"] = json!(shown);
    let listener = listener.iter().map(|(row, value)| (row.name.to_owned(), json!(value)));
    maps.insert(LISTENER.to_owned(), Value::Object(listener.collect()));
    maps
}

/// Returns counters and gauges in the Prometheus text format.
pub(super) fn metrics(api: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    let mut text = String::new();
    for (row, value) in stats::snapshot() {
        let name = format!("quorlite_{}_{}_total", row.group, row.key);
        push_metric(&mut text, &name, "counter", row.help, value);
    }
    for (row, value) in api.listener.snapshot().iter() {
        let name = format!("quorlite_{LISTENER}_{}", row.name);
        if row.count.is_gauge() {
            push_metric(&mut text, &name, "gauge", row.help, value);
        } else {
            push_metric(&mut text, &format!("{name}_total"), "counter", row.help, value);
        }
    }
    for (name, help, value) in gauges(&api.node.status(), api).into_iter().chain(backups(api)) {
        push_metric(&mut text, &format!("quorlite_{name}"), "gauge", help, value);
    }
    reply::bytes(text.into_bytes())
}

fn push_metric(text: &mut String, name: &str, kind: &str, help: &str, value: u64) {
    writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}")
        .expect("a String takes everything");
}

fn gauges(status: &Status, api: &Api) -> Vec<(&'static str, &'static str, u64)> {
    let scrub = api.node.scrub_status();
    let last = scrub.last.as_ref();
    let wide = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let Cluster { id, leader, members } = &status.cluster;
    let leads = leader.as_ref() == Some(id);
    vec![
        ("up_seconds", "Seconds since the start.", api.started.elapsed().as_secs()),
        ("resident_bytes", "Memory in use.", resident_bytes()),
        ("raft_is_leader", "1 when this node leads.", u64::from(leads)),
        ("raft_has_leader", "1 when a leader is known.", u64::from(leader.is_some())),
        ("raft_term", "Current term.", status.term),
        ("raft_members", "Members of the cluster.", wide(members.len())),
        ("raft_last_index", "Last entry in the log.", status.last.index),
        ("raft_commit_index", "Last entry committed.", status.commit_index),
        ("raft_applied_index", "Last entry applied.", status.applied.index),
        ("raft_checkpoint_index", "Last entry in the checkpoint.", status.checkpoint.index),
        ("raft_log_bytes", "Bytes of the log.", status.log_bytes),
        ("node_fault", "1 when entries cannot be applied.", u64::from(status.fault.is_some())),
        ("read_faults", "Reads that hit a disk error.", status.read_faults.count),
        ("disk_free_bytes", "Bytes free on the disk.", status.disk.free_bytes),
        (
            "disk_short",
            "1 when writes are rejected for lack of disk space.",
            u64::from(status.disk.is_short),
        ),
        ("directory_bytes", "Bytes in the data directory.", status.directory_bytes),
        ("database_bytes", "Bytes of the database file.", status.database.bytes),
        ("database_wal_bytes", "Bytes of the WAL.", status.database.wal_bytes),
        ("readers_open", "Read connections.", wide(status.database.readers_open)),
        ("readers_busy", "Read connections in use.", wide(status.database.readers_busy)),
        ("database_damaged", "1 when the database is damaged.", u64::from(scrub.damage.is_some())),
        ("scrubs_finished", "Scrubs finished since the start.", scrub.finished),
        (
            "scrub_last_timestamp_seconds",
            "End of the last scrub since the start, seconds since 1970; 0: none.",
            last.map_or(0, |last| last.ended.as_secs()),
        ),
        (
            "scrub_last_findings",
            "Findings of the last scrub.",
            last.map_or(0, |last| wide(last.findings.len())),
        ),
        ("backups_running", "Backups being sent.", wide(status.backups.running)),
    ]
}

/// Returns the automatic backup gauges. Unknown ages are omitted, so alerts can test for absence.
fn backups(api: &Api) -> Vec<(&'static str, &'static str, u64)> {
    let Some(gauges) = api.settings.backups.as_ref().map(Board::gauges) else {
        return Vec::new();
    };
    let count = u64::try_from(gauges.kept).unwrap_or(u64::MAX);
    let mut all = vec![
        (
            "uploader_last_upload_bytes",
            "Bytes of the last automatic backup of this process.",
            gauges.last_upload_bytes,
        ),
        ("uploader_kept", "Automatic backups that are kept.", count),
        (
            "uploader_failures",
            "Failures since the last successful automatic backup.",
            u64::from(gauges.failures),
        ),
    ];
    let ages = [
        ("uploader_age_seconds", "Age of the newest automatic backup.", gauges.age),
        (
            "uploader_verified_age_seconds",
            "Time since the database last matched the newest verified backup.",
            gauges.verified_age,
        ),
    ];
    all.extend(ages.into_iter().filter_map(|(name, help, age)| Some((name, help, age?.as_secs()))));
    all.extend(api.settings.backups.iter().flat_map(Board::archive_gauges));
    all
}

pub(super) fn licenses(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::bytes(license_text().into_bytes())
}

fn license_text() -> String {
    std::io::read_to_string(flate2::bufread::GzDecoder::new(LICENSES))
        .expect("a test decompresses this file")
}

/// Returns the process's resident memory, or 0 if it is unavailable.
pub(super) fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    let page_size = u64::try_from(rustix::param::page_size()).unwrap_or(0);
    pages.unwrap_or(0).saturating_mul(page_size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Tally;

    #[test]
    fn the_process_has_some_memory() {
        assert!(resident_bytes() > 1 << 16);
    }

    #[test]
    fn counters_are_grouped_by_map() {
        let maps = counters(&Tally::default().snapshot());
        assert_eq!(maps[LISTENER]["connections_open"], 0);
        assert!(maps["http"]["executions"].is_u64());
        assert!(maps["store"]["num_backups"].is_u64());
    }

    #[test]
    fn a_metric_is_three_lines() {
        let mut text = String::new();
        push_metric(&mut text, "a_total", "counter", "Counts.", 3);
        assert_eq!(text, "# HELP a_total Counts.\n# TYPE a_total counter\na_total 3\n");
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
