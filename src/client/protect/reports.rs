//! The reports of a running `protect`, in the forms that a server's have.

use std::collections::BTreeMap;
use std::time::Instant;

use serde_json::{Map, Value, json};

use crate::api::prometheus;
use crate::common::findings::check::{DoctorReport, FindingLevel, HealthCheck, ListedFinding};
use crate::common::findings::{FindingKind, Tone};
use crate::common::os;
use crate::recovery::backup::protect::{FileStatus, Overview};

/// A server's operator would accept these. Here nothing stores that, so they are notes.
const NOTES: [FindingKind; 3] =
    [FindingKind::Shrunk, FindingKind::NotEncrypted, FindingKind::KeptForMinutes];

pub(super) fn status(overview: &Overview) -> Value {
    let (mut files, mut is_ok) = (Map::new(), true);
    for file in overview.statuses() {
        is_ok &= !file.is_failing();
        files.insert(file.name.clone(), file.to_json());
    }
    json!({ "protect": { "ok": is_ok, "version": env!("CARGO_PKG_VERSION"), "files": files } })
}

/// The text has no names, because it is served without a login.
#[derive(Debug, thiserror::Error)]
#[error("[+]node ok\n[-]files that are not protected: {0}")]
pub(super) struct NotReady(usize);

pub(super) fn readiness(overview: &Overview) -> Result<&'static str, NotReady> {
    match overview.statuses().filter(|file| !file.is_well()).count() {
        0 => Ok("[+]node ok\n[+]files ok"),
        count => Err(NotReady(count)),
    }
}

/// Also returns the findings of all levels.
pub(super) fn doctor(overview: &Overview) -> (DoctorReport, Vec<ListedFinding>) {
    let (mut report, mut all) = (DoctorReport::default(), Vec::new());
    for FileStatus { name, state, findings, .. } in overview.statuses() {
        let mut check = HealthCheck::new(&name, Tone::Good, state, "");
        findings.into_iter().for_each(|finding| check.push(finding));
        all.extend(check.conclude(&BTreeMap::new()));
        (check.state, check.problems) = (state.to_owned(), Vec::new());
        report.checks.push(check);
    }
    for finding in &mut all {
        finding.can_accept = false;
        if NOTES.contains(&finding.kind) {
            finding.level = FindingLevel::Note;
        }
    }
    (report.problems, report.notes) =
        all.iter().cloned().partition(|finding| finding.level == FindingLevel::Problem);
    report.ok = report.problems.is_empty();
    report.title =
        if report.ok { "All files are protected" } else { "These problems were found" }.to_owned();
    (report, all)
}

pub(super) fn metrics(overview: &Overview, started: Instant) -> String {
    let (mut text, (report, findings), all) = (String::new(), doctor(overview), overview.metrics());
    let own = [
        ("up_seconds", "Seconds since the start.", os::since(started).as_secs()),
        ("problems", "Problems, as doctor reports them.", report.problems.len() as u64),
    ];
    for (name, help, value) in own.into_iter().chain(all.summary_gauges()) {
        prometheus::push_gauge(&mut text, name, help, [(String::new(), value)]);
    }
    prometheus::push_findings(&mut text, &findings);
    let (mut states, mut gauges) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for file in overview.statuses() {
        states.push(prometheus::label("state", file.state));
        for (name, help, values) in file.metrics().target_gauges() {
            let labels = |target: &str| {
                format!(
                    "{},{}",
                    prometheus::label("file", &file.name),
                    prometheus::label("target", target)
                )
            };
            gauges
                .entry((name, help))
                .or_default()
                .extend(values.iter().map(|(target, value)| (labels(target), *value)));
        }
    }
    prometheus::push_counts(
        &mut text,
        "protected_files",
        "Files, by their state.",
        states.into_iter(),
    );
    gauges
        .into_iter()
        .for_each(|((name, help), values)| prometheus::push_gauge(&mut text, name, help, values));
    text
}
