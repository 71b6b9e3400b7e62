//! Tests that a truncated or invalid server response fails `backup` and leaves the old backup
//! unchanged.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

use super::{file_names, path_str};
use crate::client::fake::{Fake, reply};
use crate::client::program::quorlite_alone;
use crate::support::database;
use crate::support::files::gzip;

const OLD_SIDECAR: &str = r#"{"sequence": 1, "sha256": ""}"#;

const SQL_DUMP: &[u8] =
    b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a);\nCOMMIT;\n";

/// A bad response and the expected outcome for the client.
struct BadResponse {
    name: &'static str,
    options: &'static [&'static str],
    response: Vec<u8>,
    status: i32,
    message: &'static str,
}

/// Builds a 200 response whose `Content-Length` is `announced`, whatever the size of `body`.
fn sized(body: &[u8], announced: usize, extra_headers: &[(&str, &str)]) -> Vec<u8> {
    let announced = announced.to_string();
    let headers = [&[("Content-Length", announced.as_str())], extra_headers].concat();
    reply("200 OK", &headers, body)
}

/// Builds a chunked response, with the terminating chunk only if `is_whole`.
fn chunked(body: &[u8], is_whole: bool) -> Vec<u8> {
    let mut bytes = format!("{:x}\r\n", body.len()).into_bytes();
    bytes.extend_from_slice(body);
    bytes.extend_from_slice(if is_whole { b"\r\n0\r\n\r\n" } else { b"\r\n" });
    reply("200 OK", &[("Transfer-Encoding", "chunked")], &bytes)
}

/// Creates a valid database of several pages.
fn valid_database(dir: &Path) -> Vec<u8> {
    let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
        INSERT INTO t SELECT hex(randomblob(200)) FROM n";
    database::create(&dir.join("good"), &format!("CREATE TABLE t(a); {rows}"))
}

/// Runs `backup` against a fake server that sends the response. Asserts that it fails as expected
/// and leaves the old backup and its sidecar unchanged. Returns the number of requests made.
fn assert_fails(bad: &BadResponse) -> usize {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let (path, sidecar_path) = (dir.path().join("app.db"), dir.path().join("app.db.json"));
    fs::write(&path, "the old backup").expect("it can be written");
    fs::write(&sidecar_path, OLD_SIDECAR).expect("it can be written");
    let response = bad.response.clone();
    let fake = Fake::start(move |_| response.clone());
    let port = fake.address.port().to_string();
    let arguments = [&["-p", &port, "backup", "-o", path_str(&path)][..], bad.options].concat();
    let ran = quorlite_alone(dir.path(), &arguments).run();
    assert_eq!((ran.status, ran.stdout.as_str()), (Some(bad.status), ""), "{}: {ran:?}", bad.name);
    assert!(ran.stderr.contains(bad.message), "{}: {}", bad.name, ran.stderr);
    assert_eq!(file_names(dir.path()), ["app.db", "app.db.json"], "{}", bad.name);
    let contents = fs::read(&path).expect("it is there");
    assert_eq!(contents, b"the old backup", "{}", bad.name);
    assert_eq!(
        fs::read(&sidecar_path).expect("it is there"),
        OLD_SIDECAR.as_bytes(),
        "{}",
        bad.name
    );
    fake.heads().len()
}

