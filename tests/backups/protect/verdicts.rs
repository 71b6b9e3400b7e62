//! Tests which changes `protect` records, and which it keeps from becoming the newest state.
//!
//! These are quick tests.

use std::fs;

use super::{Machine, SCHEMA};
use crate::support::corrupt;

const CHANGE: &str = "UPDATE t SET v = randomblob(180) WHERE id = 500";

/// Returns a machine whose file is stored, and the contents of that file.
fn stored(sql: &str) -> (Machine, Vec<String>) {
    let machine = Machine::new(sql);
    machine.once(&[]).expect();
    let contents = machine.contents();
    (machine, contents)
}

fn copy(machine: &Machine, from: &str, to: &str) {
    fs::copy(machine.path(from), machine.path(to)).unwrap();
}

fn rename(machine: &Machine, from: &str, to: &str) {
    fs::rename(machine.path(from), machine.path(to)).unwrap();
}

fn assert_followed(machine: &Machine, options: &[&str]) {
    machine.once(options).expect();
    assert!(machine.restored(&[]) == machine.contents(), "the file is not the newest state");
}

#[test]
fn a_flipped_byte_raises_the_alarm_until_it_is_right_again_or_declared() {
    let (machine, good) = stored(&format!("CREATE TABLE a AS SELECT 'amount=1000' AS n; {SCHEMA}"));
    let bytes = fs::read(machine.path("app.db")).unwrap();
    let at = bytes.windows(11).position(|text| text == b"amount=1000").unwrap() + 7;
    let set_digit = |digit| corrupt::overwrite(&machine.path("app.db"), at, &[digit]);
    set_digit(b'9');
    machine.once(&[]).fails(7, "without a commit");
    machine.write(CHANGE);
    machine.once(&[]).fails(7, "without a commit");
    assert!(machine.restored(&[]) == good);
    set_digit(b'1');
    assert_followed(&machine, &[]);

    set_digit(b'8');
    machine.once(&[]).fails(7, "--supersede");
    assert_followed(&machine, &["--supersede"]);
}

#[test]
fn half_a_transaction_is_not_recorded_but_the_free_pages_of_a_rollback_are() {
    let plain = "CREATE TABLE plain AS SELECT id, 100 AS balance, v FROM t";
    let (machine, good) = stored(&format!("{SCHEMA} {plain}; DELETE FROM t WHERE id > 100"));
    let application = machine.connect();
    let spill = "PRAGMA cache_size = 5; BEGIN; UPDATE plain SET balance = 90";
    application.execute_batch(spill).unwrap();
    copy(&machine, "app.db", "half.db");
    application.execute_batch("INSERT INTO plain SELECT * FROM plain; ROLLBACK").unwrap();
    assert_followed(&machine, &[]);
    assert_eq!(machine.history().len(), 1, "the rollback has changed no free page");

    // The journal is in another container.
    copy(&machine, "half.db", "app.db");
    machine.once(&[]).fails(7, "without a commit");
    assert!(machine.restored(&[]) == good);
}

#[test]
fn an_earlier_file_is_recognised_by_its_identity_or_its_content() {
    for mode in ["DELETE", "WAL"] {
        let (machine, _) = stored(&format!("PRAGMA journal_mode = {mode}; {SCHEMA}"));
        copy(&machine, "app.db", "image.db");
        machine.write("INSERT INTO t VALUES(0, randomblob(9000))");
        assert_followed(&machine, &[]);
        let newest = machine.contents();
        copy(&machine, "image.db", "app.db");
        machine.once(&[]).fails(1, "an earlier version");
        machine.write(CHANGE);
        machine.once(&[]).fails(1, "an earlier version");
        assert!(machine.restored(&[]) == newest, "{mode}");

        // The file's disk is missing at one boot, and back at the next.
        rename(&machine, "app.db", "away.db");
        assert_followed(&machine, &["--restore-if-missing"]);
        assert!(machine.contents() == newest, "{mode}");
        if fs::metadata(machine.path("app.db")).unwrap().created().is_ok() {
            rename(&machine, "away.db", "app.db");
            machine.once(&[]).fails(1, "an earlier version");
            assert!(machine.restored(&[]) == newest, "{mode}");
            assert_followed(&machine, &["--supersede"]);
        }
    }
}

