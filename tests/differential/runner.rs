//! Runs one seed of the differential test on Quorlite and on plain SQLite, and panics at the first
//! difference.
//!
//! Both sides start from the same file and run rounds of random writes and reads. Then Quorlite's
//! backups and dump are compared with the reference database, and are loaded again.

use std::path::Path;
use std::{fmt, fs};

use quorlite::engine::run::outcome::StatementResult;
use quorlite::replication::command::{Statement, Value};
use rusqlite::{Connection, OpenFlags};

use super::files;
use super::generator::{Generator, Request};
use super::plain::{Answer, BackupKind, DROPS_PARENT, Plain, UNSET_COUNTER, contents};
use crate::support::golden::print_stderr;

const ROUNDS: usize = 30;
const CONCURRENT_WRITES_MAX: usize = 10;
const READS_PER_ROUND: usize = 5;

/// The system under test: Quorlite, either in-process or as a cluster.
pub(super) trait Subject {
    /// Whether a query fails if it calls `changes()` or `last_insert_rowid()`.
    fn refuses_counters(&self) -> bool;
    /// Replaces the database with a file, and turns foreign keys off.
    fn restore(&mut self, file: &[u8]);
    /// Changes the cluster's setting `fk`.
    fn set_foreign_keys(&mut self, is_on: bool);
    /// Sends the requests concurrently. Returns each request as it was sent with its results, in
    /// the order of the log.
    fn write(&mut self, requests: Vec<Request>) -> Vec<(Request, Answer)>;
    fn read(&mut self, request: &Request) -> Answer;
    /// Returns one backup from each node.
    fn backups(&mut self) -> Vec<Vec<u8>>;
    fn dump(&mut self) -> String;
    fn load_sql(&mut self, sql: &str);
}

/// Counts what has been compared.
#[derive(Default)]
pub(super) struct Tally {
    seeds: u64,
    statements: u64,
    errors: u64,
    plans: u64,
    rows: usize,
    copies: u64,
}

impl Tally {
    /// Asserts that some statements failed and most succeeded, because a run in which all or none
    /// fail would test little.
    pub(super) fn assert_varied(&self) {
        let is_mixed = (self.statements / 50..self.statements / 2).contains(&self.errors);
        assert!(is_mixed && self.plans > 0 && self.rows > 0, "{self}");
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, statements, errors, plans, rows, copies } = self;
        write!(
            f,
            "{seeds} seeds, {statements} statements ({errors} errors, {plans} plans), \
             {copies} copies with {rows} rows; no difference"
        )
    }
}

struct SeedRun<'a> {
    seed: u64,
    subject: &'a mut dyn Subject,
    tally: &'a mut Tally,
    generator: Generator,
    plain: Plain,
    /// The database file of plain SQLite. Temporary files are created next to it.
    reference: &'a Path,
    /// The SQL so far, which `JUDGE_SHOW=1` prints after a failure.
    history: Vec<String>,
}

pub(super) fn run_seed(seed: u64, subject: &mut dyn Subject, tally: &mut Tally) {
    let dir = tempfile::tempdir().unwrap();
    let reference = &dir.path().join("truth");
    let (generator, plain) =
        (Generator::new(seed), Plain::new(reference, subject.refuses_counters()));
    tally.seeds += 1;
    let mut seed_run =
        SeedRun { seed, subject, tally, generator, plain, reference, history: Vec::new() };
    files::make(&mut seed_run.generator, reference);
    seed_run.subject.restore(&fs::read(reference).unwrap());
    // SQLite cannot change the page size in WAL mode, and ROLLBACK TO fails on a stale header.
    let renew = "PRAGMA journal_mode=DELETE; BEGIN IMMEDIATE; COMMIT";
    Connection::open(reference).unwrap().execute_batch(renew).unwrap();
    for _ in 0..ROUNDS {
        seed_run.round();
    }
    seed_run.check_backups();
}

