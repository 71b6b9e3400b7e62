//! Tests that a command on the archive either uses exactly the requested point in time of the
//! intended cluster, or changes nothing.

use std::fs;

use serde_json::{Value, json};

use super::{
    after, applied, archiving, assert_refused, await_archived, await_copy, client, contents,
    fields, restored,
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
fn place(target: &TestTarget) -> Value {
    let config = fs::read(target.beside("backup.json")).expect("it was written");
    let config: Value = serde_json::from_slice(&config).expect("it is JSON");
    json!({ "type": config["type"], "sub": config["sub"] })
}

#[test]
fn a_time_behind_the_archive_needs_the_word_of_its_cluster() {
    let (target, mut more) = (TestTarget::new(), fields());
    let mut server = archiving(&target.config(&more));
    server.post("/settings", &json!({ "name": "past-keep", "value": "0" }));
    server.execute(&[INSERT]);
    let (entry, state) = (await_archived(&server), contents(&server));
    let (host, way) = (server.http().to_string(), format!("--before {}", entry + 1));
    assert_eq!(restored(&target, &["--at", "now", "-H", &host]), Ok(state.clone()));
    assert_eq!(server.post_bytes("/db/archive/state?at=now", b"").status(), 200);
    assert_refused(restored(&target, &["--at", "now"]), 2, &["ends before", &way]);

    // The new leader uploads its pending entries immediately, and then nothing for a long time.
    server.kill9();
    more["log"] = json!("1000h");
    target.config(&more);
    server.start();
    await_copy(&server, 0);
    eventually("a write is not sent", WAIT_MAX, || {
        server.execute(&[INSERT]);
        let refused = restored(&target, &["--at", "now", "-H", &host]).err()?;
        assert_refused(Err(refused), 2, &["ends before"]);
        let answer = server.post_bytes("/db/archive/restore?at=now", b"");
        (answer.status() == 400 && answer.text().contains("get it with before=")).then_some(())
    });
    assert_eq!(after(&target, entry), Ok(state));
}

#[test]
fn a_write_is_not_in_the_state_of_the_time_at_which_it_began() {
    let target = TestTarget::new();
    let server = archiving(&target.config(&fields()));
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
    let (target, own) = (TestTarget::new(), TestTarget::new());
    let staging = archiving(&target.config(&fields()));
    staging.execute(&[INSERT]);
    let before = (await_archived(&staging) + 1).to_string();
    let words = ["restore", "--before", &before];
    let (plain, other) = (Options::default().start(), archiving(&own.config(&fields())));
    assert_eq!(run(&target, &plain, &words).0, 0, "a new cluster takes it");
    plain.execute(&["DROP TABLE t"]);
    for server in [&plain, &other] {
        let (kept, (status, _, said)) = (contents(server), run(&target, server, &words));
        assert!(status == 1 && said.contains(&timeline(&staging)), "{said}");
        assert_eq!(contents(server), kept);
        run(&target, server, &[&words[..], &["--timeline", &timeline(&staging)]].concat());
        assert_eq!(contents(server), contents(&staging));
    }
}

#[test]
fn an_entry_belongs_to_the_timeline_of_the_live_cluster() {
    let target = TestTarget::new();
    let config = target.config(&fields());
    let old = archiving(&config);
    old.execute(&[INSERT]);
    let (entry, state) = (await_archived(&old), contents(&old));
    let new = archiving(&config);
    assert_refused(after(&target, entry), 2, &[&timeline(&old), &timeline(&new)]);
    let (before, host) = ((entry + 1).to_string(), old.http().to_string());
    assert_eq!(restored(&target, &["--before", &before, "-H", &host]), Ok(state));
}

#[test]
fn the_advice_of_a_stale_restore_leads_to_the_later_writes() {
    let target = TestTarget::new();
    let config = target.config(&fields());
    let mut lost = archiving(&config);
    // The first backup may be older than the table, so force a new one with a load.
    lost.post_bytes("/db/load", &lost.get("/db/backup").body);
    await_copy(&lost, applied(&lost));
    lost.execute(&[INSERT]);
    await_archived(&lost);
    let (state, name) = (contents(&lost), timeline(&lost));
    lost.kill9();
    let start = |restore: &Value| {
        let [flag, path] = restore::flags(lost.scratch(), restore);
        Options::default().flags(&[&flag, &path, "-auto-backup", &config]).start()
    };
    let (mut file, stale) = (place(&target), start(&place(&target)));
    await_copy(&stale, applied(&stale));
    assert!(stale.log().contains(&format!(r#""at": "latest", "timeline": "{name}""#)));
    (file["at"], file["timeline"]) = (json!("latest"), json!(name));
    assert_eq!(contents(&start(&file)), state);
}

#[test]
fn a_moment_that_cannot_be_built_stops_only_a_node_that_needs_it() {
    let target = TestTarget::new();
    let first = archiving(&target.config(&fields()));
    let (entry, state, mut file) = (await_archived(&first), contents(&first), place(&target));
    file["before"] = json!(999);
    let [flag, path] = restore::flags(first.scratch(), &file);
    let join = first.raft().to_string();
    let mut member = Options::default().build();
    let both = format!("{join},{}", member.raft());
    member.change_flags(&["-bootstrap-expect", "2", "-join", &both, &flag, &path]);
    member.start();
    assert_eq!(contents(&member), state);
    assert!(!member.directory().join("restore").exists());

    let mut founder = Options::default().build();
    let own = founder.raft().to_string();
    founder.change_flags(&["-bootstrap-expect", "1", "-join", &own, &flag, &path]);
    founder.spawn();
    let has_failed = || founder.log().contains("failed to start auto-restore").then_some(());
    eventually("it ends with an error", WAIT_MAX, has_failed);
    founder.kill9();
    file["before"] = json!(entry + 1);
    restore::flags(first.scratch(), &file);
    founder.start();
    assert_eq!(contents(&founder), state);
}

#[test]
fn a_search_lists_the_requests_that_it_cannot_see_through() {
    let target = TestTarget::new();
    let server = archiving(&target.config(&fields()));
    let long = format!("INSERT INTO t(v) VALUES('{}')", "x".repeat(70_000));
    server.execute(&[&long, "DELETE FROM t"]);
    let first = applied(&server);
    server.post_bytes("/db/load", format!("{long}; DELETE FROM t;").as_bytes());
    let expected = [applied(&server), first].map(|entry| json!(entry));
    let (_, found, _) = run(&target, &server, &["history", "--json", "--grep", "delete"]);
    let found = found.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(found.map(|change| change["entry"].clone()).collect::<Vec<_>>(), expected);
    let page = server.get("/db/archive?grep=delete").json();
    assert_eq!([0, 1].map(|at| page["changes"][at]["entry"].clone()), expected);
}

#[test]
fn the_other_requests_of_an_entry_are_named() {
    let target = TestTarget::new();
    let server = archiving(&target.config(&fields()));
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
    let [one, other] = [0, 1].map(|at| shared[at]["sql"].as_str().unwrap());
    let entry = shared[0]["entry"].to_string();
    let (_, _, said) = run(&target, &server, &["history", "--grep", one]);
    assert!(said.contains(&format!("entry {entry} is shared")) && said.contains(other), "{said}");
    let (status, _, said) = run(&target, &server, &["-q", "restore", "--before", &entry]);
    assert!(status == 0 && said.contains(one) && said.contains(other), "{said}");
}
