//! Tests restores and verification when the archive has missing or damaged files, or files of
//! another cluster.

use std::fs;

use serde_json::json;

use super::{
    applied_index, archive_fields, assert_refused, await_archive_status, await_archived,
    await_backup_at, contents, fill_log_file, log_files, restored, restored_after, start_archiving,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;

#[test]
fn a_bad_log_file_is_reported_with_the_last_restorable_entry() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    let (good, state) = (fill_log_file(&server), contents(&server));
    fill_log_file(&server);
    fill_log_file(&server);
    server.kill9();
    let files = log_files(&target);
    let [first, whole] = [0, 1].map(|at| fs::read(&files[at]).unwrap());
    let mut flipped = whole.clone();
    flipped[5000] ^= 1;
    let advice = format!("--before {}", good + 1);
    for (bytes, reason) in
        [(&flipped[..], "damaged"), (&whole[..900], "cut short"), (&first, "another file")]
    {
        fs::write(&files[1], bytes).unwrap();
        assert_refused(restored(&target, &["--at", "latest"]), 7, &[reason, &advice]);
    }
    fs::remove_file(&files[1]).unwrap();
    assert_refused(restored(&target, &["--at", "latest"]), 7, &["is missing", &advice]);
    assert_eq!(restored_after(&target, good), Ok(state));
}

#[test]
fn verification_finds_a_gap_and_an_older_backup_replaces_a_damaged_one() {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    let mut server = start_archiving(&target.config(&more));
    fill_log_file(&server);
    fill_log_file(&server);
    server.kill9();
    fs::remove_file(&log_files(&target)[0]).unwrap();
    more["interval"] = json!("100ms");
    target.config(&more);
    server.start();
    let has_failed = || server.log().contains("has failed verification").then_some(());
    eventually("the hole is found", WAIT_MAX, has_failed);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_backup_at(&server, applied_index(&server));
    let log = await_archive_status(&server, "a proof", |log| {
        log["proven"] == status(&server)["last_name"]
    });
    let (entry, state) = (applied_index(&server), contents(&server));
    server.kill9();
    fs::write(target.dir().join(log["proven"].as_str().unwrap()), "spoilt").unwrap();
    assert_eq!(restored_after(&target, entry), Ok(state));
}

#[test]
fn two_clusters_at_one_target_are_never_mixed() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let servers = [start_archiving(&config), start_archiving(&config)];
    for server in servers.iter().rev() {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(server);
    }
    for server in &servers {
        let timeline = status(server)["log"]["timeline"].take();
        let timeline = timeline.as_str().unwrap();
        assert_refused(restored(&target, &["--at", "latest"]), 2, &["--timeline", timeline]);
        let result = restored(&target, &["--at", "latest", "--timeline", timeline]);
        assert_eq!(result, Ok(contents(server)));
    }
}

#[test]
fn a_failed_verification_raises_an_alarm() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    fill_log_file(&server);
    let first = status(&server)["last_name"].take();
    server.kill9();
    fs::write(target.dir().join(first.as_str().unwrap()), "spoilt").unwrap();
    // Without its catalogue, the node takes one backup immediately and then none for a long time.
    fs::remove_file(target.dir().join("b.gz.catalogue.json")).unwrap();
    server.start();
    await_archive_status(&server, "an alarm", |log| {
        log["alarm"].to_string().contains("failed verification")
    });
    assert!(server.get("/readyz?backup_max_age=1h").text().contains("failed verification"));
    assert!(server.get("/metrics").text().contains("\nquorlite_archive_proof_failed 1"));
}
