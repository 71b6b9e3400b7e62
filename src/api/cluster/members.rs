//! The routes that manage membership, leadership and the log.
//!
//! * `/nodes` and `/leader` describe the members, and POST to `/leader` transfers leadership.
//! * `/remove`, `/promote` and `/demote` remove a member, or make it a voter or a read replica.
//! * `/snapshot` and `/reap` concern log compaction.
//! * `/takeover` makes a surviving node a cluster of its own, and `/rejoin` makes another node join
//!   that cluster. GET describes what would happen, and POST starts it. Both concern the node that
//!   receives the request, so they are never forwarded.
//!
//! The `node` layer makes the decisions; this module only translates to and from HTTP. Requests
//! that need the leader are forwarded to it.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::messages::{ListedMember, MemberList, RecoveryResponse, RecoveryStage, RemovalResponse};
use super::peers::{ASK_MAX, MemberProbe, ProbeError, ProbeResponse};
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::monitoring::differences::compare::differences;
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::duration;
use crate::common::http::{Method, Reply};
use crate::common::stats::{self, Stat};
use crate::node::{
    Cluster, Member, MemberError, PRIORITY_DEFAULT, RecoveryCommand, RecoveryProgress,
};

/// Polling interval while waiting for a leadership transfer.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The number of leadership transfers attempted for a request with `wait`. On a slow machine the
/// successor may be late or lose its election. The number is small because each attempt blocks
/// writes.
const TRANSFER_ATTEMPTS_MAX: u32 = 3;

/// Probes the members and returns them as a map by id, or as a list.
pub(in crate::api) fn nodes(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let cluster = call.node.raft().cluster();
    let is_shown = |member: &&Member| member.is_voter || call.has(QueryFlag::NonVoters);
    let shown: Vec<&Member> = cluster.members.values().filter(is_shown).collect();
    let nodes = probe(call.api, &shown, &cluster, call.params.timeout());
    if !call.params.wants_node_list {
        let entry = |node: ListedMember| {
            (node.id.clone(), json!(ListedMember { quorlite_version: None, ..node }))
        };
        return Ok(call.json(&nodes.into_iter().map(entry).collect::<Value>()));
    }
    let settings_differ = differences(&call.api.differences.fetch(&reachable(&shown, &nodes)));
    let (superseded, absent) = (call.node.health().superseded(), call.node.raft().absent_nodes());
    Ok(call.json(&json!(MemberList { nodes, superseded, absent, settings_differ })))
}

/// Probes members, and describes them in the same order.
pub(in crate::api) fn probe(
    api: &Api,
    members: &[&Member],
    cluster: &Cluster,
    timeout: Duration,
) -> Vec<ListedMember> {
    let health = api.peers.ask_members(members, cluster, timeout);
    let behind = apply_lag(api, &health);
    let described = members.iter().map(|member| {
        let health = health.get(member.id.as_str());
        ListedMember {
            behind: behind.get(&member.id).copied(),
            quorlite_version: health.and_then(|health| health.release.clone()),
            ..describe(api, member, cluster, health)
        }
    });
    described.collect()
}

/// Returns the members that responded to a [`probe`].
pub(in crate::api) fn reachable<'m>(
    members: &[&'m Member],
    probed: &[ListedMember],
) -> Vec<&'m Member> {
    let answered = members.iter().zip(probed).filter(|(_, node)| node.reachable);
    answered.map(|(member, _)| *member).collect()
}

/// Returns how many entries each member has yet to apply. For an unreachable member, the leader
/// uses the match index instead, if it has one.
fn apply_lag(api: &Api, health: &BTreeMap<&str, MemberProbe>) -> BTreeMap<String, u64> {
    let answered = health.iter().filter_map(|(id, health)| Some((*id, health.progress?)));
    let Some(commit) = answered.clone().map(|(_, (commit, _))| commit).max() else {
        return BTreeMap::new();
    };
    let mut applied_indexes: BTreeMap<String, u64> = BTreeMap::new();
    if health.values().any(|health| health.progress.is_none()) {
        let known =
            api.node.raft().peers().into_iter().filter_map(|peer| Some((peer.id, peer.matched?)));
        applied_indexes.extend(known.filter(|(_, matched)| *matched > 0));
    }
    applied_indexes.extend(answered.map(|(id, (_, applied))| (id.to_owned(), applied)));
    applied_indexes.into_iter().map(|(id, index)| (id, commit.saturating_sub(index))).collect()
}

