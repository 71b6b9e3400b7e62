//! The health checks of `doctor` for the work that only the leader does: scheduled backups, the
//! archive (the Raft log stored at a backup target) and change data capture (CDC).
//!
//! The checks are based on the leader's report, and produce findings (problems or notes, each with
//! a suggested fix).

use super::reports::{ArchiveReport, CdcReport, MemberReport, TargetReport, milliseconds};
use super::{ClusterFacts, format_span};
use crate::api::monitoring::status::format_size;
use crate::common::duration::Span;
use crate::common::findings::check::HealthCheck;
use crate::common::findings::{Finding, FindingKind, Tone};
use crate::common::os;
use crate::common::util::words::counted;
use crate::recovery::backup::target_finding;

/// The number of losses in the archive that are described, at one sentence each. `/status` lists
/// them all.
const LOSSES_SHOWN_MAX: usize = 3;

/// A backup is suspected of hanging if it is overdue by this many milliseconds, or runs this much
/// longer than the previous backup.
const LATE_MAX: i64 = 300_000;

const NO_TARGET: &str = "the cluster takes no scheduled backups. If a cron job takes them with the \
    client, accept this finding";

const ADD_TARGET: &str =
    "choose a URL such as s3://BUCKET/app or file:///mnt/nas/app; then: quorlite backups add URL";

/// The kinds of the leader's findings that belong to the archive check instead of the backup check.
const ARCHIVE_FINDINGS: [FindingKind; 3] =
    [FindingKind::LostMoments, FindingKind::LogNotStored, FindingKind::ArchiveGap];

pub(super) fn evaluate(facts: &ClusterFacts<'_>, leader: &MemberReport) -> Vec<HealthCheck> {
    if !leader.leads {
        return vec![unknown_check()];
    }
    let targets = leader.backups.as_deref().unwrap_or_default();
    let (mut all, mut archives) = (Vec::new(), Vec::new());
    for target in targets {
        let label = if targets.len() == 1 { String::new() } else { format!(" ({})", target.label) };
        let subject = format!("{} {}", target.label, target.upload_destination);
        if let Some(log) = &target.log {
            archives.push(archive(&format!("Archive{label}"), target, log).about(subject.clone()));
        }
        let now = leader.clock().unwrap_or_default();
        all.push(backups(&format!("Backups{label}"), target, now).about(subject));
    }
    if !leader.has_backups {
        let detail = "The leader has no backup target. The undo log is not a backup.";
        let mut check = HealthCheck::new("Backups", Tone::Neutral, "", detail);
        if facts.voters().any(|node| node.report.has_backups) {
            let text = "none are taken, because the leader does not have the backup targets of the \
                        other voters";
            let fix = "give the leader the same -auto-backup, or run on one of those voters: \
                       quorlite settings import";
            check.add(FindingKind::BackupsStopped, text, fix);
        } else {
            // The empty value keeps the id that this finding had before it could be accepted, which
            // monitoring systems rely on.
            check.push(
                Finding::new(FindingKind::NoBackups, NO_TARGET, ADD_TARGET).identified_by(""),
            );
        }
        all.push(check);
    }
    if archives.is_empty() {
        all.push(HealthCheck::new(
            "Archive",
            Tone::Neutral,
            "off",
            "No backup target archives the log.",
        ));
    }
    all.extend(archives);
    all.push(cdc(facts, leader.cdc.as_ref()));
    if leader.locks_hidden {
        let mut check = HealthCheck::new("Locks", Tone::Neutral, "", "");
        let text = "a stored table quorlite_locks hides the cluster's locks, so fenced writes fail";
        let fix = "take a backup if you need its rows; then: \
                   quorlite execute 'DROP TABLE quorlite_locks'";
        check.add(FindingKind::LocksHidden, text, fix);
        all.push(check);
    }
    all
}

/// The check to show when there is no report from a leader.
fn unknown_check() -> HealthCheck {
    let detail = "Only the leader can report these.";
    let mut check = HealthCheck::new("Backups, archive and CDC", Tone::Neutral, "", detail);
    let fix = "ask again when a leader answers, or read a target: quorlite verify --from URL";
    check.add(FindingKind::Unknown, "their state is unknown", fix);
    check
}

/// Checks the backups at one target. `now` is the leader's clock, in Unix milliseconds.
fn backups(name: &str, target: &TargetReport, now: i64) -> HealthCheck {
    let since = |time: &Option<String>| milliseconds(time.as_deref()).map(|then| now - then);
    let (kept, running, due) = (target.kept, since(&target.running_since), since(&target.next_due));
    let mut detail = vec![format!("{kept} kept.")];
    if let (1.., Some(age)) = (kept, since(&target.last_upload_time)) {
        detail.push(format!("The newest is {} old.", format_span(age)));
    }
    if let others @ 1.. = target.others {
        detail.push(format!("Backups kept from other timelines: {others}."));
    }
    let late = if let Some(running) = running {
        detail.push("One is running.".to_owned());
        let usual: Span = target.last_upload_duration.parse().unwrap_or_default();
        Some(running - os::milliseconds(usual.or_zero()))
    } else {
        detail.extend(due.map(|due| format!("Next in {}.", format_span(-due))));
        due
    };
    let mut check = HealthCheck::new(name, Tone::Good, "ok", &detail.join(" "));
    let mut findings = target.findings.clone();
    findings.retain(|finding| !ARCHIVE_FINDINGS.contains(&finding.kind));
    if let Some(error) = &target.last_error {
        // The failure is the cause of `BackupInDoubt`, so report only the failure.
        findings.retain(|finding| finding.kind != FindingKind::BackupInDoubt);
        check.push(target_finding(
            FindingKind::BackupFailed,
            &format!("the last one failed: {error}"),
        ));
    } else if findings.iter().all(|finding| finding.kind != FindingKind::BackupInDoubt)
        && let Some((kind, text)) = shortcoming(target, late)
    {
        check.push(target_finding(kind, text));
    }
    findings.into_iter().for_each(|finding| check.push(finding));
    check
}

