//! Tests that a new backup never overwrites a backup of another cluster or an unrelated database.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::crashes::has_strace;
use super::{assert_described, folder, names, said, sidecar, text};
use crate::client::fake::{Fake, reply};
use crate::client::program::{RunOutput, quorlite, quorlite_alone};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::server::Server;

/// The statement that the simulated application runs at each start.
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS t (v)";

/// Number of backup runs after the data loss.
const NIGHTS: usize = 10;

fn with_rows() -> Server {
    let server = Server::fresh();
    server.execute(&[SCHEMA, "INSERT INTO t VALUES('precious')"]);
    server
}

/// Wipes the data directory, restarts the server and recreates the schema.
fn lose(server: &mut Server) {
    server.kill9();
    fs::remove_dir_all(server.directory()).expect("it is there");
    server.start();
    server.execute(&[SCHEMA]);
}

fn backup(server: &Server, path: &Path, options: &[&str]) -> RunOutput {
    quorlite(server, &[&["backup", "-o", text(path)][..], options].concat()).run()
}

fn backup_as_json(server: &Server, path: &Path, options: &[&str]) -> Value {
    let printed = backup(server, path, &[&["--json"], options].concat()).expect();
    serde_json::from_str(&printed).expect("it is JSON")
}

fn rows(path: &Path) -> Vec<String> {
    database::rows(&database::open(path), "SELECT v FROM t")
}

/// Lists the old backups that were kept under other names.
fn kept(folder: &Path) -> Vec<PathBuf> {
    let of_backups = |name: &String| name.starts_with("app.db.") && !name.ends_with(".json");
    names(folder).into_iter().filter(of_backups).map(|name| folder.join(name)).collect()
}

#[test]
fn the_last_copy_of_a_lost_cluster_is_kept_beside_the_new_one() {
    let mut server = with_rows();
    let folder = folder(&server, "lost");
    let path = folder.join("app.db");
    assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null));
    let (old, old_sidecar) = (fs::read(&path).unwrap(), sidecar(&path));
    lose(&mut server);
    // `--if-changed` must not skip this backup, and `-q` must not hide the warning.
    let options = ["--if-changed", "--exit-unchanged", "--json", "-q"];
    let ran = backup(&server, &path, &options);
    let [kept] = &kept(&folder)[..] else { panic!("{:?}", names(&folder)) };
    let said = format!(
        "the old {} is a backup of another cluster: it is kept as {}",
        text(&path),
        text(kept)
    );
    assert!(ran.stderr.starts_with(&said), "{}", ran.stderr);
    assert_eq!(ran.stderr.lines().count(), 1, "{}", ran.stderr);
    let printed: Value = serde_json::from_str(&ran.expect()).unwrap();
    assert_eq!(printed["kept_aside"], json!(text(kept)));
    assert!(text(kept).contains("app.db.of-another-cluster-"), "{}", text(kept));
    assert!(fs::read(kept).unwrap() == old && sidecar(kept) == old_sidecar);
    let before = names(&folder);
    assert_eq!(before.len(), 4, "{before:?}");
    for night in 0..NIGHTS {
        server.execute(&[&format!("INSERT INTO t VALUES({night})")]);
        let printed = backup_as_json(&server, &path, &["--if-changed"]);
        assert_eq!((&printed["kept_aside"], &printed["unchanged"]), (&json!(null), &json!(null)));
    }
    assert_eq!(names(&folder), before);
    assert_eq!(rows(&path).len(), NIGHTS);
    quorlite(&server, &["restore", text(kept)]).run().expect();
    assert_eq!(server.query("SELECT v FROM t"), json!([["precious"]]));
    // Lose the data a second time on the same day.
    lose(&mut server);
    backup(&server, &path, &[]).expect();
    assert_eq!(names(&folder).len(), 6, "{:?}", names(&folder));
    assert!(fs::read(kept).unwrap() == old, "the first one is still there");
}

