//! Tests that a new backup never overwrites a backup of another cluster or an unrelated database.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{assert_sidecar_matches, file_names, make_dir, path_str, read_stderr, sidecar};
use crate::client::fake::{Fake, reply};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::has_strace;

/// The statement that the simulated application runs at each start.
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS t (v)";

/// Number of backup runs after the data loss.
const NIGHTS: usize = 10;

fn server_with_rows() -> Server {
    let server = Server::fresh();
    server.execute(&[SCHEMA, "INSERT INTO t VALUES('precious')"]);
    server
}

/// Wipes the data directory, restarts the server and recreates the schema.
fn lose_data(server: &mut Server) {
    server.kill9();
    fs::remove_dir_all(server.directory()).expect("it is there");
    server.start();
    server.execute(&[SCHEMA]);
}

fn backup(server: &Server, path: &Path, options: &[&str]) -> RunOutput {
    quorlite(server, &[&["backup", "-o", path_str(path)][..], options].concat()).run()
}

fn backup_as_json(server: &Server, path: &Path, options: &[&str]) -> Value {
    let printed = backup(server, path, &[&["--json"], options].concat()).expect();
    serde_json::from_str(&printed).expect("it is JSON")
}

fn rows(path: &Path) -> Vec<String> {
    database::rows(&database::open(path), "SELECT v FROM t")
}

/// Lists the old backups that were kept under other names.
fn kept_backups(dir: &Path) -> Vec<PathBuf> {
    let is_backup = |name: &String| name.starts_with("app.db.") && !name.ends_with(".json");
    file_names(dir).into_iter().filter(is_backup).map(|name| dir.join(name)).collect()
}

#[test]
fn the_last_backup_of_a_lost_cluster_is_kept_under_another_name() {
    let mut server = server_with_rows();
    let dir = make_dir(&server, "lost");
    let path = dir.join("app.db");
    assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null));
    let (old, old_sidecar) = (fs::read(&path).unwrap(), sidecar(&path));
    lose_data(&mut server);
    // `--if-changed` must not skip this backup, and `-q` must not hide the warning.
    let options = ["--if-changed", "--exit-unchanged", "--json", "-q"];
    let ran = backup(&server, &path, &options);
    let [kept] = &kept_backups(&dir)[..] else { panic!("{:?}", file_names(&dir)) };
    let warning = format!(
        "the old {} is a backup of another cluster: it is kept as {}",
        path_str(&path),
        path_str(kept)
    );
    assert!(ran.stderr.starts_with(&warning), "{}", ran.stderr);
    assert_eq!(ran.stderr.lines().count(), 1, "{}", ran.stderr);
    let printed: Value = serde_json::from_str(&ran.expect()).unwrap();
    assert_eq!(printed["kept_aside"], json!(path_str(kept)));
    assert!(path_str(kept).contains("app.db.of-another-cluster-"), "{}", path_str(kept));
    assert!(fs::read(kept).unwrap() == old && sidecar(kept) == old_sidecar);
    let before = file_names(&dir);
    assert_eq!(before.len(), 4, "{before:?}");
    for night in 0..NIGHTS {
        server.execute(&[&format!("INSERT INTO t VALUES({night})")]);
        let printed = backup_as_json(&server, &path, &["--if-changed"]);
        assert_eq!((&printed["kept_aside"], &printed["unchanged"]), (&json!(null), &json!(null)));
    }
    assert_eq!(file_names(&dir), before);
    assert_eq!(rows(&path).len(), NIGHTS);
    quorlite(&server, &["restore", path_str(kept)]).run().expect();
    assert_eq!(server.query("SELECT v FROM t"), json!([["precious"]]));
    // Lose the data a second time on the same day.
    lose_data(&mut server);
    backup(&server, &path, &[]).expect();
    assert_eq!(file_names(&dir).len(), 6, "{:?}", file_names(&dir));
    assert!(fs::read(kept).unwrap() == old, "the first one is still there");
}

