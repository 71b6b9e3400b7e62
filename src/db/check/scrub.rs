//! Looking for pages that have changed though nobody wrote them, and for pages that make no sense.
//!
//! A slice is a short read transaction, pinned by the writer between two batches, in which some
//! pages are read and compared with their checksums (`witness`). Nothing here writes.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use rusqlite::{Connection, ErrorCode};

use super::soundness;
use crate::db::copies::snapshot::Snapshot;
use crate::db::files::page_check::Witness;
use crate::db::files::wal;

/// Faults of one table that are named: more say nothing new.
const FAULTS_MAX: usize = 20;

/// Steps of SQLite's own check between two pauses: one step looks at about one page, so this is
/// some milliseconds of work.
const STEPS_PER_PAUSE: i32 = 500;

/// A check of a whole table rests this many times as long as it works.
const RESTS_PER_WORK: u32 = 3;

/// Longest single rest: whoever stops the node waits for it.
const REST_MAX: Duration = Duration::from_millis(100);

/// Growth of the WAL at which the check of a table is given up: a checkpoint waits for it, and
/// the table's pages are compared with their checksums anyway.
const WAL_GROWTH_MAX: u64 = 64 << 20;

/// A read transaction in which some pages are looked at.
#[derive(Debug)]
pub struct Slice {
    snapshot: Snapshot,
    witness: Arc<Witness>,
}

/// Something that is wrong with the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The page, where it is known.
    pub page: Option<u32>,
    /// The table, where it is known.
    pub table: Option<String>,
    /// What is wrong with it.
    pub what: String,
}

/// What came of reading some pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// Pages read.
    pub pages: u32,
    /// Bytes read.
    pub bytes: u64,
    /// Pages that are not what they were, or that cannot be read.
    pub findings: Vec<Finding>,
    /// The page to go on from; `None`: that was the last.
    pub next: Option<u32>,
}

/// What came of the check of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Structure {
    /// It was looked at.
    Checked(Vec<Finding>),
    /// It was not, for this reason.
    Skipped(String),
}

impl Slice {
    pub(in crate::db) fn new(snapshot: Snapshot, witness: Arc<Witness>) -> Self {
        Self { snapshot, witness }
    }

    /// Name of the database file that is looked at.
    pub fn database(&self) -> &str {
        self.witness.name()
    }

    /// Pages of the database.
    pub fn pages(&self) -> u32 {
        self.snapshot.pages()
    }

    /// Reads pages from `first` on, about as many bytes as this, and compares them.
    ///
    /// # Errors
    /// The limit that ended the transaction, or the system's: nothing is said of the database.
    pub fn read(&self, first: u32, bytes_max: u64) -> io::Result<Read> {
        let page_bytes = self.snapshot.page_bytes();
        let last = self.snapshot.pages();
        let count = u32::try_from(bytes_max / u64::from(page_bytes)).unwrap_or(u32::MAX).max(1);
        let behind = first.saturating_add(count).min(last.saturating_add(1));
        let findings = self.snapshot.read(|connection| {
            let mut findings = Vec::new();
            for page in first..behind {
                let witness = &self.witness;
                let what = match read_page(connection, page, |bytes| witness.denies(page, bytes)) {
                    Ok(denied) => {
                        if !denied? {
                            continue;
                        }
                        "it has changed, and no transaction wrote it".to_owned()
                    }
                    Err(error) => format!("it cannot be read: {error}"),
                };
                findings.push(Finding { page: Some(page), table: None, what });
            }
            Ok(findings)
        })?;
        let pages = behind.saturating_sub(first);
        let bytes = u64::from(pages) * u64::from(page_bytes);
        Ok(Read { pages, bytes, findings, next: (behind <= last).then_some(behind) })
    }

    /// The tables that have pages of their own.
    ///
    /// # Errors
    /// As for [`Self::read`]. A schema that cannot be read is a finding.
    pub fn tables(&self) -> io::Result<Result<Vec<String>, Finding>> {
        self.snapshot.read(|connection| {
            let read = || -> rusqlite::Result<Vec<String>> {
                let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0";
                connection.prepare(sql)?.query_map([], |row| row.get(0))?.collect()
            };
            let whole = |error: rusqlite::Error| Finding {
                page: None,
                table: Some("sqlite_schema".to_owned()),
                what: error.to_string(),
            };
            Ok(read().map_err(whole))
        })
    }

