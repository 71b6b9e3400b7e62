//! Tests that a running node applies changes to its `-auto-backup` configuration file.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use super::encrypted::{keygen, with};
use super::{
    after, applied, archiving, await_archived, await_copy, client, contents, fields, restored,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const INSERT: &str = "INSERT INTO t DEFAULT VALUES";

fn order(target: &TestTarget, server: &Server) -> (i32, String) {
    let (code, shown, said) = client(target, &["-H", &server.http().to_string(), "backups", "now"]);
    (code, shown + &said)
}

#[test]
fn new_keys_count_for_the_next_copy_and_for_the_log_that_waits() {
    let (target, mut config) = (TestTarget::new(), with(&json!({ "log": "1000h" })));
    let (server, recipients) = (archiving(&target.config(&config)), target.beside("recipients"));
    config["encrypt"] = json!({ "recipients": [recipients] });
    let mut secrets = String::new();
    for name in ["first", "second"] {
        server.execute(&[INSERT]);
        let (waiting, expected) = (applied(&server), contents(&server));
        server.execute(&[INSERT]);
        let (public, key) = keygen(&target, name);
        fs::write(&recipients, public).unwrap();
        target.config(&config);
        let (code, said) = order(&target, &server);
        assert_eq!(code, 0, "{said}");
        let copy = target.folder().join(said.split_whitespace().last().unwrap());
        assert!(fs::read(copy).unwrap().starts_with(b"age-encryption.org"));
        assert_eq!(
            restored(&target, &["--newest-copy", "--identity", &key]),
            Ok(contents(&server))
        );
        assert!(after(&target, waiting).is_err(), "the log went out in clear");
        secrets += &fs::read_to_string(&key).unwrap();
        fs::write(&key, &secrets).unwrap();
        let moment = ["--before", &(waiting + 1).to_string(), "--identity", &key];
        assert_eq!(restored(&target, &moment), Ok(expected));
    }
}

#[test]
fn a_file_with_an_error_is_reported_and_the_old_settings_go_on() {
    let target = TestTarget::new();
    let file = target.config(&fields());
    let (server, copies) = (archiving(&file), target.backups());
    target.config(&with(&json!({ "encrpyt": {} })));
    server.signal(Signal::HUP);
    eventually("the report", WAIT_MAX, || server.log().contains("encrpyt").then_some(()));
    assert!(status(&server)["file_error"].is_string());
    server.execute(&[INSERT]);
    await_archived(&server);
    let (code, said) = order(&target, &server);
    assert!(code == 1 && said.contains("encrpyt") && target.backups() == copies, "{said}");
    fs::remove_file(file).unwrap();
    assert_eq!(order(&target, &server).0, 1);
    target.config(&fields());
    assert!(order(&target, &server).0 == 0 && status(&server)["file_error"].is_null());
}

#[test]
fn an_archive_comes_and_goes_and_no_edit_costs_a_moment() {
    let (target, plain) = (TestTarget::new(), json!({ "timestamp": true, "interval": "1000h" }));
    let flags = ["-memory-max", "2G", "-auto-backup", &target.config(&plain)];
    let server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t(v DEFAULT (random()))"]);
    target.config(&fields());
    await_copy(&server, applied(&server));
    let mut moments = Vec::new();
    for hours in 1..4 {
        target.config(&with(&json!({ "interval": format!("{hours}00h") })));
        server.signal(Signal::HUP);
        for _ in 0..3 {
            server.execute(&[INSERT]);
            moments.push((applied(&server), contents(&server)));
        }
    }
    assert_eq!(order(&target, &server).0, 0);
    for (entry, expected) in moments {
        assert_eq!(after(&target, entry), Ok(expected));
    }
    target.config(&plain);
    eventually("no archive", WAIT_MAX, || status(&server)["log"].is_null().then_some(()));
}
