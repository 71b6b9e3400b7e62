//! `/readyz`: reports readiness as text for people and as a status code for probes.
//!
//! The checks are read-only. They run in dependency order and stop at the first failure, which
//! `doctor` also reports as `not-ready`. Query parameters add further checks:
//!
//! * `leader`: a majority confirms that this node is the leader.
//! * `backup_max_age`: the last scheduled backup is recent enough, and no voter would take fewer
//!   backups than another if it became leader. Only the leader takes backups, so a follower asks
//!   the leader for the age of the last backup. The follower caches the response for a few seconds,
//!   because probes are frequent.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::differences::compare::fewer_backups;
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::forward::NodeCallError;
use crate::api::params::{Params, QueryFlag};
use crate::common::findings::Probe;
use crate::common::http::Reply;
use crate::common::{duration, os};
use crate::recovery::backup::{self, BackupsReport};

/// How long the node reports not ready after a disk read error. This exceeds typical probe
/// intervals and gives other nodes time to take over.
const READ_FAULT_SHOWN: Duration = Duration::from_secs(60);

/// How long a follower may go without saving any of the committed entries that it is missing. A
/// sync or a retried append takes far less time.
const STALL_MAX: Duration = Duration::from_secs(5);

/// How long the checks for `/overview` wait for another node.
const OVERVIEW_WAIT_MAX: Duration = Duration::from_secs(1);

/// The last line of the leader's report for `/readyz?leader`. rqlite ignores the parameter and
/// omits this line.
pub(crate) const LEADER_LINE: &str = "[+]this node is the leader";

const NOT_LEADER_LINE: &str = "[+]this node is not the leader";

/// How long the leader's response is cached.
const CACHE_AGE_MAX: Duration = Duration::from_secs(5);

/// Returns the report with status 200 if the node is ready, else 503.
pub(in crate::api) fn readyz(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let mut report = vec!["[+]node ok".to_owned()];
    let failed = if call.has(QueryFlag::NoLeader) {
        None
    } else {
        check(call.api, call.params, &mut report)
    };
    let mut is_ready = failed.is_none();
    report.extend(failed);
    if is_ready && call.has(QueryFlag::Leader) {
        // A leader that was paused or partitioned may not know yet that it has been replaced.
        is_ready = call.node.raft().is_leader()
            && call.node.leadership().confirm_lead(call.params.timeout()).is_ok();
        report.push(if is_ready { LEADER_LINE } else { NOT_LEADER_LINE }.to_owned());
    }
    let status = if is_ready { 200 } else { 503 };
    Ok(Reply { status, ..reply::bytes(report.join("\n").into_bytes()) })
}

/// Returns the message of the first failed check, or `None` if the node is ready.
pub(super) fn not_ready_reason(api: &Api) -> Option<String> {
    let (mut params, mut report) = (Params::default(), Vec::new());
    params.given_timeout = Some(OVERVIEW_WAIT_MAX);
    check(api, &params, &mut report).map(|line| line.trim_start_matches("[+]").to_owned())
}

/// Reports the progress of an incoming database transfer, if any.
fn incoming(api: &Api) -> Option<String> {
    api.node.raft().incoming_copy().map(|copy| format!("[+]store not ready: {copy}"))
}

fn restoring(api: &Api) -> Option<String> {
    let line = "[+]store not ready: the first database is being restored";
    api.node.health().is_restoring().then(|| line.to_owned())
}

/// Reports a follower that has not saved any of its missing committed entries for `STALL_MAX`.
fn stalled(api: &Api) -> Option<String> {
    let (entries, time) = api.node.raft().stall().filter(|(_, time)| *time > STALL_MAX)?;
    Some(incoming(api).unwrap_or_else(|| {
        format!(
            "[+]store not ready: committed entries are missing here ({entries}), and none has \
             been saved for {} s; check the disk and the link to the leader",
            time.as_secs()
        )
    }))
}

/// Reports the voters that do not respond, if any.
fn missing_voters(api: &Api, timeout: Duration) -> Option<String> {
    let cluster = api.node.raft().cluster();
    let voters: Vec<_> = cluster.members.values().filter(|member| member.is_voter).collect();
    // Use half of the timeout, so that the report reaches the caller before the caller gives up.
    let mut missing = api.peers.ask_members(&voters, &cluster, timeout / 2);
    let distrusting = missing.values().filter(|health| health.distrusts_log).count();
    missing.retain(|_, health| health.version.is_err());
    let missing: Vec<&str> = missing.into_keys().collect();
    (!missing.is_empty()).then(|| match api.node.network().fault() {
        Some(fault) => format!("[+]voters that do not answer: {}; {fault}", missing.join(", ")),
        None => describe_missing(&missing, distrusting, voters.len()),
    })
}

