//! Tests which database file names `quorlite sqlite3` maps to the cluster. A *placeholder* is a
//! file, named by `QUORLITE_PLACEHOLDER`, that stands for the cluster. Once one is set, other names
//! go to the real `sqlite3`. Also tests SQL that depends on the script's time zone.

use std::fs;
use std::process::Command;

use crate::client::program::quorlite;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};
use crate::support::skipping::skip_if_missing;

const VARIABLE: &str = "QUORLITE_PLACEHOLDER";

const TEXT: &str = "The data is in Quorlite.\n";

const SEVERAL_DATABASES: &str = "
    sqlite3 app.db 'CREATE TABLE t(a); INSERT INTO t VALUES(1)' '.backup old.db'
    [ -f app.db ] && sqlite3 ./app.db 'INSERT INTO t VALUES(2)'
    sqlite3 test.db '.restore old.db'
    mkdir copies && cd copies
    sqlite3 ../app.db .dump | sqlite3 app.db
    for name in app.db ../old.db ../test.db 'file:../app.db?mode=ro' file:../app%2Edb#x; do
        sqlite3 $name 'SELECT sum(a) FROM t'
    done
    sqlite3 app.db '.once |sqlite3 inner.db' .dump && sqlite3 inner.db .tables
    sqlite3 -html :memory: 'SELECT 7'
";

#[test]
fn a_script_with_several_databases_prints_what_it_does_with_sqlite3() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let (server, plain) = (Server::fresh(), tempfile::tempdir().unwrap());
    let (home, mut shell) = (server.temp_dir(), Command::new("sh"));
    let wanted = shell.args(["-ec", SEVERAL_DATABASES]).current_dir(&plain).output().unwrap();
    assert!(wanted.stdout.starts_with(b"3\n1\n1\n3\n"), "{wanted:?}");

    fs::write(home.join("app.db"), TEXT).unwrap();
    std::os::unix::fs::symlink(client_program(), home.join("sqlite3")).unwrap();
    shell.env_clear().env("QUORLITE_HOST", server.http().to_string());
    shell.env("PATH", format!("{}:{}", home.display(), std::env::var("PATH").unwrap()));
    let ours = shell.env(VARIABLE, home.join("app.db")).current_dir(home).output().unwrap();
    assert_eq!((&ours.stdout, ours.status), (&wanted.stdout, wanted.status), "{ours:?}");
    assert_eq!(server.value("SELECT sum(a) FROM t"), 3);

    for sql in ["ATTACH 'app.db' AS a; CREATE TABLE a.u(a)", ".backup app.db", ".restore app.db"] {
        let call = quorlite(&server, &["sqlite3", "test.db", sql]);
        let ran = call.environment(VARIABLE, home.join("app.db").to_str().unwrap()).run();
        assert_ne!(ran.status, Some(0), "{sql}: {ran:?}");
    }
    assert_eq!(fs::read_to_string(home.join("app.db")).unwrap(), TEXT);
}

#[test]
fn a_placeholder_that_was_removed_or_replaced_is_refused_until_the_advice_is_followed() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT 1 AS a"]);
    let path = server.temp_dir().join("app.db");
    let call = || quorlite(&server, &["sqlite3", "file:app.db?mode=rw", "SELECT a FROM t"]);
    let read = || call().environment(VARIABLE, path.to_str().unwrap()).run();
    call().environment(VARIABLE, "app.db").run().fails(2, "give the full path");
    read().fails(2, "is not a file:");
    fs::write(&path, "\n").unwrap();
    read().fails(2, "is empty");
    fs::write(&path, server.get("/db/backup").body).unwrap();
    server.execute(&["DELETE FROM t"]);
    read().fails(2, "load it with `quorlite restore`");
    quorlite(&server, &["restore", "--yes", "app.db"]).run().expect();
    fs::write(&path, TEXT).unwrap();
    fs::write(path.with_extension("db-wal"), "old").unwrap();
    read().fails(2, "move that to the old database");
    fs::rename(path.with_extension("db-wal"), path.with_extension("old-wal")).unwrap();
    assert_eq!(read().expect(), "1\n");
}

#[test]
fn another_file_is_refused_without_a_real_sqlite3() {
    let server = Server::fresh();
    let (link, path) = (server.temp_dir().join("sqlite3"), server.temp_dir().join("app.db"));
    std::os::unix::fs::symlink(client_program(), &link).unwrap();
    fs::write(&path, TEXT).unwrap();
    let mut command = Command::new(link);
    command.env_clear().env("QUORLITE_HOST", server.http().to_string()).env(VARIABLE, path);
    let ran = command.env("PATH", server.temp_dir()).args(["b.db", "SELECT 1"]).output().unwrap();
    assert_eq!(ran.status.code(), Some(2));
    assert!(String::from_utf8(ran.stderr).unwrap().contains("needs the real sqlite3"));
}

#[test]
fn localtime_is_refused_unless_the_script_has_the_time_zone_of_the_server() {
    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
    let server = Options::default().environment([("TZ".to_owned(), BERLIN.to_owned())]).start();
    server.execute(&[
        "CREATE TABLE t(a)",
        "CREATE TABLE log(a, at DEFAULT (datetime('now', 'localtime')))",
        "CREATE TABLE logged(a)",
        "CREATE TRIGGER copy AFTER INSERT ON logged BEGIN INSERT INTO log(a) VALUES(new.a); END",
        "CREATE VIEW today AS SELECT date('now', 'localtime') AS day",
        "CREATE VIEW outer_view AS SELECT * FROM today",
    ]);
    let run = |zone: &str, words: &[&str]| {
        quorlite(&server, &[&["sqlite3", "a.db"], words].concat()).environment("TZ", zone).run()
    };
    let summer = "SELECT time('2026-07-01 12:00', 'localtime')";
    assert_eq!(run(BERLIN, &[summer]).expect(), "14:00:00\n");
    for words in [
        &[summer][..],
        &["INSERT INTO t VALUES(unixepoch('2026-07-01', 'UTC'))"],
        &["VACUUM INTO date('now', 'localtime')"],
        &[".parameter set :day \"date('now', 'localtime')\""],
        &[".parameter set :zone localtime", "SELECT time('now', :zone)"],
        &["INSERT INTO log(a) VALUES(1)"],
        &["INSERT INTO logged VALUES(1)"],
        &["SELECT count(*) > 0 FROM outer_view"],
    ] {
        // The first zone differs only in summer, and the second only in winter.
        for zone in ["CET-1", "CAT-2"] {
            run(zone, &[words, &["CREATE TABLE later(a)"]].concat()).fails(2, "set TZ to the same");
        }
        run(BERLIN, words).expect();
    }
    assert_eq!(server.value("SELECT (SELECT count(*) FROM t) || count(*) FROM log"), "12");
    let independent =
        "SELECT count(*), date(0, 'unixepoch'), 'localtime' FROM log WHERE a != 'utc'";
    assert_eq!(run("UTC0", &[independent]).expect(), "2|1970-01-01|localtime\n");
}
