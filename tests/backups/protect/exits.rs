//! Tests that status 0 and the heartbeat of `protect` mean that a restore gives the file.
//!
//! These are quick tests.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use super::{Machine, SCHEMA};

/// Returns a machine whose `protect` neither retries nor uploads by itself for a long time.
fn slow_machine(sql: &str) -> Machine {
    let mut machine = Machine::new(sql);
    machine.url = machine.url.replace("50ms", "1h");
    machine
}

/// Returns a second machine that has taken the target of `first` over.
fn take_over(first: &Machine) -> Machine {
    let mut second = Machine::new("");
    second.url.clone_from(&first.url);
    fs::remove_file(second.path("app.db")).unwrap();
    second.once(&["--restore-if-missing"]).expect();
    second.write("CREATE TABLE second(v)");
    second.once(&[]).expect();
    second
}

#[test]
fn a_stop_stores_a_file_that_was_created_after_the_start() {
    for is_created in [false, true] {
        let machine = slow_machine("");
        fs::remove_file(machine.path("app.db")).unwrap();
        fs::write(machine.path("disk/.quorlite-new"), "").unwrap();
        let service = machine.start(&["--restore-if-missing"]);
        service.await_line("Trying again");
        if is_created {
            machine.write(SCHEMA);
        }
        assert_eq!(service.stop(), Some(0));
        assert_eq!(machine.backups().len(), usize::from(is_created));
        assert!(!is_created || machine.restored(&[]) == machine.contents());
    }
}

#[test]
fn a_stop_fails_unless_the_target_has_become_available() {
    for (is_available, status) in [(false, 3), (true, 0)] {
        let machine = slow_machine(SCHEMA);
        machine.set_target_available(false);
        let service = machine.start(&[]);
        service.await_line("Trying again");
        machine.set_target_available(is_available);
        assert_eq!(service.stop(), Some(status));
        assert!(!is_available || machine.restored(&[]) == machine.contents());
    }
}

#[test]
fn a_stop_fails_if_the_target_was_lost_while_the_file_was_idle() {
    let machine = slow_machine(SCHEMA);
    let service = machine.start(&[]);
    service.await_line("the file is protected");
    machine.set_target_available(false);
    assert_eq!(service.stop(), Some(3));
}

#[test]
fn a_stop_fails_if_another_machine_has_begun_to_write() {
    let first = slow_machine(SCHEMA);
    let service = first.start(&[]);
    service.await_line("the file is protected");
    let second = take_over(&first);
    first.write("CREATE TABLE first(v)");
    assert_eq!(service.stop(), Some(3));
    let log = fs::read_to_string(first.path("protect.log")).unwrap();
    assert!(log.contains("Stop the other writer"), "{log}");

    // Each printed command chooses among the diverged timelines.
    first.follow_advice(&first.run(&["verify", "--all", &first.url]).stdout, "quorlite restore");
    fs::remove_file(first.path("restored.db")).unwrap();
    first.follow_advice(&first.read(&["verify"]).stderr, "quorlite restore");
    first.follow_advice(&first.once(&[]).stderr, "quorlite restore");
    first.once(&[]).expect();
    assert!(first.contents() == second.contents() && first.restored(&[]) == second.contents());
}

#[test]
fn the_heartbeat_ends_when_another_machine_has_begun_to_write() {
    let monitor = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/ping", monitor.local_addr().unwrap());
    let answer = move || {
        for mut call in monitor.incoming().flatten() {
            BufReader::new(&call).lines().map_while(Result::ok).find(String::is_empty);
            call.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").ok();
        }
    };
    crate::backups::bucket::start(answer);
    let first = Machine::new(SCHEMA);
    let service = first.start(&["--heartbeat", &url]);
    service.await_line("the file is protected");
    let _second = take_over(&first);
    service.await_line("the heartbeat is left out");
    service.await_line("Stop the other writer");
}
