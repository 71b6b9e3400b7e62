//! Tests that `protect --restore-if-missing` brings back all writes, on one machine after another.
//!
//! These are quick tests.

use std::fs;

use crate::backups::protect::{Machine, SCHEMA};

const UNATTENDED: &[&str] = &["--restore-if-missing"];

#[test]
fn client_protect_restores_a_missing_file_and_continues_from_it() {
    let machine = Machine::new("");
    fs::remove_file(machine.path("app.db")).unwrap();
    fs::write(machine.path("nas/.quorlite-new"), "").unwrap();
    machine.once(UNATTENDED).expect();
    let service = machine.start(UNATTENDED);
    service.await_line("does not exist");
    machine.write(&format!("BEGIN; {SCHEMA} COMMIT"));
    machine.await_protected();
    drop(service);
    for id in 1..=3 {
        machine.write(&format!("DELETE FROM t WHERE id = {id}"));
        machine.once(UNATTENDED).expect();
        let expected = machine.contents();
        if id == 2 {
            fs::write(machine.path("app.db-wal"), "of the lost file").unwrap();
            fs::remove_file(machine.path("app.db")).unwrap();
        } else {
            machine.lose();
        }
        machine.once(UNATTENDED).expect();
        assert_eq!((machine.contents(), machine.restored(&[])), (expected.clone(), expected));
    }
}
