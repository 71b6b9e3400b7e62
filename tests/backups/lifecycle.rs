//! Tests that existing backups stay safe when a cluster is lost, a leader is paused, a data
//! directory is rolled back, the clock is wrong, a file is altered, or a disk is swapped or
//! unmounted.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backups::restore::flags;
use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server, status, unpack};
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

/// Returns the values of table `t` in a backup.
fn values(target: &TestTarget, name: &str) -> Vec<String> {
    let copy = database::open(&target.unpack(name));
    database::rows(&copy, "SELECT v FROM t ORDER BY id")
}

fn insert(server: &Server, value: &str) -> Value {
    server.execute(&[&format!("INSERT INTO t(v) VALUES('{value}')")]);
    await_backup(server)
}

#[test]
fn a_new_cluster_keeps_the_backup_of_the_previous_cluster() {
    let target = TestTarget::new();
    let mut server = server(&target.config(&json!({})));
    insert(&server, "precious");
    server.kill9();
    fs::remove_dir_all(server.directory()).expect("the data is lost");
    server.start();
    server.execute(&["CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v)"]);
    await_backup(&server);
    let copies = target.backups();
    let kept = copies.iter().find(|name| *name != "b.gz").expect("it has another name");
    assert_eq!(values(&target, kept), [r#"Text("precious")"#]);
    server.await_line(&format!("it is kept as {kept}"));
    for value in ["one", "two", "three"] {
        insert(&server, value);
    }
    assert_eq!(target.backups(), copies, "its own copy is replaced as ever");
    // A new machine restores from this name, so it must hold the newest backup.
    assert_eq!(values(&target, "b.gz").len(), 3);
}

#[test]
fn a_backup_whose_mtime_has_changed_is_recognised_by_its_content() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({})));
    insert(&server, "one");
    // Shifts the modification time, as FAT does when daylight saving time begins.
    let path = target.dir().join("b.gz");
    let file = fs::File::options().write(true).open(&path).expect("it is there");
    let hour = std::time::Duration::from_secs(3600);
    let time = file.metadata().and_then(|metadata| metadata.modified()).expect("it has a time");
    file.set_modified(time + hour).expect("it can be set");
    insert(&server, "two");
    assert_eq!(target.backups(), ["b.gz"], "it was replaced as ever");
}

#[test]
fn an_unknown_file_under_the_backup_name_is_kept() {
    let target = TestTarget::new();
    fs::create_dir(target.dir()).expect("it can be made");
    fs::write(target.dir().join("b.gz"), "of rqlite").expect("it can be written");
    let server = server(&target.config(&json!({})));
    insert(&server, "one");
    insert(&server, "two");
    let copies = target.backups();
    assert_eq!(copies.len(), 2, "{copies:?}");
    let kept = copies.iter().find(|name| *name != "b.gz").expect("it has another name");
    assert_eq!(fs::read(target.dir().join(kept)).expect("it is there"), b"of rqlite");
}

