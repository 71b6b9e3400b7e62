//! Tests what `protect` does to the application, and what it uploads.
//!
//! These are quick tests.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use quorlite::common::os;

use super::{Machine, SCHEMA};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::skipping::skip;

const MODES: [&str; 4] = ["WAL", "DELETE", "TRUNCATE", "PERSIST"];

const CHANGE: &str = "UPDATE t SET v = randomblob(180) WHERE id = 500";

fn stored_bytes(machine: &Machine) -> u64 {
    os::folder_bytes(&machine.path("disk"))
}

#[test]
fn an_application_without_a_busy_timeout_notices_nothing() {
    for mode in MODES {
        let machine = Machine::new(SCHEMA);
        let application = machine.connect();
        application.pragma_update(None, "journal_mode", mode).unwrap();
        application.busy_timeout(Duration::ZERO).unwrap();
        let service = machine.start(&[]);
        for step in ["", "VACUUM", "DELETE FROM t WHERE id > 600; VACUUM"] {
            for _ in 0..200 {
                application.execute_batch(CHANGE).unwrap();
            }
            application.execute_batch(step).unwrap();
            let checkpoint = database::rows(&application, "PRAGMA wal_checkpoint(TRUNCATE)");
            assert!(checkpoint[0].starts_with("Integer(0)"), "{mode}: {checkpoint:?}");
            machine.await_protected();
        }
        // Leaving WAL mode fails if any other connection is open.
        application.pragma_update(None, "journal_mode", "DELETE").unwrap();
        assert_eq!(service.stop(), Some(0));
        machine.read(&["verify"]).expect();
    }
}

#[test]
fn the_database_is_only_read_and_gets_no_wal() {
    let machine = Machine::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
    let modified = || fs::metadata(machine.path("app.db")).unwrap().modified().unwrap();
    let before = (fs::read(machine.path("app.db")).unwrap(), modified());
    let output = machine.once(&[]);
    assert_eq!((output.status, output.stdout + &output.stderr), (Some(0), String::new()));
    assert!(before == (fs::read(machine.path("app.db")).unwrap(), modified()), "it was written");
    assert!(!machine.path("app.db-wal").exists() && !machine.path("app.db-shm").exists());
    let state = os::folder_bytes(&machine.path(".app.db.quorlite"));
    assert!(state < before.0.len() as u64 / 4, "{state} bytes may be a second copy");
}

#[test]
fn an_open_transaction_is_never_archived() {
    for mode in ["WAL", "DELETE"] {
        let machine = Machine::new(&format!("PRAGMA journal_mode = {mode}; {SCHEMA}"));
        machine.once(&[]).expect();
        let application = machine.connect();
        application.execute_batch(CHANGE).unwrap();
        let committed = machine.contents();
        // The small cache makes SQLite write pages before the commit.
        application.execute_batch("PRAGMA cache_size = 5; BEGIN; UPDATE t SET v = id").unwrap();
        if mode == "WAL" {
            machine.once(&[]).expect();
        } else {
            machine.once(&[]).fails(8, "locking_mode=EXCLUSIVE");
            application.execute_batch("ROLLBACK").unwrap();
            machine.once(&[]).expect();
        }
        assert_eq!(machine.restored(&[]), committed);
    }
}

#[test]
fn what_a_crashed_application_has_left_is_read_as_sqlite_would() {
    for (mode, side_file) in [("WAL", "app.db-wal"), ("DELETE", "app.db-journal")] {
        let (running, crashed) = (Machine::new(SCHEMA), Machine::new(""));
        let application = running.connect();
        application.pragma_update(None, "journal_mode", mode).unwrap();
        application.execute_batch(CHANGE).unwrap();
        let committed = running.contents();
        application.execute_batch("PRAGMA cache_size = 5; BEGIN; UPDATE t SET v = id").unwrap();
        for name in ["app.db", side_file] {
            fs::copy(running.path(name), crashed.path(name)).unwrap();
        }
        if mode == "DELETE" {
            crashed.once(&[]).fails(8, "unfinished transaction");
            crashed.write("SELECT count(*) FROM t");
        }
        crashed.once(&[]).expect();
        assert_eq!(crashed.restored(&[]), committed);
    }
}

#[test]
fn a_restart_and_an_outage_upload_only_what_has_changed() {
    let machine = Machine::new(SCHEMA);
    let service = machine.start(&[]);
    machine.await_protected();
    drop(service);
    let first = stored_bytes(&machine);
    machine.write(CHANGE);
    let service = machine.start(&[]);
    machine.await_protected();

    machine.set_target_available(false);
    machine.write(CHANGE);
    service.await_line("[ERROR]");
    machine.write("DELETE FROM t WHERE id = 1");
    drop(service);
    machine.once(&[]).fails(3, "nas");
    machine.set_target_available(true);
    machine.once(&[]).expect();
    assert_eq!(machine.restored(&[]), machine.contents());
    assert_eq!(machine.backups().len(), 1);
    assert!(stored_bytes(&machine) < first * 3 / 2, "{first}, then {}", stored_bytes(&machine));
}

