//! Tests that when a load, a restore or a revert replaces rows that no backup has, those rows can
//! still be recovered afterwards.

use std::fs;

use crate::promises::terminal::enter;
use crate::support::database;
use crate::support::server::Server;

/// Returns a node with the rows 1 and 2. Its backup `old.db` has only row 1.
fn node_ahead_of_its_backup() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(1)"]);
    enter(&server, "quorlite backup old.db").expect();
    server.execute(&["INSERT INTO t VALUES(2)"]);
    server
}

fn assert_rows(server: &Server, rows: &str) {
    assert_eq!(server.value("SELECT group_concat(v) FROM t"), rows);
}

fn undo_brings_the_row_back(server: &Server) {
    assert_rows(server, "1");
    enter(server, "quorlite undo --yes").expect();
    assert_rows(server, "1,2");
}

fn load_by_command(line: &str) {
    let server = node_ahead_of_its_backup();
    enter(&server, line).expect();
    undo_brings_the_row_back(&server);
}

fn load_by_route(path: &str) {
    let server = node_ahead_of_its_backup();
    server.post_bytes(path, &fs::read(server.temp_dir().join("old.db")).unwrap());
    undo_brings_the_row_back(&server);
}

fn last_entry(server: &Server) -> String {
    server.get("/db/history").json()["changes"][0]["entry"].to_string()
}

fn revert_twice(revert: impl Fn(&Server, String)) {
    let server = node_ahead_of_its_backup();
    for rows in ["1", "1,2"] {
        revert(&server, last_entry(&server));
        assert_rows(&server, rows);
    }
}

#[test]
fn client_restore() {
    load_by_command("quorlite restore old.db");
}

#[test]
fn client_boot() {
    load_by_command("quorlite boot old.db");
}

#[test]
fn shell_restore() {
    load_by_command("echo .restore old.db | quorlite --batch");
}

#[test]
fn shell_boot() {
    load_by_command("echo .boot old.db | quorlite --batch");
}

#[test]
fn script_restore() {
    load_by_command("echo .restore old.db | quorlite script -");
}

#[test]
fn sqlite3_restore() {
    load_by_command("quorlite sqlite3 app.db '.restore old.db'");
}

#[test]
fn post_db_patch() {
    load_by_command("quorlite restore --delta old.db");
}

#[test]
fn post_db_load() {
    load_by_route("/db/load");
}

#[test]
fn post_boot() {
    load_by_route("/boot");
}

#[test]
fn post_db_archive_restore() {
    let server = node_ahead_of_its_backup();
    server.post_bytes(&format!("/db/archive/restore?before={}", last_entry(&server)), b"");
    undo_brings_the_row_back(&server);
}

#[test]
fn client_restore_with_a_second_try() {
    let server = node_ahead_of_its_backup();
    let after = last_entry(&server).parse::<u64>().unwrap() + 1;
    enter(&server, "quorlite restore old.db && quorlite restore old.db").expect();
    enter(&server, &format!("quorlite restore --before {after}")).expect();
    assert_rows(&server, "1,2");
}

#[test]
fn client_revert() {
    revert_twice(|server, entry| drop(enter(server, &format!("quorlite revert {entry}"))));
}

#[test]
fn post_db_archive_revert() {
    revert_twice(|server, entry| {
        server.post_bytes(&format!("/db/archive/revert?index={entry}"), b"");
    });
}

#[test]
fn client_keygen() {
    let server = node_ahead_of_its_backup();
    let back_up = "quorlite backup --recipient $(quorlite keygen -o key) new.age";
    enter(&server, &format!("{back_up} && quorlite restore old.db")).expect();
    enter(&server, "quorlite keygen -o key");
    enter(&server, "quorlite restore --identity key new.age").expect();
    assert_rows(&server, "1,2");
}

#[test]
fn client_restore_with_an_output_that_exists() {
    let server = node_ahead_of_its_backup();
    let file = server.temp_dir().join("only.db");
    database::create(&file, "CREATE TABLE only(v); INSERT INTO only VALUES(1)");
    let before = database::contents(&file);
    enter(&server, &format!("quorlite restore --before {} -o only.db", last_entry(&server)));
    assert_eq!(database::contents(&file), before);
}

fn undo_twice(undo: impl Fn(&Server, String)) {
    let server = node_ahead_of_its_backup();
    enter(&server, "quorlite restore old.db").expect();
    server.execute(&["INSERT INTO t VALUES(3)"]);
    for rows in ["1,2", "1,3"] {
        undo(&server, server.get("/db/undo").json()["entry"].to_string());
        assert_rows(&server, rows);
    }
}

#[test]
fn client_undo() {
    undo_twice(|server, entry| drop(enter(server, &format!("quorlite undo --entry {entry}"))));
}

#[test]
fn post_db_undo() {
    undo_twice(|server, entry| drop(server.post_bytes(&format!("/db/undo?index={entry}"), b"")));
}
