//! Tests the S3 client against scripted responses that only some services send, or that are rare.

use std::time::Duration;

use serde_json::json;

use super::client::S3Client;
use super::upload::S3Upload;
use crate::common::fields::Fields;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::recovery::backends::bucket::tests::{ScriptedStore, TOKEN};
use crate::recovery::backends::bucket::{self, BucketError, BucketErrorKind};
use crate::recovery::backends::{
    BackendError, BackendPurpose, FileRole, FileVersion, ListedFile, PutRequest,
    StorageBackend as _,
};

/// Idle timeout of all requests except those that complete a multipart upload or copy an object.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The status with any headers, and the body.
type ScriptedResponse<'a> = (&'a str, &'a str);

const DONE: ScriptedResponse<'_> = ("200 OK", "<Result><ETag>e</ETag></Result>");
const BEGUN: ScriptedResponse<'_> = ("200 OK", "<Result><UploadId>id</UploadId></Result>");
const ABSENT: ScriptedResponse<'_> = ("404 No", "");
const DENIED: ScriptedResponse<'_> = ("403 No", "<Error><Code>AccessDenied</Code></Error>");
const TAKEN: ScriptedResponse<'_> = ("412 No", "<Error><Code>PreconditionFailed</Code></Error>");
const CONFLICT: ScriptedResponse<'_> =
    ("409 No", "<Error><Code>ConditionalRequestConflict</Code></Error>");

/// Responses to HEAD for two different objects that have the same length as the upload.
const OLD: ScriptedResponse<'_> = ("200 OK\r\netag: \"old\"\r\nx-amz-meta-note: a", "copy");
const OTHER: ScriptedResponse<'_> = ("200 OK\r\netag: \"other\"", "copy");

fn client(script: &ScriptedStore, stop: &Stop) -> S3Client {
    let sub = json!({
        "access_key_id": "a", "secret_access_key": "b", "bucket": "c", "path": "x/db",
        "endpoint": script.url,
    });
    S3Client::new(Fields::new("in sub", sub).unwrap(), &BackendPurpose::Restore(SILENCE_MAX), stop)
        .unwrap()
}

fn old() -> FileVersion {
    FileVersion::Marked("\"old\"".to_owned())
}

/// The head of a response that describes the object of the client's own upload.
fn ours() -> String {
    format!("200 OK\r\n{TOKEN}")
}

fn put(script: &ScriptedStore, seen: &FileVersion) -> Result<(), BucketErrorKind> {
    let client = client(script, &Stop::default());
    let upload = S3Upload { seen, ..S3Upload::new(&client, "db", "cannot store") };
    upload.run(&mut &b"copy"[..]).map(drop).map_err(|failure| failure.kind)
}

/// Prepends the responses that start a multipart upload: a denied listing of unfinished uploads,
/// then the upload ID.
fn begun<'a>(rest: &[ScriptedResponse<'a>]) -> Vec<ScriptedResponse<'a>> {
    [&[DENIED, BEGUN], rest].concat()
}

/// Runs a multipart upload without sending parts, so that only its start and completion are tested.
fn complete_multipart(
    script: &ScriptedStore,
    seen: &FileVersion,
    stop: &Stop,
) -> Result<(), BucketErrorKind> {
    let client = client(script, stop);
    let upload = S3Upload { seen, ..S3Upload::new(&client, "db", "cannot store") };
    upload.multipart(|_| Ok(vec!["tag".to_owned()])).map_err(|failure| failure.kind)
}

#[test]
fn completing_an_upload_may_exceed_the_idle_timeout() {
    let script = ScriptedStore::slow(SILENCE_MAX * 3 / 2, &begun(&[DONE]));
    assert_eq!(complete_multipart(&script, &FileVersion::Unknown, &Stop::default()), Ok(()));
    assert_eq!(script.methods(), "GET POST POST");
}

