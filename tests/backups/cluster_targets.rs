//! Tests backup targets that are stored in the replicated cluster state by `quorlite backups add`,
//! and how they combine with the targets in a node's `-auto-backup` file.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::{Value, json};

use crate::backups::gcs::Mock;
use crate::backups::test_target::{TestTarget, WAIT_MAX, server, status};
use crate::support::client::exchange;
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

/// Runs the client against `node`. Returns whether it succeeded, and its standard output followed
/// by its standard error.
pub(super) fn client(node: &Server, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(client_program());
    command.env_clear().env("HOME", node.temp_dir()).env("OF_CLIENT", "client");
    command.args(["-H", "127.0.0.1", "-p", &node.http().port().to_string()]).args(arguments);
    let output = command.output().expect("the client runs");
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).expect("text"),
    )
}

#[track_caller]
pub(super) fn assert_succeeds(node: &Server, arguments: &[&str], words: &str) {
    let (is_ok, output) = client(node, arguments);
    assert!(is_ok && output.contains(words), "{output}");
}

#[track_caller]
pub(super) fn assert_fails(node: &Server, arguments: &[&str], words: &str) {
    let (is_ok, output) = client(node, arguments);
    assert!(!is_ok && output.contains(words), "{output}");
}

/// Repeats a command until its output contains `words`, because the leader may change. Returns
/// whether that last run succeeded.
pub(super) fn retry_until_output(node: &Server, arguments: &[&str], words: &str) -> bool {
    eventually(words, WAIT_MAX, || {
        let (is_ok, output) = client(node, arguments);
        output.contains(words).then_some(is_ok)
    })
}

fn listed(node: &Server, field: &str) -> Value {
    let all = node.get("/backups/targets").json();
    all["targets"].as_array().expect("a list").iter().map(|target| target[field].clone()).collect()
}

fn with_archive() -> Value {
    json!({ "interval": "1h", "timestamp": true, "log": "100ms" })
}

#[test]
fn a_node_that_was_down_when_a_target_was_added_continues_the_archive() {
    let (target, mut first) = (TestTarget::new(), Server::fresh());
    let (file, restored) = (target.config(&with_archive()), target.sibling("past.db"));
    let join = first.raft().to_string();
    let [second, mut third] =
        ["2", "3"].map(|id| Options::default().flags(&["-node-id", id, "-join", &join]).start());
    for node in [&first, &second, &third] {
        let voters = || node.get("/nodes").text().matches("\"voter\":true").count();
        eventually("all vote", WAIT_MAX, || (voters() == 3).then_some(()));
    }

    let (bad, inside) = (TestTarget::new(), second.directory().join("copies"));
    let bad = bad.config(&json!({ "sub": { "dir": inside, "name": "b.gz" } }));
    assert!(!retry_until_output(&third, &["backups", "add", &bad], "is inside the data directory"));
    assert_eq!(listed(&first, "label"), json!([]));

    let earlier = TestTarget::new();
    assert!(retry_until_output(
        &third,
        &["backups", "add", &earlier.config(&json!({}))],
        "target 1: "
    ));
    third.kill9();
    assert!(retry_until_output(&second, &["backups", "add", &file], "node 3 does not answer, so"));
    third.start();
    first.kill9();
    eventually("it has both", WAIT_MAX, || status(&third)["targets"].get("2").map(drop));
    let write = "CREATE TABLE IF NOT EXISTS later AS SELECT 7 AS v";
    let restore = ["restore", "--from", &file, "--at", "latest", "-o", restored.to_str().unwrap()];
    for command in [&["execute", write][..], &["backups", "now"], &restore] {
        eventually(command[0], WAIT_MAX, || client(&third, command).0.then_some(()));
    }
    let restored = rusqlite::Connection::open(restored).unwrap();
    assert_eq!(restored.query_row("SELECT v FROM later", [], |row| row.get(0)), Ok(7));
    for route in ["/readyz?backup_max_age=1h&backup_target=2", "/db/archive"] {
        eventually(route, WAIT_MAX, || (third.get(route).status() == 200).then_some(()));
    }
    eventually("the archive can be read", WAIT_MAX, || {
        let page: Value = serde_json::from_str(&third.try_get("/db/archive")?).ok()?;
        page["timeline"].is_string().then_some(())
    });
}

#[test]
fn a_target_outlives_a_restore_and_a_crash_and_leaves_no_trace() {
    let (target, mut node) = (TestTarget::new(), Server::fresh());
    node.execute(&["CREATE TABLE t (v)"]);
    let answers = |node: &Server| {
        let routes = ["/backups", "/readyz?backup_max_age=1h"];
        let timelines = node.get("/db/archive").json()["timelines"].take();
        (status(node), timelines, routes.map(|route| node.get(route).text()))
    };
    let (before, copy) = (answers(&node), target.sibling("copy.db"));
    assert_succeeds(&node, &["backup", "-o", copy.to_str().unwrap()], "");
    let file = target.config(&with_archive());
    assert_succeeds(&node, &["backups", "add", &file], "restore --from");
    assert_succeeds(&node, &["backups", "add", &file], "target 1: unchanged");
    assert_succeeds(&node, &["restore", "--yes", copy.to_str().unwrap()], "");
    node.kill9();
    node.start();
    eventually("a backup", WAIT_MAX, || client(&node, &["backups", "now"]).0.then_some(()));
    let older = target.config(&json!({ "interval": "1h", "timestamp": true }));
    assert_succeeds(&node, &["backups", "add", &older], "the cluster now keeps no archive");
    assert_fails(&node, &["backups", "remove", "2"], "no target with the label 2");
    assert_succeeds(&node, &["backups", "remove", "1"], "target 1: removed");
    assert_eq!(answers(&node), before);
    assert!(!target.backups().is_empty());
}

