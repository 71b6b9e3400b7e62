//! Tests how the Google Cloud Storage backend handles configurations, service account keys, access
//! tokens and permissions.

use quorlite::recovery::backup::target::Found;
use serde_json::json;

use super::google::Reply;
use super::mock::Fault;
use super::{Mock, assert_fails, put, read, target};
use crate::backups::s3::open_target;

#[test]
fn a_bad_configuration_or_key_is_refused_without_a_request() {
    let mock = Mock::start();
    for (field, value, words) in [
        ("bucket", "gs://copies", "omit gs://"),
        ("name", "a/", "not with a slash"),
        ("path", "db", "\"path\""),
        ("endpoint", "not a URL", "endpoint must be like"),
        ("credentials_path", "", "credentials_path"),
        ("credentials_path", "missing.json", "cannot read credentials_path missing.json"),
        ("credentials_path", "tests", "not a small file"),
        ("credentials_path", "tests/backups/gcs/not-a-secret.pem", "not JSON"),
    ] {
        let mut sub = mock.sub("db");
        sub[field] = json!(value);
        assert_fails(open_target("gcs", sub), words);
    }
    let elliptic = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (field, value, words) in [
        ("type", "external_account", "its type is not service_account"),
        ("client_email", "", "no client_email"),
        ("private_key", "MII", "not an RSA key"),
        ("private_key", &elliptic, "not an RSA key"),
        ("token_uri", "/token", "its token_uri"),
    ] {
        mock.write_key(field, value);
        assert_fails(open_target("gcs", mock.sub("db")), words);
    }
    assert_eq!(mock.count(""), 0);
}

#[test]
fn a_token_is_used_until_it_is_revoked_or_about_to_expire() {
    let mock = Mock::start();
    let target = target(&mock);
    let requests = || {
        assert_eq!(target.find("db"), Ok(Found::Absent));
        (mock.count("POST /token"), mock.count("GET"))
    };
    assert_eq!([requests(), requests()], [(1, 1), (1, 2)]);
    mock.google().tokens.clear();
    mock.google().token_seconds = Some(60);
    assert_eq!([requests(), requests()], [(2, 4), (3, 5)]);
}

#[test]
fn a_refused_key_can_be_replaced_without_a_restart() {
    let mock = Mock::start();
    mock.write_key("private_key_id", "deleted");
    let target = target(&mock);
    assert_fails(target.find("db"), "Invalid JWT Signature; the key or its account");
    mock.write_key("private_key_id", "1");
    mock.inject("/token", Fault::Answer(Reply::new(503, "")));
    assert_eq!(target.find("db"), Ok(Found::Absent));
}

#[test]
fn a_wrong_clock_is_reported() {
    let mock = Mock::start();
    for (seconds, side) in [(9000, "behind: set it"), (-9000, "ahead: set it")] {
        mock.google().seconds_ahead = seconds;
        assert_fails(read(&mock), "the clock of this machine is 2h");
        assert_fails(read(&mock), side);
    }
}

#[test]
fn a_failure_is_not_taken_for_a_missing_or_hidden_object() {
    let mock = Mock::start();
    for (request, reply, words) in [
        ("/token", Reply::new(404, ""), "check token_uri"),
        ("/token", Reply::new(403, ""), "check token_uri"),
        ("/token", Reply::new(200, "{}"), "no access_token"),
        ("GET", Reply::new(200, "<html>"), "not JSON"),
        ("GET", Reply::new(308, ""), "a redirect is not followed"),
        ("GET", Reply::error(403, "accountDisabled", "No\u{1b}money."), "(403): No money"),
    ] {
        mock.inject(request, Fault::Answer(reply));
        assert_fails(target(&mock).find("db"), words);
    }
}

#[test]
fn only_a_backup_creates_the_bucket() {
    let mock = Mock::start();
    mock.google().lacks_bucket = true;
    assert_fails(read(&mock), "make the bucket first");
    let target = target(&mock);
    mock.inject("?project=", Fault::Answer(Reply::error(403, "forbidden", "No.")));
    assert_fails(
        target.backend.check(),
        "cannot create the missing bucket copies in project project",
    );
    target.backend.check().unwrap();
    put(&mock, b"copy").unwrap();
}

#[test]
fn retry_after_is_respected() {
    let (mock, began) = (Mock::start(), std::time::Instant::now());
    mock.inject("GET", Fault::Answer(Reply::new(429, "").with("retry-after: 3")));
    assert_eq!(target(&mock).find("db"), Ok(Found::Absent));
    assert!(began.elapsed().as_secs() >= 3);
}
