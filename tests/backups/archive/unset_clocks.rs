//! Tests a host without a battery-backed clock, which may boot with a wrong time. A query at a
//! given time must return the state that was really current then, or be refused.
//!
//! In these tests, real time passes only between boots. A change of the clock while the node is
//! running is a clock step.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use super::encrypted::files_in;
use super::{archive_fields, await_archived, await_backup_at, client};
use crate::backups::test_target::TestTarget;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};

const DAY: i32 = 24 * 60;

/// A node whose clock the test sets. Times are in minutes relative to the start of the test.
struct ClocklessHost {
    server: Server,
    target: TestTarget,
    config: String,
    faults: Faults,
    zero: i64,
}

impl ClocklessHost {
    /// Writes `a` at minute -900 and `b` at minute -800, with a correct clock.
    fn new() -> Self {
        let (target, faults) = (TestTarget::new(), Faults::prepare());
        let config = target.config(&archive_fields());
        let options = Options::default().environment(faults.environment("one"));
        faults.begin("one", Fault::Clock(-900 * 60));
        let server = options.flags(&["-auto-backup", &config]).start();
        server.execute(&["CREATE TABLE t(v)"]);
        await_backup_at(&server, 0);
        let zero = server.value("SELECT unixepoch() + 900 * 60").as_i64().unwrap();
        let mut host = Self { server, target, config, faults, zero };
        host.write("a").boot(-800).write("b");
        host
    }

    fn boot(&mut self, clock: i32) -> &mut Self {
        self.server.terminate(Signal::TERM);
        self.set(clock).server.start();
        self
    }

    fn set(&mut self, clock: i32) -> &mut Self {
        self.faults.begin("one", Fault::Clock(clock * 60));
        self
    }

    fn write(&mut self, value: &str) -> &mut Self {
        self.server.execute(&[&format!("INSERT INTO t VALUES('{value}')")]);
        await_archived(&self.server);
        self
    }

    /// Checks each case against the node's undo log, the archive, and the archive without its
    /// index. A case consists of a time, the rows at that time or part of the refusal message, and
    /// the writes since that time.
    fn expect(&mut self, cases: &[(i64, Result<&str, &str>, &str)]) {
        self.boot(0).write("z");
        let host = self.server.http().to_string();
        self.check(["-H", &host], cases);
        self.server.terminate(Signal::TERM);
        self.check(["--from", &self.config], cases);
        let mut files = files_in(&self.target.dir()).into_iter();
        fs::remove_file(files.find(|path| path.extension() == Some("index".as_ref())).unwrap())
            .unwrap();
        self.check(["--from", &self.config], cases);
    }

    fn check(&self, source: [&str; 2], cases: &[(i64, Result<&str, &str>, &str)]) {
        let run = |words: &[&str]| client(&self.target, &[words, &source].concat());
        let query = |option: &str, moment: &str| {
            run(&["query", option, moment, "-f", "csv", "SELECT group_concat(v, '') FROM t"])
        };
        for (minute, expected, since) in cases {
            let at = format!("@{}", self.zero + minute * 60);
            let (code, rows, stderr) = query("--at", &at);
            let what = format!("{minute} with {source:?}: {rows}{stderr}");
            match expected {
                Ok(expected) => assert_eq!(rows.lines().last(), Some(*expected), "{what}"),
                Err(words) => {
                    assert!(code != 0 && stderr.contains(words), "{what}");
                    for choice in ["begins with", "ends with"] {
                        let rest = stderr.split_once(choice).expect(&what).1;
                        let entry = rest
                            .split(|character: char| !character.is_ascii_digit())
                            .find(|character| !character.is_empty());
                        assert_eq!(query("--before", entry.unwrap()).0, 0, "{what}");
                    }
                }
            }
            let value = |line: &str| {
                let change: Value = serde_json::from_str(line).unwrap();
                change["sql"].as_str()?.split('\'').nth(1).map(str::to_owned)
            };
            let history = run(&["history", "--json", "--since", &at]).1;
            assert_eq!(
                history.lines().rev().filter_map(value).collect::<String>(),
                *since,
                "{what}"
            );
        }
    }
}

#[test]
fn a_write_under_an_old_clock_leaves_earlier_times_exact() {
    // The clock starts at about 1970, at the date of the disk image, or at a time that was saved
    // some hours ago.
    for clock in [-55 * 365 * DAY, -60 * DAY, -1000] {
        ClocklessHost::new().boot(clock).write("c").set(-500).write("d").expect(&[
            (-850, Ok("a"), "bcdz"),
            (-600, Err("the clock was set"), "cdz"),
            (-400, Ok("abcd"), "z"),
        ]);
    }
}

#[test]
fn an_old_clock_that_is_set_only_at_the_next_boot_is_ignored() {
    ClocklessHost::new().boot(-20 * DAY).write("c").boot(-500).write("d").expect(&[
        (-850, Ok("a"), "bcdz"),
        (-600, Err("the clock went back"), "cdz"),
        (-400, Ok("abcd"), "z"),
    ]);
}

#[test]
fn a_clock_that_resumes_from_the_shutdown_matters_only_if_it_dates_a_write() {
    let mut board = ClocklessHost::new();
    board.boot(-790).write("c").set(-500).write("d").boot(-490).set(-200).write("e").expect(&[
        (-850, Ok("a"), "bcdez"),
        (-600, Err("the clock was set"), "cdez"),
        (-300, Ok("abcd"), "ez"),
    ]);
}

#[test]
fn a_write_that_is_dated_ahead_leaves_the_later_ones_exact() {
    for clock in [3650 * DAY, -100] {
        let mut board = ClocklessHost::new();
        board.set(clock).write("c").set(-800).write("d").boot(-500).write("e").expect(&[
            (-850, Ok("a"), "bcdez"),
            (-600, Ok("abcd"), "ez"),
            (-50, Ok("abcde"), "z"),
        ]);
    }
}

#[test]
fn a_step_back_by_half_an_hour_makes_only_that_period_ambiguous() {
    ClocklessHost::new().boot(-500).write("c").boot(-530).write("d").boot(-400).write("e").expect(
        &[
            (-850, Ok("a"), "bcdez"),
            (-515, Err("occurred twice"), "cdez"),
            (-300, Ok("abcde"), "z"),
        ],
    );
}
