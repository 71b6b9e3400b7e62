//! Tests that after the server's clock has been set back, `restore --at TIME` either restores
//! exactly the state at that time or refuses.

use std::fs;

use serde_json::{Value, json};

use super::encrypted::{archive_fields_with, keygen};
use super::{assert_refused, await_archived, await_backup_at, contents, restored};
use crate::backups::test_target::{TestTarget, WAIT_MAX};
use crate::support::eventually;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};

const HOUR: i32 = 3600;

/// Starts an archiving server whose clock is ten hours behind, so that its times are in the past.
fn start(config: &str, faults: &Faults) -> Server {
    let options = Options::default().environment(faults.environment("one"));
    faults.begin("one", Fault::Clock(-10 * HOUR));
    let server = options.flags(&["-auto-backup", config]).start();
    server.execute(&["CREATE TABLE t(hours)"]);
    await_backup_at(&server, 0);
    server
}

/// Writes while the clock is off by `hours`. Returns the new state, and an `--at` argument for a
/// time at which that state was current.
fn write(server: &Server, faults: &Faults, hours: i32) -> (Vec<String>, String) {
    faults.begin("one", Fault::Clock(hours * HOUR));
    server.execute(&[&format!("INSERT INTO t VALUES({hours})")]);
    let time = server.value("SELECT unixepoch() + 600");
    await_archived(server);
    (contents(server), format!("@{time}"))
}

/// Like [`write`], but restarts the server first, so that the server treats a later clock as
/// elapsed time.
fn restart_and_write(server: &mut Server, faults: &Faults, hours: i32) -> (Vec<String>, String) {
    server.terminate(rustix::process::Signal::TERM);
    faults.begin("one", Fault::Clock(hours * HOUR));
    server.start();
    write(server, faults, hours)
}

#[test]
fn a_time_that_occurred_twice_is_refused() {
    for is_encrypted in [false, true] {
        let (test_target, faults) = (TestTarget::new(), Faults::prepare());
        let (public, secret) = keygen(&test_target, "key");
        let keys = json!({ "encrypt": { "recipients": [public], "identity_file": secret } });
        let config =
            test_target.config(&archive_fields_with(&if is_encrypted { keys } else { json!({}) }));
        let mut server = start(&config, &faults);
        let before = restart_and_write(&mut server, &faults, -9);
        let first_time = restart_and_write(&mut server, &faults, -7);
        restart_and_write(&mut server, &faults, -6);
        // The new leader must find the last timestamp even if the newest archive log file has none.
        for _ in 0..2 {
            server.restart();
            await_archived(&server);
        }
        let second_time = restart_and_write(&mut server, &faults, -8);
        let after = restart_and_write(&mut server, &faults, -5);
        restart_and_write(&mut server, &faults, -4);
        let running = restart_and_write(&mut server, &faults, -5);
        let later = restart_and_write(&mut server, &faults, -3);
        restart_and_write(&mut server, &faults, -2);
        for (state, time) in [before, later] {
            assert_eq!(restored(&test_target, &["--at", &time]), Ok(state));
        }
        for (_, time) in [first_time, second_time, after, running] {
            assert_refused(
                restored(&test_target, &["--at", &time]),
                2,
                &["occurred twice", "--before"],
            );
        }
    }
}

#[test]
fn a_write_under_a_clock_of_next_year_leaves_later_times_exact() {
    let (test_target, faults) = (TestTarget::new(), Faults::prepare());
    let mut server = start(&test_target.config(&archive_fields_with(&json!({}))), &faults);
    let (_, unknown) = restart_and_write(&mut server, &faults, -9);
    restart_and_write(&mut server, &faults, 365 * 24);
    let (state, time) = restart_and_write(&mut server, &faults, -8);
    restart_and_write(&mut server, &faults, -7);
    assert_eq!(restored(&test_target, &["--at", &time]), Ok(state));
    assert_refused(restored(&test_target, &["--at", &unknown]), 2, &["dated in the future"]);
}

#[test]
fn a_target_that_ends_before_the_clock_step_is_not_preferred() {
    let (test_target, old, faults) = (TestTarget::new(), TestTarget::new(), Faults::prepare());
    let target = |test_target: &TestTarget, name: &str| -> Value {
        let text = fs::read(test_target.config(&archive_fields_with(&json!({ "label": name }))))
            .expect("it is there");
        serde_json::from_slice(&text).expect("it is JSON")
    };
    let both = json!([target(&old, "old"), target(&test_target, "new")]).to_string();
    let mut server = start(&old.config(&archive_fields_with(&json!({}))), &faults);
    let (_, twice) = restart_and_write(&mut server, &faults, -7);
    server.change_flags(&["-auto-backup", &test_target.config(&archive_fields_with(&json!({})))]);
    restart_and_write(&mut server, &faults, -6);
    await_backup_at(&server, 0);
    let (latest, _) = restart_and_write(&mut server, &faults, -8);
    drop(server);
    fs::write(test_target.sibling("backup.json"), both).expect("it is written");
    assert_eq!(restored(&test_target, &["--at", "latest"]), Ok(latest));
    assert_refused(restored(&test_target, &["--at", &twice]), 2, &["occurred twice"]);
}

#[test]
fn the_idle_time_before_a_step_back_is_refused_too() {
    let (test_target, faults) = (TestTarget::new(), Faults::prepare());
    let mut server = start(&test_target.config(&archive_fields_with(&json!({}))), &faults);
    let now = || server.value("SELECT unixepoch()").as_i64().expect("it is a number");
    let idle = now() + 2;
    eventually("the time passes", WAIT_MAX, || (now() > idle + 1).then_some(()));
    write(&server, &faults, -11);
    restart_and_write(&mut server, &faults, -9);
    assert_refused(restored(&test_target, &["--at", &format!("@{idle}")]), 2, &["occurred twice"]);
}
