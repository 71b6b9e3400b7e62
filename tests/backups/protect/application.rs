//! Tests `protect -- COMMAND`.
//!
//! These are quick tests.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use super::{Machine, Service, WAIT_MAX};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::skipping::skip;

/// Returns a machine that has lost a database of one row, and that uploads only when it must.
fn lost_machine() -> Machine {
    let mut machine = Machine::new("CREATE TABLE t(v); INSERT INTO t VALUES(1)");
    machine.url = machine.url.replace("50ms", "1h");
    machine.once(&[]).expect();
    machine.lose();
    machine
}

/// Starts an application that creates the file `NAME.runs`, and ends at SIGTERM with status 5.
fn start(machine: &Machine, name: &str) -> Service {
    let script =
        "trap 'exit 5' TERM; trap ': >$0.reloads' HUP; : >$0.runs; while :; do sleep 0.05; done";
    let service = machine
        .protect(&format!("{name}.log"), &["app.db", &machine.url, "--", "sh", "-c", script, name]);
    await_file(machine, &format!("{name}.runs"));
    service
}

fn await_file(machine: &Machine, name: &str) {
    eventually(name, WAIT_MAX, || machine.path(name).exists().then_some(()));
}

#[test]
fn the_command_gets_the_data_and_the_signals_and_its_last_commit_is_stored() {
    let machine = lost_machine();
    let service = start(&machine, "app");
    service.process.signal(Signal::HUP);
    await_file(&machine, "app.reloads");
    machine.add_row("app.db");
    assert_eq!((service.stop(), machine.stored_rows(&machine.url)), (Some(5), Some(2)));
    let run = |words: &[&str]| {
        machine.run(&[&["protect", "app.db", &machine.url, "--"], words].concat()).status
    };
    assert_eq!(
        [run(&["true"]), run(&["sh", "-c", "kill -9 $$"]), run(&["./missing"])],
        [0, 137, 127].map(Some)
    );
}

#[test]
fn a_failed_upload_decides_the_status() {
    let machine = lost_machine();
    let service = start(&machine, "app");
    machine.set_target_available(false);
    machine.add_row("app.db");
    assert_eq!(service.stop(), Some(3));
}

#[test]
fn the_command_does_not_start_after_a_failed_restore_or_on_a_refused_file() {
    let machine = lost_machine();
    let run = || machine.run(&["protect", "app.db", &machine.url, "--", "touch", "ran"]);
    machine.add_row("app.db");
    run().fails(1, "--supersede");
    machine.lose();
    fs::write(machine.path("disk").join(&machine.backups()[0]), "damaged").unwrap();
    assert_eq!(run().status, Some(7));
    assert!(!machine.path("ran").exists());
}

#[test]
fn a_command_that_creates_no_database_is_no_success() {
    let machine = Machine::new("");
    fs::write(machine.path("disk/.quorlite-new"), "").unwrap();
    for (path, script, status) in [("typo.db", ":", 8), ("typo/", ":", 8), ("x.db", "exit 5", 5)] {
        let output = machine.run(&["protect", path, &machine.url, "--", "sh", "-c", script]);
        output.fails(status, "has created no database");
    }
}

#[test]
fn a_second_process_on_the_same_volume_starts_at_once_and_takes_over() {
    let machine = lost_machine();
    let first = start(&machine, "first");
    let [brief, second] = ["brief", "second"].map(|name| start(&machine, name));
    machine.add_row("app.db");
    assert_eq!((brief.stop(), machine.stored_rows(&machine.url)), (Some(5), Some(2)));
    fs::create_dir(machine.path("added")).unwrap();
    machine
        .run(&["protect", "app.db", &machine.url, &machine.url_of("added"), "--", "true"])
        .fails(3, "lacks one of these targets");
    assert_eq!(first.stop(), Some(5));
    second.await_line("the file is protected");
    machine.add_row("app.db");
    machine.run(&["backups", "sync", "-H", "./app.db"]).expect();
    assert_eq!((machine.stored_rows(&machine.url), second.stop()), (Some(3), Some(5)));
}

#[test]
fn process_1_reaps_orphans() {
    let machine = lost_machine();
    let unshared = |words: &[&str]| {
        let mut command = Command::new("unshare");
        command
            .args(["--pid", "--fork", "--mount-proc"])
            .args(words)
            .current_dir(machine.path(""))
            .output()
    };
    if !unshared(&["true"]).is_ok_and(|output| output.status.success()) {
        return skip("a process namespace needs root");
    }
    // A zombie stays in /proc until it is reaped.
    let script = "orphan=$(sleep 0.1 >/dev/null & echo $!)
        for _ in $(seq 1800); do [ -e /proc/$orphan ] || exit 5; sleep 0.1; done";
    let output =
        unshared(&[client_program(), "protect", "app.db", &machine.url, "--", "sh", "-c", script])
            .unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
}

#[test]
fn the_help_has_only_options_that_apply() {
    let help = Machine::new("").run(&["protect", "--help"]).expect();
    assert!(
        ["--keep", "--recipient", "--identity"].iter().all(|word| help.contains(word)),
        "{help}"
    );
    assert!(
        !["--host", "--user", "cluster", "add URL"].iter().any(|word| help.contains(word)),
        "{help}"
    );
}
