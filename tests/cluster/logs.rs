//! Tests that a member whose Raft log is damaged, truncated or outdated recovers from its peers,
//! and meanwhile helps to elect no leader that is missing acknowledged writes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::client::program::{RunOutput, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::support::faults::Fault;
use crate::support::{corrupt, eventually};

/// Enough rows to fill several blocks of the log.
const ROWS: usize = 30;

const DISTRUSTS_LOG: &str = "may have lost entries or a vote";

/// A cluster with an empty table, which a checkpoint covers on every node.
fn cluster() -> Option<Cluster> {
    let mut cluster = Cluster::start(Plan { has_faults: true, ..Plan::default() })?;
    write(&cluster, "CREATE TABLE t (v UNIQUE)");
    cluster.converge(CONVERGE_MAX);
    for node in &cluster.nodes {
        node.request("POST", "/snapshot?trailing_logs=1000", b"");
    }
    Some(cluster)
}

fn write(cluster: &Cluster, sql: &str) {
    eventually("a write succeeds", CONVERGE_MAX, || {
        // Do not use `try_write`, because a large write can exceed its timeout on every attempt.
        let (leader, body) = (cluster.node(cluster.current_leader()?), json!([sql]).to_string());
        let reply = leader.try_request("POST", "/db/execute", body.as_bytes()).ok()?;
        reply.is_success().then_some(())
    });
}

fn row(round: &str, number: usize) -> String {
    format!("row {number} of {round}.")
}

fn fill(cluster: &Cluster, round: &str) {
    for number in 0..ROWS {
        let (text, padding) = (row(round, number), "x".repeat(200));
        write(cluster, &format!("INSERT OR IGNORE INTO t VALUES('{text}{padding}')"));
    }
}

fn await_rows(cluster: &Cluster, number: usize, rows: usize) {
    let target = "/db/query?level=none&q=SELECT%20count(*)%20FROM%20t";
    eventually("the node has all rows", CONVERGE_MAX, || {
        let response = cluster.node(number).get_json(target);
        (response["results"][0]["values"] == json!([[rows]])).then_some(())
    });
}

fn segment(cluster: &Cluster, number: usize) -> PathBuf {
    corrupt::last_segment_in(cluster.node(number).directory())
}

fn cut_in_half(path: &Path) {
    let mut bytes = fs::read(path).expect("it can be read");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("it is not empty");
    bytes.truncate(used / 2);
    fs::write(path, bytes).expect("it can be written");
}

#[test]
fn a_leader_or_follower_with_a_damaged_log_heals_and_counts_again() {
    let Some(mut cluster) = cluster() else { return };
    let kinds = ["last record", "middle", "shortened", "missing", "unreadable"];
    for (round, kind) in kinds.into_iter().enumerate() {
        fill(&cluster, kind);
        let leader = cluster.leader();
        let victim = if round % 2 == 0 { cluster.others(leader)[0] } else { leader };
        await_rows(&cluster, victim, ROWS * (round + 1));
        cluster.kill9(victim);
        let path = segment(&cluster, victim);
        match kind {
            "last record" => assert!(corrupt::flip_text(&path, &row(kind, ROWS - 1)) > 0),
            "middle" => assert!(corrupt::flip_text(&path, &row(kind, ROWS / 2)) > 0),
            "shortened" => cut_in_half(&path),
            "missing" => fs::remove_file(&path).unwrap(),
            _ => cluster.begin_fault(victim, Fault::BadBlock(path.metadata().unwrap().ino())),
        }
        cluster.spawn(victim);
        await_rows(&cluster, victim, ROWS * (round + 1));
        // Without the healed node there is no majority now.
        let other = cluster.others(victim)[0];
        write(&cluster, "PRAGMA user_version = 1");
        cluster.converge(CONVERGE_MAX);
        cluster.kill9(other);
        write(&cluster, "PRAGMA user_version = 2");
        cluster.spawn(other);
        cluster.await_all_ready(CONVERGE_MAX);
    }
    cluster.converge(CONVERGE_MAX);
}

#[test]
fn a_follower_restored_from_a_disk_image_catches_up() {
    let Some(mut cluster) = cluster() else { return };
    let victim = cluster.others(cluster.leader())[0];
    let (directory, image) =
        (cluster.node(victim).directory().to_owned(), cluster.temp_dir().join("image"));
    cluster.kill9(victim);
    assert!(Command::new("cp").arg("-a").args([&directory, &image]).status().unwrap().success());
    cluster.spawn(victim);
    fill(&cluster, "after the image");
    await_rows(&cluster, victim, ROWS);
    cluster.kill9(victim);
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&image, &directory).unwrap();
    cluster.spawn(victim);
    await_rows(&cluster, victim, ROWS);
    cluster.converge(CONVERGE_MAX);
}

