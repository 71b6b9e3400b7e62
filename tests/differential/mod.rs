//! The differential test: Quorlite and plain SQLite run the same randomly generated requests, and
//! every result and the final data must be equal.
//!
//! * `grammar` and `generator` generate the SQL from a seed, and `files` creates the initial
//!   database.
//! * `plain` is the reference implementation: plain SQLite.
//! * `machines` runs Quorlite's state machines within this process, where a seed repeats exactly.
//! * `servers` runs Quorlite as a cluster of real processes.
//! * `runner` runs one seed on both sides and compares them.
//! * `migrations` is a separate comparison of what `PRAGMA foreign_keys` does on each route.

mod files;
mod generator;
mod grammar;
mod machines;
mod migrations;
mod plain;
mod runner;
mod servers;

use std::process::Command;
use std::time::{Duration, Instant};

use self::machines::Machines;
use self::runner::{Tally, run_seed};
use self::servers::Servers;
use crate::support::environment_number;
use crate::support::golden::print_stderr;
use crate::support::skipping::skip;

/// Runs `JUDGE_SEEDS` seeds, starting at `JUDGE_FIRST`, and further seeds until `JUDGE_MINUTES`
/// have passed.
#[test]
fn every_answer_is_that_of_plain_sqlite() {
    let first = environment_number("JUDGE_FIRST", 1);
    let end = first + environment_number("JUDGE_SEEDS", 24);
    let until = Instant::now() + Duration::from_mins(environment_number("JUDGE_MINUTES", 0));
    let mut tally = Tally::default();
    for seed in (first..).take_while(|seed| *seed < end || Instant::now() < until) {
        run_seed(seed, &mut Machines::new(), &mut tally);
    }
    print_stderr(&format!("from seed {first}: {tally}"));
    tally.assert_varied();
}

/// In this seed, an ALTER fails after SQLite has parsed an index of an analyzed table.
#[test]
fn a_failed_alter_changes_no_later_plan() {
    run_seed(1_798_000_033, &mut Machines::new(), &mut Tally::default());
}

/// In this seed, the first request fails in a file that has free pages despite `auto_vacuum=FULL`.
#[test]
fn a_failed_request_keeps_the_pages_that_an_automatic_vacuum_has_moved() {
    run_seed(1_798_000_052, &mut Machines::new(), &mut Tally::default());
}

#[test]
fn one_node_writes_reads_backs_up_and_restores_as_plain_sqlite_does() {
    on_servers(1);
}

/// This is a quick test.
#[test]
fn three_nodes_write_read_back_up_and_restore_as_plain_sqlite_does() {
    on_servers(3);
}

fn on_servers(nodes: usize) {
    let Some(mut servers) = Servers::start(nodes) else { return };
    let first = environment_number("JUDGE_FIRST", 1000 * nodes as u64);
    let mut tally = Tally::default();
    for seed in first..first + environment_number("JUDGE_SEEDS", 3) {
        run_seed(seed, &mut servers, &mut tally);
    }
    print_stderr(&format!("{nodes} nodes, from seed {first}: {tally}"));
    tally.assert_varied();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn valgrind_finds_no_bad_access_to_memory() {
    let output = Command::new("valgrind")
        .args(["--quiet", "--error-exitcode=9"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "differential::every_answer_is_that_of_plain_sqlite"])
        .env("JUDGE_SEEDS", "3")
        .output();
    let Ok(output) = output else { return skip("valgrind is not installed") };
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{stdout}{stderr}");
}
