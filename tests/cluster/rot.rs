//! Database corruption under load. The damaged node detects it, never serves damaged data as valid,
//! and is repaired from its peers without losing its log or vote.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, Plan};
use crate::cluster::node::Node;
use crate::cluster::story::Story;
use crate::support::eventually;
use crate::support::rot;

const NEEDLE: &str = "a row that nobody will ever write again";

/// Timeout for a scrub or repair of a small database on a busy machine.
const WORK_MAX: Duration = Duration::from_secs(90);

fn plan() -> Plan {
    Plan { flags: vec!["-scrub-rate", "0", "-raft-snap", "500"], ..Plan::default() }
}

/// Writes the row to be corrupted into every node's main database file.
fn plant(cluster: &Cluster) {
    let leader = cluster.leader();
    cluster.node(leader).execute(&[
        "CREATE TABLE quiet (id INTEGER PRIMARY KEY, v TEXT)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
            INSERT INTO quiet(v) SELECT printf('%d and some more text to fill pages', i) FROM n",
        &format!("INSERT INTO quiet(v) VALUES('{NEEDLE}')"),
    ]);
    for node in &cluster.nodes {
        eventually("the row is in the main file", WORK_MAX, || {
            let has_it = has_table(node, "quiet");
            node.request("POST", "/snapshot", b"");
            (has_it && rot::count_text(&rot::database_in(node.directory()), NEEDLE) == 1)
                .then_some(())
        });
    }
}

/// Whether the node has applied the entry that creates and fills this table.
fn has_table(node: &Node, name: &str) -> bool {
    let sql = format!("SELECT count(*) FROM sqlite_schema WHERE name = '{name}'");
    node.rows(&sql) == json!([[1]])
}

fn rot(cluster: &Cluster, number: usize) {
    let path = rot::database_in(cluster.node(number).directory());
    assert_eq!(rot::flip_text(&path, NEEDLE), 1, "the row is in the main file");
}

/// Returns a node's scrub status.
fn known(cluster: &Cluster, number: usize) -> Value {
    cluster.nodes.iter().filter_map(Node::pid).for_each(crate::support::hurry);
    cluster.node(number).ask("/status?key=store.quorlite.scrub")
}

/// Runs a scrub on a node and returns its report.
fn scrub(cluster: &Cluster, number: usize) -> Value {
    let before = known(cluster, number)["finished"].as_u64();
    let begun = cluster.node(number).request("POST", "/scrub", b"");
    assert_eq!(begun.status(), 202, "{}", begun.text());
    eventually("the scrub ends", WORK_MAX, || {
        let known = known(cluster, number);
        (known["finished"].as_u64() > before).then(|| known["last"].clone())
    })
}

fn repair(cluster: &Cluster, number: usize) {
    let begun = cluster.node(number).request("POST", "/repair", b"");
    assert_eq!(begun.status(), 202, "{}", begun.text());
    eventually("it is repaired", WORK_MAX, || {
        let known = known(cluster, number);
        (known["repairing"] == false && known["damage"].is_null()).then_some(())
    });
    let row = cluster.node(number).rows("SELECT v FROM quiet WHERE id = 501");
    assert_eq!(row, json!([[NEEDLE]]), "what it holds now");
}

fn assert_not_served(cluster: &Cluster, number: usize) {
    let node = cluster.node(number);
    let read = node.get("/db/query?level=none&q=SELECT%20v%20FROM%20quiet%20WHERE%20id%20=%20501");
    assert!(read.text().contains("the database of this node is damaged"), "{}", read.text());
    assert!(read.text().contains("quorlite repair"), "{}", read.text());
    let backup = node.get("/db/backup?noleader");
    assert_eq!(backup.status(), 500, "{}", backup.text());
    assert_eq!(node.get("/readyz").status(), 503, "it is not ready");
}

