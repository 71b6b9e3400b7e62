//! Tests that `protect` reports a corrupt file, and keeps it out of the backups.
//!
//! These are quick tests.

use std::fs;

use crate::backups::protect::{Machine, SCHEMA};
use crate::support::corrupt;

/// Too large to be checked at each start.
const LARGE: &str = "CREATE TABLE large AS SELECT zeroblob(9000000)";

/// The offset of a page in the middle of table `t`.
const PAGE_AT: usize = 20 * 4096;

#[test]
fn client_protect_fails_for_a_corrupt_file_until_it_is_repaired() {
    for (mode, byte) in [("WAL", 0xee), ("WAL", 0), ("DELETE", 0xee)] {
        let machine = Machine::new(&format!("PRAGMA journal_mode = {mode}; {SCHEMA} {LARGE}"));
        machine.once(&[]).expect();
        let (good, bytes) = (machine.contents(), fs::read(machine.path("app.db")).unwrap());
        corrupt::overwrite(&machine.path("app.db"), PAGE_AT, &[byte; 4096]);
        machine.once(&[]).fails(7, "is corrupt");
        machine.once(&["--supersede"]).fails(7, "is corrupt");
        assert!(machine.restored(&[]) == good, "{mode}");
        fs::write(machine.path("app.db"), bytes).unwrap();
        machine.once(&[]).expect();
    }
}

#[test]
fn client_protect_raises_an_alarm_for_damage_under_a_running_application() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let application = machine.connect();
    application.execute_batch("CREATE TABLE u(a)").unwrap();
    let service = machine.start(&[]);
    machine.await_protected();
    let good = machine.contents();
    // Closing the file in this process would release the locks of the application.
    let mut dd = std::process::Command::new("dd");
    dd.args(["if=/dev/zero", "bs=4096", "seek=20", "count=1", "conv=notrunc", "status=none"]);
    assert!(dd.arg(format!("of={}", machine.path("app.db").display())).status().unwrap().success());
    service.await_line("is corrupt");
    application.execute_batch("INSERT INTO u VALUES(1)").unwrap();
    assert_eq!((service.stop(), machine.restored(&[])), (Some(7), good));
}
