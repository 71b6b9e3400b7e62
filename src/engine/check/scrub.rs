//! The database side of the scrub, a background check of the live database for silently changed
//! pages and structural corruption.
//!
//! The scrub works in slices. A slice is a short read transaction that the writer thread pins
//! (opens at a known log entry) between batches. Reading a page verifies its checksum, and repairs
//! the page if that is possible. The structure is checked table by table with a throttled
//! `PRAGMA quick_check`. SQLite visits every table of the schema to prepare each such check, so a
//! database with many tables is first checked as a whole.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io};

use rusqlite::{Connection, ErrorCode};

use super::integrity::{self, CheckScope, NO_LIMIT, QUICK_CHECK};
use crate::common::os::{self, fs};
use crate::engine::export::snapshot::{Snapshot, read_page};
use crate::engine::files::page_sums::PageSums;
use crate::engine::files::{checksum, wal};
use crate::engine::sql::column::lossy;

/// Maximum findings taken from one `quick_check` message.
const FAULTS_MAX: usize = 20;

/// Steps of SQLite's check between pauses. Each step covers about one page, so this is a few
/// milliseconds of work.
const STEPS_PER_PAUSE: i32 = 500;

/// Tables between pauses, because the check of a small table has too few steps to cause one.
const TABLES_PER_PAUSE: usize = 64;

/// A slice begins no further table after this many pauses, which take a few seconds.
const SLICE_PAUSES_MAX: u32 = 256;

/// A slice begins no further table once the WAL has grown by this many bytes.
const SLICE_WAL_GROWTH_MAX: u64 = 4 << 20;

/// A check of the whole database is abandoned after this time, so that its slice stays short.
const WHOLE_CHECK_MAX: Duration = Duration::from_secs(60);

/// Ratio of sleep time to work time during a table check.
const PAUSE_PER_WORK: u32 = 3;

/// Maximum single pause, because shutdown has to wait for it.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// WAL growth in bytes that aborts a table check, because the check blocks checkpoints. The table's
/// page checksums are verified anyway.
const WAL_GROWTH_MAX: u64 = 64 << 20;

/// The finding for a page that does not match its checksum.
const CHANGED: &str = "it has changed, and no transaction wrote it";

/// A read transaction for checking part of the database.
#[derive(Debug)]
pub struct Slice {
    snapshot: Snapshot,
    sums: PageSums,
}

/// A defect found in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The page, where it is known.
    pub page: Option<u32>,
    /// The table, where it is known.
    pub table: Option<String>,
    /// What is wrong with it.
    pub what: String,
}

/// The result of checking a range of pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// Pages read.
    pub pages: u32,
    /// Bytes read.
    pub bytes: u64,
    /// Pages that are unreadable or do not match their checksum.
    pub findings: Vec<Finding>,
    /// The page to resume at, or `None` at the end.
    pub next: Option<u32>,
}

/// The result of checking one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Structure {
    /// The check ran and produced these findings.
    Checked(Vec<Finding>),
    /// The check was skipped for this reason.
    Skipped(String),
}

impl Finding {
    /// The finding for a page that fails its checksum.
    pub(crate) fn changed(page: u32) -> Self {
        Self { page: Some(page), table: None, what: CHANGED.to_owned() }
    }
}

impl Slice {
    pub(in crate::engine) fn new(snapshot: Snapshot, sums: PageSums) -> Self {
        Self { snapshot, sums }
    }

