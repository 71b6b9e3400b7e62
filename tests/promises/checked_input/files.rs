//! Tests the entry points that read a file on the client's machine.

use std::fs;
use std::os::unix::fs::symlink;

use super::account::{self, CORRUPTED, READ, SAVED, SPENT, corrupt_value, run, spend};
use crate::support::server::Server;
use crate::support::{corrupt, database};

/// `line` must refuse `app.db` while a bit of it is flipped, and only then.
fn try_both(server: &Server, line: &str) {
    let path = server.temp_dir().join("app.db");
    let before = server.get("/db/digest").json()["digest"].take();
    corrupt_value(&path);
    let output = run(server, line);
    assert!(output.status != Some(0) && !output.stdout.contains(CORRUPTED), "{output:?}");
    assert_eq!(server.get("/db/digest").json()["digest"], before, "nothing was loaded");
    corrupt::flip_text(&path, CORRUPTED);
    run(server, line).expect();
}

/// Returns a node that ran the client command `backup` and then lost its table.
fn after_loss(backup: &str) -> Server {
    let server = account::open();
    run(&server, backup).expect();
    server.execute(&["DROP TABLE t"]);
    server
}

fn refuses_changed(backup: &str, line: &str) {
    try_both(&after_loss(backup), line);
}

/// The file alone is then a valid but older database.
fn open_with_last_row_in_wal(server: &Server) -> rusqlite::Connection {
    let path = server.temp_dir().join("app.db");
    database::create(&path, "PRAGMA journal_mode=WAL; CREATE TABLE t(v)");
    let application = database::open(&path);
    application.execute_batch("INSERT INTO t VALUES('last')").expect("the SQL runs");
    application
}

/// `line` must refuse a database that an application still has open.
fn refuses_unclosed(line: &str) {
    let server = account::open();
    let application = open_with_last_row_in_wal(&server);
    assert_ne!(run(&server, line).status, Some(0), "a row is missing");
    assert_eq!(server.value(READ), SAVED, "nothing was loaded");
    drop(application);
    run(&server, line).expect();
}

/// A new cluster that was loaded by `line` must continue the old cluster's timeline at their
/// target.
fn passes_on_ancestry(line: &str) {
    let (mut old, new) = (account::open(), Server::fresh());
    account::add_target(&old, "gzip");
    // With this write, the target cannot recognise the file as one of its own backups.
    old.execute(&["CREATE TABLE later(v)"]);
    run(&old, "backup app.db").expect();
    old.kill9();
    for name in ["app.db", "app.db.json", "target.json"] {
        fs::copy(old.temp_dir().join(name), new.temp_dir().join(name)).expect("it can be copied");
    }
    run(&new, line).expect();
    spend(&new);
    run(&new, "backups add target.json").expect();
    run(&new, "backups sync").expect();
    let latest = run(&new, &format!("query --from target.json --at latest < {READ}")).expect();
    assert!(latest.contains(SPENT), "{latest}");
}

/// `line` updates `app.db` by transferring the pages that differ, and must repair a flipped bit in
/// it.
fn repairs_base(line: &str) {
    let server = account::open();
    let path = server.temp_dir().join("app.db");
    run(&server, line).expect();
    database::open(&path).execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("it runs");
    corrupt_value(&path);
    server.execute(&["CREATE TABLE later(v)"]);
    run(&server, line).expect();
    assert!(database::rows(&database::open(&path), READ)[0].contains(SAVED), "the value is right");
}

#[test]
fn client_restore() {
    refuses_changed("backup app.db", "restore app.db");
}

#[test]
fn client_restore_with_wal() {
    refuses_unclosed("restore app.db");
}

#[test]
fn client_restore_with_ancestry() {
    passes_on_ancestry("restore app.db");
}

#[test]
fn client_boot() {
    refuses_changed("backup app.db", "boot app.db");
}

#[test]
fn client_boot_with_wal() {
    refuses_unclosed("boot app.db");
}

#[test]
fn client_boot_with_ancestry() {
    passes_on_ancestry("boot app.db");
}

#[test]
fn shell_restore() {
    refuses_changed("backup app.db", "--batch < .restore app.db");
}

#[test]
fn shell_restore_with_wal() {
    refuses_unclosed("--batch < .restore app.db");
}

