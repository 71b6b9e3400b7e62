//! Compares every archived state with the truth, while the application does all that it may.
//!
//! The application is two child processes. Each transaction reads the number of the last one from
//! the database, and makes the changes that the seed defines for the next number. The right content
//! for each number can therefore be computed, whichever process has committed it. Between those
//! transactions the writers roll back, checkpoint, vacuum and reconnect. The test kills them and
//! `protect`, replaces the file, and takes the target away.
//!
//! Except with lasting WAL connections, the writers have no busy timeout and take turns by a lock
//! file, so that any lock of `protect` would make them fail.
//!
//! The writers pause at a number that the test raises as it goes. Otherwise a slow machine would give
//! them more time, their archive would make each restore slower still, and the test would never end.
//!
//! `PROTECT_SEED` selects the first seed, and `PROTECT_SEEDS` their number.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rusqlite::{Connection, params};

use super::{Machine, WAIT_MAX};
use crate::client::program::Running;
use crate::support::{Random, database, environment_number, eventually};

/// Makes the test act as a writer. The value is `SEED CHANCE MODE FILE`.
const WRITER: &str = "PROTECT_WRITER";

/// WAL mode with one connection for each transaction.
const SHORT_WAL: &str = "SHORT-WAL";

const ROWS_MAX: u64 = 1500;

/// A writer ends after this many steps, even if the test has died.
const STEPS_MAX: u32 = 100_000;

/// The transactions between two events.
const TRANSACTIONS: u64 = 40;

/// The value of each row, as its length and the byte that it repeats.
type Rows = BTreeMap<u64, (usize, u8)>;

const SCHEMA: &str = "CREATE TABLE last(number); INSERT INTO last VALUES(0);
    CREATE TABLE t(id INTEGER PRIMARY KEY, byte, value); CREATE INDEX i ON t(byte)";

/// The rows that a transaction writes. A length of 0 deletes the row.
fn changes(seed: u64, number: u64) -> Vec<(u64, (usize, u8))> {
    let mut random = Random(seed << 32 | number);
    let count = if number == 1 { ROWS_MAX } else { [1, 1, 1, 3, 10, 60][random.index(6)] };
    let change = |_| {
        let length = [0, 20, 300, 900, 6000][random.index(5)];
        (random.below(ROWS_MAX), (length, random.next().to_le_bytes()[0]))
    };
    (0..count).map(change).collect()
}

fn last_number(connection: &Connection) -> u64 {
    let number: i64 =
        connection.query_row("SELECT number FROM last", [], |row| row.get(0)).unwrap();
    number.cast_unsigned()
}

/// Commits the next transaction, and returns its number.
fn commit_next(connection: &Connection, seed: u64) -> u64 {
    connection.execute_batch("BEGIN IMMEDIATE; UPDATE last SET number = number + 1").unwrap();
    let number = last_number(connection);
    for (id, (length, byte)) in changes(seed, number) {
        let id = id.cast_signed();
        connection.execute("DELETE FROM t WHERE id = ?", [id]).unwrap();
        if length > 0 {
            let values = params![id, byte, vec![byte; length]];
            connection.execute("INSERT INTO t VALUES(?, ?, ?)", values).unwrap();
        }
    }
    connection.execute_batch("COMMIT").unwrap();
    number
}

/// The number at which the writers pause. It is the length of a file, which changes atomically.
fn pause_at(file: &Path) -> u64 {
    fs::metadata(file.with_extension("pause")).map_or(0, |metadata| metadata.len())
}

/// Waits until no other part of the test uses the database, unless they may do so concurrently.
fn take_turn(file: &Path, mode: &str) -> Option<fs::File> {
    let turn = (mode != "WAL").then(|| fs::File::create(file.with_extension("turn")).unwrap());
    turn.inspect(|turn| turn.lock().unwrap())
}

