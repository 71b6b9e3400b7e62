//! Tests that neither a start, nor a command on the data directory, nor a repair destroys the only
//! copy of a write.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::client::program::quorlite;
use crate::promises::crashed_node::{
    COUNT, ORDERS, crashed, crashed_after, erase_end_of_log, files_in, rescue, text,
};
use crate::support::server::{Options, Server, run};
use crate::support::{corrupt, database};

const PAGE_BYTES: usize = 4096;

/// Asserts that `act` leaves the files with data as they are.
fn assert_untouched(server: &mut Server, act: impl FnOnce(&mut Server)) {
    let mut before = files_in(server.directory());
    before.retain(|path, _| !path.ends_with("lock") && !text(path).ends_with("-shm"));
    act(server);
    let after = files_in(server.directory());
    before.retain(|path, sum| after.get(path) != Some(sum));
    assert!(before.is_empty(), "changed or removed: {:?}", before.keys());
}

/// Asserts that the node refuses to start after `damage`, and changes no file. The data directory
/// also gets the leftovers that a successful start would remove.
fn refused_start(damage: impl FnOnce(&mut Server)) {
    let mut server = crashed();
    let log = corrupt::last_segment_in(server.directory());
    corrupt::overwrite(&log, fs::read(&log).expect("it is there").len(), b"a torn write");
    damage(&mut server);
    put(&server, &format!("bodies/{}", "a".repeat(64)), "a body");
    put(&server, "db/database-7.sqlite", "another database");
    assert_untouched(&mut server, |server| assert!(!server.start_or_exit(), "it starts"));
}

fn put(server: &Server, name: &str, content: &str) {
    fs::write(server.directory().join(name), content).expect("it can be written");
}

fn erase_page(server: &Server, number: usize) {
    let path = corrupt::database_in(server.directory());
    corrupt::overwrite(&path, (number - 1) * PAGE_BYTES, &[0; PAGE_BYTES]);
}

fn erase_log_sector(server: &Server) {
    let log = corrupt::last_segment_in(server.directory());
    corrupt::overwrite(&log, corrupt::offsets_of(&log, "order-10-")[0] / 512 * 512, &[0; 512]);
}

fn start_keeps_the_orders(mut server: Server, damage: impl FnOnce(&Server)) {
    damage(&server);
    for added in 0..2 {
        assert!(server.start_or_stall(), "it does not start");
        assert_eq!(server.value(COUNT), ORDERS + added, "the orders");
        server.execute(&["INSERT INTO orders VALUES('later')"]);
        server.kill9();
    }
}

#[test]
fn server_start() {
    refused_start(|server| erase_end_of_log(server));
}

#[test]
fn server_start_with_another_id() {
    refused_start(|server| server.change_flags(&["-node-id", "other"]));
}

#[test]
fn server_start_with_another_cluster() {
    let other = Server::fresh();
    other.execute(&["CREATE TABLE other(a)"]);
    refused_start(|server| server.change_flags(&["-join", &other.raft().to_string()]));
}

#[test]
fn server_start_with_a_bad_peers_file() {
    refused_start(|server| put(server, "raft/peers.json", "nonsense"));
}

#[test]
fn server_start_with_a_bad_skip_file() {
    refused_start(|server| put(server, "raft/skip.json", "nonsense"));
}

#[test]
fn server_start_with_a_log_to_mend_and_a_bad_peers_file() {
    refused_start(|server| {
        erase_log_sector(server);
        put(server, "raft/peers.json", "nonsense");
    });
}

#[test]
fn server_start_with_lost_marks() {
    refused_start(|server| {
        ["db/mark", "db/mark.spare"].iter().for_each(|name| put(server, name, ""));
    });
}

#[test]
fn server_start_with_a_damaged_schema() {
    refused_start(|server| erase_page(server, 3));
}

#[test]
fn server_start_with_a_bad_log_sector() {
    start_keeps_the_orders(crashed(), erase_log_sector);
}

#[test]
fn server_start_with_a_lost_page_that_the_wal_has() {
    start_keeps_the_orders(crashed(), |server| erase_page(server, 2));
}

#[test]
fn server_start_with_a_lost_body() {
    let large = "CREATE TABLE large AS SELECT randomblob(3000000)";
    start_keeps_the_orders(crashed_after(Options::default(), &[large]), |server| {
        let body = files_in(&server.directory().join("bodies")).pop_first();
        fs::remove_file(body.expect("there is a body").0).unwrap();
    });
}