#[test]
fn shell_restore_with_ancestry() {
    passes_on_ancestry("--batch < .restore app.db");
}

#[test]
fn shell_boot() {
    refuses_changed("backup app.db", "--batch < .boot app.db");
}

#[test]
fn shell_boot_with_wal() {
    refuses_unclosed("--batch < .boot app.db");
}

#[test]
fn shell_boot_with_ancestry() {
    passes_on_ancestry("--batch < .boot app.db");
}

#[test]
fn script_restore() {
    refuses_changed("backup app.db", "script - < .restore app.db");
}

#[test]
fn script_restore_with_wal() {
    refuses_unclosed("script - < .restore app.db");
}

#[test]
fn script_restore_with_ancestry() {
    passes_on_ancestry("script - < .restore app.db");
}

#[test]
fn sqlite3_restore() {
    refuses_changed("backup app.db", "sqlite3 cluster.db < .restore app.db");
}

#[test]
fn sqlite3_restore_with_wal() {
    refuses_unclosed("sqlite3 cluster.db < .restore app.db");
}

#[test]
fn sqlite3_restore_with_ancestry() {
    passes_on_ancestry("sqlite3 cluster.db < .restore app.db");
}

#[test]
fn client_diff() {
    refuses_changed("backup app.db", "diff app.db live");
}

#[test]
fn client_diff_with_wal() {
    let server = account::open();
    let _application = open_with_last_row_in_wal(&server);
    assert!(run(&server, "diff --sql live app.db").expect().contains("'last'"), "a row is missing");
}

#[test]
fn client_query() {
    refuses_changed("backup app.db", "query --in app.db < SELECT v FROM t");
}

#[test]
fn client_verify_with_file() {
    refuses_changed("backup app.db", "verify app.db");
}

#[test]
fn client_query_with_wal() {
    refuses_unclosed("query --in app.db < SELECT v FROM t");
}

#[test]
fn client_restore_with_table() {
    refuses_changed("backup app.db", "restore --table t app.db");
}

#[test]
fn client_restore_with_dry_run() {
    refuses_changed("backup app.db", "restore --dry-run app.db");
}

#[test]
fn client_restore_with_delta() {
    refuses_changed("backup app.db", "restore --delta app.db");
}

#[test]
fn client_restore_with_dump() {
    refuses_changed("dump -o app.db", "restore app.db");
}

#[test]
fn shell_restore_with_dump() {
    refuses_changed("dump -o app.db", "--batch < .restore app.db");
}

#[test]
fn client_restore_with_link() {
    let server = after_loss("backup monday.db");
    symlink("monday.db", server.temp_dir().join("app.db")).unwrap();
    try_both(&server, "restore app.db");
}

#[test]
fn client_restore_with_file_of_target() {
    let mut old = account::open();
    let (dir, new) = (account::add_target(&old, "none"), Server::fresh());
    old.kill9();
    symlink(&account::files_with_value(&dir)[0], new.temp_dir().join("app.db")).unwrap();
    try_both(&new, "restore app.db");
}

#[test]
fn client_restore_with_damaged_sidecar() {
    let server = after_loss("backup app.db");
    corrupt::shorten(&server.temp_dir().join("app.db.json"), 40);
    assert!(run(&server, "restore app.db").stderr.contains("app.db.json"));
    assert_eq!(server.value(READ), SAVED);
}

#[test]
fn client_script() {
    refuses_changed("dump -o app.db", "script app.db");
}

#[test]
fn client_sqlite3() {
    let server = after_loss("dump -o app.db");
    symlink("app.db", server.temp_dir().join("app.sql")).unwrap();
    try_both(&server, "sqlite3 -init app.sql cluster.db");
}

#[test]
fn shell_read() {
    refuses_changed("dump -o app.db", "--batch < .read app.db");
}

#[test]
fn script_read() {
    refuses_changed("dump -o app.db", "script - < .read app.db");
}

#[test]
fn sqlite3_read() {
    refuses_changed("dump -o app.db", "sqlite3 cluster.db < .read app.db");
}

#[test]
fn client_backup() {
    repairs_base("backup --delta app.db");
}

#[test]
fn client_mirror() {
    repairs_base("mirror --once app.db");
}
