//! Tests backups and the archive after a takeover, when the survivor and the old voter share a
//! target but write diverging timelines.
//!
//! These are quick tests.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use super::{ALL, fill, insert, names_in, quorlite, take_over};
use crate::client::program::RunOutput;
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::support::eventually;

/// Starts a voter and a replica that have the row `both` and share a backup target.
fn start(mut plan: Value) -> Cluster {
    let mut cluster = Cluster::prepare(Plan::default()).expect("proxies need no rights");
    plan["type"] = json!("file");
    plan["sub"] = json!({ "dir": cluster.temp_dir().join("backups"), "name": "db" });
    let config = config(&cluster);
    fs::write(&config, plan.to_string()).expect("it is written");
    for number in [1, 2] {
        cluster.add_node();
        cluster
            .node_mut(number)
            .launch_options
            .flags
            .extend(["-auto-backup", &config].map(str::to_owned));
    }
    cluster.node_mut(2).launch_options.flags.push("-raft-non-voter".to_owned());
    cluster.node_mut(2).join = vec![cluster.node(1).advertised];
    cluster.spawn(1);
    cluster.spawn(2);
    fill(cluster)
}

fn config(cluster: &Cluster) -> String {
    cluster.temp_dir().join("backups.json").display().to_string()
}

fn with_target(cluster: &Cluster, number: usize, words: &[&str]) -> RunOutput {
    quorlite(cluster, number, &[words, &["--from", &config(cluster)]].concat())
}

/// Restores the state that `options` select into a file and returns its rows, or `None` on failure.
fn restored(cluster: &Cluster, number: usize, options: &[&str]) -> Option<Vec<String>> {
    let file = cluster.temp_dir().join("restored.db");
    fs::remove_file(&file).ok();
    let words = [&["restore", "-o", file.to_str()?], options].concat();
    (with_target(cluster, number, &words).status == Some(0)).then_some(())?;
    let database = rusqlite::Connection::open(&file).ok()?;
    database.prepare(ALL).is_ok().then(|| names_in(&file))
}

fn await_restored(cluster: &Cluster, number: usize, options: &[&str], rows: &[&str]) {
    eventually("the target has the rows", CONVERGE_MAX, || {
        (restored(cluster, number, options)? == rows).then_some(())
    });
}

/// Inserts a row, waits until the archive has it, and returns the index of its entry.
fn archive(cluster: &Cluster, number: usize, name: &str) -> u64 {
    eventually("the archive has a copy", CONVERGE_MAX, || {
        let status = cluster.node(number).get_json("/status");
        status["auto_backups"]["log"]["last_copy_entry"].as_u64()
    });
    insert(cluster, number, name);
    eventually("the archive has the row", CONVERGE_MAX, || {
        let listed = with_target(cluster, number, &["history", "--json", "--grep", name]).stdout;
        listed.lines().next()?.parse::<Value>().ok()?["entry"].as_u64()
    })
}

#[test]
fn a_restore_is_ambiguous_after_old_voter_writes_until_the_survivor_claims() {
    for timestamp in [false, true] {
        let mut cluster =
            start(json!({ "interval": "1s", "timestamp": timestamp, "no_compress": true }));
        await_restored(&cluster, 1, &["--newest-copy"], &["both"]);
        cluster.kill9(1);
        take_over(&cluster, 2);
        insert(&cluster, 2, "new");
        await_restored(&cluster, 2, &["--newest-copy"], &["both", "new"]);
        cluster.node_mut(2).terminate();

        cluster.spawn(1);
        insert(&cluster, 1, "old");
        cluster.node(1).await_line("stores no backup there yet");
        assert_eq!(restored(&cluster, 1, &["--newest-copy"]).unwrap(), ["both", "new"]);
        quorlite(&cluster, 1, &["backups", "sync"]).fails(1, "another cluster has written");
        assert_eq!(restored(&cluster, 1, &["--newest-copy"]), None);
        cluster.kill9(1);
        cluster.spawn(2);
        insert(&cluster, 2, "new");
        quorlite(&cluster, 2, &["backups", "claim", "--yes"]).expect();
        assert_eq!(restored(&cluster, 1, &["--newest-copy"]).unwrap(), ["both", "new"]);
        if !timestamp {
            assert_eq!(names_in(&cluster.temp_dir().join("backups/db")), ["both", "new"]);
        }
    }
}

#[test]
fn times_and_entries_are_found_on_both_sides_of_a_lagging_takeover() {
    let mut cluster = start(json!({ "interval": "24h", "timestamp": true, "log": "1s" }));
    let shared = archive(&cluster, 1, "shared");
    cluster.converge(CONVERGE_MAX);
    cluster.node_mut(2).terminate();
    let lost = archive(&cluster, 1, "lost");
    let now = || {
        // Entries are dated in milliseconds.
        sleep(Duration::from_millis(2));
        let now = jiff::Timestamp::now().to_string();
        sleep(Duration::from_millis(2));
        now
    };
    let earlier = now();
    archive(&cluster, 1, "missed");
    cluster.kill9(1);
    cluster.spawn(2);
    eventually("the replica answers", CONVERGE_MAX, || {
        cluster.node(2).try_request("GET", "/readyz", b"").ok()
    });
    take_over(&cluster, 2);
    insert(&cluster, 2, "new");
    quorlite(&cluster, 2, &["backups", "sync"]).fails(1, "a restore would ask");
    quorlite(&cluster, 2, &["backups", "claim", "--yes"]).expect();
    let later = now();
    archive(&cluster, 2, "newest");

    let at = |moment: &str| restored(&cluster, 2, &["--at", moment]).unwrap();
    assert_eq!(at(&earlier), ["both", "lost", "shared"]);
    assert_eq!(at(&later), ["both", "new", "shared"]);
    assert_eq!(at("latest"), ["both", "new", "newest", "shared"]);

    let shared = shared.to_string();
    assert_eq!(restored(&cluster, 2, &["--before", &shared]).unwrap(), ["both"]);
    let output = with_target(&cluster, 2, &["revert", &lost.to_string(), "--yes"]);
    assert_ne!(output.status, Some(0), "this cluster never had that entry: {output:?}");
    with_target(&cluster, 2, &["revert", &shared, "--yes"]).expect();
    assert_eq!(cluster.node(2).rows(ALL), json!([["both"], ["new"], ["newest"]]));

    // The old voter does not know of the takeover, and continues its own timeline.
    cluster.node_mut(2).terminate();
    cluster.spawn(1);
    insert(&cluster, 1, "old");
    let list = fs::read_to_string(cluster.temp_dir().join("backups/db.log/timelines")).unwrap();
    let old = ["--at", "latest", "--timeline", list.lines().next().unwrap()];
    await_restored(&cluster, 1, &old, &["both", "lost", "missed", "old", "shared"]);
    assert_eq!(restored(&cluster, 1, &old[..2]), None, "the claim is void");
}