#[test]
fn a_file_overrides_the_same_destination_and_an_invalid_file_blocks_nothing() {
    let [local, linked, other] = [(); 3].map(|()| TestTarget::new());
    fs::create_dir(local.dir()).unwrap();
    symlink(local.dir(), linked.dir()).unwrap();
    let file = local.config(&json!({ "interval": "2h" }));
    let node = server(&file);
    let same = linked.config(&json!({ "label": "nas" }));
    assert_succeeds(&node, &["backups", "add", &same], "keeps OTHER settings");
    assert_eq!(listed(&node, "every"), json!(["2h0m0s"]));
    assert_fails(
        &node,
        &["backups", "add", &other.config(&json!({ "label": "nas" }))],
        "belongs to",
    );

    fs::write(&file, "{").unwrap();
    assert_succeeds(&node, &["backups", "add", &other.config(&json!({}))], "target 1: added");
    assert_eq!(listed(&node, "label"), json!(["1", "cluster:1"]));
    eventually("a backup", WAIT_MAX, || other.dir().join("b.gz").exists().then_some(()));
    assert_succeeds(&node, &["backups", "remove", "nas"], "still backs up there");
    assert_succeeds(&node, &["backups", "remove", "cluster:1"], "removed");
    assert_eq!(listed(&node, "source"), json!(["file"]));
}

#[test]
fn the_api_gives_no_access_to_the_host() {
    let (target, node) = (TestTarget::new(), Server::fresh());
    let (dir, endpoint) = (target.dir(), format!("http://{}", node.http()));
    let (key, link) = (target.sibling("key"), target.sibling("link"));
    symlink(node.directory(), &link).unwrap();
    let send = |mut given: Value| {
        given["interval"] = json!("1h");
        given["same_disk"] = json!((given["type"] == "file").then_some(true));
        node.post("/backups/targets", &json!({ "targets": [given], "force": true }))
    };
    let dir_config =
        |dir: Value, name| json!({ "type": "file", "sub": { "dir": dir, "name": name } });
    let keyed = |encrypt| json!({ "type": "file", "sub": { "dir": dir, "name": "b.gz" }, "Encrypt": encrypt });
    let bucket = |kind, field: &str| {
        let sub = json!({ "endpoint": endpoint, "bucket": "b", field: key });
        json!({ "type": kind, "sub": sub })
    };
    for (given, words) in [
        (json!({ "TYPE": " Exec", "sub": { "command": "cat" } }), "runs a command"),
        (bucket("s3", "path"), "credentials of each machine"),
        (bucket("gcs", "Credentials_Path"), "refers to a local file"),
        (bucket("gcs", "ca_cert"), "certificates themselves"),
        (keyed(json!({ "identity_file": key })), "secret key"),
        (keyed(json!({ "recipients": [key] })), "public keys themselves"),
        (dir_config(json!("copies"), "b.gz"), "absolute"),
        (dir_config(json!(link.join("new")), "b.gz"), "data directory"),
        (dir_config(json!(dir), "notes.txt"), "end like a backup"),
    ] {
        let reply = send(given);
        assert!(reply.status() == 400 && reply.text().contains(words), "{}", reply.text());
    }
    let mut unsolicited = dir_config(json!(dir), "b.gz");
    unsolicited["interval"] = json!("1h");
    let body = json!({ "targets": [unsolicited], "sender": node.raft().to_string() }).to_string();
    let head = "POST /node/trial HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    assert!(exchange(node.raft(), request.as_bytes()).unwrap().ends_with(b"null") && !dir.exists());

    assert_eq!(send(dir_config(json!(dir.join("$PATH")), "b.gz")).status(), 200);
    assert_eq!(target.names(), ["$PATH"]);

    node.execute(&["CREATE TABLE t (v)"]);
    let file = target.config(&json!({ "interval": "1h" }));
    for name in ["b.gz", "METADATA.json"] {
        fs::write(dir.join(name), "mine").unwrap();
        assert_fails(&node, &["backups", "add", &file], "--force");
        assert_succeeds(&node, &["backups", "add", &file, "--force"], "never replaces");
        assert_fails(&node, &["backups", "now"], "never replaces");
        assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), "mine");
    }
}

#[test]
fn the_client_sends_values_but_no_secret_key() {
    let (target, mock, node) = (TestTarget::new(), Mock::start(), Server::fresh());
    node.execute(&["CREATE TABLE t (v)"]);
    let (identity, public) = (target.sibling("key"), target.sibling("public"));
    let (_, output) = client(&node, &["keygen", "-o", identity.to_str().unwrap()]);
    fs::write(&public, output.lines().next().unwrap()).unwrap();
    let encrypt = json!({ "recipients": public, "identity_file": identity });
    let file = |name, encrypt: &Value| {
        let sub = mock.sub(name);
        target.config(&json!({ "type": "gcs", "interval": "1h", "sub": sub, "encrypt": encrypt }))
    };
    assert_fails(&node, &["backups", "add", &file("$NOT_SET.gz", &encrypt)], "$NOT_SET is not set");
    assert_succeeds(&node, &["backups", "add", &file("$OF_CLIENT.gz", &encrypt)], "is not shared");
    assert_fails(&node, &["backups", "add", &file("client.gz", &Value::Null)], "is encrypted");
    assert_succeeds(&node, &["backups", "now"], "client.gz");
    assert_succeeds(&node, &["verify", "--from", &file("$OF_CLIENT.gz", &encrypt)], "is sound");
    let responses = ["/backups/targets", "/backups", "/status"].map(|route| node.get(route).text());
    assert!(!(responses.concat() + &node.log()).contains("PRIVATE KEY"));
}