#[test]
fn a_gateway_timeout_does_not_abort_the_upload() {
    let busy = ("500 Error", "<Error><Code>InternalError</Code></Error>");
    let script = ScriptedStore::new(&begun(&[("504 Timeout", "<html>"), OLD, busy, (&ours(), "")]));
    assert_eq!(complete_multipart(&script, &FileVersion::Unknown, &Stop::default()), Ok(()));
    assert_eq!(script.methods(), "GET POST POST HEAD POST HEAD", "nothing is aborted");
}

#[test]
fn shutdown_neither_awaits_nor_aborts_a_completing_upload() {
    let (script, stop) =
        (ScriptedStore::slow(Duration::from_secs(600), &begun(&[DONE])), Stop::default());
    let (script, stopping) = (std::sync::Arc::new(script), stop.clone());
    let watched = std::sync::Arc::clone(&script);
    let wait = move || {
        while watched.heads().len() < 3 {
            std::thread::sleep(Duration::from_millis(5));
        }
        stopping.set();
    };
    drop(os::spawn("stop", wait).unwrap());
    assert_eq!(
        complete_multipart(&script, &FileVersion::Unknown, &stop),
        Err(BucketErrorKind::Unknown)
    );
}

#[test]
fn a_condition_is_dropped_only_if_it_is_unsupported_and_the_name_is_free() {
    let worded = ("400 Bad", "<Error><Message>If-None-Match is not supported</Message></Error>");
    let coded = ("501 No", "<Error><Code>NotImplemented</Code></Error>");
    let invalid = ("400 Bad", "<Error><Code>InvalidArgument</Code></Error>");
    for (responses, expected) in [
        (&[worded, ABSENT, DONE][..], Ok(())),
        (&[coded, DENIED, DONE], Ok(())),
        (&[coded, OTHER], Err(BucketErrorKind::Changed)),
        (&[invalid], Err(BucketErrorKind::Permanent)),
    ] {
        let (whole, parts) =
            (ScriptedStore::new(responses), begun(&[&[ABSENT], responses].concat()));
        let parts = ScriptedStore::new(&parts);
        assert_eq!(put(&whole, &FileVersion::Absent), expected);
        assert_eq!(complete_multipart(&parts, &FileVersion::Absent, &Stop::default()), expected);
        if expected.is_ok() {
            for script in [whole, parts] {
                assert!(!script.heads().last().unwrap().contains("if-none-match"));
            }
        }
    }
}

#[test]
fn an_unsupported_condition_is_replaced_by_a_head_request() {
    let script = ScriptedStore::new(&[("501 No", ""), ABSENT, DONE, ABSENT, DONE, OTHER]);
    let client = client(&script, &Stop::default());
    for expected in [Ok(4), Ok(4), Err(BucketErrorKind::Changed)] {
        let upload = S3Upload { seen: &FileVersion::Absent, ..S3Upload::new(&client, "db", "") };
        assert_eq!(upload.run(&mut &b"copy"[..]).map_err(|failure| failure.kind), expected);
    }
    assert_eq!(script.methods(), "PUT HEAD PUT HEAD PUT HEAD");
}

#[test]
fn a_bare_etag_is_tried_only_if_the_object_is_the_same() {
    for (responses, expected) in [
        (&[TAKEN, OLD, DONE][..], Ok(())),
        (&[TAKEN, OLD, TAKEN, OTHER], Err(BucketErrorKind::Changed)),
        (&[TAKEN, OLD, TAKEN, OLD], Err(BucketErrorKind::Changed)),
        (&[TAKEN, OTHER], Err(BucketErrorKind::Changed)),
        (&[TAKEN, DENIED], Err(BucketErrorKind::Changed)),
        (&[ABSENT, ABSENT], Err(BucketErrorKind::Changed)),
    ] {
        let (whole, parts) = (ScriptedStore::new(responses), begun(&[&[OLD], responses].concat()));
        let parts = ScriptedStore::new(&parts);
        assert_eq!(put(&whole, &old()), expected);
        assert_eq!(complete_multipart(&parts, &old(), &Stop::default()), expected);
        for heads in [&whole.heads()[..], &parts.heads()[3..]] {
            assert!(heads[0].contains("if-match: \"old\"\r"), "{heads:?}");
            assert!(heads.get(2).is_none_or(|head| head.contains("if-match: old\r")), "{heads:?}");
        }
    }
}