/// Returns a description of the leader.
pub(in crate::api) fn leader(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let cluster = call.node.raft().cluster();
    let is_elsewhere = cluster.leader.as_ref() != Some(&cluster.id);
    if is_elsewhere && call.has(QueryFlag::Redirect) {
        return Err(call.not_leader().into());
    }
    let leader = cluster.leader().ok_or_else(|| call.not_leader())?;
    let health = call.api.peers.ask_members(&[leader], &cluster, call.params.timeout());
    Ok(call.json(&json!(describe(call.api, leader, &cluster, health.get(leader.id.as_str())))))
}

/// Transfers leadership to the member specified in the body, or to any member if none is specified.
pub(in crate::api) fn step_down(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.small_body()?;
    call.forward_unless_leader(ForwardBody::AsSent(&body), ForwardKind::Small)?;
    let is_json = call.request.header("Content-Type").is_some_and(|kind| {
        let kind = kind.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("application/json")
    });
    let target = match parse_target_id(&body) {
        Ok(id) => id,
        // `curl -d` labels JSON as a form. rqlite ignores a body of any other type than JSON, so a
        // parse error is ignored here too.
        Err(_) if !is_json => String::new(),
        Err(error) => return Ok(reply::text(400, &error.to_string())),
    };
    let target = Some(target.as_str()).filter(|id| !id.is_empty());
    let result = if call.has(QueryFlag::Wait) {
        transfer_leadership(call.api, target, call.params.timeout())
    } else {
        call.node.admin().step_down_on_request(target)
    };
    match result {
        Ok(()) => Ok(reply::empty(200)),
        Err(error @ MemberError::NotLeader) => Err(error.into()),
        Err(error) => Ok(reply::text(500, &format!("stepdown: {error}"))),
    }
}

/// Removes the member specified in the body.
pub(in crate::api) fn remove(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let body = call.small_body()?;
    call.forward_unless_leader(ForwardBody::AsSent(&body), ForwardKind::Small)?;
    let id = only_id(&body).ok_or_else(|| reply::empty(400))?;
    if call.has(QueryFlag::Force) {
        call.node.admin().force_out(&id)
    } else {
        call.node.admin().remove(&id)
    }?;
    if !call.node.directory().is_set_up() {
        return Ok(call.served(reply::empty(200)));
    }
    let warning = format!(
        "the disk of node {id} still holds this cluster's certificate authority and passwords. \
         Erase it, or replace them with `quorlited rekey`: see quorlite help disaster"
    );
    Ok(call.served(call.json(&json!(RemovalResponse { warning }))))
}

/// Resets the timestamp for new entries to the leader's clock.
pub(in crate::api) fn clock(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(b""), ForwardKind::Small)?;
    call.node.admin().set_clock_back()?;
    Ok(call.served(reply::empty(200)))
}

/// Takes a checkpoint and compacts the log.
pub(in crate::api) fn snapshot(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let result = call.node.disk().checkpoint(call.params.trailing_logs);
    stats::add(Stat::NumUserSnapshots, u64::from(result == Ok(true)));
    stats::add(Stat::NumUserSnapshotsFailed, u64::from(result.is_err()));
    Ok(reply::empty(if result.map_err(|error| reply::text(500, &error))? { 200 } else { 204 }))
}

/// Always reports nothing reaped, because the database file is the only snapshot.
pub(in crate::api) fn reap(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::bytes(b"{\"snapshots_reaped\":0,\"wals_checkpointed\":0}\n".to_vec()))
}

/// Transfers leadership, and waits up to `timeout` for another node to become leader. Tries again
/// if this node remains the leader or is re-elected.
fn transfer_leadership(
    api: &Api,
    target: Option<&str>,
    timeout: Duration,
) -> Result<(), MemberError> {
    let began = Instant::now();
    let is_successor_up = || {
        let mut peers = api.node.raft().peers().into_iter();
        peers.any(|peer| {
            peer.link.is_reachable == Some(true) && target.is_none_or(|id| id == peer.id)
        })
    };
    let mut attempts = 0;
    loop {
        attempts += 1;
        let term = api.node.raft().term();
        let failure = match api.node.admin().step_down_on_request(target) {
            Ok(()) if await_other_leader(api, term, timeout.saturating_sub(began.elapsed())) => {
                return Ok(());
            }
            Ok(()) => MemberError::Refused("no other node leads yet".to_owned()),
            Err(late @ MemberError::TransferTimedOut) if is_successor_up() => late,
            Err(error) => return Err(error),
        };
        if attempts == TRANSFER_ATTEMPTS_MAX || began.elapsed() >= timeout {
            return Err(failure);
        }
    }
}

