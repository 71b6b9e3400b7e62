//! Tests a single node that has lost the end of its Raft log, or its database, in a power cut. The
//! node must recover the lost data from the archive, or refuse to start and explain how to recover.

use std::fs;

use serde_json::json;

use super::encrypted::{archive_fields_with, keygen};
use super::{
    applied_index, archive_fields, await_archived, await_backup_at, backend_commands, client,
    contents, restored, start_archiving,
};
use crate::backups::test_target::{TestTarget, status};
use crate::support::corrupt;
use crate::support::files::copy_dir;
use crate::support::server::{Server, run};

const FIRST_LOST: &str = "row 5.";

/// The state of `raft/watermark` after the power cut. That file records how far the log was synced.
#[derive(Clone, Copy, Debug)]
enum Watermark {
    Current,
    Behind,
    Erased,
}

fn insert_rows(server: &Server) {
    for number in 0..10 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES('row {number}.')")]);
    }
}

/// Archives ten rows, kills the node, and overwrites its log with `byte` from the sixth row on.
/// Returns the database's contents from before the loss.
fn lose_rows(server: &mut Server, byte: u8, watermark: Watermark) -> Vec<String> {
    let path = server.directory().join("raft/watermark");
    let old = fs::read(&path).unwrap();
    insert_rows(server);
    await_archived(server);
    let before = contents(server);
    server.kill9();
    corrupt::lose_wal_states(server.directory());
    corrupt::erase_log_from(server.directory(), FIRST_LOST, byte);
    match watermark {
        Watermark::Current => {}
        Watermark::Behind => fs::write(path, old).unwrap(),
        Watermark::Erased => fs::write(path, vec![byte; old.len()]).unwrap(),
    }
    before
}

/// Returns the message with which the node refuses to start.
fn refusal(server: &mut Server) -> String {
    assert!(!server.start_or_exit(), "it starts without acknowledged writes: {}", server.log());
    server.log().lines().rfind(|line| line.contains("To keep all")).unwrap().to_owned()
}

fn follow_advice(advice: &str, server: &mut Server, target: &TestTarget) {
    let advice = advice.replace("rescued.db", target.sibling("rescued.db").to_str().unwrap());
    let commands: Vec<Vec<&str>> =
        advice.split('`').skip(1).step_by(2).map(|words| words.split(' ').collect()).collect();
    if commands[0][0] == "quorlited" {
        assert_eq!(run(&commands[0][1..]).0, Some(3), "{advice}");
    } else {
        let (status, _, stderr) = client(target, &commands[0][1..]);
        assert_eq!(status, 0, "{advice}: {stderr}");
    }
    assert_eq!(run(&commands[1][1..]).0, Some(0), "{advice}");
    server.start();
    let host = server.http().to_string();
    let (status, _, stderr) = client(target, &[&["-H", &host], &commands[2][1..]].concat());
    assert_eq!(status, 0, "{stderr}");
}

#[test]
fn a_lost_database_comes_from_the_archive_and_later_writes_from_the_log() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    // With a damaged first page, the file does not open. With a damaged later page, it fails
    // verification.
    for from in [0, 4096] {
        insert_rows(&server);
        assert_eq!(server.post_bytes("/snapshot", b"").status(), 200);
        insert_rows(&server);
        await_archived(&server);
        let before = contents(&server);
        server.kill9();
        corrupt::lose_wal_states(server.directory());
        corrupt::overwrite(&corrupt::database_in(server.directory()), from, &[u8::MAX; 4096]);
        fs::write(server.directory().join("db/sums"), [u8::MAX; 4096]).unwrap();
        server.start();
        assert_eq!(contents(&server), before, "{}", server.log());
    }
    assert_eq!(server.log().matches("takes the database from the archive").count(), 2);
}

#[test]
fn the_node_recovers_lost_entries_and_continues_its_timeline() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    let timeline = status(&server)["log"]["timeline"].take();
    for watermark in [Watermark::Current, Watermark::Behind, Watermark::Erased] {
        for byte in [0, u8::MAX] {
            let before = lose_rows(&mut server, byte, watermark);
            server.start();
            assert_eq!(contents(&server), before, "{watermark:?}, {byte}: {}", server.log());
        }
    }
    await_archived(&server);
    assert_eq!(server.log().matches("are read from the archive").count(), 6);
    assert_eq!(status(&server)["log"]["timeline"], timeline);
    assert_eq!(restored(&target, &["--at", "latest"]), Ok(contents(&server)));
}

#[test]
fn a_target_in_the_cluster_state_is_used_although_no_checkpoint_has_it() {
    let (target, mut server) = (TestTarget::new(), Server::fresh());
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    let (host, config) = (server.http().to_string(), target.config(&archive_fields()));
    let (status, _, stderr) = client(&target, &["-H", &host, "backups", "add", &config]);
    assert_eq!(status, 0, "{stderr}");
    await_backup_at(&server, 0);
    let before = lose_rows(&mut server, 0, Watermark::Current);
    server.start();
    assert_eq!(contents(&server), before, "{}", server.log());
}

