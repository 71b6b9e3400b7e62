//! Tests a single node without backups that loses database pages. The node rebuilds a damaged index
//! by itself, and `quorlited rescue` saves the remaining rows.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use rusqlite::Connection;
use rustix::process::Signal;
use serde_json::json;

use crate::client::program::quorlite;
use crate::support::faults::{Fault, Faults};
use crate::support::programs::server_program;
use crate::support::server::{Options, Server};
use crate::support::{corrupt, eventually, raise_priority};

const WAIT_MAX: Duration = Duration::from_secs(90);

/// Returns a node that `signal` has stopped. After a kill, the changes to rows 500 and 900 are only
/// in its log.
fn stopped_by(signal: Signal) -> Server {
    stopped_with(&[], signal)
}

fn stopped_with(statements: &[&str], signal: Signal) -> Server {
    let mut server = Options::default().flags(&["-scrub-rate", "0"]).start();
    server.execute(&[
        "CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE TABLE other(a)",
        "INSERT INTO t SELECT value, format('row-%04d-%.90c', value, 'x') FROM generate_series(1, 1000)",
        "CREATE INDEX by_v ON t(upper(v))",
    ]);
    for sql in statements {
        server.execute(&[*sql]);
    }
    server.post_bytes("/snapshot", b"");
    for id in [500, 900] {
        server.execute(&[&format!("UPDATE t SET v = replace(v, 'xx', 'y') WHERE id = {id}")]);
    }
    server.terminate(signal);
    // Move the WAL away, because its old frames would restore the lost pages.
    fs::rename(wal_of(&server), server.temp_dir().join("wal")).expect("there is a WAL");
    server
}

fn wal_of(server: &Server) -> std::path::PathBuf {
    quorlite::engine::files::wal::path_of(&corrupt::database_in(server.directory()))
}

fn erase_page_with(server: &Server, text: &str) {
    let path = corrupt::database_in(server.directory());
    let at = corrupt::offsets_of(&path, text).pop().expect("the file has it");
    corrupt::overwrite(&path, at / 4096 * 4096, &[0xff; 4096]);
}

fn erase_root_of(server: &Server, table: &str) {
    let path = corrupt::database_in(server.directory());
    let file = Connection::open(format!("file:{}?immutable=1", path.display())).expect("it opens");
    let sql = "SELECT rootpage - 1 FROM sqlite_schema WHERE name = ?1";
    let at: u32 = file.query_row(sql, [table], |row| row.get(0)).expect(table);
    corrupt::overwrite(&path, at as usize * 4096, &[0xff; 4096]);
}

/// Runs `quorlited rescue`. Returns its exit status, the number of saved rows and how many of them
/// have the latest changes, followed by its report.
fn rescue(server: &Server, environment: &[(String, String)]) -> ((i32, i64, i64), String) {
    let file = server.temp_dir().join("rescued.db");
    fs::remove_file(&file).ok();
    let mut command = Command::new(server_program());
    command.arg("rescue").args([server.directory(), &file]).envs(environment.to_vec());
    let ran = command.output().expect("it runs");
    let report = String::from_utf8_lossy(&ran.stderr).into_owned();
    let sql = "SELECT ?1, count(*), sum(v LIKE '%y') FROM t";
    let saved = Connection::open(file).expect(&report);
    (saved.query_row(sql, [ran.status.code()], |row| row.try_into()).expect(&report), report)
}

#[test]
fn a_lost_index_page_costs_no_row_and_no_write() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut server = stopped_by(signal);
        erase_page_with(&server, "ROW-0500-");
        let (saved, report) = rescue(&server, &[]);
        assert_eq!(saved, (0, 1000, 2), "{report}");
        server.spawn();
        eventually("it listens", WAIT_MAX, || server.try_get("/readyz"));
        raise_priority(server.pid());
        server.post_bytes("/scrub", b"");
        let mut acknowledged = 0;
        eventually("it is rebuilt", WAIT_MAX, || {
            let reply = server.post("/db/execute", &json!(["INSERT INTO other VALUES(1)"]));
            acknowledged += u64::from(reply.text().contains("rows_affected"));
            server.log().contains("is rebuilt without 1 damaged").then_some(())
        });
        server.kill9();
        server.start();
        assert_eq!(server.value("SELECT count(*) FROM other"), acknowledged);
        let sql = "SELECT count(*), sum(v LIKE '%y') FROM t INDEXED BY by_v WHERE upper(v) > ''";
        assert_eq!(server.query(sql), json!([[1000, 2]]));
        server.execute(&["REINDEX", "DROP INDEX by_v", "VACUUM"]);
        quorlite(&server, &["backup", "copy.db"]).run().expect();
    }
}

