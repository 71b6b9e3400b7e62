//! Tests targets that are temporarily unavailable, or that lose a backup. An unavailable target can
//! look empty, and the leader must not start a new timeline because of that.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{
    applied_index, archive_fields, await_archive_status, await_archived, await_backup_at,
    backend_commands, contents, restored_after, start_archiving,
};
use crate::backups::bucket::{Bucket, Fault};
use crate::backups::gcs::Mock;
use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const PROBE: &str = "/readyz?backup_max_age=1h";

fn text(value: &Value) -> String {
    value.as_str().expect("it is text").to_owned()
}

/// Simulates an unmounted disk by leaving an empty directory, or mounts the disk again if `is_away`
/// is false.
fn unmount(target: &TestTarget, is_away: bool) {
    if is_away {
        fs::rename(target.dir(), target.sibling("away")).expect("it can be moved");
        fs::create_dir(target.dir()).expect("it can be made");
    } else {
        fs::rename(target.dir(), target.sibling("bare")).expect("it can be moved");
        fs::rename(target.sibling("away"), target.dir()).expect("it can be moved");
    }
}

/// Restarts a leader while the target is unavailable, and then deletes the only backup. Checks that
/// the archive continues on the same timeline, and that the backup is replaced.
fn check_outage(target: &TestTarget, config: &str, set_away: &dyn Fn(bool), delete: &dyn Fn(&str)) {
    let mut server = start_archiving(config);
    await_archived(&server);
    let (timeline, copy) = (status(&server)["log"]["timeline"].take(), newest(&server));
    server.kill9();
    set_away(true);
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (entry, state) = (applied_index(&server), contents(&server));
    let log = await_archive_status(&server, "an alarm", |log| log["alarm"].is_string());
    assert_eq!((&log["timeline"], server.get(PROBE).status()), (&Value::Null, 503), "{log}");
    server.kill9();
    set_away(false);
    server.start();
    await_archived(&server);
    let log = status(&server)["log"].take();
    assert_eq!((&log["timeline"], &log["gaps"]), (&timeline, &json!([])));
    assert_eq!(restored_after(target, entry), Ok(state));

    await_backup_at(&server, 0);
    assert_eq!(newest(&server), copy);
    delete(&copy);
    eventually("the loss is made up for", WAIT_MAX, || {
        (server.get(PROBE).status() == 200 && newest(&server) != copy).then_some(())
    });
    await_backup_at(&server, entry);
    assert_eq!(restored_after(target, await_archived(&server)), Ok(contents(&server)));
    assert_eq!(status(&server)["log"]["timeline"], timeline);
}

fn newest(server: &Server) -> String {
    eventually("a copy", WAIT_MAX, || status(server)["last_name"].as_str().map(str::to_owned))
}

fn delete(path: &Path) {
    fs::remove_file(path).expect("it is there");
}

fn set_flag(target: &TestTarget, name: &str, is_set: bool) {
    let path = target.sibling(name);
    if is_set { fs::write(path, "") } else { fs::remove_file(path) }.expect("it can be changed");
}

#[test]
fn a_directory_that_looks_empty_keeps_its_timeline() {
    let target = TestTarget::new();
    let (config, lose) =
        (target.config(&archive_fields()), |name: &str| delete(&target.dir().join(name)));
    check_outage(&target, &config, &|is_away| unmount(&target, is_away), &lose);
}