/// Waits up to `timeout` for a leader in a term after `term`. Returns true if that leader is
/// another node.
fn await_other_leader(api: &Api, term: u64, timeout: Duration) -> bool {
    let began = Instant::now();
    loop {
        let is_later = api.node.raft().term() > term;
        let cluster = api.node.raft().cluster();
        if is_later && let Some(leader) = cluster.leader {
            return leader != cluster.id;
        }
        if began.elapsed() >= timeout {
            return false;
        }
        sleep(POLL_EVERY);
    }
}

/// Describes a member as `/leader` does.
fn describe(
    api: &Api,
    member: &Member,
    cluster: &Cluster,
    health: Option<&MemberProbe>,
) -> ListedMember {
    let not_probed = Err(ProbeError::NotAsked);
    let version = health.map_or(&not_probed, |health| &health.version);
    let time = health.map_or(Duration::ZERO, |health| health.time);
    let url = || format!("{}://{}", api.peers.member_scheme(member, cluster), member.http_address);
    let priority = health.and_then(|health| health.priority);
    ListedMember {
        api_addr: (!member.http_address.is_empty()).then(url),
        id: member.id.clone(),
        addr: member.raft_address.clone(),
        version: version.as_deref().unwrap_or_default().to_owned(),
        voter: member.is_voter,
        reachable: version.is_ok(),
        leader: cluster.leader.as_ref() == Some(&member.id),
        time: time.as_secs_f64(),
        time_s: duration::print(time),
        priority: priority.filter(|priority| *priority != u64::from(PRIORITY_DEFAULT)),
        pages_healed: health.map(|health| health.pages_healed).filter(|pages| *pages > 0),
        lost_writes: health.and_then(|health| health.lost_writes.clone()),
        error: version.as_ref().err().map(ToString::to_string),
        ..ListedMember::default()
    }
}

/// The reason why a request body does not specify a valid node id.
#[derive(Debug, thiserror::Error)]
pub(in crate::api) enum BadNodeId {
    #[error("invalid JSON: invalid character '{0}' looking for beginning of value")]
    NotJson(char),
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    #[error("invalid JSON: id is not a string")]
    NotText,
}

/// Returns the `id` of a body `{"id":"..."}`, or an empty string if it has none.
pub(in crate::api) fn parse_target_id(body: &[u8]) -> Result<String, BadNodeId> {
    let fields: Map<String, Value> = serde_json::from_slice(body)
        .map_err(|error| not_json(body).map_or(BadNodeId::Json(error), BadNodeId::NotJson))?;
    match fields.get("id") {
        None | Some(Value::Null) => Ok(String::new()),
        Some(Value::String(id)) => Ok(id.clone()),
        Some(_) => Err(BadNodeId::NotText),
    }
}

/// Returns the body's first character if it cannot start a JSON value.
fn not_json(body: &[u8]) -> Option<char> {
    let text = std::str::from_utf8(body).ok()?;
    let is_start = |c: char| matches!(c, '{' | '[' | '"' | '-' | '0'..='9' | 't' | 'f' | 'n');
    text.trim_start().chars().next().filter(|first| !is_start(*first))
}

/// Returns the body's `id` if it is the only field.
pub(in crate::api) fn only_id(body: &[u8]) -> Option<String> {
    let fields: Map<String, Value> = serde_json::from_slice(body).ok()?;
    if fields.len() != 1 {
        return None;
    }
    let id = fields.get("id")?;
    id.as_str().filter(|id| !id.is_empty()).map(str::to_owned)
}