fn write_until_killed(description: &str) {
    let [seed, chance, mode, file] = description.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        panic!("{description}");
    };
    let (seed, mut random) = (seed.parse().unwrap(), Random(chance.parse().unwrap()));
    let connect = |random: &mut Random| {
        let connection = database::open(Path::new(file));
        connection.busy_timeout(if mode == "WAL" { WAIT_MAX } else { Duration::ZERO }).unwrap();
        let settings = format!(
            "PRAGMA synchronous = {}; PRAGMA cache_size = {}; PRAGMA wal_autocheckpoint = {};
             PRAGMA journal_size_limit = {}; PRAGMA secure_delete = {}",
            ["OFF", "NORMAL"][random.index(2)],
            [5, 500][random.index(2)],
            [10, 200, 1000][random.index(3)],
            [-1, -1, 0, 50_000][random.index(4)],
            random.below(2),
        );
        connection.execute_batch(&settings).unwrap();
        if !mode.ends_with("WAL") {
            connection.pragma_update(None, "journal_mode", mode).unwrap();
        }
        connection
    };
    let (mut lasting, mut committed) = (None, 0);
    for _ in 0..STEPS_MAX {
        if committed >= pause_at(Path::new(file)) {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        }
        let turn = take_turn(Path::new(file), mode);
        let connection = lasting.take().unwrap_or_else(|| connect(&mut random));
        let sql = match random.below(60) {
            0 => "PRAGMA wal_checkpoint(PASSIVE)",
            1 => "PRAGMA wal_checkpoint(FULL)",
            2 => "PRAGMA wal_checkpoint(RESTART)",
            3 => "PRAGMA wal_checkpoint(TRUNCATE)",
            4 => "VACUUM",
            5 => "PRAGMA incremental_vacuum",
            6 | 7 => "BEGIN IMMEDIATE; UPDATE t SET value = x'00' WHERE id % 5 = 0; ROLLBACK",
            8 => {
                drop(connection);
                continue;
            }
            _ => {
                committed = commit_next(&connection, seed);
                ""
            }
        };
        connection.execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
        lasting = (mode != SHORT_WAL).then_some(connection);
        drop(turn);
        std::thread::sleep(Duration::from_millis([0, 1, 5, 30][random.index(4)]));
    }
}

struct Trial {
    machine: Machine,
    seed: u64,
    random: Random,
    mode: &'static str,
    writers: Vec<Running>,
}

impl Trial {
    fn start_writer(&mut self) {
        let (test, file) = (std::thread::current(), self.machine.path("app.db"));
        let chance = self.random.next();
        let mut writer = Command::new(std::env::current_exe().unwrap());
        writer.args(["--exact", "--nocapture", test.name().unwrap()]).stdout(Stdio::null());
        writer.env(WRITER, format!("{} {chance} {} {}", self.seed, self.mode, file.display()));
        self.writers.push(Running(writer.spawn().unwrap()));
    }

    fn set_mode(&mut self, mode: &'static str) {
        let pragma = if mode == SHORT_WAL { "WAL" } else { mode };
        self.machine.connect().pragma_update(None, "journal_mode", pragma).unwrap();
        self.mode = mode;
    }

    /// Kills a writer, which must not have ended by an error.
    fn kill_writer(&mut self) {
        let status = self.writers.remove(0).0.try_wait().unwrap();
        assert_eq!(status, None, "seed {}: a writer has failed in {}", self.seed, self.mode);
    }

    fn kill_writers(&mut self) {
        (0..self.writers.len()).for_each(|_| self.kill_writer());
    }

    fn last_number(&self) -> u64 {
        let _turn = take_turn(&self.machine.path("app.db"), self.mode);
        let connection = self.machine.connect();
        last_number(&connection)
    }

    /// Kills the application, changes the file while nothing has it open, and starts it again.
    fn restart_with(&mut self, change: impl FnOnce(&Machine), mode: &'static str) {
        self.kill_writers();
        self.set_mode("DELETE");
        change(&self.machine);
        self.set_mode(mode);
        self.start_writer();
        self.start_writer();
    }

    /// Lets the writers commit `count` more transactions, and returns the number of the last one so
    /// far.
    fn allow_writes(&self, count: u64) -> u64 {
        let last = self.last_number();
        let mut options = fs::File::options();
        let pause = options.append(true).create(true).open(self.machine.path("app.pause")).unwrap();
        pause.set_len(last + count).unwrap();
        last
    }

    /// Waits for more transactions, and returns the number of the last one. The writers go on.
    fn await_writes(&self) -> u64 {
        self.await_number(self.allow_writes(2 * TRANSACTIONS) + TRANSACTIONS)
    }

