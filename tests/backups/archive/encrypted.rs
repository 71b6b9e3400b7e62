//! Tests encrypted backup targets: no data is stored unencrypted, the stock `age` program can
//! decrypt the backups, and a node needs only the public key.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    archive_fields, assert_refused, await_archive_status, await_archived, await_backup_at,
    backend_commands, client, contents, log_files, restored, restored_after, start_archiving,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::client::program::quorlite;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually, skipping};

/// Generates a key pair next to the target. Returns the public key and the path of the secret key.
pub(super) fn keygen(target: &TestTarget, name: &str) -> (String, String) {
    let file = target.sibling(name).display().to_string();
    let (code, public, stderr) = client(target, &["keygen", "-o", &file]);
    assert_eq!(code, 0, "{stderr}");
    (public.trim().to_owned(), file)
}

/// The fields that turn the archive on, extended or overridden by `more`.
pub(super) fn archive_fields_with(more: &Value) -> Value {
    let mut all = archive_fields();
    all.as_object_mut().expect("fields").extend(more.as_object().expect("fields").clone());
    all
}

pub(super) fn files_in(dir: &Path) -> Vec<std::path::PathBuf> {
    let paths = fs::read_dir(dir).expect("it is a folder").flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

fn write_restore_config(target: &TestTarget, more: &Value) -> String {
    let mut config = json!({ "type": "file", "sub": { "dir": target.dir(), "name": "b.gz" } });
    config.as_object_mut().expect("fields").extend(more.as_object().expect("fields").clone());
    fs::write(target.sibling("restore.json"), config.to_string()).expect("it is written");
    target.sibling("restore.json").display().to_string()
}

fn log_of_refused_start(flag: &str, file: &str) -> String {
    let mut server = Options::default().flags(&[flag, file]).build();
    assert!(!server.start_or_exit(), "it has started");
    server.log()
}

fn await_backup_count(server: &Server, count: u64) {
    eventually("the copies", WAIT_MAX, || (status(server)["kept"] == count).then_some(()));
    await_archived(server);
}

#[test]
fn a_node_with_only_the_public_key_stores_no_data_unencrypted() {
    let target = TestTarget::new();
    let (public, key) = keygen(&target, "key");
    let more = json!({ "encrypt": { "recipients": [public] }, "interval": "300ms", "keep": 50 });
    let mut server = start_archiving(&target.config(&archive_fields_with(&more)));
    server.post("/settings", &json!({ "name": "past-keep", "value": "0" }));
    server.execute(&["CREATE TABLE hidden_name (v)", "INSERT INTO hidden_name VALUES('hidden')"]);
    let (first, state) = (await_archived(&server), contents(&server));
    await_backup_at(&server, first);
    // This change is too large for an entry, so it gets a file of its own.
    server.execute(&["INSERT INTO hidden_name VALUES('hidden' || hex(randomblob(6000000)))"]);
    await_archived(&server);
    let timeline = status(&server)["log"]["timeline"].take();
    server.restart();
    server.execute(&["DELETE FROM hidden_name"]);
    await_backup_at(&server, await_archived(&server));
    let backup_status = status(&server);
    assert_eq!(
        (&backup_status["log"]["timeline"], &backup_status["log"]["gaps"]),
        (&timeline, &json!([]))
    );
    assert!(
        backup_status["encrypt"]["off_without_identity"].as_str().unwrap().contains("verification")
    );
    assert_eq!(server.get("/readyz?backup_max_age=1h").status(), 200);
    assert_eq!(server.post_bytes(&format!("/db/archive/state?before={first}"), b"").status(), 409);

    for path in files_in(&target.dir()) {
        let bytes = fs::read(&path).unwrap_or_default();
        let has = |word: &[u8]| memchr::memmem::find(&bytes, word).is_some();
        let is_list = bytes.len() < 100_000 && std::str::from_utf8(&bytes).is_ok();
        assert!(!has(b"hidden") && (is_list || has(b"age-encryption.org/v1")), "{path:?}");
    }
    assert_refused(restored_after(&target, first), 2, &["is encrypted", "--identity"]);
    let (before, host) = ((first + 1).to_string(), server.http().to_string());
    let other = keygen(&target, "other").1;
    assert_refused(
        restored(&target, &["--at", "latest", "--identity", &other]),
        2,
        &["another key"],
    );
    assert_eq!(restored(&target, &["--before", &before, "--identity", &key]), Ok(state.clone()));
    let (code, stdout, _) = client(&target, &["verify", "--identity", &key, "--max-age", "1h"]);
    assert!(code == 0 && stdout.contains("give the same pages"), "{stdout}");

    let file =
        write_restore_config(&target, &json!({ "before": first + 1, "continue_on_failure": true }));
    assert!(log_of_refused_start("-auto-restore", &file).contains("\"identity_file\""));
    let file = write_restore_config(&target, &json!({ "before": first + 1, "identity_file": key }));
    let mut empty = Options::default().flags(&["-auto-restore", &file]).start();
    assert_eq!(contents(&empty), state);
    let words = ["restore", "--yes", "--before", &before, "--identity", &key, "-H", &host];
    assert_eq!(client(&target, &words).0, 0);
    assert_eq!(contents(&server), state);
    assert!(!target.sibling("cache").exists());
    // The secret key can be removed from the host once the node has restored its data.
    fs::remove_file(key).unwrap();
    empty.restart();
}

#[test]
fn the_history_asks_for_the_key_instead_of_finding_nothing() {
    let target = TestTarget::new();
    let (public, key) = keygen(&target, "key");
    let more = json!({ "encrypt": { "recipients": [public] } });
    let server = start_archiving(&target.config(&archive_fields_with(&more)));
    server.execute(&["INSERT INTO t(v) VALUES('sought')"]);
    let history = |words: &[&str]| quorlite(&server, &[&["history"], words].concat()).run();
    history(&["--forget", "--yes"]).expect();
    await_archived(&server);
    history(&["--grep", "sought"]).fails(2, "--identity");
    assert!(history(&["--grep", "sought", "--identity", &key]).expect().contains("'sought'"));
    server.execute(&["DELETE FROM t WHERE v = 'sought'"]);
    let newer = history(&["--grep", "sought"]);
    assert!(newer.stderr.contains("--identity") && newer.expect().contains("DELETE"));
}

#[test]
fn age_and_gunzip_open_a_scheduled_backup() {
    if Command::new("age").arg("--version").output().is_err() {
        return skipping::skip("age is not installed");
    }
    let target = TestTarget::new();
    let (public, key) = keygen(&target, "key");
    let more = json!({ "encrypt": { "recipients": public } });
    let server = crate::backups::test_target::server(&target.config(&more));
    crate::backups::test_target::await_backup(&server);
    let (copy, decrypted) = (target.dir().join("b.gz"), target.sibling("clear.db"));
    let line = format!("age -d -i {key} {} | gunzip > {}", copy.display(), decrypted.display());
    assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());
    assert_eq!(database::contents(&decrypted), contents(&server));
}

