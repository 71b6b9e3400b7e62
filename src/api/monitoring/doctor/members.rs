//! The health check of `doctor` for one member: whether it is reachable and keeps up with the
//! leader, and the state of its disk, clock, HTTP port and configuration files.
//!
//! The check produces findings (problems or notes, each with a suggested fix). `identified_by` sets
//! the value that must stay unchanged for an operator's acceptance of a finding to remain valid.

use super::reports::{MemberReport, ProbedMember};
use super::{ClusterFacts, format_span};
use crate::api::cluster::peers::OTHER_CLUSTER;
use crate::api::monitoring::status::format_size;
use crate::common::findings::check::HealthCheck;
use crate::common::findings::{Finding, FindingKind, Tone};
use crate::common::os::SET_SINCE;
use crate::common::util::advice::advice;
use crate::common::util::words::counted;
use crate::node::SKEW_MAX;

/// The number of entries by which a member may lag. Members are probed at slightly different times,
/// so in a busy cluster they always appear to lag a little.
const BEHIND_MAX: u64 = 10_000;

/// A disk counts as filling up if less than one part in this many is free, which leaves time to
/// act.
const FREE_SHARE_MIN: u64 = 10;

/// On a large disk, this many free bytes leave enough time, even if they are a smaller share.
const FREE_BYTES_ENOUGH: u64 = 512 << 20;

pub(super) fn evaluate(facts: &ClusterFacts<'_>, node: &ProbedMember) -> HealthCheck {
    let (id, report) = (&node.id, &node.report);
    let mut check =
        HealthCheck::new(&format!("Node {id}"), Tone::Good, "ready", &describe_undo_log(report));
    let kind = if node.voter { FindingKind::Unreachable } else { FindingKind::ReplicaAway };
    if report.is_removed {
        let text = "it runs from a data directory that the cluster has removed or replaced";
        let fix = "on that machine, stop the node, run quorlited forget DIR, and start it again; \
                   if there is no leader, first run on a member: quorlite takeover";
        check.add(kind, text, fix);
        return check;
    } else if !node.reachable {
        let remove = advice!("quorlite remove {}", id);
        let first = if node.error.contains("its certificate cannot be trusted") {
            "it has different keys; if it has missed a rekey, run on that machine: quorlited join \
             TOKEN DIR"
        } else if node.error.contains(OTHER_CLUSTER) {
            "it may have lost its disk and accepted writes since; run on that machine: quorlite \
             doctor"
        } else {
            "start it"
        };
        let fix = format!("{first}; only if it is permanently lost: {remove}");
        let text = format!("it is unreachable: {}", node.error);
        check.push(Finding::new(kind, &text, &fix).identified_by(""));
        return check;
    }
    if let Some(text) = &node.lost_writes {
        let fix =
            "recover the rows that you need, then move that file away: quorlite diff FILE live";
        check.add(FindingKind::RescuedWrites, text, fix);
    }
    if report.id.is_none() {
        let text = report.unknown.as_deref().unwrap_or("it has just joined");
        let fix = "on that machine: quorlite doctor";
        check.add(FindingKind::Unknown, &format!("it does not report its health: {text}"), fix);
    }
    let wait = "on that machine: quorlite ready --sync --wait 1m";
    if let Some(text) = &report.not_ready {
        let fix = match facts.nodes.len() {
            _ if !report.is_damaged => &format!("fix the cause; then, {wait}"),
            1 => "quorlite repair --from BACKUP",
            _ => "on that machine: quorlite repair",
        };
        check.add(FindingKind::NotReady, text, fix);
    }
    if node.behind > BEHIND_MAX {
        let fix = format!("check its disk and its network connection; then, {wait}");
        check.add(FindingKind::Behind, "it is far behind the leader", &fix);
    }
    check_disk(&mut check, node);
    if let Some(finding) = clock_fault(facts, report) {
        check.push(finding);
    }
    if let Some(address) = &report.open_address {
        let text = format!("whoever reaches {address} can change the data without a password");
        let fix = if report.has_users {
            "delete the user * from its -auth file, or if it has none: quorlite users remove '*'"
        } else {
            "on that machine: quorlite users add admin --perms all"
        };
        check.add(FindingKind::OpenHttp, &text, fix);
    }
    check_files(&mut check, report);
    // `OutOfReach` is irrelevant on a read replica, which takes no backups.
    let applies = |finding: &&Finding| node.voter || finding.kind != FindingKind::OutOfReach;
    for finding in report.findings.iter().filter(applies) {
        check.push(finding.clone());
    }
    check
}