    fn await_number(&self, goal: u64) -> u64 {
        eventually("the writers commit", WAIT_MAX, || {
            Some(self.last_number()).filter(|number| *number >= goal)
        })
    }

    fn await_archived_writes(&self) {
        let goal = self.await_writes();
        self.machine.await_restore(|path| last_number(&database::open(path)) >= goal);
    }

    /// Restores each entry, and returns the numbers of their transactions.
    fn check_all_states(&self) -> BTreeSet<u64> {
        let (mut truth, mut numbers, mut reached) = (Rows::new(), BTreeSet::new(), 0);
        for entry in self.machine.history().iter().rev() {
            let before = (entry["entry"].as_u64().unwrap() + 1).to_string();
            let path = self.machine.try_restore(&["--before", &before]).unwrap();
            database::assert_intact(&path);
            let connection = database::open(&path);
            let number = last_number(&connection);
            assert!(number >= reached, "seed {}: {entry} goes back", self.seed);
            truth.extend((reached + 1..=number).flat_map(|number| changes(self.seed, number)));
            truth.retain(|_, (length, _)| *length > 0);
            let mut statement = connection.prepare("SELECT id, value FROM t ORDER BY id").unwrap();
            let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
            let expected =
                truth.iter().map(|(id, (length, byte))| (id.cast_signed(), vec![*byte; *length]));
            let is_right = rows.map(|row| -> (i64, Vec<u8>) { row.unwrap() }).eq(expected);
            assert!(is_right, "seed {}: {entry} is not transaction {number}", self.seed);
            reached = number;
            numbers.insert(number);
        }
        numbers
    }
}

fn replace_file(machine: &Machine) {
    let copy = machine.path("new.db");
    machine.connect().execute("VACUUM INTO ?", [copy.to_str().unwrap()]).unwrap();
    fs::rename(copy, machine.path("app.db")).unwrap();
}

fn run(seed: u64) {
    let mut random = Random(seed);
    let vacuum = ["NONE", "FULL", "INCREMENTAL"][random.index(3)];
    let page_size = [512, 4096, 4096][random.index(3)];
    let settings = format!("PRAGMA page_size = {page_size}; PRAGMA auto_vacuum = {vacuum};");
    let mut machine = Machine::new(&(settings + SCHEMA));
    // Each state is restored from the first backup, so the time grows with the square of their number.
    machine.url = machine.url.replace("log=50ms", "log=400ms");
    machine.once(&[]).expect();
    let mut service = machine.start(&[]);
    let mut trial = Trial { machine, seed, random, mode: "WAL", writers: Vec::new() };
    for mode in ["WAL", "DELETE", [SHORT_WAL, "TRUNCATE", "PERSIST"][trial.random.index(3)]] {
        trial.restart_with(|_| (), mode);
        let mut events = vec![0, 1, 2, 3, 4];
        while !events.is_empty() {
            // Each event meets writers that are at work.
            trial.await_number(trial.allow_writes(2 * TRANSACTIONS) + 1);
            match events.swap_remove(trial.random.index(events.len())) {
                0 => {
                    drop(service);
                    service = trial.machine.start(&[]);
                }
                1 => {
                    trial.kill_writer();
                    trial.start_writer();
                }
                2 => trial.restart_with(replace_file, mode),
                outage => {
                    trial.machine.set_target_available(false);
                    trial.await_writes();
                    if outage == 4 {
                        drop(service);
                        service = trial.machine.start(&[]);
                    }
                    trial.machine.set_target_available(true);
                }
            }
            trial.await_archived_writes();
        }
    }
    trial.kill_writers();
    let last = trial.last_number();
    drop(service);
    trial.machine.once(&[]).expect();
    let numbers = trial.check_all_states();
    assert_eq!(numbers.last(), Some(&last), "seed {seed}");
    assert!(numbers.len() >= 10, "seed {seed}: {numbers:?}");
    assert_eq!(trial.machine.backups().len(), 1, "seed {seed}: a restart has uploaded everything");
}

#[test]
fn every_archived_state_was_committed() {
    if let Ok(description) = std::env::var(WRITER) {
        return write_until_killed(&description);
    }
    let first = environment_number("PROTECT_SEED", 1);
    (first..first + environment_number("PROTECT_SEEDS", 1)).for_each(run);
}
