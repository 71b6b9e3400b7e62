//! Tests the entry points at which a node receives data without a sidecar (the file that describes
//! a backup), so that it can rely only on checksums within the data and on those that it keeps
//! itself.

use std::fs;
use std::io::{Cursor, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::GzEncoder;
use quorlite::engine::export::delta::{self, Checksums};
use serde_json::json;

use super::account::{
    self, CORRUPTED, READ, SAVED, SPENT, corrupt_value, files_with_value, run, spend,
};
use crate::server::moving;
use crate::support::server::{self, Server};
use crate::support::{corrupt, database};

const PAGE_BYTES: usize = 4096;

/// Overwrites the account's value, and returns an upload body that contains the old value as plain
/// text.
type Pack = fn(&Server) -> Vec<u8>;

fn gzip(server: &Server) -> Vec<u8> {
    let (backup, mut body) = (server.get("/db/backup").body, Vec::new());
    spend(server);
    GzEncoder::new(&backup[..], Compression::none()).read_to_end(&mut body).expect("it packs");
    body
}

fn patch(server: &Server) -> Vec<u8> {
    let (backup, mut body) = (server.get("/db/backup").body, Vec::new());
    spend(server);
    let live = Checksums::read(&mut &server.get("/db/checksums").body[..]).expect("a list");
    let length = backup.len() as u64;
    delta::difference(live, Cursor::new(backup), length).read_to_end(&mut body).expect("a delta");
    body
}

fn scheduled_zstd(server: &Server) -> Vec<u8> {
    // zstd stores incompressible bytes unchanged, so the noise keeps the value readable in the
    // backup.
    server.execute(&["CREATE TABLE noise AS SELECT randomblob(60000)"]);
    let dir = account::add_target(server, "zstd");
    let body = fs::read(&files_with_value(&dir)[0]).expect("it can be read");
    spend(server);
    body
}

fn upload(pack: Pack, route: &str) {
    let server = account::open();
    let (path, intact) = (server.temp_dir().join("body"), pack(&server));
    fs::write(&path, &intact).expect("it can be written");
    corrupt_value(&path);
    let reply = server.post_bytes(route, &fs::read(path).expect("it can be read"));
    assert!(reply.is_refusal(), "{}", reply.text());
    assert_eq!(server.value(READ), SPENT, "nothing was loaded");
    let reply = server.post_bytes(route, &intact);
    assert!(!reply.is_refusal(), "{}", reply.text());
}

fn undo(succeeds: fn(&Server) -> bool) {
    let server = account::open();
    let sql = format!("CREATE TABLE t AS SELECT '{SPENT}' v");
    database::create(&server.temp_dir().join("other.db"), &sql);
    run(&server, "restore other.db").expect();
    let previous = files_with_value(&server.directory().join("db"));
    for (flipped, value) in [(SAVED, SPENT), (CORRUPTED, SAVED)] {
        for path in &previous {
            corrupt::flip_text(path, flipped);
        }
        assert_eq!((succeeds(&server), server.value(READ)), (value == SAVED, json!(value)), "undo");
    }
}

/// `heals` must offer the node a page of `app.db`, and return whether the node accepted it. Only a
/// flipped bit in that very page may prevent the repair.
fn repair(heals: fn(&Server) -> bool) {
    let (mut server, other) = (account::open(), "another page");
    server.execute(&[&format!("CREATE TABLE u AS SELECT '{other}' v")]);
    run(&server, "backup app.db").expect();
    run(&server, "snapshot").expect();
    server.restart();
    server.kill9();
    corrupt::flip_text(&corrupt::database_in(server.directory()), "balance");
    server.start();
    run(&server, "scrub");
    let backup = server.temp_dir().join("app.db");
    corrupt_value(&backup);
    assert!(!heals(&server), "a changed page is refused");
    corrupt::flip_text(&backup, CORRUPTED);
    corrupt::flip_text(&backup, other);
    assert!(heals(&server), "an intact page is taken");
    assert_eq!(server.value(READ), SAVED, "the row is back");
}

fn offer_page(server: &Server) -> bool {
    let backup = fs::read(server.temp_dir().join("app.db")).expect("it can be read");
    let body = json!({"page": 2, "bytes": STANDARD.encode(&backup[PAGE_BYTES..2 * PAGE_BYTES])});
    server.post("/repair/page", &body).json()["healed"] == true
}

#[test]
fn post_db_load() {
    upload(gzip, "/db/load");
}

#[test]
fn post_db_load_with_zstd() {
    upload(scheduled_zstd, "/db/load");
}

#[test]
fn post_boot() {
    upload(gzip, "/boot");
}

#[test]
fn post_db_inspect() {
    upload(gzip, "/db/inspect");
}

#[test]
fn post_db_patch() {
    upload(patch, "/db/patch");
}

#[test]
fn post_db_undo() {
    undo(|server| server.post_bytes("/db/undo", b"").status() == 200);
}

#[test]
fn client_undo() {
    undo(|server| run(server, "undo --yes").status == Some(0));
}

#[test]
fn client_repair() {
    repair(|server| run(server, "repair --from app.db").status == Some(0));
}

#[test]
fn post_repair_page() {
    repair(offer_page);
}

#[test]
fn server_adopt() {
    let node = moving::rqlite(false);
    let adopt = || server::run(&["adopt", node.directory().to_str().unwrap()]).0;
    assert_eq!(adopt(), Some(0));
    assert_eq!(corrupt::flip_text(&node.directory().join("db.sqlite"), "TABLE t(v"), 1);
    assert_ne!(adopt(), Some(0));
}
