//! Tests database corruption in a running cluster. The damaged node must detect it, never serve
//! damaged data as valid, and repair itself from its peers without losing its log or its vote.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::program::quorlite_alone;
use crate::cluster::harness::{Cluster, Plan};
use crate::cluster::node::Node;
use crate::cluster::scenario::Scenario;
use crate::support::corrupt;
use crate::support::eventually;
use crate::support::programs::server_program;

/// The text of the row that the tests look for and corrupt in the database file.
const NEEDLE: &str = "a row that nobody will ever write again";

/// Timeout for a scrub or repair of a small database on a busy machine.
const WORK_MAX: Duration = Duration::from_secs(90);

fn plan() -> Plan {
    Plan { flags: vec!["-scrub-rate", "0", "-raft-snap", "500"], ..Plan::default() }
}

/// Writes the row to be corrupted into every node's main database file.
fn plant_needle(cluster: &Cluster) {
    let leader = cluster.leader();
    cluster.node(leader).execute(&[
        "CREATE TABLE quiet (id INTEGER PRIMARY KEY, v TEXT)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
            INSERT INTO quiet(v) SELECT printf('%d and some more text to fill pages', i) FROM n",
        &format!("INSERT INTO quiet(v) VALUES('{NEEDLE}')"),
    ]);
    for node in &cluster.nodes {
        eventually("the row is in the main file", WORK_MAX, || {
            let is_applied = has_table(node, "quiet");
            node.request("POST", "/snapshot", b"");
            (is_applied
                && corrupt::count_text(&corrupt::database_in(node.directory()), NEEDLE) == 1)
                .then_some(())
        });
    }
}

/// Whether the node has applied the entry that creates and fills this table.
fn has_table(node: &Node, name: &str) -> bool {
    let sql = format!("SELECT count(*) FROM sqlite_schema WHERE name = '{name}'");
    node.rows(&sql) == json!([[1]])
}

fn corrupt_needle(cluster: &Cluster, number: usize) {
    let path = corrupt::database_in(cluster.node(number).directory());
    assert_eq!(corrupt::flip_text(&path, NEEDLE), 1, "the row is in the main file");
}

/// Returns a node's scrub status.
fn scrub_status(cluster: &Cluster, number: usize) -> Value {
    cluster.nodes.iter().filter_map(Node::pid).for_each(crate::support::raise_priority);
    cluster.node(number).get_json("/status?key=store.quorlite.scrub")
}

/// Runs a scrub (a check of the whole database) on a node and returns its report.
fn scrub(cluster: &Cluster, number: usize) -> Value {
    let before = scrub_status(cluster, number)["finished"].as_u64();
    let reply = cluster.node(number).request("POST", "/scrub", b"");
    assert_eq!(reply.status(), 202, "{}", reply.text());
    eventually("the scrub ends", WORK_MAX, || {
        let status = scrub_status(cluster, number);
        (status["finished"].as_u64() > before).then(|| status["last"].clone())
    })
}

