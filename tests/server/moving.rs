//! Tests migration from rqlite, mainly `quorlited adopt`, which converts rqlite's data directory.
//! The tests do not run rqlite: they imitate its files with plain SQLite and a hand-built Raft log.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use serde_json::json;

use crate::client::guides::{blocks, link_data_dir, start_as, succeed};
use crate::support::database;
use crate::support::server::{Options, Server, run};
use crate::support::skipping::skip_if_missing;

const FILES: [&str; 3] = ["raft.db", "db.sqlite", "db.sqlite-wal"];

/// An entry of rqlite's log: the Raft entry type and the encoded command.
type Entry = (u8, &'static [u8]);

const WRITE: Entry = (0, b"\x08\x02");
const QUERY: Entry = (0, b"\x08\x01");
const NOOP: Entry = (1, b"");
const PAGE: usize = 128;

/// Creates rqlite's files with two rows. If rqlite `was_killed`, the second row is only in the WAL.
fn write_rqlite_files(server: &Server, was_killed: bool) {
    let (directory, made) = (server.directory(), tempfile::tempdir().expect("a folder"));
    let connection = Connection::open(made.path().join("db.sqlite")).expect("it opens");
    let checkpoint = "PRAGMA wal_checkpoint(TRUNCATE);";
    let sql = format!(
        "PRAGMA journal_mode=WAL; CREATE TABLE t(v); INSERT INTO t VALUES (1); {checkpoint} \
         INSERT INTO t VALUES (2); {}",
        if was_killed { "" } else { checkpoint }
    );
    connection.execute_batch(&sql).expect("the SQL runs");
    fs::create_dir_all(directory.join("raft")).expect("a folder can be made");
    fs::write(made.path().join("raft.db"), log(9, &[WRITE])).expect("a file can be written");
    write_snapshot(server, 9, &["1"]);
    for name in FILES {
        fs::copy(made.path().join(name), directory.join(name)).expect("a file can be copied");
    }
    write_checksum(server, crc32c::crc32c);
}

fn write_checksum(server: &Server, sum: fn(&[u8]) -> u32) {
    let database = fs::read(server.directory().join("db.sqlite")).expect("the file is there");
    let record = json!({"crc32": sum(&database)}).to_string();
    fs::write(server.directory().join("clean_snapshot"), record).expect("a file can be written");
}

/// Builds rqlite's log as a bbolt file: two meta pages, the list of buckets, a branch page, and a
/// leaf page for each entry.
fn log(first: u64, entries: &[Entry]) -> Vec<u8> {
    let words =
        |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>();
    let head = |transaction: u64, root: u64| {
        let fields = words(&[0x2_ed0c_daed, PAGE as u64, root, 0, 0, 0, transaction]);
        let fnv = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let sum = fields.iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        [words(&[0, 4]), fields, words(&[sum])].concat()
    };
    let leaf = |key: &[u8], value: &[u8]| {
        let sizes = (value.len() as u64) << 32 | key.len() as u64;
        [&words(&[0, 1 << 16 | 2, 16 << 32, sizes]), key, value].concat()
    };
    let mut branch = words(&[0, (entries.len() as u64) << 16 | 1]);
    branch.extend((4..).take(entries.len()).flat_map(|page| words(&[0, page])));
    let mut pages = vec![head(6, 0), head(7, 2), leaf(b"logs", &words(&[3, 0])), branch];
    for (index, (kind, command)) in (first..).zip(entries) {
        let length = [u8::try_from(command.len()).expect("it is short")];
        let entry = [b"\x82\xa4Data\xc4", &length[..], command, b"\xa4Type", &[*kind]].concat();
        pages.push(leaf(&index.to_be_bytes(), &entry));
    }
    pages.iter_mut().for_each(|page| page.resize(PAGE, 0));
    pages.concat()
}

fn write_snapshot(server: &Server, entry: u64, ids: &[&str]) {
    let dir = server.directory().join(format!("wsnapshots/2-{entry}-1"));
    let members: Vec<_> = ids.iter().map(|id| json!({"ID": id})).collect();
    let about = json!({"Index": entry, "Configuration": {"Servers": members}});
    fs::create_dir_all(&dir).expect("a folder can be made");
    fs::write(dir.join("meta.json"), about.to_string()).expect("a file can be written");
}

pub(crate) fn rqlite(was_killed: bool) -> Server {
    let server = Options::default().build();
    write_rqlite_files(&server, was_killed);
    server
}

fn contents(directory: &Path) -> [Vec<u8>; 3] {
    FILES.map(|name| fs::read(directory.join(name)).expect("the file is there"))
}

/// Runs the subcommand `word` on the data directory. Asserts its exit code, and that stderr
/// contains `words`.
fn assert_command(word: &str, server: &Server, code: i32, words: &str) {
    let (ended, out, err) = run(&[word, server.directory().to_str().expect("a path is text")]);
    assert!(ended == Some(code) && err.contains(words), "{ended:?}: {out}{err}");
}

fn assert_start_fails(server: &mut Server, words: &str) {
    server.spawn();
    assert_eq!(server.wait(Duration::from_secs(60)).code(), Some(1), "{}", server.log());
    server.kill9();
    server.await_line(words);
    assert!(!server.directory().join("identity").exists(), "no cluster was founded");
}

#[test]
fn a_node_starts_on_rqlites_data_only_after_adopt() {
    for (was_killed, code, words) in [(false, 0, "is ready"), (true, 3, "WAL was not empty")] {
        let mut server = rqlite(was_killed);
        let before = contents(server.directory());
        assert_start_fails(&mut server, "quorlited adopt");
        assert_command("adopt", &server, code, words);
        server.start();
        assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
        server.execute(&["INSERT INTO t VALUES (4)"]);
        server.kill9();
        assert_command("adopt", &server, 1, "quorlited forget");
        server.start();
        assert_eq!(server.value("SELECT sum(v) FROM t"), 7);
        assert_eq!(contents(server.directory()), before);
    }
}

#[test]
fn an_adopted_copy_is_loaded_only_if_it_is_current_and_the_node_is_alone() {
    let mut server = rqlite(false);
    assert_command("adopt", &server, 0, "is ready");
    fs::write(server.directory().join("raft.db"), "a longer log").unwrap();
    assert_start_fails(&mut server, "has changed since it was adopted");
    fs::write(server.directory().join("raft.db"), log(9, &[WRITE, NOOP])).unwrap();
    assert_command("adopt", &server, 0, "is ready");
    let own_address = server.raft().to_string();
    server.change_flags(&["-bootstrap-expect", "3", "-join", &own_address]);
    assert_start_fails(&mut server, "must begin a cluster alone");
    server.change_flags(&[]);
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn an_outdated_copy_is_not_loaded_after_a_start_that_ended_early() {
    let (adopted, mut server) = (rqlite(false), Server::fresh());
    assert_command("adopt", &adopted, 0, "is ready");
    server.kill9();
    write_rqlite_files(&server, false);
    fs::rename(adopted.directory().join("restore"), server.directory().join("restore")).unwrap();
    fs::write(server.directory().join("raft.db"), "a longer log").unwrap();
    server.spawn();
    assert_eq!(server.wait(Duration::from_mins(1)).code(), Some(1));
    server.await_line("has changed since it was adopted");
}

#[test]
fn a_possible_follower_is_adopted_with_a_warning() {
    let server = rqlite(false);
    write_snapshot(&server, 11, &["1", "2", "3"]);
    assert_command("adopt", &server, 3, "one of 3 nodes");
    assert_command("adopt", &server, 3, "entry 11");
    fs::remove_dir_all(server.directory().join("wsnapshots")).unwrap();
    fs::remove_file(server.directory().join("clean_snapshot")).unwrap();
    assert_command("adopt", &server, 3, "There is no snapshot");
}

#[test]
fn only_a_log_without_later_writes_gives_status_0() {
    const SELECT: Entry = (0, b"\x08\x06\x12\x0e\x0a\x0c\x12\x0a\x0a\x08select 1");
    const MIXED: Entry = (0, b"\x08\x06\x12\x14\x0a\x12\x12\x10\x0a\x0eselect 1;DROP ");
    let mut server = rqlite(false);
    let path = server.directory().join("raft.db");
    fs::write(&path, log(9, &[WRITE, WRITE, NOOP])).unwrap();
    assert_command("adopt", &server, 1, "start rqlited");
    assert_start_fails(&mut server, "holds rqlite's data");
    for (log, code, words) in [
        (log(8, &[WRITE, WRITE, NOOP, QUERY, SELECT]), 0, "is ready"),
        (log(10, &[NOOP]), 0, "is ready"),
        (log(10, &[MIXED]), 1, "no trace of writes"),
        (log(10, &[(5, b""), NOOP]), 3, "members have changed"),
        (log(11, &[NOOP]), 3, "incomplete"),
    ] {
        fs::write(&path, log).unwrap();
        assert_command("adopt", &server, code, words);
    }
    write_snapshot(&server, 12, &["1"]);
    let snapshots = server.directory().join("wsnapshots");
    fs::rename(snapshots.join("2-12-1"), snapshots.join("2-12-1.tmp")).unwrap();
    fs::write(&path, log(10, &[WRITE])).unwrap();
    assert_command("adopt", &server, 1, "no trace of writes");
}

#[test]
fn a_damaged_log_is_adopted_with_a_warning() {
    let server = rqlite(false);
    let intact = log(9, &[WRITE, WRITE, NOOP]);
    let with =
        |at: usize, bytes: &[u8]| [&intact[..at], bytes, &intact[at + bytes.len()..]].concat();
    let (child, leaf) = (3 * PAGE + 56, 6 * PAGE);
    for log in [
        Vec::new(),
        intact[..leaf].to_vec(),
        with(24, &[0]),
        with(PAGE + 64, &[5]),
        with(child, &[3]),
        with(child, &[255; 8]),
        with(leaf + 10, &[0]),
        with(leaf + 24, &[255; 4]),
        with(leaf + 39, &[12]),
        with(leaf + 47, &[255]),
    ] {
        fs::write(server.directory().join("raft.db"), log).unwrap();
        assert_command("adopt", &server, 3, "log is damaged");
    }
}

#[test]
fn only_the_database_of_the_snapshot_gives_status_0() {
    let server = rqlite(false);
    write_checksum(&server, |bytes| {
        let mut sum = flate2::Crc::new();
        sum.update(bytes);
        sum.sum()
    });
    assert_command("adopt", &server, 0, "is ready");
    let path = server.directory().join("db.sqlite");
    Connection::open(&path).unwrap().execute_batch("DELETE FROM t").unwrap();
    assert_command("adopt", &server, 3, "No checksum");
    fs::remove_file(&path).unwrap();
    Connection::open(&path).unwrap().execute_batch("PRAGMA journal_mode=WAL").unwrap();
    assert_command("adopt", &server, 1, "no trace of writes");
}

#[test]
fn an_interrupted_adopt_has_no_effect() {
    let mut server = rqlite(false);
    for (dir, file) in [("adopting", "db.sqlite-wal"), ("restore", "copy")] {
        fs::create_dir(server.directory().join(dir)).unwrap();
        fs::write(server.directory().join(dir).join(file), "half").unwrap();
    }
    assert_start_fails(&mut server, "holds rqlite's data");
    assert_command("adopt", &server, 0, "is ready");
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn adopt_refuses_what_it_cannot_trust() {
    let mut server = rqlite(false);
    let directory = server.directory().to_owned();
    let log = File::open(directory.join("raft.db")).unwrap();
    flock(&log, FlockOperation::LockExclusive).unwrap();
    assert_command("adopt", &server, 1, "rqlited is running");
    flock(&log, FlockOperation::Unlock).unwrap();
    fs::write(directory.join("raft/peers.json"), "[]").unwrap();
    assert_command("adopt", &server, 1, "move that file away");
    fs::remove_file(directory.join("raft/peers.json")).unwrap();
    let whole = fs::read(directory.join("db.sqlite")).unwrap();
    for length in [whole.len() / 2, 0] {
        fs::write(directory.join("db.sqlite"), &whole[..length]).unwrap();
        assert_command("adopt", &server, 1, "is not adopted");
    }
    fs::remove_file(directory.join("db.sqlite")).unwrap();
    assert_command("adopt", &server, 1, "has no db.sqlite");
    assert_start_fails(&mut server, "holds rqlite's data");
    fs::remove_file(directory.join("raft.db")).unwrap();
    assert_command("adopt", &server, 1, "not a data directory of rqlite");
    assert_eq!(run(&["adopt", "one", "two"]).0, Some(2));
}

#[test]
fn an_existing_node_still_starts_next_to_rqlites_files() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES (10)"]);
    server.terminate(Signal::TERM);
    write_rqlite_files(&server, false);
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 10);
    server.await_line("also holds rqlite's files");
    server.terminate(Signal::TERM);
    assert_command("forget", &server, 0, "nothing was deleted");
    assert_command("adopt", &server, 0, "is ready");
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn auto_restore_finds_the_newest_timestamped_backup() {
    let dir = tempfile::tempdir().unwrap();
    let store = |name: &str, value: u8| {
        let sql = format!("CREATE TABLE t(v); INSERT INTO t VALUES ({value})");
        database::create(&dir.path().join(name), &sql);
    };
    let restored = || {
        let path = dir.path().join("restore.json");
        let sub = json!({"dir": dir.path(), "name": "app.db"});
        fs::write(&path, json!({"version": 1, "type": "file", "sub": sub}).to_string()).unwrap();
        let server = Options::default().flags(&["-auto-restore", path.to_str().unwrap()]).start();
        server.value("SELECT v FROM t")
    };
    store("20250101000000_app.db", 1);
    store("20250301000000_app.db", 2);
    store("20250201000000_app.db", 3);
    store("20260101000000_other_app.db", 4);
    store("2027_app.db", 5);
    assert_eq!(restored(), 2);
    store("app.db", 6);
    assert_eq!(restored(), 6, "a file of the configured name comes first");
}

#[test]
fn an_empty_extensions_directory_and_a_queued_null_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(".keep"), "").unwrap();
    let flags = ["-extensions-path", dir.path().to_str().unwrap()];
    let server = Options::default().flags(&flags).start();
    server.await_line("has no extensions");
    let reply = server.post("/db/execute?queue&wait", &json!(null));
    assert_eq!(reply.status(), 200);
    assert!(reply.json()["sequence_number"].is_u64());
    assert_eq!(server.post("/db/execute", &json!(null)).status(), 400);
}

