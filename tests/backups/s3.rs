//! Tests the S3 backend directly, without a node: it stores, describes, reads, replaces and deletes
//! backups on a real S3 server.

use std::io::Read;
use std::time::Duration;

use quorlite::common::fields::{ConfigError, Fields};
use quorlite::recovery::backends::{BackendConfig, BackendError, Copy, FileVersion, MayReplace};
use quorlite::recovery::backup::Stop;
use quorlite::recovery::backup::target::{BackupTarget, Context};
use quorlite::recovery::restore::{BackupCandidates, OpenTarget, TargetLocation, TimelineOptions};
use serde_json::{Value, json};

use crate::backups::bucket::{Bucket, Fault, error};
use crate::support::files::noise;

/// An object size slightly above two upload parts.
const LARGE: usize = (16 << 20) + 12_345;

/// How long a download may stall.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn backend_config(kind: &str, sub: Value) -> BackendConfig {
    BackendConfig::new(kind, Fields::new("in sub", sub).expect("it is an object"))
}

pub(crate) fn open_target(kind: &str, sub: Value) -> Result<BackupTarget, ConfigError> {
    let context = Context { folder: std::env::temp_dir(), stop: Stop::default() };
    BackupTarget::new(&backend_config(kind, sub), &context)
}

/// Opens the backup that a restore would try first, as it is stored.
pub(crate) fn open_backup(kind: &str, sub: Value) -> Result<Option<Box<dyn Read + Send>>, String> {
    let (location, stop) = (TargetLocation::new(backend_config(kind, sub)), Stop::default());
    let source = OpenTarget::new(location, IDLE_TIMEOUT, &stop);
    let sources = vec![source.expect("the configuration is good")];
    let mut candidates = BackupCandidates::new(sources, TimelineOptions::default(), &stop);
    candidates.open().map_err(|error| error.to_string())
}

/// Uploads a backup without a precondition.
pub(crate) fn upload(
    target: &BackupTarget,
    copy: &Copy,
    mut bytes: &[u8],
) -> Result<(), BackendError> {
    target.put(copy, &FileVersion::Unknown, &mut bytes, &mut || Ok(()))
}

/// Uploads a backup, on the condition that no other client stores one under that name meanwhile.
pub(crate) fn upload_if_unchanged(
    target: &BackupTarget,
    copy: &Copy,
    mut bytes: &[u8],
    may_replace: MayReplace<'_>,
) -> Result<(), BackendError> {
    let seen = match target.version(&copy.name) {
        Err(BackendError::Missing(_)) => FileVersion::Absent,
        version => version?.map_or(FileVersion::Unknown, FileVersion::Marked),
    };
    target.put(copy, &seen, &mut bytes, may_replace)
}

/// Returns the description of a backup to upload. `bytes` is its size, if known in advance.
pub(crate) fn copy(name: &str, bytes: Option<usize>) -> Copy {
    Copy {
        name: name.to_owned(),
        bytes: bytes.map(|bytes| bytes as u64),
        index: 4711,
        tag: "abc".to_owned(),
        taken_at: 0,
        sha256: None,
    }
}

pub(crate) fn put(sub: &Value, copy: &Copy, bytes: &[u8]) -> Result<(), String> {
    let target = open_target("s3", sub.clone()).expect("the configuration is good");
    upload(&target, copy, bytes).map_err(|error| error.to_string())
}

pub(crate) fn read(sub: &Value) -> Result<Option<Vec<u8>>, String> {
    let Some(mut stream) = open_backup("s3", sub.clone())? else { return Ok(None) };
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(Some(bytes))
}