#[test]
fn keep_counts_and_removes_copies_of_its_own_cluster_only() {
    let mut server = with_rows();
    let folder = folder(&server, "keep");
    let pattern = folder.join("app-%Y%m%d-%H%M%S.db");
    // Rename each backup, because runs within one second would get the same name.
    let night = |server: &Server, year: usize| {
        let ran = backup(server, &pattern, &["--keep", "3", "--json"]);
        let said = ran.stderr.clone();
        let printed: Value = serde_json::from_str(&ran.expect()).unwrap();
        let taken = printed["path"].as_str().expect("a path");
        let path = folder.join(format!("app-{year}0101-000000.db"));
        fs::rename(taken, &path).unwrap();
        fs::rename(format!("{taken}.json"), format!("{}.json", text(&path))).unwrap();
        (path, said)
    };
    let old: Vec<PathBuf> = (2001..2005).map(|year| night(&server, year).0).collect();
    assert!(!old[0].exists(), "three are kept");
    lose(&mut server);
    for year in 2010..2010 + NIGHTS {
        let (_, said) = night(&server, year);
        assert!(said.ends_with("; 3 backups of other clusters stay\n"), "{said}");
    }
    assert_eq!(names(&folder).len(), 2 * (3 + 3), "{:?}", names(&folder));
    for old in &old[1..] {
        assert_eq!(rows(old), ["Text(\"precious\")"]);
    }
    let unchanged = backup(&server, &pattern, &["--keep", "1", "--if-changed"]);
    assert!(unchanged.stderr.starts_with("unchanged: "), "{}", unchanged.stderr);
    assert!(unchanged.stderr.ends_with("; 3 backups of other clusters stay\n"));
    assert_eq!(names(&folder).len(), 2 * (3 + 1), "{:?}", names(&folder));
}

#[test]
fn a_database_that_is_no_copy_of_this_cluster_is_kept() {
    let server = with_rows();
    let folder = folder(&server, "strangers");
    let own = database::create(&folder.join("own"), "CREATE TABLE own(a)");
    let packed = server.get("/db/backup?compress").body;
    let dump = server.get("/db/backup?fmt=sql").body;
    for (name, bytes) in [("plain.db", &own), ("packed.db", &packed), ("dump.db", &dump)] {
        let path = folder.join(name);
        fs::write(&path, bytes).unwrap();
        let kept = backup_as_json(&server, &path, &[])["kept_aside"].clone();
        let kept = Path::new(kept.as_str().expect("it is kept"));
        assert!(text(kept).contains(&format!("{name}.of-unknown-origin-")), "{}", text(kept));
        assert!(fs::read(kept).unwrap() == *bytes && sidecar(kept).is_none(), "{name}");
        assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null), "{name}");
    }
    // Replace a backup with another database and leave its sidecar in place.
    let path = folder.join("plain.db");
    fs::write(&path, &own).unwrap();
    let ran = backup(&server, &path, &[]);
    assert!(ran.stderr.contains("plain.db has changed since it was taken"), "{}", ran.stderr);
    ran.expect();
    let left = names(&folder);
    let changed = left.iter().find(|name| name.starts_with("plain.db.changed-")).unwrap();
    assert!(fs::read(folder.join(changed)).unwrap() == own);
    assert!(sidecar(&folder.join(changed)).is_none(), "it would describe another file");
}

#[test]
fn what_holds_no_database_is_replaced() {
    let server = with_rows();
    let folder = folder(&server, "notes");
    let path = folder.join("app.db");
    // Scripts often create an empty file first to reserve the name.
    for bytes in ["", "notes"] {
        fs::write(&path, bytes).unwrap();
        fs::remove_file(folder.join("app.db.json")).ok();
        assert_eq!(backup_as_json(&server, &path, &[])["kept_aside"], json!(null), "{bytes}");
        assert_eq!(names(&folder), ["app.db", "app.db.json"], "{bytes}");
    }
}

