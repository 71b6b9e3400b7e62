//! Tests backups in small installations: on a small disk, on a file system with few features, on a
//! host that is off at night, and with a stale catalogue.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, counter, server, status};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::disk::Disk;
use crate::support::faults::{Fault, Faults};
use crate::support::programs::client_program;
use crate::support::server::Options;
use crate::support::skipping::has_strace;
use crate::support::{database, eventually};

/// The number of rows of table `t` in the newest backup.
fn newest_rows(target: &TestTarget, config: &str) -> i64 {
    let file = target.sibling("newest.db");
    fs::remove_file(&file).ok();
    let words = ["restore", "--from", config, "--newest-copy", "-o", "newest.db"];
    let output = quorlite_alone(&target.sibling(""), &words).run();
    assert_eq!(output.status, Some(0), "{output:?}");
    let count = database::open(&file).query_row("SELECT count(*) FROM t", [], |row| row.get(0));
    count.expect("it has the table")
}

#[test]
fn a_database_of_one_megabyte_does_everything_on_a_disk_of_32() {
    let (Some(disk), target) = (Disk::mount(32), TestTarget::new()) else { return };
    let config = target.config(&json!({
        "timestamp": true, "keep": 2, "log": "100ms", "interval": "1s", "min_free": null
    }));
    let options = Options::default().directory(&disk.path().join("node"));
    let server = options.flags(&["-auto-backup", &config]).start();
    server.execute(&["CREATE TABLE t AS SELECT randomblob(1000000) v"]);
    eventually("the archive is proven", WAIT_MAX, || {
        server.execute(&["INSERT INTO t VALUES(1)"]);
        status(&server)["log"]["proven"].as_str().map(drop)
    });
    for words in [
        &["execute", "VACUUM"][..],
        &["backup", "--vacuum", "-o", "copy.db"],
        &["restore", "--yes", "copy.db"],
        &["undo", "--yes"],
    ] {
        let output = quorlite(&server, words).run();
        assert_eq!(output.status, Some(0), "{words:?}: {output:?}");
    }
}

#[test]
fn a_host_that_was_off_at_the_time_of_its_first_backup_takes_it_at_the_next_start() {
    let (target, faults) = (TestTarget::new(), Faults::prepare());
    let config = target.config(&json!({ "interval": null, "schedule": "15 3 29 2 *" }));
    let options = Options::default().environment(faults.environment("one"));
    let mut server = options.flags(&["-auto-backup", &config]).start();
    server.execute(&["CREATE TABLE t AS SELECT 1 v"]);
    // The target records when the schedule began before it reports the next time.
    eventually("a schedule", WAIT_MAX, || status(&server)["next_due"].is_string().then_some(()));
    server.kill9();
    faults.begin("one", Fault::Clock(8 * 366 * 86_400));
    server.start();
    eventually("a backup", WAIT_MAX, || (counter(&server, "num_uploads_ok") == 1).then_some(()));
    assert_eq!(newest_rows(&target, &config), 1);
}

#[test]
fn neither_a_stale_catalogue_nor_a_verified_backup_hides_a_later_backup() {
    let target = TestTarget::new();
    let mut server = server(&target.config(&json!({ "timestamp": true })));
    await_backup(&server);
    server.kill9();
    let catalogue = target.dir().join("b.gz.catalogue.json");
    let stale = fs::read(&catalogue).unwrap();
    let config = target.config(&json!({ "timestamp": true, "verify": false }));
    server.start();
    server.execute(&["INSERT INTO t(v) VALUES('later')"]);
    await_backup(&server);
    let rows = server.value("SELECT count(*) FROM t");
    server.kill9();
    assert_eq!(newest_rows(&target, &config), rows);
    fs::write(&catalogue, stale).unwrap();
    assert_eq!(newest_rows(&target, &config), rows);
}

#[test]
fn files_are_written_without_chmod_links_or_renameat2() {
    if !has_strace() {
        return;
    }
    let target = TestTarget::new();
    let config = target.config(&json!({ "timestamp": true, "log": "50ms" }));
    let server = server(&config);
    await_backup(&server);
    // exFAT through FUSE, network shares and `rclone mount` each refuse some of these calls.
    let refusals = [
        "/^f?chmod(at)?$:error=EPERM",
        "/^link(at)?$:error=EPERM",
        "/^f?setxattr$:error=EOPNOTSUPP",
    ];
    let no_renameat2 = cfg!(target_arch = "x86_64").then_some("renameat2:error=EINVAL");
    for (file, words) in [
        ("cron.db", &["backup"][..]),
        ("cron.db", &["backup"]),
        ("past.db", &["restore", "--from", &config, "--at", "latest"]),
        ("copy.db", &["restore", "--from", &config, "--newest-copy"]),
    ] {
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-o", "/dev/null"]).current_dir(target.sibling(""));
        command.args(
            refusals.into_iter().chain(no_renameat2).map(|fault| format!("--inject={fault}")),
        );
        command.args([client_program(), "-H", &server.http().to_string()]);
        let output = command.args(words).args(["-o", file]).output().unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
        database::assert_intact(&target.sibling(file));
    }
}