fn with(mut sub: Value, name: &str, value: Value) -> Value {
    sub[name] = value;
    sub
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn backups_of_every_size_round_trip() {
    let bucket = Bucket::start();
    let noise = noise(LARGE);
    for (name, bytes, is_known) in [
        ("empty", 0, true),
        ("one", 1, false),
        ("a part", 5 << 20, true),
        ("a part of unknown length", 8 << 20, false),
        ("more & more+parts", LARGE, false),
        ("more parts", LARGE, true),
    ] {
        let sub = bucket.sub(&format!("a b/{name}"));
        let copy = copy(name, is_known.then_some(bytes));
        put(&sub, &copy, &noise[..bytes]).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(read(&sub).unwrap().unwrap() == noise[..bytes], "{name}");
        assert_eq!(bucket.file(&format!("a b/{name}")).metadata().unwrap().len(), bytes as u64);
    }
    assert_eq!(bucket.parts(), 0, "no parts are left");
    assert_eq!(bucket.proxy.count(&["PUT", "partNumber=3"]), 2, "large ones went in parts");
    assert_eq!(bucket.proxy.count(&["PUT", "partNumber=4"]), 1, "a known length has small parts");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn names_catalogue_and_removal_work_as_a_target_must() {
    let bucket = Bucket::start();
    let sub = bucket.sub("x/y/db.gz");
    let target = open_target("s3", sub.clone()).unwrap();
    assert_eq!(target.name(), "db.gz");
    assert_eq!(target.describe(), "s3://copies/x/y/db.gz");
    assert_eq!(target.catalogue(), Ok(None));
    let empty = br#"{"version": 1, "copies": []}"#;
    target.save_catalogue(&b"{}"[..], &mut || Ok(())).unwrap();
    assert!(read(&sub).unwrap_err().contains("is not understood"));
    target.save_catalogue(&empty[..], &mut || Ok(())).unwrap();
    assert_eq!(target.catalogue().unwrap().unwrap().to_vec(), empty);
    upload(&target, &copy("20261121_db.gz", None), b"one").unwrap();
    upload(&target, &copy("20261121_db.gz", None), b"two").unwrap();
    assert_eq!(std::fs::read(bucket.file("x/y/20261121_db.gz")).unwrap(), b"two");
    assert_eq!(read(&sub), Ok(None), "the fixed name has no copy");
    assert!(upload(&target, &copy("x", Some(4)), b"two").unwrap_err().to_string().contains('3'));
    assert!(!bucket.file("x/y/x").exists(), "a copy that is too short is not stored");
    target.backend.remove("20261121_db.gz").unwrap();
    target.backend.remove("20261121_db.gz").unwrap();
    assert_eq!(bucket.names(), ["x/y/db.gz.catalogue.json"]);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_backup_that_arrives_during_the_upload_is_not_replaced() {
    let bucket = Bucket::start();
    let sub = bucket.sub("db.gz");
    let target = open_target("s3", sub.clone()).unwrap();
    let other = open_target("s3", sub).unwrap();
    for size in [3, 9 << 20] {
        let (old, newer) = (vec![1; size], vec![2; size]);
        upload_if_unchanged(&target, &copy("db.gz", None), &old, &mut || Ok(())).unwrap();
        let by_other = Copy { tag: "another tag".to_owned(), ..copy("db.gz", None) };
        let mut meanwhile = || upload(&other, &by_other, &newer);
        let error =
            upload_if_unchanged(&target, &copy("db.gz", None), &old, &mut meanwhile).unwrap_err();
        assert!(error.to_string().contains("another writer has changed it"), "{error}");
        assert!(std::fs::read(bucket.file("db.gz")).unwrap() == newer, "{size} bytes");
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn errors_are_readable_and_reveal_no_keys() {
    let bucket = Bucket::start();
    let good = bucket.sub("db");
    let wrong_secret = with(good.clone(), "secret_access_key", json!("WRONGWRONG"));
    let wrong_id = with(good.clone(), "access_key_id", json!("NOBODYNOBODY"));
    let unreachable = with(good.clone(), "endpoint", json!("http://127.0.0.1:1"));
    for (sub, words) in [
        (&wrong_secret, ["SignatureDoesNotMatch", "secret_access_key does not belong"]),
        (&wrong_id, ["cannot store s3://copies/db", "the keys are wrong"]),
        (&unreachable, ["127.0.0.1:1", "tried 5 times"]),
    ] {
        let error = put(sub, &copy("db", None), b"x").unwrap_err();
        for word in words {
            assert!(error.contains(word), "{word} in: {error}");
        }
        for key in [
            crate::backups::bucket::ID,
            crate::backups::bucket::SECRET,
            "WRONGWRONG",
            "NOBODY",
            "X-Amz",
        ] {
            assert!(!error.contains(key), "{key} in: {error}");
        }
        assert!(read(sub).is_err(), "a refusal is not an empty bucket");
    }
    assert_eq!(bucket.names(), [""; 0]);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn keys_that_may_only_create_are_enough() {
    let bucket = Bucket::start();
    let denied = || Fault::Answer(403, error("AccessDenied", "Access Denied."));
    for words in [&["HEAD"][..], &["GET"], &["DELETE"]] {
        bucket.proxy.inject(words, u32::MAX, denied());
    }
    let target = open_target("s3", bucket.sub("db")).unwrap();
    assert_eq!(target.catalogue(), Ok(None));
    upload(&target, &copy("1_db", None), b"small").unwrap();
    upload(&target, &copy("2_db", None), &noise(LARGE)).unwrap();
    target.save_catalogue(&b"{}"[..], &mut || Ok(())).unwrap();
    let error = target.backend.remove("1_db").unwrap_err().to_string();
    assert!(error.starts_with("cannot remove s3://copies/1_db: AccessDenied"), "{error}");
    assert_eq!(bucket.names(), ["1_db", "2_db", "db.catalogue.json"]);
}

#[test]
fn configurations_that_cannot_work_are_refused() {
    let good = json!({"bucket": "b", "path": "p"});
    for (name, value, word) in [
        ("bucket", json!(""), "bucket is missing"),
        ("path", json!("a/"), "path must end"),
        ("endpoint", json!("ftp://a"), "endpoint must be like"),
        ("access_key_id", json!("a"), "both be given"),
        ("pathh", json!("a"), "unknown field"),
        ("ca_cert", json!("/nowhere/ca.pem"), "/nowhere/ca.pem"),
        ("force_path_style", json!("yes"), "true or false"),
    ] {
        let error = open_target("s3", with(good.clone(), name, value)).err();
        let error = error.unwrap_or_else(|| panic!("{name} is taken")).to_string();
        assert!(error.contains(word), "{error}");
    }
}