/// Runs `assert_fails` for each case of (name, options, response, error message). Only a transfer
/// that ends early (exit status 3) is retried.
fn assert_all_fail(
    status: i32,
    bad_responses: Vec<(&'static str, &'static [&'static str], Vec<u8>, &'static str)>,
) {
    for (name, options, response, message) in bad_responses {
        let requests = assert_fails(&BadResponse { name, options, response, status, message });
        assert_eq!(requests, if status == 3 { 2 } else { 1 }, "{name}");
    }
}

#[test]
fn an_interrupted_transfer_is_retried_once() {
    let dir = tempfile::tempdir().unwrap();
    let good = valid_database(dir.path());
    let (length, half) = (good.len(), &good[..good.len() / 2]);
    let early = "ended the backup early";
    assert_all_fail(
        3,
        vec![
            ("half", &[], sized(half, length, &[]), early),
            ("nothing", &[], sized(b"", length, &[]), early),
            ("announced too long", &[], sized(&good, length + 10, &[]), early),
            ("a chunk", &[], chunked(half, false), early),
            ("all chunks but the last", &[], chunked(&good, false), early),
            ("half, not verified", &["--no-verify"], sized(half, length, &[]), early),
            ("half a text", &["--fmt", "sql"], chunked(&SQL_DUMP[..40], false), early),
            ("half a gzip", &["--compress"], chunked(&gzip(&good)[..99], false), early),
        ],
    );
}

#[test]
fn an_incomplete_or_invalid_backup_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let good = valid_database(dir.path());
    let (length, half) = (good.len(), &good[..good.len() / 2]);
    let mut broken = good.clone();
    broken[8192..12288].fill(0x5a);
    let mut wal = good.clone();
    wal[18..20].fill(2);
    let page = b"<!DOCTYPE html><title>Welcome</title>";
    let cut_gzip = &gzip(&good)[..2000];
    let other = "did not send a SQLite database";
    let sql = &["--fmt", "sql"];
    assert_all_fail(
        7,
        vec![
            ("announced too short", &[], sized(&good, length / 2, &[]), "cut short"),
            ("truncated", &[], sized(half, half.len(), &[]), "cut short"),
            ("truncated, in chunks", &[], chunked(half, true), "cut short"),
            ("truncated, not verified", &["--no-verify"], chunked(half, true), "cut short"),
            ("a page of HTML", &[], sized(page, page.len(), &[]), other),
            ("HTML, not verified", &["--no-verify"], sized(page, page.len(), &[]), other),
            ("nothing", &[], sized(b"", 0, &[]), other),
            (
                "nothing, in chunks",
                &[],
                reply("200 OK", &[("Transfer-Encoding", "chunked")], b"0\r\n\r\n"),
                other,
            ),
            ("a WAL database", &["--fmt", "delete"], sized(&wal, length, &[]), "in WAL mode"),
            ("a magic", &[], sized(&good[..16], 16, &[]), "bad"),
            ("a gzip", &[], chunked(&gzip(&good), true), other),
            ("a text", &[], chunked(b"CREATE TABLE t(a);", true), other),
            ("broken pages", &[], sized(&broken, length, &[]), "damaged"),
            ("no end of its own", &[], reply("200 OK", &[], &good), "does not say where"),
            ("no content", &[], reply("204 No Content", &[], b""), "204"),
            ("unchanged, unasked", &[], reply("304 Not Modified", &[], b""), "304"),
            (
                "a part",
                &[],
                reply("206 Partial Content", &[("Content-Length", "9")], &good[..9]),
                "206",
            ),
            ("HTML for a text", sql, sized(page, page.len(), &[]), "did not send SQL text"),
            (
                "a word, not verified",
                &["--fmt", "sql", "--no-verify"],
                chunked(b"hello", true),
                "SQL text",
            ),
            ("a file for a text", sql, sized(&good, length, &[]), "did not send SQL text"),
            ("half a text", sql, chunked(&SQL_DUMP[..40], true), "cut short"),
            (
                "half, not verified",
                &["--fmt", "sql", "--no-verify"],
                chunked(&SQL_DUMP[..40], true),
                "cut",
            ),
            ("no text", sql, sized(b"", 0, &[]), "did not send SQL text"),
            ("a file for a gzip", &["--compress"], sized(&good, length, &[]), "a gzip file"),
            ("half a gzip", &["--compress"], chunked(cut_gzip, true), "gzip stream has no end"),
            ("a text in gzip", &["--compress"], chunked(&gzip(b"SELECT 1;"), true), "another kind"),
        ],
    );
}

#[test]
fn an_announced_digest_is_checked() {
    let dir = tempfile::tempdir().unwrap();
    let good = valid_database(dir.path());
    let right = STANDARD.encode(Sha256::digest(&good));
    let wrong = STANDARD.encode(Sha256::digest(b"another"));
    let with = |name: &str, value: &str| sized(&good, good.len(), &[(name, value)]);
    let message = "SHA-256";
    assert_all_fail(
        7,
        vec![
            ("Repr-Digest", &[], with("Repr-Digest", &format!("sha-256=:{wrong}:")), message),
            ("Content-Digest", &[], with("Content-Digest", &format!("sha-256=:{wrong}:")), message),
            (
                "Digest",
                &["--no-verify"],
                with("Digest", &format!("md5=x,SHA-256={wrong}")),
                message,
            ),
            ("no digest at all", &[], with("Digest", "SHA-256=nonsense"), message),
        ],
    );
    for (name, value) in [
        ("Repr-Digest", format!("sha-512=:eA==:, sha-256=:{right}:")),
        ("Digest", format!("SHA-256={right}")),
    ] {
        let response = with(name, &value);
        let fake = Fake::start(move |_| response.clone());
        let port = fake.address.port().to_string();
        let path = dir.path().join("app.db");
        let arguments = ["-p", &port, "backup", "-o", path_str(&path)];
        quorlite_alone(dir.path(), &arguments).run().expect();
        assert_eq!(fs::read(&path).unwrap(), good);
    }
}