const TWO_COPIES: &str = "two copies";

/// Stops all nodes after writes that one follower has missed. Returns the leader, the follower that
/// has the writes, and the follower that missed them.
fn stop_with_two_copies(cluster: &mut Cluster) -> [usize; 3] {
    let leader = cluster.leader();
    let [victim, lagging] = cluster.others(leader)[..] else { panic!("there are three nodes") };
    cluster.kill9(lagging);
    fill(cluster, TWO_COPIES);
    await_rows(cluster, leader, ROWS);
    cluster.kill9(victim);
    cluster.kill9(leader);
    corrupt::lose_wal_states(cluster.node(victim).directory());
    [leader, victim, lagging]
}

fn erase_half(cluster: &Cluster, number: usize, byte: u8) {
    // Later entries hold the row too, but not its statement.
    let statement = format!("VALUES('{}", row(TWO_COPIES, ROWS / 2));
    corrupt::erase_log_from(cluster.node(number).directory(), &statement, byte);
}

fn start_without_electing(cluster: &mut Cluster, victim: usize, lagging: usize) {
    cluster.spawn(victim);
    cluster.spawn(lagging);
    for number in [victim, lagging] {
        eventually("both ask for pre-votes", CONVERGE_MAX, || {
            let (role, _) = cluster.role(number)?;
            assert_ne!(role, "Leader", "node {number} lacks acknowledged writes");
            (role == "Candidate").then_some(())
        });
    }
    cluster.node(victim).await_line(DISTRUSTS_LOG);
}

fn client(cluster: &Cluster, number: usize, words: &[&str]) -> RunOutput {
    let host = cluster.node(number).http.to_string();
    quorlite_alone(cluster.temp_dir(), &[&["-H", &host], words].concat()).run()
}

#[test]
fn a_node_that_lost_entries_elects_no_leader_without_them() {
    for kind in ["flipped", "zeros", "0xFF", "zeros in the watermark too"] {
        let Some(mut cluster) = cluster() else { return };
        let [leader, victim, lagging] = stop_with_two_copies(&mut cluster);
        let path = segment(&cluster, victim);
        match kind {
            "flipped" => assert!(corrupt::flip_text(&path, &row(TWO_COPIES, ROWS / 2)) > 0),
            "zeros" => erase_half(&cluster, victim, 0),
            "0xFF" => erase_half(&cluster, victim, u8::MAX),
            _ => {
                erase_half(&cluster, victim, 0);
                corrupt::overwrite(&path.with_file_name("watermark"), 0, &[0; 1024]);
            }
        }
        start_without_electing(&mut cluster, victim, lagging);
        cluster.spawn(leader);
        for number in 1..=3 {
            await_rows(&cluster, number, ROWS);
        }
    }
}

#[test]
fn a_takeover_ends_the_wait_for_a_voter_that_is_gone() {
    let Some(mut cluster) = cluster() else { return };
    let [_, victim, lagging] = stop_with_two_copies(&mut cluster);
    erase_half(&cluster, victim, 0);
    start_without_electing(&mut cluster, victim, lagging);
    let report = cluster.node(lagging).get("/readyz").text();
    assert!(report.contains("quorlite takeover"), "{report}");
    client(&cluster, victim, &["takeover", "-y"]).expect();
    client(&cluster, lagging, &["rejoin"]).expect();
    await_rows(&cluster, lagging, ROWS / 2);
}

