//! Tests the entry points that read a backup target or the node's undo log (its local record of
//! earlier states).

use std::path::PathBuf;

use serde_json::json;

use super::account::{
    self, CORRUPTED, READ, SAVED, SPENT, corrupt_value, files_with_value, run, spend,
};
use crate::support::server::{Options, Server};

/// Stores the account's value somewhere, and then overwrites it in the database. Returns the
/// directory with the stored value, and the entry of the overwrite.
type Store = fn(&mut Server) -> (PathBuf, u64);

fn archive(server: &mut Server) -> (PathBuf, u64) {
    run(server, "settings set past-keep off").expect();
    let stored = (account::add_target(server, "none"), spend(server));
    run(server, "backups sync").expect();
    stored
}

/// Like `archive`, but then removes the target from the cluster, so that no leader can replace a
/// corrupted backup.
fn abandoned_archive(server: &mut Server) -> (PathBuf, u64) {
    let stored = archive(server);
    run(server, "backups remove 1").expect();
    server.restart();
    stored
}

/// Stores a backup made by the client, which has a sidecar (`app.db.json`) but no catalogue.
fn client_backup_dir(server: &mut Server) -> (PathBuf, u64) {
    run(server, "backup app.db").expect();
    account::write_target(server, server.temp_dir(), json!({}));
    (server.temp_dir().to_owned(), spend(server))
}

fn undo_log(server: &mut Server) -> (PathBuf, u64) {
    let entry = spend(server);
    run(server, "snapshot").expect();
    server.restart();
    (server.directory().join("past"), entry)
}

/// Asserts that `succeeds` returns `true` for intact data, and `false` after a bit has been
/// flipped. Each case gets a new node, because a node remembers damage.
fn check_intact_and_corrupt(store: Store, succeeds: impl Fn(&Server, &str) -> bool) {
    let mut server = account::open();
    let (_, entry) = store(&mut server);
    assert!(succeeds(&server, &entry.to_string()), "it takes what is intact");

    let mut server = account::open();
    let (dir, entry) = store(&mut server);
    files_with_value(&dir).iter().for_each(|path| corrupt_value(path));
    assert!(!succeeds(&server, &entry.to_string()), "it refuses what has changed");
    assert_eq!(server.value(READ), SPENT, "nothing was loaded");
    assert!(!server.temp_dir().join("out.db").exists(), "nothing was written");
}

fn command(store: Store, line: &str) {
    check_intact_and_corrupt(store, |server, entry| {
        let output = run(server, &line.replace("ENTRY", entry));
        assert!(!output.stdout.contains(CORRUPTED), "{output:?}");
        output.status == Some(0)
    });
}

fn route(store: Store, target: &str, body: &str) {
    check_intact_and_corrupt(store, |server, entry| {
        let [target, body] = [target, body].map(|text| text.replace("ENTRY", entry));
        let reply = match target.strip_prefix("GET ") {
            Some(target) => server.get(target),
            None => server.post_bytes(&target, body.as_bytes()),
        };
        assert!(!reply.text().contains(CORRUPTED), "{}", reply.text());
        reply.status() == 200 && !reply.text().contains("\"error\"")
    });
}

fn auto_restore(store: Store, value: &str) {
    check_intact_and_corrupt(store, |old, _| {
        let file = old.temp_dir().join("target.json").display().to_string();
        let mut new = Options::default().flags(&["-auto-restore", &file]).build();
        let has_started = new.start_or_exit();
        assert!(!has_started || new.value(READ) == value, "{}", new.log());
        has_started
    });
}

#[test]
fn client_restore_with_archive() {
    command(archive, "restore --from target.json --before ENTRY");
}

#[test]
fn client_restore_with_output() {
    command(archive, "restore --from target.json --before ENTRY -o out.db");
}

#[test]
fn client_restore_with_newest_copy() {
    command(abandoned_archive, "restore --from target.json --newest-copy");
}

#[test]
fn client_restore_with_sidecar_at_target() {
    command(client_backup_dir, "restore --from target.json --newest-copy");
}

#[test]
fn client_restore_with_local_past() {
    command(undo_log, "restore --before ENTRY");
}

#[test]
fn client_query_with_archive() {
    command(archive, "query --from target.json --before ENTRY < SELECT v FROM t");
}

#[test]
fn client_diff_with_archive() {
    command(archive, "diff --from target.json live before:ENTRY --sql");
}

#[test]
fn client_revert() {
    command(archive, "revert --from target.json ENTRY");
}

#[test]
fn client_revert_with_local_past() {
    command(undo_log, "revert ENTRY");
}

#[test]
fn client_verify() {
    command(abandoned_archive, "verify --from target.json");
}

#[test]
fn client_verify_with_sidecar() {
    command(client_backup_dir, "verify --from target.json");
}

#[test]
fn server_start() {
    auto_restore(abandoned_archive, SPENT);
}

#[test]
fn server_start_with_sidecar() {
    auto_restore(client_backup_dir, SAVED);
}

#[test]
fn get_db_query() {
    route(undo_log, "GET /db/query?before=ENTRY&q=SELECT+v+FROM+t", "");
}

#[test]
fn post_db_query() {
    route(archive, "/db/query?before=ENTRY", r#"["SELECT v FROM t"]"#);
}

#[test]
fn get_db_backup() {
    route(undo_log, "GET /db/backup?before=ENTRY", "");
}

#[test]
fn post_db_archive_state() {
    route(archive, "/db/archive/state?before=ENTRY", "");
}

#[test]
fn post_db_archive_query() {
    route(archive, "/db/archive/query?before=ENTRY", r#"["SELECT v FROM t"]"#);
}

#[test]
fn post_db_archive_restore() {
    route(archive, "/db/archive/restore?before=ENTRY", "");
}

#[test]
fn post_backups_fetch() {
    check_intact_and_corrupt(archive, |server, _| {
        let list = server.get("/backups").json();
        let name = &list["targets"][0]["histories"][0]["copies"][0]["name"];
        server.post("/backups/fetch", &json!({"label": "1", "copy": name})).status() == 200
    });
}

#[test]
fn post_db_archive_preview() {
    route(archive, "/db/archive/preview?index=ENTRY", "");
}

#[test]
fn post_db_archive_revert() {
    route(archive, "/db/archive/revert?index=ENTRY", "");
}

#[test]
fn post_db_archive_diff() {
    route(undo_log, "/db/archive/diff", r#"{"old": "live", "new": "before:ENTRY"}"#);
}