/// Returns what is wrong with a target although no backup has failed. `late` is the number of
/// milliseconds by which the next backup is overdue, or `None` if that is unknown.
fn shortcoming(target: &TargetReport, late: Option<i64>) -> Option<(FindingKind, &'static str)> {
    Some(if late > Some(LATE_MAX) {
        (FindingKind::BackupLate, "the next backup is overdue, so the target may be unresponsive")
    } else if late.is_none() {
        (FindingKind::Unknown, "the leader has not read the target yet")
    } else if target.kept == 0 {
        (FindingKind::NoBackupYet, "there is none yet")
    } else if target.verifies == Some(false) {
        (FindingKind::VerifyOff, "they are stored without a verification")
    } else {
        return None;
    })
}

fn archive(name: &str, target: &TargetReport, log: &ArchiveReport) -> HealthCheck {
    let mut detail = vec![format!("Up to entry {}, {} to go.", log.last_entry, log.lag_entries)];
    if let gaps @ 1.. = log.gaps.len() {
        detail.push(format!("It has {}.", counted(gaps, "gap")));
    }
    let losses = log.lost.iter().filter_map(|loss| loss.text.as_ref());
    detail.extend(losses.take(LOSSES_SHOWN_MAX).map(|text| format!("{text}.")));
    // This is not a problem, because the manual recommends keeping the key off the nodes.
    let lacks_key = target.encrypt.off_without_identity.is_some();
    if lacks_key {
        detail.push("Only quorlite verify with the key can verify it.".to_owned());
    }
    let mut check = HealthCheck::new(name, Tone::Good, "ok", &detail.join(" "));
    let mut findings = target.findings.clone();
    findings.retain(|finding| ARCHIVE_FINDINGS.contains(&finding.kind));
    let is_failing = findings.iter().any(|finding| finding.kind != FindingKind::ArchiveGap);
    findings.into_iter().for_each(|finding| check.push(finding));
    if is_failing {
        return check;
    }
    if log.timeline.is_none() {
        check.push(target_finding(FindingKind::ArchiveStarting, "it has no first backup yet"));
    } else if !lacks_key && let Some(explanation) = &log.not_proven_because {
        // The explanation may contain a number of free bytes. Drop the digits, so that an
        // acceptance survives changes in that number.
        let reason = with_released_wording(explanation).replace(|c: char| c.is_ascii_digit(), "");
        let finding =
            target_finding(FindingKind::NotProven, &format!("it is not verified: {explanation}"));
        check.push(finding.identified_by(reason));
    }
    check
}

/// Converts a verification error to its wording in release 0.6.0, which keeps the id of the finding
/// `not-proven` stable.
fn with_released_wording(error: &str) -> String {
    error
        .replace("not enough free space for the file", "no room for the file")
        .replace("must be free, but only ", "must be free, ")
        .replace("was killed: ", "was ended: ")
}

fn cdc(facts: &ClusterFacts<'_>, status: Option<&CdcReport>) -> HealthCheck {
    let mut check = HealthCheck::new("CDC", Tone::Neutral, "off", "The leader has no endpoint.");
    if let Some(status) = status {
        let waiting = format_size(status.queue_bytes.unwrap_or_default());
        let endpoint = status.endpoint.as_deref().unwrap_or_default();
        let detail = format!("To {endpoint}, with {waiting} waiting.");
        check = HealthCheck::new("CDC", Tone::Good, "ok", &detail);
        let fix = "fix the endpoint; then watch the queue on the leader: quorlite status cdc";
        if let Some(reason) = &status.dropping {
            check.add(FindingKind::CdcDropping, &format!("events are dropped: {reason}"), fix);
        } else if let Some(error) = &status.error {
            check.add(FindingKind::CdcFailing, &format!("events wait: {error}"), fix);
        }
    }
    let known = facts.voters().filter(|node| node.report.id.is_some());
    let (with, without): (Vec<_>, Vec<_>) = known.partition(|node| node.report.cdc.is_some());
    if !with.is_empty() && !without.is_empty() {
        let ids = without.iter().map(|node| node.id.as_str()).collect::<Vec<_>>().join(", ");
        let fix = format!("on the machine of node {}: quorlite settings import", with[0].id);
        if status.is_some() {
            let text = format!("some voters lack -cdc-config: {ids}");
            check.add(FindingKind::CdcPartial, &text, &fix);
        } else {
            check.add(FindingKind::CdcStopped, "the leader has no -cdc-config", &fix);
        }
    }
    check
}
