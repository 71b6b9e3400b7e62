//! Tests of `backup --keep`, which deletes old backups, and of `backup --if-changed`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::{file_names, make_dir, path_str, sidecar};
use crate::client::program::{RunOutput, command, quorlite};
use crate::support::server::Server;

const PATTERN: &str = "app-%Y%m%d-%H%M%S.db";

fn backup(server: &Server, dir: &Path, options: &[&str]) -> RunOutput {
    let pattern = dir.join(PATTERN);
    quorlite(server, &[&["backup", "-o", path_str(&pattern), "--json"][..], options].concat()).run()
}

/// Takes a backup, then backdates its name and modification time to `year`. The sidecar
/// (`FILE.json`, which describes the backup) is renamed with it.
fn dated_backup(server: &Server, dir: &Path, year: u64, options: &[&str]) -> PathBuf {
    let printed = backup(server, dir, options).expect();
    let printed: Value = serde_json::from_str(&printed).expect("it is JSON");
    let taken = PathBuf::from(printed["path"].as_str().expect("a path"));
    let path = dir.join(format!("app-{year}0101-000000.db"));
    fs::rename(&taken, &path).expect("it can be renamed");
    fs::rename(format!("{}.json", path_str(&taken)), format!("{}.json", path_str(&path)))
        .expect("too");
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs((year - 1970) * 31_557_600);
    fs::File::options()
        .write(true)
        .open(&path)
        .and_then(|file| file.set_modified(at))
        .expect("set");
    path
}

fn backups(dir: &Path) -> Vec<String> {
    file_names(dir).into_iter().filter(|name| name.ends_with(".db")).collect()
}

#[test]
fn age_is_decided_by_sequence_number_not_by_clock() {
    let server = Server::fresh();
    let dir = make_dir(&server, "clock");
    // The clock went back from backup to backup.
    let first = dated_backup(&server, &dir, 2090, &[]);
    let second = dated_backup(&server, &dir, 2080, &[]);
    let third = dated_backup(&server, &dir, 2070, &[]);
    let number = |path: &Path| sidecar(path).expect("it has one")["sequence"].clone();
    assert_eq!([number(&first), number(&second), number(&third)], [1, 2, 3]);
    let printed: Value =
        serde_json::from_str(&backup(&server, &dir, &["--keep", "2"]).expect()).unwrap();
    assert_eq!(printed["removed"], json!([path_str(&first), path_str(&second)]));
    assert_eq!(printed["sequence"], json!(4));
    assert!(third.exists() && !first.exists() && !second.exists());
    assert_eq!(file_names(&dir).len(), 4, "sidecars go with their files: {:?}", file_names(&dir));
}

#[test]
fn the_newest_verified_backup_is_never_removed() {
    let server = Server::fresh();
    let dir = make_dir(&server, "verified");
    let old = dated_backup(&server, &dir, 2001, &[]);
    let verified = dated_backup(&server, &dir, 2002, &[]);
    let unverified = dated_backup(&server, &dir, 2003, &["--no-verify"]);
    backup(&server, &dir, &["--keep", "1", "--no-verify"]).expect();
    assert!(verified.exists() && !old.exists() && !unverified.exists(), "{:?}", file_names(&dir));
    assert_eq!(backups(&dir).len(), 2);
    // The verified backup may be deleted once a newer verified one exists.
    backup(&server, &dir, &["--keep", "1"]).expect();
    assert!(!verified.exists());
    assert_eq!(backups(&dir).len(), 1);
}

