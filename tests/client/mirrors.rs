//! Tests of `quorlite mirror`, which keeps a local SQLite file up to date. The file is checked
//! through plain SQLite connections.
//!
//! These are quick tests.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags};

use crate::client::program::{RunOutput, Running, quorlite};
use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::server::{START_MAX, Server};

const FILL: &str = "INSERT INTO t SELECT randomblob(3000) FROM generate_series(1, 1000)";

fn start(server: &Server, dir: &Path) -> (Running, PathBuf) {
    let path = dir.join("mirror.db");
    let mirror = quorlite(server, &["mirror", path.to_str().unwrap()]).start();
    eventually("it is there", START_MAX, || path.exists().then_some(()));
    (mirror, path)
}

fn value(reader: &Connection, sql: &str) -> Option<Value> {
    reader.query_row(sql, [], |row| row.get(0)).ok()
}

fn await_value(reader: &Connection, sql: &str, wanted: i64) {
    eventually(sql, START_MAX, || (value(reader, sql) == Some(wanted.into())).then_some(()));
    assert_eq!(value(reader, "PRAGMA integrity_check"), Some("ok".to_owned().into()));
}

fn errors(server: &Server) -> String {
    fs::read_to_string(server.temp_dir().join("errors")).unwrap()
}

fn restore(server: &Server, sql: &str) {
    let path = server.temp_dir().join("other.db");
    fs::remove_file(&path).ok();
    Connection::open(&path).unwrap().execute_batch(sql).unwrap();
    assert!(server.post_bytes("/db/load", &fs::read(path).unwrap()).is_success());
}

#[test]
fn an_open_reader_follows_every_kind_of_change_without_a_comparison() {
    let server = Server::fresh();
    server.execute(&["PRAGMA auto_vacuum=FULL", "VACUUM", "CREATE TABLE t(a)"]);
    let (_mirror, path) = start(&server, server.temp_dir());
    let reader = Connection::open(path).unwrap();
    for (sql, query, wanted) in [
        (FILL, "SELECT count(*) FROM t", 1000),
        ("ALTER TABLE t ADD b DEFAULT 7", "SELECT max(b) FROM t", 7),
        ("DELETE FROM t WHERE rowid > 10", "SELECT count(*) FROM t", 10),
        ("CREATE VIRTUAL TABLE f USING fts5(x)", "SELECT count(*) FROM f", 0),
        ("INSERT INTO f VALUES('a b')", "SELECT count(*) FROM f('b')", 1),
        ("DROP TABLE t; VACUUM", "SELECT count(*) FROM sqlite_schema WHERE name = 't'", 0),
    ] {
        server.execute(&[sql]);
        await_value(&reader, query, wanted);
    }
    assert_eq!(errors(&server), "");
}

#[test]
fn a_restore_with_the_same_schema_version_reaches_open_readers() {
    let server = Server::fresh();
    restore(&server, "CREATE TABLE t(a, b); INSERT INTO t VALUES(1, zeroblob(99999))");
    let (_mirror, path) = start(&server, server.temp_dir());
    let reader = Connection::open(&path).unwrap();
    await_value(&reader, "SELECT a FROM t", 1);
    restore(&server, "CREATE TABLE t(b, a); INSERT INTO t VALUES(2, 3)");
    await_value(&reader, "SELECT a FROM t", 3);
    server.execute(&["UPDATE t SET a = 4", "CREATE TABLE u(c)"]);
    await_value(&reader, "SELECT a + (SELECT count(*) FROM u) FROM t", 4);
    assert_eq!(errors(&server), "");
    restore(&server, "PRAGMA page_size=1024; CREATE TABLE t(a); INSERT INTO t VALUES(5)");
    let read_afresh = || value(&Connection::open(&path).ok()?, "SELECT a FROM t");
    eventually("it is made anew", START_MAX, || {
        (path.exists() && read_afresh() == Some(5.into())).then_some(())
    });
    assert_eq!(value(&reader, "SELECT a FROM t"), None, "an old reader must not read old data");
}

