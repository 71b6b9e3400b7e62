//! Tests of `backup` with large databases, busy servers and followers.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorlite::common::os::spawn as thread;
use serde_json::json;

use super::{fill, make_dir, path_str, read_stderr, sidecar, spawn};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::database;
use crate::support::eventually;
use crate::support::memory::data_peak;
use crate::support::server::{Options, Server};

/// Memory limit for a backup of any size.
const MEMORY_MAX: u64 = 16 << 20;

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_backup_uses_little_memory() {
    let server = Server::fresh();
    for _ in 0..4 {
        fill(&server, 50_000);
    }
    let dir = make_dir(&server, "large");
    let path = dir.join("app.db");
    let port = server.http().port().to_string();
    for options in [&[][..], &["--no-verify"], &["--compress"], &["--fmt", "sql"]] {
        let arguments = [&["-p", &port, "backup", "-o", path_str(&path)][..], options].concat();
        let mut child = spawn(&dir, &arguments);
        let peak = data_peak(&mut child);
        assert_eq!(
            child.wait().unwrap().code(),
            Some(0),
            "{options:?}: {}",
            read_stderr(&mut child)
        );
        assert!(fs::metadata(&path).unwrap().len() > 190_000_000, "{options:?}");
        assert!(peak > 0 && peak < MEMORY_MAX, "{options:?}: {peak} bytes");
    }
}

#[test]
fn backups_of_a_busy_server_are_consistent() {
    let server = Arc::new(Server::fresh());
    server.execute(&[
        "CREATE TABLE a (n)",
        "CREATE TABLE z (n, b BLOB)",
        "INSERT INTO a VALUES(0)",
    ]);
    let is_stopped = Arc::new(AtomicBool::new(false));
    let (writer_server, stop_flag) = (Arc::clone(&server), Arc::clone(&is_stopped));
    let writer = thread("writer", move || {
        let mut writes = 0_u64;
        while !stop_flag.load(Ordering::Relaxed) {
            let body =
                r#"["UPDATE a SET n = n + 1", "INSERT INTO z VALUES(1, randomblob(20000))"]"#;
            let reply = writer_server.post_bytes("/db/execute?transaction", body.as_bytes());
            writes += u64::from(reply.is_success());
        }
        writes
    })
    .unwrap();
    let dir = make_dir(&server, "busy");
    let path = dir.join("app.db");
    for turn in 0..10 {
        let options: &[&str] = if turn % 2 == 0 { &[] } else { &["--fmt", "delete"] };
        let arguments = [&["backup", "-o", path_str(&path)][..], options].concat();
        quorlite(&server, &arguments).run().expect();
        let copy = dir.join("copy.db");
        fs::copy(&path, &copy).unwrap();
        let sum = "SELECT (SELECT n FROM a) - (SELECT count(*) FROM z)";
        assert_eq!(database::rows(&database::open(&copy), sum), ["Integer(0)"], "turn {turn}");
        for ending in ["-wal", "-shm"] {
            fs::remove_file(dir.join(format!("copy.db{ending}"))).ok();
        }
    }
    is_stopped.store(true, Ordering::Relaxed);
    assert!(writer.join().unwrap() > 10, "nothing was written meanwhile");
    assert_eq!(sidecar(&path).unwrap()["sequence"], 10);
}

#[test]
fn a_follower_serves_backups_within_the_requested_age() {
    let mut leader = Options::default().flags(&["-node-id", "1"]).start();
    let join = leader.raft().to_string();
    let follower = Options::default().flags(&["-node-id", "2", "-join", &join]).start();
    leader.execute(&["CREATE TABLE a (x)", "INSERT INTO a VALUES(1)"]);
    // The backup of a lagging follower would not replace the newer file from the leader.
    eventually("the follower has the row", Duration::from_secs(60), || {
        let rows = follower.post("/db/query?level=none", &json!(["SELECT x FROM a"])).json();
        (rows["results"][0]["values"] == json!([[1]])).then_some(())
    });
    let dir = make_dir(&follower, "follower");
    let path = dir.join("app.db");
    let (leader_http, follower_http) = (leader.http().to_string(), follower.http().to_string());
    let backup = |node: &str, options: &[&str]| {
        let port = node.rsplit(':').next().expect("an address has a port");
        let arguments = [&["-p", port, "backup", "-o", path_str(&path)][..], options].concat();
        quorlite_alone(&dir, &arguments).run()
    };
    let source_node = |node: &str, options: &[&str]| {
        backup(node, options).expect();
        sidecar(&path).expect("it was written")["node"].as_str().expect("a node").to_owned()
    };
    let leader_raft = leader.raft().to_string();
    assert_eq!(
        source_node(&follower_http, &[]),
        leader_raft,
        "the follower passes it on and says to whom"
    );
    assert_eq!(
        source_node(&follower_http, &["--from", "leader"]),
        leader_http,
        "the follower says where"
    );
    assert_eq!(source_node(&follower_http, &["--from", "any", "--max-age", "30s"]), follower_http);
    assert_eq!(
        source_node(&leader_http, &["--from", &format!("http://{follower_http}")]),
        follower_http
    );
    leader.kill9();
    eventually("the follower's copy is too old", Duration::from_secs(60), || {
        let ran = backup(&follower_http, &["--from", "any", "--max-age", "500ms"]);
        (ran.status == Some(4)).then(|| assert!(ran.stderr.contains("staler"), "{}", ran.stderr))
    });
    assert_eq!(
        source_node(&follower_http, &["--from", "any"]),
        follower_http,
        "where it does not matter"
    );
    assert_eq!(backup(&follower_http, &[]).status, Some(4), "there is no leader");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_backup_fails_over_when_its_node_dies() {
    let mut leader = Options::default().flags(&["-node-id", "1"]).start();
    let join = leader.raft().to_string();
    let follow = |id| Options::default().flags(&["-node-id", id, "-join", &join]).start();
    let (second, third) = (follow("2"), follow("3"));
    fill(&leader, 60_000);
    let dir = make_dir(&second, "dies");
    let path = dir.join("app.db");
    let others = format!("{},{}", second.http(), third.http());
    let port = leader.http().port().to_string();
    let mut attempts = 0;
    let stderr = loop {
        let arguments = ["-p", &port, "-a", &others, "backup", "-o", path_str(&path)];
        let mut child = spawn(&dir, &arguments);
        eventually("a copy is under way", Duration::from_secs(60), || {
            let part = fs::metadata(dir.join(".app.db.part"));
            part.is_ok_and(|part| part.len() > 0).then_some(())
        });
        leader.kill9();
        let stderr = read_stderr(&mut child);
        assert_eq!(child.wait().unwrap().code(), Some(0), "{stderr}");
        attempts += 1;
        if stderr.contains("ended the backup early") || attempts == 5 {
            break stderr;
        }
        // The kill came too late, so try again.
        leader.start();
    };
    assert!(stderr.contains("trying again") && stderr.contains("verified"), "{stderr}");
    let rows = database::rows(&database::open(&path), "SELECT count(*) FROM big");
    assert_eq!(rows, ["Integer(60000)"]);
    assert_ne!(sidecar(&path).unwrap()["node"], leader.http().to_string());
}
