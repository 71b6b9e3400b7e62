//! Tests that clusters which share a backup target do not destroy each other's backups.

use std::fs;

use serde_json::json;

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Waits for a backup error that contains `words`.
fn await_failure(server: &Server, words: &str) {
    eventually("a failure", WAIT_MAX, || {
        let report = status(server);
        report["last_error"].as_str().is_some_and(|error| error.contains(words)).then_some(())
    });
}

#[test]
fn an_empty_node_never_overwrites_the_only_backup() {
    let target = TestTarget::new();
    let config = target.config(&json!({}));
    let old = server(&config);
    old.execute(&["INSERT INTO t(v) VALUES('precious')"]);
    await_backup(&old);
    drop(old);
    let copy = fs::read(target.dir().join("b.gz")).expect("it is there");
    let new = Options::default().flags(&["-auto-backup", &config]).start();
    await_failure(
        &new,
        "this database is empty, and there is a backup of another database at dir:",
    );
    // Backups made by rqlite have no catalogue.
    fs::remove_file(target.dir().join("b.gz.catalogue.json")).expect("it is there");
    drop(new);
    let new = Options::default().flags(&["-auto-backup", &config]).start();
    await_failure(&new, "load it with quorlite restore");
    assert!(fs::read(target.dir().join("b.gz")).is_ok_and(|bytes| bytes == copy));
    new.execute(&["CREATE TABLE other (n)"]);
    await_backup(&new);
    assert!(fs::read(target.dir().join("b.gz")).is_ok_and(|bytes| bytes != copy));
}

#[test]
fn a_command_is_not_handed_an_empty_database_that_may_replace_another() {
    let target = TestTarget::new();
    fs::write(target.sibling("b.gz"), "precious").expect("a file can be written");
    let sub = json!({ "command": format!("cat > {}", target.sibling("b.gz").display()) });
    let config = target.exec_config(&sub, &json!({}));
    let server = Options::default().flags(&["-auto-backup", &config]).start();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(status(&server)["failures"], 0);
    assert!(fs::read(target.sibling("b.gz")).is_ok_and(|bytes| bytes == b"precious"));
    server.execute(&["CREATE TABLE t (n)"]);
    await_backup(&server);
}

#[test]
fn clusters_at_one_target_remove_only_their_own_backups() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true, "keep": 2 }));
    // The clusters take turns. Nothing locks the catalogue, so overlapping backups can lose an
    // entry.
    let [first, second] = [(); 2].map(|()| {
        let server = server(&config);
        await_backup(&server);
        server
    });
    for turn in 0..4 {
        for server in [&first, &second] {
            server.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
            await_backup(server);
        }
    }
    for server in [&first, &second] {
        let report = eventually("two copies of each are left", WAIT_MAX, || {
            let report = status(server);
            (report["kept"] == 2 && target.backups().len() == 4).then_some(report)
        });
        let warning = report["warning"].as_str().expect("a warning");
        assert!(warning.contains("another cluster writes to this target"), "{warning}");
    }
    let catalogue = target.catalogue();
    let mut listed: Vec<_> = catalogue["copies"].as_array().expect("a list").iter().collect();
    listed.retain(|copy| target.backups().iter().any(|name| copy["name"] == name.as_str()));
    assert_eq!(listed.len(), 4, "{catalogue}");
}

#[test]
fn the_warning_ends_when_the_backups_of_the_other_cluster_are_deleted() {
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true }));
    await_backup(&server(&config));
    let other_backups = target.backups();
    let new = server(&config);
    assert_eq!(await_backup(&new)["others"], other_backups.len());
    fs::rename(target.dir(), target.sibling("away")).expect("it can be moved");
    await_failure(&new, "mount its disk");
    fs::rename(target.sibling("away"), target.dir()).expect("it can be moved");
    assert!(await_backup(&new)["warning"].is_string(), "a target that was away forgets nothing");
    for name in &other_backups {
        fs::remove_file(target.dir().join(name)).expect("it is still there");
    }
    let report = await_backup(&new);
    assert_eq!((&report["others"], &report["warning"]), (&json!(0), &json!(null)));
    assert_eq!(report["kept"], target.catalogue()["copies"].as_array().expect("a list").len());
}
