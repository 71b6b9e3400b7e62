//! Tests each backup option against a real server.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{assert_sidecar_matches, file_names, fill, make_dir, path_str, sha256, sidecar};
use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

fn mode(path: &std::path::Path) -> u32 {
    fs::metadata(path).expect("it is there").permissions().mode() & 0o777
}

#[test]
fn a_backup_equals_the_server_response_in_every_format() {
    let server = Server::fresh();
    fill(&server, 2000);
    server.execute(&["CREATE TABLE a (x)", "INSERT INTO a VALUES('it''s')"]);
    let dir = make_dir(&server, "forms");
    let path = dir.join("app.db");
    // A larger existing file must be replaced completely.
    fs::write(&path, vec![7; 8 << 20]).unwrap();
    for (options, target) in [
        (&[][..], "/db/backup"),
        (&["--fmt", "delete"], "/db/backup?fmt=delete"),
        (&["--fmt", "sql"], "/db/backup?fmt=sql"),
        (&["--fmt", "sql", "--tables", "a"], "/db/backup?fmt=sql&tables=a"),
        (&["--vacuum"], "/db/backup?vacuum"),
        (&["--compress"], "/db/backup?compress"),
        (&["--compress", "--fmt", "sql"], "/db/backup?compress&fmt=sql"),
        (&["--no-verify"], "/db/backup"),
        (&["--from", "leader"], "/db/backup"),
        (&["--from", "any"], "/db/backup"),
        (&["--from", "any", "--max-age", "10s"], "/db/backup"),
        (&["--from", &format!("http://{}", server.http())], "/db/backup"),
        (&["--min-free", "1K"], "/db/backup"),
    ] {
        let reply = server.get(target);
        let output = ["backup", "-o", path_str(&path)];
        let ran = quorlite(&server, &[&output[..], options].concat()).run();
        let stderr = ran.stderr.clone();
        assert_eq!(ran.expect(), "", "{options:?}");
        assert!(stderr.starts_with(&format!("{}: ", path_str(&path))), "{options:?}: {stderr}");
        let bytes = fs::read(&path).unwrap();
        assert!(bytes == reply.body, "{options:?}: {} bytes", bytes.len());
        assert_eq!(file_names(&dir), ["app.db", "app.db.json"], "{options:?}");
        let metadata = sidecar(&path).unwrap();
        assert_eq!(metadata["bytes"], json!(bytes.len()), "{options:?}");
        assert_eq!(metadata["sha256"], json!(sha256(&bytes)), "{options:?}");
        assert_eq!(metadata["verified"], json!(!options.contains(&"--no-verify")), "{options:?}");
        assert_eq!(metadata["compressed"], json!(options.contains(&"--compress")), "{options:?}");
        assert_eq!(metadata["etag"], json!(reply.header("ETag")), "{options:?}");
        let index = reply.header("X-QUORLITE-RAFT-INDEX").parse::<u64>().unwrap();
        assert_eq!(metadata["raft_index"], json!(index), "{options:?}");
        // With `-o -`, standard output gets exactly the same bytes.
        if !options.contains(&"--min-free") {
            let arguments = [&["backup", "-o", "-"][..], options].concat();
            let mut command = crate::client::program::command(&dir);
            let port = server.http().port().to_string();
            let output = command.args(["-p", &port]).args(arguments).output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_eq!((output.status.code(), stderr.as_str()), (Some(0), ""), "{options:?}");
            assert!(output.stdout == reply.body, "{options:?}");
        }
    }
}

#[test]
fn a_dump_is_read_by_sqlite3() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = Server::fresh();
    fill(&server, 50);
    server.execute(&[
        "CREATE TABLE a (x, y TEXT)",
        "INSERT INTO a VALUES(1, 'it''s'), (2.5, NULL), (x'00ff', 'line\nbreak')",
        "CREATE INDEX i ON a(y)",
        "CREATE VIEW v AS SELECT x FROM a",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM big; END",
        "CREATE VIRTUAL TABLE f USING fts5(w)",
        "INSERT INTO f VALUES('some words')",
    ]);
    let dir = make_dir(&server, "dump");
    let printed = quorlite(&server, &["dump"]).run().expect();
    assert_eq!(printed.as_bytes(), server.get("/db/backup?fmt=sql").body);
    let path = dir.join("d.sql");
    quorlite(&server, &["dump", "-o", path_str(&path)]).run().expect();
    assert_eq!(fs::read_to_string(&path).unwrap(), printed);
    let only = quorlite(&server, &["dump", "a"]).run().expect();
    assert_eq!(only.as_bytes(), server.get("/db/backup?fmt=sql&tables=a").body);
    assert!(only.contains("line") && !only.contains("big("), "{only}");

    let loaded = dir.join("loaded.db");
    let status = Command::new("sqlite3")
        .args(["-bail", path_str(&loaded)])
        .stdin(fs::File::open(&path).unwrap())
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success());
    let copy = dir.join("copy.db");
    quorlite(&server, &["backup", "-o", path_str(&copy), "--fmt", "delete"]).run().expect();
    assert_eq!(database::contents(&loaded), database::contents(&copy));
}

