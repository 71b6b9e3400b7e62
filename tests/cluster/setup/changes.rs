//! A setting that changes after the set-up takes effect, or the command says that it has not.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::{PATIENCE, SetupNode, done, founded, ran};
use crate::support::eventually;
use crate::support::programs::client_program;

fn refusal(node: &mut SetupNode) -> String {
    let (http, raft) = (node.http.clone(), node.raft.clone());
    node.spawn(&["-http-addr", &http, "-raft-addr", &raft]);
    let end = eventually("the refusal", PATIENCE, || node.node.as_mut()?.try_wait().unwrap());
    assert!(!end.success());
    fs::read_to_string(node.scratch.path().join("log")).unwrap()
}

#[test]
fn a_node_with_incomplete_flags_does_not_start_until_init_has_repaired_them() {
    let (mut first, token) = founded();
    first.client(&["execute", "CREATE TABLE t AS SELECT 'kept' a"]);
    first.kill();
    let (flags, file) = (first.read("setup/flags"), first.data().join("setup/flags"));
    let cuts = flags.trim_end().match_indices(['\n', '=']).map(|(at, _)| &flags[..=at]);
    for left in cuts.chain(["", "\0\0\0"]) {
        fs::write(&file, left).unwrap();
        assert!(refusal(&mut first).contains("Run quorlited init"), "{left}");
        assert_eq!(first.init(), token);
        assert!(flags.lines().all(|line| first.read("setup/flags").contains(line)), "{left}");
    }
    let (folder, aside) = (first.data().join("setup"), first.data().join("aside"));
    fs::rename(&folder, &aside).unwrap();
    assert!(refusal(&mut first).contains("Put that folder back"));
    fs::rename(&aside, &folder).unwrap();
    fs::remove_file(&file).unwrap();
    assert!(refusal(&mut first).contains("Run quorlited init"));
    assert_eq!(first.init(), token);
    first.start();
    assert!(first.client(&["query", "SELECT a FROM t"]).contains("kept"));
}

#[test]
fn init_fails_for_a_flag_that_the_running_node_does_not_take_up() {
    let mut node = SetupNode::new();
    let file = node.scratch.path().join("cdc.json");
    let cdc = ["-cdc-config", file.to_str().unwrap()];
    fs::write(&file, r#"{"endpoint": "stdout"}"#).unwrap();
    done(ran(&mut node.set_up("init", &cdc)));
    node.spawn(&["-raft-priority", "1"]);
    node.client(&["ready", "--wait", "2m"]);
    fs::write(&file, r#"{"endpoint": "stdout", "row_ids_only": true}"#).unwrap();
    node.await_line("only a start reads the file of -cdc-config");
    assert!(node.client(&["status", "restart_needed"]).contains("cdc.json has changed"));
    let priority = ["-raft-priority", "2"];
    for (flag, why) in [(cdc, "cdc.json has changed"), (priority, "command line overrides")] {
        let (code, _, err) = ran(&mut node.set_up("init", &flag));
        assert!(code == Some(1) && err.contains(why) && err.contains("restart the node"), "{err}");
    }
    node.kill();
    node.start();
    done(ran(&mut node.set_up("init", &[cdc, priority].concat())));
}

#[test]
fn keys_in_the_file_of_a_follower_alone_give_no_clear_backup() {
    let (mut leader, mut follower) = (SetupNode::new(), SetupNode::new());
    let [its, own] = [&leader, &follower].map(|it| it.scratch.path().join("backup.json"));
    let sub = json!({ "dir": leader.scratch.path().join("target"), "name": "b.gz" });
    let mut config = json!({ "type": "file", "interval": "1000h", "timestamp": true, "sub": sub });
    for file in [&its, &own] {
        fs::write(file, config.to_string()).unwrap();
    }
    let token = done(ran(&mut leader.set_up("init", &["-auto-backup", its.to_str().unwrap()])));
    leader.start();
    let flags = ["-raft-non-voter", "-auto-backup", own.to_str().unwrap(), &token];
    done(ran(&mut follower.set_up("join", &flags)));
    follower.start();
    leader.client(&["execute", "CREATE TABLE t(a)"]);
    let key = leader.client(&["keygen", "-o", its.with_extension("key").to_str().unwrap()]);
    config["encrypt"] = json!({ "recipients": key });
    fs::write(&own, config.to_string()).unwrap();
    let mut order = Command::new(client_program());
    order.env_clear().env("QUORLITE_CONFIG", follower.data().join("client.conf"));
    let (code, _, err) = ran(order.args(["backups", "now"]));
    assert!(code == Some(1) && err.contains("same change on every node"), "{err}");
    fs::write(&its, config.to_string()).unwrap();
    let said = done(ran(&mut order));
    let copy = its.with_file_name("target").join(said.split_whitespace().last().unwrap());
    assert!(fs::read(copy).unwrap().starts_with(b"age-encryption.org"));
}

#[test]
fn init_says_how_to_turn_foreign_keys_off() {
    let mut node = SetupNode::new();
    done(ran(&mut node.set_up("init", &["-fk"])));
    node.start();
    node.client(&["execute", "CREATE TABLE t(id INTEGER PRIMARY KEY, parent REFERENCES t)"]);
    let (code, _, err) = ran(&mut node.set_up("init", &["-fk=false"]));
    assert_eq!(code, Some(1), "{err}");
    node.client(&["ready", "--wait", "2m"]);
    node.client(&["execute", err.rsplit('\'').nth(1).unwrap()]);
    node.client(&["execute", "INSERT INTO t VALUES(1, 2)"]);
    done(ran(&mut node.set_up("init", &["-fk=false"])));
}