#[test]
fn multipart_upload_keeps_another_object_even_if_conditions_are_ignored() {
    for seen in [FileVersion::Absent, old()] {
        let script = ScriptedStore::new(&begun(&[OTHER, DENIED]));
        assert_eq!(
            complete_multipart(&script, &seen, &Stop::default()),
            Err(BucketErrorKind::Changed)
        );
        assert_eq!(script.methods(), "GET POST HEAD DELETE");
    }
}

#[test]
fn a_conflict_repeats_a_put_but_ends_a_multipart_upload() {
    let script = ScriptedStore::new(&[CONFLICT, DONE]);
    assert_eq!(put(&script, &FileVersion::Absent), Ok(()));
    assert!(script.heads()[1].contains("if-none-match: *"));
    let script = ScriptedStore::new(&begun(&[ABSENT, CONFLICT, DONE]));
    assert_eq!(
        complete_multipart(&script, &FileVersion::Absent, &Stop::default()),
        Err(BucketErrorKind::Transient)
    );
    assert_eq!(script.methods(), "GET POST HEAD POST DELETE");
}

#[test]
fn an_appended_file_is_recognised_only_by_its_upload_token() {
    let append = |responses: &[ScriptedResponse<'_>]| {
        let script = ScriptedStore::new(responses);
        let (name, source, may_replace) = ("db.log/1", &mut &b"copy"[..], &mut || Ok(()));
        let put = PutRequest { name, content: FileRole::Appended, source, may_replace };
        let stored = client(&script, &Stop::default()).put(put);
        assert!(script.heads()[0].contains("if-none-match: *"));
        stored
    };
    for refusal in [TAKEN, DENIED] {
        assert_eq!(append(&[refusal, (&ours(), "copy")]), Ok(()));
        assert!(matches!(append(&[refusal, OTHER]), Err(BackendError::Changed(_))));
    }
    assert!(matches!(append(&[DENIED, ABSENT]), Err(BackendError::Denied(_))));
}

#[test]
fn a_listing_has_all_pages_or_fails() {
    let page = |inner: &str| format!("<ListBucketResult>{inner}</ListBucketResult>");
    let key = |name: &str| format!("<Contents><Key>x/db.log/{name}</Key></Contents>");
    let more = "<IsTruncated>true</IsTruncated>";
    let first = page(&format!(
        "{more}<NextContinuationToken>a+b</NextContinuationToken><Contents>\
         <Key>x/db.log/a&amp;+%41 </Key><LastModified>1970-01-01T00:00:01.5Z</LastModified></Contents>"
    ));
    let last = page(&["", "deeper/c", "b"].map(key).concat());
    let list = |second: ScriptedResponse<'_>| {
        let script = ScriptedStore::new(&[("200 OK", &first), second]);
        let listed = client(&script, &Stop::default()).list("db.log/");
        assert!(script.heads()[1].contains("continuation-token=a%2Bb"));
        listed
    };
    let file = |name, stored_at| ListedFile {
        name: format!("db.log/{name}"),
        stored_at,
        ..ListedFile::default()
    };
    let expected = vec![file("a&+%41 ", Some(1500)), file("b", None)];
    assert_eq!(list(("200 OK", &last)), Ok(Some(expected)));
    assert!(matches!(list(DENIED), Err(BackendError::Denied(_))));
    for endless_or_wrong in [&first, &page(more), "<html/>"] {
        assert!(matches!(list(("200 OK", endless_or_wrong)), Err(BackendError::Permanent(_))));
    }
}

