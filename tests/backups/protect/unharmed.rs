//! Tests that `protect` follows unusual applications, and neither blocks them nor fills their disk.
//!
//! These are quick tests.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::{Machine, SCHEMA};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::skipping::skip;

const CHANGE: &str = "UPDATE t SET v = randomblob(180) WHERE id = 1 + abs(random() % 1000)";

#[test]
fn an_application_that_has_lost_its_locks_is_still_followed() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let (application, service) = (machine.connect(), machine.start(&[]));
    for name in ["app.db", "app.db-shm"] {
        application.execute_batch(CHANGE).unwrap();
        fs::read(machine.path(name)).unwrap();
        application.execute_batch(CHANGE).unwrap();
        machine.await_protected();
    }
    assert_eq!(service.stop(), Some(0));
}

#[test]
fn an_exclusive_application_is_followed_in_wal_mode() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let (application, all) = (machine.connect(), "SELECT * FROM t ORDER BY id");
    let settings = "PRAGMA locking_mode = EXCLUSIVE; PRAGMA wal_autocheckpoint = 50";
    application.execute_batch(&format!("{settings}; {CHANGE}")).unwrap();
    machine.once(&[]).expect();
    let service = machine.start(&[]);
    for step in ["", "PRAGMA wal_checkpoint(TRUNCATE)", "VACUUM"] {
        (0..100).for_each(|_| application.execute_batch(CHANGE).unwrap());
        application.execute_batch(step).unwrap();
        let committed = database::rows(&application, all);
        application.execute_batch("PRAGMA cache_size = 5; BEGIN; UPDATE t SET v = id").unwrap();
        machine.await_restore(|path| database::rows(&database::open(path), all) == committed);
        application.execute_batch("ROLLBACK").unwrap();
    }
    assert_eq!(service.stop(), Some(0));
    assert!(!machine.path("app.db-shm").exists(), "the application has used an index");
}

#[test]
fn a_file_that_is_replaced_under_its_wal_is_not_recorded() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let other = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let application = machine.connect();
    application.execute_batch(CHANGE).unwrap();
    let (service, good) = (machine.start(&[]), machine.contents());
    service.await_line("the file is protected");
    fs::rename(other.path("app.db"), machine.path("app.db")).unwrap();
    service.await_line("so do not remove it");
    assert!((service.stop(), machine.restored(&[])) == (Some(8), good));
}

/// A writer that never pauses may or may not leave `protect` a state to read, but it never fails.
#[test]
fn a_logger_without_pauses_is_locked_out_only_with_permission() {
    let machine = Machine::new(&format!("{SCHEMA} CREATE TABLE large AS SELECT zeroblob(9000000)"));
    let application = machine.connect();
    application.execute_batch("PRAGMA journal_mode = TRUNCATE").unwrap();
    for (options, timeout) in [(&[][..], Duration::ZERO), (&["--allow-lock"], super::WAIT_MAX)] {
        application.busy_timeout(timeout).unwrap();
        let output = std::thread::scope(|scope| {
            let protect = scope.spawn(|| machine.once(options));
            while !protect.is_finished() {
                application.execute_batch(CHANGE).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
            protect.join().unwrap()
        });
        if options.is_empty() && output.status != Some(0) {
            output.fails(8, "--allow-lock");
        } else {
            output.expect();
        }
    }
    machine.read(&["verify"]).expect();
}

#[test]
fn a_change_of_all_pages_needs_space_for_one_copy() {
    let photos = "CREATE TABLE photos AS SELECT randomblob(12000) AS data FROM t";
    let machine = Machine::new(&format!("{SCHEMA} {photos}"));
    fs::copy(machine.path("app.db"), machine.path("before.db")).unwrap();
    machine.write("UPDATE photos SET data = randomblob(12000)");
    let unshared = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-ec", script, client_program(), &machine.url]);
        command.current_dir(machine.path("")).output()
    };
    if !unshared("true").is_ok_and(|output| output.status.success()) {
        return skip("a mount namespace needs root");
    }
    let script = r#"mkdir small; mount -t tmpfs -o size=29M small small
        for file in before.db app.db; do
            cp $file small/app.db; "$0" protect --once small/app.db "$1"
        done"#;
    let output = unshared(script).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(machine.restored(&[]) == machine.contents());
}
