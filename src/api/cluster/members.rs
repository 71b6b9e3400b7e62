//! `/nodes`, `/leader`, `/remove`, `/snapshot`, `/reap`: manage membership and the log.
//!
//! The node makes the decisions; this file only translates to and from HTTP. Requests that need the
//! leader are forwarded to it.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::peers::{Health, Unreached};
use crate::api::encode::json::indent;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::api::{Api, body};
use crate::duration;
use crate::http::{Reply, Request};
use crate::node::{Cluster, Member, MemberError, PRIORITY_DEFAULT};
use crate::stats::{self, Stat};

/// Polling interval while waiting for a leadership transfer.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Transfers that a caller with `wait` gets. On a slow machine the successor may be late, or lose
/// its election. Each attempt holds up writes, so there are few.
const HAND_OVERS_MAX: u32 = 3;

/// Probes the members and returns them as a map by id, or as a list.
pub(in crate::api) fn nodes(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let cluster = api.node.cluster();
    let is_shown = |member: &&Member| member.is_voter || params.has(Flag::NonVoters);
    let shown: Vec<&Member> = cluster.members.values().filter(is_shown).collect();
    let health = api.ask_members(&shown, &cluster, params.timeout);
    let behind = behind(api, &health);
    let described = shown.into_iter().map(|member| {
        let mut node = describe(api, member, &cluster, health.get(member.id.as_str()));
        if let Some(entries) = behind.get(&member.id) {
            node["behind"] = json!(entries);
        }
        let release = health.get(member.id.as_str()).and_then(|it| it.release.as_ref());
        if let Some(release) = release.filter(|_| params.wants_node_list) {
            node["quorlite_version"] = json!(release);
        }
        (member.id.clone(), node)
    });
    let answer = if params.wants_node_list {
        let mut list = json!({ "nodes": described.map(|(_, node)| node).collect::<Vec<_>>() });
        if let Some(why) = api.node.superseded() {
            list["superseded"] = json!(why);
        }
        list
    } else {
        Value::Object(described.collect())
    };
    json_reply(&answer, params)
}

/// Returns how many entries each member has yet to apply. For an unreachable member, the leader
/// uses the match index instead, if it has one.
fn behind(api: &Api, health: &BTreeMap<&str, Health>) -> BTreeMap<String, u64> {
    let answered = health.iter().filter_map(|(id, health)| Some((*id, health.progress?)));
    let Some(commit) = answered.clone().map(|(_, (commit, _))| commit).max() else {
        return BTreeMap::new();
    };
    let mut held: BTreeMap<String, u64> = BTreeMap::new();
    if health.values().any(|health| health.progress.is_none()) {
        let known = api.node.peers().into_iter().filter_map(|peer| Some((peer.id, peer.matched?)));
        held.extend(known.filter(|(_, matched)| *matched > 0));
    }
    held.extend(answered.map(|(id, (_, applied))| (id.to_owned(), applied)));
    held.into_iter().map(|(id, index)| (id, commit.saturating_sub(index))).collect()
}

/// Returns a description of the leader.
pub(in crate::api) fn leader(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let cluster = api.node.cluster();
    let is_elsewhere = cluster.leader.as_ref() != Some(&cluster.id);
    let Some(leader) = cluster.leader().filter(|_| !(is_elsewhere && params.has(Flag::Redirect)))
    else {
        return api.not_leader(request, params);
    };
    let health = api.ask_members(&[leader], &cluster, params.timeout);
    json_reply(&describe(api, leader, &cluster, health.get(leader.id.as_str())), params)
}

/// Transfers leadership to the member named in the body, or to any member if none is named.
pub(in crate::api) fn step_down(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let body = match body::read_small(request) {
        Ok(body) => body,
        Err(refusal) => return refusal,
    };
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&body), Task::Small) {
        return answer;
    }
    let is_json = request.header("Content-Type").is_some_and(|kind| {
        let kind = kind.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("application/json")
    });
    let target = match target_of(&body) {
        Ok(id) => id,
        // `curl -d` sends JSON as a form. rqlite ignores a body of another type, so no error here.
        Err(_) if !is_json => String::new(),
        Err(why) => return reply::text(400, &why.to_string()),
    };
    let target = Some(target.as_str()).filter(|id| !id.is_empty());
    let result = if params.has(Flag::Wait) {
        hand_over(api, target, params.timeout)
    } else {
        api.node.step_down(target)
    };
    match result {
        Ok(()) => reply::empty(200),
        Err(MemberError::Refused(why) | MemberError::Unknown(why)) => {
            reply::text(500, &format!("stepdown: {why}"))
        }
        Err(error @ MemberError::NotLeader) => api.fail(error.into(), request, params),
    }
}

/// Removes the member that the body names.
pub(in crate::api) fn remove(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    let body = match body::read_small(request) {
        Ok(body) => body,
        Err(refusal) => return refusal,
    };
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&body), Task::Small) {
        return answer;
    }
    let Some(id) = only_id(&body) else { return reply::empty(400) };
    let removed =
        if params.has(Flag::Force) { api.node.force_out(&id) } else { api.node.remove(&id) };
    match removed {
        Ok(()) => api.served(reply::empty(200)),
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// Resets the timestamp for new entries to the leader's clock.
pub(in crate::api) fn clock(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(b""), Task::Small) {
        return answer;
    }
    match api.node.set_clock_back() {
        Ok(()) => api.served(reply::empty(200)),
        Err(error) => api.fail(error.into(), request, params),
    }
}

