//! Tests that a target records its retention, and that a URL without one keeps the recorded one.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backups::protect::Machine;
use crate::backups::test_target::WAIT_MAX;
use crate::backups::urls::{client, node_with};
use crate::support::eventually;
use crate::support::server::Server;

const LONG: &str = "keep=365d&monthly=12";

/// Edits the catalogue in `dir`, and drops its checksum.
fn edit_catalogue(dir: &Path, edit: impl FnOnce(&mut Value)) {
    let path = dir.join("quorlite.db.gz.catalogue.json");
    let mut catalogue: Value = fs::read_to_string(&path).unwrap().parse().unwrap();
    catalogue.as_object_mut().unwrap().remove("crc32c");
    edit(&mut catalogue);
    fs::write(path, catalogue.to_string()).unwrap();
}

/// Makes all backups 100 days old.
fn age_backups(dir: &Path) {
    let now = jiff::Timestamp::now().as_millisecond();
    edit_catalogue(dir, |catalogue| {
        for backup in catalogue["copies"].as_array_mut().unwrap() {
            backup["age"] = json!({ "ms": 100 * 86_400_000_i64, "at": now, "peak": now });
        }
    });
}

/// Does what release 0.8.0 does when it saves the catalogue.
fn drop_records(dir: &Path) {
    edit_catalogue(dir, |catalogue| {
        catalogue.as_object_mut().unwrap().remove("retention").unwrap();
    });
}

fn backups(dir: &Path) -> usize {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().ends_with("_quorlite.db.gz")).count()
}

/// Runs `protect --once` with more parameters in the URL, and returns its messages.
fn protect(machine: &Machine, parameters: &str) -> String {
    let url = format!("{}&{parameters}", machine.url);
    let output = machine.run(&["protect", "--once", "--restore-if-missing", "app.db", &url]);
    assert_eq!(output.status, Some(0), "{}", output.stderr);
    output.stderr
}

/// Replaces the machine, and runs `protect` with the plain URL until it has applied its retention
/// to old backups. Returns the messages of the last run.
fn replace_and_age(machine: &Machine) -> String {
    machine.lose();
    protect(machine, "");
    age_backups(&machine.path("disk"));
    protect(machine, "")
}

#[test]
fn a_new_machine_keeps_the_retention_of_a_protected_file() {
    let machine = Machine::new("CREATE TABLE t(v)");
    protect(&machine, LONG);
    for count in [2, 3] {
        assert_eq!((replace_and_age(&machine), machine.backups().len()), (String::new(), count));
        assert!(machine.read(&["backups"]).expect().contains(&format!("retention: {LONG}\n")));
    }
    protect(&machine, "keep=40d");
    assert_eq!(machine.backups().len(), 1);
    replace_and_age(&machine);
    assert_eq!(machine.backups().len(), 1);
    assert!(machine.read(&["backups"]).expect().contains("retention: keep=40d\n"));
}

#[test]
fn without_a_readable_record_nothing_is_removed_until_a_retention_is_stated() {
    let damage = |dir: &Path| {
        let path = dir.join("quorlite.db.gz.catalogue.json");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace("365d", "3d")).unwrap();
    };
    for spoil in [drop_records, damage] {
        let machine = Machine::new("CREATE TABLE t(v)");
        protect(&machine, "keep=365d");
        spoil(&machine.path("disk"));
        assert!(replace_and_age(&machine).contains("so no backup is removed: state it"));
        assert_eq!(machine.backups().len(), 2);
        assert_eq!((protect(&machine, "keep=30d"), machine.backups().len()), (String::new(), 1));
    }
}

#[test]
fn a_retention_that_only_the_state_directory_has_is_recorded() {
    let machine = Machine::new("CREATE TABLE t(v)");
    protect(&machine, LONG);
    drop_records(&machine.path("disk"));
    assert_eq!(protect(&machine, ""), "");
    assert_eq!((replace_and_age(&machine), machine.backups().len()), (String::new(), 2));
}

#[test]
fn a_new_machine_removes_nothing_from_an_append_only_target() {
    let machine = Machine::new("CREATE TABLE t(v)");
    protect(&machine, "append_only=true");
    machine.lose();
    assert!(protect(&machine, "").contains("recorded as append-only"));
    assert!(machine.read(&["backups"]).expect().contains("retention: keep=30d, append-only\n"));
    assert_eq!(protect(&machine, "append_only=false"), "");
}

fn await_retention(node: &Server, expected: &str) {
    eventually(expected, WAIT_MAX, || {
        (node.get("/status").json()["auto_backups"]["retention"] == expected).then_some(())
    });
}

#[test]
fn a_recovered_cluster_keeps_the_retention() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, url) = (dir.path(), format!("file://{}?same_disk=true", dir.path().display()));
    let mut old = node_with(&format!("{url}&{LONG}"), "").start();
    old.execute(&["CREATE TABLE t(v)"]);
    client(&old, &[], "backups sync", 0);
    old.terminate(Signal::TERM);
    // The settings file then has the only record.
    drop_records(dir);

    let mut new = node_with(&url, &url).start();
    client(&new, &[], "backups sync", 0);
    new.terminate(Signal::TERM);
    let before = backups(dir);
    age_backups(dir);
    new.start();
    await_retention(&new, LONG);
    client(&new, &[], "backups sync", 0);
    assert!(client(&new, &[], "backups", 0).contains(&format!("retention: {LONG}\n")));
    assert_eq!(new.get("/backups/targets").json()["targets"][0]["keep"]["within"], "365d");
    assert_eq!(backups(dir), before);

    new.change_flags(&["-auto-backup", &format!("{url}&keep=30d")]);
    new.restart();
    eventually("old backups are removed", WAIT_MAX, || (backups(dir) < before).then_some(()));
}

#[test]
fn adding_a_target_again_keeps_its_retention_even_with_force() {
    let node = Server::with_one_row();
    let url = format!("file://{}/target?same_disk=true", node.temp_dir().display());
    client(&node, &[], &format!("backups add {url}&keep=365d"), 0);
    assert!(client(&node, &[], &format!("backups add {url}"), 0).contains("unchanged"));
    client(&node, &[], "backups remove 1", 0);
    client(&node, &[], &format!("backups add {url}&monthly=12 --force"), 0);
    await_retention(&node, LONG);
}