#[test]
fn copies_of_a_server_without_tags_replace_each_other() {
    let server = with_rows();
    let folder = folder(&server, "tagless");
    let copy = server.get("/db/backup").body;
    let length = copy.len().to_string();
    let fake = Fake::start(move |_| reply("200 OK", &[("Content-Length", &length)], &copy));
    let port = fake.address.port().to_string();
    for _ in 0..3 {
        quorlite_alone(&folder, &["-p", &port, "backup", "-o", "app.db"]).run().expect();
    }
    assert_eq!(names(&folder), ["app.db", "app.db.json"]);
    // After a migration to quorlited, the last backup of the old server is kept.
    let path = folder.join("app.db");
    for _ in 0..3 {
        backup(&server, &path, &[]).expect();
    }
    assert_eq!(names(&folder).len(), 4, "{:?}", names(&folder));
}

#[test]
fn a_copy_that_cannot_be_kept_is_not_replaced() {
    let mut server = with_rows();
    let folder = folder(&server, "refused");
    // The name is short enough for the temporary suffixes, but too long to be renamed aside.
    let path = folder.join("a".repeat(235));
    backup(&server, &path, &[]).expect();
    let (before, old, old_sidecar) = (names(&folder), fs::read(&path).unwrap(), sidecar(&path));
    lose(&mut server);
    let ran = backup(&server, &path, &[]);
    ran.fails(8, "it is a backup of another cluster, and cannot be kept as ");
    assert!(ran.stderr.contains("move it away, or give the new backup another name"));
    assert_eq!(names(&folder), before);
    assert!(fs::read(&path).unwrap() == old && sidecar(&path) == old_sidecar);
}

#[test]
fn a_kill_or_failure_at_each_step_never_loses_the_old_copy() {
    if !has_strace() {
        return;
    }
    let mut server = with_rows();
    let saved = folder(&server, "saved");
    backup(&server, &saved.join("app.db"), &[]).expect();
    let old = fs::read(saved.join("app.db")).unwrap();
    lose(&mut server);
    let port = server.http().port().to_string();
    let steps = [("fsync", 5), ("linkat", 2), ("rename", 3), ("unlink", 2)];
    let steps = steps.iter().flat_map(|(call, times)| (1..=*times).map(move |at| (*call, at)));
    for (call, when) in steps {
        for effect in ["signal=KILL", "error=EIO"] {
            let inject = format!("{call}:{effect}:when={when}");
            let folder = folder(&server, &inject.replace([':', '='], "-"));
            for name in ["app.db", "app.db.json"] {
                fs::copy(saved.join(name), folder.join(name)).unwrap();
            }
            let path = folder.join("app.db");
            let mut command = Command::new("strace");
            command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("inject={inject}")]);
            command.arg(client_program()).args(["-p", &port, "backup", "-o", text(&path)]);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
            let mut child = command.spawn().expect("strace starts");
            let said = said(&mut child);
            let status = child.wait().unwrap().code();
            assert!(path.exists(), "{inject}: {said}");
            assert_described(&path, &inject);
            let is_old = |path: &PathBuf| fs::read(path).unwrap() == old;
            assert!(is_old(&path) || kept(&folder).iter().any(is_old), "{inject}: {said}");
            if status == Some(8) && is_old(&path) {
                assert_eq!(names(&folder), ["app.db", "app.db.json"], "{inject}: {said}");
            }
            // If writing the sidecar failed, the new backup's origin is unknown, so that backup is
            // kept too. After a kill, its origin is still known.
            let is_undescribed = status == Some(8) && sidecar(&path).is_none();
            backup(&server, &path, &[]).expect();
            backup(&server, &path, &[]).expect();
            let kept = kept(&folder);
            assert_eq!(kept.iter().filter(|path| is_old(path)).count(), 1, "{inject}: {kept:?}");
            assert_eq!(kept.len(), 1 + usize::from(is_undescribed), "{inject}: {kept:?}, {said}");
        }
    }
}
