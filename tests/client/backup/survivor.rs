//! Tests backups and `quorlited rescue` when only one of three nodes restarts after a power cut,
//! and its Raft log holds acknowledged writes that are not yet in its database.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use super::{make_dir, path_str};
use crate::client::program::quorlite;
use crate::support::programs::server_program;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

/// Timeout for all waits. It is generous because many tests run in parallel.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Number of acknowledged inserts.
const ROWS: u64 = 30;

/// A query that reads only the node's local database.
const LOCAL_QUERY: &str = "/db/query?level=none&q=SELECT%20count(*)%20FROM%20t";

/// Starts three nodes that do not checkpoint during the test.
fn cluster() -> [Server; 3] {
    let rare = ["-raft-snap-int", "1h"];
    let first = Options::default().flags(&rare).start();
    let join = first.raft().to_string();
    let [second, third] = ["2", "3"]
        .map(|id| Options::default().flags(&rare).flags(&["-node-id", id, "-join", &join]).start());
    // A change of the voters makes a checkpoint due. It must not cover the test's first writes.
    second.await_line(&format!("node 3 at {} is now a voter", third.raft()));
    eventually("a checkpoint of the voters", WAIT_MAX, || {
        second.post_bytes("/snapshot", b"");
        let raft = second.get("/status").json()["store"]["raft"].take();
        (raft["last_snapshot_index"] == raft["last_log_index"]).then_some(())
    });
    [first, second, third]
}

fn rescue(directory: &Path, file: &Path) -> Output {
    let mut command = std::process::Command::new(server_program());
    command.arg("rescue").args([directory, file]).output().expect("it can be run")
}

/// Returns the path and contents of every file under a directory, sorted by path.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir).expect("it is there") {
        let path = entry.expect("it can be read").path();
        if path.is_dir() {
            entries.extend(files(&path));
        } else {
            let bytes = fs::read(&path).expect("it can be read");
            entries.push((path, bytes));
        }
    }
    entries.sort();
    entries
}

#[test]
fn a_lone_survivor_refuses_backups_but_can_be_rescued() {
    let mut nodes = cluster();
    nodes[0].execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY, v)"]);
    // This write is too large for the log, so it is stored in a separate file.
    nodes[0].execute(&["CREATE TABLE large(b)", "INSERT INTO large VALUES(randomblob(6000000))"]);
    for _ in 0..ROWS {
        nodes[0].execute(&["INSERT INTO t(v) VALUES(random())"]);
    }
    let all = format!("[[{ROWS}]]");
    eventually("the follower has all rows", WAIT_MAX, || {
        nodes[1].get(LOCAL_QUERY).text().contains(&all).then_some(())
    });
    assert_eq!(nodes[1].get(LOCAL_QUERY).header("X-QUORLITE-UNAPPLIED"), "", "it follows a leader");
    let dir = make_dir(&nodes[1], "copies");
    let (good, part, whole) = (dir.join("good"), dir.join("part"), dir.join("whole"));
    let backup = |node: &Server, file: &Path, more: &[&str]| {
        let arguments = [&["backup", "--from", "any", "-o", path_str(file)][..], more].concat();
        quorlite(node, &arguments).run()
    };
    backup(&nodes[1], &good, &[]).expect();
    let before = fs::read(&good).expect("it is there");

    for node in &mut nodes {
        node.kill9();
    }
    let survivor = &mut nodes[1];
    // The watermark file records the last applied entry. Without it, the node knows of no committed
    // entry after its checkpoint.
    fs::remove_file(survivor.directory().join("raft/watermark")).expect("it is there");
    survivor.spawn();
    eventually("the survivor answers", WAIT_MAX, || survivor.try_get(LOCAL_QUERY));
    let reply = survivor.get(LOCAL_QUERY);
    let unapplied = reply.header("X-QUORLITE-UNAPPLIED").parse().ok();
    assert!(unapplied >= Some(ROWS), "{unapplied:?} of {ROWS}: {}", reply.text());
    assert!(reply.status() == 503 && reply.text().contains("only in its log"), "{}", reply.text());
    let query = ["query", "--level", "none", "SELECT 1"];
    let queried = quorlite(survivor, &query).run();
    let warnings = queried.stderr.lines().count();
    assert_eq!((queried.status, warnings), (Some(0), 1), "{}", queried.stderr);
    assert!(queried.stderr.contains("may lack acknowledged writes"), "{}", queried.stderr);
    let quiet = quorlite(survivor, &[&["-q"][..], &query].concat()).run();
    assert_eq!((quiet.status, quiet.stderr.as_str()), (Some(0), ""));

    backup(survivor, &good, &[]).fails(4, "may hold acknowledged writes");
    assert!(fs::read(&good).is_ok_and(|now| now == before), "the good copy is gone");
    let url = format!("http://{}", survivor.http());
    let by_url = ["backup", "--from", &url, "-o", path_str(&good)];
    quorlite(survivor, &by_url).run().fails(4, "quorlited rescue DIR FILE");
    let incomplete = backup(survivor, &part, &["--incomplete"]);
    assert!(incomplete.stderr.contains("may lack acknowledged writes"), "{}", incomplete.stderr);
    incomplete.expect();

    let directory = survivor.directory().to_owned();
    let refused = rescue(&directory, &whole);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is in use by process"));
    survivor.kill9();
    let files_before = files(&directory);
    let rescued = rescue(&directory, &whole);
    let stderr = String::from_utf8_lossy(&rescued.stderr);
    assert!(rescued.status.success(), "{stderr}");
    assert!(stderr.contains("never acknowledged"), "{stderr}");
    assert!(files(&directory) == files_before, "the data directory was changed");
    database::assert_intact(&whole);
    assert!(database::contents(&whole) == database::contents(&good), "something is missing");

    for node in &mut nodes {
        node.spawn();
    }
    for node in &mut nodes {
        node.await_ready();
    }
    let reply = nodes[1].get(LOCAL_QUERY);
    assert_eq!(reply.header("X-QUORLITE-UNAPPLIED"), "", "it has a leader again");
    backup(&nodes[1], &good, &[]).expect();
}
