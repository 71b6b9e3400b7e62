//! Tests that `protect --restore-if-missing` gives the application no damaged database.
//!
//! These are quick tests.

use crate::backups::protect::{Machine, SCHEMA};
use crate::support::corrupt;

#[test]
fn client_protect_restores_no_damaged_backup() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    machine.lose();
    corrupt::flip(&machine.path("nas").join(&machine.backups()[0]), 50_000);
    machine.once(&["--restore-if-missing"]).fails(7, "quorlite.db.gz");
    assert!(!machine.path("app.db").exists());
}