/// Lists the unreachable voters, with advice. `distrusting` is the number of reachable voters that
/// may have lost log entries, and so cannot be counted on to vote.
fn describe_missing(missing: &[&str], distrusting: usize, voters: usize) -> String {
    let needed = voters / 2 + 1;
    let advice = if voters - missing.len() >= needed + distrusting {
        "the others are enough to elect a leader".to_owned()
    } else if voters - missing.len() >= needed {
        "they may have the only copy of entries that another voter has lost, so start or reconnect \
         them; if they are gone for good, run \"quorlite takeover\""
            .to_owned()
    } else {
        format!(
            "a leader needs {needed} of {voters}, so start or reconnect them; if they are gone for \
             good, run \"quorlite takeover\", or list the remaining nodes in raft/peers.json \
             (see \"quorlite help cluster\")"
        )
    };
    format!("[+]voters that do not answer: {}; {advice}", missing.join(", "))
}

/// Runs the checks and appends their lines to `report`. Stops at the first failure and returns its
/// final line, or returns `None` if all checks pass.
fn check(api: &Api, params: &Params, report: &mut Vec<String>) -> Option<String> {
    // This check comes first, because the other checks read the disk and would hang too.
    if let Some(hang) = api.node.disk().hang() {
        return Some(format!("[+]store not ready: {hang}; check the disk and the system log"));
    }
    let stopped = api.node.health().stop_reason().or_else(|| api.node.health().rollback());
    if let Some(reason) = stopped.or_else(|| api.node.monitor().stalemate()) {
        return Some(format!("[+]store not ready: {reason}"));
    }
    match api.peers.reach_leader(params.timeout()) {
        None => {
            report.push("[+]leader does not exist".to_owned());
            // A new node does not know the members until it has received the database.
            return incoming(api)
                .or_else(|| missing_voters(api, params.timeout()))
                .or_else(|| report.pop());
        }
        Some(Err(error)) => return Some(format!("[+]leader not contactable: {error}")),
        Some(Ok(())) => report.push("[+]leader ok".to_owned()),
    }
    if let Some(reason) = api.node.health().fault().or_else(|| api.node.health().damage()) {
        return Some(format!("[+]store not ready: {reason}"));
    }
    if !api.node.raft().is_caught_up() {
        let reason = incoming(api).or_else(|| restoring(api));
        return Some(reason.unwrap_or_else(|| "[+]store not ready".to_owned()));
    }
    let cluster = api.node.raft().cluster();
    if cluster.members.get(&cluster.id).is_some_and(|member| member.is_joining) {
        return Some("[+]store not ready: this node does not vote yet".to_owned());
    }
    let disk = api.node.disk().status();
    if disk.is_short {
        let (free, min) = (disk.free_bytes, disk.needed());
        return Some(format!("[+]store not ready: no room: {free} bytes free, {min} needed"));
    }
    if let Some(line) = stalled(api).or_else(|| restoring(api)) {
        return Some(line);
    }
    report.push("[+]store ok".to_owned());
    if params.has(QueryFlag::Sync) {
        if let Err(error) = api.node.raft().wait_applied(params.timeout()) {
            return Some(format!("[+]sync {error}"));
        }
        report.push("[+]sync ok".to_owned());
    }
    let recent =
        api.node.health().read_faults().last.filter(|(at, _)| at.elapsed() < READ_FAULT_SHOWN);
    if let Some((at, error)) = recent {
        let seconds = at.elapsed().as_secs();
        return Some(format!("[+]db not ok: (a read failed {seconds} s ago: {error}, [])"));
    }
    if let Err(error) = api.node.database().probe() {
        return Some(format!("[+]db not ok: ({error}, [])"));
    }
    report.push("[+]db ok".to_owned());
    let age_max = match params.backup_max_age {
        Some(age_max) => age_max,
        None if params.backup_target.is_some() => Duration::MAX,
        None => return None,
    };
    if let Err(error) = check_age(api, age_max, params.backup_target.as_deref()) {
        return Some(format!("[+]backup not ok: {error}"));
    }
    let fewer = fewer_backups(&api.differences.recent(), params.backup_target.as_deref());
    if let Some(first) = fewer.iter().find(|finding| finding.kind.fails(Probe::BackupAge)) {
        return Some(format!("[+]backup not ok: {}; {}", first.text, first.fix));
    }
    report.push("[+]backup ok".to_owned());
    None
}