fn await_repaired(cluster: &Cluster, number: usize) {
    eventually("it is repaired", WORK_MAX, || {
        let status = scrub_status(cluster, number);
        (status["repairing"] == false && status["damage"].is_null()).then_some(())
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

/// Corrupts the row in a stopped node's file, and rewrites its checkpoint record (`Mark`) in the
/// format of 0.2.0, without page checksums. The node then cannot detect the corruption by itself.
fn corrupt_undetectably(cluster: &Cluster, number: usize) {
    corrupt_needle(cluster, number);
    let dir = cluster.node(number).directory().join("db");
    let mark = quorlite::engine::files::mark::Mark::read(&dir).expect("it has a mark");
    mark.write(&dir).expect("it can be written");
}

#[test]
fn three_nodes_with_different_damaged_pages_heal_each_other() {
    let Some(scenario) =
        Scenario::begin("rot everywhere", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    plant_needle(&scenario.cluster);
    let texts = [NEEDLE, "111 and some more text", "333 and some more text"];
    for (node, text) in scenario.cluster.nodes.iter().zip(texts) {
        assert_eq!(corrupt::flip_text(&corrupt::database_in(node.directory()), text), 1);
    }
    for (number, text) in (1..).zip(texts) {
        let report = scrub(&scenario.cluster, number);
        assert_eq!(report["findings"], json!([]), "{report}");
        let node = scenario.cluster.node(number);
        assert_eq!(corrupt::count_text(&corrupt::database_in(node.directory()), text), 1);
        assert_eq!(scrub_status(&scenario.cluster, number)["pages_healed"], 1);
        assert!(
            node.is_ready() && !node.log_text().contains("replaced with the leader's"),
            "{}",
            node.log_text()
        );
    }
    scenario.await_writes(50);
    scenario.end();
}

#[test]
fn a_leader_whose_disk_keeps_failing_lets_another_lead() {
    let Some(cluster) = Cluster::start(plan()) else { return };
    let failing = cluster.node(cluster.leader());
    failing.execute(&["CREATE TABLE large AS SELECT randomblob(600000)"]);
    plant_needle(&cluster);
    corrupt::overwrite(&corrupt::database_in(failing.directory()), 4096, &vec![0; 120 * 4096]);
    assert_eq!(scrub(&cluster, failing.number)["findings"], json!([]));
    let leader = cluster.node(cluster.other_leader(failing.number));
    let port = leader.http.port().to_string();
    let listed =
        quorlite_alone(cluster.temp_dir(), &["-H", "127.0.0.1", "-p", &port, "nodes"]).run();
    assert!(listed.stderr.contains(&format!("120 on node {}", failing.id())), "{}", listed.stderr);
    failing.await_line("replace it");
}

#[test]
fn a_scrub_reports_which_tables_and_nodes_it_skipped() {
    let Some(mut cluster) = Cluster::start(plan()) else { return };
    plant_needle(&cluster);
    let leader = cluster.leader();
    let [first, second] = cluster.others(leader)[..] else { panic!("there are three") };
    let port = cluster.node(leader).http.port().to_string();
    let warnings = |cluster: &Cluster| {
        let output =
            quorlite_alone(cluster.temp_dir(), &["-H", "127.0.0.1", "-p", &port, "scrub"]).run();
        assert_eq!(output.status, Some(0), "{output:?}");
        output.stderr
    };
    eventually("a whole scrub is silent", WORK_MAX, || warnings(&cluster).is_empty().then_some(()));

    let path = cluster.temp_dir().join("foreign.db");
    let sql = "CREATE TABLE odd(a); CREATE INDEX i ON odd(a COLLATE rtrim);
        PRAGMA writable_schema = 1; UPDATE sqlite_schema SET sql = replace(sql, 'rtrim', 'absent')";
    rusqlite::Connection::open(&path).unwrap().execute_batch(sql).unwrap();
    let loaded = cluster.node(leader).request("POST", "/db/load", &std::fs::read(path).unwrap());
    assert_eq!(loaded.status(), 200, "{}", loaded.text());

    cluster.kill9(first);
    let partial = format!("compared only with {}:", cluster.node(second).id());
    eventually(&partial, WORK_MAX, || warnings(&cluster).contains(&partial).then_some(()));
    let log = cluster.node(leader).log_text();
    assert!(log.contains(&format!("not compared with {}: ", cluster.node(first).id())), "{log}");

    cluster.kill9(second);
    let output = warnings(&cluster);
    assert!(output.contains("no other node was compared"), "{output}");
    for output in [output, cluster.node(leader).log_text()] {
        assert!(output.contains("table odd was checked only by its checksums"), "{output}");
    }
}

#[test]
fn members_without_databases_keep_their_logs_and_await_a_healthy_leader() {
    let Some(mut cluster) = Cluster::start(plan()) else { return };
    plant_needle(&cluster);
    // Only the two victims will have the row `late`, and only in their logs.
    let [healthy, victim] = cluster.others(cluster.leader())[..] else { panic!("there are three") };
    let victims = [cluster.leader(), victim];
    cluster.kill9(healthy);
    cluster.node(victims[0]).execute(&["INSERT INTO quiet(v) VALUES('late')"]);
    for number in victims {
        cluster.kill9(number);
    }
    for number in victims {
        std::fs::remove_file(corrupt::database_in(cluster.node(number).directory())).unwrap();
        cluster.spawn(number);
        eventually("it runs", WORK_MAX, || {
            scrub_status(&cluster, number)["damage"].as_str().map(drop)
        });
        let read = cluster.node(number).get("/db/query?level=none&q=SELECT%20*%20FROM%20quiet");
        assert!(read.text().contains("is damaged"), "{}", read.text());
        let node = cluster.node(number);
        assert_eq!(node.get("/readyz").status(), 503, "it is not ready");
        // While entries are unapplied, a backup fails with 503 before the damage is reported.
        let backup = node.get("/db/backup?noleader");
        assert!(matches!(backup.status(), 500 | 503), "{}", backup.text());
        let backup = node.get("/db/backup?noleader&incomplete");
        assert_eq!(backup.status(), 500, "{}", backup.text());
        assert!(backup.text().contains("is damaged"), "{}", backup.text());
    }
    cluster.spawn(healthy);
    cluster.converge(2 * WORK_MAX);
    for node in &cluster.nodes {
        assert_eq!(node.rows("SELECT count(*), max(v) FROM quiet"), json!([[502, "late"]]));
    }
}

#[test]
fn a_leader_heals_a_page_before_it_writes_to_it() {
    let Some(mut cluster) = Cluster::start(Plan { flags: plan().flags, ..Plan::steady() }) else {
        return;
    };
    plant_needle(&cluster);
    let victim = cluster.others(cluster.leader())[0];
    cluster.kill9(victim);
    corrupt_needle(&cluster, victim);
    cluster.spawn(victim);
    cluster.await_all_ready(WORK_MAX);
    cluster.transfer(cluster.leader(), victim);
    cluster.node(victim).execute(&["UPDATE quiet SET v = upper(v) WHERE id = 500"]);
    cluster.converge(WORK_MAX);
    for number in 1..=3 {
        await_repaired(&cluster, number);
        assert_eq!(scrub_status(&cluster, number)["pages_healed"], u8::from(number == victim));
    }
}

#[test]
fn a_node_fetches_the_leaders_database_if_no_peer_has_its_page() {
    let Some(mut cluster) = Cluster::start(plan()) else { return };
    plant_needle(&cluster);
    let leader = cluster.leader();
    let victim = cluster.others(leader)[0];
    cluster.kill9(victim);
    corrupt_needle(&cluster, victim);
    cluster.node(leader).execute(&["UPDATE quiet SET v = upper(v) WHERE id = 500"]);
    for number in cluster.others(victim) {
        let file = corrupt::database_in(cluster.node(number).directory());
        eventually("the old page is gone", WORK_MAX, || {
            // Keep the log, so that the leader sends its database only if the node requests it.
            cluster.node(number).request("POST", "/snapshot?trailing_logs=1000", b"");
            (corrupt::count_text(&file, "500 AND SOME MORE") == 1).then_some(())
        });
    }
    cluster.node(leader).execute(&["CREATE TABLE over_the_old_frames AS SELECT zeroblob(99999)"]);
    cluster.spawn(victim);
    cluster.converge(WORK_MAX);
    await_repaired(&cluster, victim);
    cluster.node(victim).await_line("replaced with the leader's");
}

#[test]
fn healthy_followers_keep_their_pages_if_only_the_leader_differs() {
    let Some(mut cluster) = Cluster::start(Plan { flags: plan().flags, ..Plan::steady() }) else {
        return;
    };
    plant_needle(&cluster);
    let wrong = cluster.others(cluster.leader())[0];
    cluster.node_mut(wrong).terminate();
    corrupt_undetectably(&cluster, wrong);
    cluster.spawn(wrong);
    cluster.await_all_ready(WORK_MAX);
    cluster.transfer(cluster.leader(), wrong);
    cluster.node(wrong).execute(&["UPDATE quiet SET v = upper(v) WHERE id = 500"]);
    for number in cluster.others(wrong) {
        let node = cluster.node(number);
        eventually("it has asked the others", WORK_MAX, || {
            scrub_status(&cluster, number);
            node.log_text().contains("no majority has applied entry").then_some(())
        });
        assert_not_served(&cluster, number);
        assert_eq!(corrupt::count_text(&corrupt::database_in(node.directory()), NEEDLE), 1);
        assert!(!node.log_text().contains("replaced with the leader's"), "{}", node.log_text());
    }
    // Follow the advice in the error message.
    let healthy = cluster.others(wrong)[0];
    cluster.kill9(healthy);
    let file = cluster.temp_dir().join("rescued.db");
    let paths = [cluster.node(healthy).directory(), &file].map(|path| path.to_str().unwrap());
    let (_, _, output) = crate::support::server::run(&["rescue", paths[0], paths[1]]);
    assert!(file.exists() && corrupt::count_text(&file, NEEDLE) == 1, "{output}");
}

#[test]
fn an_index_page_that_all_nodes_have_lost_is_rebuilt() {
    let Some(mut cluster) = Cluster::start(Plan { flags: plan().flags, ..Plan::steady() }) else {
        return;
    };
    plant_needle(&cluster);
    cluster.node(cluster.leader()).execute(&["CREATE INDEX loud ON quiet(upper(v))"]);
    for node in &cluster.nodes {
        eventually("it has the index", WORK_MAX, || has_table(node, "loud").then_some(()));
    }
    // Stop the nodes first, because a running node also has the page in memory.
    let leader = cluster.leader();
    let all = [vec![leader], cluster.others(leader)].concat();
    for &number in all.iter().rev() {
        cluster.node_mut(number).terminate();
        let path = corrupt::database_in(cluster.node(number).directory());
        assert!(corrupt::flip_text(&path, &NEEDLE.to_uppercase()) > 0);
    }
    for &number in &all {
        cluster.spawn(number);
    }
    cluster.await_all_ready(WORK_MAX);
    for node in &cluster.nodes {
        node.request("POST", "/scrub", b"");
    }
    eventually("it is rebuilt", WORK_MAX, || {
        cluster.nodes.iter().filter_map(Node::pid).for_each(crate::support::raise_priority);
        cluster
            .nodes
            .iter()
            .any(|node| node.log_text().contains("is rebuilt without"))
            .then_some(())
    });
    for number in all {
        await_repaired(&cluster, number);
        assert_eq!(cluster.node(number).rows("PRAGMA integrity_check"), json!([["ok"]]));
    }
}

#[test]
fn a_diverged_follower_is_repaired_once_a_majority_applied_the_entry() {
    let Some(mut cluster) = Cluster::start(Plan { flags: plan().flags, ..Plan::steady() }) else {
        return;
    };
    plant_needle(&cluster);
    let leader = cluster.leader();
    let wrong = cluster.others(leader)[0];
    cluster.node_mut(wrong).terminate();
    corrupt_undetectably(&cluster, wrong);
    cluster.node(leader).execute(&["UPDATE quiet SET v = upper(v) WHERE id = 500"]);
    cluster.spawn(wrong);
    eventually("it takes the others' data", WORK_MAX, || {
        crate::support::raise_priority(cluster.node(wrong).pid()?);
        cluster.node(wrong).log_text().contains("was replaced with").then_some(())
    });
    await_repaired(&cluster, wrong);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn damage_that_checksums_miss_is_found_by_comparison_and_repaired() {
    let Some(mut scenario) =
        Scenario::begin("rot while down", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    plant_needle(&scenario.cluster);
    let victim = scenario.cluster.others(scenario.cluster.leader())[0];
    scenario.cluster.node_mut(victim).terminate();
    corrupt_undetectably(&scenario.cluster, victim);
    scenario.spawn(victim);
    scenario.cluster.await_all_ready(WORK_MAX);
    let differs = eventually("a comparison is made", WORK_MAX, || {
        let report = scrub(&scenario.cluster, victim);
        (report["comparison"]["result"] != "unknown").then_some(report)
    });
    let id = scenario.cluster.node(victim).id();
    assert_eq!(differs["comparison"]["result"], "differ", "{differs}");
    assert_eq!(differs["comparison"]["nodes"], json!([id]), "{differs}");
    await_repaired(&scenario.cluster, victim);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_repair_outlives_a_kill_and_a_change_of_leader() {
    let Some(mut scenario) = Scenario::begin("repair and kills", plan()) else { return };
    plant_needle(&scenario.cluster);
    let leader = scenario.cluster.leader();
    let victim = scenario.cluster.others(leader)[0];
    for turn in 0..4 {
        let reply = scenario.cluster.node(victim).request("POST", "/repair", b"");
        assert_eq!(reply.status(), 202, "{}", reply.text());
        if turn % 2 == 0 {
            let milliseconds = scenario.random.below(60);
            scenario.run_for(milliseconds);
            scenario.kill9(victim);
            scenario.spawn(victim);
        } else {
            let now = scenario.cluster.leader();
            scenario.kill9(now);
            scenario.spawn(now);
        }
        eventually("nothing is repaired any more", WORK_MAX, || {
            (scrub_status(&scenario.cluster, victim)["repairing"] == false).then_some(())
        });
        scenario.cluster.await_all_ready(WORK_MAX);
        scenario.await_writes(20);
    }
    scenario.end();
}

/// A node applies nothing while it awaits repair, so as leader it could acknowledge no writes.
#[test]
fn a_node_that_awaits_its_database_lets_others_lead() {
    let Some(mut scenario) = Scenario::begin("repair without a leader", plan()) else { return };
    // When the leader's process dies, the node with the lowest id campaigns first.
    let (victim, last) = (1, 3);
    if scenario.cluster.leader() != last {
        scenario.cluster.transfer(scenario.cluster.leader(), last);
    }
    scenario.cluster.node_mut(last).pause();
    let reply = scenario.cluster.node(victim).request("POST", "/repair", b"");
    assert_eq!(reply.status(), 202, "{}", reply.text());
    eventually("it applies nothing", WORK_MAX, || {
        scenario.cluster.node(victim).log_text().contains("is to be replaced").then_some(())
    });
    scenario.kill9(last);
    scenario.await_writes(50);
    eventually("it is repaired by another", WORK_MAX, || {
        (scrub_status(&scenario.cluster, victim)["repairing"] == false).then_some(())
    });
    assert_eq!(scrub_status(&scenario.cluster, victim)["last_repair_failure"], Value::Null);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_body_with_a_flipped_bit_is_fetched_again() {
    let flags = vec!["-raft-snap", "1000000", "-raft-snap-wal-size", "0"];
    let Some(mut scenario) = Scenario::begin("rot of a body", Plan { flags, ..Plan::steady() })
    else {
        return;
    };
    let leader = scenario.cluster.leader();
    // The changes of this load are too large for one log entry.
    let text = "CREATE TABLE loaded (v); INSERT INTO loaded VALUES(randomblob(6000000));";
    let load = scenario.cluster.node(leader).request("POST", "/db/load", text.as_bytes());
    assert_eq!(load.status(), 200, "{}", load.text());
    let victim = scenario.cluster.others(leader)[0];
    eventually("the follower has it", WORK_MAX, || {
        has_table(scenario.cluster.node(victim), "loaded").then_some(())
    });
    scenario.kill9(victim);
    corrupt::lose_wal_states(scenario.cluster.node(victim).directory());
    let bodies = std::fs::read_dir(scenario.cluster.node(victim).directory().join("bodies"));
    let body = bodies.expect("the folder is there").next().expect("a body is kept");
    corrupt::flip(&body.expect("it can be read").path(), 50);
    scenario.spawn(victim);
    scenario.cluster.await_all_ready(WORK_MAX);
    let has_logged = |text: &str| scenario.cluster.node(victim).log_text().contains(text);
    assert!(has_logged("is damaged: its SHA-256 does not match its name"));
    // The body may arrive before the peer's response to the request for it.
    eventually("another hands it over", WORK_MAX, || has_logged("has supplied body").then_some(()));
    scenario.end();
}

#[test]
fn a_node_whose_identity_no_peer_lists_refuses_and_joins_again_as_new() {
    let Some(mut scenario) =
        Scenario::begin("rot of an identity", Plan { flags: plan().flags, ..Plan::steady() })
    else {
        return;
    };
    let leader = scenario.cluster.leader();
    let victim = scenario.cluster.others(leader)[0];
    scenario.kill9(victim);
    let directory = scenario.cluster.node(victim).directory().to_owned();
    for name in ["identity", "identity.copy"] {
        corrupt::flip(&directory.join(name), 30);
    }
    let mut files = std::fs::read_dir(directory.join("db")).unwrap().flatten();
    let name = files.find(|file| file.file_name().to_string_lossy().starts_with("member-"));
    std::fs::remove_file(name.unwrap().path()).unwrap();
    scenario.cluster.move_node(victim);
    scenario.cluster.spawn(victim);
    let status = scenario.cluster.node_mut(victim).await_exit(WORK_MAX);
    assert!(!status.success(), "it starts without an identity");
    let log = scenario.cluster.node(victim).log_text();
    assert!(log.contains("identity is damaged") && log.contains("quorlited forget"), "{log}");

    let forget = std::process::Command::new(server_program())
        .arg("forget")
        .arg(&directory)
        .output()
        .expect("it can be run");
    assert!(forget.status.success(), "{}", String::from_utf8_lossy(&forget.stderr));
    assert!(
        corrupt::last_segment_in(&directory.join("forgotten-1")).exists(),
        "nothing is deleted"
    );
    let address = scenario.cluster.node(leader).advertised;
    scenario.cluster.node_mut(victim).join = vec![address];
    scenario.spawn(victim);
    scenario.cluster.await_all_ready(WORK_MAX);
    scenario.end();
}
