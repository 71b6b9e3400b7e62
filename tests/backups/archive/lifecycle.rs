//! Tests the archive across changes of leader, restarts, outages of the target, and retention.

use std::fs;

use serde_json::json;

use super::diverged_timelines::write_and_back_up;
use super::{
    applied_index, archive_fields, assert_refused, await_archive_status, await_archived,
    await_backup_at, contents, fill_log_file, log_files, restored_after, start_archiving,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

#[test]
fn the_next_leader_sends_what_a_missing_target_did_not_get() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut first = start_archiving(&config);
    let join = first.raft().to_string();
    let others = ["2", "3"].map(|id| {
        Options::default().flags(&["-node-id", id, "-join", &join, "-auto-backup", &config]).start()
    });
    eventually("all vote", WAIT_MAX, || {
        (first.get("/nodes").text().matches("\"voter\":true").count() == 3).then_some(())
    });
    await_archived(&first);
    fs::rename(target.dir(), target.sibling("away")).unwrap();
    first.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (entry, state) = (applied_index(&first), contents(&first));
    await_archive_status(&first, "an alarm", |log| log["alarm"].is_string());
    for node in &others {
        eventually("it has the entry", WAIT_MAX, || (applied_index(node) >= entry).then_some(()));
        node.post_bytes("/snapshot", b"");
    }
    first.kill9();
    fs::rename(target.sibling("away"), target.dir()).unwrap();
    let writes = |node: &&Server| status(node)["log"]["timeline"].is_string();
    let leader = eventually("another archives", WAIT_MAX, || others.iter().find(writes));
    await_archived(leader);
    assert_eq!(status(leader)["log"]["gaps"], json!([]));
    assert_eq!(restored_after(&target, entry), Ok(state));
}

#[test]
fn compacted_entries_become_a_gap_followed_by_a_backup() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let mut server = start_archiving(&config);
    let good = await_archived(&server);
    server.kill9();
    server.change_flags(&[]);
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let lost = applied_index(&server);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    server.post_bytes("/snapshot", b"");
    // The compaction of the Raft log reaches the disk only with the next write.
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    server.kill9();
    server.change_flags(&["-auto-backup", &config]);
    server.start();
    await_backup_at(&server, lost);
    assert_eq!(status(&server)["log"]["gaps"][0][0], good + 1);
    assert_refused(restored_after(&target, lost), 7, &["never archived", "The next one is"]);
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    assert_eq!(restored_after(&target, await_archived(&server)), Ok(contents(&server)));
}

#[test]
fn log_files_are_removed_with_the_backups_that_need_them() {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    (more["interval"], more["keep"]) = (json!("100ms"), json!(2));
    let server = start_archiving(&target.config(&more));
    let entries = [(); 4].map(|()| {
        let entry = fill_log_file(&server);
        await_backup_at(&server, entry);
        entry
    });
    eventually("one file is left", WAIT_MAX, || (log_files(&target).len() == 1).then_some(()));
    let newest = status(&server)["last_name"].take();
    await_archive_status(&server, "that file is enough", |log| log["proven"] == newest);
    assert_refused(restored_after(&target, entries[0]), 2, &["before the first backup"]);
    assert_eq!(restored_after(&target, entries[3]), Ok(contents(&server)));
}

#[test]
fn restores_do_not_shorten_the_recovery_window() {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    more["keep"] = json!(2);
    let server = start_archiving(&target.config(&more));
    let (entry, state) = (await_archived(&server), contents(&server));
    for _ in 0..4 {
        server.post_bytes("/db/load", &server.get("/db/backup").body);
        await_backup_at(&server, applied_index(&server));
    }
    assert_eq!(restored_after(&target, entry), Ok(state));
}

#[test]
fn backups_now_does_not_shorten_the_recovery_window() {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    more["keep"] = json!({ "daily": 7, "weekly": 4, "monthly": 12 });
    let server = start_archiving(&target.config(&more));
    let mut moments = Vec::new();
    for _ in 0..20 {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        moments.push((applied_index(&server), contents(&server)));
        write_and_back_up(&server, &target);
    }
    assert!(target.catalogue()["copies"].as_array().unwrap().len() < 20, "some have gone");
    for (entry, state) in moments {
        assert_eq!(restored_after(&target, entry), Ok(state));
    }
}

#[test]
fn the_late_index_of_a_former_leader_hides_no_entries() {
    let target = TestTarget::new();
    let mut server = start_archiving(&target.config(&archive_fields()));
    let timeline = status(&server)["log"]["timeline"].take();
    let index = target.dir().join(format!("b.gz.log/{}.index", timeline.as_str().unwrap()));
    server.kill9();
    let late = index.with_extension("late");
    fs::copy(&index, &late).unwrap();
    server.start();
    await_archived(&server);
    fs::rename(late, index).unwrap();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    assert_eq!(restored_after(&target, await_archived(&server)), Ok(contents(&server)));
}