/// The age of the last verified backup, or the reason why it is unknown. If there are several
/// targets, the second field is the label of the target that the result refers to.
type BackupAge = (Result<Duration, NoRecentBackup>, Option<String>);

/// The reason why the check `backup_max_age` fails.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::api) enum NoRecentBackup {
    #[error(
        "the last verified backup is {} old, {} is allowed",
        duration::print(Duration::from_secs(.age.as_secs())),
        duration::print(*.age_max)
    )]
    TooOld { age: Duration, age_max: Duration },
    /// A message from the leader's backups.
    #[error("{0}")]
    Alarm(String),
    #[error("the leader takes no automatic backups (-auto-backup)")]
    NotConfigured,
    #[error("there is no verified backup of known age")]
    NoneVerified,
    #[error("the leader has no target with the label {0}")]
    NoTarget(String),
    #[error("target {0}: {1}")]
    At(String, Box<Self>),
    #[error("there is no leader to ask")]
    NoLeader,
    #[error("cannot get the backup age from the leader: {0}")]
    Unanswered(NodeCallError),
}

/// The arrival time of the leader's last response, the target label that was requested, and the
/// response itself.
#[derive(Default)]
pub(super) struct BackupAgeCache(Mutex<Option<(Instant, Option<String>, BackupAge)>>);

/// Checks that the last verified backup is at most `age_max` old, at the target with `label` or,
/// without a label, at every target.
fn check_age(api: &Api, age_max: Duration, label: Option<&str>) -> Result<(), NoRecentBackup> {
    let (age, stalest) = backup_age(api, label);
    let error = match age {
        Ok(age) if age <= age_max => return Ok(()),
        Ok(age) => NoRecentBackup::TooOld { age, age_max },
        Err(error) => error,
    };
    Err(match stalest {
        Some(label) => NoRecentBackup::At(label, Box::new(error)),
        None => error,
    })
}

fn backup_age(api: &Api, label: Option<&str>) -> BackupAge {
    let request = json!({ "look": true, "label": label });
    if api.node.raft().is_leader() {
        return age_from_report(backup::report(api.settings.backups.as_ref(), &request), label);
    }
    let mut last = os::lock(&api.measurements.backup_age.0);
    if let Some((since, cached_label, (age, stalest))) = &*last
        && since.elapsed() < CACHE_AGE_MAX
        && cached_label.as_deref() == label
    {
        return (age.clone().map(|age| age + since.elapsed()), stalest.clone());
    }
    let age = ask_leader(api, &request)
        .map_or_else(|error| (Err(error), None), |report| age_from_report(report, label));
    *last = Some((Instant::now(), label.map(str::to_owned), age.clone()));
    age
}

fn ask_leader(api: &Api, request: &Value) -> Result<BackupsReport, NoRecentBackup> {
    let cluster = api.node.raft().cluster();
    let leader = cluster.leader().ok_or(NoRecentBackup::NoLeader)?;
    api.peers.ask_for_backups(&leader.raft_address, request).map_err(NoRecentBackup::Unanswered)
}

/// Extracts the backup age from the leader's report.
fn age_from_report(report: BackupsReport, label: Option<&str>) -> BackupAge {
    let refusal = match (report.alarm, label) {
        (Some(alarm), _) => NoRecentBackup::Alarm(alarm),
        _ if !report.is_configured => NoRecentBackup::NotConfigured,
        (_, Some(label)) if !report.has_target => NoRecentBackup::NoTarget(label.to_owned()),
        _ => {
            let age = report.verified_age_ms.map(Duration::from_millis);
            return (age.ok_or(NoRecentBackup::NoneVerified), report.stalest);
        }
    };
    (Err(refusal), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_advised_only_without_a_majority() {
        let lost = describe_missing(&["b", "c"], 0, 4);
        assert!(lost.contains("b, c; a leader needs 3 of 4") && lost.contains("peers.json"));
        assert!(!describe_missing(&["b", "c"], 0, 5).contains("peers.json"));
    }
}