#[test]
fn outside_writes_and_damage_are_repaired_even_after_a_kill() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", FILL, "CREATE TABLE n AS SELECT 0 AS n"]);
    let (mut mirror, path) = start(&server, server.temp_dir());
    let open = || {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        File::options().write(true).open(&path).unwrap()
    };
    let harms: [&dyn Fn(); 6] = [
        &|| {
            drop(open());
            Connection::open(&path).unwrap().execute_batch("DROP TABLE t").unwrap();
        },
        &|| open().write_all_at(&[7; 9000], 400_000).unwrap(),
        &|| open().write_all_at(&[0; 50], 0).unwrap(),
        &|| open().write_all_at(&[9; 3000], 100).unwrap(),
        &|| open().set_len(20_000).unwrap(),
        &|| fs::remove_file(&path).unwrap(),
    ];
    let both = [false, true].into_iter().flat_map(|is_killed| harms.map(|harm| (is_killed, harm)));
    for (round, (is_killed, harm)) in (1..).zip(both) {
        if is_killed {
            drop(mirror);
            harm();
            mirror = start(&server, server.temp_dir()).0;
        } else {
            harm();
        }
        server.execute(&["UPDATE n SET n = n + 1"]);
        await_intact(&path, 2 * round - 1);
        // A second write ensures that the next damage comes after the checkpoint that ends the
        // mirror's comparison with the server.
        server.execute(&["UPDATE n SET n = n + 1"]);
        await_intact(&path, 2 * round);
    }
}

fn await_intact(path: &Path, count: i64) {
    let sql = "SELECT n FROM n, pragma_integrity_check WHERE integrity_check = 'ok' \
                   AND (SELECT count(*) FROM t) = 1000";
    eventually(&format!("write {count}"), START_MAX, || {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
        let actual = value(&Connection::open_with_flags(path, flags).ok()?, sql);
        (actual == Some(count.into())).then_some(())
    });
}

#[test]
fn a_mirror_overwrites_nothing_is_exclusive_and_reports_its_age() {
    let mut server = Server::fresh();
    fs::write(server.temp_dir().join("own.db"), "precious").unwrap();
    quorlite(&server, &["mirror", "own.db"]).run().fails(1, "is not a mirror");
    let (mirror, _) = start(&server, server.temp_dir());
    quorlite(&server, &["mirror", "--once", "mirror.db"]).run().fails(1, "another process");
    server.kill9();
    let age =
        || quorlite(&server, &["mirror", "--age", "mirror.db"]).run().stdout.trim().parse::<u64>();
    eventually("it grows older", START_MAX, || age().ok().filter(|age| (2..600).contains(age)));
    drop(mirror);
    assert!(age().is_ok_and(|age| (1..600).contains(&age)));
    quorlite(&server, &["mirror", "--once", "mirror.db"]).run().fails(3, "cannot reach");
}

#[test]
fn a_run_that_has_made_no_mirror_claims_no_later_file() {
    let mut server = Server::fresh();
    let path = server.temp_dir().join("own.db");
    let once = ["mirror", "--once", path.to_str().unwrap()];
    server.kill9();
    assert_eq!(quorlite(&server, &once).run().status, Some(3));
    server.start();
    let user_db = Connection::open(&path).unwrap();
    user_db.execute_batch("CREATE TABLE mine AS SELECT 1").unwrap();
    quorlite(&server, &once).run().fails(1, "is not a mirror");
    await_value(&user_db, "SELECT * FROM mine", 1);
}

#[test]
fn new_readers_follow_after_deleted_files_or_a_new_encoding() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT 0 a"]);
    let (mirror, path) = start(&server, server.temp_dir());
    let change = |to: i64| {
        server.execute(&[&format!("UPDATE t SET a = {to}")]);
        eventually("a new reader sees it", START_MAX, || {
            let reader =
                Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY).ok()?;
            (value(&reader, "SELECT a FROM t")? == to.into()).then_some(reader)
        })
    };
    change(1);
    fs::remove_file(path.with_extension("db-shm")).unwrap();
    let _open = [2, 3].map(change);
    for ending in ["db-mirror", "db", "db-wal", "db-shm"] {
        fs::remove_file(path.with_extension(ending)).unwrap();
    }
    change(4);
    restore(&server, "PRAGMA encoding='UTF-16le'; CREATE TABLE t AS SELECT 0 a");
    drop([5, 6].map(change));
    drop(mirror);
    quorlite(&server, &["mirror", "--once", path.to_str().unwrap()]).run().expect();
}