#[test]
fn commands_that_see_nothing_or_fail_keep_their_timeline() {
    for fails in [false, true] {
        let target = TestTarget::new();
        let config = target.exec_config(&backend_commands(&target), &archive_fields());
        let set_away = |is_away| {
            if fails { set_flag(&target, "fails", is_away) } else { unmount(&target, is_away) }
        };
        check_outage(&target, &config, &set_away, &|name| delete(&target.dir().join(name)));
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn an_s3_bucket_that_answers_503_or_404_keeps_its_timeline() {
    for status in [503, 404] {
        let (target, bucket, mut more) = (TestTarget::new(), Bucket::start(), archive_fields());
        (more["type"], more["sub"]) = (json!("s3"), bucket.sub("db"));
        let set_away = |is_away| {
            bucket.proxy.clear_faults();
            let times = if is_away { u32::MAX } else { 0 };
            bucket.proxy.inject(&["GET "], times, Fault::Answer(status, String::new()));
        };
        check_outage(&target, &target.config(&more), &set_away, &|name| delete(&bucket.file(name)));
    }
}

#[test]
fn a_google_bucket_that_answers_503_or_404_keeps_its_timeline() {
    for status in [503, 404] {
        let (target, mock, mut more) = (TestTarget::new(), Mock::start(), archive_fields());
        (more["type"], more["sub"]) = (json!("gcs"), mock.sub("db"));
        let set_away = |is_away: bool| mock.refuse_reads(is_away.then_some(status));
        check_outage(&target, &target.config(&more), &set_away, &|name| mock.delete(name));
    }
}

#[test]
fn a_new_leader_knows_the_timeline_and_an_operator_can_end_its_wait() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let first = start_archiving(&config);
    let flags = ["-node-id", "2", "-join", &first.raft().to_string(), "-auto-backup", &config];
    let second = Options::default().flags(&flags).start();
    let entry = await_archived(&first);
    await_archive_status(&second, "it has asked the leader", |log| {
        log["last_entry"].as_u64() >= Some(entry)
    });
    // A file that is on its way, such as the settings, would make the bare directory look emptied.
    let sync = ["-H", &first.http().to_string(), "backups", "sync"];
    let (exit_status, _, errors) = super::client(&target, &sync);
    assert_eq!(exit_status, 0, "{errors}");
    unmount(&target, true);
    eventually("the second leads", WAIT_MAX, || {
        first.post("/leader", &json!({"id": "2"}));
        status(&second)["log"]["alarm"].as_str()?.contains("backups accept 1").then_some(())
    });
    let accept = ["-H", &first.http().to_string(), "backups", "accept", "1"];
    let (exit_status, _, errors) = super::client(&target, &accept);
    assert_eq!(exit_status, 0, "{errors}");
    await_backup_at(&second, entry);
    assert_eq!(restored_after(&target, await_archived(&second)), Ok(contents(&second)));
}

#[test]
fn a_probe_fails_while_the_only_backup_is_missing() {
    let target = TestTarget::new();
    let mut server = server(&target.exec_config(&backend_commands(&target), &json!({})));
    let copy = target.dir().join(text(&await_backup(&server)["last_name"]));
    target.exec_config(&backend_commands(&target), &json!({ "interval": "1000h" }));
    server.restart();
    eventually("the copy counts", WAIT_MAX, || (server.get(PROBE).status() == 200).then_some(()));
    set_flag(&target, "waits", true);
    delete(&copy);
    let probe_contains = |words: &str| server.get(PROBE).text().contains(words).then_some(());
    eventually("the loss is noticed", WAIT_MAX, || probe_contains("was removed or changed"));
    set_flag(&target, "waits", false);
    eventually("it is made up for", WAIT_MAX, || probe_contains("backup ok"));
    assert!(copy.exists());
}

#[test]
fn nothing_is_removed_while_the_backups_cannot_be_seen() {
    let target = TestTarget::new();
    let more = json!({ "timestamp": true, "keep": 2 });
    // The target becomes available again just after `fetch` has reported a certain backup as
    // missing. The file `returns` contains the name of that backup.
    let mut commands = backend_commands(&target);
    let returns = r#"[ "$f" != "$(cat ../returns 2>/dev/null)" ] || rm -f ../hides"#;
    commands["fetch"] = json!(format!("{} && {{ {returns}; }}", text(&commands["fetch"])));
    let server = server(&target.exec_config(&commands, &more));
    let copy = text(&await_backup(&server)["last_name"]);
    let sequence = status(&server)["sequence"].as_u64().unwrap();
    set_flag(&target, "hides", true);
    eventually("more copies are stored", WAIT_MAX, || {
        (status(&server)["sequence"].as_u64() > Some(sequence + 3)).then_some(())
    });
    assert!(target.backups().contains(&copy));
    fs::write(target.sibling("returns"), &copy).unwrap();
    eventually("the target returns", WAIT_MAX, || {
        (!target.sibling("hides").exists()).then_some(())
    });
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    eventually("none was forgotten", WAIT_MAX, || (target.backups().len() == 2).then_some(()));
}
