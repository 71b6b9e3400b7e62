//! `/overview`: what every member says of itself, so that any node can show the cluster's health.
//! `/doctor`: the judgement of that.
//!
//! Only the leader knows how its backups and its change events fare. Nothing is cached, and a
//! member that gives no report is listed as unknown.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use super::differences::compare::lagging;
use super::doctor::{ClusterFacts, judge};
use super::{activity, health};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::cluster::members;
use crate::api::encode::dates::moment;
use crate::api::settings::members::is_loopback;
use crate::auth::{Credentials, Needed, Permission, Verdict};
use crate::backup::Board;
use crate::node::{Cluster, Member};
use crate::os;
use crate::util::json::json;
use crate::util::trees::CollectTree as _;

/// How long a member may take. Its own checks wait for one second at most.
const ASK_MAX: Duration = Duration::from_secs(2);

/// The pause before a member that has not followed a change yet is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Returns the members' reports by id, the last hour, and the judgement.
pub(in crate::api) fn overview(call: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(call.json(&examine(call.api)))
}

/// Returns only the judgement. Its status is 200 whatever it says.
pub(in crate::api) fn doctor(call: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(call.json(&settled(|| examine(call.api)["doctor"].take(), is_definite)))
}

fn examine(api: &Api) -> Value {
    let cluster = api.node.cluster();
    let all: Vec<&Member> = cluster.members.values().collect();
    let nodes = members::probe(api, &all, &cluster, ASK_MAX);
    // For its report, a follower tests its folders. Its settings then have the result.
    let mut overview = reports(api, &cluster);
    let reachable = members::reachable(&all, &nodes);
    let settings = settled(|| api.ask_settings(&reachable), |all| lagging(all).is_empty());
    overview["doctor"] =
        judge(&ClusterFacts { overview: &overview, nodes: &nodes, settings: &settings });
    overview
}

/// Gives the members a moment to follow a change of the settings or of the leader.
fn settled<T>(ask: impl Fn() -> T, is_settled: fn(&T) -> bool) -> T {
    let began = Instant::now();
    loop {
        let answers = ask();
        if is_settled(&answers) || began.elapsed() > ASK_MAX {
            return answers;
        }
        thread::sleep(ASK_AGAIN_AFTER);
    }
}

/// A new leader needs about a second to read its targets and to open their archives.
fn is_definite(judgement: &Value) -> bool {
    let mut problems = judgement["problems"].as_array().into_iter().flatten();
    !problems.any(|it| it["state"] == "unknown" || it["state"] == "starting")
}

fn reports(api: &Api, cluster: &Cluster) -> Value {
    let reports: Vec<(&String, Value)> = thread::scope(|scope| {
        let others = cluster.members.values().filter(|member| member.id != cluster.id);
        let asked = others.map(|member| {
            let leads = cluster.leader.as_ref() == Some(&member.id);
            scope.spawn(move || (&member.id, ask(api, member, leads)))
        });
        let asked: Vec<_> = asked.collect();
        let answers = asked.into_iter().filter_map(|asked| asked.join().ok());
        [(&cluster.id, own_report(api))].into_iter().chain(answers).collect()
    });
    let (mut members, mut hours) = (Map::new(), Vec::new());
    for (id, mut report) in reports {
        let steps = report.as_object_mut().and_then(|report| report.remove("activity"));
        hours.extend(steps.and_then(|steps| serde_json::from_value(steps).ok()));
        members.insert(id.clone(), report);
    }
    let last_hour = activity::last_hour(&hours);
    json!({
        "leader": cluster.leader,
        "network_fault": api.node.network_fault(),
        "superseded": api.node.superseded(),
        "members": members,
        "last_hour": last_hour,
    })
}

fn ask(api: &Api, member: &Member, leads: bool) -> Value {
    let address = &member.raft_address;
    let why = match api.ask_within(address, "overview", &json!({}), ASK_MAX) {
        Ok(report) if report["id"] == member.id => return report,
        Ok(report) => return json!({ "unknown": format!("node {} answers there", report["id"]) }),
        Err(why) => why.to_string(),
    };
    let mut report = json!({ "unknown": why });
    // A leader before 0.3.0 tells only this much.
    if leads && let Ok(old) = api.ask(address, "backups", &json!({})) {
        report["verified_age_ms"] = old["verified_age_ms"].clone();
        report["alarm"] = old["alarm"].clone();
    }
    report
}