#[test]
fn on_a_full_disk_a_mirror_stays_intact_and_catches_up_later() {
    let Some(disk) = Disk::mount(32) else { return };
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", FILL]);
    let (_mirror, path) = start(&server, disk.path());
    let reader = Connection::open(path).unwrap();
    await_value(&reader, "SELECT count(*) FROM t", 1000);
    disk.fill(500_000);
    server.execute(&[FILL]);
    eventually("it says so", START_MAX, || errors(&server).contains("full").then_some(()));
    await_value(&reader, "SELECT count(*) FROM t", 1000);
    disk.release();
    await_value(&reader, "SELECT count(*) FROM t", 2000);
}

const COUNT: &str = "SELECT count(*) FROM t";

/// Lists the saved copies of the mirror whose name suffix starts with `word`.
fn copies(path: &Path, word: &str) -> Vec<PathBuf> {
    let start = format!("{}.{word}", path.display());
    let is_copy = |name: &str| name.starts_with(&start) && name.ends_with(char::is_numeric);
    let all = fs::read_dir(path.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|file| is_copy(file.to_str().unwrap())).collect()
}

fn only_copy(path: &Path, word: &str) -> PathBuf {
    assert_eq!(copies(path, "").len(), 1);
    copies(path, word).pop().expect(word)
}

fn once(server: &Server, path: &Path) -> RunOutput {
    quorlite(server, &["mirror", "--once", path.to_str().unwrap()]).run()
}

fn start_empty(server: &mut Server) {
    server.kill9();
    fs::remove_dir_all(server.directory()).unwrap();
    server.start();
}

#[test]
fn the_rows_outlive_a_node_that_restarts_empty_and_can_be_restored() {
    let mut server = Server::fresh();
    let (_mirror, path) = start(&server, server.temp_dir());
    let reader = Connection::open(&path).unwrap();
    server.execute(&["CREATE TABLE t(a)", FILL]);
    await_value(&reader, COUNT, 1000);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    start_empty(&mut server);
    await_value(&reader, "SELECT count(*) FROM sqlite_schema", 0);
    start_empty(&mut server);
    let copy = only_copy(&path, "of-another-cluster");
    assert!(errors(&server).contains(copy.to_str().unwrap()), "{}", errors(&server));
    assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    quorlite(&server, &["restore", copy.to_str().unwrap()]).run().expect();
    await_value(&reader, COUNT, 1000);
    assert_eq!(copies(&path, ""), [copy]);
}

#[test]
fn a_restarted_mirror_detects_a_rolled_back_node_with_new_writes() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let (mirror, path) = start(&server, server.temp_dir());
    let (reader, image) = (Connection::open(&path).unwrap(), server.temp_dir().join("image"));
    server.kill9();
    let copied = Command::new("cp").arg("-a").args([server.directory(), &image]).status();
    assert!(copied.unwrap().success());
    server.start();
    server.execute(&[FILL]);
    await_value(&reader, COUNT, 1000);
    drop(mirror);
    server.kill9();
    fs::remove_dir_all(server.directory()).unwrap();
    fs::rename(image, server.directory()).unwrap();
    server.start();
    (0..9).for_each(|_| server.execute(&["INSERT INTO t VALUES(1)"]));
    once(&server, &path).expect();
    await_value(&reader, COUNT, 9);
    await_value(&Connection::open(only_copy(&path, "with-lost-writes")).unwrap(), COUNT, 1000);
}

