//! `/overview` and `/doctor`: collect a report from every member, so that any node can show the
//! health of the whole cluster.
//!
//! `/overview` returns the reports together with the diagnosis that `doctor` derives from them, and
//! `/doctor` returns only the diagnosis. The members must be asked because, for example, only the
//! leader knows the state of backups and change data capture. Nothing is cached, and a member that
//! sends no report is listed as unknown.
//!
//! `/metrics` exports the same findings (diagnosed problems and notes). Because scrapes are
//! frequent and have a deadline, a scrape sends no request to a backup target, retries nothing, and
//! sends no further request to a member that has failed its probe.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::activity;
use super::differences::compare::lagging;
use super::doctor::reports::Overview;
use super::doctor::{ClusterFacts, diagnose};
use super::own_report::{ReportRequest, own_report};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::cluster::members;
use crate::api::cluster::messages::ListedMember;
use crate::api::cluster::peers::OTHER_CLUSTER;
use crate::common::findings::FindingKind;
use crate::common::findings::check::{DoctorReport, ListedFinding};
use crate::node::{Cluster, Member};

/// The timeout for a member's report. The member's own checks wait for one second at most.
const ASK_MAX: Duration = Duration::from_secs(2);

/// The pause before asking the members again when one of them has not caught up with a change.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Returns the members' reports by id, the activity of the last hour, and the diagnosis.
pub(in crate::api) fn overview(call: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(call.json(&json!(examine(call.api, ReportRequest::default()).0)))
}

/// Returns only the diagnosis. The HTTP status is 200 even if there are problems.
pub(in crate::api) fn doctor(call: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(call.json(&json!(examine_settled(call.api).0.doctor)))
}

/// Asks all members, and returns the cluster's findings.
pub(in crate::api) fn findings(api: &Api) -> Vec<ListedFinding> {
    examine_settled(api).1
}

/// Returns the diagnosis of `/doctor` and its findings, without waiting for the cluster to settle.
pub(super) fn examine_for_scrape(api: &Api) -> (DoctorReport, Vec<ListedFinding>) {
    let (overview, findings) = examine(api, ReportRequest { is_scrape: true });
    (overview.doctor, findings)
}

fn examine_settled(api: &Api) -> (Overview, Vec<ListedFinding>) {
    retry_until_settled(
        || examine(api, ReportRequest::default()),
        |(_, findings)| findings.iter().all(|finding| is_definite(finding.kind)),
    )
}

/// Probes all members, collects their reports and settings, and runs the diagnosis.
fn examine(api: &Api, request: ReportRequest) -> (Overview, Vec<ListedFinding>) {
    let cluster = api.node.raft().cluster();
    let all: Vec<&Member> = cluster.members.values().collect();
    let nodes = members::probe(api, &all, &cluster, ASK_MAX);
    let reachable = members::reachable(&all, &nodes);
    // Fetch the reports before the settings. A follower tests its backup directories for its
    // report, and its settings then include the result.
    let is_ours = |node: &ListedMember| node.error.as_deref() != Some(OTHER_CLUSTER);
    let ours = all.iter().zip(&nodes).filter(|(_, node)| is_ours(node));
    let ours: Vec<&Member> = ours.map(|(member, _)| *member).collect();
    let queried = if request.is_scrape { &reachable } else { &ours };
    let mut overview = reports(api, &cluster, queried, request);
    let settings = if request.is_scrape {
        api.differences.fetch(&reachable)
    } else {
        retry_until_settled(|| api.differences.fetch(&reachable), |all| lagging(all).is_empty())
    };
    let accepted = api.node.cluster_state().get().all();
    let (judgement, findings) =
        diagnose(&ClusterFacts::new(&overview, nodes, &settings), &accepted);
    overview.doctor = judgement;
    (overview, findings)
}

/// Repeats `ask` until its result is settled or `ASK_MAX` has passed, which gives the members time
/// to catch up with a change of settings or leader.
fn retry_until_settled<T>(ask: impl Fn() -> T, is_settled: fn(&T) -> bool) -> T {
    let began = Instant::now();
    loop {
        let result = ask();
        if is_settled(&result) || began.elapsed() > ASK_MAX {
            return result;
        }
        thread::sleep(ASK_AGAIN_AFTER);
    }
}

/// Returns false for the findings that may be transient, because a new leader needs about a second
/// to read its backup targets and open their archives.
fn is_definite(kind: FindingKind) -> bool {
    !matches!(kind, FindingKind::Unknown | FindingKind::ArchiveStarting)
}

fn reports(api: &Api, cluster: &Cluster, queried: &[&Member], request: ReportRequest) -> Overview {
    let reports: Vec<(&String, Value)> = thread::scope(|scope| {
        let others = queried.iter().filter(|member| member.id != cluster.id);
        let threads = others
            .map(|member| scope.spawn(move || (&member.id, fetch_report(api, member, request))));
        let threads: Vec<_> = threads.collect();
        let responses = threads.into_iter().filter_map(|handle| handle.join().ok());
        [(&cluster.id, own_report(api, request))].into_iter().chain(responses).collect()
    });
    let (mut members, mut hours) = (BTreeMap::new(), Vec::new());
    for (id, mut report) in reports {
        let steps = report.as_object_mut().and_then(|report| report.remove("activity"));
        hours.extend(steps.and_then(|steps| serde_json::from_value(steps).ok()));
        members.insert(id.clone(), report);
    }
    Overview {
        leader: cluster.leader.clone(),
        network_fault: api.node.network().fault(),
        superseded: api.node.health().superseded(),
        is_removed: api.node.raft().is_removed(),
        last_removed: api.node.raft().last_removed(),
        members,
        last_hour: activity::last_hour(&hours),
        doctor: DoctorReport::default(),
    }
}

fn fetch_report(api: &Api, member: &Member, request: ReportRequest) -> Value {
    match api.peers.ask_within(&member.raft_address, "overview", &json!(request), ASK_MAX) {
        Ok(report) if report["id"] == member.id => report,
        Ok(report) => json!({ "unknown": format!("node {} answers there", report["id"]) }),
        Err(error) => json!({ "unknown": error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::os::network::is_loopback;

    #[test]
    fn only_findings_of_a_starting_leader_are_retried() {
        let kinds = [FindingKind::Unknown, FindingKind::ArchiveStarting, FindingKind::BackupFailed];
        assert_eq!(kinds.map(is_definite), [false, false, true]);
    }

    #[test]
    fn a_wildcard_address_is_open_to_other_machines() {
        assert!(["127.0.0.2:1", "[::1]:1"].into_iter().all(is_loopback));
        assert!(!["0.0.0.0:1", "[::]:1", "192.0.2.1:1"].into_iter().any(is_loopback));
    }
}
