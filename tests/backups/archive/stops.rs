//! Stops, crashes and loads while the archive is behind.

use std::fs;
use std::os::unix::net::UnixDatagram;

use rustix::process::Signal;
use serde_json::json;

use super::{
    after, applied, archiving, await_archived, await_copy, commands, contents, fields, restored,
};
use crate::backups::restore;
use crate::backups::shelf::{Shelf, WAIT_MAX, await_backup, server, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// A configuration whose copies wait until the file `waits` is removed.
fn held_back(shelf: &Shelf) -> String {
    let mut more = fields();
    more["log"] = json!("1000h");
    fs::write(shelf.beside("waits"), "").expect("it can be written");
    shelf.exec_config(&commands(shelf), &more)
}

fn await_waiting(server: &Server) {
    eventually("it waits", WAIT_MAX, || server.log().contains("waiting for a copy").then_some(()));
}

#[test]
fn a_cluster_that_is_stopped_during_its_first_copy_loses_no_write() {
    for others in [0, 2] {
        let shelf = Shelf::new();
        let config = held_back(&shelf);
        let mut nodes = vec![server(&config)];
        let join = nodes[0].raft().to_string();
        for id in ["2", "3"].into_iter().take(others) {
            let flags = ["-node-id", id, "-join", &join, "-auto-backup", &config];
            nodes.push(Options::default().flags(&flags).start());
        }
        nodes[0].execute(&["INSERT INTO t DEFAULT VALUES"]);
        nodes[0].signal(Signal::TERM);
        await_waiting(&nodes[0]);
        nodes[0].execute(&["INSERT INTO t DEFAULT VALUES"]);
        let state = contents(&nodes[0]);
        for node in &nodes[1..] {
            node.signal(Signal::TERM);
            let has_heard = || node.log().contains("shutting down").then_some(());
            eventually("it has the signal", WAIT_MAX, has_heard);
        }
        fs::remove_file(shelf.beside("waits")).unwrap();
        for node in &mut nodes {
            assert!(node.wait(WAIT_MAX).success());
        }
        assert_eq!(restored(&shelf, &["--at", "latest"]), Ok(state), "{}", nodes[0].log());
    }
}

#[test]
fn a_second_signal_ends_the_wait_with_an_error_in_the_log() {
    let shelf = Shelf::new();
    let mut server = server(&held_back(&shelf));
    server.signal(Signal::TERM);
    await_waiting(&server);
    assert!(server.terminate(Signal::TERM).success());
    assert!(server.log().contains("Keep the data directory"));
}

#[test]
fn a_node_asks_systemd_for_time_as_long_as_it_waits() {
    let shelf = Shelf::new();
    let socket = UnixDatagram::bind(shelf.beside("notify")).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let variables = [("NOTIFY_SOCKET".to_owned(), shelf.beside("notify").display().to_string())];
    let mut server = Options::default()
        .flags(&["-auto-backup", &held_back(&shelf)])
        .environment(variables)
        .start();
    server.execute(&["CREATE TABLE t(a)"]);
    server.signal(Signal::TERM);
    let said = std::iter::repeat_with(|| {
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    });
    let later: Vec<String> = said.skip_while(|it| !it.contains("STOPPING")).take(3).collect();
    assert_eq!(later[1..], ["EXTEND_TIMEOUT_USEC=90000000\n"; 2]);
    fs::remove_file(shelf.beside("waits")).unwrap();
    assert!(server.wait(WAIT_MAX).success());
}

#[test]
fn the_log_before_a_load_waits_on_disk_for_the_target() {
    let shelf = Shelf::new();
    let mut server = archiving(&shelf.config(&fields()));
    let small = server.get("/db/backup").body;
    await_archived(&server);
    fs::rename(shelf.folder(), shelf.beside("away")).unwrap();
    fs::write(shelf.folder(), "no folder").unwrap();
    for _ in 0..24 {
        server.execute(&["REPLACE INTO t VALUES(0, randomblob(800000))"]);
    }
    // These changes are too large for an entry, so they have a detached body.
    server.execute(&["REPLACE INTO t VALUES(0, randomblob(9000000))"]);
    server.execute(&["UPDATE t SET v = hex(substr(v, -9))"]);
    let (entry, state) = (applied(&server), contents(&server));
    assert_eq!(server.post_bytes("/db/load", &small).status(), 200);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    server.kill9();
    fs::remove_file(shelf.folder()).unwrap();
    fs::rename(shelf.beside("away"), shelf.folder()).unwrap();
    server.start();
    await_copy(&server, entry + 1);
    await_archived(&server);
    assert_eq!(after(&shelf, entry), Ok(state));
    let saved = server.directory().join("raft/unarchived");
    eventually("it is removed", WAIT_MAX, || {
        (fs::read_dir(&saved).ok()?.count() == 0).then_some(())
    });
}

#[test]
fn copies_go_on_after_a_crash_whose_leftovers_cannot_be_removed() {
    let shelf = Shelf::new();
    let mut sub = commands(&shelf);
    sub["fetch"].take();
    fs::write(shelf.beside("waits"), "").unwrap();
    let mut server = server(&shelf.exec_config(&sub, &json!({ "timestamp": true, "keep": 2 })));
    eventually("an upload runs", WAIT_MAX, || shelf.names().pop());
    server.kill9();
    sub["remove"] = json!("false");
    shelf.exec_config(&sub, &json!({ "timestamp": true, "keep": 2 }));
    fs::remove_file(shelf.beside("waits")).unwrap();
    server.start();
    await_backup(&server);
}

#[test]
fn a_restore_never_runs_the_command_that_stores() {
    let shelf = Shelf::new();
    let copy = shelf.beside("copy");
    let mut sub = json!({ "command": ["tee", copy] });
    let config = shelf.exec_config(&sub, &json!({}));
    let mut source = server(&config);
    await_backup(&source);
    let (stored, state) = (fs::read(&copy).unwrap(), contents(&source));
    let [flag, path] = restore::flags(source.scratch(), &json!({ "type": "exec", "sub": sub }));
    source.kill9();
    source.change_flags(&["-auto-backup", &config, &flag, &path]);
    source.start();
    assert!(status(&source).is_object(), "a node with data starts as before");
    source.kill9();

    let place = copy.display();
    for (command, backup, words) in [
        (sub["command"].clone(), &["-auto-backup", &config][..], "\"fetch\""),
        (json!(format!("cat > {place}")), &[], "\"fetch\""),
        (json!(format!("dd of={place}.part && mv {place}.part {place}")), &[], "failed"),
    ] {
        restore::flags(source.scratch(), &json!({ "type": "exec", "sub": { "command": command } }));
        let mut node = Options::default().flags(&[backup, &[&flag, &path]].concat()).build();
        node.spawn();
        assert_eq!(node.wait(WAIT_MAX).code(), Some(1));
        assert!(node.log().contains(words), "{}", node.log());
        assert!(fs::read(&copy).unwrap() == stored, "{command}");
    }
    sub["fetch"] = json!(["cat", copy]);
    restore::flags(source.scratch(), &json!({ "type": "exec", "sub": sub }));
    assert_eq!(contents(&Options::default().flags(&[&flag, &path]).start()), state);
}
