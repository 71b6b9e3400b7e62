//! Tests of `backup --delta` and `restore --delta`, which transfer only the pages that differ: the
//! transfer is small, the result is exact, and both fall back to a full transfer.
//!
//! These are quick tests.

use std::fs;
use std::io::Read as _;

use quorlite::engine::export::delta::{self, Checksums};
use serde_json::Value;

use super::{assert_sidecar_matches, file_names, fill};
use crate::client::fake::{Fake, reply};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::server::{Options, Server};

const CHANGE: &str = "UPDATE big SET b = randomblob(1000) WHERE id % 400 = 0";
const BACKUP: [&str; 4] = ["backup", "--delta", "--json", "a.db"];
const RESTORE: [&str; 4] = ["restore", "--delta", "--json", "a.db"];

/// Upper bound in bytes for the delta of `CHANGE`. The database is about 1 MB.
const MAX_DELTA_BYTES: u64 = 20_000;

fn filled_server() -> Server {
    let server = Server::fresh();
    fill(&server, 1000);
    server
}

/// Returns a leader and a follower. The follower is a non-voter, so the leader cannot change.
pub(super) fn leader_and_follower() -> [Server; 2] {
    let leader = filled_server();
    let to = leader.raft().to_string();
    let follower = Options::default().flags(&["-join", &to, "-raft-non-voter"]).start();
    [leader, follower]
}

/// Asserts success and `words` on standard error. Returns the JSON report.
fn report(ran: RunOutput, words: &str) -> Value {
    assert!(ran.stderr.contains(words), "{words} in {}", ran.stderr);
    serde_json::from_str(&ran.expect()).expect("the report is JSON")
}

fn is_small(bytes: &Value) -> bool {
    bytes.as_u64().is_some_and(|bytes| bytes < MAX_DELTA_BYTES)
}

fn assert_current(server: &Server, name: &str) {
    let path = server.temp_dir().join(name);
    let copy = fs::read(&path).expect("the backup is there");
    assert!(copy == server.get("/db/backup").body, "{name} is not the database");
    assert_sidecar_matches(&path, name);
}

fn dump(server: &Server) -> Vec<u8> {
    server.get("/db/backup?fmt=sql").body
}

/// Returns the delta from the server's database to `new`.
fn delta_to(server: &Server, new: &[u8]) -> Vec<u8> {
    let sums = Checksums::read(&server.get("/db/checksums").body[..]).expect("they are sound");
    let mut bytes = Vec::new();
    delta::difference(sums, new, new.len() as u64).read_to_end(&mut bytes).expect("it is memory");
    bytes
}

fn sized(status: &str, body: &[u8]) -> Vec<u8> {
    reply(status, &[("Content-Length", &body.len().to_string())], body)
}

fn run_against(fake: &Fake, home: &Server, arguments: &[&str]) -> RunOutput {
    let host = fake.address.to_string();
    quorlite_alone(home.temp_dir(), &[&["-H", &host], arguments].concat()).run()
}

#[test]
fn deltas_are_small_on_a_leader_and_through_a_follower() {
    for node in &leader_and_follower() {
        let backup = |more: &[&str]| quorlite(node, &[&BACKUP, more].concat()).run();
        let first = report(backup(&[]), "there is no old backup a.db, so the whole database");
        assert_eq!(first["delta_bytes"], Value::Null);
        for more in [&["--fmt", "delete"][..], &["--from", "leader"], &["--if-changed"]] {
            node.execute(&[CHANGE]);
            let next = report(backup(more), " transferred, ");
            assert!(is_small(&next["delta_bytes"]) && next["kept_aside"].is_null(), "{next}");
        }
        assert_current(node, "a.db");
        report(backup(&["--if-changed"]), "unchanged: a.db");
        let before = dump(node);
        node.execute(&[CHANGE, "CREATE TABLE more AS SELECT * FROM big"]);
        let restored = report(quorlite(node, &RESTORE).run(), "");
        assert!(is_small(&restored["bytes"]), "{restored}");
        assert!(dump(node) == before, "the restore is exact");
    }
}

#[test]
fn a_pattern_builds_on_its_newest_backup() {
    let server = filled_server();
    quorlite(&server, &["backup", "a-1999.db"]).run().expect();
    server.execute(&[CHANGE]);
    let next = report(quorlite(&server, &["backup", "--delta", "--json", "a-%Y.db"]).run(), "");
    assert!(is_small(&next["delta_bytes"]), "{next}");
    assert_current(&server, next["name"].as_str().unwrap());
    assert_sidecar_matches(&server.temp_dir().join("a-1999.db"), "the old copy stays");
}

#[test]
fn any_old_file_yields_a_correct_backup_and_databases_are_kept() {
    let (server, other) = (filled_server(), Server::fresh());
    other.execute(&["CREATE TABLE other (a)"]);
    let half = server.get("/db/backup").body[..500_001].to_vec();
    for (old, words, is_kept) in [
        (Vec::new(), "a.db is not a plain SQLite file, so the whole", false),
        (server.get("/db/backup?compress").body, "a.db is not a plain SQLite file", true),
        (other.get("/db/backup").body, "a.db has nothing in common with the database", true),
        (half, " kB transferred, ", true),
    ] {
        fs::write(server.temp_dir().join("a.db"), &old).unwrap();
        let done = report(quorlite(&server, &BACKUP).run(), words);
        assert_current(&server, "a.db");
        let kept = done["kept_aside"].as_str().map(|name| server.temp_dir().join(name));
        assert!(kept.map(|path| fs::read(path).unwrap()) == is_kept.then_some(old), "{words}");
    }
}

