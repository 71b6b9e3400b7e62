//! Tests settings that change after `init`: either the change takes effect, or the command reports
//! that it did not.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::{SetupNode, TIMEOUT, expect_success, run_command, start_founder};
use crate::support::eventually;
use crate::support::programs::client_program;

/// Starts the node, expects it to exit with an error, and returns its log.
fn failed_start_log(node: &mut SetupNode) -> String {
    let (http, raft) = (node.http.clone(), node.raft.clone());
    node.spawn(&["-http-addr", &http, "-raft-addr", &raft]);
    let end = eventually("the refusal", TIMEOUT, || node.node.as_mut()?.try_wait().unwrap());
    assert!(!end.success());
    fs::read_to_string(node.temp_dir.path().join("log")).unwrap()
}

#[test]
fn a_node_with_incomplete_flags_does_not_start_until_init_has_repaired_them() {
    let (mut first, _) = start_founder();
    first.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    first.kill();
    let keys =
        |node: &SetupNode| ["setup/ca.pem", "setup/token.secret"].map(|name| node.read(name));
    let before = keys(&first);
    let (flags, file) = (first.read("setup/flags"), first.data().join("setup/flags"));
    let cuts = flags.trim_end().match_indices(['\n', '=']).map(|(at, _)| &flags[..=at]);
    for left in cuts.chain(["", "\0\0\0"]) {
        fs::write(&file, left).unwrap();
        assert!(failed_start_log(&mut first).contains("Run quorlited init"), "{left}");
        first.init();
        assert_eq!(keys(&first), before);
        assert!(flags.lines().all(|line| first.read("setup/flags").contains(line)), "{left}");
    }
    let (dir, aside) = (first.data().join("setup"), first.data().join("aside"));
    fs::rename(&dir, &aside).unwrap();
    assert!(failed_start_log(&mut first).contains("Restore that directory"));
    fs::rename(&aside, &dir).unwrap();
    fs::remove_file(&file).unwrap();
    assert!(failed_start_log(&mut first).contains("Run quorlited init"));
    first.init();
    assert_eq!(keys(&first), before);
    first.start();
    assert!(first.client(&["query", "SELECT a FROM t"]).contains("kept"));
}