#[test]
fn a_damaged_local_state_costs_a_full_backup_and_no_data() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let dir = fs::read_dir(machine.path(".app.db.quorlite")).unwrap().next().unwrap().unwrap();
    // A power cut can leave the beginning of a record.
    let mut journal = fs::File::options().append(true).open(dir.path().join("journal")).unwrap();
    journal.write_all(&[9, 0, 0, 0, 1, 2, 3, 4, 5]).unwrap();
    machine.write(CHANGE);
    machine.once(&[]).expect();
    assert_eq!((machine.restored(&[]), machine.backups().len()), (machine.contents(), 1));

    crate::support::corrupt::flip(&dir.path().join("sums"), 20);
    machine.write(CHANGE);
    machine.once(&[]).expect();
    assert_eq!((machine.restored(&[]), machine.backups().len()), (machine.contents(), 2));
}

#[test]
fn a_stop_uploads_the_last_changes() {
    let mut machine = Machine::new(SCHEMA);
    machine.url = machine.url.replace("50ms", "1h");
    let service = machine.start(&[]);
    service.await_line("the file is protected");
    machine.once(&[]).fails(8, "in use");
    machine.write(CHANGE);
    assert_eq!(service.stop(), Some(0));
    assert_eq!(machine.restored(&[]), machine.contents());
}

#[test]
fn large_changes_and_a_new_page_size_are_archived() {
    let machine = Machine::new(SCHEMA);
    machine.once(&[]).expect();
    let mut states = Vec::new();
    for sql in
        ["INSERT INTO t VALUES(0, randomblob(1500000))", "PRAGMA page_size = 512; VACUUM", CHANGE]
    {
        machine.write(sql);
        machine.once(&[]).expect();
        states.push(machine.contents());
    }
    let history = machine.history();
    assert_eq!(history.len(), states.len());
    for (entry, expected) in history.iter().rev().zip(states) {
        let before = (entry["entry"].as_u64().unwrap() + 1).to_string();
        assert!(machine.restored(&["--before", &before]) == expected, "{entry}");
    }
    assert_eq!(machine.backups().len(), 2);
}

#[test]
fn the_heartbeat_is_called_only_while_the_file_is_protected() {
    let monitor = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/ping", monitor.local_addr().unwrap());
    let answer = || {
        let mut call = monitor.accept().unwrap().0;
        let head: Vec<_> = BufReader::new(&call)
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        assert!(head[0].starts_with("GET /ping "), "{head:?}");
        call.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
    };
    let machine = Machine::new(SCHEMA);
    machine.set_target_available(false);
    machine.once(&["--heartbeat", &url]).fails(3, "nas");
    monitor.set_nonblocking(true).unwrap();
    assert!(monitor.accept().is_err(), "a failed run has called it");
    monitor.set_nonblocking(false).unwrap();

    machine.set_target_available(true);
    std::thread::scope(|scope| {
        scope.spawn(answer);
        machine.once(&["--heartbeat", &url]).expect();
    });
    let _service = machine.start(&["--heartbeat", &url]);
    answer();
    answer();
}

#[test]
fn what_cannot_be_protected_is_refused() {
    let machine = Machine::new(SCHEMA);
    let protect = |file, url: &str| machine.run(&["protect", file, url]);
    protect("typo.db", &machine.url).fails(8, "does not exist");
    assert!(!machine.path(".typo.db.quorlite").exists());
    protect("app.db", &machine.url.replace("50ms", "off")).fails(2, "needs the archived log");
    fs::write(machine.path("encrypted.db"), [0xa5; 8192]).unwrap();
    protect("encrypted.db", &machine.url).fails(7, "encrypted");
    let unmounted = machine.url.replace("same_disk=true&", "");
    machine.run(&["protect", "--once", "app.db", &unmounted]).fails(2, "same file system");
    protect("app.db", &unmounted).fails(2, "same file system");
    assert_eq!(machine.backups(), [""; 0]);
    // After the first backup, the disk may only be unmounted for the moment.
    machine.once(&[]).expect();
    machine.run(&["protect", "--once", "app.db", &unmounted]).fails(3, "same file system");
}

#[test]
fn a_file_that_is_mounted_without_its_directory_is_refused() {
    let machine = Machine::new(SCHEMA);
    let unshared = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", script, client_program(), &machine.url]);
        command.current_dir(machine.path("")).output()
    };
    if !unshared("true").is_ok_and(|output| output.status.success()) {
        return skip("a mount namespace needs root");
    }
    let script = r#"mount --bind app.db app.db && exec "$0" protect app.db "$1""#;
    let output = unshared(script).unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains("Mount the directory"), "{message}");
    assert_eq!(machine.backups(), [""; 0]);
}