    /// The name of the database file.
    pub fn database(&self) -> &str {
        self.sums.database().file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Pages of the database.
    pub fn pages(&self) -> u32 {
        self.snapshot.pages()
    }

    /// Verifies the checksums of about `bytes_max` bytes of pages, starting at `first`. An error
    /// means that the check could not run, not that the database is damaged.
    pub fn read(&self, first: u32, bytes_max: u64) -> io::Result<Read> {
        let page_bytes = self.snapshot.page_bytes();
        let last = self.snapshot.pages();
        let count = u32::try_from(bytes_max / u64::from(page_bytes)).unwrap_or(u32::MAX).max(1);
        let end = first.saturating_add(count).min(last.saturating_add(1));
        let findings = self.snapshot.read(|connection| {
            let mut findings = Vec::new();
            for page in first..end {
                let message = match read_page(connection, page, |_| ()) {
                    Ok(()) => continue,
                    Err(error) if is_corrupt(&error) => CHANGED.to_owned(),
                    Err(error) if is_unrelated_to_file(&error) => {
                        return Err(io::Error::other(error));
                    }
                    Err(error) => format!("it cannot be read: {error}"),
                };
                findings.push(Finding { page: Some(page), table: None, what: message });
            }
            Ok(findings)
        })?;
        let pages = end.saturating_sub(first);
        let bytes = u64::from(pages) * u64::from(page_bytes);
        Ok(Read { pages, bytes, findings, next: (end <= last).then_some(end) })
    }

    /// Whether the page exists and has this checksum.
    pub fn has_sum(&self, page: u32, sum: u32) -> io::Result<bool> {
        if page > self.pages() {
            return Ok(false);
        }
        self.snapshot.read(|connection| match read_page(connection, page, checksum::sum) {
            Err(error) if is_corrupt(&error) => Ok(false),
            actual => Ok(actual.map_err(io::Error::other)? == sum),
        })
    }

    /// Lists the non-virtual tables. An unreadable schema is returned as a finding.
    pub fn tables(&self) -> io::Result<Result<Vec<String>, Finding>> {
        self.snapshot.read(|connection| {
            let read = || -> rusqlite::Result<Vec<String>> {
                let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0";
                connection.prepare(sql)?.query_map([], |row| lossy(row, 0))?.collect()
            };
            let to_finding = |error: rusqlite::Error| Finding {
                page: None,
                table: Some("sqlite_schema".to_owned()),
                what: error.to_string(),
            };
            match read() {
                Err(error) if is_unrelated_to_file(&error) => Err(io::Error::other(error)),
                tables => Ok(tables.map_err(to_finding)),
            }
        })
    }

    /// Runs a throttled `PRAGMA quick_check` on the first few `tables` and their indexes, and
    /// returns a result for each, at least one. Polls `should_continue` after each pause.
    ///
    /// Each slice parses the whole schema, so a slice for each table would take quadratic time.
    pub fn check(
        &self,
        tables: &[String],
        should_continue: impl Fn() -> bool + Clone + Send + 'static,
    ) -> io::Result<Vec<Structure>> {
        let length = self.wal_length();
        let (first_length, throttle) = (length(), Throttle::new());
        self.snapshot.read_mut(|connection| {
            let mut results = Vec::new();
            for table in tables {
                let wal_bytes = length();
                let is_done = wal_bytes > first_length.saturating_add(SLICE_WAL_GROWTH_MAX)
                    || throttle.pauses() >= SLICE_PAUSES_MAX
                    || !should_continue();
                if is_done && !results.is_empty() {
                    break;
                }
                let limit = wal_bytes.saturating_add(WAL_GROWTH_MAX);
                let (length, should_continue) = (length.clone(), should_continue.clone());
                let should_stop = move || !should_continue() || length() > limit;
                let checked = throttle
                    .run(connection, should_stop, |connection| quick_check(connection, table))?;
                let has_failed = checked.is_err();
                results.push(
                    checked.map_or_else(|error| classify_error(table, &error), Structure::Checked),
                );
                // An error may have ended the read transaction.
                if has_failed && connection.is_autocommit() {
                    break;
                }
                if results.len().is_multiple_of(TABLES_PER_PAUSE) {
                    throttle.pause();
                }
            }
            Ok(results)
        })
    }

    /// Runs one throttled `PRAGMA quick_check` on all tables. `false` means that `check` must be
    /// run, because there may be damage, or because the check was abandoned.
    pub(crate) fn is_intact(
        &self,
        should_continue: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<bool> {
        let (length, began) = (self.wal_length(), Instant::now());
        let limit = length().saturating_add(SLICE_WAL_GROWTH_MAX);
        let should_stop =
            move || !should_continue() || length() > limit || began.elapsed() > WHOLE_CHECK_MAX;
        self.snapshot.read_mut(|connection| {
            let checked = Throttle::new().run(connection, should_stop, has_intact_pages)?;
            Ok(checked.unwrap_or(false))
        })
    }

    /// Returns a function that reads the current length of the WAL.
    fn wal_length(&self) -> impl Fn() -> u64 + Clone + Send + use<> {
        let wal = wal::path_of(self.sums.database());
        move || fs::metadata(&wal).map_or(0, |metadata| metadata.len())
    }
}

/// Sleeps in proportion to the work since the last pause. It holds the end of that pause, and the
/// number of pauses.
#[derive(Clone)]
struct Throttle(Arc<Mutex<(Instant, u32)>>);

impl Throttle {
    fn new() -> Self {
        Self(Arc::new(Mutex::new((Instant::now(), 0))))
    }

    /// Runs `work` with pauses, and interrupts it if `should_stop` returns true after a pause.
    fn run<T>(
        &self,
        connection: &mut Connection,
        should_stop: impl Fn() -> bool + Send + 'static,
        work: impl FnOnce(&Connection) -> T,
    ) -> io::Result<T> {
        let throttle = self.clone();
        let pause = move || {
            throttle.pause();
            should_stop()
        };
        connection.progress_handler(STEPS_PER_PAUSE, Some(pause)).map_err(io::Error::other)?;
        let result = work(connection);
        connection.progress_handler(0, None::<fn() -> bool>).map_err(io::Error::other)?;
        Ok(result)
    }

    fn pause(&self) {
        let mut state = os::lock(&self.0);
        std::thread::sleep((state.0.elapsed() * PAUSE_PER_WORK).min(PAUSE_MAX));
        *state = (Instant::now(), state.1.saturating_add(1));
    }

    fn pauses(&self) -> u32 {
        os::lock(&self.0).1
    }
}

fn has_intact_pages(connection: &Connection) -> rusqlite::Result<bool> {
    let mut statement = integrity::prepare(connection, QUICK_CHECK, CheckScope::All(NO_LIMIT))?;
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let message = lossy(row, 0)?;
        if message != "ok" && !integrity::is_about_rows(&message) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn quick_check(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Finding>> {
    let mut names = vec![table.as_bytes().to_vec()];
    // Names that are not UTF-8 are listed with U+FFFD, so several tables may match.
    if table.contains(char::REPLACEMENT_CHARACTER) {
        names = integrity::tables(connection)?.into_iter().map(|(name, _)| name).collect();
        names.retain(|name| String::from_utf8_lossy(name) == table);
    }
    let mut findings = Vec::new();
    for name in names {
        // SQLite reads an all-digit name as an error limit, and then checks the whole database.
        let mut statement = integrity::prepare(connection, QUICK_CHECK, CheckScope::Table(&name))?;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            let message = lossy(row, 0)?;
            if integrity::is_about_rows(&message) {
                continue;
            }
            let faults = message.lines().filter(|line| *line != "ok" && !line.starts_with("***"));
            for line in faults.take(FAULTS_MAX) {
                let (page, table) = (page_in_message(line), Some(table.to_owned()));
                findings.push(Finding { page, table, what: line.to_owned() });
            }
        }
    }
    Ok(findings)
}

/// Extracts the page number from a SQLite message such as "Tree 2 page 7: ...".
fn page_in_message(line: &str) -> Option<u32> {
    let words: Vec<&str> = line.split([' ', ':']).collect();
    let number_text = words.windows(2).find(|pair| pair[0] == "page").map(|pair| pair[1]);
    number_text.and_then(|number| number.parse().ok())
}

fn is_corrupt(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt)
}

/// Whether an error is unrelated to the file's content: a missing feature, a lock, an interrupt or
/// a lack of memory.
fn is_unrelated_to_file(error: &rusqlite::Error) -> bool {
    use ErrorCode::{DatabaseBusy, DatabaseLocked, OperationInterrupted, OutOfMemory};
    let code = error.sqlite_error_code();
    // A missing table, function, module or collation has no specific error code.
    error.to_string().starts_with("no such ")
        || matches!(code, Some(DatabaseBusy | DatabaseLocked | OperationInterrupted | OutOfMemory))
}

/// Classifies a check's error as damage or as a reason to skip the table.
fn classify_error(table: &str, error: &rusqlite::Error) -> Structure {
    let message = error.to_string();
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::SystemIoFailure) => {
            Structure::Checked(vec![Finding {
                page: None,
                table: Some(table.to_owned()),
                what: message,
            }])
        }
        Some(ErrorCode::OperationInterrupted) => {
            Structure::Skipped("too much was written meanwhile, or the node is stopping".to_owned())
        }
        _ => Structure::Skipped(message),
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.page, &self.table) {
            (Some(page), Some(table)) => {
                write!(f, "page {page} (table {table} or an index of it): {}", self.what)
            }
            (Some(page), None) => write!(f, "page {page}: {}", self.what),
            (None, Some(table)) => write!(f, "table {table} or an index of it: {}", self.what),
            (None, None) => f.write_str(&self.what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_numbers_are_parsed_from_messages() {
        assert_eq!(
            page_in_message("Tree 2 page 7: btreeInitPage() returns error code 11"),
            Some(7)
        );
        assert_eq!(page_in_message("Tree 2 page 7 cell 3: Offset 9 out of range"), Some(7));
        assert_eq!(page_in_message("row 3 missing from index i"), None);
    }

    #[test]
    fn a_table_in_latin_1_is_checked() {
        let connection = Connection::open_in_memory().unwrap();
        let sql = "CREATE TABLE t(a); INSERT INTO t VALUES(NULL); CREATE INDEX i ON t(a) WHERE 0;
            PRAGMA writable_schema=ON;
            UPDATE sqlite_schema SET name = replace(name, 't', 'caf' || x'e9'),
                tbl_name = 'caf' || x'e9', sql = replace(sql, 't(', 'caf' || x'e9' || '(');
            UPDATE sqlite_schema SET sql = replace(sql, '(a)', '(a NOT NULL)') WHERE name <> 'i';
            PRAGMA writable_schema=RESET";
        connection.execute_batch(sql).unwrap();
        // The message about the NULL names the table.
        assert_eq!(quick_check(&connection, "caf\u{fffd}").unwrap(), []);
        assert!(has_intact_pages(&connection).unwrap());
        let sql = "PRAGMA writable_schema=ON;
            UPDATE sqlite_schema SET sql = replace(sql, 'WHERE 0', '');
            PRAGMA writable_schema=RESET";
        connection.execute_batch(sql).unwrap();
        let findings = quick_check(&connection, "caf\u{fffd}").unwrap();
        assert_eq!(findings[0].what, "wrong # of entries in index i");
        assert!(!has_intact_pages(&connection).unwrap());
    }

    #[test]
    fn missing_features_are_not_damage() {
        let connection = Connection::open_in_memory().unwrap();
        for sql in ["SELECT * FROM absent", "SELECT absent()"] {
            let error = connection.prepare(sql).unwrap_err();
            assert!(is_unrelated_to_file(&error), "{error}");
            assert!(matches!(classify_error("t", &error), Structure::Skipped(_)), "{error}");
        }
        let corrupt = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT);
        assert!(!is_unrelated_to_file(&rusqlite::Error::SqliteFailure(corrupt, None)));
    }
}