/// Makes the member specified in the body a voter or a read replica.
pub(in crate::api) fn assign(call: &mut RouteCall<'_, '_>, is_voter: bool) -> RouteResult {
    let body = call.small_body()?;
    let Some(id) = only_id(&body) else {
        return Ok(reply::text(400, r#"the body must name one node, such as {"id":"2"}"#));
    };
    call.forward_unless_leader(ForwardBody::AsSent(&body), ForwardKind::Small)?;
    let replica = call
        .node
        .raft()
        .cluster()
        .members
        .remove(&id)
        .filter(|member| is_voter && !member.is_voter);
    // An unreachable replica is not refused here, because `node.assign` refuses it.
    let info =
        replica.and_then(|member| call.api.peers.ask_info(&member.raft_address, ASK_MAX).ok());
    if let Some(reason) =
        info.and_then(|info| promotion_blocker(&info, call.node.entries().outbox().is_some()))
    {
        return Ok(reply::text(500, &format!("node {id} stays a read replica: {reason}")));
    }
    call.node.admin().assign(&id, is_voter)?;
    Ok(call.served(reply::empty(200)))
}

/// Returns the reason why the node that sent `info` must not become a voter, if there is one.
fn promotion_blocker(info: &ProbeResponse, has_cdc: bool) -> Option<String> {
    if let Some(trouble) = &info.trouble {
        return Some(format!("it cannot write now: {trouble}"));
    }
    (has_cdc && info.cdc == Some(false)).then(|| {
        "as a leader it would lose change events; first restart it with -cdc-config and without \
         -raft-non-voter"
            .to_owned()
    })
}

/// Describes a takeover or a rejoin. POST also starts it.
pub(in crate::api) fn recover(call: &RouteCall<'_, '_>, step: RecoveryCommand) -> RouteResult {
    let should_start = call.request.method == Method::Post;
    let mut plan = call.node.monitor().plan(call.node, step);
    if let (Ok(plan), queued @ 1..) = (&mut plan, call.api.queue.unwritten()) {
        plan.warning += &format!(" Statements that wait in its queue are written then: {queued}.");
    }
    if should_start {
        plan = plan.and_then(|plan| call.node.monitor().submit(&plan).map(|()| plan));
    }
    let mut response =
        RecoveryResponse { id: call.node.raft().cluster().id, ..RecoveryResponse::default() };
    match plan {
        Ok(plan) => {
            (response.warning, response.lost_settings) = (Some(plan.warning), plan.lost_settings);
            response.file = plan.file.map(|file| file.display().to_string());
        }
        Err(error) if should_start => return Ok(reply::text(409, &error.to_string())),
        Err(error) => response.refusal = Some(error.to_string()),
    }
    (response.progress, response.failure) = match call.node.monitor().recovery_progress() {
        Some(RecoveryProgress::Running) => (Some(RecoveryStage::Running), None),
        Some(RecoveryProgress::Done) => (Some(RecoveryStage::Done), None),
        Some(RecoveryProgress::Failed(reason)) => (Some(RecoveryStage::Failed), Some(reason)),
        None => (None, None),
    };
    Ok(Reply { status: if should_start { 202 } else { 200 }, ..call.json(&json!(response)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_accepts_only_an_id() {
        assert_eq!(only_id(br#"{"id":"n1"}"#).as_deref(), Some("n1"));
        let bad: [&[u8]; 7] = [
            b"",
            b"{}",
            b"[]",
            br#"{"id":1}"#,
            br#"{"id":""}"#,
            br#"{"id":"a","x":1}"#,
            br#"{"ID":"a"}"#,
        ];
        for body in bad {
            assert_eq!(only_id(body), None);
        }
    }

    #[test]
    fn target_id_is_optional_but_must_be_valid() {
        assert_eq!(parse_target_id(br#"{"id":"n1"}"#).unwrap(), "n1");
        assert_eq!(parse_target_id(b"{}").unwrap(), "");
        let go = "invalid JSON: invalid character 'j' looking for beginning of value";
        assert_eq!(parse_target_id(b"junk").unwrap_err().to_string(), go);
        assert!(parse_target_id(b"{\"id\"").unwrap_err().to_string().starts_with("invalid JSON: "));
        assert!(parse_target_id(br#"{"id":1}"#).is_err());
    }

    #[test]
    fn promotion_needs_a_healthy_disk_and_cdc_if_the_leader_has_it() {
        let read = |response| serde_json::from_value(response).unwrap();
        let info = |trouble, cdc| read(json!({ "trouble": trouble, "cdc": cdc }));
        assert_eq!(promotion_blocker(&info(None, false), false), None);
        assert_eq!(promotion_blocker(&info(None, true), true), None);
        assert_eq!(promotion_blocker(&read(json!({})), true), None);
        assert!(promotion_blocker(&info(None, false), true).unwrap().contains("-cdc-config"));
        assert!(
            promotion_blocker(&info(Some("no room"), true), true).unwrap().ends_with("no room")
        );
    }
}