#[test]
fn two_of_three_elect_a_leader_after_a_power_cut_that_tears_their_last_write() {
    let plan = Plan { has_power_cuts: true, ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    write(&cluster, "CREATE TABLE t (v UNIQUE)");
    fill(&cluster, "before the cut");
    cluster.converge(CONVERGE_MAX);
    let left = cluster.others(cluster.leader());
    (1..=3).for_each(|number| cluster.node_mut(number).pause());
    (1..=3).for_each(|number| _ = cluster.kill9(number));
    for &number in &left {
        // Only a later sector of the next batch has reached the disk.
        let path = segment(&cluster, number);
        let used = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
        corrupt::overwrite(&path, used.next_multiple_of(512) + 1024, &[7; 512]);
        cluster.spawn(number);
    }
    fill(&cluster, "after the cut");
    for number in left {
        await_rows(&cluster, number, 2 * ROWS);
        assert!(!cluster.node(number).log_text().contains(DISTRUSTS_LOG), "node {number}");
    }
}

#[test]
fn a_member_keeps_the_writes_that_the_others_have_lost_without_a_trace() {
    for is_compacted in [false, true] {
        recover_lost_writes(is_compacted, "restore FILE --table NAME --only-missing");
    }
}

/// Makes a cluster lose writes that one member still has. Asserts that this member's alarm
/// recommends `command`, and that running it recovers the writes.
pub(crate) fn recover_lost_writes(is_compacted: bool, command: &str) {
    let Some(mut cluster) = cluster() else { return };
    let [keeper, victim, lagging] = stop_with_two_copies(&mut cluster);
    erase_half(&cluster, victim, 0);
    fs::remove_file(segment(&cluster, victim).with_file_name("watermark")).unwrap();
    cluster.spawn(victim);
    cluster.spawn(lagging);
    // Write to another table, so that the keys of the lost rows stay free.
    write(&cluster, "CREATE TABLE IF NOT EXISTS later (v)");
    if is_compacted {
        (0..ROWS).for_each(|_| write(&cluster, "INSERT INTO later VALUES(1)"));
        cluster.node(cluster.leader()).request("POST", "/snapshot?trailing_logs=1", b"");
    }
    cluster.spawn(keeper);
    let alarm = |cluster: &Cluster| {
        cluster.node(keeper).get_json("/status?key=store.quorlite")["lost_writes"].take()
    };
    let advice =
        eventually("the alarm", CONVERGE_MAX, || alarm(&cluster).as_str().map(str::to_owned));
    cluster.await_all_ready(CONVERGE_MAX);
    await_rows(&cluster, keeper, ROWS / 2);
    assert!(cluster.node(keeper).get("/metrics").text().contains("lost_writes 1\n"));
    assert!(client(&cluster, victim, &["nodes"]).stderr.contains(&advice));

    let advice = advice.replace("NAME", "t");
    let commands: Vec<Vec<&str>> =
        advice.split('`').skip(1).step_by(2).map(|words| words.split(' ').collect()).collect();
    assert!(client(&cluster, keeper, &commands[0][1..]).stdout.contains("later"));
    let expected = command.replace("NAME", "t").replace("FILE", commands[1][2]);
    assert_eq!(commands[1][1..].join(" "), expected);
    client(&cluster, keeper, &commands[1][1..]).expect();
    for number in 1..=3 {
        await_rows(&cluster, number, ROWS);
    }
    fs::remove_file(commands[1][2]).unwrap();
    assert!(alarm(&cluster).is_null());
}

#[test]
fn a_leader_that_cannot_read_an_entry_or_its_body_sends_the_database() {
    let Some(mut cluster) = cluster() else { return };
    for (round, kind) in ["record", "body"].into_iter().enumerate() {
        let lagging = cluster.others(cluster.leader())[0];
        cluster.kill9(lagging);
        fill(&cluster, kind);
        // These entries push the rows out of memory. The last one has a body.
        for bytes in [900_000, 900_000, 900_000, 900_000, 900_000, 900_000, 6_000_000] {
            write(&cluster, &format!("CREATE TABLE IF NOT EXISTS {kind} (b)"));
            write(&cluster, &format!("INSERT INTO {kind} VALUES(randomblob({bytes}))"));
        }
        for number in cluster.others(lagging) {
            await_rows(&cluster, number, ROWS * (round + 1));
        }
        let leader = cluster.leader();
        if kind == "record" {
            assert!(corrupt::flip_text(&segment(&cluster, leader), &row(kind, ROWS / 2)) > 0);
        } else {
            for body in fs::read_dir(cluster.node(leader).directory().join("bodies")).unwrap() {
                corrupt::flip(&body.unwrap().path(), 50);
            }
        }
        cluster.spawn(lagging);
        cluster.await_all_ready(CONVERGE_MAX);
        cluster.converge(CONVERGE_MAX);
        await_rows(&cluster, lagging, ROWS * (round + 1));
        let log = cluster.node(leader).log_text();
        let has_dropped = log.matches("the log now begins after entry").count() > round;
        assert!(has_dropped || cluster.leader() != leader, "{kind}: {log}");
        assert!(cluster.node_mut(leader).exit_status().is_none(), "{kind}: {log}");
    }
}
