//! Tests that the targets of a node share a few threads, and do not hold each other up.

use std::fs;

use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, server, status};
use crate::support::eventually;
use crate::support::server::Server;

/// The driver and its two workers.
const POOL_THREADS: usize = 3;

fn start(home: &TestTarget, targets: &[Value]) -> Server {
    let path = home.sibling("backup.json");
    fs::write(&path, json!(targets).to_string()).expect("a file can be written");
    server(path.to_str().expect("it is text"))
}

fn directory(home: &TestTarget, label: &str) -> Value {
    json!({
        "type": "file", "label": label, "log": "100ms", "keep": "30d", "timestamp": true,
        "min_free": 0, "same_disk": true, "sub": { "dir": home.sibling(label), "name": "b.gz" },
    })
}

fn thread_names(server: &Server) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the process runs");
    let names = threads.flatten().map(|thread| fs::read_to_string(thread.path().join("comm")));
    names.flatten().map(|name| name.trim().to_owned()).collect()
}

/// Writes a row, and waits until the targets with these labels have a backup and that row.
fn write_and_await(server: &Server, labels: &[String]) {
    let last_entry = |label: &String, status: &Value| {
        let log = &status["targets"][label]["log"];
        log["last_copy_entry"].as_u64().and(log["last_entry"].as_u64())
    };
    let written = server.post("/db/execute?raft_index", &json!(["INSERT INTO t(v) VALUES(1)"]));
    let entry = written.json()["raft_index"].as_u64().expect("the write has an entry");
    eventually("the targets have the write", WAIT_MAX, || {
        let status = status(server);
        labels.iter().all(|label| last_entry(label, &status) >= Some(entry)).then_some(())
    });
}

#[test]
fn eight_targets_need_no_more_threads_than_two() {
    let threads_with = |count: usize| {
        let (home, labels) =
            (TestTarget::new(), Vec::from_iter((0..count).map(|n| format!("t{n}"))));
        let targets = Vec::from_iter(labels.iter().map(|label| directory(&home, label)));
        let server = start(&home, &targets);
        write_and_await(&server, &labels);
        // Stand-ins end once the first backups are stored.
        eventually("the pool has its usual size", WAIT_MAX, || {
            let mut names = thread_names(&server);
            let pool = names.extract_if(.., |name| name == "backup" || name == "backup-driver");
            (pool.count() == POOL_THREADS).then_some(())?;
            names.retain(|name| name.starts_with("backup") || name.starts_with("archive"));
            names.sort();
            Some(names)
        })
    };
    assert_eq!(threads_with(8), threads_with(2));
}

#[test]
fn a_target_stays_up_to_date_while_one_hangs_and_one_is_slow() {
    let home = TestTarget::new();
    let hanging = json!({
        "type": "exec", "label": "hanging", "log": "100ms", "keep": "30d", "timestamp": true,
        "min_free": 0, "sub": { "command": "sleep 600", "fetch": "sleep 600", "remove": "sleep 600" },
    });
    let mut slow = directory(&home, "slow");
    slow["max_rate"] = json!(1000);
    let server = start(&home, &[hanging, slow, directory(&home, "healthy")]);
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(3000000))"]);
    for _ in 0..5 {
        write_and_await(&server, &["healthy".to_owned()]);
    }
    let targets = &status(&server)["targets"];
    let archived = |label: &str| targets[label]["log"]["last_entry"].as_u64();
    assert_eq!(archived("hanging"), Some(0));
    assert!(archived("slow") < archived("healthy"), "{targets}");
    assert_eq!(targets["healthy"]["alarm"], json!(null));
}
