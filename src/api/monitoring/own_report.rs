//! Builds this node's report on its own health: readiness, disk, clock, configuration errors and
//! findings (diagnosed problems and notes).
//!
//! A member that serves `/overview`, `/doctor` or `/metrics` collects this report from all members,
//! with the node-to-node call `/node/overview`.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::doctor::reports::{DiskReport, MemberReport, UndoLogReport};
use super::health;
use crate::api::Api;
use crate::api::encode::dates::format_time;
use crate::api::running::local::blocked_writes;
use crate::api::settings::members::check_secret_transit;
use crate::common::auth::{Credentials, Needed, Permission, Verdict};
use crate::common::findings::{Finding, FindingKind};
use crate::common::os;
use crate::common::os::network::is_loopback;
use crate::common::settings::Setting;
use crate::common::util::advice::advice;
use crate::integrations::cdc;
use crate::recovery::backup::{BackupHandle, TargetSpec};

/// The request body of `/node/overview`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReportRequest {
    /// Whether the report is for `/metrics`. Scrapes are frequent, so they get the result of each
    /// backup target's last check instead of starting a new one.
    pub(super) is_scrape: bool,
}

/// Handles `/node/overview`.
pub(in crate::api) fn answer_overview(api: &Api, request: &Value) -> Value {
    own_report(api, ReportRequest::deserialize(request).unwrap_or_default())
}

/// Builds this node's part of the overview. Unless it is for a scrape, this also starts a check of
/// the backup targets.
pub(super) fn own_report(api: &Api, request: ReportRequest) -> Value {
    if request.is_scrape {
        return report(api);
    }
    if let Some(backups) = api.backups() {
        backups.check_newest();
    }
    let mut report = report(api);
    report["activity"] = json!(api.measurements.activity.steps());
    report
}

fn report(api: &Api) -> Value {
    let not_ready = health::not_ready_reason(api);
    let (leads, backups) = (api.node.raft().is_leader(), api.backups());
    let (commit, _) = api.node.raft().progress();
    let lacking = api.node.raft().peers().into_iter().filter_map(|peer| {
        Some((peer.id, commit.saturating_sub(peer.matched.filter(|index| *index > 0)?)))
    });
    let (undo_log, oldest) =
        (api.node.time_travel().undo_log(), api.node.time_travel().oldest_undo_point());
    let report = MemberReport {
        id: Some(api.node.raft().cluster().id),
        leads,
        time: Some(format_time(os::wall_clock())),
        started: format_time(api.process.start_time()),
        not_ready,
        is_removed: api.node.raft().is_removed(),
        locks_hidden: leads && api.node.locks().are_hidden(),
        has_backups: backups.is_some(),
        lacking: lacking.collect(),
        disk: DiskReport {
            bytes: os::disk_bytes(api.node.folder()),
            free_bytes: os::free_bytes(api.node.folder()).ok(),
            free_bytes_min: api.node.disk().status().free_bytes_min,
            database_bytes: api.node.database().bytes(),
            read_faults: api.node.health().read_faults().count,
        },
        past: Some(UndoLogReport {
            enabled: undo_log.limits().is_on(),
            bytes: undo_log.bytes(),
            oldest_entry: oldest.map(|point| point.entry),
            oldest_unix_ms: oldest.map(|point| point.time),
            advice: undo_log.shortening_advice(),
        }),
        is_damaged: api.node.health().damage().is_some(),
        clock_warning: api.node.database().sql_time().1,
        has_users: api.users().is_some(),
        open_address: is_open(api).then(|| api.settings.http_bind_address.clone()),
        file_errors: file_errors(api),
        is_join_user_refused: api.settings_queries.is_join_user_refused(),
        findings: local_findings(api),
        ..MemberReport::default()
    };
    let mut report = json!(report);
    // Only the leader reports on the backup targets, because a follower's information dates from
    // when it last led.
    report["backups"] = json!(if leads { backups.map(BackupHandle::overview) } else { None });
    report["cdc"] = api.process.section("cdc");
    report
}

/// Returns the findings that only this node can detect, because they concern its host or its
/// configuration.
fn local_findings(api: &Api) -> Vec<Finding> {
    let mut all = api.node.directory().findings();
    all.extend(api.node.monitor().removed_node_finding());
    all.extend(api.node.monitor().second_cluster_finding());
    all.extend(api.process.findings());
    all.extend(api.settings.backups.iter().flat_map(BackupHandle::local_findings));
    all.extend(api.all_users.file_findings());
    all.extend(cleartext_finding(api));
    all.extend(blocked_writes(api.node.work()));
    for (name, _) in api.node.cluster_state().setting_values().overridden() {
        let text = format!("the cluster's setting overrides its flag -{name}");
        let fix = format!("remove the flag, or: {}", advice!("quorlite settings unset {}", name));
        all.push(Finding::new(FindingKind::FlagOverridden, &text, &fix));
    }
    all
}

/// Returns a finding if secrets are sent to other members unencrypted.
fn cleartext_finding(api: &Api) -> Option<Finding> {
    check_secret_transit(api.node.network(), api.node.raft()).err()?;
    let targets = TargetSpec::all_in(&api.node.cluster_state().get());
    let has_secrets = api.users().is_some()
        || api.settings.tls.is_some()
        || targets.iter().any(TargetSpec::has_secret)
        || api
            .node
            .cluster_state()
            .setting_values()
            .cluster_value(Setting::CDC)
            .is_some_and(cdc::has_secret);
    let text = "passwords and keys are sent to the other members unencrypted";
    // The text of release 0.6.0, which keeps the id stable.
    let essence = "passwords and keys go to the other members in the clear";
    let fix = "restart all nodes with -node-cert, -node-key and -node-ca-cert: quorlite help users";
    has_secrets.then(|| Finding::new(FindingKind::Cleartext, text, fix).identified_by(essence))
}

/// Whether other machines can change the data without a password or a certificate.
fn is_open(api: &Api) -> bool {
    let writes = Needed::OneOf(&[Permission::Execute, Permission::Load]);
    let users = api.users();
    let verdict =
        users.map(|users| users.check(&Credentials::None, Ipv4Addr::UNSPECIFIED.into(), writes));
    matches!(verdict, None | Some(Verdict::Allowed))
        && !api.settings.tls.as_ref().is_some_and(|tls| tls.verifies_clients)
        && !is_loopback(&api.settings.http_bind_address)
}

/// Describes the configuration files and backup targets that are not in effect on this node.
fn file_errors(api: &Api) -> Vec<String> {
    let (pending, backups) = (api.process.section("restart_needed"), api.settings.backups.as_ref());
    let backup_status = backups.map_or_default(BackupHandle::status);
    let texts = pending.as_object().into_iter().flat_map(Map::values);
    let texts = texts.chain([&backup_status["file_error"]]).filter_map(Value::as_str);
    let refused = api.settings.users.as_ref().and_then(|users| users.state().refused);
    let users_error = refused.map(|(_, error)| format!("its users file was rejected: {error}"));
    let unusable = backups.and_then(|backups| backups.not_run(None)).map(|finding| finding.text);
    let outdated = api.founder.warning();
    texts.map(str::to_owned).chain(users_error).chain(unusable).chain(outdated).collect()
}
