//! Judges the work that only the leader does: backups, the archive and CDC.

use serde_json::Value;

use super::{ClusterFacts, HealthCheck, Tone, count, list, number, span, text, time};
use crate::api::monitoring::status::friendly;
use crate::duration::Span;
use crate::os;

/// Each loss takes a sentence. The status lists them all.
const LOSSES_SHOWN_MAX: usize = 3;

/// A backup may hang if it is so many milliseconds late, or takes so much longer than the last.
const LATE_MAX: i64 = 300_000;

const ADD_TARGET: &str =
    "choose a URL such as s3://BUCKET/app or file:///mnt/nas/app; then: quorlite backups add URL";
const BACK_UP: &str = "quorlite backups now";
const MEND_TARGET: &str = "mend that cause; then: quorlite backups now";

pub(super) fn judge(facts: &ClusterFacts<'_>) -> Vec<HealthCheck> {
    let leader = &facts.overview["members"][text(&facts.overview["leader"])];
    if leader["leads"] != true {
        return vec![unknown(leader)];
    }
    let (targets, now) = (list(&leader["backups"]), time(&leader["time"]).unwrap_or_default());
    let name = |part: &str, target: &Value| match targets.len() {
        1 => part.to_owned(),
        _ => format!("{part} ({})", text(&target["label"])),
    };
    let mut all: Vec<_> = targets.iter().map(|it| backups(&name("Backups", it), it, now)).collect();
    if leader["has_backups"] != true {
        let detail = "The leader has no target. The local past is no backup.";
        let mut check = HealthCheck::new("Backups", Tone::Neutral, "", detail);
        if facts.voters().any(|node| facts.report_of(node)["has_backups"] == true) {
            let why = "none are taken, because the leader lacks the targets of other voters";
            let fix = "give it their -auto-backup, or, on their box: quorlite settings import";
            check.fail("stopped", why, fix);
        } else {
            check.warn("off", "none are taken", ADD_TARGET);
        }
        all.push(check);
    }
    let archived: Vec<_> = targets.iter().filter(|it| it["log"].is_object()).collect();
    all.extend(archived.iter().map(|it| archive(&name("Archive", it), it)));
    if archived.is_empty() {
        all.push(HealthCheck::new("Archive", Tone::Neutral, "off", "No backup target has a log."));
    }
    all.push(cdc(facts, &leader["cdc"]));
    if leader["locks_hidden"] == true {
        let mut check = HealthCheck::new("Locks", Tone::Neutral, "", "");
        let why = "a stored table quorlite_locks hides the cluster's locks, so fenced writes fail";
        let fix = "take a backup if you need its rows; then: \
                   quorlite execute 'DROP TABLE quorlite_locks'";
        check.fail("hidden", why, fix);
        all.push(check);
    }
    all
}

/// A leader before 0.3.0 tells only an alarm and an age.
fn unknown(leader: &Value) -> HealthCheck {
    let age = leader["verified_age_ms"].as_i64();
    let age = age.map(|age| format!(" The last verified backup is {} old.", span(age)));
    let detail = format!("Only the leader knows.{}", age.unwrap_or_default());
    let mut check = HealthCheck::new("Backups, archive and CDC", Tone::Neutral, "", &detail);
    let fix = "ask again when a leader answers, or read a target: quorlite verify --from FILE";
    match leader["alarm"].as_str() {
        Some(alarm) => check.fail("unknown", alarm, MEND_TARGET),
        None => check.warn("unknown", "their state is unknown", fix),
    }
    check
}

