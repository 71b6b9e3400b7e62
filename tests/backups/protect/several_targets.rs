//! Tests one file with several targets.
//!
//! These are quick tests.

use std::fs;

use super::{Machine, SCHEMA, WAIT_MAX};
use crate::support::eventually;

const CHANGE: &str = "INSERT INTO t(v) VALUES(1)";

#[test]
fn a_target_that_is_away_holds_up_no_other_and_catches_up_from_the_log() {
    let machine = Machine::new(SCHEMA);
    let other = machine.url_of("other");
    let await_rows = |url: &str, rows| {
        eventually(url, WAIT_MAX, || (machine.stored_rows(url) == Some(rows)).then_some(()));
    };
    machine.set_target_available(false);
    let service = machine.start(&[&other]);
    await_rows(&other, 1000);
    machine.set_target_available(true);
    await_rows(&machine.url, 1000);
    machine.set_target_available(false);
    for rows in 1001..=1003 {
        machine.write(CHANGE);
        await_rows(&other, rows);
    }
    service.assert_plain_words();
    assert_eq!(service.stop(), Some(3));
    machine.set_target_available(true);
    machine.once(&[&other]).expect();
    assert_eq!((machine.stored_rows(&machine.url), machine.backups().len()), (Some(1003), 1));
    machine.read(&["verify"]).expect();
}

#[test]
fn a_target_that_is_too_far_behind_gets_a_full_backup() {
    let machine = Machine::new(SCHEMA);
    machine.write("CREATE TABLE large AS SELECT zeroblob(1500000) AS b; CREATE TABLE pad AS SELECT zeroblob(3000000)");
    let other = machine.url_of("other");
    machine.once(&[&other]).expect();
    for _ in 0..5 {
        machine.write("UPDATE large SET b = randomblob(1500000)");
        machine.run(&["protect", "--once", "app.db", &other]).expect();
    }
    let state = quorlite::common::os::folder_bytes(&machine.path(".app.db.quorlite"));
    assert!(state < 6_500_000, "{state}");
    machine.once(&[]).expect();
    assert!(machine.restored(&[]) == machine.contents() && machine.backups().len() == 2);
}

#[test]
fn after_a_restore_from_the_newer_target_the_older_one_continues() {
    let machine = Machine::new(SCHEMA);
    let (newer, once) = (machine.url_of("newer"), |words: &[&str]| {
        machine.run(&[&["protect", "--once", "app.db"], words].concat())
    });
    // Separate runs, as from two lines of a crontab.
    for url in [&machine.url, &newer, &machine.url, &newer] {
        machine.write(CHANGE);
        once(&[url]).expect();
    }
    assert_eq!(machine.backups().len(), 1);
    let between = super::times::mark();
    machine.lose();
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    machine.once(&[&newer]).fails(1, "/newer");
    machine.lose();
    machine.once(&[&newer, "--restore-if-missing"]).expect();
    assert_eq!([&machine.url, &newer].map(|url| machine.stored_rows(url)), [Some(1004); 2]);
    // The older target does not know the state that the file had then.
    machine.read(&["query", "--at", &between, "SELECT count(*) FROM t"]).fails(2, "is not known");
}

#[test]
fn a_missing_file_waits_for_a_target_that_may_have_later_writes() {
    let machine = Machine::new(SCHEMA);
    let other = machine.url_of("other");
    machine.once(&[&other]).expect();
    machine.lose();
    machine.set_target_available(false);
    machine.once(&[&other, "--restore-if-missing"]).fails(3, "nas");
    assert!(fs::metadata(machine.path("app.db")).is_err());
}