#[test]
fn keys_can_change_and_encryption_is_never_dropped_by_mistake() {
    let target = TestTarget::new();
    let ((old, old_key), (new, new_key)) = (keygen(&target, "old"), keygen(&target, "new"));
    let mut server = start_archiving(&target.config(&archive_fields()));
    let mut states = Vec::new();
    for (count, public, key) in [(2, old, &old_key), (3, new, &new_key)] {
        target.config(&archive_fields_with(
            &json!({ "encrypt": { "recipients": [public], "identity_file": key } }),
        ));
        server.restart();
        await_backup_count(&server, count);
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        states.push(((await_archived(&server) + 1).to_string(), contents(&server), key));
    }
    assert!(status(&server)["warning"].as_str().unwrap().contains("not encrypted"));
    await_archive_status(&server, "a proof that lacks the old key", |log| {
        log["not_proven_because"].as_str().is_some_and(|reason| reason.contains("lacks"))
    });
    for (before, state, key) in &states {
        assert_eq!(restored(&target, &["--before", before, "--identity", key]).as_ref(), Ok(state));
    }

    assert_eq!(client(&target, &["verify", "--identity", &new_key]).0, 0);

    target.config(&archive_fields());
    server.restart();
    let files = log_files(&target);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archive_status(&server, "a refusal", |log| {
        log["alarm"].to_string().contains("nothing is uploaded")
    });
    assert_eq!((log_files(&target), target.catalogue()["sequence"].take()), (files, json!(3)));
    target.config(&archive_fields_with(&json!({ "encrypt": false })));
    server.restart();
    await_backup_count(&server, 4);
}

