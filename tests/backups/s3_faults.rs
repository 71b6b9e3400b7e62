//! Tests that S3 errors, stalls, disconnects and invalid responses never yield a partial upload or
//! download.

use std::time::{Duration, Instant};

use crate::backups::bucket::{Bucket, Fault, error};
use crate::backups::s3::{copy, put, read};
use crate::support::files::noise;

/// An object size slightly above two upload parts.
const LARGE: usize = (16 << 20) + 12_345;

fn slow_down() -> Fault {
    Fault::Answer(503, error("SlowDown", "Please reduce your request rate."))
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn requests_are_retried_after_temporary_errors() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("db"), noise(LARGE));
    bucket.proxy.inject(&["POST", "uploads"], 1, slow_down());
    bucket.proxy.inject(&["PUT", "partNumber=1"], 1, Fault::CutRequest(5_000_000));
    bucket.proxy.inject(&["PUT", "partNumber=2"], 1, Fault::Answer(500, String::new()));
    bucket.proxy.inject(&["PUT", "partNumber=3"], 1, Fault::CutAnswer(0));
    bucket.proxy.inject(&["POST", "uploadId"], 1, Fault::Answer(200, error("InternalError", "x")));
    bucket.proxy.inject(&["HEAD"], 1, Fault::Answer(429, String::new()));
    put(&sub, &copy("db", None), &noise).unwrap();
    assert!(read(&sub).unwrap().unwrap() == noise, "the copy is whole");
    for words in [&["POST", "uploads"][..], &["partNumber=1"], &["partNumber=2"], &["HEAD"]] {
        assert_eq!(bucket.proxy.count(words), 2, "{words:?}");
    }
    assert_eq!(bucket.proxy.count(&["POST", "uploadId"]), 2);
    assert_eq!(bucket.parts(), 0, "no parts are left");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_lost_response_to_the_last_request_is_no_failure() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("db"), noise(LARGE));
    let lost = Fault::AnswerAfter(502, "<html>a proxy</html>".to_owned());
    bucket.proxy.inject(&["POST", "uploadId"], 1, lost);
    put(&sub, &copy("db", None), &noise).unwrap();
    assert!(read(&sub).unwrap().unwrap() == noise, "the copy is whole");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_failed_upload_leaves_no_parts_and_keeps_the_old_backup() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("db"), noise(LARGE));
    put(&sub, &copy("db", None), b"old").unwrap();
    for (words, fault, expected) in [
        (
            &["PUT", "partNumber=2"][..],
            Fault::Answer(400, error("InvalidArgument", "x")),
            "InvalidArgument",
        ),
        (&["PUT", "partNumber=2"], slow_down(), "tried 5 times"),
        (&["POST", "uploadId"], Fault::Answer(200, error("InvalidPart", "x")), "InvalidPart"),
        (&["POST", "uploads"], Fault::Answer(403, error("RequestTimeTooSkewed", "x")), "clock"),
        (&["POST", "uploads"], Fault::Answer(307, String::new()), "not followed"),
    ] {
        bucket.proxy.inject(words, u32::MAX, fault);
        let error = put(&sub, &copy("db", None), &noise).unwrap_err();
        assert!(error.contains(expected), "{error}");
        bucket.proxy.clear_faults();
        assert_eq!(bucket.parts(), 0, "no parts are left after: {error}");
        assert_eq!(read(&sub).unwrap().unwrap(), b"old", "{error}");
    }
    // Permanent errors are not retried.
    assert_eq!(bucket.proxy.count(&["partNumber=2"]), 1 + 5 + 1);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_stalled_request_times_out_and_is_retried() {
    let bucket = Bucket::start();
    let sub = bucket.sub("db");
    bucket.proxy.inject(&["PUT"], 1, Fault::Stall(Duration::from_secs(600)));
    let began = Instant::now();
    put(&sub, &copy("db", None), b"copy").unwrap();
    let took = began.elapsed();
    assert!((20..120).contains(&took.as_secs()), "{took:?}");
    assert_eq!(read(&sub).unwrap().unwrap(), b"copy");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_broken_download_resumes_where_it_stopped() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("db"), noise(LARGE));
    put(&sub, &copy("db", None), &noise).unwrap();
    bucket.proxy.inject(&["GET", "/db?"], 1, slow_down());
    for _ in 0..3 {
        bucket.proxy.inject(&["GET", "/db?"], 1, Fault::CutAnswer(3_000_000));
    }
    bucket.proxy.inject(&["GET", "/db?"], 2, slow_down());
    bucket.proxy.inject(&["GET", "/db?"], 1, Fault::CutAnswer(0));
    assert!(read(&sub).unwrap().unwrap() == noise, "the copy is whole");
    assert_eq!(bucket.proxy.count(&["GET", "/db?"]), 8);
    // A download that makes no progress is abandoned.
    bucket.proxy.inject(&["GET", "/db?"], u32::MAX, Fault::CutAnswer(0));
    let error = read(&sub).unwrap_err();
    assert!(error.contains("broke off after 0 bytes"), "{error}");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn an_object_that_is_replaced_in_between_is_not_mixed_with_the_new_one() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("db"), noise(LARGE));
    put(&sub, &copy("db", None), &noise).unwrap();
    bucket.proxy.inject(&["GET", "/db?"], 1, Fault::CutAnswer(3_000_000));
    // S3 rejects the resumed download because the ETag no longer matches.
    bucket.proxy.inject(&["GET", "/db?"], 1, Fault::Answer(412, error("PreconditionFailed", "x")));
    let error = read(&sub).unwrap_err();
    assert!(error.contains("replaced while it was read"), "{error}");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn parts_left_by_a_crash_are_removed_before_the_next_upload_of_that_key() {
    let bucket = Bucket::start();
    let (sub, noise) = (bucket.sub("x/db"), noise(LARGE));
    // Leave an upload neither completed nor aborted, as a crash would.
    bucket.proxy.inject(&["POST", "uploadId"], 1, Fault::Answer(400, error("InvalidPart", "x")));
    bucket.proxy.inject(&["DELETE", "uploadId"], 1, Fault::Answer(403, error("AccessDenied", "x")));
    put(&sub, &copy("1_db", None), &noise).unwrap_err();
    assert_eq!(bucket.parts(), 3);
    let line = bucket.proxy.last(&["POST", "uploadId="]);
    let id = line.split("uploadId=").nth(1).unwrap().split(['&', ' ']).next().unwrap().to_owned();
    let upload =
        |key: &str, id: &str| format!("<Upload><Key>{key}</Key><UploadId>{id}</UploadId></Upload>");
    let listed = ["x/1_db.old", "x/2_db"].map(|key| upload(key, "nobody"));
    let listed = format!(
        "<ListMultipartUploadsResult xmlns=\"x\">{}{}</ListMultipartUploadsResult>",
        upload("x/1_db", &id),
        listed.concat()
    );
    // The test server cannot list multipart uploads, so the proxy fakes the list.
    bucket.proxy.inject(&["GET", "uploads"], 1, Fault::Answer(200, listed));
    put(&sub, &copy("1_db", None), &noise).unwrap();
    assert_eq!(bucket.parts(), 0, "no parts are left");
    assert_eq!(bucket.proxy.count(&["DELETE"]), 2, "what may be another cluster's is left alone");
    assert!(bucket.proxy.last(&["GET", "uploads"]).contains("prefix=x%2F1_db"), "it is asked for");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_bucket_that_is_gone_is_not_an_empty_one() {
    let bucket = Bucket::start();
    let gone = Fault::Answer(404, error("NoSuchBucket", "The specified bucket does not exist."));
    bucket.proxy.inject(&["/"], u32::MAX, gone);
    let error = read(&bucket.sub("db")).unwrap_err();
    assert!(error.contains("make the bucket"), "{error}");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_self_signed_certificate_needs_ca_cert_and_a_matching_name() {
    let bucket = Bucket::start();
    let certificate = bucket.proxy.encrypt();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.pem");
    std::fs::write(&path, certificate).unwrap();
    let mut sub = bucket.sub("db");
    let port = bucket.proxy.address.port();
    sub["endpoint"] = format!("localhost:{port}").into();
    let error = put(&sub, &copy("db", None), b"x").unwrap_err();
    assert!(error.contains("certificate"), "{error}");
    sub["ca_cert"] = path.to_str().unwrap().into();
    let noise = noise(LARGE);
    put(&sub, &copy("db", None), &noise).unwrap();
    assert!(read(&sub).unwrap().unwrap() == noise, "the copy is whole");
    sub["endpoint"] = format!("127.0.0.1:{port}").into();
    let error = put(&sub, &copy("db", None), b"x").unwrap_err();
    assert!(error.contains("certificate"), "another name: {error}");
}
