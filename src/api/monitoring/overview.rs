//! `/overview`: what every member says of itself, so that any node can show the cluster's health.
//!
//! Only the leader knows how its backups and its change events fare. Nothing is cached, and a
//! member that gives no report is listed as unknown.

use std::thread;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::{activity, health};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::dates::moment;
use crate::backup::Board;
use crate::node::Member;
use crate::os;

/// How long a member may take. Its own checks wait for one second at most.
const ASK_MAX: Duration = Duration::from_secs(2);

/// Returns the members' reports by id, and the last hour.
pub(in crate::api) fn overview(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (api, cluster) = (call.api, call.node.cluster());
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
    let overview = json!({
        "leader": cluster.leader,
        "superseded": call.node.superseded(),
        "members": members,
        "last_hour": last_hour,
    });
    Ok(call.json(&overview))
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
    let (leads, backups) = (api.node.is_leader(), api.settings.backups.as_ref());
    if leads && let Some(backups) = backups {
        backups.check_newest();
    }
    let cdc = os::lock(&api.sections).iter().find(|it| it.0 == "cdc").map(|it| it.1());
    let (commit, _) = api.node.progress();
    let lacking = api.node.peers().into_iter().filter_map(|peer| {
        Some((peer.id, commit.saturating_sub(peer.matched.filter(|index| *index > 0)?)))
    });
    json!({
        "id": api.node.cluster().id,
        "leads": leads,
        "time": moment(os::wall_clock()),
        "not_ready": health::why_not_ready(api),
        "has_backups": backups.is_some(),
        // What another node knows of the targets dates from the time when it led.
        "backups": if leads { backups.map(Board::overview) } else { None },
        "lacking": lacking.collect::<Value>(),
        "cdc": cdc,
        "activity": api.activity.steps(),
    })
}
