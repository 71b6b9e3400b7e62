//! Judges one member: whether it keeps up, and its disk, clock, port and files.

use serde_json::Value;

use super::{ClusterFacts, HealthCheck, Tone, count, list, number, span, text, time};
use crate::api::monitoring::status::friendly;
use crate::node::{SET_SINCE, SKEW_MAX};
use crate::util::advice::advice;
use crate::util::sorting;

/// Members are asked at slightly different moments, so a busy one always seems a little behind.
const BEHIND_MAX: u64 = 10_000;

/// A disk fills up if less than this part of it is free. That leaves time to act.
const FREE_SHARE_MIN: u64 = 10;

/// On a large disk, so many free bytes leave that time too.
const FREE_BYTES_ENOUGH: u64 = 512 << 20;

pub(super) fn judge(facts: &ClusterFacts<'_>, node: &Value) -> HealthCheck {
    let (id, report) = (text(&node["id"]), facts.report_of(node));
    let mut check = HealthCheck::new(&format!("Node {id}"), Tone::Good, "ready", "");
    if node["reachable"] != true {
        let remove = advice!("quorlite remove {}", id);
        let fix = format!("start it; only if it is gone for good: {remove}");
        check.fail("unreachable", &format!("it is unreachable: {}", text(&node["error"])), &fix);
        return check;
    }
    if let Some(why) = node["lost_writes"].as_str() {
        let fix = "bring back what you need, then move that file away: quorlite diff FILE live";
        check.fail("lost writes", why, fix);
    }
    if report["id"].is_null() {
        let (why, fix) = match report["unknown"].as_str().unwrap_or("it has just joined") {
            why if why.contains("status 409") => ("it needs an upgrade", "quorlite help upgrading"),
            why => (why, "on that box: quorlite doctor"),
        };
        check.warn("unknown", &format!("it does not report its health: {why}"), fix);
    }
    let wait = "on that box: quorlite ready --sync --wait 1m";
    if let Some(why) = report["not_ready"].as_str() {
        let fix = match facts.nodes.len() {
            _ if report["is_damaged"] != true => &format!("mend that cause; then, {wait}"),
            1 => "quorlite repair --from BACKUP",
            _ => "on that box: quorlite repair",
        };
        check.warn("not ready", why, fix);
    }
    if number(&node["behind"]) > BEHIND_MAX {
        let fix = format!("check its disk and its link; then, {wait}");
        check.warn("behind", "it is far behind the leader", &fix);
    }
    judge_disk(&mut check, node, &report["disk"]);
    if let Some(why) = clock_fault(facts, report) {
        let fix = "set the clock of the box that is wrong, such as by: timedatectl set-ntp true";
        check.warn("wrong clock", &why, fix);
    }
    if let Some(address) = report["open_address"].as_str() {
        let why = format!("whoever reaches {address} can change the data without a password");
        let fix = if report["has_users"] == true {
            "quorlite users remove '*'"
        } else {
            "on that box: quorlite users add admin --perms all && quorlite users remove '*'"
        };
        check.fail("open", &why, fix);
    }
    judge_files(&mut check, report);
    check
}

fn judge_files(check: &mut HealthCheck, report: &Value) {
    for why in list(&report["file_errors"]) {
        let fix = "mend that on the box; its log has the details: journalctl -u quorlite";
        check.warn("file not in effect", text(why), fix);
    }
    if report["has_ignored_edits"] == true {
        let why = "an edit of its file of users has no effect, because that user is the \
                   cluster's; its log has the name";
        let fix = "if the cluster's user is right, restart the node; otherwise use quorlite users \
                   password or perms, or: quorlite users remove NAME";
        check.warn("file not in effect", why, fix);
    }
    if report["is_join_user_refused"] == true {
        let why = "a command has removed or changed its user of -join-as, so no box can join as \
                   that user";
        let fix = "give that user the permission join and the password in the box's file of users; \
                   for a removed one: quorlite users add NAME join --new-password-file - --force";
        check.warn("cannot join", why, fix);
    }
}

fn judge_disk(check: &mut HealthCheck, node: &Value, disk: &Value) {
    // A backup, a repair and a large change each need room for another copy of the database.
    let for_work = number(&disk["free_bytes_min"])
        .saturating_mul(2)
        .saturating_add(number(&disk["database_bytes"]));
    let wanted = for_work.max((number(&disk["bytes"]) / FREE_SHARE_MIN).min(FREE_BYTES_ENOUGH));
    if let Some(free) = disk["free_bytes"].as_u64().filter(|free| *free < wanted) {
        let (free, wanted) = (friendly(free), friendly(wanted));
        let why = format!("its disk fills up: {free} are free, and {wanted} should be");
        let fix = "remove other files from that disk, or enlarge it; to make room for new rows: \
                   quorlite execute --use-reserve 'DELETE FROM ...'";
        check.warn("disk fills up", &why, fix);
    }
    let fix =
        "replace the card or disk if the count grows; to test it, on that box: quorlite scrub";
    if let healed @ 1.. = number(&node["pages_healed"]) {
        let why = format!("it has healed {} since its start", count(healed, "damaged page"));
        check.warn("disk errors", &why, fix);
    } else if let failed @ 1.. = number(&disk["read_faults"]) {
        let why = format!("its disk has failed {} since its start", count(failed, "read"));
        check.warn("disk errors", &why, fix);
    }
}

/// Compares a member's clock with the middle one of those that were set.
fn clock_fault(facts: &ClusterFacts<'_>, report: &Value) -> Option<String> {
    let own = time(&report["time"])?;
    if own < SET_SINCE {
        return Some(format!("its clock was never set: it shows {}", text(&report["time"])));
    }
    let all = facts.nodes.iter().filter_map(|node| time(&facts.report_of(node)["time"]));
    let mut all: Vec<i64> = all.filter(|time| *time >= SET_SINCE).collect();
    sorting::by(&mut all, Ord::cmp);
    let ahead = own - all[(all.len() - 1) / 2];
    if ahead.abs() <= SKEW_MAX {
        return report["clock_warning"].as_str().map(str::to_owned);
    }
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    Some(format!("its clock is {} {side} the others", span(ahead.abs())))
}
