//! Tests that a command on the archive either uses exactly the requested point in time of the
//! intended cluster, or changes nothing.

use std::fs;

use serde_json::{Value, json};

use super::{
    applied_index, archive_fields, assert_refused, await_archived, await_backup_at, client,
    contents, restored, restored_after, start_archiving,
};
use crate::backups::restore;
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const INSERT: &str = "INSERT INTO t DEFAULT VALUES";

/// Runs the client with this server as the live cluster.
fn run(target: &TestTarget, server: &Server, words: &[&str]) -> (i32, String, String) {
    client(target, &[words, &["-H", &server.http().to_string()]].concat())
}

fn timeline(server: &Server) -> String {
    status(server)["log"]["timeline"].as_str().expect("it archives").to_owned()
}

/// The fields of an `-auto-restore` file that reads the target's archive.
fn restore_config(target: &TestTarget) -> Value {
    let config = fs::read(target.sibling("backup.json")).expect("it was written");
    let config: Value = serde_json::from_slice(&config).expect("it is JSON");
    json!({ "type": config["type"], "sub": config["sub"] })
}

#[test]
fn a_time_after_the_end_of_the_archive_needs_confirmation_by_its_cluster() {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    let mut server = start_archiving(&target.config(&more));
    server.post("/settings", &json!({ "name": "past-keep", "value": "0" }));
    server.execute(&[INSERT]);
    let (entry, state) = (await_archived(&server), contents(&server));
    let (host, advice) = (server.http().to_string(), format!("--before {}", entry + 1));
    assert_eq!(restored(&target, &["--at", "now", "-H", &host]), Ok(state.clone()));
    assert_eq!(server.post_bytes("/db/archive/state?at=now", b"").status(), 200);
    assert_refused(restored(&target, &["--at", "now"]), 2, &["ends before", &advice]);

    // The new leader uploads its pending entries immediately, and then nothing for a long time.
    server.kill9();
    more["log"] = json!("1000h");
    target.config(&more);
    server.start();
    await_backup_at(&server, 0);
    eventually("a write is not sent", WAIT_MAX, || {
        server.execute(&[INSERT]);
        let refused = restored(&target, &["--at", "now", "-H", &host]).err()?;
        assert_refused(Err(refused), 2, &["ends before"]);
        let answer = server.post_bytes("/db/archive/restore?at=now", b"");
        (answer.status() == 400 && answer.text().contains("get it with before=")).then_some(())
    });
    assert_eq!(restored_after(&target, entry), Ok(state));
}

#[test]
fn a_write_is_not_in_the_state_of_the_time_at_which_it_began() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    let before = contents(&server);
    server.execute(&["INSERT INTO t(v) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 \
        FROM n WHERE i < 300000) SELECT printf('%.3f', unixepoch('subsec')) FROM n \
        WHERE i = 300000"]);
    await_archived(&server);
    let began = server.value("SELECT v FROM t");
    assert_eq!(restored(&target, &["--at", began.as_str().unwrap()]), Ok(before));
}

#[test]
fn the_archive_of_another_cluster_is_loaded_only_on_purpose() {
    let (target, other_target) = (TestTarget::new(), TestTarget::new());
    let staging = start_archiving(&target.config(&archive_fields()));
    staging.execute(&[INSERT]);
    let before = (await_archived(&staging) + 1).to_string();
    let words = ["restore", "--before", &before];
    let (plain, other) =
        (Options::default().start(), start_archiving(&other_target.config(&archive_fields())));
    assert_eq!(run(&target, &plain, &words).0, 0, "a new cluster takes it");
    plain.execute(&["DROP TABLE t"]);
    for server in [&plain, &other] {
        let (kept, (status, _, stderr)) = (contents(server), run(&target, server, &words));
        assert!(status == 1 && stderr.contains(&timeline(&staging)), "{stderr}");
        assert_eq!(contents(server), kept);
        run(&target, server, &[&words[..], &["--timeline", &timeline(&staging)]].concat());
        assert_eq!(contents(server), contents(&staging));
    }
}

#[test]
fn an_entry_belongs_to_the_timeline_of_the_live_cluster() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let old = start_archiving(&config);
    old.execute(&[INSERT]);
    let (entry, state) = (await_archived(&old), contents(&old));
    let new = start_archiving(&config);
    assert_refused(restored_after(&target, entry), 2, &[&timeline(&old), &timeline(&new)]);
    let (before, host) = ((entry + 1).to_string(), old.http().to_string());
    assert_eq!(restored(&target, &["--before", &before, "-H", &host]), Ok(state));
}

