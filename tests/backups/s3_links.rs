//! Tests transfers to a real S3 server over unreliable or limited network links: they survive long
//! outages and respect `max_rate`. Also tests storage classes and the size of upload parts.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::backups::bucket::{Bucket, Fault, error};
use crate::backups::restore::digest;
use crate::backups::s3::{copy, put, read};
use crate::backups::s3_backups::{fill, restored, server};
use crate::backups::test_target::{await_backup, counter, status};
use crate::support::eventually;
use crate::support::files::noise;
use crate::support::server::Server;

/// Returns a server whose upload is stuck at its second part, because the proxy keeps cutting that
/// request.
fn in_outage(bucket: &Bucket) -> Server {
    bucket.proxy.inject(&["partNumber=2"], u32::MAX, Fault::CutRequest(1000));
    let source = server(&bucket.sub("db"), &json!({"compress": "none"}));
    fill(&source, 9);
    eventually("the outage shows", Duration::from_secs(300), || {
        status(&source)["last_error"].as_str()?.contains("the upload goes on").then_some(())
    });
    source
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn upload_and_download_continue_after_the_quick_retries_have_failed() {
    let bucket = Bucket::start();
    let source = in_outage(&bucket);
    bucket.proxy.clear_faults();
    await_backup(&source);
    assert_eq!(bucket.proxy.count(&["partNumber=1"]), 1);
    assert_eq!(counter(&source, "num_uploads_fail"), 0);
    let expected = digest(&source);
    drop(source);
    bucket.proxy.inject(&["GET", "/db?"], 1, Fault::CutAnswer(3_000_000));
    bucket.proxy.inject(&["GET", "/db?"], 5, Fault::CutRequest(0));
    let new = restored(&bucket.sub("db"));
    assert_eq!(digest(&new), expected);
    new.await_line("to go on from there");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_stop_does_not_wait_for_the_end_of_an_outage() {
    assert!(in_outage(&Bucket::start()).terminate(Signal::TERM).success());
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn the_log_and_the_backups_share_one_limit() {
    let bucket = Bucket::start();
    let more = json!({
        "max_rate": 1_000_000, "log": "100ms", "timestamp": true, "interval": "1h", "keep": 9,
    });
    let source = server(&bucket.sub("db"), &more);
    source.execute(&["CREATE TABLE t(a)"]);
    source.post_bytes("/backups", b"");
    let noise = noise(1_500_000);
    let text: String = noise.iter().map(|byte| char::from(b'0' + byte % 64)).collect();
    let began = Instant::now();
    source.execute(&[&format!("INSERT INTO t VALUES('{text}')")]);
    let report = source.post_bytes("/backups", b"").text();
    assert!(report.contains("taken"), "{report}");
    // The archive and the backup each hold the text, which has 6 random bits per byte. Together
    // they exceed 2 MB even when compressed.
    assert!(began.elapsed() > Duration::from_secs(2), "{:?}", began.elapsed());
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_backup_gets_its_storage_class_and_one_in_glacier_is_reported() {
    let bucket = Bucket::start();
    let mut sub = bucket.sub("db");
    sub["storage_class"] = json!("REDUCED_REDUNDANCY");
    put(&sub, &copy("db", None), b"copy").unwrap();
    assert_eq!(bucket.proxy.count(&["PUT", "x-amz-storage-class"]), 1);
    bucket.proxy.inject(
        &["GET", "/db?"],
        u32::MAX,
        Fault::Answer(403, error("InvalidObjectState", "x")),
    );
    let error = read(&sub).unwrap_err();
    assert!(error.contains("restore-object") && !error.contains("keys"), "{error}");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_compressed_backup_goes_in_the_smallest_parts() {
    let bucket = Bucket::start();
    let source = server(&bucket.sub("db"), &json!({}));
    fill(&source, 6);
    await_backup(&source);
    assert!(bucket.proxy.count(&["PUT", "partNumber=2"]) > 0);
}