#[test]
fn a_damaged_or_renamed_file_never_gives_a_wrong_state() {
    let target = TestTarget::new();
    let (public, key) = keygen(&target, "key");
    let more = json!({ "encrypt": { "recipients": [public] }, "interval": "200ms" });
    let mut server = start_archiving(&target.config(&archive_fields_with(&more)));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    // The first backup may already contain the table, and the test needs two archive log files.
    await_archived(&server);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_backup_at(&server, await_archived(&server));
    let state = contents(&server);
    server.terminate(Signal::TERM);
    let mut copies = target.backups();
    copies.retain(|name| name.ends_with("_b.gz"));
    copies.sort_by_key(|name| fs::metadata(target.dir().join(name)).unwrap().modified().unwrap());
    let [.., older, newest] = &copies[..] else { panic!("{copies:?}") };
    let (older, newest) = (target.dir().join(older), target.dir().join(newest));
    let intact = fs::read(&newest).unwrap();
    let flipped = |at: usize| [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat();
    let (cut, end) = (intact[..intact.len() - 20].to_vec(), intact.len() - 1);
    for bad in [cut, flipped(3), flipped(40), flipped(end), fs::read(older).unwrap()] {
        fs::write(&newest, bad).unwrap();
        assert_eq!(restored(&target, &["--at", "latest", "--identity", &key]), Ok(state.clone()));
        assert_eq!(client(&target, &["verify", "--identity", &key]).0, 7);
    }
    let logs = log_files(&target);
    assert!(logs.len() > 1, "{logs:?}");
    for file in &logs[1..] {
        fs::copy(&logs[0], file).unwrap();
    }
    assert_refused(
        restored(&target, &["--at", "latest", "--identity", &key]),
        7,
        &["another file"],
    );
}

#[test]
fn a_node_does_not_start_with_unusable_keys() {
    let target = TestTarget::new();
    let ((public, key), (_, other)) = (keygen(&target, "key"), keygen(&target, "other"));
    for (encrypt, words) in [
        (json!(true), "must be like"),
        (json!({ "identity_file": key }), "recipients"),
        (json!({ "recipients": [] }), "no recipient"),
        (json!({ "recipients": [&public[..50]] }), "is mistyped"),
        (json!({ "recipients": [key] }), "secret key was given as a recipient"),
        (json!({ "recipients": [public], "identity_file": other }), "belongs to"),
        (json!({ "recipients": [public], "identity_file": "/no/key" }), "cannot read"),
    ] {
        let log =
            log_of_refused_start("-auto-backup", &target.config(&json!({ "encrypt": encrypt })));
        assert!(log.contains(words) && !log.contains("AGE-SECRET-KEY-1"), "{log}");
    }
}

#[test]
fn a_fetch_that_does_not_undo_the_command_stops_the_archive() {
    let target = TestTarget::new();
    let mut sub = backend_commands(&target);
    sub["command"] = json!(sub["command"].as_str().unwrap().replace("cat >", "gzip >"));
    let server =
        Options::default().flags(&["-auto-backup", &target.exec_config(&sub, &archive_fields())]);
    let server = server.start();
    for _ in 0..10 {
        server.execute(&["CREATE TABLE IF NOT EXISTS t (v)", "INSERT INTO t VALUES(1)"]);
        await_archive_status(&server, "an alarm", |log| {
            log["alarm"].to_string().contains("must reverse that")
        });
        assert_eq!(server.get("/readyz?backup_max_age=1h").status(), 503);
        std::thread::sleep(std::time::Duration::from_millis(60));
    }
    assert_eq!(target.names().iter().filter(|name| name.ends_with(".index")).count(), 1);
}