#[test]
fn keep_counts_and_removes_only_backups_of_the_same_cluster() {
    let mut server = server_with_rows();
    let dir = make_dir(&server, "keep");
    let pattern = dir.join("app-%Y%m%d-%H%M%S.db");
    // Rename each backup, because runs within one second would get the same name.
    let night = |server: &Server, year: usize| {
        let ran = backup(server, &pattern, &["--keep", "3", "--json"]);
        let stderr = ran.stderr.clone();
        let printed: Value = serde_json::from_str(&ran.expect()).unwrap();
        let taken = printed["path"].as_str().expect("a path");
        let path = dir.join(format!("app-{year}0101-000000.db"));
        fs::rename(taken, &path).unwrap();
        fs::rename(format!("{taken}.json"), format!("{}.json", path_str(&path))).unwrap();
        (path, stderr)
    };
    let old: Vec<PathBuf> = (2001..2005).map(|year| night(&server, year).0).collect();
    assert!(!old[0].exists(), "three are kept");
    lose_data(&mut server);
    for year in 2010..2010 + NIGHTS {
        let (_, stderr) = night(&server, year);
        assert!(stderr.ends_with("; 3 backups of other clusters stay\n"), "{stderr}");
    }
    assert_eq!(file_names(&dir).len(), 2 * (3 + 3), "{:?}", file_names(&dir));
    for old in &old[1..] {
        assert_eq!(rows(old), ["Text(\"precious\")"]);
    }
    let unchanged = backup(&server, &pattern, &["--keep", "1", "--if-changed"]);
    assert!(unchanged.stderr.starts_with("unchanged: "), "{}", unchanged.stderr);
    assert!(unchanged.stderr.ends_with("; 3 backups of other clusters stay\n"));
    assert_eq!(file_names(&dir).len(), 2 * (3 + 1), "{:?}", file_names(&dir));
}

#[test]
fn a_database_of_unknown_origin_is_kept() {
    let server = server_with_rows();
    let dir = make_dir(&server, "strangers");
    let unrelated = database::create(&dir.join("own"), "CREATE TABLE own(a)");
    let packed = server.get("/db/backup?compress").body;
    let dump = server.get("/db/backup?fmt=sql").body;
    for (name, bytes) in [("plain.db", &unrelated), ("packed.db", &packed), ("dump.db", &dump)] {
        let path = dir.join(name);
        fs::write(&path, bytes).unwrap();
        let kept = backup_as_json(&server, &path, &[])["kept_aside"].clone();
        let kept = Path::new(kept.as_str().expect("it is kept"));
        assert!(
            path_str(kept).contains(&format!("{name}.of-unknown-origin-")),
            "{}",
            path_str(kept)
        );
        assert!(fs::read(kept).unwrap() == *bytes && sidecar(kept).is_none(), "{name}");
        assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null), "{name}");
    }
    // Replace a backup with another database and leave its sidecar in place.
    let path = dir.join("plain.db");
    fs::write(&path, &unrelated).unwrap();
    let ran = backup(&server, &path, &[]);
    assert!(ran.stderr.contains("plain.db has changed since it was taken"), "{}", ran.stderr);
    ran.expect();
    let left = file_names(&dir);
    let changed = left.iter().find(|name| name.starts_with("plain.db.changed-")).unwrap();
    assert!(fs::read(dir.join(changed)).unwrap() == unrelated);
    assert!(sidecar(&dir.join(changed)).is_none(), "it would describe another file");
}

#[test]
fn a_file_that_is_not_a_database_is_replaced() {
    let server = server_with_rows();
    let dir = make_dir(&server, "notes");
    let path = dir.join("app.db");
    // Scripts often create an empty file first to reserve the name.
    for bytes in ["", "notes"] {
        fs::write(&path, bytes).unwrap();
        fs::remove_file(dir.join("app.db.json")).ok();
        assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null), "{bytes}");
        assert_eq!(file_names(&dir), ["app.db", "app.db.json"], "{bytes}");
    }
}

