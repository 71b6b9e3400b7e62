//! Tests targets that fail: the node must keep running, report the error, retry with backoff, and
//! recover when the target does.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, counter, server, status};
use crate::support::disk::Disk;
use crate::support::eventually;

#[test]
fn a_file_in_place_of_the_directory_is_an_error_until_it_is_removed() {
    let target = TestTarget::new();
    fs::write(target.dir(), "in the way").expect("a file can be written");
    let server = server(&target.config(&json!({ "interval": "1h" })));
    server.await_line("automatic backups have nowhere to go yet");
    let report = eventually("three failures", WAIT_MAX, || {
        let report = status(&server);
        (report["failures"].as_u64() >= Some(4)).then_some(report)
    });
    let error = report["last_error"].as_str().expect("a sentence");
    assert!(error.contains("copies"), "{error}");
    server.await_line("failed to upload to dir:");
    assert!(counter(&server, "num_uploads_fail") >= 2 && counter(&server, "num_sum_get_fail") >= 2);
    server.execute(&["INSERT INTO t(v) VALUES(1)"]);
    fs::remove_file(target.dir()).expect("it is there");
    fs::create_dir(target.dir()).expect("it can be made");
    let report = eventually("a backup", WAIT_MAX, || {
        let report = status(&server);
        (report["failures"] == 0).then_some(report)
    });
    assert_eq!(report["last_error"], json!(null));
    assert_eq!(target.backups(), ["b.gz"]);
}

#[test]
fn failures_are_retried_with_pauses_that_grow() {
    let target = TestTarget::new();
    fs::write(target.dir(), "in the way").expect("a file can be written");
    let begin = std::time::Instant::now();
    let server = server(&target.config(&json!({ "interval": "1h" })));
    eventually("some failures", WAIT_MAX, || {
        (status(&server)["failures"].as_u64() >= Some(4)).then_some(())
    });
    assert!(begin.elapsed() > Duration::from_secs(2), "three pauses of 1, 2 and 4 s lie between");
    let next = status(&server)["next_due"].clone();
    assert!(next.as_str().is_some_and(|text| text.starts_with("20")), "{next}");
}

#[test]
fn a_missing_directory_is_a_failure_until_it_returns() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({})));
    server.await_line("the backup directory did not exist and was created");
    await_backup(&server);
    // Simulate an unmounted disk. If the server recreated the directory, it would write to the
    // wrong disk.
    fs::remove_dir_all(target.dir()).expect("it is there");
    let error = eventually("a failure", WAIT_MAX, || {
        status(&server)["last_error"].as_str().map(str::to_owned)
    });
    assert!(error.contains("does not exist: mount its disk, or create"), "{error}");
    assert!(!target.dir().exists(), "it is not made anew");
    fs::create_dir(target.dir()).expect("it can be made");
    await_backup(&server);
    eventually("the copy is there again", WAIT_MAX, || {
        (target.backups() == ["b.gz"]).then_some(())
    });
}

#[test]
fn a_full_disk_leaves_the_old_backup_and_no_partial_file() {
    let Some(disk) = Disk::mount(8) else { return };
    let target = TestTarget::new();
    let dir = disk.path().join("copies");
    let sub = json!({ "dir": dir, "name": "b" });
    let server = server(&target.config(&json!({ "sub": sub, "compress": "none" })));
    await_backup(&server);
    let old = fs::read(dir.join("b")).expect("it is there");
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(3000000))"]);
    await_backup(&server);
    let large = fs::read(dir.join("b")).expect("it is there");
    assert!(large.len() > old.len());
    disk.fill(1 << 20);
    server.execute(&["INSERT INTO t(v) VALUES(1)"]);
    let report = eventually("no room is told of", WAIT_MAX, || {
        let report = status(&server);
        (report["failures"].as_u64() >= Some(2)).then_some(report)
    });
    let error = report["last_error"].as_str().expect("a sentence");
    assert!(error.contains("not enough free space at the target"), "{error}");
    assert!(fs::read(dir.join("b")).is_ok_and(|bytes| bytes == large), "the old copy stays");
    assert!(!dir.join(".upload-b").exists());
    disk.release();
    await_backup(&server);
}

#[test]
fn keeping_fewer_backups_frees_space_on_a_full_disk() {
    let Some(disk) = Disk::mount(8) else { return };
    let target = TestTarget::new();
    let sub = json!({ "dir": disk.path().join("copies"), "name": "b" });
    let config = |keep: u32| {
        let more = json!({ "sub": sub, "compress": "none", "timestamp": true, "keep": keep });
        target.config(&more)
    };
    let mut server = server(&config(3));
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(2200000))"]);
    for turn in 0..4 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
        let skip_count = || counter(&server, "num_uploads_skipped");
        let before = skip_count();
        eventually("a copy, or no room", WAIT_MAX, || {
            (status(&server)["failures"] != 0 || skip_count() >= before + 2).then_some(())
        });
    }
    let error = eventually("it is full", WAIT_MAX, || {
        status(&server)["last_error"].as_str().map(str::to_owned)
    });
    assert!(error.contains("not enough free space at the target"), "{error}");
    config(1);
    server.restart();
    await_backup(&server);
}

#[test]
fn retries_do_not_copy_the_database_again() {
    let target = TestTarget::new();
    let server = server(&target.exec_config(&json!({ "command": "exit 1" }), &json!({})));
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(3000000))"]);
    let begun = status(&server)["failures"].as_u64().expect("a number");
    eventually("more failures", WAIT_MAX, || {
        (status(&server)["failures"].as_u64() >= Some(begun + 3)).then_some(())
    });
    let written = server.get("/status?key=store.quorlite.written").json();
    let written = written["backups"].as_u64().expect("a number");
    assert!((3_000_000..6_000_000).contains(&written), "{written}");
}

#[test]
fn a_lack_of_space_for_staging_is_reported_before_any_work() {
    let target = TestTarget::new();
    let sub = json!({ "command": "cat >/dev/null" });
    let server = server(&target.exec_config(&sub, &json!({ "min_free": "9000T" })));
    let report = eventually("a failure", WAIT_MAX, || {
        let report = status(&server);
        (report["failures"].as_u64() >= Some(1)).then_some(report)
    });
    let error = report["last_error"].as_str().expect("a sentence");
    assert!(error.contains("not enough free space for the backup in"), "{error}");
    assert!(!server.directory().join("auto-backup.tmp").exists());
    server.execute(&["INSERT INTO t(v) VALUES(1)"]);
}

#[test]
fn a_truncated_backup_is_listed_as_broken_also_after_a_restart() {
    let target = TestTarget::new();
    let mut server = server(&target.config(&json!({ "timestamp": true })));
    let name = await_backup(&server)["last_name"].as_str().expect("a name").to_owned();
    fs::write(target.dir().join(&name), [0; 10]).expect("a file can be written");
    for _ in 0..2 {
        await_backup(&server);
        let all = server.get("/overview").json();
        let leader = &all["members"][all["leader"].as_str().expect("it leads")];
        let copies = leader["backups"][0]["copies"].as_array().expect("a list");
        assert!(copies.iter().any(|copy| copy["name"] == name), "{all}");
        for copy in copies {
            let is_cut = copy["name"] == name;
            assert_eq!((&copy["broken"], &copy["verified"]), (&json!(is_cut), &json!(!is_cut)));
        }
        server.restart();
    }
}