#[test]
fn init_fails_for_a_flag_that_the_running_node_cannot_apply() {
    let mut node = SetupNode::new();
    let file = node.temp_dir.path().join("cdc.json");
    let cdc = ["-cdc-config", file.to_str().unwrap()];
    fs::write(&file, r#"{"endpoint": "stdout"}"#).unwrap();
    expect_success(run_command(&mut node.set_up("init", &cdc)));
    node.spawn(&["-raft-priority", "1"]);
    node.client(&["ready", "--wait", "2m"]);
    fs::write(&file, r#"{"endpoint": "stdout", "row_ids_only": true}"#).unwrap();
    node.await_line("the -cdc-config file is only read at startup");
    assert!(node.client(&["status", "restart_needed"]).contains("cdc.json has changed"));
    let priority = ["-raft-priority", "2"];
    for (flag, reason) in [(cdc, "cdc.json has changed"), (priority, "command line overrides")] {
        let (code, _, err) = run_command(&mut node.set_up("init", &flag));
        assert!(
            code == Some(1) && err.contains(reason) && err.contains("restart the node"),
            "{err}"
        );
    }
    node.kill();
    node.start();
    expect_success(run_command(&mut node.set_up("init", &[cdc, priority].concat())));
}

#[test]
fn keys_configured_only_on_a_follower_cause_no_unencrypted_backup() {
    let (mut leader, mut follower) = (SetupNode::new(), SetupNode::new());
    let [leader_file, follower_file] =
        [&leader, &follower].map(|node| node.temp_dir.path().join("backup.json"));
    let sub = json!({ "dir": leader.temp_dir.path().join("target"), "name": "b.gz" });
    let mut config = json!({ "type": "file", "same_disk": true, "interval": "1000h", "timestamp": true, "sub": sub });
    for file in [&leader_file, &follower_file] {
        fs::write(file, config.to_string()).unwrap();
    }
    let token = expect_success(run_command(
        &mut leader.set_up("init", &["-auto-backup", leader_file.to_str().unwrap()]),
    ));
    leader.start();
    let flags = ["-raft-non-voter", "-auto-backup", follower_file.to_str().unwrap(), &token];
    expect_success(run_command(&mut follower.set_up("join", &flags)));
    follower.start();
    leader.client(&["execute", "CREATE TABLE t(a)"]);
    let key = leader.client(&["keygen", "-o", leader_file.with_extension("key").to_str().unwrap()]);
    config["encrypt"] = json!({ "recipients": key });
    fs::write(&follower_file, config.to_string()).unwrap();
    let mut command = Command::new(client_program());
    command.env_clear().env("QUORLITE_CONFIG", follower.data().join("client.conf"));
    let (code, _, err) = run_command(command.args(["backups", "now"]));
    assert!(code == Some(1) && err.contains("same change on every node"), "{err}");
    fs::write(&leader_file, config.to_string()).unwrap();
    let output = expect_success(run_command(&mut command));
    let backup =
        leader_file.with_file_name("target").join(output.split_whitespace().last().unwrap());
    assert!(fs::read(backup).unwrap().starts_with(b"age-encryption.org"));
}

#[test]
fn init_says_how_to_turn_foreign_keys_off() {
    let mut node = SetupNode::new();
    expect_success(run_command(&mut node.set_up("init", &["-fk"])));
    node.start();
    node.client(&["execute", "CREATE TABLE t(id INTEGER PRIMARY KEY, parent REFERENCES t)"]);
    let (code, _, err) = run_command(&mut node.set_up("init", &["-fk=false"]));
    assert_eq!(code, Some(1), "{err}");
    node.client(&["ready", "--wait", "2m"]);
    assert!(err.contains("run quorlite settings set fk false"), "{err}");
    node.client(&["settings", "set", "fk", "false"]);
    node.client(&["execute", "INSERT INTO t VALUES(1, 2)"]);
    expect_success(run_command(&mut node.set_up("init", &["-fk=false"])));
}

#[test]
fn a_joining_host_inherits_the_flags_and_targets_of_init() {
    let (mut first, mut second) = (SetupNode::new(), SetupNode::new());
    let file = first.temp_dir.path().join("backup.json");
    let sub = json!({ "dir": first.temp_dir.path().join("copies"), "name": "b.gz" });
    fs::write(
        &file,
        json!({ "type": "file", "same_disk": true, "interval": "1000h", "sub": sub }).to_string(),
    )
    .unwrap();
    let flags = ["-auto-backup", file.to_str().unwrap(), "-tx-idle-timeout", "77s"];
    let token = expect_success(run_command(&mut first.set_up("init", &flags)));
    first.start();
    expect_success(run_command(&mut second.set_up("join", &["-raft-non-voter", &token])));
    second.start();
    eventually("the target", TIMEOUT, || second.client(&["backups", "targets"]).find("copies"));
    assert!(second.client(&["settings"]).contains("1m17s"));

    // Simulate a crash after the settings entry was written but before this marker was removed.
    let marker = first.data().join("setup/founding");
    first.kill();
    fs::write(&marker, "").unwrap();
    expect_success(run_command(&mut first.set_up("init", &["-tx-idle-timeout", "88s"])));
    first.start();
    eventually("the second attempt", TIMEOUT, || (!marker.exists()).then_some(()));
    assert!(first.client(&["settings"]).contains("1m28s"), "a changed flag counts on its box");
    eventually("the copy follows", TIMEOUT, || second.client(&["settings"]).find("1m28s"));

    first.client(&["settings", "set", "tx-idle-timeout", "1h"]);
    let (code, _, err) = run_command(&mut first.set_up("init", &["-tx-idle-timeout", "88s"]));
    assert!(code == Some(1) && err.contains("settings unset tx-idle-timeout"), "{err}");
}

/// Writes an `-auto-backup` file with one target for each of these directories, and returns its
/// path.
fn targets_in(node: &SetupNode, name: &str, dirs: &[&str]) -> String {
    let path = |name: &str| node.temp_dir.path().join(name);
    let target = |dir: &&str| {
        let sub = json!({ "dir": path(dir), "name": "b.gz" });
        json!({ "type": "file", "same_disk": true, "interval": "1000h", "min_free": 0, "sub": sub })
    };
    let all: Vec<_> = dirs.iter().map(target).collect();
    fs::write(path("draft"), json!(all).to_string()).expect("a scratch folder");
    fs::rename(path("draft"), path(name)).expect("a scratch folder");
    path(name).display().to_string()
}

fn await_targets(node: &SetupNode, dirs: &[&str]) {
    eventually(&format!("only {dirs:?}"), TIMEOUT, || {
        let all = node.client(&["backups", "targets", "--json"]);
        let has_all = dirs.iter().all(|dir| all.contains(dir));
        (has_all && all.matches("\"place\"").count() == dirs.len()).then_some(())
    });
}

#[test]
fn settings_copied_from_init_track_its_host_until_a_command_edits_them() {
    let (mut first, mut second) = (SetupNode::new(), SetupNode::new());
    let file = targets_in(&first, "init.json", &["to-a", "to-b", "to-c"]);
    let flags = ["-auto-backup", &file, "-tx-idle-timeout", "77s"];
    let token = expect_success(run_command(&mut first.set_up("init", &flags)));
    first.start();
    eventually("the copies", TIMEOUT, || first.client(&["backups", "targets"]).find("in place"));
    first.client(&["backups", "remove", "1"]);
    first.client(&["backups", "add", &targets_in(&first, "add.json", &["to-b"])]);
    expect_success(run_command(&mut second.set_up("join", &["-raft-priority", "9", &token])));
    second.start();
    first.await_voters(2);
    targets_in(&first, "init.json", &["to-a", "to-d"]);
    await_targets(&second, &["to-b", "to-d"]);
    await_targets(&first, &["to-a", "to-b", "to-d"]);

    // The first node will restart alone, and one of two voters cannot elect a leader.
    eventually("the copy", TIMEOUT, || first.client(&["backups", "targets"]).find("in place"));
    second.kill();
    first.kill();
    expect_success(run_command(&mut first.set_up("init", &["-auto-backup="])));
    let flags = first.read("setup/flags").replace("-tx-idle-timeout", "# -tx-idle-timeout");
    fs::write(first.data().join("setup/flags"), flags).unwrap();
    first.spawn(&[]);
    let fix = "quorlite settings unset tx-idle-timeout";
    first.await_line(fix);
    first.await_line("quorlite backups remove");
    await_targets(&first, &["to-b"]);
    assert!(!first.client(&["settings"]).contains("1m17s"));
    let mut doctor = Command::new(client_program());
    doctor.env_clear().env("QUORLITE_CONFIG", first.data().join("client.conf"));
    let (_, out, err) = run_command(doctor.args(["doctor", "--json"]));
    assert!(out.contains(fix), "{out} {err}");

    second.start();
    await_targets(&second, &["to-b"]);
    eventually("the default", TIMEOUT, || {
        (!second.client(&["settings"]).contains("1m17s")).then_some(())
    });
}
