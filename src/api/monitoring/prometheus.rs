//! Writes gauges in the Prometheus text format, for a server and for `protect`. Names get the prefix
//! `quorlite_`.

use std::collections::BTreeMap;

use crate::common::findings::check::ListedFinding;

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) fn label(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// `name` must have the prefix already.
pub(super) fn push_header(text: &mut String, name: &str, help: &str, kind: &str) {
    *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
}

/// Writes a gauge with a value for each set of labels, which may be empty.
pub(crate) fn push_gauge(
    text: &mut String,
    name: &str,
    help: &str,
    series: impl IntoIterator<Item = (String, u64)>,
) {
    push_header(text, &format!("quorlite_{name}"), help, "gauge");
    for (labels, value) in series {
        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        *text += &format!("quorlite_{name}{labels} {value}\n");
    }
}

/// Writes a gauge that counts how often each set of labels occurs.
pub(crate) fn push_counts(
    text: &mut String,
    name: &str,
    help: &str,
    series: impl Iterator<Item = String>,
) {
    let mut counts = BTreeMap::<String, u64>::new();
    for labels in series {
        *counts.entry(labels).or_default() += 1;
    }
    push_gauge(text, name, help, counts);
}

pub(crate) fn push_findings(text: &mut String, findings: &[ListedFinding]) {
    let series = findings.iter().map(|ListedFinding { kind, level, .. }| {
        format!("kind=\"{}\",level=\"{}\"", kind.row().name, level.name())
    });
    push_counts(text, "findings", "Findings of /doctor, by kind and level.", series);
}