#[test]
fn keep_removes_only_intact_backups_of_the_pattern() {
    let server = Server::fresh();
    let dir = make_dir(&server, "others");
    let others = [
        "app-20010101.db",
        "app-20011301-000000.db",
        "app-20010101-000000.db.old",
        "xapp-20010101-000000.db",
        "app-20010101-000000.json",
        "notes.txt.json",
        "app-20060101-000000.db.json",
    ];
    for name in others {
        fs::write(dir.join(name), "{}").unwrap();
    }
    fs::create_dir(dir.join("app-20020101-000000.db")).unwrap();
    std::os::unix::fs::symlink("notes.txt.json", dir.join("app-20030101-000000.db")).unwrap();
    // Files that match the pattern: one without a sidecar, one with a wrong one, a lone sidecar.
    let stranger = dir.join("app-20900101-000000.db");
    fs::write(&stranger, "SQLite format 3\0").unwrap();
    let (dump, notes) = (dir.join("app-20910101-000000.db"), dir.join("app-20920101-000000.db"));
    fs::write(&dump, "PRAGMA foreign_keys=OFF;\n").unwrap();
    fs::write(&notes, "notes").unwrap();
    let shorter = dated_backup(&server, &dir, 2085, &[]);
    fs::write(&shorter, "changed").unwrap();
    let edited = dated_backup(&server, &dir, 2086, &[]);
    let mut bytes = fs::read(&edited).unwrap();
    bytes[4000] ^= 1;
    fs::write(&edited, bytes).unwrap();
    let old = dated_backup(&server, &dir, 2087, &[]);
    fs::write(dir.join("app-20050101-000000.db.json"), r#"{"sequence": 900, "sha256": ""}"#)
        .unwrap();
    let before = dated_backup(&server, &dir, 2004, &[]);
    let ran = backup(&server, &dir, &["--keep", "2"]);
    let (_, removed) = ran.stderr.split_once("; removed: ").unwrap();
    assert_eq!(removed.trim(), "app-20870101-000000.db", "{}", ran.stderr);
    assert!(!old.exists());
    for kept in [&before, &stranger, &dump, &notes, &shorter, &edited] {
        assert!(kept.exists(), "{}", kept.display());
    }
    let left = file_names(&dir);
    for name in others.into_iter().chain(["app-20020101-000000.db", "app-20030101-000000.db"]) {
        assert!(left.contains(&name.to_owned()), "{name} was removed: {left:?}");
    }
    assert!(!left.contains(&"app-20050101-000000.db.json".to_owned()), "{left:?}");
}

#[test]
fn matching_files_without_sidecars_are_not_removed() {
    let server = Server::fresh();
    let dir = make_dir(&server, "sales");
    let whole = server.get("/db/backup").body;
    for name in ["sales-2023.db", "sales-2024.db"] {
        fs::write(dir.join(name), &whole).unwrap();
    }
    let pattern = dir.join("sales-%Y.db");
    quorlite(&server, &["backup", "-o", path_str(&pattern), "--keep", "1"]).run().expect();
    assert_eq!(file_names(&dir).len(), 4, "{:?}", file_names(&dir));
}

#[test]
fn old_backups_with_non_utf8_names_are_removed() {
    let server = Server::fresh();
    let dir = make_dir(&server, "bytes");
    let path_for = |name: &[u8]| dir.join(OsStr::from_bytes(name));
    let run = || {
        let mut command = command(&dir);
        command.args(["-p", &server.http().port().to_string(), "backup", "--json"]);
        command.args(["--keep", "1", "-o"]).arg(path_for(b"\xff%Y.db"));
        let ran = command.output().expect("the client starts");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        serde_json::from_slice::<Value>(&ran.stdout).expect("it is JSON")
    };
    run();
    for name in raw_file_names(&dir) {
        let ending = if name.ends_with(b".json") { ".json" } else { "" };
        fs::rename(path_for(&name), path_for(&[b"\xff2001.db", ending.as_bytes()].concat()))
            .unwrap();
    }
    assert_eq!(run()["removed"].as_array().map(Vec::len), Some(1));
    assert_eq!(file_names(&dir).len(), 2, "{:?}", file_names(&dir));
}

fn raw_file_names(dir: &Path) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(dir).expect("the folder is there");
    entries.map(|entry| entry.expect("it can be read").file_name().into_vec()).collect()
}

#[test]
fn nothing_is_removed_when_the_new_backup_fails() {
    let mut server = Server::fresh();
    let dir = make_dir(&server, "failing");
    dated_backup(&server, &dir, 2001, &[]);
    dated_backup(&server, &dir, 2002, &[]);
    let before = file_names(&dir);
    server.kill9();
    backup(&server, &dir, &["--keep", "1"]).fails(3, "cannot reach");
    assert_eq!(file_names(&dir), before);
}