    /// Has SQLite look at a table and its indexes (`PRAGMA quick_check`), with rests. `goes_on` is
    /// asked in between.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn check(
        &self,
        table: &str,
        goes_on: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<Structure> {
        let wal = wal::path_of(self.witness.path());
        let length = move || std::fs::metadata(&wal).map_or(0, |metadata| metadata.len());
        let limit = length().saturating_add(WAL_GROWTH_MAX);
        let mut since = Instant::now();
        let rest = move || {
            std::thread::sleep((since.elapsed() * RESTS_PER_WORK).min(REST_MAX));
            since = Instant::now();
            !goes_on() || length() > limit
        };
        self.snapshot.read_watched(|connection| {
            let set = connection.progress_handler(STEPS_PER_PAUSE, Some(rest));
            set.map_err(io::Error::other)?;
            let checked = quick_check(connection, table);
            connection.progress_handler(0, None::<fn() -> bool>).map_err(io::Error::other)?;
            Ok(match checked {
                Ok(findings) => Structure::Checked(findings),
                Err(error) => judge_error(table, &error),
            })
        })
    }
}

fn read_page<T>(
    connection: &Connection,
    page: u32,
    look: impl FnOnce(&[u8]) -> T,
) -> rusqlite::Result<T> {
    let mut statement =
        connection.prepare_cached("SELECT data FROM sqlite_dbpage WHERE pgno = ?1")?;
    statement.query_row([page], |row| Ok(look(row.get_ref(0)?.as_blob()?)))
}

fn quick_check(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Finding>> {
    // A name of digits is taken for a number of faults: then the whole database is looked at.
    let sql = format!("PRAGMA main.quick_check('{}')", table.replace('\'', "''"));
    let mut statement = connection.prepare(&sql)?;
    let mut rows = statement.query([])?;
    let mut findings = Vec::new();
    while let Some(row) = rows.next()? {
        let what: String = row.get(0)?;
        if soundness::is_of_rows(&what) {
            continue;
        }
        let faults = what.lines().filter(|line| *line != "ok" && !line.starts_with("***"));
        for line in faults.take(FAULTS_MAX) {
            let page = page_named(line);
            findings.push(Finding { page, table: Some(table.to_owned()), what: line.to_owned() });
        }
    }
    Ok(findings)
}

/// The page in SQLite's words: "Tree 2 page 7: ..." or "... page 7 ...".
fn page_named(line: &str) -> Option<u32> {
    let words: Vec<&str> = line.split([' ', ':']).collect();
    let named = words.windows(2).find(|pair| pair[0] == "page").map(|pair| pair[1]);
    named.and_then(|number| number.parse().ok())
}

/// What an error of a check says of the table.
fn judge_error(table: &str, error: &rusqlite::Error) -> Structure {
    let what = error.to_string();
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::SystemIoFailure) => {
            Structure::Checked(vec![Finding { page: None, table: Some(table.to_owned()), what }])
        }
        Some(ErrorCode::OperationInterrupted) => {
            Structure::Skipped("too much was written meanwhile, or the node stops".to_owned())
        }
        _ => Structure::Skipped(what),
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.page, &self.table) {
            (Some(page), Some(table)) => write!(f, "page {page} (table {table}): {}", self.what),
            (Some(page), None) => write!(f, "page {page}: {}", self.what),
            (None, Some(table)) => write!(f, "table {table}: {}", self.what),
            (None, None) => f.write_str(&self.what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_from_sqlites_words() {
        assert_eq!(page_named("Tree 2 page 7: btreeInitPage() returns error code 11"), Some(7));
        assert_eq!(page_named("Tree 2 page 7 cell 3: Offset 9 out of range"), Some(7));
        assert_eq!(page_named("row 3 missing from index i"), None);
    }
}
