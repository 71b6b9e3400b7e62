//! Tests which points in time of a protected file can be restored.
//!
//! These are quick tests.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use super::{Machine, Service, WAIT_MAX};
use crate::support::eventually;

const TABLE: &str = "CREATE TABLE t(v); INSERT INTO t VALUES(1)";
const INSERT: &str = "INSERT INTO t VALUES(1)";

/// Returns a time that is later than all earlier events, and earlier than all later ones.
pub(super) fn mark() -> String {
    std::thread::sleep(Duration::from_millis(3));
    let time = Timestamp::from_millisecond(Timestamp::now().as_millisecond()).unwrap();
    std::thread::sleep(Duration::from_millis(3));
    time.to_string()
}

fn count(machine: &Machine, options: &[&str]) -> Result<u32, String> {
    let query = ["query", "-f", "list", "SELECT count(*) FROM t"];
    let output = machine.read(&[&query, options].concat());
    output.stdout.trim().parse().map_err(|_| output.stderr)
}

/// Whether `quorlite backups` lists the time as restorable.
fn is_listed(machine: &Machine, time: &str) -> bool {
    let listing: Value = machine.read(&["backups", "--json"]).expect().parse().unwrap();
    let parse = |time: &str| time.parse::<Timestamp>().unwrap();
    let timelines = listing["targets"][0]["histories"].as_array().unwrap();
    timelines.iter().flat_map(|timeline| timeline["log"].as_array().unwrap()).any(|span| {
        let [from, to] = ["from", "to"].map(|end| parse(span[end].as_str().unwrap()));
        (from..=to).contains(&parse(time))
    })
}

#[track_caller]
fn assert_rows(machine: &Machine, time: &str, rows: u32) {
    assert_eq!(count(machine, &["--at", time]), Ok(rows));
    assert!(is_listed(machine, time));
}

/// Asserts that the time is refused, and that the advised options give these numbers of rows.
#[track_caller]
fn assert_refused(machine: &Machine, time: &str, rows: &[u32]) {
    let message = count(machine, &["--at", time]).unwrap_err();
    let advised = message.lines().filter_map(|line| line.split_once("get it with "));
    let counts = advised.map(|(_, options)| count(machine, &Vec::from_iter(options.split(' '))));
    assert_eq!(counts.collect::<Result<Vec<_>, _>>().as_deref(), Ok(rows), "{message}");
    assert!(!is_listed(machine, time));
    machine.read(&["restore", "--at", time, "-o", "refused.db"]).fails(2, "is not known");
}

fn start(machine: &Machine) -> Service {
    let service = machine.start(&[]);
    service.await_line("the file is protected");
    machine.await_protected();
    service
}

#[test]
fn an_idle_file_is_known_until_its_last_sign_of_life_or_a_stop() {
    let mut machine = Machine::new(TABLE);
    let (service, time) = (start(&machine), mark());
    assert_eq!(service.stop(), Some(0));
    assert_rows(&machine, &time, 1);
    let stopped = mark();
    assert_refused(&machine, &stopped, &[1]);

    machine.url += "&alive=100ms";
    let _service = start(&machine);
    machine.write(INSERT);
    machine.await_protected();
    let time = mark();
    eventually("a sign of life", WAIT_MAX, || count(&machine, &["--at", &time]).ok());
    assert_rows(&machine, &time, 2);
    // The file was unchanged while protect was stopped.
    assert_rows(&machine, &stopped, 1);
}

#[test]
fn a_time_without_protect_is_refused_if_the_file_has_changed() {
    let machine = Machine::new(TABLE);
    let (service, watched) = (start(&machine), mark());
    assert_eq!(service.stop(), Some(0));
    machine.write(INSERT);
    let stopped = mark();
    drop(start(&machine));
    machine.write(INSERT);
    let killed = mark();
    machine.once(&[]).expect();
    assert_rows(&machine, &watched, 1);
    assert_refused(&machine, &stopped, &[1, 2]);
    assert_refused(&machine, &killed, &[2, 3]);
}

#[test]
fn between_two_single_runs_the_earlier_state_applies() {
    let machine = Machine::new(TABLE);
    machine.once(&[]).expect();
    machine.write(INSERT);
    let changed = mark();
    machine.once(&[]).expect();
    let idle = mark();
    machine.once(&[]).expect();
    assert_rows(&machine, &changed, 1);
    assert_rows(&machine, &idle, 2);
}

#[test]
fn a_time_in_an_outage_of_the_target_is_refused() {
    let machine = Machine::new(TABLE);
    let service = start(&machine);
    machine.set_target_available(false);
    machine.write(INSERT);
    service.await_line("the log has waited");
    machine.write(INSERT);
    let time = mark();
    machine.set_target_available(true);
    machine.await_protected();
    assert_refused(&machine, &time, &[2, 3]);
}

#[test]
fn a_time_at_which_the_file_was_unreadable_is_refused() {
    let machine = Machine::new(TABLE);
    let service = start(&machine);
    std::fs::rename(machine.path("app.db"), machine.path("away.db")).unwrap();
    service.await_line("does not exist");
    crate::support::database::open(&machine.path("away.db")).execute_batch(INSERT).unwrap();
    let time = mark();
    std::fs::rename(machine.path("away.db"), machine.path("app.db")).unwrap();
    machine.await_protected();
    assert_refused(&machine, &time, &[1, 2]);
}

#[test]
fn a_time_between_two_machines_is_known_only_if_the_restored_file_was_not_written() {
    let machine = Machine::new(TABLE);
    assert_eq!(start(&machine).stop(), Some(0));
    machine.lose();
    let lost = mark();
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    assert_eq!(start(&machine).stop(), Some(0));
    assert_eq!(count(&machine, &["--at", &lost]), Ok(1));

    machine.lose();
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    machine.write(INSERT);
    let unprotected = mark();
    assert_eq!(start(&machine).stop(), Some(0));
    assert_refused(&machine, &unprotected, &[1, 2]);
}
