//! Tests that a new, empty or outdated file never supersedes the backups of a protected file.
//!
//! These are quick tests.

use std::fs;

use crate::backups::protect::{Machine, SCHEMA};

/// What an application creates at its first start.
const NEW: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 'admin')";

#[test]
fn client_protect_refuses_a_new_database_on_a_replaced_machine() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let old = machine.contents();
    machine.lose();
    machine.once(&[]).fails(8, "quorlite restore --from");
    for sql in ["", NEW] {
        machine.write(sql);
        machine.once(&["--restore-if-missing"]).fails(1, "quorlite restore --from");
        assert_eq!(machine.restored(&[]), old);
    }
    machine.once(&["--supersede"]).expect();
    machine.write("INSERT INTO t VALUES(2, 2)");
    machine.once(&[]).expect();
    assert_eq!((machine.restored(&[]), machine.backups().len()), (machine.contents(), 2));
}

#[test]
fn client_protect_refuses_a_database_that_was_deleted_and_created_again() {
    let machine = Machine::new(SCHEMA);
    let service = machine.start(&[]);
    machine.await_protected();
    let old = machine.contents();
    fs::rename(machine.path("app.db"), machine.path("old.db")).unwrap();
    service.await_line("does not exist");
    machine.write(NEW);
    service.await_line("nearly empty");
    assert_eq!((service.stop(), machine.restored(&[])), (Some(1), old));
    machine.once(&[]).fails(1, "--supersede");
    machine.write(&format!("DROP TABLE t; {SCHEMA}"));
    machine.once(&[]).fails(1, "--supersede");
    machine.once(&["--supersede"]).expect();
    assert_eq!(machine.restored(&[]), machine.contents());
}

#[test]
fn client_protect_refuses_a_new_database_that_was_copied_over_one_that_has_grown() {
    let machine = Machine::new(NEW);
    fs::copy(machine.path("app.db"), machine.path("seed.db")).unwrap();
    let service = machine.start(&[]);
    for sql in ["INSERT INTO t VALUES(2, 2)", &format!("DROP TABLE t; {SCHEMA}")] {
        machine.write(sql);
        machine.await_protected();
    }
    assert_eq!(service.stop(), Some(0));
    let old = machine.contents();
    fs::copy(machine.path("seed.db"), machine.path("app.db")).unwrap();
    machine.once(&[]).fails(1, "nearly empty");
    assert_eq!(machine.restored(&[]), old);
}

#[test]
fn client_protect_trusts_a_sidecar_only_for_the_file_that_was_restored() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let old = machine.contents();
    machine.lose();
    machine.write(NEW);
    fs::rename(machine.path("app.db"), machine.path("new.db")).unwrap();
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    fs::rename(machine.path("new.db"), machine.path("app.db")).unwrap();
    machine.once(&[]).fails(1, "is not known to have");
    assert_eq!(machine.restored(&[]), old);
}

#[test]
fn client_protect_refuses_a_file_whose_journal_it_cannot_see() {
    let machine = Machine::new(&format!("PRAGMA journal_mode=WAL; {SCHEMA}"));
    machine.once(&[]).expect();
    fs::hard_link(machine.path("app.db"), machine.path("link.db")).unwrap();
    machine.once(&[]).fails(8, "hard links");
    fs::remove_file(machine.path("link.db")).unwrap();
    let application = machine.connect();
    application.execute_batch("DELETE FROM t WHERE id = 1").unwrap();
    for name in ["app.db-wal", "app.db-shm"] {
        fs::remove_file(machine.path(name)).unwrap();
    }
    machine.once(&[]).fails(8, "whose WAL is not next to it");
}

#[test]
fn client_protect_refuses_an_old_image_of_the_machine() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let copy = |from: &str, to: &str| {
        let mut cp = std::process::Command::new("cp");
        assert!(
            cp.arg("-aT")
                .args([from, to].map(|name| machine.path(name)))
                .status()
                .unwrap()
                .success()
        );
    };
    copy("app.db", "image.db");
    copy(".app.db.quorlite", "image");
    machine.write("DELETE FROM t WHERE id = 1");
    machine.once(&[]).expect();
    let newest = machine.contents();
    machine.lose();
    copy("image.db", "app.db");
    copy("image", ".app.db.quorlite");
    machine.write("DELETE FROM t WHERE id = 2");
    let refusal = machine.once(&[]);
    refusal.fails(1, "is not known to have");
    assert_eq!(machine.restored(&[]), newest);

    let advice = refusal.stderr.split('`').nth(1).unwrap();
    let words: Vec<_> = advice.split(' ').skip(1).map(|word| word.trim_matches('\'')).collect();
    machine.run(&words).expect();
    assert_eq!(machine.contents(), newest);
    machine.write("DELETE FROM t WHERE id = 3");
    machine.once(&[]).expect();
    assert_eq!(machine.restored(&[]), machine.contents());
}