/// Returns a machine that has lost its file after an upload of damage, which `change` causes in the
/// schema, and the contents before the damage.
fn lost_after_damage(change: &str) -> (Machine, Vec<String>) {
    let machine = Machine::new(SCHEMA);
    // A small database would be checked at each start.
    machine.write("CREATE TABLE large AS SELECT zeroblob(9000000); CREATE TABLE other(id, v)");
    for _ in 0..4 {
        machine.write(CHANGE);
        machine.once(&[]).expect();
    }
    let intact = machine.contents();
    machine.write(&format!("PRAGMA writable_schema=ON; UPDATE sqlite_schema SET {change}"));
    for _ in 0..2 {
        machine.once(&[]).expect();
        machine.write("INSERT INTO t(v) VALUES('later')");
    }
    machine.lose();
    (machine, intact)
}

#[test]
fn a_file_that_was_restored_in_place_may_change_but_a_copy_may_not() {
    let machine = Machine::new("CREATE TABLE notes (text)");
    machine.once(&[]).expect();
    let count =
        |file| machine.run(&["query", "-f", "list", "--in", file, "SELECT count(*) FROM notes"]);
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    machine.write("INSERT INTO notes VALUES (1)");
    let output = count("app.db");
    assert_eq!((output.stdout.trim(), output.stderr.as_str()), ("1", ""));
    assert!(machine.run(&["verify", "app.db"]).expect().contains("it has no checksum"));

    machine.lose();
    machine.once(&["--restore-if-missing"]).expect();
    machine.write("INSERT INTO notes VALUES (2)");
    assert_eq!(count("app.db").expect().trim(), "1");

    machine.read(&["restore", "-o", "copy.db"]).expect();
    database::open(&machine.path("copy.db")).execute_batch("INSERT INTO notes VALUES (3)").unwrap();
    count("copy.db").fails(7, "it has changed");
}

#[test]
fn damage_to_a_file_that_was_restored_in_place_is_noticed() {
    let machine = Machine::new("CREATE TABLE notes (text); INSERT INTO notes VALUES ('paid')");
    machine.once(&[]).expect();
    machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
    let (file, copy) = (machine.path("app.db"), machine.path("copy.db"));
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(4).position(|word| word == b"paid").unwrap();
    bytes[at] = b'l';

    fs::write(&copy, &bytes).unwrap();
    fs::copy(machine.path("app.db.json"), machine.path("copy.db.json")).unwrap();
    machine.run(&["verify", "copy.db"]).fails(7, "it has changed");

    // A bad disk changes the content, but not the modification time.
    let modified = fs::metadata(&file).unwrap().modified().unwrap();
    fs::write(&file, &bytes).unwrap();
    fs::File::open(&file).unwrap().set_modified(modified).unwrap();
    machine.run(&["verify", "app.db"]).fails(7, "it has changed");
    machine.once(&[]).fails(7, "no program has written to it");
    let stored = machine.read(&["query", "-f", "list", "SELECT text FROM notes"]).expect();
    assert_eq!(stored.trim(), "paid");
}

#[test]
fn a_lost_file_gets_its_journal_mode_back() {
    for mode in ["wal", "delete"] {
        let machine = Machine::new(&format!("PRAGMA journal_mode = {mode}; {SCHEMA}"));
        machine.once(&[]).expect();
        machine.write(CHANGE);
        machine.once(&[]).expect();
        let contents = machine.contents();
        machine.lose();
        machine.once(&["--restore-if-missing"]).expect();
        let found = machine.connect().pragma_query_value(None, "journal_mode", |row| row.get(0));
        assert_eq!((found, machine.contents()), (Ok(mode.to_owned()), contents));
    }
}

#[test]
fn an_index_that_disagrees_with_its_table_is_not_rebuilt_unasked() {
    let (machine, _) = lost_after_damage("sql = 'CREATE INDEX i ON t(id)' WHERE name = 'i'");
    machine.once(&["--restore-if-missing"]).fails(7, "The newest intact state");
    assert!(!machine.path("app.db").exists());
}

#[test]
fn late_damage_is_refused_with_the_command_for_the_newest_intact_state() {
    let (machine, intact) = lost_after_damage("rootpage = 2 WHERE name = 'other'");
    let output = machine.once(&["--restore-if-missing"]);
    output.fails(7, "The newest intact state");
    assert!(!machine.path("app.db").exists());
    let command = output.stderr.lines().last().unwrap().split_whitespace().skip(1);
    machine.run(&Vec::from_iter(command.map(|word| word.trim_matches('\'')))).expect();
    assert!(machine.contents() == intact, "it is another state");
    machine.once(&["--restore-if-missing", "--supersede"]).expect();
    machine.await_protected();
}