#[test]
fn a_backup_survives_a_server_without_deltas_and_a_wrong_delta() {
    let server = filled_server();
    let whole = server.get("/db/backup").body;
    let path = server.temp_dir().join("a.db");
    fs::write(&path, &whole).unwrap();
    let mut wrong = delta_to(&server, &whole);
    *wrong.last_mut().unwrap() ^= 1;
    for (answer, words) in [
        (sized("404 Not Found", b""), "the server does not support deltas, so the whole database"),
        (sized("200 OK", &wrong), "does not have the announced SHA-256), so the whole"),
        (sized("200 OK", b"<html>Welcome</html>"), "does not begin with QLDELT01"),
        (sized("200 OK", &delta_to(&server, b"text")), "does not produce a complete SQLite file"),
    ] {
        let copy = sized("200 OK", &whole);
        let fake =
            Fake::start(move |head| if head.starts_with("POST") { &answer } else { &copy }.clone());
        report(run_against(&fake, &server, &BACKUP), words);
        assert_current(&server, "a.db");
    }
    let before = file_names(server.temp_dir());
    let fake = Fake::start(move |_| sized("200 OK", &wrong[..30]));
    run_against(&fake, &server, &BACKUP).fails(3, "the server ended the backup early");
    assert_current(&server, "a.db");
    assert_eq!(file_names(server.temp_dir()), before);
}

#[test]
fn a_restore_sends_the_whole_file_only_if_the_delta_did_nothing() {
    let server = filled_server();
    quorlite(&server, &BACKUP).run().expect();
    let sums = server.get("/db/checksums").body;
    for (sums_status, patch_status, words, loads) in [
        ("404 Not Found", "", "the server does not support deltas, so the whole file is sent", 1),
        ("401 Unauthorized", "", "a delta also needs the permission backup", 1),
        ("200 OK", "409 Conflict", "the database changes while a delta is made", 1),
        ("200 OK", "502 Bad Gateway", "restore --dry-run", 0),
    ] {
        let sums = sized(sums_status, &sums);
        let fake = Fake::start(move |head| match head.split([' ', '?']).nth(1) {
            Some("/db/checksums") => sums.clone(),
            Some("/db/patch") => sized(patch_status, b""),
            _ => sized("507 Insufficient Storage", b""),
        });
        let ran = run_against(&fake, &server, &RESTORE);
        assert!(ran.stderr.contains(words), "{words} in {}", ran.stderr);
        assert_eq!(fake.heads().iter().filter(|head| head.contains("/db/load")).count(), loads);
    }
    let (path, other) = (server.temp_dir().join("a.db"), Server::fresh());
    let restore = |file: &str| quorlite(&other, &["restore", "--delta", "--json", file]);
    report(restore(path.to_str().unwrap()).run(), "has nothing in common with the database");
    report(restore("-").input(fs::read(path).unwrap()).run(), "can be read only once");
    fs::write(other.temp_dir().join("a.gz"), server.get("/db/backup?compress").body).unwrap();
    report(restore("a.gz").run(), "a.gz is not a plain SQLite file");
    assert!(dump(&other) == dump(&server), "the restores are exact");
}

#[test]
fn a_stale_or_damaged_delta_changes_nothing() {
    let server = filled_server();
    let mut file = server.get("/db/backup").body;
    let stale = delta_to(&server, &file);
    let padded = delta_to(&server, &[&file[..], &vec![0; 1 << 20]].concat());
    server.execute(&[CHANGE]);
    let (before, valid) = (dump(&server), delta_to(&server, &file));
    file[4096..8192].fill(0xff);
    for (target, body, status, words) in [
        ("/db/patch", stale, 409, "does not fit the current database"),
        ("/db/patch", padded, 409, "does not fit the current database"),
        ("/db/patch", valid[..valid.len() - 1].to_vec(), 400, "cut short"),
        ("/db/patch", [&valid[..], b"x"].concat(), 400, "more bytes follow"),
        ("/db/patch", delta_to(&server, &file), 400, "damaged"),
        ("/db/patch", delta_to(&server, b"DROP TABLE big;"), 400, "invalid SQLite data"),
        ("/db/patch", Vec::new(), 400, "the body is not a delta"),
        ("/db/delta", [*b"QLSUMS01", [0xff; 8]].concat(), 400, "cut short"),
        ("/db/delta?compress", Vec::new(), 400, "ask without"),
    ] {
        let reply = server.post_bytes(target, &body);
        let text = reply.text();
        assert!(reply.status() == status && text.contains(words), "{words} in {text}");
    }
    assert!(dump(&server) == before, "nothing was changed");
    assert_eq!(server.post_bytes("/db/patch", &valid).status(), 200);
}

#[test]
fn options_that_rule_out_a_delta_are_refused() {
    let (home, fake) = (tempfile::tempdir().unwrap(), Fake::start(|_| Vec::new()));
    for words in [
        "backup -",
        "backup a --fmt sql",
        "backup a --vacuum",
        "backup a --compress",
        "restore a --dry-run",
    ] {
        let line = format!("-H {} {words} --delta", fake.address);
        quorlite_alone(home.path(), &line.split(' ').collect::<Vec<_>>()).run().fails(2, "--delta");
    }
}