#[test]
fn a_dump_of_a_missing_table_fails() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let dir = make_dir(&server, "tables");
    let path = dir.join("d.sql");
    let output = path_str(&path);
    let wrong = quorlite(&server, &["dump", "-o", output, "a", "zz"]).run();
    wrong.fails(1, "no such table: zz");
    assert!(file_names(&dir).is_empty());
    quorlite(&server, &["dump", "zz"]).run().fails(1, "no such table: zz");
    quorlite(&server, &["dump", "a "]).run().fails(1, "no such table: \"a \"");
    server.execute(&["CREATE TABLE \"a \" AS SELECT 7 x"]);
    let dump = quorlite(&server, &["dump", "a "]).run().expect();
    assert!(dump.contains("INSERT INTO \"a \" VALUES(7);"), "{dump}");
    quorlite(&server, &[]).input(".dump tables/d.sql \"a \"\n").run().expect();
    assert_eq!(fs::read_to_string(&path).unwrap(), dump);
}

#[test]
fn contradictions_are_usage_errors() {
    let server = Server::fresh();
    let dir = make_dir(&server, "usage");
    let path = dir.join("app.db");
    let path = path_str(&path);
    for (arguments, word) in [
        (&["backup"][..], "-o"),
        (&["backup", "-o", path_str(&dir)], "regular file"),
        (&["backup", "-o", "/dev/null"], "regular file"),
        (&["backup", "-o", "x/"], "not a file name"),
        (&["backup", "-o", "x-%j.db"], "%j"),
        (&["backup", "-o", "%Y/%m/x-%d.db"], "only in the file name"),
        (&["backup", "-o", path, "--fmt", "xml"], "xml"),
        (&["backup", "-o", path, "--fmt", "sql", "--vacuum"], "--vacuum"),
        (&["backup", "-o", path, "--tables", "a"], "--tables"),
        (&["backup", "-o", path, "--fmt", "sql", "--tables", "a,"], "empty"),
        (&["backup", "-o", path, "--keep", "3"], "--keep"),
        (&["backup", "-o", "x-%Y.db", "--keep", "0"], "a positive number"),
        (&["backup", "-o", path, "--exit-unchanged"], "--if-changed"),
        (&["backup", "-o", path, "--max-age", "3s"], "--max-age"),
        (&["backup", "-o", path, "--max-age", "3s", "--from", "leader"], "--max-age"),
        (&["backup", "-o", path, "--max-age", "0", "--from", "any"], "greater than zero"),
        (&["backup", "-o", path, "--from", "nobody"], "like http:"),
        (&["backup", "-o", path, "--min-free", "1X"], "1X"),
        (&["backup", "-o", "-", "--if-changed"], "--if-changed"),
        (&["backup", "-o", "-", "--keep", "2"], "--keep"),
        (&["backup", "-o", "-", "--min-free", "2"], "--min-free"),
        (&["backup", "-o", "-", "--json"], "--json"),
        (&["dump", "--json"], "--json"),
        (&["dump", "a,b"], "comma"),
    ] {
        quorlite(&server, arguments).run().fails(2, word);
    }
    assert!(file_names(&dir).is_empty());
    let missing = dir.join("no/app.db");
    quorlite(&server, &["backup", "-o", path_str(&missing)]).run().fails(8, "/no does not exist");
    quorlite_alone(&dir, &["-p", "1", "backup", "-o", path]).run().fails(3, "cannot reach");
    assert!(file_names(&dir).is_empty());
}

#[test]
fn the_json_report_describes_the_backup() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let dir = make_dir(&server, "object");
    let path = dir.join("app.db");
    let printed = quorlite(&server, &["backup", "-q", "--json", "-o", path_str(&path)]).run();
    assert_eq!(printed.stderr, "");
    let printed: Value = serde_json::from_str(&printed.expect()).unwrap();
    let expected = sidecar(&path).unwrap();
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(&printed[key], value, "{key}");
    }
    assert_eq!(printed["path"], json!(path_str(&path)));
    assert_eq!(printed["name"], json!("app.db"));
    assert_eq!(printed["node"], json!(server.http().to_string()));
    assert_eq!((&printed["sequence"], &printed["fmt"]), (&json!(1), &json!("binary")));
    let taken = printed["taken_at"].as_str().unwrap();
    assert!(taken.len() == 20 && taken.starts_with("20") && taken.ends_with('Z'), "{taken}");
    assert!(printed["duration_seconds"].as_f64().is_some_and(|seconds| seconds < 60.0));
}