impl SeedRun<'_> {
    fn round(&mut self) {
        let count = 1 + self.generator.below(CONCURRENT_WRITES_MAX);
        let mut requests: Vec<_> = (0..count).map(|_| self.generator.write()).collect();
        // The grammar writes a change of the setting `fk` as a request with only that pragma.
        requests.retain(|request| {
            let Some(is_on) = quorlite::engine::sql::part::foreign_keys(&request.statements[0].sql)
            else {
                return true;
            };
            self.subject.set_foreign_keys(is_on);
            self.plain.foreign_keys = is_on;
            false
        });
        for (request, answer) in self.subject.write(requests) {
            self.check_answer(&request, answer, OpenFlags::default());
        }
        for _ in 0..READS_PER_ROUND {
            let request = self.generator.read();
            let answer = self.subject.read(&request);
            self.check_answer(&request, answer, OpenFlags::SQLITE_OPEN_READ_ONLY);
        }
    }

    fn check_answer(&mut self, request: &Request, actual: Answer, flags: OpenFlags) {
        self.history.push(format!("{request:?}"));
        let expected = self.plain.run(request, flags);
        assert_eq!(actual.len(), expected.len(), "{request:?}\n{actual:?}\n{expected:?}");
        for (statement, (actual, expected)) in
            request.statements.iter().zip(actual.into_iter().zip(expected))
        {
            self.tally.statements += 1;
            self.tally.errors += u64::from(matches!(expected, StatementResult::Failed(_)));
            self.tally.plans += u64::from(statement.sql.starts_with("EXPLAIN"));
            let has_inserted =
                !matches!(expected, StatementResult::Written { last_insert_id: 0, .. });
            let [actual, expected] =
                [actual, expected].map(|result| normalise(statement, result, has_inserted));
            assert!(
                actual == expected,
                "{statement:?}\nQuorlite: {actual:?}\nSQLite:   {expected:?}"
            );
        }
    }

    /// Compares the backups and the dump with the reference database, both directly and after
    /// loading them into Quorlite.
    fn check_backups(&mut self) {
        let (backups, dump) = (self.subject.backups(), self.subject.dump());
        for backup in &backups {
            self.compare("the backup", backup, BackupKind::File);
        }
        let by_sqlite = self.reference.with_file_name("by-sqlite");
        Connection::open(&by_sqlite).unwrap().execute_batch(&dump).unwrap();
        self.compare("the dump in SQLite", &fs::read(by_sqlite).unwrap(), BackupKind::Dump);

        let empty = self.reference.with_file_name("empty");
        let reference = Connection::open(self.reference).unwrap();
        let encoding: String =
            reference.pragma_query_value(None, "encoding", |row| row.get(0)).unwrap();
        // Loading SQL keeps the database's encoding, which determines how a blob reads as text.
        let sql = format!("PRAGMA encoding='{encoding}'; CREATE TABLE t(a); DROP TABLE t");
        Connection::open(&empty).unwrap().execute_batch(&sql).unwrap();
        self.subject.restore(&fs::read(empty).unwrap());
        self.subject.load_sql(&dump);
        for backup in self.subject.backups() {
            self.compare("the loaded dump", &backup, BackupKind::Dump);
        }

        self.subject.restore(&backups[0]);
        self.plain = Plain::new(self.reference, self.subject.refuses_counters());
        self.round();
        for backup in self.subject.backups() {
            self.compare("the restored backup", &backup, BackupKind::File);
        }
    }

    fn compare(&mut self, what: &str, file: &[u8], kind: BackupKind) {
        let path = self.reference.with_file_name("copy");
        fs::write(&path, file).unwrap();
        let (actual, expected) = (contents(&path, kind), contents(self.reference, kind));
        let only = |these: &[String], other: &[String]| -> Vec<String> {
            these.iter().filter(|line| !other.contains(line)).take(5).cloned().collect()
        };
        assert!(
            actual == expected,
            "{what} has {:#?}\nand lacks {:#?}",
            only(&actual, &expected),
            only(&expected, &actual)
        );
        self.tally.copies += 1;
        self.tally.rows += expected.len();
    }
}

impl Drop for SeedRun<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if std::env::var_os("JUDGE_SHOW").is_some() {
                print_stderr(&self.history.join("\n"));
            }
            print_stderr(&format!(
                "to repeat it: JUDGE_SHOW=1 scripts/testing/simulate --sqlite 0 {}",
                self.seed
            ));
        }
    }
}

/// Removes the parts of a result that may legitimately differ between Quorlite and SQLite.
fn normalise(
    statement: &Statement,
    result: StatementResult,
    has_inserted: bool,
) -> StatementResult {
    let begins = |words: &[&str]| words.iter().any(|word| statement.sql.starts_with(word));
    match result {
        // Plain SQLite repeats the counts of an earlier statement, and the server repeats the id of
        // an earlier request.
        StatementResult::Written { last_insert_id, rows_affected } => {
            let counts = begins(&["INSERT", "REPLACE", "UPDATE", "DELETE"]);
            StatementResult::Written {
                last_insert_id: if counts && has_inserted && rows_affected > 0 {
                    last_insert_id
                } else {
                    0
                },
                rows_affected: if counts { rows_affected } else { 0 },
            }
        }
        StatementResult::Rows(mut rows) => {
            rows.declared.clear();
            rows.untyped.clear();
            // The operands hold memory addresses and the schema version, so only opcodes are
            // compared.
            if begins(&["EXPLAIN"]) && !begins(&["EXPLAIN QUERY PLAN"]) {
                let opcodes = rows.values.iter().skip(1).step_by(rows.columns.len());
                rows.values = opcodes.cloned().collect::<Vec<Value>>();
            }
            StatementResult::Rows(rows)
        }
        StatementResult::Failed(message) if message.contains(DROPS_PARENT) => {
            StatementResult::Failed(DROPS_PARENT.to_owned())
        }
        StatementResult::Failed(message) if message.contains(UNSET_COUNTER) => {
            StatementResult::Failed(UNSET_COUNTER.to_owned())
        }
        // VACUUM gives its temporary database a random name.
        StatementResult::Failed(message) => StatementResult::Failed(
            message
                .split(' ')
                .filter(|word| !word.starts_with("vacuum_"))
                .collect::<Vec<_>>()
                .join(" "),
        ),
    }
}