#[test]
fn a_follower_finds_its_damage_and_is_repaired_under_load() {
    let Some(story) =
        Story::begin("rot of a follower", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    plant(&story.cluster);
    let leader = story.cluster.leader();
    let victim = story.cluster.others(leader)[0];
    rot(&story.cluster, victim);
    let found = scrub(&story.cluster, victim);
    assert_eq!(found["findings"][0]["what"], "it has changed, and no transaction wrote it");
    assert_not_served(&story.cluster, victim);
    let (role, _) = story.cluster.role(victim).expect("it answers");
    assert_eq!(role, "Follower");
    repair(&story.cluster, victim);
    story.await_writes(50);
    let after = scrub(&story.cluster, victim);
    assert_eq!(after["findings"], json!([]), "{after}");
    story.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_leader_with_damage_lets_another_lead_and_is_repaired() {
    let Some(story) =
        Story::begin("rot of the leader", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    plant(&story.cluster);
    let victim = story.cluster.leader();
    rot(&story.cluster, victim);
    let found = scrub(&story.cluster, victim);
    assert_ne!(found["findings"], json!([]), "{found}");
    story.cluster.other_leader(victim);
    story.await_writes(50);
    assert_not_served(&story.cluster, victim);
    repair(&story.cluster, victim);
    story.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_bit_that_no_checksum_shows_is_found_by_comparing_and_repaired_from_any_leader() {
    let Some(mut story) =
        Story::begin("rot while down", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    plant(&story.cluster);
    let leader = story.cluster.leader();
    let victim = story.cluster.others(leader)[0];
    // A killed node loses its checksums and trusts the pages that it reads after the restart.
    story.kill9(victim);
    rot(&story.cluster, victim);
    story.spawn(victim);
    story.cluster.await_all_ready(WORK_MAX);
    let differs = eventually("a comparison is made", WORK_MAX, || {
        let found = scrub(&story.cluster, victim);
        (found["comparison"]["result"] != "unknown").then_some(found)
    });
    let id = story.cluster.node(victim).id();
    assert_eq!(differs["comparison"]["result"], "differ", "{differs}");
    assert_eq!(differs["comparison"]["nodes"], json!([id]), "{differs}");
    assert_not_served(&story.cluster, victim);
    // A scrub on another node reaches the same verdict.
    let others = eventually("another compares", WORK_MAX, || {
        let found = scrub(&story.cluster, leader);
        (found["comparison"]["result"] != "unknown").then_some(found)
    });
    assert_eq!(others["findings"], json!([]), "{others}");
    assert_eq!(others["comparison"]["nodes"], json!([id]), "{others}");
    repair(&story.cluster, victim);
    story.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_repair_outlives_a_kill_and_a_change_of_leader() {
    let Some(mut story) = Story::begin("repair and kills", plan()) else { return };
    plant(&story.cluster);
    let leader = story.cluster.leader();
    let victim = story.cluster.others(leader)[0];
    for turn in 0..4 {
        let begun = story.cluster.node(victim).request("POST", "/repair", b"");
        assert_eq!(begun.status(), 202, "{}", begun.text());
        if turn % 2 == 0 {
            let milliseconds = story.random.below(60);
            story.pass(milliseconds);
            story.kill9(victim);
            story.spawn(victim);
        } else {
            let now = story.cluster.leader();
            story.kill9(now);
            story.spawn(now);
        }
        eventually("nothing is repaired any more", WORK_MAX, || {
            (known(&story.cluster, victim)["repairing"] == false).then_some(())
        });
        story.cluster.await_all_ready(WORK_MAX);
        story.await_writes(20);
    }
    story.end();
}

/// A node applies nothing while it awaits repair, so as leader it could acknowledge no writes.
#[test]
fn a_node_that_awaits_its_database_lets_others_lead() {
    let Some(mut story) = Story::begin("repair without a leader", plan()) else { return };
    // When the leader's process dies, the node with the lowest id campaigns first.
    let (victim, last) = (1, 3);
    if story.cluster.leader() != last {
        story.cluster.transfer(story.cluster.leader(), last);
    }
    story.cluster.node_mut(last).pause();
    let begun = story.cluster.node(victim).request("POST", "/repair", b"");
    assert_eq!(begun.status(), 202, "{}", begun.text());
    eventually("it applies nothing", WORK_MAX, || {
        story.cluster.node(victim).said().contains("is to be exchanged").then_some(())
    });
    story.kill9(last);
    story.await_writes(50);
    eventually("it is repaired by another", WORK_MAX, || {
        (known(&story.cluster, victim)["repairing"] == false).then_some(())
    });
    assert_eq!(known(&story.cluster, victim)["last_repair_failure"], Value::Null);
    story.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_body_with_a_flipped_bit_is_fetched_again() {
    let flags = vec!["-raft-snap", "1000000", "-raft-snap-wal-size", "0"];
    let Some(mut story) = Story::begin("rot of a body", Plan { flags, ..Plan::steady() }) else {
        return;
    };
    let leader = story.cluster.leader();
    // The changes of this load are too large for one log entry.
    let text = "CREATE TABLE loaded (v); INSERT INTO loaded VALUES(randomblob(6000000));";
    let load = story.cluster.node(leader).request("POST", "/db/load", text.as_bytes());
    assert_eq!(load.status(), 200, "{}", load.text());
    let victim = story.cluster.others(leader)[0];
    eventually("the follower has it", WORK_MAX, || {
        has_table(story.cluster.node(victim), "loaded").then_some(())
    });
    story.kill9(victim);
    let bodies = std::fs::read_dir(story.cluster.node(victim).directory().join("bodies"));
    let body = bodies.expect("the folder is there").next().expect("a body is kept");
    rot::flip(&body.expect("it can be read").path(), 50);
    story.spawn(victim);
    story.cluster.await_all_ready(WORK_MAX);
    let has_said = |what: &str| story.cluster.node(victim).said().contains(what);
    assert!(has_said("is damaged: its SHA-256 does not match its name"));
    // The body may arrive before the peer's response to the request for it.
    eventually("another hands it over", WORK_MAX, || has_said("hands over body").then_some(()));
    story.end();
}

#[test]
fn a_node_whose_log_is_damaged_refuses_and_joins_again_as_new() {
    let Some(mut story) =
        Story::begin("rot of a log", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    let leader = story.cluster.leader();
    let victim = story.cluster.others(leader)[0];
    story.kill9(victim);
    let directory = story.cluster.node(victim).directory().to_owned();
    let logs = std::fs::read_dir(directory.join("raft")).expect("the folder is there");
    let mut logs: Vec<_> = logs.map(|log| log.expect("it can be read").path()).collect();
    logs.sort();
    rot::flip(&logs[0], 300);
    story.cluster.spawn(victim);
    let status = story.cluster.node_mut(victim).await_end(WORK_MAX);
    assert!(!status.success(), "it starts from a damaged log");
    let said = story.cluster.node(victim).said();
    let name = logs[0].file_name().expect("a file").to_string_lossy().into_owned();
    assert!(said.contains(&name) && said.contains("damaged at byte"), "{said}");
    assert!(said.contains("quorlited forget"), "{said}");

    let forget = std::process::Command::new(env!("CARGO_BIN_EXE_quorlited"))
        .arg("forget")
        .arg(&directory)
        .output()
        .expect("it can be run");
    assert!(forget.status.success(), "{}", String::from_utf8_lossy(&forget.stderr));
    assert!(directory.join("forgotten-1/raft").join(&name).exists(), "nothing is deleted");
    let address = story.cluster.node(leader).advertised;
    story.cluster.node_mut(victim).join = vec![address];
    story.spawn(victim);
    story.cluster.await_all_ready(WORK_MAX);
    story.end();
}