fn backups(name: &str, target: &Value, now: i64) -> HealthCheck {
    let since = |key: &str| time(&target[key]).map(|then| now - then);
    let (kept, running, due) = (number(&target["kept"]), since("running_since"), since("next_due"));
    let mut detail = vec![format!("{kept} kept.")];
    if let (1.., Some(age)) = (kept, since("last_upload_time")) {
        detail.push(format!("The newest is {} old.", span(age)));
    }
    if let others @ 1.. = number(&target["others"]) {
        detail.push(format!("Copies of other histories, which stay: {others}."));
    }
    let late = if let Some(running) = running {
        detail.push("One is running.".to_owned());
        let usual: Span = text(&target["last_upload_duration"]).parse().unwrap_or_default();
        Some(running - os::milliseconds(usual.or_zero()))
    } else {
        detail.extend(due.map(|due| format!("Next in {}.", span(-due))));
        due
    };
    let mut check = HealthCheck::new(name, Tone::Good, "ok", &detail.join(" "));
    if let Some(why) = target["last_error"].as_str() {
        check.fail("failing", &format!("the last one failed: {why}"), MEND_TARGET);
    } else if let Some(why) = target["doubt"].as_str() {
        check.fail("in doubt", why, MEND_TARGET);
    } else if late > Some(LATE_MAX) {
        check.warn("late", "the next one is late, so the target may hang", MEND_TARGET);
    } else if late.is_none() {
        check.warn("unknown", "the leader has not read the target yet", BACK_UP);
    } else if kept == 0 {
        check.warn("none yet", "there is none yet", BACK_UP);
    } else if target["verifies"] == false {
        let fix =
            "take \"verify\": false out of the target's file; then: quorlite backups add FILE";
        check.warn("not verified", "they are stored without a verification", fix);
    } else if target["last_verified"] != true {
        let fix = "if the leader's log names a broken index, run REINDEX; after that or any other \
                   write: quorlite backups now";
        check.warn("not verified", "the newest has not passed a verification", fix);
    }
    if let Some(why) = target["keep_warning"].as_str() {
        let fix =
            "edit the target's file; if the target is the cluster's: quorlite backups add FILE";
        check.warn("kept for minutes", why, fix);
    }
    // A leader before 0.5.0 has only the warning.
    if let Some(why) = target.get("present_warning").unwrap_or(&target["warning"]).as_str() {
        check.warn("warning", why, "see what the target holds: quorlite backups");
    }
    check
}

fn archive(name: &str, target: &Value) -> HealthCheck {
    let log = &target["log"];
    let mut detail =
        vec![format!("Up to entry {}, {} to go.", log["last_entry"], log["lag_entries"])];
    if let gaps @ 1.. = list(&log["gaps"]).len() {
        detail.push(format!("It has {}.", count(gaps as u64, "gap")));
    }
    for loss in list(&log["lost"]).iter().take(LOSSES_SHOWN_MAX) {
        detail.push(format!("{}.", text(&loss["text"])));
    }
    // To keep the key off the nodes is a choice that the manual recommends.
    let lacks_key = target["encrypt"]["off_without_identity"].is_string();
    if lacks_key {
        detail.push("Only quorlite verify with the key can prove it.".to_owned());
    }
    let mut check = HealthCheck::new(name, Tone::Good, "ok", &detail.join(" "));
    if let Some(why) = log["alarm"].as_str() {
        check.fail("failing", why, MEND_TARGET);
    } else if log["timeline"].is_null() {
        check.warn("starting", "it has no first copy yet", BACK_UP);
    } else if !lacks_key && let Some(why) = log["not_proven_because"].as_str() {
        let fix = "mend that cause; until then: quorlite verify --from FILE";
        check.warn("not proven", &format!("it is not proven: {why}"), fix);
    }
    check
}

fn cdc(facts: &ClusterFacts<'_>, status: &Value) -> HealthCheck {
    let mut check = HealthCheck::new("CDC", Tone::Neutral, "off", "The leader has no endpoint.");
    if status.is_object() {
        let waiting = friendly(number(&status["queue_bytes"]));
        let detail = format!("To {}, with {waiting} waiting.", text(&status["endpoint"]));
        check = HealthCheck::new("CDC", Tone::Good, "ok", &detail);
    }
    let fix = "mend the endpoint; then watch the queue on the leader: quorlite status cdc";
    if let Some(why) = status["dropping"].as_str() {
        check.fail("dropping", &format!("events are dropped: {why}"), fix);
    } else if let Some(why) = status["error"].as_str() {
        check.fail("failing", &format!("events wait: {why}"), fix);
    }
    let known = facts.voters().map(|node| facts.report_of(node)).filter(|it| it["id"].is_string());
    let (with, without): (Vec<_>, Vec<_>) = known.partition(|it| it["cdc"].is_object());
    if !with.is_empty() && !without.is_empty() {
        let ids = without.iter().map(|it| text(&it["id"])).collect::<Vec<_>>().join(", ");
        let fix = format!("on the box of node {}: quorlite settings import", text(&with[0]["id"]));
        if status.is_object() {
            check.warn("not everywhere", &format!("some voters lack -cdc-config: {ids}"), &fix);
        } else {
            check.fail("stopped", "the leader lacks -cdc-config", &fix);
        }
    }
    check
}
