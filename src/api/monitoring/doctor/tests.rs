//! Tests of the diagnosis. Each case changes one value in the reports of a healthy three-node
//! cluster.

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::*;
use crate::api::monitoring::differences::compare::fewer_backups;

const NOW: &str = "2026-01-01T12:00:00Z";
const EARLIER: &str = "2026-01-01T11:00:00Z";
const IDS: [&str; 3] = ["a", "b", "c"];

fn healthy() -> Value {
    let target = json!({
        "kept": 1, "next_due": NOW, "last_upload_time": NOW, "last_upload_duration": "1.5s",
        "verifies": true,  "log": {"timeline": "t"},
    });
    let report = |id: &str| {
        json!({"id": id, "leads": id == "a", "time": NOW, "has_backups": true, "backups": [target],
            "cdc": {}, "disk": {"bytes": 1_u64 << 40, "free_bytes": 1 << 30}})
    };
    let node = |id| json!({"id": id, "voter": true, "reachable": true, "quorlite_version": "1"});
    let shared = json!({"id": "nas", "label": "nas", "source": "cluster", "log": "1s"});
    let usb_target = json!({"id": "usb", "label": "usb", "source": "file", "log": "1s"});
    let settings = json!({"version": 2, "basis": "new", "users": ["n", "p", "s"],
        "targets": [shared, usb_target], "values": {"x": "on"}});
    json!({
        "leader": "a",
        "members": {"a": report("a"), "b": report("b"), "c": report("c")},
        "nodes": IDS.map(node),
        "settings": {"a": settings, "b": settings, "c": settings},
    })
}

