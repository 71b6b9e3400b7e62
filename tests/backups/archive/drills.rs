//! Tests clusters that are restored from a target and then back up to the same target, as in a
//! restore drill. Such a cluster descends only from the state that it loaded, and must not hide
//! later writes of the original cluster.

use std::fs;

use serde_json::{Value, json};

use super::diverged_timelines::{
    LATEST, auto_restore_flags, offered_timelines, run_client_on, write_and_back_up,
};
use super::{
    archive_fields, assert_refused, await_archived, client, contents, restored, restored_after,
    start_archiving,
};
use crate::backups::test_target::TestTarget;
use crate::support::server::{Options, Server};

/// Adds a row that is in the archive but in no backup, and returns the database's contents.
fn write_to_log(server: &Server) -> Vec<String> {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(server);
    contents(server)
}

/// Starts a cluster with `-auto-restore`, which backs up to the same target.
fn start_restored(target: &TestTarget, more: &Value) -> Server {
    let ([flag, file], config) = (auto_restore_flags(target, more), target.sibling("backup.json"));
    let server =
        Options::default().flags(&[&flag, &file, "-auto-backup", config.to_str().unwrap()]).start();
    run_client_on(&server, target, &["backups", "now"]);
    server
}

#[test]
fn the_advice_after_restoring_a_backup_recovers_the_archived_writes() {
    let target = TestTarget::new();
    let old = start_archiving(&target.config(&archive_fields()));
    write_and_back_up(&old, &target);
    let lost = write_to_log(&old);
    drop(old);
    let new =
        Options::default().flags(&["-auto-backup", &target.config(&archive_fields())]).start();
    let (_, _, log) = client(&target, &["-H", &new.http().to_string(), "restore", "--newest-copy"]);
    run_client_on(&new, &target, &["backups", "now"]);
    assert_ne!(contents(&new), lost);
    assert_eq!(restored(&target, &LATEST), Ok(lost.clone()));
    let advice = log.split_once("give the client ").unwrap().1.split(' ').take(3);
    run_client_on(&new, &target, &["restore"].into_iter().chain(advice).collect::<Vec<_>>());
    assert_eq!(contents(&new), lost);
    let now = write_and_back_up(&new, &target);
    assert_eq!(restored(&target, &LATEST), Ok(now));
}

#[test]
fn no_way_of_restoring_claims_writes_that_it_has_not_loaded() {
    for way in ["newest copy", "moment", "copy by HTTP", "client's backup"] {
        let target = TestTarget::new();
        let (config, saved) = (target.config(&archive_fields()), target.sibling("saved.db"));
        let old = start_archiving(&config);
        write_and_back_up(&old, &target);
        run_client_on(&old, &target, &["backup", "-o", saved.to_str().unwrap()]);
        let copy = crate::backups::test_target::status(&old)["last_name"].take();
        let copy = fs::read(target.dir().join(copy.as_str().unwrap())).unwrap();
        let next = (await_archived(&old) + 1).to_string();
        let lost = write_to_log(&old);
        drop(old);
        let new = Options::default().flags(&["-auto-backup", &config]).start();
        match way {
            "newest copy" => run_client_on(&new, &target, &["restore", "--newest-copy"]),
            "moment" => run_client_on(&new, &target, &["restore", "--before", &next]),
            "copy by HTTP" => new.post_bytes("/db/load", &copy).text(),
            _ => run_client_on(&new, &target, &["restore", saved.to_str().unwrap()]),
        };
        run_client_on(&new, &target, &["backups", "now"]);
        assert_eq!(restored(&target, &LATEST), Ok(lost.clone()), "{way}");
        let now = write_and_back_up(&new, &target);
        let (_, question) = restored(&target, &LATEST).unwrap_err();
        let by_name = |name| restored(&target, &["--at", "latest", "--timeline", name]).unwrap();
        let offered: Vec<_> = offered_timelines(&question).into_iter().map(by_name).collect();
        assert_eq!(offered, [now, lost], "{way}");
    }
}

#[test]
fn a_drill_that_wrote_nothing_is_no_diverged_timeline() {
    let target = TestTarget::new();
    let production = start_archiving(&target.config(&archive_fields()));
    write_and_back_up(&production, &target);
    drop(start_restored(&target, &json!({ "at": "latest" })));
    let (earlier, entry) = (write_and_back_up(&production, &target), await_archived(&production));
    let time = jiff::Timestamp::now().to_string();
    // The next entry must have a later millisecond.
    std::thread::sleep(std::time::Duration::from_millis(2));
    let now = write_and_back_up(&production, &target);
    drop(production);
    assert_eq!(restored(&target, &LATEST), Ok(now.clone()));
    assert_eq!(restored(&target, &["--newest-copy"]), Ok(now));
    assert_eq!(restored_after(&target, entry), Ok(earlier.clone()));
    assert_eq!(restored(&target, &["--at", &time]), Ok(earlier));
}

#[test]
fn a_drill_does_not_outrank_an_idle_cluster_that_is_alive() {
    check_drill_with_idle_cluster(write_and_back_up);
    // In this case, the next `backups now` on production takes a new backup.
    check_drill_with_idle_cluster(|production, _| write_to_log(production));
}

fn check_drill_with_idle_cluster(last_write: fn(&Server, &TestTarget) -> Vec<String>) {
    let target = TestTarget::new();
    let production = start_archiving(&target.config(&archive_fields()));
    let timeline = crate::backups::test_target::status(&production)["log"]["timeline"].take();
    let real = last_write(&production, &target);
    let drill = start_restored(&target, &json!({ "at": "latest" }));
    write_and_back_up(&drill, &target);
    let time = jiff::Timestamp::now().to_string();
    // The next entry must have a later millisecond.
    std::thread::sleep(std::time::Duration::from_millis(2));
    write_and_back_up(&drill, &target);
    drop(drill);
    run_client_on(&production, &target, &["backups", "now"]);
    drop(production);
    for moment in [&["--newest-copy"][..], &["--at", &time]] {
        assert_refused(restored(&target, moment), 2, &["--timeline="]);
    }
    let (_, question) = restored(&target, &LATEST).unwrap_err();
    assert!(offered_timelines(&question).contains(&timeline.as_str().unwrap()), "{question}");
    let new = start_restored(&target, &json!({ "at": "latest", "timeline": timeline }));
    assert_eq!(contents(&new), real);
    let now = write_and_back_up(&new, &target);
    assert_eq!(restored(&target, &LATEST), Ok(now));
}