/// A Quorlite node stands in for rqlite and libSQL, and `cp` for Litestream.
#[test]
fn the_commands_of_the_guide_migrate_the_data() {
    if skip_if_missing("curl") || skip_if_missing("sqlite3") {
        return;
    }
    let (old, new) = (Server::fresh(), Server::fresh());
    let follow = |block: &str| {
        let (from, to) = (old.http().to_string(), new.http().to_string());
        let typed = block.replace("old-host:4001", &from).replace("old-host:8080", &from);
        let litestream = r#"litestream() { [ "$1 $2" = "restore -o" ] && cp app.db "$3"; }"#;
        succeed(&new, &format!("{litestream}\n{}", typed.replace("new-host", &to)));
    };
    let [backup, adopt, settle, back, file, replica, dump] = blocks("compatibility", "sh")[..]
    else {
        panic!("a block is not tested");
    };
    old.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES (1), (2)"]);
    follow(settle);
    assert_eq!(old.value("PRAGMA schema_version"), 3, "a table came and went");
    for block in [backup, file, replica, dump] {
        new.execute(&["DROP TABLE IF EXISTS t"]);
        follow(block);
        assert_eq!(new.value("SELECT sum(v) FROM t"), 3, "{block}");
    }
    new.execute(&["INSERT INTO t VALUES (4)"]);
    follow(back);
    assert_eq!(old.value("SELECT sum(v) FROM t"), 7);

    let (mut server, (adopt, start)) = (rqlite(false), adopt.split_once('\n').unwrap());
    link_data_dir(&server);
    succeed(&server, adopt);
    start_as(&mut server, start);
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}
