//! Tests that `history --forget` removes a deleted value from every file of every member.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::client::program::{RunOutput, quorlite};
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

const MARKER: &str = "zqxmarkerzqx";

/// Lists the files at or below `path` that contain the marker, also in compressed form.
fn files_with_marker(path: &Path) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| files_with_marker(&entry.path())).collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    let bytes = zstd::decode_all(&*bytes).unwrap_or(bytes);
    Vec::from_iter(memchr::memmem::find(&bytes, MARKER.as_bytes()).map(|_| path.to_owned()))
}

fn forget(server: &Server) -> RunOutput {
    quorlite(server, &["history", "--forget"]).run()
}

/// Repeats the command, because a slow member may need longer than it waits.
fn await_forgotten(server: &Server) {
    eventually("all members forget", 4 * START_MAX, || {
        let ran = forget(server);
        eprintln!("{}", ran.stderr);
        (ran.status == Some(0)).then_some(())
    });
}

/// Leaves the marker in free pages, inside pages, in overflow pages, in a full-text index, in the
/// statistics, in a detached body and in the database from before a restore.
fn write_and_delete(server: &Server) {
    server.execute(&[
        "CREATE TABLE t(v, pad); CREATE INDEX by_v ON t(v)",
        "CREATE TABLE plain(v); CREATE VIRTUAL TABLE docs USING fts5(v)",
        &format!(
            "INSERT INTO t SELECT iif(value % 3, '{MARKER}', 'live') || value, \
             iif(value % 3, replace(hex(zeroblob(value % 500)), '00', '{MARKER}'), \
             randomblob(value * 7)) FROM generate_series(1, 1500)"
        ),
        "INSERT INTO plain SELECT v FROM t; INSERT INTO docs SELECT v FROM t; ANALYZE",
    ]);
    assert!(server.post_bytes("/db/load", &server.get("/db/backup").body).is_success());
    for table in ["t", "plain", "docs"] {
        server.execute(&[&format!("DELETE FROM {table} WHERE v LIKE '{MARKER}%'")]);
    }
    server.execute(&["INSERT INTO t SELECT 'new', randomblob(4200) FROM generate_series(1, 600)"]);
}

#[test]
fn no_member_and_no_later_backup_has_a_forgotten_value() {
    let first = Server::fresh();
    let join = || Options::default().flags(&["-join", &first.raft().to_string()]).start();
    let (second, mut third) = (join(), join());
    write_and_delete(&first);
    let sql = "SELECT (SELECT sum(rowid * length(v)) FROM plain), sum(rowid * length(pad)), \
               (SELECT count(*) FROM docs('live*')) FROM t";
    let (live, backup) = (first.query(sql), first.temp_dir().join("backup.db"));
    let take_backup = || quorlite(&first, &["backup", "backup.db"]).run().expect();
    take_backup();
    assert_eq!(files_with_marker(&backup).len(), 1);

    third.kill9();
    forget(&second).fails(1, "does not respond");
    third.start();
    await_forgotten(&second);
    take_backup();
    for path in [first.directory(), second.directory(), third.directory(), &backup] {
        assert_eq!(files_with_marker(path), [] as [PathBuf; 0]);
    }
    database::assert_intact(&backup);

    third.kill9();
    third.start();
    assert_eq!(third.query(sql), live);
    first.execute(&["INSERT INTO t SELECT 'new', randomblob(900) FROM generate_series(1, 3000)"]);
    assert_eq!(first.query("PRAGMA integrity_check"), json!([["ok"]]));
    assert_eq!(files_with_marker(first.directory()), [] as [PathBuf; 0]);
}

#[test]
fn a_saved_copy_stays_and_fails_the_command() {
    let server = Server::fresh();
    for name in ["lost-writes-1.sqlite", "before-rejoin-1.sqlite", "before-repair-1.sqlite"] {
        let copy = server.directory().join(name);
        fs::write(&copy, MARKER).unwrap();
        forget(&server).fails(1, &format!("{name} is a saved copy"));
        fs::remove_file(copy).unwrap();
    }
    await_forgotten(&server);
}

#[test]
fn undelivered_events_stay_and_fail_the_command() {
    let dir = tempfile::tempdir().unwrap();
    let (config, open) = (dir.path().join("cdc.json"), dir.path().join("open"));
    let command = format!("test -d {0} && cat >> {0}/events", open.display());
    let settings = json!({"endpoint": "exec", "command": command, "transmit_min_backoff": "200ms"});
    fs::write(&config, settings.to_string()).unwrap();
    let server = Options::default().flags(&["-cdc-config", config.to_str().unwrap()]).start();
    server.execute(&["CREATE TABLE t(v)", &format!("INSERT INTO t VALUES('{MARKER}')")]);
    server.execute(&["DELETE FROM t"]);
    forget(&server).fails(1, "undelivered change events");
    fs::create_dir(&open).unwrap();
    await_forgotten(&server);
    assert_eq!(files_with_marker(&open).len(), 1);
    assert_eq!(files_with_marker(server.directory()), [] as [PathBuf; 0]);
}