/// Release 0.4.0 did not write the file that records a mirror's origin.
#[test]
fn a_mirror_without_an_origin_is_kept_once_and_ordinary_events_keep_nothing() {
    let mut server = Server::fresh();
    let path = server.temp_dir().join("mirror.db");
    server.execute(&["CREATE TABLE t(a)", FILL]);
    once(&server, &path).expect();
    fs::remove_file(path.with_extension("db-mirror-origin")).unwrap();
    for page_bytes in [4096, 1024, 1024] {
        restore(&server, &format!("PRAGMA page_size={page_bytes}; CREATE TABLE t(a)"));
        once(&server, &path).expect();
        server.restart();
        once(&server, &path).expect();
    }
    await_value(&Connection::open(only_copy(&path, "of-unknown-origin")).unwrap(), COUNT, 1000);
}

#[test]
fn another_database_that_has_got_the_name_of_a_mirror_is_kept_once() {
    // The second page size makes the client download a new file instead of patching this one.
    for page_bytes in [4096, 1024] {
        let server = Server::fresh();
        let [path, own] = ["mirror.db", "own.db"].map(|name| server.temp_dir().join(name));
        server.execute(&["CREATE TABLE t(a)", FILL]);
        let sql = format!("PRAGMA page_size={page_bytes}; CREATE TABLE mine AS SELECT 7");
        Connection::open(&own).unwrap().execute_batch(&sql).unwrap();
        // The killed mirror leaves a WAL, which must not be applied to the other database.
        let (mirror, _) = start(&server, server.temp_dir());
        server.execute(&[FILL]);
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
        await_value(&Connection::open_with_flags(&path, flags).unwrap(), COUNT, 2000);
        drop(mirror);
        let (bytes, wal) = (fs::read(&own).unwrap(), fs::read(path.with_extension("db-wal")));
        fs::rename(own, &path).unwrap();
        let warning = once(&server, &path).stderr;
        once(&server, &path).expect();
        let copy = only_copy(&path, "of-unknown-origin");
        assert!(warning.contains(copy.to_str().unwrap()), "{warning}");
        let saved_wal = fs::read(format!("{}.saved-wal", copy.display())).unwrap_or_default();
        assert!(fs::read(&copy).unwrap() == bytes && saved_wal == wal.unwrap());
        await_value(&Connection::open(copy).unwrap(), "SELECT * FROM mine", 7);
        await_value(&Connection::open(&path).unwrap(), COUNT, 2000);
    }
}

#[test]
fn a_mirror_is_private_and_read_only_and_keeps_its_readers() {
    let server = Server::fresh();
    let path = server.temp_dir().join("mirror.db");
    let modes = || {
        let mode = |ending| path.with_extension(ending).metadata().unwrap().permissions().mode();
        ["db", "db-wal", "db-shm"].map(|ending| mode(ending) & 0o777)
    };
    once(&server, &path).expect();
    assert_eq!(modes(), [0o400, 0o600, 0o600]);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o660)).unwrap();
    once(&server, &path).expect();
    assert_eq!(modes(), [0o440, 0o640, 0o640]);
}

#[test]
fn a_foreign_commit_or_a_copy_onto_the_mirror_is_saved_once() {
    for (is_killed, is_copied) in [(false, false), (false, true), (true, false), (true, true)] {
        let server = Server::fresh();
        let own = server.temp_dir().join("own.db");
        let sql = "CREATE TABLE mine AS SELECT 7";
        Connection::open(&own).unwrap().execute_batch(sql).unwrap();
        server.execute(&["CREATE TABLE t(a)"]);
        let (mirror, path) = start(&server, server.temp_dir());
        let await_rows = |rows: i64| {
            eventually("it follows", START_MAX, || {
                let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
                (value(&Connection::open_with_flags(&path, flags).ok()?, COUNT)? == rows.into())
                    .then_some(())
            });
        };
        // The second write certainly stays in the WAL.
        for rows in [1, 2] {
            server.execute(&["INSERT INTO t VALUES(1)"]);
            await_rows(rows);
        }
        let mirror = (!is_killed).then_some(mirror);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        if is_copied {
            fs::copy(&own, &path).unwrap();
        } else {
            Connection::open(&path).unwrap().execute_batch(sql).unwrap();
        }
        let _mirror = mirror.unwrap_or_else(|| start(&server, server.temp_dir()).0);
        server.execute(&["INSERT INTO t VALUES(1)"]);
        await_rows(3);
        let copy = Connection::open(only_copy(&path, "changed")).unwrap();
        await_value(&copy, "SELECT * FROM mine", 7);
    }
}

