//! Tests that the commands which are suggested after the loss of a page, a node or a backup disk
//! restore the service, with all rows.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use super::message::{advised, commands};
use crate::promises::terminal::enter;
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{corrupt, eventually};

/// Returns what the user sees from `entry_point`, which is a command line or `METHOD /path`.
fn message(server: &Server, entry_point: &str) -> String {
    match entry_point.split_once(" /") {
        Some((method, path)) => {
            let text = server.request(method, &format!("/{path}"), &[], b"").text();
            text.replace("\",", "\n").replace("\"}", "\n")
        }
        None => enter(server, &format!("{entry_point} 2>&1")).stdout,
    }
}

fn await_advice(server: &Server, entry_point: &str, start: &str) -> String {
    eventually(&format!("{entry_point} advises {start}"), START_MAX, || {
        server.try_get("/status")?;
        let text = message(server, entry_point);
        commands(&text).iter().any(|pair| pair.1.starts_with(start)).then(|| advised(&text, start))
    })
}

fn with_lost_page(back_up: &str) -> Server {
    let mut server = Options::default().flags(&["-scrub-rate=0"]).start();
    enter(&server, "quorlite settings set past-keep off").expect();
    server.execute(&["CREATE TABLE t(v); CREATE TABLE later(v); INSERT INTO t VALUES('the row')"]);
    enter(&server, back_up).expect();
    server.execute(&["INSERT INTO later VALUES('later')"]);
    server.terminate(Signal::TERM);
    let database = corrupt::database_in(server.directory());
    // Remove the WAL, because its old frames would supply an intact version of the page.
    fs::remove_file(quorlite::engine::files::wal::path_of(&database)).ok();
    corrupt::flip_text(&database, "the row");
    server.spawn();
    eventually("the damage is found", START_MAX, || {
        enter(&server, "quorlite scrub").stderr.find("is damaged")
    });
    server
}

fn lost_page(entry_point: &str) {
    let server = with_lost_page("quorlite backup BACKUP");
    repair_by(&server, &await_advice(&server, entry_point, "quorlite repair"));
}

fn repair_by(server: &Server, command: &str) {
    enter(server, command).expect();
    enter(server, "quorlite scrub && quorlite ready --wait 1m").expect();
    assert_eq!(server.value("SELECT t.v || ', ' || later.v FROM t, later"), "the row, later");
}

fn lost_voter(entry_point: &str) {
    let mut voter = Options::default().flags(&["-node-id=1"]).start();
    voter.execute(&["CREATE TABLE t(v); INSERT INTO t VALUES(1)"]);
    let flags = ["-node-id=2", "-raft-non-voter", "-join", &voter.raft().to_string()];
    let replica = Options::default().flags(&flags).start();
    enter(&replica, "quorlite ready --sync --wait 1m").expect();
    voter.kill9();
    // A user at a terminal would confirm the prompt, so add `--yes`.
    let takeover = await_advice(&replica, "quorlite doctor", "quorlite takeover") + " --yes";
    let takeover_output = eventually("the takeover", START_MAX, || {
        Some(enter(&replica, &takeover)).filter(|output| output.status == Some(0))
    });
    replica.execute(&["INSERT INTO t VALUES(2)"]);
    voter.spawn();
    let rejoin = await_advice(&voter, entry_point, "quorlite rejoin");
    assert_eq!(rejoin, advised(&takeover_output.stderr, "quorlite rejoin"));
    enter(&voter, &format!("{rejoin} && quorlite ready --wait 1m")).expect();
    assert_eq!(voter.query("SELECT v FROM t"), json!([[1], [2]]));
}

#[test]
fn client_repair() {
    lost_page("quorlite repair");
}

#[test]
fn client_repair_with_the_target_of_the_cluster() {
    let add = "quorlite backups add file://$HOME/nas?same_disk=true --recipient $(quorlite keygen -o key)";
    repair_by(&with_lost_page(add), "quorlite repair --identity key");
}

#[test]
fn client_verify_with_a_missing_disk() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)"]);
    enter(&server, "quorlite backups add file://$HOME/nas'?log=off&same_disk=true' && mv nas away")
        .expect();
    for line in ["quorlite verify --from file://$HOME/nas?log=off", "quorlite verify"] {
        enter(&server, line).fails(7, "mount");
    }
    enter(&server, "mv -T away nas && quorlite verify").expect();
}

#[test]
fn client_doctor() {
    lost_page("quorlite doctor");
}

#[test]
fn client_ready() {
    lost_page("quorlite ready");
}

#[test]
fn get_doctor() {
    lost_page("GET /doctor");
}

#[test]
fn get_readyz() {
    lost_page("GET /readyz");
}

#[test]
fn post_repair() {
    lost_page("POST /repair");
}

#[test]
fn client_takeover() {
    lost_voter("quorlite doctor");
}

#[test]
fn client_doctor_with_a_lost_member() {
    let first = Server::fresh();
    let flags = ["-node-id=till 2", "-raft-non-voter", "-join", &first.raft().to_string()];
    Options::default().flags(&flags).start().kill9();
    enter(&first, &await_advice(&first, "quorlite doctor", "quorlite remove")).expect();
    assert!(!message(&first, "quorlite doctor").contains("till 2"));
}

#[test]
fn client_doctor_with_no_backups() {
    let (old, new) = (Server::fresh(), Server::fresh());
    old.execute(&["CREATE TABLE t(v); INSERT INTO t VALUES(1)"]);
    let url = format!("'file://{}/my nas?same_disk=true'", old.temp_dir().display());
    let add = await_advice(&old, "quorlite doctor", "quorlite backups add").replace("URL", &url);
    enter(&new, &advised(&message(&old, &add), "quorlite restore")).expect();
    assert_eq!(new.value("SELECT v FROM t"), 1);
}
