//! Tests of GCS listings and append-only writes, which the public interface does not expose.

use serde_json::json;

use super::GcsClient;
use super::settings::GcsSettings;
use crate::common::fields::Fields;
use crate::common::util::stop::Stop;
use crate::recovery::backends::bucket::tests::ScriptedStore;
use crate::recovery::backends::{
    BackendError, BackendPurpose, FileRole, ListedFile, PutRequest, StorageBackend as _,
};

/// Runs `work` against a mock server with these responses. Returns its result and the heads of all
/// requests after the initial token request.
fn run<T>(responses: &[(&str, &str)], work: impl FnOnce(GcsClient) -> T) -> (T, Vec<String>) {
    let script =
        ScriptedStore::new(&[&[("200 OK", r#"{"access_token": "t"}"#)], responses].concat());
    let key = json!({
        "type": "service_account", "client_email": "a@example.invalid", "private_key_id": "1",
        "private_key": include_str!("../../../../tests/backups/gcs/not-a-secret.pem"),
        "token_uri": script.url,
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, key.to_string()).unwrap();
    let sub = json!({
        "endpoint": script.url, "bucket": "c", "name": "x/db", "credentials_path": file.path(),
    });
    let sub = Fields::new("in sub", sub).unwrap();
    let done = work(GcsClient::new(sub, &BackendPurpose::Archive, &Stop::default()).unwrap());
    (done, script.heads().split_off(1))
}

#[test]
fn a_listing_includes_all_pages() {
    let item = json!({
        "name": "x/db.log/a b", "timeCreated": "1970-01-01T00:00:01.500Z", "size": "9",
        "crc32c": "4waSgw==",
    });
    let first = json!({"items": [item], "nextPageToken": "a+b"}).to_string();
    let (listed, heads) =
        run(&[("200 OK", &first), ("200 OK", "{}")], |client| client.list("db.log/"));
    let file = ListedFile {
        name: "db.log/a b".to_owned(),
        stored_at: Some(1500),
        bytes: Some(9),
        checksum: Some("4waSgw==".to_owned()),
        may_be_cold: false,
    };
    assert_eq!(listed, Ok(Some(vec![file])));
    assert!(heads[1].contains("prefix=x%2Fdb.log%2F&") && heads[1].contains("pageToken=a%2Bb"));
}

#[test]
fn append_fails_if_another_writer_stored_identical_content() {
    let equal = ("200 OK", r#"{"size": "9", "crc32c": "4waSgw=="}"#);
    for status in ["412 No", "403 No"] {
        let (stored, heads) = run(&[(status, ""), equal], |client| {
            let (name, source) = ("db.log/1", &mut &b"123456789"[..]);
            client.put(PutRequest {
                name,
                content: FileRole::Appended,
                source,
                may_replace: &mut || Ok(()),
            })
        });
        assert!(matches!(stored, Err(BackendError::Changed(_))), "{stored:?}");
        assert!(heads[0].contains("ifGenerationMatch=0 "));
    }
}

#[test]
fn uploads_and_every_step_of_a_copy_name_the_kms_key() {
    let settings = |key: &str| {
        let sub = json!({"bucket": "c", "name": "db", "credentials": {}, "kms_key_name": key});
        GcsSettings::new(Fields::new("in sub", sub).unwrap())
    };
    let key = "projects/p/locations/l/keyRings/r/cryptoKeys/k";
    let (with_key, encoded) = (settings(key).unwrap(), key.replace('/', "%2F"));
    for (url, end) in [
        (with_key.new_upload_url("resumable", None), "?uploadType=resumable&kmsKeyName=KEY"),
        (with_key.new_upload_url("multipart", Some("0")), "&kmsKeyName=KEY&ifGenerationMatch=0"),
        (with_key.rewrite_url("a", "b", None), "/b?destinationKmsKeyName=KEY"),
        (with_key.rewrite_url("a", "b", Some("t")), "/b?destinationKmsKeyName=KEY&rewriteToken=t"),
        (settings("").unwrap().rewrite_url("a", "b", Some("t")), "/b?rewriteToken=t"),
    ] {
        assert!(url.ends_with(&end.replace("KEY", &encoded)), "{url}");
    }
    for wrong in ["k", &format!("{key}/cryptoKeyVersions/1"), &key.replace("/p/", "//")] {
        assert!(settings(wrong).is_err(), "{wrong}");
    }
}