#[test]
fn a_restart_of_an_untouched_mirror_saves_nothing() {
    let server = Server::fresh();
    server.execute(&["PRAGMA auto_vacuum=FULL", "VACUUM", "CREATE TABLE t(a)"]);
    for (sql, rows) in [(FILL, 1000), ("DELETE FROM t WHERE rowid > 9", 9), (FILL, 1009)] {
        let (mirror, path) = start(&server, server.temp_dir());
        let reader = Connection::open(&path).unwrap();
        server.execute(&[sql]);
        await_value(&reader, COUNT, rows);
        drop((mirror, reader));
        once(&server, &path).expect();
        assert!(copies(&path, "").is_empty(), "{sql}");
    }
}

/// Makes a mirror and deletes its database, so that only the lock file and the origin remain.
fn deleted_mirror(server: &Server) -> PathBuf {
    let path = server.temp_dir().join("mirror.db");
    server.execute(&["CREATE TABLE t(a)", FILL]);
    once(server, &path).expect();
    for ending in ["db", "db-wal", "db-shm"] {
        fs::remove_file(path.with_extension(ending)).unwrap();
    }
    path
}

#[test]
fn another_database_is_kept_with_the_journal_of_its_interrupted_transaction() {
    let server = Server::fresh();
    let own = server.temp_dir().join("own.db");
    let writer = Connection::open(&own).unwrap();
    writer
        .execute_batch(
            "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)
             SELECT randomblob(1000) AS a FROM n;
             PRAGMA cache_size=10; BEGIN; UPDATE t SET a = zeroblob(1000)",
        )
        .unwrap();
    let path = deleted_mirror(&server);
    // The files of an open transaction are those that a crash would leave.
    for ending in ["db", "db-journal"] {
        fs::copy(own.with_extension(ending), path.with_extension(ending)).unwrap();
    }
    once(&server, &path).expect();
    let copy = Connection::open(only_copy(&path, "of-unknown-origin")).unwrap();
    await_value(&copy, "SELECT count(*) FROM t WHERE a <> zeroblob(1000)", 1000);
}

#[test]
fn the_journal_of_a_deleted_copy_is_not_applied_to_the_next_copy() {
    let server = Server::fresh();
    let path = deleted_mirror(&server);
    let own = server.temp_dir().join("own.db");
    let replace_mirror = || {
        Connection::open(&own).unwrap().execute_batch("CREATE TABLE mine AS SELECT 7").unwrap();
        // The copy's name contains the date of this time.
        File::open(&own).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::rename(&own, &path).unwrap();
        once(&server, &path).expect();
    };
    replace_mirror();
    let first = only_copy(&path, "of-unknown-origin");
    fs::rename(&first, format!("{}-journal", first.display())).unwrap();
    replace_mirror();
    assert!(!first.exists());
    let second = Connection::open(format!("{}-2", first.display())).unwrap();
    await_value(&second, "SELECT * FROM mine", 7);
}

#[test]
fn another_database_behind_a_symbolic_link_is_kept_with_its_wal() {
    let server = Server::fresh();
    let [own, target] = ["own.db", "target.db"].map(|name| server.temp_dir().join(name));
    let writer = Connection::open(&own).unwrap();
    writer.execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE mine AS SELECT 7").unwrap();
    for ending in ["db", "db-wal"] {
        fs::copy(own.with_extension(ending), target.with_extension(ending)).unwrap();
    }
    let path = deleted_mirror(&server);
    std::os::unix::fs::symlink(target, &path).unwrap();
    once(&server, &path).expect();
    let copy = only_copy(&path, "of-unknown-origin");
    fs::rename(format!("{}.saved-wal", copy.display()), format!("{}-wal", copy.display())).unwrap();
    await_value(&Connection::open(copy).unwrap(), "SELECT * FROM mine", 7);
}