/// Takes a checkpoint and compacts the log.
pub(in crate::api) fn snapshot(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    match api.node.checkpoint(params.trailing_logs) {
        Ok(true) => {
            stats::add(Stat::NumUserSnapshots, 1);
            reply::empty(200)
        }
        Ok(false) => reply::empty(204),
        Err(why) => {
            stats::add(Stat::NumUserSnapshotsFailed, 1);
            reply::text(500, &why)
        }
    }
}

/// Always reports nothing reaped, because the database file is the only snapshot.
pub(in crate::api) fn reap(_: &Api, _: &mut Request<'_>, _: &Params) -> Reply {
    reply::bytes(b"{\"snapshots_reaped\":0,\"wals_checkpointed\":0}\n".to_vec())
}

/// Transfers leadership, and waits up to `timeout` for another node to lead. Tries again if this
/// node keeps the leadership or is elected again.
fn hand_over(api: &Api, target: Option<&str>, timeout: Duration) -> Result<(), MemberError> {
    let began = Instant::now();
    let is_successor_up = || {
        let mut peers = api.node.peers().into_iter();
        peers.any(|peer| {
            peer.link.is_reachable == Some(true) && target.is_none_or(|id| id == peer.id)
        })
    };
    let mut attempts = 0;
    loop {
        attempts += 1;
        let term = api.node.term();
        let failure = match api.node.step_down(target) {
            Ok(()) => {
                if is_handed_over(api, term, timeout.saturating_sub(began.elapsed())) {
                    return Ok(());
                }
                MemberError::Refused("no other node leads yet".to_owned())
            }
            Err(late) if late.is_late_hand_over() && is_successor_up() => late,
            Err(error) => return Err(error),
        };
        if attempts == HAND_OVERS_MAX || began.elapsed() >= timeout {
            return Err(failure);
        }
    }
}

/// Waits up to `timeout` for the leader that follows `term`. Returns whether it is another node.
fn is_handed_over(api: &Api, term: u64, timeout: Duration) -> bool {
    let began = Instant::now();
    loop {
        let is_later = api.node.term() > term;
        let cluster = api.node.cluster();
        if is_later && let Some(leader) = cluster.leader {
            return leader != cluster.id;
        }
        if began.elapsed() >= timeout {
            return false;
        }
        sleep(POLL_EVERY);
    }
}

/// Builds the JSON description of a member.
fn describe(api: &Api, member: &Member, cluster: &Cluster, health: Option<&Health>) -> Value {
    let leads = cluster.leader.as_ref() == Some(&member.id);
    let unasked = Err(Unreached::NotAsked);
    let version = health.map_or(&unasked, |health| &health.version);
    let time = health.map_or(Duration::ZERO, |health| health.time);
    let mut fields = Map::new();
    if !member.http_address.is_empty() {
        fields.insert(
            "api_addr".to_owned(),
            json!(format!("{}://{}", api.scheme_of(member, cluster), member.http_address)),
        );
    }
    fields.insert("id".to_owned(), json!(member.id));
    fields.insert("addr".to_owned(), json!(member.raft_address));
    fields.insert("version".to_owned(), json!(version.as_deref().unwrap_or_default()));
    fields.insert("voter".to_owned(), json!(member.is_voter));
    fields.insert("reachable".to_owned(), json!(version.is_ok()));
    fields.insert("leader".to_owned(), json!(leads));
    fields.insert("time".to_owned(), json!(time.as_secs_f64()));
    fields.insert("time_s".to_owned(), json!(duration::print(time)));
    let priority = health.and_then(|health| health.priority);
    if let Some(priority) = priority.filter(|priority| *priority != u64::from(PRIORITY_DEFAULT)) {
        fields.insert("priority".to_owned(), json!(priority));
    }
    if let Some(pages) = health.map(|health| health.pages_healed).filter(|pages| *pages > 0) {
        fields.insert("pages_healed".to_owned(), json!(pages));
    }
    if let Err(why) = version {
        fields.insert("error".to_owned(), json!(why.to_string()));
    }
    Value::Object(fields)
}

/// Why a body names no node.
#[derive(Debug, thiserror::Error)]
pub(in crate::api) enum BadTarget {
    #[error("invalid JSON: invalid character '{0}' looking for beginning of value")]
    NotJson(char),
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    #[error("invalid JSON: id is not a string")]
    NotText,
}

/// The `id` of `{"id":"..."}`, empty when there is none.
pub(in crate::api) fn target_of(body: &[u8]) -> Result<String, BadTarget> {
    let fields: Map<String, Value> = serde_json::from_slice(body)
        .map_err(|error| not_json(body).map_or(BadTarget::Json(error), BadTarget::NotJson))?;
    match fields.get("id") {
        None | Some(Value::Null) => Ok(String::new()),
        Some(Value::String(id)) => Ok(id.clone()),
        Some(_) => Err(BadTarget::NotText),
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
    fields.get("id")?.as_str().filter(|id| !id.is_empty()).map(str::to_owned)
}

/// Builds a 200 response with JSON, indented if `pretty` is set.
pub(in crate::api) fn json_reply(value: &Value, params: &Params) -> Reply {
    let compact = value.to_string().into_bytes();
    reply::bytes(if params.has(Flag::Pretty) { indent(&compact) } else { compact })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_takes_one_id_and_nothing_else() {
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
    fn a_target_may_be_left_out_but_not_misspelt() {
        assert_eq!(target_of(br#"{"id":"n1"}"#).unwrap(), "n1");
        assert_eq!(target_of(b"{}").unwrap(), "");
        let go = "invalid JSON: invalid character 'j' looking for beginning of value";
        assert_eq!(target_of(b"junk").unwrap_err().to_string(), go);
        assert!(target_of(b"{\"id\"").unwrap_err().to_string().starts_with("invalid JSON: "));
        assert!(target_of(br#"{"id":1}"#).is_err());
    }
}