#[test]
fn server_start_with_a_log_that_looks_whole() {
    let mut server = crashed();
    erase_end_of_log(&server);
    fs::remove_file(server.directory().join("raft/watermark")).unwrap();
    assert_untouched(&mut server, |server| assert!(!server.start_or_exit()));
}

fn rescued_after(damage: impl FnOnce(&Server)) -> (Option<i32>, i64) {
    let server = crashed();
    damage(&server);
    rescue(&server, COUNT)
}

#[test]
fn server_rescue() {
    assert_eq!(rescued_after(erase_log_sector), (Some(0), ORDERS));
}

#[test]
fn server_rescue_with_a_wal_that_nothing_proves() {
    let (status, _) = rescued_after(|server| {
        erase_log_sector(server);
        put(server, "db/mark.spare", "");
    });
    assert_eq!(status, Some(3));
}

#[test]
fn server_rescue_with_garbled_checksums() {
    let mut server = Server::fresh();
    server.execute(&[
        "CREATE TABLE lost(a); INSERT INTO lost VALUES(1)",
        "CREATE TABLE orders AS SELECT hex(randomblob(100)) FROM generate_series(1, 500)",
    ]);
    // The second stop leaves no old frames in the WAL.
    server.restart();
    server.terminate(Signal::TERM);
    erase_page(&server, 2);
    corrupt::overwrite(&server.directory().join("db/sums"), 2 * PAGE_BYTES + 16, &[7; 40]);
    assert_eq!(rescue(&server, COUNT), (Some(3), 500));
}

fn orders_in(directory: &Path) -> i64 {
    let file = database::open(&corrupt::database_in(directory));
    file.query_row(COUNT, [], |row| row.get(0)).expect("the table is there")
}

#[test]
fn server_forget() {
    let server = crashed();
    erase_end_of_log(&server);
    assert_eq!(run(&["forget", text(server.directory())]).0, Some(0));
    assert_eq!(orders_in(&server.directory().join("forgotten-1")), ORDERS);
}

fn command_on_data(mut server: Server, words: &[&str], status: i32) {
    erase_end_of_log(&server);
    assert_untouched(&mut server, |server| {
        let output = run(&[words, &[text(server.directory())]].concat());
        assert_eq!(output.0, Some(status), "{output:?}");
    });
    assert_eq!(orders_in(server.directory()), ORDERS, "the orders");
}

#[test]
fn server_adopt() {
    let server = crashed();
    put(&server, "raft.db", "");
    database::create(&server.directory().join("db.sqlite"), "CREATE TABLE other(a)");
    command_on_data(server, &["adopt"], 1);
}

#[test]
fn server_init() {
    let server = crashed();
    let [http, raft] = [server.http(), server.raft()].map(|address| address.to_string());
    command_on_data(server, &["init", "-http-addr", &http, "-raft-addr", &raft], 0);
}

#[test]
fn server_join() {
    let founder = Options::default().build();
    let [http, raft] = [founder.http(), founder.raft()].map(|address| address.to_string());
    let (_, token, _) =
        run(&["init", "-http-addr", &http, "-raft-addr", &raft, text(founder.directory())]);
    assert!(!token.is_empty());
    command_on_data(crashed(), &["join", token.trim()], 1);
}

/// Runs `repair` on a single node that has a damaged page, a backup with that page, and a write
/// after the backup. That write must survive.
fn repair_keeps_the_later_write(repair: impl FnOnce(&Server)) {
    let mut server = Options::default().flags(&["-scrub-rate", "0"]).start();
    server.execute(&["CREATE TABLE old AS SELECT 1", "CREATE TABLE orders(v)"]);
    quorlite(&server, &["backup", "old.db"]).run().expect();
    server.execute(&["INSERT INTO orders VALUES('later')"]);
    server.restart();
    erase_page(&server, 2);
    server.post_bytes("/scrub", b"");
    repair(&server);
    server.kill9();
    assert_eq!(rescue(&server, COUNT).1, 1, "the later write");
}

#[test]
fn client_repair() {
    repair_keeps_the_later_write(|server| {
        quorlite(server, &["repair", "--from", "old.db"]).run().expect();
    });
}

#[test]
fn post_repair() {
    repair_keeps_the_later_write(|server| {
        assert_ne!(server.post_bytes("/repair", b"").status(), 200);
    });
}