#[test]
fn a_large_change_comes_back_with_its_body() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut server = start_archiving(&config);
    server.post_bytes("/snapshot", b"");
    // A large change causes a checkpoint. To simulate a power cut before that checkpoint, copy the
    // data directory first.
    let image = target.sibling("image");
    copy_dir(server.directory(), &image);
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(6000000))"]);
    await_archived(&server);
    let digest = server.get("/db/digest").json()["digest"].take();
    server.kill9();
    copy_dir(&image, server.directory());
    server.start();
    assert_eq!(server.get("/db/digest").json()["digest"], digest, "{}", server.log());
}

#[test]
fn without_the_key_the_node_stops_and_both_remedies_keep_every_row() {
    for watermark in [Watermark::Current, Watermark::Behind] {
        let target = TestTarget::new();
        let (public, key) = keygen(&target, "key");
        let mut more = json!({ "encrypt": { "recipients": [public] } });
        let mut server = start_archiving(&target.config(&archive_fields_with(&more)));
        await_archived(&server);
        server.kill9();
        server.start();
        let before = lose_rows(&mut server, 0, watermark);
        let advice = refusal(&mut server);
        assert!(advice.contains("identity_file"), "{advice}");
        fs::rename(target.dir(), target.sibling("away")).unwrap();
        refusal(&mut server);
        fs::rename(target.sibling("away"), target.dir()).unwrap();
        if let Watermark::Current = watermark {
            follow_advice(&advice.replace("KEY_FILE", &key), &mut server, &target);
        } else {
            more["encrypt"]["identity_file"] = json!(key);
            target.config(&archive_fields_with(&more));
            server.start();
        }
        assert_eq!(contents(&server), before, "{watermark:?}");
    }
}

#[test]
fn an_unavailable_target_stops_only_a_node_that_has_detected_a_loss() {
    let target = TestTarget::new();
    let mut sub = backend_commands(&target);
    let hang = format!("while [ -e {} ]; do sleep 0.1; done", target.sibling("hangs").display());
    sub["fetch"] = json!(format!("{hang}; {}", sub["fetch"].as_str().unwrap()));
    let mut server = start_archiving(&target.exec_config(&sub, &archive_fields()));
    for trouble in ["fails", "hides", "hangs"] {
        server.kill9();
        fs::write(target.sibling(trouble), "").unwrap();
        server.start();
        fs::remove_file(target.sibling(trouble)).unwrap();
        await_archived(&server);
    }
    let before = lose_rows(&mut server, 0, Watermark::Current);
    fs::write(target.sibling("fails"), "").unwrap();
    assert!(refusal(&mut server).contains("start the node again"));
    fs::remove_file(target.sibling("fails")).unwrap();
    server.start();
    assert_eq!(contents(&server), before);
}

#[test]
fn a_node_that_has_lost_more_than_the_archive_has_stops_and_its_advice_keeps_the_most() {
    for (is_archived, rows) in [(true, 10), (false, 5)] {
        let target = TestTarget::new();
        let mut server =
            start_archiving(&target.config(&archive_fields_with(&json!({ "log": "1h" }))));
        insert_rows(&server);
        if is_archived {
            let (status, _, stderr) =
                client(&target, &["-H", &server.http().to_string(), "backups", "now"]);
            assert_eq!(status, 0, "{stderr}");
            await_backup_at(&server, applied_index(&server));
        }
        fs::rename(target.dir(), target.sibling("away")).unwrap();
        server.execute(&["INSERT INTO t(v) VALUES('in no archive')"]);
        server.kill9();
        fs::rename(target.sibling("away"), target.dir()).unwrap();
        corrupt::lose_wal_states(server.directory());
        corrupt::erase_log_from(server.directory(), FIRST_LOST, 0);
        assert_eq!(run(&["log", server.directory().to_str().unwrap()]).0, Some(3));
        follow_advice(&refusal(&mut server), &mut server, &target);
        assert_eq!(server.value("SELECT count(*) FROM t"), rows);
    }
}

#[test]
fn a_broken_log_end_with_an_erased_watermark_is_treated_as_damage() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    for byte in [0, u8::MAX] {
        insert_rows(&server);
        await_archived(&server);
        let before = contents(&server);
        server.kill9();
        corrupt::lose_wal_states(server.directory());
        let log = corrupt::last_segment_in(server.directory());
        let inside = corrupt::offsets_of(&log, FIRST_LOST).pop().unwrap();
        corrupt::overwrite(&log, inside, &vec![byte; fs::read(&log).unwrap().len() - inside]);
        fs::write(server.directory().join("raft/watermark"), [byte; 1024]).unwrap();
        fs::rename(target.dir(), target.sibling("away")).unwrap();
        assert!(refusal(&mut server).contains("start the node again"));
        fs::rename(target.sibling("away"), target.dir()).unwrap();
        server.start();
        assert_eq!(contents(&server), before, "{byte}");
    }
}
