//! Tests that a running node applies changes to its `-auto-backup` configuration file.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use super::encrypted::{archive_fields_with, keygen};
use super::{
    applied_index, archive_fields, await_archived, await_backup_at, client, contents, restored,
    restored_after, start_archiving,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const INSERT: &str = "INSERT INTO t DEFAULT VALUES";

fn backups_now(target: &TestTarget, server: &Server) -> (i32, String) {
    let (code, stdout, stderr) =
        client(target, &["-H", &server.http().to_string(), "backups", "now"]);
    (code, stdout + &stderr)
}

#[test]
fn new_keys_apply_to_the_next_backup_and_to_pending_entries() {
    let (target, mut config) = (TestTarget::new(), archive_fields_with(&json!({ "log": "1000h" })));
    let (server, recipients) =
        (start_archiving(&target.config(&config)), target.sibling("recipients"));
    config["encrypt"] = json!({ "recipients": [recipients] });
    let mut secrets = String::new();
    for name in ["first", "second"] {
        server.execute(&[INSERT]);
        let (waiting, expected) = (applied_index(&server), contents(&server));
        server.execute(&[INSERT]);
        let (public, key) = keygen(&target, name);
        fs::write(&recipients, public).unwrap();
        target.config(&config);
        let (code, output) = backups_now(&target, &server);
        assert_eq!(code, 0, "{output}");
        let copy = target.dir().join(output.split_whitespace().last().unwrap());
        assert!(fs::read(copy).unwrap().starts_with(b"age-encryption.org"));
        assert_eq!(
            restored(&target, &["--newest-copy", "--identity", &key]),
            Ok(contents(&server))
        );
        assert!(restored_after(&target, waiting).is_err(), "the log went out in clear");
        secrets += &fs::read_to_string(&key).unwrap();
        fs::write(&key, &secrets).unwrap();
        let moment = ["--before", &(waiting + 1).to_string(), "--identity", &key];
        assert_eq!(restored(&target, &moment), Ok(expected));
    }
}

#[test]
fn an_invalid_file_is_reported_and_the_old_settings_remain() {
    let target = TestTarget::new();
    let file = target.config(&archive_fields());
    let (server, copies) = (start_archiving(&file), target.backups());
    target.config(&archive_fields_with(&json!({ "encrpyt": {} })));
    server.signal(Signal::HUP);
    eventually("the report", WAIT_MAX, || server.log().contains("encrpyt").then_some(()));
    assert!(status(&server)["file_error"].is_string());
    server.execute(&[INSERT]);
    await_archived(&server);
    let (code, output) = backups_now(&target, &server);
    assert!(code == 1 && output.contains("encrpyt") && target.backups() == copies, "{output}");
    fs::remove_file(file).unwrap();
    assert_eq!(backups_now(&target, &server).0, 1);
    target.config(&archive_fields());
    assert!(backups_now(&target, &server).0 == 0 && status(&server)["file_error"].is_null());
}

#[test]
fn the_archive_can_be_turned_on_and_off_and_no_reload_loses_an_entry() {
    let (target, plain) = (TestTarget::new(), json!({ "timestamp": true, "interval": "1000h" }));
    let flags = ["-memory-max", "2G", "-auto-backup", &target.config(&plain)];
    let server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t(v DEFAULT (random()))"]);
    target.config(&archive_fields());
    await_backup_at(&server, applied_index(&server));
    let mut moments = Vec::new();
    for hours in 1..4 {
        target.config(&archive_fields_with(&json!({ "interval": format!("{hours}00h") })));
        server.signal(Signal::HUP);
        for _ in 0..3 {
            server.execute(&[INSERT]);
            moments.push((applied_index(&server), contents(&server)));
        }
    }
    assert_eq!(backups_now(&target, &server).0, 0);
    for (entry, expected) in moments {
        assert_eq!(restored_after(&target, entry), Ok(expected));
    }
    target.config(&plain);
    eventually("no archive", WAIT_MAX, || status(&server)["log"].is_null().then_some(()));
}