#[test]
fn a_template_is_not_recorded() {
    let table = "CREATE TABLE t(id INTEGER PRIMARY KEY, v)";
    for (mode, template) in [
        ("DELETE", format!("{table}; CREATE TABLE settings(name)")),
        ("DELETE", format!("{table}; CREATE TABLE a(v); CREATE TABLE b(v)")),
        ("DELETE", format!("PRAGMA page_size = 512; {table}; CREATE TABLE a(v); DROP TABLE a")),
        ("WAL", format!("PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL; {table}")),
    ] {
        let (machine, good) = stored(&format!("PRAGMA journal_mode = {mode}; {SCHEMA}"));
        fs::copy(Machine::new(&template).path("app.db"), machine.path("app.db")).unwrap();
        let output = machine.once(&[]);
        assert!(output.status != Some(0) && output.stderr.contains("--supersede"), "{template}");
        assert!(machine.restored(&[]) == good, "{template}");
    }
}

#[test]
fn a_file_that_was_compacted_edited_elsewhere_or_emptied_by_commits_is_followed() {
    let (machine, _) = stored(SCHEMA);
    let compact = format!("VACUUM INTO '{}'", machine.path("new.db").display());
    for put_back in [copy, rename] {
        machine.write(&format!("DELETE FROM t WHERE id % 2 = 0 OR id > 800; {compact}"));
        put_back(&machine, "new.db", "app.db");
        fs::remove_file(machine.path("new.db")).ok();
        assert_followed(&machine, &[]);

        let elsewhere = Machine::new("");
        fs::copy(machine.path("app.db"), elsewhere.path("app.db")).unwrap();
        elsewhere.write("UPDATE t SET v = randomblob(180) WHERE id = 1");
        fs::copy(elsewhere.path("app.db"), machine.path("edited.db")).unwrap();
        put_back(&machine, "edited.db", "app.db");
        assert_followed(&machine, &[]);
    }
    machine.write("DELETE FROM t; VACUUM");
    assert_followed(&machine, &[]);
}

#[test]
fn supersede_declares_only_the_file_at_the_start() {
    let machine = Machine::new(SCHEMA);
    let service = machine.start(&["--supersede"]);
    service.await_line("the file is protected");
    let good = machine.contents();
    fs::copy(Machine::new("CREATE TABLE t(v)").path("app.db"), machine.path("new.db")).unwrap();
    rename(&machine, "new.db", "app.db");
    service.await_line("nearly empty");
    assert!((service.stop(), machine.restored(&[])) == (Some(1), good));
}

#[test]
fn the_rows_are_counted_again_when_many_pages_are_filled_or_freed() {
    let large = "CREATE TABLE large AS SELECT zeroblob(9000) FROM t";
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA} {large}"));
    for sql in ["", "DELETE FROM large; DELETE FROM t WHERE id > 20", "VACUUM"] {
        machine.write(sql);
        assert_followed(&machine, &[]);
    }

    let tables = String::from_iter((0..200).map(|number| format!("CREATE TABLE t{number}(v);")));
    let machine = Machine::new(&format!("BEGIN; {tables} INSERT INTO t0 VALUES(1); COMMIT"));
    copy(&machine, "app.db", "template.db");
    machine.write("UPDATE t0 SET v = 2");
    let service = machine.start(&[]);
    machine.await_protected();
    machine.write(&format!("BEGIN; {SCHEMA} COMMIT"));
    machine.await_protected();
    drop(service);
    copy(&machine, "template.db", "app.db");
    machine.once(&[]).fails(1, "nearly empty");
}

#[test]
fn a_rollback_of_more_free_pages_than_an_entry_takes_raises_no_alarm() {
    let large = "CREATE TABLE large AS SELECT randomblob(12000) FROM t";
    let (machine, _) = stored(&format!("{SCHEMA} {large}; DROP TABLE large"));
    machine.write(&format!("PRAGMA cache_size = 5; BEGIN; {large}; ROLLBACK"));
    assert_followed(&machine, &[]);
    assert_eq!(machine.backups().len(), 2);
}

#[test]
fn a_write_next_to_a_followed_wal_raises_the_alarm() {
    let amount = "CREATE TABLE a AS SELECT 'amount=1000' AS n";
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {amount}; {SCHEMA}"));
    let bytes = fs::read(machine.path("app.db")).unwrap();
    let at = bytes.windows(11).position(|text| text == b"amount=1000").unwrap() + 7;
    let application = machine.connect();
    application.execute_batch(CHANGE).unwrap();
    let (service, good) = (machine.start(&[]), machine.contents());
    service.await_line("the file is protected");
    corrupt::overwrite(&machine.path("app.db"), at, b"9");
    service.await_line("without a commit");
    assert!((service.stop(), machine.restored(&[])) == (Some(7), good));
}
