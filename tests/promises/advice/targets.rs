//! Tests that the commands which are suggested when a backup target is added, changed or removed
//! work as printed.

use std::fs;

use serde_json::{Value, json};

use super::message::advised;
use crate::backups::test_target::await_backup;
use crate::promises::terminal::{enter, output, shell};
use crate::support::server::Server;

/// Starts a node with one row, and writes a key and the configuration file of a target with the
/// extra fields `more`. Returns the node and that configuration.
fn node_with(more: Value) -> (Server, Value) {
    let (node, mut target) = (Server::fresh(), more);
    node.execute(&["CREATE TABLE t AS SELECT 'kept' AS v"]);
    enter(&node, "quorlite keygen -q -o KEY_FILE > public").expect();
    (target["type"], target["timestamp"]) = (json!("file"), json!(true));
    target["same_disk"] = json!(true);
    target["sub"] = json!({ "dir": node.temp_dir().join("my disk"), "name": "app.db.gz" });
    fs::write(node.temp_dir().join("my target.json"), target.to_string()).unwrap();
    (node, target)
}

fn restores_a_lost_cluster(operand: &str, more: Value) {
    let (mut old, new) = (node_with(more).0, Server::fresh());
    let stderr = enter(&old, &format!("quorlite backups add {operand}")).stderr;
    old.kill9();
    let mut restore = shell(old.temp_dir(), &advised(&stderr, "quorlite restore"));
    output(restore.env("QUORLITE_HOST", new.http().to_string())).expect();
    assert_eq!(new.value("SELECT v FROM t"), "kept");
}

/// Checks the suggested `prune` command. `add` must add the append-only target, and return the
/// message that the user sees.
fn prunes(add: fn(&mut Server, Value) -> String) {
    let (mut node, target) =
        node_with(json!({ "interval": "100ms", "keep": 1, "append_only": true }));
    let prune = advised(&add(&mut node, target), "quorlite prune");
    for _ in 0..2 {
        node.execute(&["INSERT INTO t VALUES (1)"]);
        await_backup(&node);
    }
    enter(&node, &prune).expect();
    assert_eq!(enter(&node, "ls my?disk/*app.db.gz").expect().lines().count(), 1);
    enter(&node, "quorlite verify").expect();
}

fn with_file(node: &mut Server) -> &Server {
    let file = node.temp_dir().join("my target.json");
    node.change_flags(&["-auto-backup", file.to_str().unwrap()]);
    node.restart();
    node
}

/// Checks the command that is suggested for listing the targets. `remove` must try to remove an
/// unknown target, and return the message that the user sees.
fn lists_the_labels(remove: fn(&Server) -> String) {
    let (node, _) = node_with(json!({ "interval": "1h", "label": "usb" }));
    enter(&node, "quorlite backups add my*.json").expect();
    assert!(enter(&node, &advised(&remove(&node), "quorlite backups")).expect().contains("usb"));
}

#[test]
fn client_backups() {
    restores_a_lost_cluster("file://$HOME/my%20disk?same_disk=true --recipient public", json!({}));
}

#[test]
fn client_backups_with_a_url_without_log() {
    restores_a_lost_cluster("file://$HOME/usb'?log=off&same_disk=true'", json!({}));
}

#[test]
fn client_backups_with_a_file() {
    restores_a_lost_cluster("my*.json", json!({ "log": "10s", "keep": "30d" }));
}

#[test]
fn client_backups_with_an_encrypted_file_without_log() {
    restores_a_lost_cluster(
        "my*.json",
        json!({ "interval": "1h", "encrypt": { "recipients": "public" } }),
    );
}

#[test]
fn client_backups_with_append_only() {
    prunes(|node, _| enter(node, "quorlite backups add my*.json").stderr);
}

#[test]
fn post_backups_targets() {
    prunes(|node, target| node.post("/backups/targets", &json!({ "targets": [target] })).text());
}

#[test]
fn client_settings_with_an_imported_target() {
    prunes(|node, _| enter(with_file(node), "quorlite settings import --yes").stderr);
}

#[test]
fn post_settings_import() {
    prunes(|node, _| with_file(node).post("/settings/import", &json!({})).text());
}

#[test]
fn client_backups_with_remove() {
    lists_the_labels(|node| enter(node, "quorlite backups remove file://$HOME/other").stderr);
}

#[test]
fn delete_backups_targets() {
    lists_the_labels(|node| {
        node.request("DELETE", "/backups/targets", &[], br#"{"label": "7"}"#).text()
    });
}
