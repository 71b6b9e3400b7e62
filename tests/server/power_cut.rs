//! Tests the power cut simulator on the sqlite3 shell: synced data always survives, and unsynced
//! data is sometimes lost. Otherwise the crash loop could pass because nothing was damaged.
//!
//! These are quick tests.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use rusqlite::Connection;

use crate::support::Random;
use crate::support::skipping::skip_if_missing;
use crate::support::synced::PowerCut;

/// Inserts rows with the sqlite3 shell, kills it and damages unsynced data. Returns the number of
/// rows committed and the number found afterwards (`None` if unreadable).
fn insert_and_cut_power(
    power: &PowerCut,
    synchronous: &str,
    random: &mut Random,
) -> (u32, Option<u32>) {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let path = dir.path().join("data.db");
    let mut shell = Command::new("sqlite3")
        .arg(&path)
        .envs(power.environment())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("sqlite3 is installed");
    let mut script = format!(
        "PRAGMA journal_mode=WAL;\nPRAGMA synchronous={synchronous};\n
         PRAGMA wal_autocheckpoint=7;\nCREATE TABLE t (a, b);\n"
    );
    for number in 1..=400 {
        script.push_str(&format!("INSERT INTO t VALUES({number}, randomblob(3000));\n"));
        script.push_str(&format!(".print committed {number}\n"));
    }
    let mut input = shell.stdin.take().expect("it was piped");
    let output = BufReader::new(shell.stdout.take().expect("it was piped"));
    let last = u32::try_from(random.below(300)).expect("small") + 20;
    let writer = std::thread::Builder::new()
        .spawn(move || input.write_all(script.as_bytes()))
        .expect("a thread can be started");
    let mut committed = 0;
    for line in output.lines() {
        let line = line.expect("the shell prints text");
        committed = line.strip_prefix("committed ").map_or(0, |text| text.parse().unwrap_or(0));
        if committed >= last {
            break;
        }
    }
    shell.kill().expect("one's own child can be killed");
    shell.wait().expect("one's own child can be waited for");
    // The write fails with a broken pipe, which is expected.
    writer.join().expect("the writer does not panic").ok();
    power.strike(dir.path(), random);
    std::fs::remove_file(dir.path().join("data.db-shm")).ok();
    (committed, count_rows_if_intact(&path))
}

/// Returns the number of rows, or `None` if the database is corrupt.
fn count_rows_if_intact(path: &Path) -> Option<u32> {
    let connection = Connection::open(path).ok()?;
    let integrity: String =
        connection.query_row("PRAGMA integrity_check", [], |row| row.get(0)).ok()?;
    let count: u32 = connection.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).ok()?;
    (integrity == "ok").then_some(count)
}

#[test]
fn synced_data_survives() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let power = PowerCut::prepare();
    let mut random = Random(5);
    for turn in 0..20 {
        let (committed, survived) = insert_and_cut_power(&power, "FULL", &mut random);
        assert!(
            survived >= Some(committed),
            "turn {turn}: {committed} committed, {survived:?} found"
        );
    }
}

#[test]
fn unsynced_data_is_sometimes_lost() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let power = PowerCut::prepare();
    let mut random = Random(6);
    let losses = (0..20).filter(|_| {
        let (committed, survived) = insert_and_cut_power(&power, "OFF", &mut random);
        survived < Some(committed)
    });
    let losses = losses.count();
    assert!(losses >= 5, "{losses} of 20 power cuts lost something");
}
