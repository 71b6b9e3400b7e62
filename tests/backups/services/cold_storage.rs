//! Tests that `backups sync` succeeds only if a restore would, even after the bucket has lost a
//! file or moved it to cold storage (a storage class that cannot be read directly).

use rustix::process::Signal;

use super::model::ModelBucket;
use super::{filled, restore};
use crate::backups::test_target::{WAIT_MAX, status};
use crate::backups::urls::client;
use crate::support::eventually;
use crate::support::server::Server;

const BACKUPS: &str = "_quorlite.db.gz";
const LOG_FILES: &str = ".log/0000";

/// Moves all objects whose keys contain `part` to the storage class `class`. If `is_cold` is set,
/// they can no longer be read.
fn transition(bucket: &ModelBucket, part: &str, class: &'static str, is_cold: bool) {
    let mut service = bucket.service();
    let keys: Vec<_> = service.objects.keys().filter(|key| key.contains(part)).cloned().collect();
    assert!(!keys.is_empty(), "{part}");
    service.classes.extend(keys.into_iter().map(|key| (key, (class, is_cold))));
}

fn sequence(node: &Server) -> u64 {
    status(node)["sequence"].as_u64().unwrap()
}

#[test]
fn a_sync_replaces_what_a_restore_cannot_read() {
    for (options, parts) in [
        ("", &[BACKUPS][..]),
        ("", &[LOG_FILES]),
        ("&append_only=true", &[BACKUPS, LOG_FILES]),
        ("&log=off", &[BACKUPS]),
    ] {
        let bucket = ModelBucket::start();
        let url = format!("{}{options}", bucket.url);
        let node = filled(&url);
        for _ in 0..3 {
            node.execute(&["INSERT INTO t VALUES(3)"]);
            client(&node, &[], "backups sync", 0);
        }
        let before = sequence(&node);
        parts.iter().for_each(|part| transition(&bucket, part, "DEEP_ARCHIVE", true));
        for _ in 0..2 {
            client(&node, &[], "backups sync", 0);
            assert_eq!(sequence(&node), before + 1, "{options} {parts:?}");
        }
        let newest = if options == "&log=off" { " --newest-copy" } else { "" };
        restore(&node, &format!("{url}{newest}"), 5);
        node.execute(&["INSERT INTO t VALUES(6)"]);
        client(&node, &[], "backups sync", 0);
        restore(&node, &format!("{url}{newest}"), 6);
        client(&node, &[], "backups now", 0);
    }
}

#[test]
fn archiving_continues_after_a_restart_although_the_last_log_file_is_cold() {
    for options in ["", "&append_only=true"] {
        let bucket = ModelBucket::start();
        let url = format!("{}{options}", bucket.url);
        let mut node = filled(&url);
        client(&node, &[], "backups sync", 0);
        // A node saves its receipts when it stops, or else hours before a file can become cold.
        node.terminate(Signal::TERM);
        transition(&bucket, LOG_FILES, "GLACIER", true);
        node.start();
        for rows in 3..=4 {
            node.execute(&["INSERT INTO t VALUES(3)"]);
            client(&node, &[], "backups sync", 0);
            restore(&node, &url, rows);
            node.restart();
        }
    }
}

#[test]
fn a_cold_last_log_file_without_a_receipt_begins_a_new_timeline() {
    for options in ["", "&append_only=true"] {
        let bucket = ModelBucket::start();
        let url = format!("{}{options}", bucket.url);
        let mut node = filled(&url);
        client(&node, &[], "backups sync", 0);
        let timeline = status(&node)["log"]["timeline"].clone();
        node.terminate(Signal::TERM);
        for file in std::fs::read_dir(node.directory()).unwrap().flatten() {
            if file.file_name().to_string_lossy().starts_with("log-receipts-") {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
        transition(&bucket, LOG_FILES, "GLACIER", true);
        let cold = bucket.service().classes.clone();
        node.start();
        for rows in 3..=4 {
            node.execute(&["INSERT INTO t VALUES(3)"]);
            client(&node, &[], "backups sync", 0);
            restore(&node, &url, rows);
            client(&node, &[], "backups now", 0);
            assert_eq!(node.get("/readyz?backup_max_age=26h").status(), 200, "{}", node.log());
            assert!(!node.log().contains("cannot check the files"), "{}", node.log());
            node.restart();
        }
        client(&node, &[], "backups sync", 0);
        assert_ne!(status(&node)["log"]["timeline"], timeline);
        assert!(cold.keys().all(|key| bucket.service().objects.contains_key(key)));
    }
}

#[test]
fn a_restore_that_needs_a_cold_log_file_fails_and_names_the_remedy() {
    let (bucket, other) = (ModelBucket::start(), Server::fresh());
    drop(filled(&bucket.url));
    transition(&bucket, LOG_FILES, "GLACIER", true);
    let file = other.temp_dir().join("got.db");
    let line = format!("restore --from {} -o {}", bucket.url, file.display());
    assert!(client(&other, &[], &line, 3).contains("restore-object") && !file.exists());
}

#[test]
fn a_probe_fails_until_a_cold_backup_is_replaced() {
    let bucket = ModelBucket::start();
    let node = filled(&bucket.url);
    let probe = || node.get("/readyz?backup_max_age=26h");
    bucket.service().denied = vec!["PUT /copies/app/2"];
    transition(&bucket, BACKUPS, "GLACIER", true);
    eventually("the alarm", WAIT_MAX, || probe().text().contains("cold storage").then_some(()));
    client(&node, &[], "backups sync", 1);
    bucket.service().denied.clear();
    client(&node, &[], "backups sync", 0);
    restore(&node, &bucket.url, 2);
    assert_eq!(probe().status(), 200);
}

#[test]
fn a_class_that_can_be_read_or_that_the_user_has_chosen_causes_no_backup() {
    for (options, class, is_cold) in [
        ("", "GLACIER_IR", false),
        ("", "GLACIER", false),
        ("&log=off&storage_class=GLACIER", "GLACIER", true),
    ] {
        let bucket = ModelBucket::start();
        let node = filled(&format!("{}{options}", bucket.url));
        let before = sequence(&node);
        transition(&bucket, BACKUPS, class, is_cold);
        client(&node, &[], "backups sync", 0);
        assert_eq!(sequence(&node), before, "{class}");
        let notes = node.get("/doctor").json()["notes"].to_string();
        assert_eq!(notes.contains("cold-storage"), is_cold, "{notes}");
    }
}

#[test]
fn a_sync_makes_up_for_a_log_file_that_an_append_only_bucket_lacks() {
    let bucket = ModelBucket::start();
    let node = filled(&format!("{}&append_only=true", bucket.url));
    let lost = bucket.service().objects.keys().rfind(|key| key.contains(LOG_FILES)).cloned();
    bucket.service().objects.remove(&lost.unwrap());
    node.execute(&["INSERT INTO t VALUES(3)"]);
    client(&node, &[], "backups sync", 0);
    restore(&node, &bucket.url, 3);
}