/// Describes how far back a member's undo log reaches.
fn describe_undo_log(report: &MemberReport) -> String {
    let Some(undo_log) = &report.past else { return String::new() };
    match (undo_log.oldest_entry, undo_log.oldest_unix_ms.zip(report.clock())) {
        (Some(entry), Some((then, now))) => {
            let age = format_span(now.saturating_sub(then));
            format!("Its undo log reaches back {age}, to before entry {}.", entry.saturating_add(1))
        }
        _ if undo_log.enabled => "Its undo log begins with the next write.".to_owned(),
        _ => "Its undo log is disabled.".to_owned(),
    }
}

fn check_files(check: &mut HealthCheck, report: &MemberReport) {
    // A backup target that is not running appears in both `file_errors` and `findings`. Report it
    // once.
    for text in report
        .file_errors
        .iter()
        .filter(|text| report.findings.iter().all(|finding| finding.text != **text))
    {
        let fix =
            "fix this on that machine; the node's log has the details: journalctl -u quorlite";
        check.add(FindingKind::NotInEffect, text, fix);
    }
    if report.is_join_user_refused {
        let text = "a command has removed or changed the user that its -join-as specifies, so no \
                    node can join as that user";
        // The text of release 0.6.0, which keeps the id stable.
        let essence = "a command has removed or changed its user of -join-as, so no box can join \
                       as that user";
        let fix = "give that user the permission join and the password that the node has; for a \
                   removed one: quorlite users add NAME join --new-password-file - --force";
        check.push(Finding::new(FindingKind::CannotJoin, text, fix).identified_by(essence));
    }
}

fn check_disk(check: &mut HealthCheck, node: &ProbedMember) {
    let disk = &node.report.disk;
    // A backup, a repair and a large change each need free space for another copy of the database.
    let for_work =
        disk.free_bytes_min.saturating_mul(2).saturating_add(disk.database_bytes.unwrap_or(0));
    let wanted = for_work.max((disk.bytes / FREE_SHARE_MIN).min(FREE_BYTES_ENOUGH));
    if let Some(free) = disk.free_bytes.filter(|free| *free < wanted) {
        // `magnitude` changes whenever the free space crosses a power of two, which ends an
        // acceptance.
        let (magnitude, free, wanted) =
            (free.leading_zeros(), format_size(free), format_size(wanted));
        let text =
            format!("its disk is filling up: {free} are free, and at least {wanted} should be");
        let undo_advice = node.report.past.as_ref().and_then(|undo_log| undo_log.advice.as_ref());
        let undo_advice = undo_advice.map_or_else(String::new, |advice| format!(". {advice}"));
        let fix = format!(
            "remove other files from that disk, or enlarge it{undo_advice}; to free space for new \
             rows: quorlite execute --use-reserve 'DELETE FROM ...'"
        );
        check.push(Finding::new(FindingKind::DiskFillsUp, &text, &fix).identified_by(magnitude));
    }
    let fix = "replace the SD card or disk if the count grows; to test it, run on that machine: \
               quorlite scrub";
    let text = match (node.pages_healed, disk.read_faults) {
        (0, 0) => return,
        (0, failed) => format!("its disk has failed {} since its start", counted(failed, "read")),
        (healed, _) => {
            format!("it has repaired {} since its start", counted(healed, "damaged page"))
        }
    };
    let errors = format!("{} {} {}", node.report.started, node.pages_healed, disk.read_faults);
    check.push(Finding::new(FindingKind::DiskErrors, &text, fix).identified_by(errors));
}

/// Compares a member's clock with the median of the members' clocks that have been set.
fn clock_fault(facts: &ClusterFacts<'_>, report: &MemberReport) -> Option<Finding> {
    let fix = "correct the clock on the machine where it is wrong, for example with: timedatectl \
               set-ntp true";
    let finding = |text: &str, variant| {
        Finding::new(FindingKind::WrongClock, text, fix).identified_by(variant)
    };
    let member_time = report.clock()?;
    if member_time < SET_SINCE {
        let shown = report.time.as_ref()?;
        return Some(finding(&format!("its clock was never set: it shows {shown}"), "unset"));
    }
    let all = facts.nodes.iter().filter_map(|node| node.report.clock());
    let mut all: Vec<i64> = all.filter(|time| *time >= SET_SINCE).collect();
    all.sort();
    let ahead = member_time - all[(all.len() - 1) / 2];
    if ahead.abs() <= SKEW_MAX {
        return Some(finding(report.clock_warning.as_ref()?, "in SQL"));
    }
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    Some(finding(&format!("its clock is {} {side} the others", format_span(ahead.abs())), side))
}