#[test]
fn nothing_is_done_when_nothing_changed() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let dir = make_dir(&server, "changes");
    let path = dir.join("app.db");
    let again = |options: &[&str]| {
        let output = ["backup", "-o", path_str(&path), "--if-changed", "--exit-unchanged"];
        quorlite(&server, &[&output[..], options].concat()).run().status
    };
    let (done, unchanged) = (Some(0), Some(10));
    assert_eq!(again(&[]), done, "there is none yet");
    let first = (fs::read(&path).unwrap(), fs::metadata(&path).unwrap().modified().unwrap());
    assert_eq!(again(&[]), unchanged);
    let second = (fs::read(&path).unwrap(), fs::metadata(&path).unwrap().modified().unwrap());
    assert_eq!(first, second);
    let ran = quorlite(&server, &["backup", "-o", path_str(&path), "--if-changed", "--json"]).run();
    assert!(ran.stderr.starts_with("unchanged: "), "{}", ran.stderr);
    let printed: Value = serde_json::from_str(&ran.expect()).unwrap();
    assert_eq!((&printed["unchanged"], &printed["sequence"]), (&json!(true), &json!(1)));
    server.execute(&["INSERT INTO a VALUES(1)"]);
    assert_eq!(again(&[]), done, "after a write");
    assert_eq!(again(&["--fmt", "delete"]), done, "in another form");
    assert_eq!(again(&["--fmt", "delete"]), unchanged);
    let loaded = fs::read(&path).unwrap();
    assert_eq!(server.request("POST", "/db/load", &[], &loaded).status(), 200);
    assert_eq!(again(&["--fmt", "delete"]), done, "after a restore");
    assert_eq!(again(&["--fmt", "delete"]), unchanged);
}

#[test]
fn if_changed_replaces_a_damaged_backup() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let dir = make_dir(&server, "whole");
    let path = dir.join("app.db");
    let sidecar_path = dir.join("app.db.json");
    let again = |options: &[&str]| {
        let output = ["backup", "-o", path_str(&path), "--if-changed", "--exit-unchanged"];
        quorlite(&server, &[&output[..], options].concat()).run().status
    };
    let (done, unchanged) = (Some(0), Some(10));
    assert_eq!([again(&[]), again(&[])], [done, unchanged]);
    let whole = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert_eq!([again(&[]), again(&[])], [done, unchanged], "deleted");
    fs::write(&path, &whole[..100]).unwrap();
    assert_eq!([again(&[]), again(&[])], [done, unchanged], "truncated");
    let mut flipped = whole.clone();
    flipped[5000] ^= 1;
    fs::write(&path, &flipped).unwrap();
    assert_eq!([again(&[]), again(&[])], [done, unchanged], "a bit flipped");
    fs::remove_file(&sidecar_path).unwrap();
    assert_eq!([again(&[]), again(&[])], [done, unchanged], "without a sidecar");
    let broken = [
        "",
        "\0\0",
        r#"{"sequence": 1, "sha256": ""}"#,
        r#"{"sequence": 1, "sha256": "", "etag": 5, "verified": true}"#,
        r#"{"sequence": 1, "sha256": "", "etag": "a\r\nb: c", "bytes": -1}"#,
    ];
    for broken in broken {
        fs::write(&sidecar_path, broken).unwrap();
        assert_eq!([again(&[]), again(&[])], [done, unchanged], "{broken}");
    }
    assert_eq!(again(&["--no-verify"]), unchanged, "a verified one is more than asked for");
    server.execute(&["INSERT INTO a VALUES(1)"]);
    assert_eq!([again(&["--no-verify"]), again(&["--no-verify"])], [done, unchanged]);
    assert_eq!([again(&[]), again(&[])], [done, unchanged], "an unverified one is less");
}

#[test]
fn if_changed_compares_with_the_newest_backup_of_a_pattern() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE a (x)"]);
    let dir = make_dir(&server, "newest");
    let first = dated_backup(&server, &dir, 2090, &[]);
    server.execute(&["INSERT INTO a VALUES(1)"]);
    let second = dated_backup(&server, &dir, 2001, &[]);
    let unchanged = backup(&server, &dir, &["--if-changed", "--keep", "1"]).expect();
    let unchanged: Value = serde_json::from_str(&unchanged).unwrap();
    assert_eq!(unchanged["path"], json!(path_str(&second)));
    assert_eq!(unchanged["removed"], json!([path_str(&first)]));
    fs::remove_file(&second).unwrap();
    backup(&server, &dir, &["--if-changed"]).expect();
    assert_eq!(backups(&dir).len(), 1, "the newest is gone, so there is a new one");
}
