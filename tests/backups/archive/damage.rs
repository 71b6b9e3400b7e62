//! Tests restores and verification when the archive has missing or damaged files, or files of
//! another cluster.

use std::fs;

use serde_json::json;

use super::{
    after, applied, archiving, assert_refused, await_archived, await_copy, await_log, contents,
    fields, fill_file, log_files, restored,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;

#[test]
fn a_bad_log_file_names_the_last_good_moment() {
    let target = TestTarget::new();
    let mut server = archiving(&target.config(&fields()));
    let (good, state) = (fill_file(&server), contents(&server));
    fill_file(&server);
    fill_file(&server);
    server.kill9();
    let files = log_files(&target);
    let [first, whole] = [0, 1].map(|at| fs::read(&files[at]).unwrap());
    let mut flipped = whole.clone();
    flipped[5000] ^= 1;
    let way = format!("--before {}", good + 1);
    for (bytes, why) in
        [(&flipped[..], "damaged"), (&whole[..900], "cut short"), (&first, "another file")]
    {
        fs::write(&files[1], bytes).unwrap();
        assert_refused(restored(&target, &["--at", "latest"]), 7, &[why, &way]);
    }
    fs::remove_file(&files[1]).unwrap();
    assert_refused(restored(&target, &["--at", "latest"]), 7, &["is missing", &way]);
    assert_eq!(after(&target, good), Ok(state));
}

#[test]
fn the_proof_finds_a_hole_and_an_older_copy_replaces_a_bad_one() {
    let (target, mut more) = (TestTarget::new(), fields());
    let mut server = archiving(&target.config(&more));
    fill_file(&server);
    fill_file(&server);
    server.kill9();
    fs::remove_file(&log_files(&target)[0]).unwrap();
    more["interval"] = json!("100ms");
    target.config(&more);
    server.start();
    let has_failed = || server.log().contains("has failed its proof").then_some(());
    eventually("the hole is found", WAIT_MAX, has_failed);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_copy(&server, applied(&server));
    let log = await_log(&server, "a proof", |log| log["proven"] == status(&server)["last_name"]);
    let (entry, state) = (applied(&server), contents(&server));
    server.kill9();
    fs::write(target.folder().join(log["proven"].as_str().unwrap()), "spoilt").unwrap();
    assert_eq!(after(&target, entry), Ok(state));
}

#[test]
fn two_clusters_at_one_place_are_never_mixed() {
    let target = TestTarget::new();
    let config = target.config(&fields());
    let servers = [archiving(&config), archiving(&config)];
    for server in servers.iter().rev() {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(server);
    }
    for server in &servers {
        let timeline = status(server)["log"]["timeline"].take();
        let timeline = timeline.as_str().unwrap();
        assert_refused(restored(&target, &["--at", "latest"]), 2, &["--timeline", timeline]);
        let found = restored(&target, &["--at", "latest", "--timeline", timeline]);
        assert_eq!(found, Ok(contents(server)));
    }
}

#[test]
fn a_failed_proof_is_an_alarm() {
    let target = TestTarget::new();
    let mut server = archiving(&target.config(&fields()));
    fill_file(&server);
    let first = status(&server)["last_name"].take();
    server.kill9();
    fs::write(target.folder().join(first.as_str().unwrap()), "spoilt").unwrap();
    // Without its catalogue, the node takes one backup immediately and then none for a long time.
    fs::remove_file(target.folder().join("b.gz.catalogue.json")).unwrap();
    server.start();
    await_log(&server, "an alarm", |log| log["alarm"].to_string().contains("failed its proof"));
    assert!(server.get("/readyz?backup_max_age=1h").text().contains("failed its proof"));
    assert!(server.get("/metrics").text().contains("\nquorlite_archive_proof_failed 1"));
}
