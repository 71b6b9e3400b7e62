//! Tests which database file names `quorlite sqlite3` maps to the cluster. A *placeholder* is a
//! file, named by `QUORLITE_PLACEHOLDER`, that stands for the cluster. Once one is set, other names
//! go to the real `sqlite3`.

use std::fs;
use std::process::Command;

use crate::client::program::quorlite;
use crate::support::programs::client_program;
use crate::support::server::Server;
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
    let call = || quorlite(&server, &["sqlite3", "app.db", "SELECT a FROM t"]);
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
fn the_name_of_a_backup_does_not_mean_the_cluster() {
    let server = Server::fresh();
    quorlite(&server, &["sqlite3", "a.db", "CREATE TABLE t(a)", ".backup b.db"]).run().expect();
    let check = |name: &str| quorlite(&server, &["sqlite3", name, "PRAGMA integrity_check"]).run();
    let home = server.temp_dir();
    std::os::unix::fs::symlink("b.db", home.join("latest.db")).unwrap();
    check("b.db").fails(2, "b.db is a backup");
    check("latest.db").fails(2, "latest.db is a backup");
    fs::rename(home.join("b.db"), home.join("c.db")).unwrap();
    check("c.db").fails(2, "c.db is a backup");
    fs::copy(home.join("c.db"), home.join("a.db")).unwrap();
    assert!(check("a.db").stderr.contains("a.db is a local database"));
}