fn copy(
    responses: &[ScriptedResponse<'_>],
    bytes_max: u64,
) -> (Result<(), BucketError>, ScriptedStore) {
    let script = ScriptedStore::new(&[&[OLD], responses].concat());
    (client(&script, &Stop::default()).copy("db", "kept", bytes_max), script)
}

#[test]
fn a_large_object_is_copied_in_parts_of_one_version() {
    let (copied, script) = copy(&begun(&[DONE, DONE, OLD, DONE]), 3);
    assert_eq!(copied, Ok(()));
    let heads = script.heads();
    assert!(heads[2].contains("x-amz-meta-note: a"), "{heads:?}");
    assert!(heads[3].contains("range: bytes=0-2") && heads[4].contains("range: bytes=3-3"));
    let (copied, script) = copy(&begun(&[DONE, DONE, OTHER, DONE]), 3);
    assert_eq!(copied.unwrap_err().kind, BucketErrorKind::Changed);
    assert!(script.methods().ends_with("HEAD DELETE"));
}

#[test]
fn a_copy_can_fail_in_the_body_of_a_200_response() {
    let refused = ("200 OK", "\n<Error xmlns=\"x\"><Code>InvalidRequest</Code></Error>");
    for (responses, bytes_max) in [(vec![refused], 4), (begun(&[refused, DONE]), 3)] {
        assert_eq!(copy(&responses, bytes_max).0.unwrap_err().code, "InvalidRequest");
    }
    let (copied, script) = copy(&[("200 OK", " "), DONE], 4);
    assert_eq!((copied, script.methods().as_str()), (Ok(()), "HEAD PUT PUT"));
}

#[test]
fn files_are_removed_one_by_one_unless_the_service_confirms_the_batch() {
    let remove = |responses: &[ScriptedResponse<'_>]| {
        let script = ScriptedStore::new(responses);
        let removed = client(&script, &Stop::default()).remove_all(&["a".into(), "b".into()]);
        (removed.is_ok(), script.methods())
    };
    assert_eq!(remove(&[("200 OK", "<DeleteResult/>")]), (true, "POST".into()));
    let partly = ("200 OK", "<DeleteResult><Error><Key>x/b</Key></Error></DeleteResult>");
    for response in [("501 No", ""), DENIED, DONE, partly] {
        assert_eq!(remove(&[response, ABSENT, DONE]), (true, "POST DELETE DELETE".into()));
    }
    assert!(!remove(&[partly, DONE, DENIED]).0);
}

#[test]
fn exactly_the_requests_that_create_an_object_ask_for_encryption() {
    let in_parts = begun(&[DONE, DONE, OLD, DONE]);
    let script = ScriptedStore::new(&[&[DONE, DONE, OLD, DONE, OLD], &in_parts[..]].concat());
    let sub = json!({
        "access_key_id": "a", "secret_access_key": "b", "bucket": "c", "path": "x/db",
        "endpoint": script.url, "server_side_encryption": "aws:kms", "sse_kms_key_id": "alias/k",
    });
    let sub = Fields::new("in sub", sub).unwrap();
    let client = S3Client::new(sub, &BackendPurpose::Archive, &Stop::default()).unwrap();
    S3Upload::new(&client, "db", "").run(&mut &b"copy"[..]).unwrap();
    bucket::ObjectStore::put_document(&client, "db.json", "", b"{}").unwrap();
    client.copy("db", "whole", 4).unwrap();
    client.copy("db", "parts", 3).unwrap();
    assert_eq!(script.methods(), "PUT PUT HEAD PUT HEAD GET POST PUT PUT HEAD POST");
    for (position, head) in script.heads().iter().enumerate() {
        for text in ["encryption: aws:kms", "-aws-kms-key-id: alias/k", "x-amz-server-side"] {
            assert_eq!(head.contains(text), [0, 1, 3, 6].contains(&position), "{head}");
        }
    }
}
