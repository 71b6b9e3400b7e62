//! Tests uploads to and downloads from Google Cloud Storage over connections that break, lose
//! responses and corrupt bytes.

use std::io::Read as _;

use quorlite::recovery::backends::BackendError;
use serde_json::json;

use super::google::Reply;
use super::mock::Fault;
use super::{Mock, assert_fails, open, put, read, target};
use crate::backups::s3::{copy, upload, upload_if_unchanged};
use crate::support::files::noise;

const CHUNK: usize = 8 << 20;

/// A size that is uploaded in one request, and a size that is uploaded in two chunks.
const SIZES: [usize; 2] = [10_000, CHUNK + 10_000];

/// Returns `size` bytes of a repeating pattern. Its period is a prime, so that bytes at a wrong
/// offset differ.
fn content(size: usize) -> Vec<u8> {
    noise(10_007).repeat(size / 10_007 + 1)[..size].to_vec()
}

#[test]
fn backups_of_every_size_round_trip() {
    let mock = Mock::start();
    for size in [0, 1, CHUNK - 1, CHUNK, 2 * CHUNK + 1] {
        put(&mock, &content(size)).unwrap();
        assert!(read(&mock).unwrap() == content(size), "{size}");
        let resource = &mock.google().objects["db"].resource;
        assert_eq!(resource["metadata"]["rqlite-auto-backup-id"], "4711");
    }
    put(&mock, b"123456789").unwrap();
    assert_eq!(mock.google().objects["db"].resource["crc32c"], "4waSgw==", "the check value");
}

#[test]
fn an_upload_resumes_where_the_service_has_stopped() {
    let (mock, bytes) = (Mock::start(), content(CHUNK + (2 << 20)));
    mock.inject("bytes 0-", Fault::Answer(Reply::error(429, "rateLimitExceeded", "Slower.")));
    mock.inject("bytes 0-", Fault::CutRequest);
    mock.inject("bytes 262144-", Fault::TakeLess);
    mock.inject("bytes 524288-", Fault::LoseAnswer);
    mock.inject("x-goog-hash", Fault::CutRequest);
    mock.inject("x-goog-hash", Fault::LoseAnswer);
    put(&mock, &bytes).unwrap();
    assert!(read(&mock).unwrap() == bytes);
    assert_eq!(mock.count("POST /upload"), 1);
}

#[test]
fn a_lost_response_is_not_mistaken_for_a_backup_of_another_cluster() {
    let mock = Mock::start();
    mock.inject("POST /upload", Fault::LoseAnswer);
    put(&mock, b"copy").unwrap();
}

#[test]
fn a_failed_upload_leaves_the_old_backup() {
    let mock = Mock::start();
    put(&mock, b"old").unwrap();
    for (bytes, request) in SIZES.map(content).iter().zip(["POST /upload", "PUT"]) {
        mock.inject(request, Fault::CorruptRequest);
        assert_fails(put(&mock, bytes), "corrupted in transit");
        let deposed = &mut || Err(BackendError::Changed("not the leader".to_owned()));
        let sent = upload_if_unchanged(&target(&mock), &copy("db", None), bytes, deposed);
        assert_fails(sent, "leader");
        assert_fails(upload(&target(&mock), &copy("db", Some(1)), bytes), "should have 1");
    }
    assert_eq!(mock.count("DELETE /upload"), 3);
    assert_eq!(read(&mock).unwrap(), b"old");
}

#[test]
fn a_wrong_byte_count_from_the_service_fails_the_upload() {
    let (mock, bytes) = (Mock::start(), content(CHUNK + 1));
    let has = |last| Reply { headers: format!("range: bytes=0-{last}\r\n"), ..Reply::new(308, "") };
    let other = json!({"size": bytes.len().to_string(), "crc32c": "AAAAAA=="}).to_string();
    for (request, reply, words) in [
        ("PUT", has("9999999"), "has 10000000 of 8388608 bytes"),
        ("PUT", has("x"), "invalid Range"),
        ("PUT", Reply::new(200, "{}"), "ended the upload early"),
        ("PUT", Reply::new(410, ""), "it answered 410"),
        ("x-goog-hash", has("0"), "has 1 of"),
        ("x-goog-hash", Reply::new(200, other), "another length or CRC32C"),
    ] {
        mock.inject(request, Fault::Answer(reply));
        assert_fails(put(&mock, &bytes), words);
    }
}

#[test]
fn a_backup_that_arrives_during_the_upload_is_not_replaced() {
    for bytes in SIZES.map(content) {
        let mock = Mock::start();
        for other in ["takes the free name", "replaces the object"] {
            let meanwhile = &mut || put(&mock, other.as_bytes());
            let sent = upload_if_unchanged(&target(&mock), &copy("db", None), &bytes, meanwhile);
            assert_fails(sent, "conditionNotMet (412)");
            assert_eq!(read(&mock).unwrap(), other.as_bytes());
        }
    }
}

#[test]
fn a_download_resumes_but_never_yields_other_bytes() {
    let (mock, bytes) = (Mock::start(), content(1 << 20));
    put(&mock, &bytes).unwrap();
    for _ in 0..7 {
        mock.inject("/db?alt=media", Fault::CutAnswer);
    }
    assert!(read(&mock).unwrap() == bytes);
    mock.inject("/db?alt=media", Fault::CorruptAnswer);
    assert_fails(read(&mock), "CRC32C");
    mock.inject("/db?alt=media", Fault::CutAnswer);
    let mut stream = open(&mock).unwrap();
    put(&mock, b"new").unwrap();
    let rest = stream.read_to_end(&mut Vec::new()).map_err(|error| error.to_string());
    assert_fails(rest, "replaced while it was read");
}

#[test]
fn an_object_that_the_service_unpacks_has_no_checksum() {
    let mock = Mock::start();
    let headers = "x-goog-stored-content-encoding: gzip\r\nx-goog-hash: crc32c=AAAAAA==\r\n".into();
    mock.inject("/db?alt=media", Fault::Answer(Reply { headers, ..Reply::new(200, "unpacked") }));
    assert_eq!(read(&mock).unwrap(), b"unpacked");
}