#[test]
fn a_leader_that_was_paused_replaces_no_newer_backup() {
    let target = TestTarget::new();
    // The rate limit makes a backup take several seconds.
    let config = target.config(&json!({ "max_rate": "60K", "compress": "none" }));
    let first = server(&config);
    let join = first.raft().to_string();
    let others = ["2", "3"].map(|id| {
        let flags = ["-node-id", id, "-join", &join, "-auto-backup", &config];
        Options::default().flags(&flags).start()
    });
    first.execute(&["INSERT INTO t(v) VALUES(hex(randomblob(100000)))"]);
    let is_sending = || {
        let names = target.names();
        names.iter().any(|name| name.starts_with(".upload-") && name.ends_with("-b.gz"))
    };
    eventually("the copy is sent", WAIT_MAX, || is_sending().then_some(()));
    first.signal(Signal::STOP);
    let leader = eventually("another leads", WAIT_MAX, || {
        let leads = |node: &&Server| {
            node.get("/status?key=store.raft.state").text() == "\"Leader\"" && node.is_ready()
        };
        others.iter().find(leads)
    });
    insert(leader, "newer");
    let copy = || fs::read(target.dir().join("b.gz")).expect("it is there");
    let newer = copy();
    first.signal(Signal::CONT);
    eventually("it gives up", WAIT_MAX, || first.log().contains("failed to upload").then_some(()));
    await_backup(leader);
    assert!(copy() == newer, "the newer copy has been replaced");
    let backup = database::open(&target.dir().join("b.gz"));
    assert_eq!(database::rows(&backup, "SELECT v FROM t WHERE id=2"), [r#"Text("newer")"#]);
}

fn copy_all(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(done.expect("cp runs").success(), "{} cannot be copied", from.display());
}

#[test]
fn a_rolled_back_data_directory_is_backed_up_although_indexes_repeat() {
    let target = TestTarget::new();
    let mut server = server(&target.config(&json!({ "timestamp": true })));
    insert(&server, "monday");
    server.terminate(Signal::TERM);
    let saved = target.sibling("saved");
    copy_all(server.directory(), &saved);
    server.start();
    let friday = insert(&server, "friday");
    server.terminate(Signal::TERM);
    fs::remove_dir_all(server.directory()).expect("it can be removed");
    copy_all(&saved, server.directory());
    server.start();
    let again = insert(&server, "monday again");
    assert_eq!(again["last_index"], friday["last_index"], "the numbers come again");
    let name = again["last_name"].as_str().expect("a name");
    assert_eq!(values(&target, name), [r#"Text("monday")"#, r#"Text("monday again")"#]);
}

#[test]
fn a_clock_that_is_behind_at_boot_does_not_delay_backups() {
    let (target, faults) = (TestTarget::new(), Faults::prepare());
    let config = target.config(&json!({}));
    let mut server = Options::default()
        .flags(&["-auto-backup", &config])
        .environment(faults.environment("one"))
        .start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, v)"]);
    await_backup(&server);
    target.config(&json!({ "interval": "24h" }));
    let due = |server: &Server| -> Option<i64> {
        let due: jiff::Timestamp = status(server)["next_due"].as_str()?.parse().ok()?;
        Some(due.as_second())
    };
    let now = || jiff::Timestamp::now().as_second();
    let day = 24 * 3600;
    server.restart();
    let next = eventually("it is due", WAIT_MAX, || due(&server));
    assert!((next - now() - day).abs() < 600, "a day after the first");
    let behind = 30 * day;
    faults.begin("one", Fault::Clock(-i32::try_from(behind).expect("it is small")));
    server.restart();
    let next = eventually("it is due", WAIT_MAX, || due(&server));
    assert!(next - (now() - behind) <= 61, "nobody knows whether one was missed");
    assert_eq!(status(&server)["verified_age"], Value::Null, "it was taken in the future");
    faults.begin("one", Fault::Clock(0));
    eventually("the clock is right again", WAIT_MAX, || {
        (due(&server)? - now() > day / 2 && !status(&server)["verified_age"].is_null())
            .then_some(())
    });
}

/// Changes the rows in a backup and leaves it a valid database.
fn alter(target: &TestTarget, name: &str) {
    let unpacked = target.unpack(name);
    database::open(&unpacked).execute_batch("UPDATE t SET v='9000'").expect("it can be changed");
    let packed = Command::new("gzip").args(["-c", unpacked.to_str().expect("text")]).output();
    fs::write(target.dir().join(name), packed.expect("gzip runs").stdout).expect("written");
}

#[test]
fn an_altered_backup_is_skipped_for_the_previous_one() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({ "timestamp": true })));
    insert(&server, "1000");
    let newest = insert(&server, "2000")["last_name"].as_str().expect("a name").to_owned();
    drop(server);
    alter(&target, &newest);
    let sub = json!({ "dir": target.dir(), "name": "b.gz" });
    let restoring = || {
        let mut server = Options::default().build();
        let [flag, path] = flags(server.temp_dir(), &json!({ "type": "file", "sub": sub }));
        server.change_flags(&[&flag, &path]);
        server
    };
    let mut fresh = restoring();
    fresh.start();
    assert_eq!(fresh.query("SELECT v FROM t"), json!([["1000"]]));
    fresh.await_line("it has changed since it was stored");

    fs::write(target.dir().join("b.gz.catalogue.json"), "{\"version\"").expect("written");
    let mut fresh = restoring();
    assert!(!fresh.start_or_exit(), "nobody knows which copy is the newest");
    fresh.await_line("is not understood");
}

#[test]
fn rotated_disks_keep_separate_catalogues() {
    let target = TestTarget::new();
    let disks = ["a", "b"].map(|name| target.sibling(name));
    let mount = |disk: &Path| {
        fs::remove_file(target.dir()).ok();
        symlink(disk, target.dir()).expect("a link can be made");
    };
    disks.iter().for_each(|disk| fs::create_dir(disk).expect("it can be made"));
    mount(&disks[0]);
    let server = server(&target.config(&json!({ "timestamp": true, "keep": 2 })));
    for turn in 0..4 {
        mount(&disks[turn % 2]);
        for copy in 0..3 {
            insert(&server, &format!("{turn}.{copy}"));
        }
        let copies = eventually("old ones are removed", WAIT_MAX, || {
            let copies = target.backups();
            (copies.len() == 2).then_some(copies)
        });
        let listed = target.catalogue()["copies"].as_array().map(Vec::len);
        assert_eq!(listed, Some(copies.len()), "turn {turn}");
    }
}

#[test]
fn a_disk_that_was_not_mounted_at_boot_is_detected() {
    let target = TestTarget::new();
    let device = |path: &Path| fs::metadata(path).expect("it is there").dev();
    let candidates = ["/dev/shm", env!("CARGO_TARGET_TMPDIR")].map(Path::new);
    let other = candidates.into_iter().find(|dir| device(dir) != device(&std::env::temp_dir()));
    let disk = tempfile::tempdir_in(other.expect("there is a second file system"))
        .expect("a folder can be made");
    symlink(disk.path(), target.dir()).expect("a link can be made");
    let mut server = server(&target.config(&json!({})));
    assert_ne!(device(disk.path()), device(server.directory()), "these are two file systems");
    insert(&server, "one");
    server.terminate(Signal::TERM);
    let below = target.sibling("below");
    fs::create_dir(&below).expect("it can be made");
    fs::remove_file(target.dir()).expect("the disk goes");
    symlink(&below, target.dir()).expect("a link can be made");
    server.start();
    server.execute(&["INSERT INTO t(v) VALUES('two')"]);
    let error = eventually("it is missed", WAIT_MAX, || {
        status(&server)["last_error"].as_str().map(str::to_owned)
    });
    assert!(error.contains("was on another disk before: mount it"), "{error}");
    assert_eq!(fs::read_dir(&below).expect("it is there").count(), 0, "no copy went there");
    fs::remove_file(target.dir()).expect("a link can be removed");
    symlink(disk.path(), target.dir()).expect("the disk comes");
    await_backup(&server);
    unpack(&target.dir().join("b.gz"), &target.sibling("unpacked"));
}