#[test]
fn permissions_are_private_or_preserved() {
    let server = Server::fresh();
    let dir = make_dir(&server, "modes");
    let path = dir.join("app.db");
    let backup = || quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
    backup();
    assert_eq!(mode(&path), 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    backup();
    assert_eq!(mode(&path), 0o640);
    // Permissions are preserved even if they make the file unreadable.
    for strange in [0o200, 0o000] {
        fs::set_permissions(&path, fs::Permissions::from_mode(strange)).unwrap();
        backup();
        assert_eq!(mode(&path), strange);
        assert!(sidecar(&path).is_some());
    }
}

#[test]
fn backups_in_a_private_setgid_directory_are_group_readable() {
    let server = Server::fresh();
    for (given, expected) in [(0o2750, 0o640), (0o2770, 0o640), (0o750, 0o600), (0o2775, 0o600)] {
        let dir = make_dir(&server, &format!("{given:o}"));
        fs::set_permissions(&dir, fs::Permissions::from_mode(given)).unwrap();
        quorlite(&server, &["backup", "-o", path_str(&dir.join("app.db"))]).run().expect();
        for name in ["app.db", "app.db.json"] {
            assert_eq!(mode(&dir.join(name)), expected, "{name} in {given:o}");
        }
    }
}

#[test]
fn a_backup_goes_to_standard_output_and_into_pipes() {
    let server = Server::fresh();
    fill(&server, 200);
    let dir = make_dir(&server, "pipes");
    let script = r#"set -e -o pipefail
        q() { "$0" backup -H 127.0.0.1 -p "$PORT" "$@"; }
        q -o /dev/stdout | cat > piped
        q -o /dev/stdout > redirected
        q -o >(cat > substituted); wait $!
        mkfifo fifo; cat fifo > named & q -o fifo; wait $!
        ! q -o >(head -c 1 > /dev/null)"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script, client_program()]).env("PORT", server.http().port().to_string());
    let ran = bash.env("HOME", server.temp_dir()).current_dir(&dir).output().unwrap();
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success() && stderr.contains("ended before the backup"), "{stderr}");
    assert_eq!(file_names(&dir), ["fifo", "named", "piped", "redirected", "substituted"]);
    for name in &file_names(&dir)[1..] {
        assert!(fs::read(dir.join(name)).unwrap() == server.get("/db/backup").body, "{name}");
    }
}

#[test]
fn tables_are_checked_on_the_node_that_makes_the_dump() {
    for (from, request) in [(None, "/db/query HTTP"), (Some("any"), "/db/query?level=none HTTP")] {
        let fake = Fake::start(|_| reply("404 Not Found", &[("Content-Length", "0")], b""));
        let home = tempfile::tempdir().unwrap();
        let port = fake.address.port().to_string();
        let mut arguments = vec!["-p", &port, "dump", "fresh"];
        arguments.extend(from.iter().flat_map(|from| ["--from", from]));
        quorlite_alone(home.path(), &arguments).run().fails(1, "404");
        let heads = fake.heads();
        assert!(heads[0].starts_with(&format!("POST {request}")), "{heads:?}");
    }
}

#[test]
fn a_symlink_is_followed_and_preserved() {
    let server = Server::fresh();
    let dir = make_dir(&server, "links");
    fs::create_dir(dir.join("real")).unwrap();
    let real = dir.join("real/100%Y.db");
    fs::write(&real, "old").unwrap();
    let link = dir.join("app.db");
    std::os::unix::fs::symlink("real/100%Y.db", &link).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&link)]).run().expect();
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    database::assert_intact(&real);
    assert_eq!(file_names(&dir), ["app.db", "real"]);
    assert_eq!(file_names(&dir.join("real")), ["100%Y.db", "100%Y.db.json"]);
    assert_sidecar_matches(&real, "behind a link");
    std::os::unix::fs::symlink("nowhere", dir.join("dangling")).unwrap();
    let dangling = dir.join("dangling");
    quorlite(&server, &["backup", "-o", path_str(&dangling)]).run().fails(8, "dangling");
}

#[test]
fn a_leftover_wal_or_journal_blocks_the_backup() {
    let server = Server::fresh();
    let dir = make_dir(&server, "wal");
    let path = dir.join("app.db");
    fs::write(&path, "old").unwrap();
    let journal = b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7 and pages";
    for (ending, pages) in [("-wal", &[1; 33][..]), ("-journal", journal)] {
        let leftover = dir.join(format!("app.db{ending}"));
        fs::write(&leftover, pages).unwrap();
        quorlite(&server, &["backup", "-o", path_str(&path)]).run().fails(8, ending);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        fs::remove_file(&leftover).unwrap();
    }
    // A WAL or journal without pages, as journal_mode=PERSIST leaves, does not block the backup.
    fs::write(dir.join("app.db-wal"), [1; 32]).unwrap();
    fs::write(dir.join("app.db-journal"), [0; 4096]).unwrap();
    quorlite(&server, &["backup", "-o", path_str(&path)]).run().expect();
}

#[test]
fn an_unrelated_json_file_is_not_overwritten() {
    let server = Server::fresh();
    let dir = make_dir(&server, "settings");
    let path = dir.join("app");
    for settings in ["{\"port\": 4001}", "[1]", "precious"] {
        fs::write(dir.join("app.json"), settings).unwrap();
        for format in ["binary", "sql"] {
            let ran = quorlite(&server, &["backup", "-o", path_str(&path), "--fmt", format]).run();
            ran.fails(8, "app.json would describe");
        }
        assert_eq!(fs::read_to_string(dir.join("app.json")).unwrap(), settings);
        assert_eq!(file_names(&dir), ["app.json"]);
    }
}