#[test]
fn a_file_without_log_restores_the_writes_after_the_last_backup() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut lost = start_archiving(&config);
    // The first backup may be older than the table, so force a new one with a load.
    lost.post_bytes("/db/load", &lost.get("/db/backup").body);
    await_backup_at(&lost, applied_index(&lost));
    lost.execute(&[INSERT]);
    await_archived(&lost);
    let (state, name) = (contents(&lost), timeline(&lost));
    lost.kill9();
    let start = |restore: &Value| {
        let [flag, path] = restore::flags(lost.temp_dir(), restore);
        Options::default().flags(&[&flag, &path, "-auto-backup", &config]).start()
    };
    let (mut file, plain) = (restore_config(&target), start(&restore_config(&target)));
    assert_eq!(contents(&plain), state);
    await_backup_at(&plain, applied_index(&plain));
    (file["at"], file["timeline"]) = (json!("latest"), json!(name));
    assert_eq!(contents(&start(&file)), state);
}

#[test]
fn a_moment_that_cannot_be_built_stops_only_a_node_that_needs_it() {
    let target = TestTarget::new();
    let first = start_archiving(&target.config(&archive_fields()));
    let (entry, state, mut file) =
        (await_archived(&first), contents(&first), restore_config(&target));
    file["before"] = json!(999);
    let [flag, path] = restore::flags(first.temp_dir(), &file);
    let join = first.raft().to_string();
    let mut member = Options::default().build();
    let both = format!("{join},{}", member.raft());
    member.change_flags(&["-bootstrap-expect", "2", "-join", &both, &flag, &path]);
    member.start();
    assert_eq!(contents(&member), state);
    assert!(!member.directory().join("restore").exists());

    let mut founder = Options::default().build();
    let raft_addr = founder.raft().to_string();
    founder.change_flags(&["-bootstrap-expect", "1", "-join", &raft_addr, &flag, &path]);
    founder.spawn();
    let has_failed = || founder.log().contains("failed to start auto-restore").then_some(());
    eventually("it ends with an error", WAIT_MAX, has_failed);
    founder.kill9();
    file["before"] = json!(entry + 1);
    restore::flags(first.temp_dir(), &file);
    founder.start();
    assert_eq!(contents(&founder), state);
}

#[test]
fn a_search_also_lists_requests_that_are_too_long_to_search() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    let long = format!("INSERT INTO t(v) VALUES('{}')", "x".repeat(70_000));
    server.execute(&[&long, "DELETE FROM t"]);
    let first = applied_index(&server);
    server.post_bytes("/db/load", format!("{long}; DELETE FROM t;").as_bytes());
    let expected = [applied_index(&server), first].map(|entry| json!(entry));
    let (_, stdout, _) = run(&target, &server, &["history", "--json", "--grep", "delete"]);
    let lines = stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(lines.map(|change| change["entry"].clone()).collect::<Vec<_>>(), expected);
    let page = server.get("/db/archive?grep=delete").json();
    assert_eq!([0, 1].map(|at| page["changes"][at]["entry"].clone()), expected);
}

#[test]
fn the_other_requests_of_a_shared_entry_are_reported() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    let shared = eventually("two requests share an entry", WAIT_MAX, || {
        std::thread::scope(|scope| {
            for writer in 0..6 {
                let (server, sql) = (&server, format!("INSERT INTO t(v) VALUES('by {writer}')"));
                scope.spawn(move || server.execute(&[&sql]));
            }
        });
        let changes = server.get("/db/history").json()["changes"].take();
        changes.as_array()?.windows(2).find(|two| two[0]["request"] == 2).map(<[Value]>::to_vec)
    });
    await_archived(&server);
    let [first_sql, second_sql] = [0, 1].map(|at| shared[at]["sql"].as_str().unwrap());
    let entry = shared[0]["entry"].to_string();
    let (_, _, stderr) = run(&target, &server, &["history", "--grep", first_sql]);
    assert!(
        stderr.contains(&format!("entry {entry} is shared")) && stderr.contains(second_sql),
        "{stderr}"
    );
    let (status, _, stderr) = run(&target, &server, &["-q", "restore", "--before", &entry]);
    assert!(status == 0 && stderr.contains(first_sql) && stderr.contains(second_sql), "{stderr}");
}
