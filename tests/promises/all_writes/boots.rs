//! Tests a host without a persistent disk, which restores from its target at every boot and so
//! starts a new timeline each time.

use std::thread::sleep;
use std::time::Duration;

use crate::promises::site::{ROWS, SYNC, Site, WAIT_MAX, insert, store, timeline};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::faults::{Fault, Faults};

#[test]
fn server_start_with_an_old_choice() {
    let site = Site::new("");
    let mut first = site.new_cluster("a");
    enter(&first, SYNC).expect();
    let choice = format!("&timeline={}", timeline(&first));
    first.kill9();
    enter(&site.new_cluster("stray"), SYNC).fails(1, "a restore would ask");
    for row in ["b", "c", "d"] {
        store(&site.boot(&choice).start(), row);
    }
    assert_eq!(site.restore("").unwrap(), "a b c d");

    enter(&site.new_cluster("new stray"), SYNC).fails(1, "a restore would ask");
    let later = site.boot(&choice).start();
    assert_eq!(later.value(ROWS), "a b c d");
    insert(&later, "e");
    enter(&later, SYNC).fails(1, "a restore would ask");
    drop(later);

    first.start();
    insert(&first, "late");
    enter(&first, SYNC).fails(1, "a restore would ask");
    let mut last = site.boot(&choice).build();
    assert!(!last.start_or_exit() && last.log().contains("Choose a timeline"), "{}", last.log());
}

#[test]
fn server_start_with_a_late_write_in_a_closed_log() {
    let site = Site::new("&log=100ms");
    let first = site.new_cluster("a");
    enter(&first, SYNC).expect();
    for row in ["b", "c"] {
        store(&site.boot("").start(), row);
    }
    // Without a sync, only the new archive log file shows that this write exists.
    insert(&first, "late");
    eventually("it is archived", WAIT_MAX, || site.restore("").err());
    drop(first);
    let mut last = site.boot("").build();
    assert!(!last.start_or_exit() && last.log().contains("Choose a timeline"), "{}", last.log());
}

#[test]
fn client_restore_with_times_between_boots() {
    let site = Site::new("");
    enter(&site.new_cluster("a"), SYNC).expect();
    let mut times = Vec::new();
    for rows in [&["b"][..], &[], &[], &["c"]] {
        sleep(Duration::from_millis(2));
        times.push(format!("--at {}", jiff::Timestamp::now()));
        let server = site.boot("").start();
        rows.iter().for_each(|row| insert(&server, row));
        enter(&server, SYNC).expect();
    }
    let restored: Vec<_> = times.iter().map(|time| site.restore(time).unwrap()).collect();
    assert_eq!(restored, ["a", "a b", "a b", "a b"]);
    let unconfirmed = site.restore(&format!("--at {}", jiff::Timestamp::now())).unwrap_err();
    assert!(unconfirmed.contains("the archive ends before"), "{unconfirmed}");
}

#[test]
fn client_restore_with_a_boot_whose_clock_is_wrong() {
    for (days, is_corrected) in [(2, true), (-60, true), (2, false)] {
        let (site, faults) = (Site::new(""), Faults::prepare());
        enter(&site.new_cluster("a"), SYNC).expect();
        let boot = site.boot("").environment(faults.environment("box"));
        faults.begin("box", Fault::Clock(days * 86_400));
        let server = boot.start();
        store(&server, "b");
        if is_corrected {
            let entry = || server.get("/db/digest").json()["index"].take();
            let before = entry();
            faults.end("box");
            eventually("the step is in the log", WAIT_MAX, || (entry() != before).then_some(()));
        }
        insert(&server, "c");
        let time = format!("--at {}", jiff::Timestamp::now());
        sleep(Duration::from_millis(2));
        store(&server, "d");
        let restored = site.restore(&time);
        assert_eq!(
            restored.as_deref().ok(),
            is_corrected.then_some("a b c"),
            "{days}: {restored:?}"
        );
    }
}

#[test]
fn server_start_with_a_name_that_was_first_given_with_a_moment() {
    let site = Site::new("");
    let first = site.new_cluster("a");
    store(&first, "b");
    insert(&first, "mistake");
    enter(&first, "quorlite backups now").expect();
    let (choice, mistake) =
        (format!("&timeline={}", timeline(&first)), first.get("/db/digest").json()["index"].take());
    drop(first);
    let repaired = site.boot(&format!("{choice}&before={mistake}")).start();
    insert(&repaired, "c");
    enter(&repaired, "quorlite backups claim --yes").expect();
    drop(repaired);
    assert_eq!(site.boot(&choice).start().value(ROWS), "a b c");
}

#[test]
fn client_restore_with_times_of_an_idle_cluster_that_has_given_up_another() {
    let site = Site::new("");
    let server = site.new_cluster("a");
    enter(&server, SYNC).expect();
    let other = site.new_cluster("staging");
    enter(&other, SYNC).fails(1, "a restore would ask");
    let during = format!("--at {}", jiff::Timestamp::now());
    sleep(Duration::from_millis(2));
    insert(&other, "more");
    enter(&other, SYNC).fails(1, "a restore would ask");
    drop(other);
    enter(&server, "quorlite backups claim --yes").expect();
    assert!(site.restore(&during).unwrap_err().contains("Choose one with --timeline"));
    let after = format!("-H {} --at {}", server.http(), jiff::Timestamp::now());
    assert_eq!(site.restore(&after).unwrap(), "a");
}