#[test]
fn backups_of_a_server_without_etags_replace_each_other() {
    let server = server_with_rows();
    let dir = make_dir(&server, "tagless");
    let copy = server.get("/db/backup").body;
    let length = copy.len().to_string();
    let fake = Fake::start(move |_| reply("200 OK", &[("Content-Length", &length)], &copy));
    let port = fake.address.port().to_string();
    for _ in 0..3 {
        quorlite_alone(&dir, &["-p", &port, "backup", "-o", "app.db"]).run().expect();
    }
    assert_eq!(file_names(&dir), ["app.db", "app.db.json"]);
    // After a migration to quorlited, the last backup of the old server is kept.
    let path = dir.join("app.db");
    for _ in 0..3 {
        backup(&server, &path, &[]).expect();
    }
    assert_eq!(file_names(&dir).len(), 4, "{:?}", file_names(&dir));
}

#[test]
fn a_backup_that_cannot_be_renamed_aside_is_not_replaced() {
    let mut server = server_with_rows();
    let dir = make_dir(&server, "refused");
    // The name is short enough for the temporary suffixes, but too long to be renamed aside.
    let path = dir.join("a".repeat(235));
    backup(&server, &path, &[]).expect();
    let (before, old, old_sidecar) = (file_names(&dir), fs::read(&path).unwrap(), sidecar(&path));
    lose_data(&mut server);
    let ran = backup(&server, &path, &[]);
    ran.fails(8, "it is a backup of another cluster, and cannot be kept as ");
    assert!(ran.stderr.contains("move it away, or give the new backup another name"));
    assert_eq!(file_names(&dir), before);
    assert!(fs::read(&path).unwrap() == old && sidecar(&path) == old_sidecar);
}

#[test]
fn a_kill_or_failure_at_each_step_never_loses_the_old_backup() {
    if !has_strace() {
        return;
    }
    let mut server = server_with_rows();
    let saved = make_dir(&server, "saved");
    backup(&server, &saved.join("app.db"), &[]).expect();
    let old = fs::read(saved.join("app.db")).unwrap();
    lose_data(&mut server);
    let port = server.http().port().to_string();
    let steps = [("fsync", 5), ("linkat", 2), ("rename", 3), ("unlink", 2)];
    let steps = steps.iter().flat_map(|(call, times)| (1..=*times).map(move |at| (*call, at)));
    for (call, when) in steps {
        for effect in ["signal=KILL", "error=EIO"] {
            let inject = format!("{call}:{effect}:when={when}");
            let dir = make_dir(&server, &inject.replace([':', '='], "-"));
            for name in ["app.db", "app.db.json"] {
                fs::copy(saved.join(name), dir.join(name)).unwrap();
            }
            let path = dir.join("app.db");
            let mut command = Command::new("strace");
            command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("inject={inject}")]);
            command.arg(client_program()).args(["-p", &port, "backup", "-o", path_str(&path)]);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
            let mut child = command.spawn().expect("strace starts");
            let stderr = read_stderr(&mut child);
            let status = child.wait().unwrap().code();
            assert!(path.exists(), "{inject}: {stderr}");
            assert_sidecar_matches(&path, &inject);
            let is_old = |path: &PathBuf| fs::read(path).unwrap() == old;
            assert!(is_old(&path) || kept_backups(&dir).iter().any(is_old), "{inject}: {stderr}");
            if status == Some(8) && is_old(&path) {
                assert_eq!(file_names(&dir), ["app.db", "app.db.json"], "{inject}: {stderr}");
            }
            // If writing the sidecar failed, the new backup's origin is unknown, so that backup is
            // kept too. After a kill, its origin is still known.
            let is_undescribed = status == Some(8) && sidecar(&path).is_none();
            backup(&server, &path, &[]).expect();
            backup(&server, &path, &[]).expect();
            let kept = kept_backups(&dir);
            assert_eq!(kept.iter().filter(|path| is_old(path)).count(), 1, "{inject}: {kept:?}");
            assert_eq!(kept.len(), 1 + usize::from(is_undescribed), "{inject}: {kept:?}, {stderr}");
        }
    }
}
