//! `/readyz`: reports readiness as text for people and as a status code for probes.
//!
//! The checks are read-only. They run in dependency order and stop at the first failure.

use std::time::Duration;

use crate::api::Api;
use crate::api::encode::reply;
use crate::api::params::{Flag, Params};
use crate::http::{Content, Reply, Request};

/// How long the node reports not ready after a disk read error. This exceeds typical probe
/// intervals and gives other nodes time to take over.
const READ_FAULT_SHOWN: Duration = Duration::from_secs(60);

/// How long a follower may take none of the committed entries that it lacks. A sync or a repeated
/// append takes far less.
const STALL_MAX: Duration = Duration::from_secs(5);

/// How long the checks for `/overview` wait for another node.
const OVERVIEW_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns the report with status 200 if the node is ready, else 503.
pub(in crate::api) fn readyz(api: &Api, _: &mut Request<'_>, params: &Params) -> Reply {
    let mut report = vec!["[+]node ok".to_owned()];
    let is_ready = params.has(Flag::NoLeader)
        || (!is_superseded(api, &mut report) && check(api, params, &mut report));
    let mut reply = reply::empty(if is_ready { 200 } else { 503 });
    reply.content = Content::Bytes(report.join("\n").into_bytes());
    reply
}

/// Returns the check that fails, if one does.
pub(super) fn why_not_ready(api: &Api) -> Option<String> {
    let (mut params, mut report) = (Params::default(), Vec::new());
    params.timeout = OVERVIEW_WAIT_MAX;
    let is_ready = !is_superseded(api, &mut report) && check(api, &params, &mut report);
    report.pop().filter(|_| !is_ready).map(|line| line.trim_start_matches("[+]").to_owned())
}

/// Appends a line if another node has taken over.
fn is_superseded(api: &Api, report: &mut Vec<String>) -> bool {
    let Some(why) = api.node.superseded() else { return false };
    report.push(format!("[+]store not ready: {why}"));
    true
}

/// Reports the progress of an incoming database transfer, if any.
fn incoming(api: &Api) -> Option<String> {
    api.node.incoming_copy().map(|copy| format!("[+]store not ready: {copy}"))
}

/// Reports a log that has long gained none of the committed entries that it lacks.
fn stalled(api: &Api) -> Option<String> {
    let (entries, time) = api.node.stall().filter(|(_, time)| *time > STALL_MAX)?;
    Some(incoming(api).unwrap_or_else(|| {
        format!(
            "[+]store not ready: committed entries are missing here ({entries}), and none has \
             been saved for {} s; check the disk and the link to the leader",
            time.as_secs()
        )
    }))
}

/// Names the voters that do not answer, if any.
fn missing_voters(api: &Api, timeout: Duration) -> Option<String> {
    let cluster = api.node.cluster();
    let voters: Vec<_> = cluster.members.values().filter(|member| member.is_voter).collect();
    // The report must reach the caller before the timeout does.
    let mut missing = api.ask_members(&voters, &cluster, timeout / 2);
    missing.retain(|_, health| health.version.is_err());
    let missing: Vec<&str> = missing.into_keys().collect();
    (!missing.is_empty()).then(|| describe_missing(&missing, voters.len()))
}

fn describe_missing(missing: &[&str], voters: usize) -> String {
    let needed = voters / 2 + 1;
    let advice = if voters - missing.len() >= needed {
        "the others are enough to elect a leader".to_owned()
    } else {
        format!(
            "a leader needs {needed} of {voters}, so start or reconnect them; if they are gone for \
             good, run \"quorlite takeover\", or list the remaining nodes in raft/peers.json \
             (see \"quorlite help cluster\")"
        )
    };
    format!("[+]voters that do not answer: {}; {advice}", missing.join(", "))
}

/// Appends one line per check. Returns false at the first failure.
fn check(api: &Api, params: &Params, report: &mut Vec<String>) -> bool {
    match api.reach_leader(params.timeout) {
        None => {
            report.push("[+]leader does not exist".to_owned());
            // A new node does not know the members before it has the database.
            report.extend(incoming(api).or_else(|| missing_voters(api, params.timeout)));
            return false;
        }
        Some(Err(why)) => {
            report.push(format!("[+]leader not contactable: {why}"));
            return false;
        }
        Some(Ok(())) => {}
    }
    report.push("[+]leader ok".to_owned());
    if let Some(why) = api.node.fault().or_else(|| api.node.damage()) {
        report.push(format!("[+]store not ready: {why}"));
        return false;
    }
    if !api.node.is_caught_up() {
        report.push(incoming(api).unwrap_or_else(|| "[+]store not ready".to_owned()));
        return false;
    }
    let cluster = api.node.cluster();
    if cluster.members.get(&cluster.id).is_some_and(|own| own.is_joining) {
        report.push("[+]store not ready: this node does not vote yet".to_owned());
        return false;
    }
    let disk = api.node.disk();
    if disk.is_short {
        let (free, min) = (disk.free_bytes, disk.needed());
        report.push(format!("[+]store not ready: no room: {free} bytes free, {min} needed"));
        return false;
    }
    if let Some(line) = stalled(api) {
        report.push(line);
        return false;
    }
    if api.node.is_restoring() {
        report.push("[+]store not ready: the first database is being restored".to_owned());
        return false;
    }
    report.push("[+]store ok".to_owned());
    if params.has(Flag::Sync) {
        if let Err(why) = api.node.wait_applied(params.timeout) {
            report.push(format!("[+]sync {why}"));
            return false;
        }
        report.push("[+]sync ok".to_owned());
    }
    let recent = api.node.read_faults().last.filter(|(at, _)| at.elapsed() < READ_FAULT_SHOWN);
    if let Some((at, why)) = recent {
        let seconds = at.elapsed().as_secs();
        report.push(format!("[+]db not ok: (a read failed {seconds} s ago: {why}, [])"));
        return false;
    }
    if let Err(why) = api.node.probe_database() {
        report.push(format!("[+]db not ok: ({why}, [])"));
        return false;
    }
    report.push("[+]db ok".to_owned());
    if let Some(age_max) =
        params.backup_max_age.or(params.backup_target.as_ref().map(|_| Duration::MAX))
    {
        if let Err(why) = api.check_backup_age(age_max, params.backup_target.as_deref()) {
            report.push(format!("[+]backup not ok: {why}"));
            return false;
        }
        report.push("[+]backup ok".to_owned());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_advised_only_without_a_majority() {
        let lost = describe_missing(&["b", "c"], 4);
        assert!(lost.contains("b, c; a leader needs 3 of 4") && lost.contains("peers.json"));
        assert!(!describe_missing(&["b", "c"], 5).contains("peers.json"));
    }
}