#[test]
fn http_errors_map_to_exit_statuses() {
    let bad_responses: [(&str, i32, &str); 5] = [
        ("500 Internal Server Error", 1, "no luck"),
        ("507 Insufficient Storage", 1, "no luck"),
        ("401 Unauthorized", 5, "no luck"),
        ("403 Forbidden", 5, "no luck"),
        ("503 Service Unavailable", 4, "no luck"),
    ];
    for (name, status, message) in bad_responses {
        let response = reply(name, &[("Content-Length", "7")], b"no luck");
        assert_fails(&BadResponse { name, options: &[], response, status, message });
    }
}

#[test]
fn an_invalid_response_is_not_written_to_stdout() {
    let dir = tempfile::tempdir().unwrap();
    let good = valid_database(dir.path());
    let page = b"<!DOCTYPE html><title>Welcome</title>";
    for (response, status, message) in [
        (sized(page, page.len(), &[]), 7, "did not send"),
        (sized(b"", 0, &[]), 7, "did not send"),
        (sized(b"", good.len(), &[]), 3, "early"),
        (sized(&good[..50], good.len(), &[]), 3, "early"),
    ] {
        let fake = Fake::start(move |_| response.clone());
        let port = fake.address.port().to_string();
        let ran = quorlite_alone(dir.path(), &["-p", &port, "backup", "-o", "-"]).run();
        ran.fails(status, message);
    }
}

#[test]
fn an_incomplete_dump_to_stdout_fails() {
    let dir = tempfile::tempdir().unwrap();
    for (text, status) in [(SQL_DUMP, 0), (b"hello", 7), (&SQL_DUMP[..60], 7)] {
        let fake = Fake::start(move |_| chunked(text, true));
        let port = fake.address.port().to_string();
        for arguments in [&["dump"][..], &["backup", "--fmt", "sql", "-o", "-"]] {
            let arguments = [&["-p", &port], arguments].concat();
            let ran = quorlite_alone(dir.path(), &arguments).run();
            assert_eq!(ran.status, Some(status), "{ran:?}");
        }
    }
}

#[test]
fn an_unverified_backup_is_reported_as_unverified() {
    let dir = tempfile::tempdir().unwrap();
    let mut broken = valid_database(dir.path());
    broken[8192..12288].fill(0x5a);
    let response = sized(&broken, broken.len(), &[]);
    let fake = Fake::start(move |_| response.clone());
    let port = fake.address.port().to_string();
    let path = dir.path().join("app.db");
    let arguments = ["-p", &port, "backup", "--no-verify", "-o", path_str(&path)];
    let ran = quorlite_alone(dir.path(), &arguments).run();
    assert!(ran.stderr.contains("not verified"), "{}", ran.stderr);
    assert_eq!(ran.status, Some(0));
    assert_eq!(super::sidecar(&path).unwrap()["verified"], false);
}

#[test]
fn max_age_fails_if_the_server_does_not_support_it() {
    let dir = tempfile::tempdir().unwrap();
    let good = valid_database(dir.path());
    let age = &["--from", "any", "--max-age", "1s"];
    let response = sized(&good, good.len(), &[]);
    let requests = assert_fails(&BadResponse {
        name: "age",
        options: age,
        response,
        status: 1,
        message: "does not support --max-age",
    });
    assert_eq!(requests, 1);
    let response = sized(&good, good.len(), &[("X-QUORLITE-RAFT-INDEX", "7")]);
    let fake = Fake::start(move |_| response.clone());
    let port = fake.address.port().to_string();
    let path = dir.path().join("app.db");
    let arguments = [&["-p", &port, "backup", "-o", path_str(&path)][..], age].concat();
    quorlite_alone(dir.path(), &arguments).run().expect();
    let line = "GET /db/backup?noleader&freshness=1000000000ns&freshness_strict HTTP/1.1";
    assert!(fake.heads()[0].starts_with(line), "{:?}", fake.heads());
}