fn healthy_except(pointer: &str, value: Value) -> (Value, [MemberSettings; 3]) {
    let (mut all, (parent, key)) = (healthy(), pointer.rsplit_once('/').unwrap());
    all.pointer_mut(parent).unwrap()[key] = value;
    let settings = IDS.map(|id| MemberSettings {
        id: id.to_owned(),
        is_voter: true,
        in_effect: serde_json::from_value(all["settings"][id].clone()).unwrap(),
    });
    (all, settings)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn diagnosis(
    (all, settings): &(Value, [MemberSettings; 3]),
    accepted: &[ListedFinding],
) -> (Value, Vec<ListedFinding>) {
    let accepted =
        accepted.iter().map(|finding| (finding.id.clone(), Default::default())).collect();
    let (overview, nodes) =
        (Overview::deserialize(all).unwrap(), Vec::deserialize(&all["nodes"]).unwrap());
    let (judgement, findings) = diagnose(&ClusterFacts::new(&overview, nodes, settings), &accepted);
    (json!(judgement), findings)
}

fn finding(kind: &str) -> Value {
    Value::from(vec![json!({"kind": kind, "text": "so", "fix": "thus"})])
}

fn expect((pointer, value, tone, words): (&str, Value, &str, &str)) {
    let (verdict, _) = diagnosis(&healthy_except(pointer, value), &[]);
    let line = |problem: &Value| ["check", "text", "fix"].map(|key| text(&problem[key])).join(": ");
    let lines: Vec<_> = list(&verdict["problems"]).iter().map(line).collect();
    let summary = format!("{} | {}", text(&verdict["title"]), lines.join(" | "));
    assert!(verdict["tone"] == tone && summary.contains(words), "{pointer}: {verdict}");
    assert_eq!(verdict["ok"], tone == "good");
}

#[test]
fn only_a_known_healthy_state_is_good() {
    let silent = json!({"unknown": "it does not answer"});
    let cases = [
        ("/members/b/backups/0/last_error", json!("as a former leader"), "good", "is up"),
        ("/superseded", json!("run rejoin"), "bad", "has taken over | Takeover: run rejoin"),
        ("/leader", Value::Null, "bad", "no leader"),
        ("/nodes/2/reachable", json!(false), "warn", "has no fault tolerance"),
        ("/nodes/2/voter", json!(false), "warn", "voter fails: quorlite promote c"),
        ("/nodes/2/behind", json!(20_000), "warn", "c: it is far behind"),
        ("/nodes/2/pages_healed", json!(2), "warn", "repaired 2 damaged pages"),
        ("/nodes/2/lost_writes", json!("some"), "warn", "quorlite diff"),
        ("/nodes/2/quorlite_version", json!("2"), "warn", "node c runs 2"),
        ("/members/d", json!({"id": "d"}), "warn", "d is not a member"),
        ("/members/c/not_ready", json!("no room"), "warn", "c: no room"),
        ("/members/c/disk/free_bytes", json!(1 << 20), "warn", "c: its disk is filling up"),
        ("/members/c/disk/database_bytes", json!(1_u64 << 31), "warn", "2 GB should be"),
        ("/members/c/time", json!(EARLIER), "warn", "c: its clock is 1 hour behind"),
        ("/members/c/time", json!("1970-01-01T00:00:09Z"), "warn", "never set"),
        ("/members/c/open_address", json!("box:4001"), "warn", "quorlite users add"),
        ("/members/c", silent.clone(), "warn", "does not report its health"),
        ("/members/a", silent, "warn", "state is unknown"),
        ("/members/a/leads", json!(false), "warn", "state is unknown"),
        ("/members/a/has_backups", json!(false), "bad", "not have the backup targets"),
        ("/members/a/cdc", Value::Null, "bad", "the leader has no -cdc-config"),
        ("/members/b/cdc", Value::Null, "warn", "some voters lack -cdc-config"),
        ("/members/a/cdc/error", json!("refused"), "bad", "events wait: refused"),
        ("/members/a/cdc/dropping", json!("refused"), "bad", "events are dropped"),
        ("/members/a/backups/0/last_error", json!("full"), "bad", "failed: full"),
        ("/members/a/backups/0/log/not_proven_because", json!("full"), "warn", "verified: full"),
        ("/members/a/backups/0/kept", json!(0), "warn", "none yet"),
        ("/members/a/backups/0/verifies", json!(false), "warn", "without a verification"),
        ("/members/a/backups/0/running_since", json!(EARLIER), "warn", "is overdue"),
        ("/members/a/backups/0/next_due", json!(EARLIER), "warn", "is overdue"),
        ("/members/a/backups/0/next_due", Value::Null, "warn", "not read the target"),
    ];
    cases.into_iter().for_each(expect);
}

#[test]
fn a_replaced_data_directory_does_not_count_for_the_majority() {
    let problems =
        diagnosis(&healthy_except("/members/c/is_removed", json!(true)), &[]).0["problems"]
            .to_string();
    assert!(
        problems.contains("has no fault tolerance") && problems.contains("quorlited forget"),
        "{problems}"
    );
}

#[test]
fn advice_fits_a_removed_node_and_a_node_with_old_keys() {
    let mut removed = healthy_except("/leader", Value::Null);
    removed.0["is_removed"] = json!(true);
    let problems = diagnosis(&removed, &[]).0["problems"].to_string();
    assert!(problems.contains("was removed") && !problems.contains("election"), "{problems}");
    let mut old_keys = healthy_except("/nodes/2/reachable", json!(false));
    old_keys.0["nodes"][2]["error"] = json!("its certificate cannot be trusted: BadSignature");
    let problems = diagnosis(&old_keys, &[]).0["problems"].to_string();
    assert!(problems.contains("missed a rekey") && !problems.contains("start it"), "{problems}");
}

#[test]
fn only_persistent_differences_are_reported() {
    let cases = [
        ("/settings/c/users", json!(["n", "q", "t"]), "warn", "between nodes a, b and node c"),
        ("/settings/c/users", json!(["n", "p"]), "good", ""),
        ("/settings/c/values/x", json!("off"), "warn", "setting x differs"),
        ("/settings/c/version", json!(3), "good", ""),
        ("/settings/c/targets/0/log", Value::Null, "good", ""),
        ("/settings/c/targets/0/error", json!("no memory"), "warn", "because no memory"),
        ("/settings/c/targets/1/log", Value::Null, "warn", "node c keeps no archive"),
        ("/settings/c/targets/1/id", json!("its own disk"), "good", ""),
        ("/settings/c/targets/1/digest", json!("keeps 3"), "warn", "options of the backups"),
        ("/settings/c/targets", json!([]), "warn", "node a: quorlite settings import"),
    ];
    cases.into_iter().for_each(expect);
    let usb_target = &healthy()["settings"]["c"]["targets"][1];
    let late = json!({"version": 1, "basis": "old", "users": ["other"], "targets": [usb_target]});
    let (_, settings) = healthy_except("/settings/c", late);
    assert!(differences(&settings).is_empty() && lagging(&settings) == ["c"]);
    let (_, settings) = healthy_except("/settings/c/targets/1/log", Value::Null);
    assert_eq!(["nas", "usb"].map(|label| fewer_backups(&settings, Some(label)).len()), [0, 1]);
}

#[test]
fn the_advice_for_fewer_backups_can_be_followed() {
    let usb_target = &healthy()["settings"]["c"]["targets"][1];
    let weaker = json!({"id": "nas", "source": "both", "digest": "no log"});
    expect((
        "/settings/c/targets",
        json!([weaker, usb_target]),
        "warn",
        "file of node c overrides",
    ));
    let mut stronger = weaker;
    (stronger["log"], stronger["recipients"]) = (json!("1s"), json!(["age1"]));
    expect((
        "/settings/c/targets",
        json!([stronger, usb_target]),
        "warn",
        "file of node c overrides",
    ));
}

#[test]
fn severity_of_a_member_finding_depends_on_its_kind() {
    let cases = [
        ("/members/a/backups/0/findings", finding("not-restorable"), "bad", "Backups: so: thus"),
        ("/members/a/backups/0/findings", finding("lost-moments"), "bad", "Archive: so"),
        ("/members/c/findings", finding("other-disk"), "warn", "Node c: so"),
        ("/members/c/findings", finding("same-disk"), "warn", "Node c: so"),
        ("/members/c/findings", finding("folder-not-synced"), "good", ""),
        ("/members/c/findings", finding("of-a-later-release"), "warn", "Node c: so"),
        ("/members/c/disk", json!("of another type"), "warn", "does not report its health"),
    ];
    cases.into_iter().for_each(expect);
}

#[test]
fn an_acceptance_holds_until_the_risk_changes() {
    let free = "/members/c/disk/free_bytes";
    for (pointer, accepted, later, is_quiet) in [
        (free, json!(100 << 20), json!(99 << 20), true),
        (free, json!(100 << 20), json!(50 << 20), false),
        ("/nodes/2/pages_healed", json!(1), json!(1), true),
        ("/nodes/2/pages_healed", json!(1), json!(2), false),
        ("/members/c/time", json!("1970-01-01T00:00:09Z"), json!("1970-01-02T00:00:00Z"), true),
        ("/nodes/2/reachable", json!(false), json!(false), false),
        (
            "/members/a/backups/0/findings",
            finding("not-restorable"),
            finding("not-restorable"),
            false,
        ),
    ] {
        let (_, findings) = diagnosis(&healthy_except(pointer, accepted), &[]);
        assert_eq!(
            diagnosis(&healthy_except(pointer, later), &findings).0["ok"],
            is_quiet,
            "{pointer}"
        );
    }
    let (_, findings) =
        diagnosis(&healthy_except("/members/c/findings", finding("open-raft")), &[]);
    assert_eq!(
        diagnosis(&healthy_except("/members/b/findings", finding("open-raft")), &findings).0["ok"],
        false
    );
}

#[test]
fn separate_backup_disks_are_a_note_unless_a_target_is_shared() {
    for (disks, has_bucket, notes) in [(IDS, false, 1), (IDS, true, 0), (["nas"; 3], false, 0)] {
        let mut cluster = healthy_except("/leader", json!("a"));
        for (member, disk) in cluster.1.iter_mut().zip(disks) {
            let targets = &mut member.in_effect.targets;
            targets.truncate(1 + usize::from(has_bucket));
            targets[0].disk =
                serde_json::from_value(json!({"id": disk, "has_data": false})).unwrap();
        }
        let (verdict, _) = diagnosis(&cluster, &[]);
        assert!(verdict["ok"] == true && list(&verdict["notes"]).len() == notes, "{verdict}");
    }
}
