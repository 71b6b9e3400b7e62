//! Tests the differences between providers of S3 that must not harm backups: other ETags for the
//! same bytes, ignored conditions, and buckets of the same name.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::model::ModelBucket;
use super::{filled, restore};
use crate::backups::test_target::{WAIT_MAX, status};
use crate::backups::urls::{client, node_with};
use crate::support::eventually;
use crate::support::server::Server;

const BACKUPS: &str = "_quorlite.db.gz";

fn records(bucket: &ModelBucket) -> Vec<Value> {
    let text = bucket.service().objects["app/quorlite.db.gz.catalogue.json"].clone();
    serde_json::from_slice::<Value>(&text).unwrap()["copies"].as_array().unwrap().clone()
}

fn back_up(node: &Server) {
    node.execute(&["INSERT INTO t VALUES(3)"]);
    client(node, &[], "backups now", 0);
}

fn await_verification(node: &Server) {
    eventually("the verification", WAIT_MAX, || {
        let status = status(node);
        (status["log"]["proven"] == status["last_name"]).then_some(())
    });
}

#[test]
fn a_backup_with_a_new_etag_is_read_once_and_judged_by_its_checksum() {
    let bucket = ModelBucket::start();
    let mut node = filled(&bucket.url);
    for _ in 0..2 {
        back_up(&node);
        await_verification(&node);
    }
    node.terminate(Signal::TERM);
    let before = records(&bucket);
    let key = |at: usize| format!("app/{}", before[at]["name"].as_str().unwrap());
    bucket.service().etag_seed = 1;
    *bucket.service().objects.get_mut(&key(1)).unwrap().last_mut().unwrap() ^= 1;
    let downloads = || bucket.count(&format!("GET /copies/{}?", key(0)));
    let earlier = downloads();
    for _ in 0..2 {
        node.start();
        back_up(&node);
        await_verification(&node);
        node.terminate(Signal::TERM);
    }
    for (at, (old, new)) in before.iter().zip(records(&bucket)).enumerate() {
        assert_eq!(new["broken"] == true, at == 1, "{new}");
        assert_eq!(new["mark"] == old["mark"], at == 1, "{new}");
    }
    assert_eq!(downloads() - earlier, 1);
    restore(&node, &bucket.url, 6);
}

#[test]
fn adding_a_target_reports_whether_it_ignores_conditional_writes() {
    for (ignores, is_b2) in [(true, false), (false, false), (false, true)] {
        let (bucket, node) = (ModelBucket::start(), node_with("", "").start());
        bucket.service().ignores_conditions = ignores;
        bucket.service().is_b2 = is_b2;
        let output = client(&node, &[], &format!("backups add {}", bucket.url), 0);
        assert_eq!(output.contains("ignores conditional writes"), ignores, "{output}");
        assert!(bucket.service().objects.keys().all(|key| !key.contains(".trial-")));
    }
}

#[test]
fn a_service_that_ignores_conditions_keeps_the_file_of_another_writer() {
    let bucket = ModelBucket::start();
    bucket.service().ignores_conditions = true;
    bucket.service().contested = Some(BACKUPS);
    let node = node_with(&format!("{}&log=off", bucket.url), "").start();
    node.execute(&["CREATE TABLE t(v)"]);
    let output = client(&node, &[], "backups now", 1);
    assert!(output.contains("another writer has changed it"), "{output}");
    back_up(&node);
    assert!(bucket.service().objects.values().any(|bytes| bytes == b"theirs"));
}

#[test]
fn the_stored_facts_of_a_bucket_are_kept_and_apply_to_no_other_endpoint() {
    let (old, new) = (ModelBucket::start(), ModelBucket::start());
    let mut node = filled(&format!("{}&log=off", old.url));
    node.terminate(Signal::TERM);
    let (file, key) =
        (node.directory().join("backup-places.json"), "s3://copies/app/quorlite.db.gz");
    std::fs::write(&file, json!({ key: { "readable_catalogue": "yes" } }).to_string()).unwrap();
    // A node that has read the catalogue before does not take a refusal for write-only keys.
    old.service().denied = vec!["GET ", "HEAD "];
    node.start();
    client(&node, &[], "backups now", 1);
    old.service().denied.clear();
    new.service().denied = vec!["GET ", "HEAD "];
    client(&node, &[], &format!("backups add --force {}&log=off", new.url), 0);
    back_up(&node);
    assert!(new.service().objects.keys().any(|key| key.ends_with(BACKUPS)));
}