/// Builds this node's part of the overview.
pub(crate) fn own_report(api: &Api) -> Value {
    let (leads, backups) = (api.node.is_leader(), api.backups());
    if let Some(backups) = backups {
        backups.check_newest();
    }
    let cdc = section(api, "cdc");
    let (commit, _) = api.node.progress();
    let lacking = api.node.peers().into_iter().filter_map(|peer| {
        Some((peer.id, commit.saturating_sub(peer.matched.filter(|index| *index > 0)?)))
    });
    json!({
        "id": api.node.cluster().id,
        "leads": leads,
        "time": moment(os::wall_clock()),
        "not_ready": health::why_not_ready(api),
        "locks_hidden": leads && api.node.are_locks_hidden(),
        "has_backups": backups.is_some(),
        // What another node knows of the targets dates from the time when it led.
        "backups": if leads { backups.map(Board::overview) } else { None },
        "lacking": lacking.collect_object(),
        "cdc": cdc,
        "activity": api.activity.steps(),
        "disk": {
            "bytes": os::disk_bytes(api.node.folder()),
            "free_bytes": os::free_bytes(api.node.folder()).ok(),
            "free_bytes_min": api.node.disk().free_bytes_min,
            "database_bytes": api.node.database_bytes(),
            "read_faults": api.node.read_faults().count,
        },
        "is_damaged": api.node.damage().is_some(),
        "clock_warning": api.node.sql_time().1,
        "has_users": api.users().is_some(),
        "open_address": is_open(api).then_some(&api.settings.http_bind_address),
        "file_errors": file_errors(api),
        "has_ignored_edits": api.all_users.has_ignored_edits(),
        "is_join_user_refused": api.is_join_user_refused(),
    })
}

fn section(api: &Api, key: &str) -> Value {
    os::lock(&api.sections).iter().find(|it| it.0 == key).map(|it| it.1()).unwrap_or_default()
}

/// Whether other machines can change the data without a password or a certificate.
fn is_open(api: &Api) -> bool {
    let writes = Needed::OneOf(&[Permission::Execute, Permission::Load]);
    let users = api.users();
    let verdict =
        users.map(|it| it.check(&Credentials::None, Ipv4Addr::UNSPECIFIED.into(), writes));
    matches!(verdict, None | Some(Verdict::Allowed))
        && !api.settings.tls.as_ref().is_some_and(|tls| tls.verifies_clients)
        && !is_loopback(&api.settings.http_bind_address)
}

/// Says which files and targets are not in effect on this node.
fn file_errors(api: &Api) -> Vec<String> {
    let (pending, board) = (section(api, "restart_needed"), api.settings.backups.as_ref());
    let of_backups = board.map(Board::status).unwrap_or_default();
    let texts = pending.as_object().into_iter().flat_map(Map::values);
    let texts = texts.chain([&of_backups["file_error"]]).filter_map(Value::as_str);
    let refused = api.settings.users.as_ref().and_then(|users| users.state().refused);
    let of_users = refused.map(|(_, why)| format!("its file of users is refused: {why}"));
    let unusable = board.and_then(|board| board.unusable_alarm(None));
    let outdated = os::lock(&api.box_facts.founder.warning).clone();
    texts.map(str::to_owned).chain(of_users).chain(unusable).chain(outdated).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_looks_again_only_at_what_a_new_leader_does_not_know_yet() {
        let with = |state: &str| is_definite(&json!({ "problems": [{ "state": state }] }));
        assert_eq!(["unknown", "starting", "failing"].map(with), [false, false, true]);
        assert!(is_definite(&json!({ "problems": [] })));
    }

    #[test]
    fn a_wildcard_address_is_open_to_other_machines() {
        assert!(["127.0.0.2:1", "[::1]:1"].into_iter().all(is_loopback));
        assert!(!["0.0.0.0:1", "[::]:1", "192.0.2.1:1"].into_iter().any(is_loopback));
    }
}