#[test]
fn a_lost_page_is_recovered_from_an_old_wal_frame() {
    let server = stopped_by(Signal::TERM);
    erase_page_with(&server, "row-0500-");
    fs::rename(server.temp_dir().join("wal"), wal_of(&server)).unwrap();
    let (saved, report) = rescue(&server, &[]);
    assert_eq!(saved, (0, 1000, 2), "{report}");
}

#[test]
fn a_lost_leaf_is_listed_and_stops_no_later_entry() {
    let mut server = stopped_by(Signal::KILL);
    erase_page_with(&server, "row-0500-");
    let (saved, report) = rescue(&server, &[]);
    let listed = report.split("lost at row ids ").nth(1).and_then(|rest| rest.split('.').next());
    let ids: Vec<i64> =
        listed.expect(&report).split(" to ").map(|id| id.parse().unwrap()).collect();
    assert_eq!(saved, (3, 1000 - (ids[1] - ids[0] + 1), 1), "{report}");
    server.spawn();
    eventually("it keeps its database", WAIT_MAX, || {
        raise_priority(server.pid());
        server.log().contains("they hold rows").then_some(())
    });
    quorlite(&server, &["restore", "--yes", "rescued.db"]).run().expect();
    assert_eq!(server.value("SELECT count(*) FROM t"), saved.1);
}

#[test]
fn rows_are_saved_without_root_page_checksums_or_checkpoint_record() {
    let server = stopped_by(Signal::KILL);
    let (faults, path) = (Faults::prepare(), corrupt::database_in(server.directory()));
    let environment = faults.environment("rescue");
    faults.begin("rescue", Fault::BadBlock(fs::metadata(&path).unwrap().ino()));
    let (saved, report) = rescue(&server, &environment);
    assert!(saved == (3, 1000, 2) && report.contains("1 (page 2)"), "{report}");
    for (names, warning) in
        [(&["sums"][..], "checksums are"), (&["mark", "mark.spare"], "db/mark is")]
    {
        names.iter().for_each(|name| fs::write(path.with_file_name(name), [0xff; 9000]).unwrap());
        let (saved, report) = rescue(&server, &environment);
        assert!(saved == (3, 1000, 2) && report.contains(warning), "{report}");
    }
}

#[test]
fn a_full_text_index_and_the_statistics_are_computed_again() {
    let sql = "CREATE VIRTUAL TABLE f USING fts5(v); INSERT INTO f SELECT v FROM t; ANALYZE";
    let mut server = stopped_with(&[sql], Signal::TERM);
    for table in ["f_data", "f_idx", "sqlite_stat1"] {
        erase_root_of(&server, table);
    }
    let (saved, report) = rescue(&server, &[]);
    assert_eq!(saved, (0, 1000, 2), "{report}");
    server.spawn();
    eventually("it listens", WAIT_MAX, || server.try_get("/readyz"));
    raise_priority(server.pid());
    server.post_bytes("/scrub", b"");
    eventually("it is rebuilt", WAIT_MAX, || {
        raise_priority(server.pid());
        server.log().contains("is rebuilt without").then_some(())
    });
    assert_eq!(server.value("SELECT count(*) FROM f('row')"), 1000);
    assert_eq!(server.value("SELECT stat FROM sqlite_stat1 WHERE idx = 'by_v'"), "1000 1");
}

#[test]
fn what_depends_on_lost_rows_is_reported() {
    let sql = "CREATE TABLE parent(id INTEGER PRIMARY KEY AUTOINCREMENT, v);
        CREATE TABLE child(p REFERENCES parent); CREATE VIEW seen AS SELECT * FROM parent;
        CREATE VIRTUAL TABLE f USING fts5(v, content=seen, content_rowid=id);
        INSERT INTO parent VALUES(1, 'word'); INSERT INTO child VALUES(1), (1), (NULL);
        INSERT INTO f(f) VALUES('rebuild')";
    let server = stopped_with(&[sql], Signal::TERM);
    erase_root_of(&server, "parent");
    erase_root_of(&server, "sqlite_sequence");
    let (saved, report) = rescue(&server, &[]);
    assert_eq!(saved, (3, 1000, 2), "{report}");
    for text in ["table child to missing rows: 2.", "ids of deleted ones", "f was rebuilt"] {
        assert!(report.contains(text), "{report}");
    }
    let file = Connection::open(server.temp_dir().join("rescued.db")).unwrap();
    assert!(!file.prepare("SELECT v FROM f('word')").unwrap().exists([]).unwrap());
}