#[test]
fn another_database_is_kept_with_the_writes_that_it_got_during_an_outage() {
    let mut server = Server::fresh();
    let own = server.temp_dir().join("own.db");
    Connection::open(&own).unwrap().execute_batch("CREATE TABLE mine AS SELECT 1").unwrap();
    let path = deleted_mirror(&server);
    fs::rename(own, &path).unwrap();
    server.kill9();
    once(&server, &path).fails(3, "");
    assert!(copies(&path, "").is_empty());
    Connection::open(&path).unwrap().execute_batch("INSERT INTO mine VALUES(2)").unwrap();
    server.start();
    once(&server, &path).expect();
    let copy = Connection::open(only_copy(&path, "of-unknown-origin")).unwrap();
    await_value(&copy, "SELECT count(*) FROM mine", 2);
}

/// Releases 0.5.0 and 0.6.0 wrote only the first line of the origin.
#[test]
fn a_mirror_whose_origin_identifies_no_file_is_not_copied() {
    let server = Server::fresh();
    let path = server.temp_dir().join("mirror.db");
    server.execute(&["CREATE TABLE t(a)", FILL]);
    once(&server, &path).expect();
    let origin = File::options().write(true).open(path.with_extension("db-mirror-origin"));
    origin.unwrap().set_len(128).unwrap();
    once(&server, &path).expect();
    assert!(copies(&path, "").is_empty());
}

#[test]
fn a_damaged_mirror_of_another_cluster_is_kept_as_it_is() {
    let mut server = Server::fresh();
    let path = server.temp_dir().join("mirror.db");
    server.execute(&["CREATE TABLE t(a)", FILL]);
    once(&server, &path).expect();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(&[0; 50], 0).unwrap();
    let damaged = fs::read(&path).unwrap();
    start_empty(&mut server);
    once(&server, &path).expect();
    assert!(fs::read(only_copy(&path, "of-another-cluster")).unwrap() == damaged);
}

#[test]
fn without_space_for_a_copy_the_mirror_is_unchanged() {
    let Some(disk) = Disk::mount(32) else { return };
    let (mut server, path) = (Server::fresh(), disk.path().join("mirror.db"));
    server.execute(&["CREATE TABLE t(a)", FILL]);
    once(&server, &path).expect();
    start_empty(&mut server);
    disk.fill(500_000);
    let refused = once(&server, &path);
    assert!(refused.status != Some(0) && refused.stderr.contains("cannot be kept"));
    await_value(&Connection::open(&path).unwrap(), COUNT, 1000);
    disk.release();
    once(&server, &path).expect();
    await_value(&Connection::open(only_copy(&path, "of-another-cluster")).unwrap(), COUNT, 1000);
}

#[test]
fn commands_read_a_live_mirror_together_with_its_wal() {
    let (server, other) = (Server::fresh(), Server::fresh());
    restore(&server, "PRAGMA page_size=1024; CREATE TABLE t(a)");
    let (_mirror, path) = start(&server, server.temp_dir());
    let reader = Connection::open(&path).unwrap();
    let link = other.temp_dir().join("link.db");
    std::os::unix::fs::symlink(&path, &link).unwrap();
    let sql = "SELECT count(*) FROM t";
    for (rows, file, option) in
        [(1, &path, "-q"), (2, &link, "--no-verify"), (3, &path, "--table=t")]
    {
        server.execute(&["INSERT INTO t VALUES(1)"]);
        await_value(&reader, sql, rows);
        let file = file.to_str().unwrap();
        let run = |words: &[&str]| quorlite(&other, words).run().expect();
        assert_eq!(run(&["query", "-f", "list", "--in", file, sql]), format!("{rows}\n"));
        run(&["restore", "--yes", option, file]);
        assert_eq!(other.value(sql), rows);
        run(&["diff", file, "live"]);
    }
    assert_eq!(errors(&server), "");
}
