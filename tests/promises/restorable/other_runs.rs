//! Tests a single node whose archive has entries from a run that its data directory has not seen:
//! its own run after an image was taken, or the run of a copy.

use std::fs;

use rustix::process::Signal;

use crate::promises::advice::message::advised;
use crate::promises::images;
use crate::promises::site::{ROWS, SYNC, Site, WAIT_MAX, store};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::server::Server;

const CLAIM: &str = "quorlite backups claim";
const RESTORE: &str = "quorlite restore";

/// Starts the node, and asserts without waiting that it serves only `rows`, at level none.
fn start_stopped(server: &mut Server, rows: &str) {
    server.spawn();
    eventually("the node answers", WAIT_MAX, || server.try_get("/status"));
    enter(server, "quorlite execute 'DELETE FROM t'").fails(4, "was rolled back");
    enter(server, "quorlite query 'SELECT * FROM t'").fails(4, "was rolled back");
    let session = br#"{"requests": [{"type": "execute", "stmt": {"sql": "SELECT * FROM t"}}]}"#;
    let answer = server.post_bytes("/v2/pipeline", session).text();
    assert!(answer.contains("was rolled back"), "{answer}");
    assert_eq!(server.get("/readyz").status(), 503);
    let local = enter(server, &format!("quorlite query --level none -f list \"{ROWS}\"")).expect();
    assert_eq!(local.trim().lines().last(), Some(rows));
}

/// Asserts that the node is stopped after each start, until the printed command `choice` has run.
fn choose(site: &Site, server: &mut Server, own_rows: &str, (choice, rows): (&str, &str)) {
    start_stopped(server, own_rows);
    server.kill9();
    start_stopped(server, own_rows);
    assert_eq!(enter(server, SYNC).status, Some(1));
    server.terminate(Signal::TERM);
    let (target, away) = (site.dir.path().join("target"), site.dir.path().join("away"));
    fs::rename(&target, &away).unwrap();
    fs::write(&target, "").unwrap();
    start_stopped(server, own_rows);
    server.kill9();
    fs::remove_file(&target).unwrap();
    fs::rename(&away, &target).unwrap();
    start_stopped(server, own_rows);
    let doctor = enter(server, "quorlite doctor");
    assert!(doctor.status != Some(0) && doctor.stdout.contains(choice), "{doctor:?}");

    let key = site.dir.path().join("key").display().to_string();
    let command = advised(&server.get("/readyz").text(), choice).replace("KEY_FILE", &key);
    enter(server, &format!("{command} --yes")).expect();
    assert_eq!(server.value(ROWS), rows);
    site.assert_restorable(server);
    server.kill9();
    server.start();
    store(server, "later");
    site.assert_restorable(server);
}

/// Runs a copy of a node, which deletes all rows. The original is stopped by `signal`.
fn after_copy(site: &Site, signal: Signal) -> Server {
    let mut server = site.new_cluster("a");
    enter(&server, SYNC).expect();
    server.terminate(signal);
    let original = server.temp_dir().join("original");
    images::take(server.directory(), &original);
    server.start();
    server.execute(&["DELETE FROM t"]);
    enter(&server, SYNC).expect();
    server.terminate(Signal::TERM);
    images::put_back(server.directory(), &original);
    server
}

#[test]
fn a_stopped_node_never_takes_the_writes_of_its_copy() {
    for site in [Site::new(""), Site::encrypted()] {
        choose(&site, &mut after_copy(&site, Signal::TERM), "a", (CLAIM, "a"));
    }
}

#[test]
fn a_killed_node_never_takes_the_writes_of_its_copy() {
    let site = Site::new("");
    choose(&site, &mut after_copy(&site, Signal::KILL), "a", (CLAIM, "a"));
}

#[test]
fn a_node_that_has_reused_the_term_of_its_copy_never_takes_its_writes() {
    let site = Site::new("");
    let mut server = after_copy(&site, Signal::TERM);
    server.change_flags(&[]);
    server.start();
    server.terminate(Signal::TERM);
    server.change_flags(&["-auto-backup", &site.url]);
    choose(&site, &mut server, "a", (CLAIM, "a"));
}

#[test]
fn server_start_from_an_image_serves_no_old_rows_while_its_archive_has_later_ones() {
    for site in [Site::new(""), Site::encrypted()] {
        let mut server = site.new_cluster("a");
        enter(&server, SYNC).expect();
        server.terminate(Signal::TERM);
        let image = server.temp_dir().join("image");
        images::take(server.directory(), &image);
        server.start();
        store(&server, "b");
        server.kill9();
        images::put_back(server.directory(), &image);
        choose(&site, &mut server, "a", (RESTORE, "a b"));
    }
}

#[test]
fn later_entries_without_writes_stop_nothing() {
    for site in [Site::new(""), Site::encrypted()] {
        let mut server = site.new_cluster("a");
        enter(&server, SYNC).expect();
        server.terminate(Signal::TERM);
        let image = server.temp_dir().join("image");
        images::take(server.directory(), &image);
        for _ in 0..2 {
            server.start();
            enter(&server, SYNC).expect();
            server.terminate(Signal::TERM);
        }
        images::put_back(server.directory(), &image);
        server.start();
        store(&server, "b");
        site.assert_restorable(&server);
        assert!(!server.log().contains(CLAIM), "{}", server.log());
    }
}
